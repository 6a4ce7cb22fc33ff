"""Keeps the cluster's lock table in the worker that leads vShard 0. Does I/O: it waits, and has a timer.

Invariant: a call is applied only under the leader's Raft lease. After locks were lost, no reply leaves before the mark
of LOSS_KEY has ended, so a transaction that relies on a lost lock cannot commit once another one has got it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress

from workers.engines.sql.locks.leases import LEASE_S, LOSS_KEY, LeasedLockTable, LockCall, LockReply
from workers.sidecar.link import Refused

TICK_S = 0.5
NOT_HERE = "TRYAGAIN the lock table is moving to another node: try again in a moment"


class LockServer:
    """The lock service of one worker, which is idle unless the worker leads vShard 0."""

    def __init__(
        self,
        term: Callable[[], bytes],
        has_peers: Callable[[], bool],
        run: Callable[[list[bytes]], Awaitable[bytes]],
        poll_s: float,
    ) -> None:
        """term: names the worker's leadership, and is empty without one. run: runs a command in vShard 0."""
        self._current_term, self._has_peers, self._run, self._poll_s = term, has_peers, run, poll_s
        self._term, self._leases = b"", LeasedLockTable(0, 0)
        self._announced, self._announcing = (self._term, 0), asyncio.Lock()  # the last loss, with its term
        self._polls = dict[int, asyncio.Event]()  # by client
        self._timer: asyncio.TimerHandle | None = None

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
        if not (term := self._current_term()):
            raise Refused(NOT_HERE)
        if term != self._term:
            grace_ends_s = asyncio.get_running_loop().time() + LEASE_S * self._has_peers()
            self._term, self._leases = term, LeasedLockTable(secrets.randbits(62), grace_ends_s)
        return self._leases

    def _wake_pollers(self) -> None:
        while self._leases.notified:
            if poll := self._polls.get(self._leases.notified.pop()):
                poll.set()

    async def handle_request(self, call: LockCall) -> LockReply:
        """Raises Refused."""
        self.start()
        leases = self._current_leases()
        leases.apply_operations(call, asyncio.get_running_loop().time())
        leases.notified.discard(call.client)
        self._wake_pollers()
        if not call.operations and not leases.has_news(call):
            await self._wait_for_outcomes(call.client)
        while self._announced != (self._term, self._leases.losses):
            await self._announce_lost_locks()
        if leases is not self._leases or (reply := leases.build_reply(call.client)) is None:
            raise Refused(NOT_HERE)
        return reply

    async def _wait_for_outcomes(self, client: int) -> None:
        poll = self._polls[client] = asyncio.Event()
        with suppress(TimeoutError):
            await asyncio.wait_for(poll.wait(), self._poll_s)
        if self._polls.get(client) is poll:
            del self._polls[client]

    async def _announce_lost_locks(self) -> None:
        async with self._announcing:
            if (loss := (self._term, self._leases.losses)) != self._announced:
                replies = await asyncio.gather(self._run([b"nd.sql.set", LOSS_KEY, b""]), self._run([b"del", LOSS_KEY]))
                if failed := [one for one in replies if one.startswith(b"-")]:
                    raise Refused(failed[0][1:-2].decode())
                self._announced = loss
