"""Reads the resource usage of the node's processes from /proc. Does I/O.

That takes up to 10 ms for each process, and a large host has hundreds. So a thread reads, and control's loop goes on
answering the other nodes' probes.
"""

from __future__ import annotations

import asyncio
import mmap
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from nodedb_node.admin.facts import ResourceUsage, SidecarProcess
from nodedb_node.clocks.system import now_us

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
CHILDREN_AGE_US_MAX = 5_000_000
USAGE_AGE_US_MAX = 1_000_000
PSS_BYTES_MAX = 256 << 20  # the kernel takes about 10 ms to walk so much


class UsageReader:
    """Keeps the latest usage of the processes that `pids` returns, and of their children, the sidecars."""

    def __init__(self, pids: Callable[[], set[int]]) -> None:
        self._pids = pids
        self._thread = ThreadPoolExecutor(1, "usage")
        self._usages: dict[int, ResourceUsage | None] = {}
        self._children: dict[int, str] = {}  # the sidecars' names, by pid
        self._usages_us = self._children_us = 0
        self.sidecars: tuple[SidecarProcess, ...] = ()  # a new one may appear some seconds late

    def of_process(self, pid: int) -> ResourceUsage | None:
        return self._usages.get(pid)

    async def refresh(self) -> None:
        """Reads the usage again, unless the last reading is recent and has all processes."""
        await asyncio.wrap_future(self._thread.submit(self._read_if_stale, self._pids()))

    def _read_if_stale(self, parents: set[int]) -> None:
        if now_us() <= self._usages_us + USAGE_AGE_US_MAX and parents <= self._usages.keys():
            return
        if now_us() > self._children_us + CHILDREN_AGE_US_MAX:
            self._children, self._children_us = _find_child_processes(parents), now_us()
        self._usages = {pid: read_process_resource_usage(pid) for pid in (*parents, *self._children)}
        self._usages_us = now_us()
        self.sidecars = tuple(
            SidecarProcess(name, pid, usage.cpu_seconds, usage.pss_bytes)
            for name, pid in sorted((name, pid) for pid, name in self._children.items())
            if (usage := self._usages[pid])
        )


def _find_child_processes(parents: set[int]) -> dict[int, str]:
    found = {}
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with suppress(OSError), open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            head, _, rest = file.read().rpartition(")")
            if rest and int(rest.split()[1]) in parents:
                found[pid] = head.partition("(")[2].removeprefix("nodedb-")
    return found


def proc_stat_fields(pid: int) -> list[str] | None:
    """The fields of /proc/PID/stat from the third (state) on; the second may hold blanks and brackets."""
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            return file.read().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return None


def read_process_resource_usage(pid: int) -> ResourceUsage | None:
    """Returns the process's resource usage, or None if it has exited."""
    fields = proc_stat_fields(pid)
    if fields is None:
        return None
    try:
        resident_bytes = int(fields[21]) * mmap.PAGESIZE
        sizes = _read_smaps_rollup(pid) if resident_bytes <= PSS_BYTES_MAX else {}
        open_files = len(os.listdir(f"/proc/{pid}/fd"))
    except FileNotFoundError, ProcessLookupError:
        return None
    return ResourceUsage(
        cpu_seconds=(int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND,
        resident_bytes=sizes.get("Rss", resident_bytes),
        pss_bytes=sizes.get("Pss", resident_bytes),
        threads=int(fields[17]),
        open_files=open_files,
    )


def _read_smaps_rollup(pid: int) -> dict[str, int]:
    """Parses /proc/PID/smaps_rollup into bytes by name. While the kernel walks a mapping, such as a whole store, the
    process can neither allocate nor free memory."""
    sizes = {}
    with open(f"/proc/{pid}/smaps_rollup", encoding="ascii") as file:
        for line in file:
            name, _, rest = line.partition(":")
            if rest.endswith("kB\n"):
                sizes[name] = int(rest.split()[0]) * 1024
    return sizes
