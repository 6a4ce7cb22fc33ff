"""How much of `maxmemory` each worker's rows may take, from how much they take now.

Invariant: together the workers never may take more than the node. csrc/groups/evict.h deletes what is above that.
"""

from collections.abc import Iterable
from typing import Any

from nodedb_node.ids import Worker, process_of_worker
from nodedb_node.native.engine import Engine
from nodedb_node.native.shm import SharedMemory
from nodedb_node.native.store import Store


def allowance(own: int, total: int, most: int, workers: int) -> int:
    """The bytes that a worker with `own` may have: room is shared equally, and one that has more gives up more."""
    return max(1, own * most // total if total > most else own + (most - total) // workers)


class Eviction:
    """The share of one worker."""

    def __init__(self, engine: Engine, store: Store, shm: SharedMemory, workers: int, metrics: Any) -> None:
        self._engine, self._store, self._metrics = engine, store, metrics
        self._workers = [shm.metrics(process_of_worker(Worker(worker))) for worker in range(workers)]
        self._most, self._policy = 0, 0
        self._counted: list[range] | None = None

    @property
    def maxmemory(self) -> int:
        return self._most

    def count_only(self, vshards: Iterable[range]) -> None:
        """Only these vShards count for the limit. A learner's rows do not, so a copy in progress evicts nothing."""
        counted = list(vshards)
        if counted != self._counted:
            self._counted = counted
            self._engine.evict_counts(counted)

    def limit(self, most: int, policy: int) -> None:
        """The node's rows may take so many bytes, 0 = any; native.engine.POLICIES has the policies."""
        if (most, policy) != (self._most, self._policy):
            self._most, self._policy = most, policy
            self.look()
            if not most:
                self._engine.evict(policy, 0)

    def look(self) -> None:
        """Every worker tells the others how much it has, in shared memory."""
        self._metrics.store_data_bytes = self._store.data_bytes()
        if self._most:
            self._metrics.maxmemory_counted_bytes = own = self._engine.evict_counted_bytes()
            total = sum(metrics.maxmemory_counted_bytes for metrics in self._workers)
            self._engine.evict(self._policy, allowance(own, total, self._most, len(self._workers)))
