"""Keeps the sidecar processes of all workers within the node's memory budget (nodedb_node/host/budget.py).

Each worker measures its own sidecars, and reads the others' from the ledger. Sidecars first use the memory that the
budget leaves spare. As they grow beyond it, the row caches shrink by as much. A sidecar for which there is no room does
not start, and if the sum still exceeds the budget, the largest ones are killed before the kernel kills the node.
Does I/O: it reads /proc and sends signals.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass

from nodedb_node import log
from nodedb_node.config import MIB
from nodedb_node.host import resident
from nodedb_node.host.budget import WorkerMemoryBudget
from nodedb_node.host.ledger import DATA, SIDECARS, Ledger
from workers.sidecar.link import Refused

DATA_BYTES_MIN = 4 * MIB  # a sidecar that could hold less is not worth starting
OVERHEAD = 1.5  # memory per byte of data: queries need room to work
ADVICE = "give the node more memory, or start it with fewer workers"


@dataclass
class TrackedProcess:
    """One running sidecar."""

    kind: str
    pid: int
    statm: int  # from resident.open_statm
    base_bytes: int
    on_kill: Callable[[str], None]


class SidecarMemory:
    """Measures and limits the memory of one worker's sidecars."""

    def __init__(self, budget: WorkerMemoryBudget, ledger: Ledger, worker: int) -> None:
        self.budget, self._ledger, self._worker = budget, ledger, worker
        self._total = None if budget.sidecars is None else budget.sidecars * ledger.workers
        self._tenants = list[TrackedProcess]()

    def data_allowance(self, kind: str, base_bytes: int) -> int:
        """How many bytes of data the node's sidecars of this kind may hold together, or each one if a setting names
        that. base_bytes is the size of one without data. Raises Refused if there is no room for one per worker."""
        if self._total is None:
            return self.budget.sidecar_data
        self._measure_usage()
        wanted, processes = self.budget.sidecar_data * self._ledger.workers, self._ledger.workers
        left = self._total - sum(sum(self._ledger[other]) for other in SIDECARS if other != kind)
        needed = processes * base_bytes + int(min(wanted, processes * DATA_BYTES_MIN) * OVERHEAD)
        if left < needed:
            raise Refused(
                f"OOM the {kind} process needs {needed >> 20} MiB for all workers, and the node's memory budget has "
                f"{max(0, left) >> 20} MiB left: {ADVICE}"
            )
        return min(wanted, int((left - processes * base_bytes) / OVERHEAD))

    def add_sidecar(self, kind: str, pid: int, base_bytes: int, on_kill: Callable[[str], None]) -> None:
        """Counts a child process until it is reaped. on_kill receives an error for clients before it is killed."""
        try:
            self._tenants.append(TrackedProcess(kind, pid, resident.open_statm(pid), base_bytes, on_kill))
        except OSError as error:
            log.warning(f"the memory of the {kind} process cannot be measured", error=error)

    def enforce_budget(self) -> int:
        """Measures and limits this worker's sidecars on each tick. Returns the memory of all that the budget covers."""
        if self._total is None:
            return 0
        self._measure_usage()
        used = sum(sum(self._ledger[kind]) for kind in SIDECARS)
        if used > self._total:
            self._kill_largest(used - self._total)
        return used

    def _kill_largest(self, excess: int) -> None:
        """Kills this worker's among the node's largest sidecars that make up the excess. Each worker picks the same."""
        sizes = [(size, worker, kind) for kind in SIDECARS for worker, size in enumerate(self._ledger[kind])]
        for size, worker, kind in sorted(sizes, reverse=True):
            for tenant in self._tenants:
                if (worker, kind) == (self._worker, tenant.kind):
                    tenant.on_kill(f"OOM the {kind} process exceeded the node's memory budget: ask for less, {ADVICE}")
                    log.error(f"the {kind} process exceeds the memory budget", bytes=size, budget=self._total)
                    os.kill(tenant.pid, signal.SIGKILL)
            if (excess := excess - size) <= 0:
                return

    def _measure_usage(self) -> None:
        """Publishes the sidecars' memory. Only anonymous pages count, since the kernel can drop file-backed ones."""
        sizes = {tenant.kind: 0 for tenant in self._tenants}
        for tenant in [*self._tenants]:
            try:
                size = resident.anonymous_bytes(tenant.statm)
            except ProcessLookupError:
                os.close(tenant.statm)
                self._tenants.remove(tenant)
            else:
                sizes[tenant.kind] += max(tenant.base_bytes, size)
        for kind, size in sizes.items():
            self._ledger[kind][self._worker] = size
            if not size:
                self._ledger[DATA[kind]][self._worker] = 0
