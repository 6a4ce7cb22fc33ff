"""Deletes expired rows in slices, between which clients are served. Does I/O: timers of the event loop."""

import asyncio

from nodedb_node.clocks.system import now_us
from nodedb_node.native.engine import Engine
from workers.shard.turn import Turns

ROWS = 1_000  # deleted in one go: a millisecond or two
COLD_ROWS = 200  # the same for rows that are only on disk: each must be read to be deleted
WAIT_S = 0.004  # before the next ones: others have three quarters of the time


class Expiry:
    def __init__(self, engine: Engine, turns: Turns, loop: asyncio.AbstractEventLoop) -> None:
        self._engine, self._turns, self._loop = engine, turns, loop
        self._cold_goes_on = False  # a timer is set for the next rows

    def sweep(self) -> None:
        self._delete_resident()
        if not self._cold_goes_on:
            self._delete_cold()

    def _delete_resident(self) -> None:
        found = self._engine.sweep(self._turns.read_stamp(), now_us(), ROWS, 0)
        self._turns.propose()
        if found >= ROWS:
            self._loop.call_later(WAIT_S, self._delete_resident)

    def _delete_cold(self) -> None:
        found = self._engine.sweep(self._turns.read_stamp(), now_us(), 0, COLD_ROWS)
        self._cold_goes_on = found >= COLD_ROWS
        if found:
            self._turns.propose()
        if self._cold_goes_on:
            self._loop.call_later(WAIT_S, self._delete_cold)
