"""Lets a change of definitions wait for the transactions that use the old ones. Does I/O: it waits.

A writer holds its table's shared lock until its transaction ends, or until its process has been silent for too long.
That lock is its lease on the definition. A change outside a block excludes those leases only while it publishes, never
while it goes through the rows. Fences (txn/fences.py) stop the writers that have lost their leases.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.session_locks import LOCK_TIMEOUT, SessionLocks, Wanted
from workers.engines.sql.locks.table import Strength

PUBLICATION = 1 << 30  # a step after all of the transaction's, so that its locks can be released alone
QUEUED_S = 1.0  # how long CONCURRENTLY holds new writers back at a time
YIELDED_S, POLL_S = 4.0, 0.1  # how long it then lets them pass, and how often it meanwhile looks for a free moment


def locks_for_change(locks: SessionLocks, names: Iterable[str]) -> Wanted:
    """What a change holds from start to end. Changes of one table queue for the first lock, since each would wait
    for the other's lease. The second keeps blocks away."""
    tables = sorted(map(locks.table_lock, names))
    return {f"definition of {one}": Strength.UPDATE for one in tables} | dict.fromkeys(tables, Strength.SHARE)


class LeaseDrain:
    """Waits for leases on behalf of one statement."""

    def __init__(self, locks: SessionLocks, check_cancelled: Callable[[], None], is_concurrent: bool) -> None:
        self._locks, self._check_cancelled, self._is_concurrent = locks, check_cancelled, is_concurrent

    async def begin(self, names: Iterable[str]) -> None:
        """Returns when these tables have no writers. New ones wait until `end`. Raises SqlError."""
        strength = Strength.NO_KEY_UPDATE  # ACCESS SHARE may stay
        wanted = dict.fromkeys(sorted(map(self._locks.table_lock, names)), strength)
        if not self._is_concurrent:
            await self._locks.acquire(wanted, PUBLICATION)
            return
        clock = asyncio.get_running_loop().time
        queue_at_s, timeout_at_s = clock(), clock() + (self._locks.timeout_ms / 1000 or math.inf)
        while not await self._locks.acquire(wanted, PUBLICATION, waits=False):
            self._check_cancelled()
            if clock() > timeout_at_s:
                raise SqlError(*LOCK_TIMEOUT)
            if clock() < queue_at_s:
                await asyncio.sleep(POLL_S)
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout(QUEUED_S):
                    await self._locks.acquire(wanted, PUBLICATION)
            queue_at_s = clock() + YIELDED_S

    def end(self) -> None:
        self._locks.release(PUBLICATION)
