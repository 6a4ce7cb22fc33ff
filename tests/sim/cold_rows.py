"""Checkpoints a simulated worker's store and evicts its rows, so that commands must wait for fetches."""

import select
from typing import Any

from nodedb_node._native import lib
from nodedb_node.native.store import GroupCut, Store

CHECKPOINT_US = (100, 30_000)
FETCH_US = (50, 6_000)
MEMORY_BYTES = 1 << 32
HOUSEKEEPING_ROWS = 1 << 20
EVICTION_ROUNDS = 2  # the first only forgets which rows were used


class ColdRows:
    """For one life of a worker. The store's threads never run beside a turn, so the seed decides all."""

    def __init__(self, process: Any, store: Store) -> None:
        self._process = process
        self._world = process.world
        self._store = store
        self._is_checkpointing = False
        self._is_fetching = False
        store.start_fetching(1, 1)
        lib.nd_store_fetch_without_threads(store.handle)

    def begin_checkpoint(self) -> None:
        if self._is_checkpointing:
            return
        self._is_checkpointing = True
        self._store.checkpoint_begin(
            [GroupCut(group - 1, rows.applied, 0, b"") for group, rows in self._process.stores.items()]
        )
        poller = select.poll()
        poller.register(self._store.checkpoint_fd(), select.POLLIN)
        poller.poll()
        self._complete_after(CHECKPOINT_US, self._end_checkpoint)

    def start_fetch(self) -> None:
        """Call it after each turn."""
        if not self._is_fetching and self._store.fetch_stats().outstanding:
            self._is_fetching = True
            self._complete_after(FETCH_US, self._end_fetch)

    def _end_checkpoint(self, now: int) -> None:
        self._is_checkpointing = False
        assert self._store.checkpoint_end()
        self._store.set_memory_limit(1)
        for _ in range(EVICTION_ROUNDS):
            self._store.housekeep(HOUSEKEEPING_ROWS)
        self._store.set_memory_limit(MEMORY_BYTES)  # the checkers expect no pause in applying

    def _end_fetch(self, now: int) -> None:
        self._is_fetching = False
        self._world.fault("store.fetched")
        lib.nd_store_run_fetches(self._store.handle, self._world.between(1, 8))
        self._process.schedule_turn()

    def _complete_after(self, delay_us: tuple[int, int], handle: Any) -> None:
        self._world.after(self._world.between(*delay_us), self._process.complete, self._process.life, handle)
