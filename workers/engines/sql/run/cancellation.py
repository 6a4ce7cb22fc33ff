"""Cancels, from the event loop, a duckdb query that runs in a thread. Does I/O: the process exits if that fails.

Invariant: a cancelled query has ended within seconds. duckdb ignores an interrupt that comes before the query starts,
and does not check for one inside a long function. So the interrupt is repeated, and as a last resort the process is
replaced.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import duckdb

from nodedb_node import log
from nodedb_node.errors import ExitCode
from workers.engines.sql.errors import CANCELLED, SqlError

AGAIN_S = 0.1
INTERRUPTS_MAX = 100  # interrupts before the process exits; a count, so that suspended time is excluded


def exit_for_restart(why: str) -> NoReturn:
    """Exits the process. The worker starts another one, and resends all rows."""
    try:
        log.error("this process ends, and another one takes its place", why=why)
    finally:
        os._exit(ExitCode.TEMPORARY.value)


def silence_errors[T](work: asyncio.Future[T]) -> asyncio.Future[T]:
    """Keeps asyncio from logging the future's exception if nobody awaits it."""
    work.add_done_callback(lambda done: done.cancelled() or done.exception())
    return work


class CancellableTask:
    """One duckdb task that runs in a thread, and that the event loop can cancel."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.stopped = False
        self._cursor: Any = None  # set while a query runs

    @contextmanager
    def running(self, cursor: duckdb.DuckDBPyConnection) -> Iterator[duckdb.DuckDBPyConnection]:
        """Makes the cursor interruptible within the context, and then closes it. Raises SqlError if already
        cancelled."""
        with self.lock:
            if self.stopped:
                raise SqlError(*CANCELLED)
            self._cursor = cursor
        try:
            yield cursor
        finally:
            with self.lock:
                self._cursor = None
            cursor.close()

    def stop(self) -> None:
        """Cancels the task. It must be called on the event loop."""
        with self.lock:
            first, self.stopped = not self.stopped, True
        if first:
            self._repeat_interrupt(INTERRUPTS_MAX)

    def _repeat_interrupt(self, times: int) -> None:
        with self.lock:
            if self._cursor is None:
                return
            self._cursor.interrupt()
        if not times:
            exit_for_restart("a statement could not be stopped")
        asyncio.get_running_loop().call_later(AGAIN_S, self._repeat_interrupt, times - 1)
