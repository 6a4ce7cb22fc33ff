"""Measures every process of a node. Does I/O: signals, /proc, the node's log and its metrics."""

import os
import re
import signal
from pathlib import Path

from tools.churn.growth import Sizes
from tools.support import live
from tools.support.cluster import LocalCluster
from tools.support.node import Node, wait_for

STORE_METRICS = ("store_rows", "store_hidden_rows", "store_data_bytes")
REPORT = re.compile(rb"malloc_bytes=(\d+) python_blocks=(\d+)\n")


def processes(supervisor: int) -> dict[int, str]:
    """Returns the names of control, the workers and their sidecars."""
    children = live.children(supervisor)
    return children | {pid: name for child in children for pid, name in live.children(child).items()}


def heaps(node: Node, pid: int) -> tuple[int, int]:
    with open(node.log_file, "rb") as log:
        start = log.seek(0, os.SEEK_END)
        os.kill(pid, signal.SIGUSR2)

        def find_report() -> re.Match[bytes] | None:
            log.seek(start)
            return REPORT.search(log.read())

        report = wait_for(find_report, f"the heaps of process {pid}")
    return int(report[1]), int(report[2])


def measure(node: Node, supervisor: int, title: str) -> Sizes:
    """A process that has restarted has another name, so it is compared with nothing."""
    sizes = {}
    for pid, name in processes(supervisor).items():
        process = f"{title} {name.removeprefix('nodedb-')} ({pid})"
        sizes[process, "malloc_bytes"], sizes[process, "python_blocks"] = heaps(node, pid)
        sizes[process, "descriptors"] = len(live.files(Path(f"/proc/{pid}/fd"), "*"))
        sizes[process, "threads"] = len(live.thread_files(pid, "comm"))
    return sizes | {(title, name): int(node.metric(name)) for name in STORE_METRICS}


def measure_cluster(cluster: LocalCluster) -> Sizes:
    by_node = (measure(cluster.node(number), cluster.pid(number), f"node {number}") for number in cluster.numbers)
    return {name: size for sizes in by_node for name, size in sizes.items()}
