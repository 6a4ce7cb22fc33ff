"""Which threads of a running node share a core with a loop."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

from tests.process.node import node
from tools.support import live

pytestmark = pytest.mark.process


def threads(pid: int) -> dict[str, set[int]]:
    """Cores by thread name; the process's first thread is `main`."""
    found = {}
    for thread, name in live.thread_files(pid, "comm").items():
        with suppress(*live.GONE):
            found["main" if thread == pid else name.strip()] = os.sched_getaffinity(thread)
    return found


def test_the_checkpoint_thread_of_a_pinned_worker_is_on_the_other_cores(tmp_path: Path) -> None:
    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("one core: nothing is pinned")
    with node(tmp_path, {"cpu.pin": "auto"}, workers=1) as one:
        cores = threads(one.pids()["worker-0"])
        assert len(cores["main"]) == 1
        assert cores["nodedb-ckpt"] and not cores["nodedb-ckpt"] & cores["main"]
