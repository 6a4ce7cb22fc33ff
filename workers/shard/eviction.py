"""Passes `maxmemory` and its policy to the engine, which enforces them for the node (csrc/groups/vshard/evict.h)."""

from collections.abc import Iterable
from typing import Any

from nodedb_node.native.engine import Engine
from nodedb_node.native.shm import SharedMemory
from nodedb_node.native.store import Store


class Eviction:
    """The eviction settings of one worker."""

    def __init__(self, engine: Engine, store: Store, shm: SharedMemory, metrics: Any) -> None:
        self._engine, self._store, self._metrics = engine, store, metrics
        engine.share_maxmemory(shm)
        self._most, self._policy = 0, 0
        self._counted: list[range] | None = None

    @property
    def maxmemory(self) -> int:
        return self._most

    def set_counted_vshards(self, vshards: Iterable[range]) -> None:
        """Only these vShards count for the limit. A learner's rows do not, so a copy in progress evicts nothing."""
        counted = list(vshards)
        if counted != self._counted:
            self._counted = counted
            self._engine.set_counted_vshards(counted)

    def set_limit(self, most: int, policy: int) -> None:
        """Sets the node's `maxmemory` in bytes (0: no limit) and its policy, one of native.engine.POLICIES."""
        if (most, policy) != (self._most, self._policy):
            self._most, self._policy = most, policy
            self.refresh()
            if not most:
                self._engine.set_maxmemory(policy, 0)

    def refresh(self) -> None:
        """Updates the metrics, and lets the engine grow its access history."""
        self._metrics.store_data_bytes = self._store.data_bytes()
        if self._most:
            self._metrics.maxmemory_counted_bytes = self._engine.evict_counted_bytes()
            self._engine.set_maxmemory(self._policy, self._most)
