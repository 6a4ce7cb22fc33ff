"""A thread's priority is lowered only if it can be raised again."""

import os
import subprocess
import sys

import pytest

from nodedb_node.host import priority

PROGRAM = """
import os, resource, threading
from nodedb_node.host import priority

def run():
    for change in priority.lower, priority.restore:
        change(threading.get_native_id())
        print(os.nice(0))

resource.setrlimit(resource.RLIMIT_NICE, (0, 0))
{}
threading.Thread(target=run).start()
"""


def lowered_and_restored(prepare: str) -> list[int]:
    return [int(word) for word in subprocess.check_output([sys.executable, "-c", PROGRAM.format(prepare)]).split()]


def test_without_privileges_the_priority_stays() -> None:
    assert lowered_and_restored("os.setuid(os.getuid() or 65534)") == [os.nice(0)] * 2


def test_with_the_capability_it_falls_and_returns() -> None:
    if subprocess.run(["prlimit", "--nice=0", "nice", "-n", "-1", "true"], capture_output=True, check=False).stderr:
        pytest.skip("needs CAP_SYS_NICE")
    assert lowered_and_restored("") == [priority.LOWEST, os.nice(0)]
