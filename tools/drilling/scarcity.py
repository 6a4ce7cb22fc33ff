"""Limits the disks, the link or the CPU of a running cluster. Does I/O: runs tc, and sets the nodes' cores."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from tools.bench.proc import process_tree
from tools.support import live, volume
from tools.support.cluster import LocalCluster

DISK_RESOURCES, OTHER_RESOURCES = ("disk-bytes", "disk-requests"), ("link", "cpu")
RESOURCES = DISK_RESOURCES + OTHER_RESOURCES


def describe_limit(resource: str, limit: float) -> str:
    texts = f"{limit / 1e6:.1f} MB/s", f"{limit:.0f}/s", f"{limit * 8e-6:.1f} Mbit/s", "1 core"
    return texts[RESOURCES.index(resource)]


@contextmanager
def scarce(resource: str, cluster: LocalCluster, disks: Sequence[volume.LimitedVolume], limit: float) -> Iterator[None]:
    with ExitStack() as stack:
        if resource == "cpu":
            stack.enter_context(one_core([cluster]))
        elif resource == "link":
            _traffic_control("qdisc add dev lo root handle 1: htb")
            stack.callback(_traffic_control, "qdisc del dev lo root")
            _traffic_control(f"class add dev lo parent 1: classid 1:1 htb rate {limit * 8:.0f}bit quantum 60000")
            _traffic_control("filter add dev lo parent 1: protocol ip u32 match ip protocol 17 0xff flowid 1:1")  # UDP
        else:
            for disk in disks:
                stack.callback(disk.limit, volume.UNLIMITED)
                disk.limit(
                    volume.CLOUD._replace(requests_per_s=limit)
                    if resource == "disk-requests"
                    else volume.CLOUD._replace(bytes_per_s=limit)
                )
        yield


@contextmanager
def one_core(clusters: Sequence[LocalCluster]) -> Iterator[None]:
    """Confines the nodes to one core, and everything else that the drill runs to the others."""
    cores, nodes = os.sched_getaffinity(0), [cluster.pid(node) for cluster in clusters for node in cluster.numbers]
    try:
        _set_cores([os.getpid()], cores - {max(cores)} or cores)
        _set_cores(nodes, {max(cores)})
        yield
    finally:
        _set_cores([os.getpid(), *nodes], cores)


def link_bytes() -> int | None:
    """Returns the bytes that the link has carried since it was limited, with the packets' headers."""
    sent = re.search(r"Sent (\d+) bytes", _traffic_control("-s class show dev lo"))
    return int(sent[1]) if sent else None


def _traffic_control(words: str) -> str:
    return subprocess.run(["tc", *words.split()], check=True, stdout=subprocess.PIPE, text=True).stdout


def _set_cores(parents: Sequence[int], cores: set[int]) -> None:
    for pid in (pid for parent in parents for pid in process_tree(parent)):
        for thread in live.thread_files(pid, "comm"):
            with suppress(*live.GONE):
                os.sched_setaffinity(thread, cores)
