"""Moves a worker's limits for rows and client buffers with what the node's other processes use
(nodedb_node/host/budget.py). Does I/O: timers of the event loop."""

import asyncio
from dataclasses import dataclass

from nodedb_node.host.budget import WorkerMemoryBudget
from nodedb_node.host.ledger import CLIENTS, ROWS, Ledger
from nodedb_node.host.resident import own_anonymous_bytes
from nodedb_node.native.engine import Engine
from nodedb_node.native.store import Store
from workers.shard.reclaim import HeapLimiter
from workers.sidecar.memory import SidecarMemory

STEP_ROWS = 2_000  # per turn of the event loop
PAUSE_S = 0.002  # after a step that found only dirty or recently used rows
FRAGMENTS_BYTES, FRAGMENTS_PART = 8 << 20, 16  # a partly filled chunk for each size, and a sixteenth of the rows
COMPACT_AGAIN_S = 5.0  # after a pass that dirty rows have hindered


@dataclass(kw_only=True)
class MemoryLimits:
    budget: WorkerMemoryBudget
    ledger: Ledger
    worker: int
    store: Store
    engine: Engine
    sidecars: SidecarMemory
    loop: asyncio.AbstractEventLoop

    def __post_init__(self) -> None:
        self.rows_limit, self._compact_after_s = self.budget.rows, 0.0
        self._evicting = self._compacting = False
        self._heap = HeapLimiter(self.store.trim_heap, own_anonymous_bytes)

    def update(self) -> None:
        """Publishes this worker's use of memory and sets its limits. The worker calls it on each tick."""
        rows, clients, worker = self.ledger[ROWS], self.ledger[CLIENTS], self.worker
        rows[worker], clients[worker] = self._held_bytes(), self.engine.client_memory()
        clients_limit = self.budget.clients_limit(clients.tolist(), worker)
        self.engine.limit_client_memory(clients_limit)
        sidecar_bytes = self.sidecars.enforce_budget()
        limit = self.budget.rows_limit(rows.tolist(), worker, sidecar_bytes)
        self._heap.trim_if_due(self.budget.resident_limit(limit, clients_limit, sidecar_bytes // len(rows)))
        has_fallen, self.rows_limit = limit < self.rows_limit, limit
        self.store.set_memory_limit(limit)
        if has_fallen and not self._evicting:
            self._evict()
        is_due = not (self._evicting or self._compacting) and self.loop.time() > self._compact_after_s
        if is_due and self._excess_fragments() and self._held_bytes() > limit:
            self._compact()

    def _held_bytes(self) -> int:
        return self.store.cached_bytes() + self._excess_fragments()

    def _excess_fragments(self) -> int:
        """The unused memory between the rows, beyond what any allocator has."""
        return max(0, self.store.fragmented_bytes() - FRAGMENTS_BYTES - self.store.cached_bytes() // FRAGMENTS_PART)

    def _evict(self) -> None:
        """Gives back clean rows between turns, since another process is waiting for the memory."""
        cached = self.store.cached_bytes()
        worked = cached > self.rows_limit and self.store.housekeep(STEP_ROWS) > 0
        self._evicting = worked and self.store.cached_bytes() > self.rows_limit
        if self._evicting:
            self.loop.call_later(0 if self.store.cached_bytes() < cached else PAUSE_S, self._evict)

    def _compact(self) -> None:
        self._compacting = self.store.compact_step(STEP_ROWS)
        if self._compacting:
            self.loop.call_soon(self._compact)
        elif self._excess_fragments():
            self._compact_after_s = self.loop.time() + COMPACT_AGAIN_S
