"""Keeps all sidecar processes of one worker within the node's memory budget (nodedb_node/host/budget.py).

Sidecars first use the memory that the budget leaves spare. As they grow beyond it, the worker's row cache shrinks by as
much. A sidecar for which there is no room does not start, and if the sum still exceeds the budget, the largest one is
killed before the kernel kills the node. Does I/O: it reads /proc and sends signals.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass

from nodedb_node import log
from nodedb_node.config import MIB
from nodedb_node.host.budget import WorkerMemoryBudget
from workers.sidecar.link import Refused

DATA_BYTES_MIN = 4 * MIB  # a sidecar that could hold less is not worth starting
OVERHEAD = 1.5  # memory per byte of data: queries need room to work
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
ADVICE = "give the node more memory, or start it with fewer workers"


@dataclass
class TrackedProcess:
    """One running sidecar."""

    kind: str
    pid: int
    statm: int  # an open /proc/PID/statm, which never refers to a later process with the same pid
    base_bytes: int
    on_kill: Callable[[str], None]
    bytes: int = 0


class SidecarMemory:
    """Measures and limits the memory of one worker's sidecars."""

    def __init__(self, budget: WorkerMemoryBudget, limit_rows: Callable[[int], None]) -> None:
        """limit_rows changes the size of the worker's row cache."""
        self._budget, self._limit_rows = budget, limit_rows
        self._tenants = list[TrackedProcess]()
        self._lent = 0

    def data_allowance(self, kind: str, base_bytes: int) -> int:
        """How many bytes of data a sidecar of this kind may hold next to the others. base_bytes is its size without
        data. Raises Refused if there is no room for it."""
        wanted, total = self._budget.sidecar_data, self._budget.sidecars
        if total is None:
            return wanted
        self._measure_usage()
        left = total - sum(max(other.bytes, other.base_bytes) for other in self._tenants if other.kind != kind)
        needed = base_bytes + int(min(wanted, DATA_BYTES_MIN) * OVERHEAD)
        if left < needed:
            raise Refused(
                f"OOM the {kind} process needs {needed >> 20} MiB for each worker, and the node's memory budget has "
                f"{max(0, left) >> 20} MiB left: {ADVICE}"
            )
        return min(wanted, int((left - base_bytes) / OVERHEAD))

    def add_sidecar(self, kind: str, pid: int, base_bytes: int, on_kill: Callable[[str], None]) -> None:
        """Counts a child process until it is reaped. on_kill receives an error for clients before it is killed."""
        try:
            self._tenants.append(
                TrackedProcess(kind, pid, os.open(f"/proc/{pid}/statm", os.O_RDONLY), base_bytes, on_kill)
            )
        except OSError as error:
            log.warning(f"the memory of the {kind} process cannot be measured", error=error)

    def enforce_budget(self) -> None:
        """Measures the sidecars and enforces the budget. The worker calls it on each tick."""
        total = self._budget.sidecars
        if total is None or not (self._tenants or self._lent):
            return
        self._measure_usage()
        used = sum(tenant.bytes for tenant in self._tenants)
        lent = max(0, min(used, total) - self._budget.spare)
        if lent != self._lent:
            self._lent = lent
            self._limit_rows(self._budget.rows - lent)
        if used > total:
            largest = max(self._tenants, key=lambda tenant: tenant.bytes)
            largest.on_kill(f"OOM the {largest.kind} process exceeded the node's memory budget: ask for less, {ADVICE}")
            log.error(f"the {largest.kind} process exceeds the memory budget", bytes=largest.bytes, budget=total)
            os.kill(largest.pid, signal.SIGKILL)

    def _measure_usage(self) -> None:
        """Reads each sidecar's memory use. Only anonymous pages count, since the kernel can drop file-backed ones."""
        for tenant in [*self._tenants]:
            try:
                _, resident, shared, *_ = map(int, os.pread(tenant.statm, 256, 0).split())
            except ProcessLookupError:
                os.close(tenant.statm)
                self._tenants.remove(tenant)
            else:
                tenant.bytes = (resident - shared) * PAGE_BYTES
