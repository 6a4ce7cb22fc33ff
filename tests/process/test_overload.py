"""The short form of `tools/drill overload`: all kinds of work at once on slow disks, without the timings."""

import asyncio
import os
from pathlib import Path

import pytest

from tests.process.node import BUSY_MACHINE
from tools.drilling.loads import WORKS
from tools.drilling.overload import measure, running
from tools.support.delays import InjectedDelays

pytestmark = [
    pytest.mark.process,
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root to give the nodes a memory limit"),
]

SYNC_MS = 200  # so that the disks are the bottleneck, also on a busy machine
SECONDS = 6  # longer than the default deadline
BATCHES_PER_S = 20  # more than the nodes can take of each kind


@pytest.mark.parametrize(("setup", "without"), [("four-workers", {"sql", "documents"}), ("three-nodes", {"logins"})])
def test_overloaded_nodes_give_no_error_and_keep_their_leaders(tmp_path: Path, setup: str, without: set[str]) -> None:
    delays, works = InjectedDelays(tmp_path), {name: work for name, work in WORKS.items() if name not in without}
    with running(tmp_path, setup, BUSY_MACHINE | delays.settings) as cluster:
        cluster.set_up([command for work in works.values() for command in work.setup])
        terms = cluster.terms()
        delays.set(SYNC_MS)
        peaks = {name: float(BATCHES_PER_S * work.batch) for name, work in works.items()}
        problems = asyncio.run(measure(cluster, peaks, SECONDS)).problems
        assert not problems, "\n".join(problems)
        assert cluster.terms() == terms
