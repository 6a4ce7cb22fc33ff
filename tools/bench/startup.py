"""Measures a node's start times and its CPU use when idle.

Start times run from the process's birth to the first PONG on the shared port. Idle CPU is what each process used, in
percent of one core.
"""

from __future__ import annotations

import shutil
import statistics
import time
from dataclasses import dataclass

from tools.bench import proc
from tools.bench.cells import LoadSettings
from tools.bench.servers import NodeServer, fill_keys


@dataclass(frozen=True)
class StartupResults:
    empty_s: float
    """Median of several starts on an empty directory."""
    restart_s: float
    """The time to start a filled node after SIGTERM."""
    restart_after_kill_s: float
    """The time to start a filled node after kill -9 of every process."""
    keys: int
    idle_percent: dict[str, float]
    """The CPU use of each process of the filled, idle node, in percent of one core."""


def measure(node: NodeServer, load: LoadSettings, starts: int, idle_seconds: float) -> StartupResults:
    """Times starts and restarts, and then the idle CPU use. The node must be stopped, and is left running."""
    times = []
    for _ in range(starts):
        shutil.rmtree(node.directory, ignore_errors=True)
        node.start()
        times.append(node.start_seconds)
        node.stop()
    node.start()
    fill_keys(node.port, load.keys, load.value_bytes)
    node.stop()
    node.start()
    restart = node.start_seconds
    node.kill()
    node.start()
    after_kill = node.start_seconds
    time.sleep(idle_seconds / 2)  # lets the background work of the start finish
    return StartupResults(
        statistics.median(times), restart, after_kill, load.keys, measure_idle_cpu(node, idle_seconds)
    )


def measure_idle_cpu(node: NodeServer, seconds: float) -> dict[str, float]:
    before = cpu_by_process(node)
    time.sleep(seconds)
    after = cpu_by_process(node)
    return {name: 100 * (after[name] - before[name]) / seconds for name in after if name in before}


def cpu_by_process(node: NodeServer) -> dict[str, float]:
    """Returns the CPU seconds of each of the node's processes, by role."""
    return {role: proc.process_cpu_seconds(pid) for role, pid in node.pids_by_role().items()}
