"""Keeps the cluster's lock table in the worker that leads vShard 0. Does I/O: it waits, and has a timer.

Invariant: a call is applied only under the leader's Raft lease. After locks were lost, no reply leaves before the mark
of LOSS_KEY has ended, so a transaction that relies on a lost lock cannot commit once another one has got it.
"""

from __future__ import annotations

import asyncio
import itertools
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress

from workers.engines.sql.deadlines import Deadline, Watchdog
from workers.engines.sql.locks.leases import (
    ANNOUNCE_LOSS,
    LEASE_S,
    Leadership,
    LeasedLockTable,
    LockCall,
    LockReply,
)
from workers.engines.sql.locks.table import ListedLock
from workers.resp import ReplyError
from workers.sidecar.link import Refused
from workers.tasks import Tasks

TICK_S = 0.2
NOT_HERE = "TRYAGAIN the lock table is moving to another node: try again in a moment"

# Returns when one worker's SQL process has reclaimed all its locks at the new table. Raises ReplyError.
Reclaim = Callable[[], Awaitable[None]]


class LockServer:
    """The lock service of one worker, which is idle unless the worker leads vShard 0."""

    def __init__(
        self,
        leadership: Callable[[], Leadership | None],
        reclaims: Callable[[int], list[Reclaim] | None],
        run: Callable[[list[bytes]], Awaitable[bytes]],
        poll_s: float,
        reclaim_s: float,
    ) -> None:
        """reclaims: for a term, one for each worker that may have earlier locks; None if they cannot be asked. run:
        runs a command in vShard 0. reclaim_s: how long a new table waits for a worker."""
        self._leadership, self._reclaims, self._run = leadership, reclaims, run
        self._poll_s, self._reclaim_s = poll_s, reclaim_s
        self._leases = LeasedLockTable(Leadership(0, 0), 0, 0, is_closed=False)
        self._announced, self._announcing = (0, 0), asyncio.Lock()  # the last loss, with its term
        self._polls = dict[int, asyncio.Future[None]]()  # by client
        self._watchdog = Watchdog()
        self._timer: asyncio.TimerHandle | None = None
        self._tasks = Tasks()

    def start(self) -> None:
        """Follows the leadership from now on, so that a new term's grace does not wait for the first call."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self.start()
        with suppress(Refused):
            self._current_leases().tick(asyncio.get_running_loop().time())
            self._wake_pollers()

    def _current_leases(self) -> LeasedLockTable:
        if (leadership := self._leadership()) is None:
            raise Refused(NOT_HERE)
        if leadership.term != self._leases.leadership.term:
            reclaims = self._reclaims(leadership.term)
            grace_ends_s = asyncio.get_running_loop().time() + LEASE_S * (reclaims != [])
            self._leases = LeasedLockTable(leadership, secrets.randbits(62), grace_ends_s, is_closed=bool(reclaims))
            if reclaims:
                self._tasks.start(self._open_after_reclaims(self._leases, reclaims, grace_ends_s))
        return self._leases

    async def _open_after_reclaims(self, leases: LeasedLockTable, missing: list[Reclaim], until_s: float) -> None:
        """Opens the table when each worker has answered or failed, and ends the grace when all have answered."""
        now = asyncio.get_running_loop().time
        while leases is self._leases:
            answers = await asyncio.gather(*map(self._has_reclaimed, missing))
            missing = [one for one, has_answered in zip(missing, answers, strict=True) if not has_answered]
            leases.open(not missing, now())
            self._wake_pollers()
            if not missing or now() >= until_s:
                return
            await asyncio.sleep(TICK_S)

    async def _has_reclaimed(self, reclaim: Reclaim) -> bool:
        try:
            await asyncio.wait_for(reclaim(), self._reclaim_s)
        except ReplyError, TimeoutError:
            return False
        return True

    def list_locks(self, count_max: int) -> list[ListedLock] | None:
        """Returns None unless this worker has the lock table."""
        if (leadership := self._leadership()) is None:
            return None
        is_current = leadership.term == self._leases.leadership.term
        return list(itertools.islice(self._leases.list_locks(), count_max)) if is_current else []

    def _wake_pollers(self) -> None:
        while self._leases.notified:
            if (poll := self._polls.get(self._leases.notified.pop())) and not poll.done():
                poll.set_result(None)

    async def handle_request(self, call: LockCall) -> LockReply:
        """Raises Refused."""
        reply = self.begin_request(call)
        return reply if isinstance(reply, LockReply) else await reply

    def begin_request(self, call: LockCall) -> LockReply | Awaitable[LockReply]:
        """Applies a call. Most need no wait, and so no task. Raises Refused."""
        self.start()
        leases = self._current_leases()
        leases.apply_operations(call, self._watchdog.loop.time())
        leases.notified.discard(call.client)
        self._wake_pollers()
        if (call.operations or leases.has_news(call)) and self._announced == self._last_loss:
            return self._build_reply(leases, call.client)
        return self._reply_later(leases, call)

    async def _reply_later(self, leases: LeasedLockTable, call: LockCall) -> LockReply:
        if not call.operations and not leases.has_news(call):
            await self._wait_for_outcomes(call.client)
            self._current_leases()  # the table may have opened while the Raft lease was not valid
        while self._announced != self._last_loss:
            await self._announce_lost_locks()
        return self._build_reply(leases, call.client)

    def _build_reply(self, leases: LeasedLockTable, client: int) -> LockReply:
        if leases is not self._leases or (reply := leases.build_reply(client)) is None:
            raise Refused(NOT_HERE)
        return reply

    async def _wait_for_outcomes(self, client: int) -> None:
        poll = self._polls[client] = self._watchdog.loop.create_future()
        with suppress(TimeoutError), Deadline(self._watchdog, self._poll_s):
            await poll
        if self._polls.get(client) is poll:
            del self._polls[client]

    @property
    def _last_loss(self) -> tuple[int, int]:
        return self._leases.leadership.term, self._leases.losses

    async def _announce_lost_locks(self) -> None:
        async with self._announcing:
            if (loss := self._last_loss) != self._announced:
                replies = await asyncio.gather(*(self._run([*command]) for command in ANNOUNCE_LOSS))
                if failed := [one for one in replies if one.startswith(b"-")]:
                    raise Refused(failed[0][1:-2].decode())
                self._announced = loss
