"""Deletes expired rows in slices, between which clients are served. Does I/O: timers of the event loop."""

import asyncio

from nodedb_node.clocks.system import now_us
from nodedb_node.native.engine import Engine
from workers.shard.turn import TurnRunner

ROWS = 1_000  # rows deleted per slice, which takes a millisecond or two
COLD_ROWS = 200  # rows per slice that are only on disk: each must be read to be deleted
WAIT_S = 0.004  # pause between slices, which leaves three quarters of the time to other work


class KeyExpirer:
    def __init__(self, engine: Engine, turns: TurnRunner, loop: asyncio.AbstractEventLoop) -> None:
        self._engine, self._turns, self._loop = engine, turns, loop
        self._cold_goes_on = False  # a timer is set for the next slice of rows on disk

    def sweep(self) -> None:
        self._delete_expired_in_memory()
        if not self._cold_goes_on:
            self._delete_expired_on_disk()

    def _delete_expired_in_memory(self) -> None:
        found = self._engine.sweep_expired(self._turns.read_timestamp(), now_us(), ROWS, 0)
        self._turns.propose()
        if found >= ROWS:
            self._loop.call_later(WAIT_S, self._delete_expired_in_memory)

    def _delete_expired_on_disk(self) -> None:
        found = self._engine.sweep_expired(self._turns.read_timestamp(), now_us(), 0, COLD_ROWS)
        self._cold_goes_on = found >= COLD_ROWS
        if found:
            self._turns.propose()
        if self._cold_goes_on:
            self._loop.call_later(WAIT_S, self._delete_expired_on_disk)
