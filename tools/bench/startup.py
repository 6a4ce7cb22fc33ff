"""Measures a node's start times and what an idle node or cluster uses.

Start times run from the process's birth to the first PONG on the shared port. Idle CPU is what each process used, in
percent of one core.
"""

from __future__ import annotations

import shutil
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from nodedb_node.admin.usage import read_process_resource_usage
from nodedb_node.control.reports import LINGER_S
from tools.bench import proc
from tools.bench.cells import LoadSettings
from tools.bench.servers import NodeServer, fill_keys
from tools.support.cluster import LocalCluster, down
from tools.support.ports import free_ports

CLUSTER_SETTINGS = {"NODEDB_WAL_SEGMENT_BYTES": str(20 << 20)}
SETTLE_S = 20.0  # the time allowed for balancing, per node
POLL_S = 2.0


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
        statistics.median(times), restart, after_kill, load.keys, measure_idle_cpu(node.pids_by_role(), idle_seconds)
    )


def measure_idle_cpu[Name](pids: dict[Name, int], seconds: float) -> dict[Name, float]:
    before = {name: proc.process_cpu_seconds(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    return {name: 100 * (proc.process_cpu_seconds(pid) - before[name]) / seconds for name, pid in pids.items()}


def measure_idle_cluster(
    directory: str, nodes: int, seconds: float, say: Callable[[str], None]
) -> dict[str, dict[str, float]]:
    """Starts a cluster, and returns the median and the maximum of each figure over its nodes. It measures through
    /proc only, because a status request would open lanes."""
    cluster = LocalCluster(directory, nodes, 1, free_ports(100 * (nodes + 2)) - 100, "mtls", CLUSTER_SETTINGS)
    try:
        cluster.up()
        say(f"{nodes} nodes serve; waiting for their groups to spread")
        deadline = time.monotonic() + SETTLE_S * nodes
        while not cluster.overview(1).status.settled:
            if time.monotonic() > deadline:
                raise RuntimeError("the planner does not come to rest")
            time.sleep(POLL_S)
        pids = [cluster.pids(node) for node in cluster.numbers]
        time.sleep(2 * LINGER_S)
        percent = measure_idle_cpu({pid: pid for row in pids for pid in row}, seconds)
        controls = [pid for pid in percent if b"control" in Path(f"/proc/{pid}/cmdline").read_bytes()]
        figures = {
            "node, % of a core": [sum(percent[pid] for pid in row) for row in pids],
            "control, % of a core": [percent[pid] for pid in controls],
            "node, MiB (PSS)": [sum(map(_pss_mib, row)) for row in pids],
        }
    finally:
        down(cluster)
    return {name: {"median": statistics.median(values), "largest": max(values)} for name, values in figures.items()}


def _pss_mib(pid: int) -> float:
    if (usage := read_process_resource_usage(pid)) is None:
        raise RuntimeError(f"process {pid} ended during the measurement")
    return usage.pss_bytes / (1 << 20)
