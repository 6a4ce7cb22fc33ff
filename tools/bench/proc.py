"""Reads process trees, CPU time, memory use and the load of unrelated ("foreign") processes from /proc.

Invariant: foreign CPU time is everything the machine spent outside the measured trees and kernel threads, steal
included, so a compiler that starts and ends between two samples is still seen. It does not start or stop anything.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from pathlib import Path

from tools.support import live

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
CORES = os.cpu_count() or 1
KTHREADD_PID = 2


@dataclass(frozen=True)
class ProcessStat:
    pid: int
    ppid: int
    name: str
    cpu_ticks: int
    """utime + stime of the living process."""
    reaped_ticks: int
    """cutime + cstime: children that ended and were waited for."""


def read_stat(pid: int) -> ProcessStat | None:
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return None
    name_end = text.rindex(")")
    fields = text[name_end + 2 :].split()
    own, reaped = int(fields[11]) + int(fields[12]), int(fields[13]) + int(fields[14])
    return ProcessStat(pid, int(fields[1]), text[text.index("(") + 1 : name_end], own, reaped)


def all_stats() -> dict[int, ProcessStat]:
    found = (read_stat(int(name)) for name in os.listdir("/proc") if name.isdigit())
    return {stat.pid: stat for stat in found if stat is not None}


def process_tree(root: int, stats: dict[int, ProcessStat] | None = None) -> list[int]:
    """The living processes at and below root, root first."""
    stats = all_stats() if stats is None else stats
    children: dict[int, list[int]] = {}
    for stat in stats.values():
        children.setdefault(stat.ppid, []).append(stat.pid)
    found, pending = [], [root] if root in stats else []
    while pending:
        pid = pending.pop()
        found.append(pid)
        pending.extend(children.get(pid, []))
    return found


def machine_busy_ticks() -> tuple[int, int]:
    """Returns the (user + nice + system, steal) ticks of all cores. Interrupts, which carry loopback traffic, are left
    out."""
    fields = [int(word) for word in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:]]
    return fields[0] + fields[1] + fields[2], fields[7]


@dataclass(frozen=True)
class CpuSample:
    """The cumulative CPU ticks of the machine and of several sets of processes at one moment."""

    seconds: float
    busy: int
    steal: int
    kernel_threads: int
    own: int
    """The ticks of this process and its reaped children (the clients), without running children (the servers)."""
    tree: int
    """The ticks of the measured servers' process trees, including their reaped children."""


def sample_cpu(*roots: int) -> CpuSample:
    """Reads the CPU counters. The process trees below `roots` count as the servers."""
    stats = all_stats()
    busy, steal = machine_busy_ticks()
    kernel = sum(stat.cpu_ticks for stat in stats.values() if stat.ppid == KTHREADD_PID)
    own = stats[os.getpid()]
    members = {pid for root in roots for pid in process_tree(root, stats)}
    tree = sum(stats[pid].cpu_ticks + stats[pid].reaped_ticks for pid in members)
    return CpuSample(time.monotonic(), busy, steal, kernel, own.cpu_ticks + own.reaped_ticks, tree)


@dataclass(frozen=True)
class CpuUse:
    """The CPU time spent between two samples, in seconds."""

    server: float
    client: float
    foreign_percent: float
    """The share of the whole machine that unrelated processes used, including steal time."""


def cpu_use_between(before: CpuSample, after: CpuSample) -> CpuUse:
    server, client = after.tree - before.tree, after.own - before.own
    kernel, steal = after.kernel_threads - before.kernel_threads, after.steal - before.steal
    foreign = max(0, after.busy - before.busy - server - client - kernel + steal)
    elapsed = max(after.seconds - before.seconds, 1e-9)
    return CpuUse(server / TICKS_PER_S, client / TICKS_PER_S, 100.0 * foreign / TICKS_PER_S / elapsed / CORES)


def affinity(pid: int) -> list[int]:
    return sorted(os.sched_getaffinity(pid))


def rss_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def pss_bytes(pid: int) -> int:
    """Returns a process's PSS without the read-only LMDB map, which is the kernel's page cache. Even its dirty pages
    say nothing: until the sync, one written page makes a whole folio of up to 2 MiB count as dirty."""
    total, exempt = 0, False
    try:
        text = Path(f"/proc/{pid}/smaps").read_text()
    except FileNotFoundError, ProcessLookupError:
        return 0
    for line in text.splitlines():
        key = line.split(None, 1)[0]
        if not key.endswith(":"):
            exempt = line.removesuffix(" (deleted)").endswith("data.mdb")
        elif key == "Pss:" and not exempt:
            total += int(line.split()[1]) * 1024
    return total


def tree_pss_bytes(root: int) -> int:
    return sum(pss_bytes(pid) for pid in process_tree(root))


def process_cpu_seconds(pid: int) -> float:
    """CPU time of a process's living threads, to the nanosecond."""
    return sum(int(text.split()[0]) for text in live.thread_files(pid, "schedstat").values()) / 1e9
