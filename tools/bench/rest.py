"""Measures the CPU and memory use of each node of a balanced, idle cluster."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable

from nodedb_node.admin.facts import ResourceUsage
from nodedb_node.admin.sources import read_process_resource_usage
from nodedb_node.control.reports import LINGER_S
from tools.support.cluster import LocalCluster, down
from tools.support.ports import free_ports

SETTINGS = {"NODEDB_WAL_SEGMENT_BYTES": str(20 << 20)}
SETTLE_S = 20.0  # the time allowed for balancing, per node
POLL_S = 2.0


def run(directory: str, nodes: int, seconds: float, say: Callable[[str], None]) -> dict[str, dict[str, float]]:
    """Starts a cluster, and returns the median and the maximum of each metric over its nodes."""
    cluster = LocalCluster(directory, nodes, 1, free_ports(100 * (nodes + 2)) - 100, "mtls", SETTINGS)
    try:
        cluster.up()
        say(f"{nodes} nodes serve; waiting for their groups to spread")
        wait_until_balanced(cluster)
        return measure(cluster, seconds)
    finally:
        down(cluster)


def wait_until_balanced(cluster: LocalCluster) -> None:
    deadline = time.monotonic() + SETTLE_S * cluster.nodes
    while not cluster.overview(1).status.settled:
        if time.monotonic() > deadline:
            raise RuntimeError("the planner does not come to rest")
        time.sleep(POLL_S)


def measure(cluster: LocalCluster, seconds: float) -> dict[str, dict[str, float]]:
    """Measures the nodes through /proc only, because a status request would open lanes."""
    pids = [cluster.pids(node) for node in cluster.numbers]
    controls = {pid for row in pids for pid in row if _is_control_process(pid)}
    time.sleep(2 * LINGER_S)
    before = {pid: _resource_usage(pid) for row in pids for pid in row}
    time.sleep(seconds)
    after = {pid: _resource_usage(pid) for pid in before}
    percent = {pid: 100 * (after[pid].cpu_seconds - before[pid].cpu_seconds) / seconds for pid in before}
    figures = {
        "node, % of a core": [sum(percent[pid] for pid in row) for row in pids],
        "control, % of a core": [percent[pid] for pid in controls],
        "node, MiB (PSS)": [sum(after[pid].pss_bytes for pid in row) / (1 << 20) for row in pids],
    }
    return {name: {"median": statistics.median(values), "largest": max(values)} for name, values in figures.items()}


def _is_control_process(pid: int) -> bool:
    with open(f"/proc/{pid}/cmdline", "rb") as file:
        return b"control" in file.read()


def _resource_usage(pid: int) -> ResourceUsage:
    found = read_process_resource_usage(pid)
    if found is None:
        raise RuntimeError(f"process {pid} ended during the measurement")
    return found
