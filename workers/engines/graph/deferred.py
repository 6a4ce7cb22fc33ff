"""Schedules the work that writes leave for later: filling range indexes, and sweeping ghosts. Does I/O: it waits.

Each step is an ordinary write that finds its work in the graph, so any process can continue after any failure.
Invariant: a graph's queue holds at most one step, so another write waits for at most one.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from nodedb_node import log
from workers.engines.graph import replies
from workers.engines.graph.host import TIMED_OUT
from workers.engines.graph.jobs import GHOSTS_LEFT, INDEXES_LEFT
from workers.engines.graph.model import EMPTY_KEY

RUN_S = 10.0  # Maintenance must ask again after this time, so that the work follows the graph's leader.
FAILED_S = 5.0
STILL_FILLING = b"; the index is declared, and is being filled in the background: see db.indexes()\r\n"


class DeferredWork:
    def __init__(self, queue_step: Callable[[bytes], asyncio.Future[bytes]]) -> None:
        self._queue_step = queue_step
        self._steps: dict[bytes, asyncio.Future[bytes]] = {}
        self._running: set[bytes] = set()

    def _next_step(self, name: bytes) -> asyncio.Future[bytes]:
        if name not in self._steps:
            self._steps[name] = self._queue_step(name)
            self._steps[name].add_done_callback(lambda _: self._steps.pop(name))
        return self._steps[name]

    async def fill_indexes(self, name: bytes, deadline: float) -> bytes | None:
        """Runs steps until the graph's indexes are complete or the graph is gone. Returns an error reply otherwise."""
        outcome = INDEXES_LEFT
        while outcome == INDEXES_LEFT:
            await asyncio.sleep(0)  # A finished step must leave `_steps` first.
            outcome = await self._next_step(name) if time.monotonic() < deadline else replies.error(TIMED_OUT)
        failed = outcome.startswith(b"-") and outcome != replies.error(EMPTY_KEY)
        return outcome.rstrip() + STILL_FILLING if failed else None

    async def run_in_background(self, name: bytes) -> None:
        """Runs steps for a while, and leaves at least half of the time to other writes."""
        if name in self._running:
            return
        self._running.add(name)
        end, outcome = time.monotonic() + RUN_S, GHOSTS_LEFT
        while outcome in (INDEXES_LEFT, GHOSTS_LEFT) and (began := time.monotonic()) < end:
            outcome = await self._next_step(name)
            await asyncio.sleep(min(time.monotonic() - began, RUN_S))
        if outcome.startswith(b"-"):
            log.debug("the deferred work of a graph has failed", why=outcome.decode(errors="replace").strip())
            await asyncio.sleep(FAILED_S)
        self._running.remove(name)
