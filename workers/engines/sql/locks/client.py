"""An SQL process's connection to the lock table, which all its sessions share. Does I/O: it waits.

One call at a time carries the operations, and is repeated until it is answered. While there are requests, a second call
renews the lease and brings the outcomes of waits. With a new registration all requests are sent again. The release
of a brief lock lingers until the next call, or until another session needs the lock.

Invariant: the holder of a lock hears of its loss before the lease ends at the lock table.
"""

from __future__ import annotations

import asyncio
import itertools
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from msgspec import structs

from workers.engines.sql.deadlines import Deadline, Watchdog
from workers.engines.sql.locks.leases import LEASE_S, LockCall, LockReply
from workers.engines.sql.locks.table import Acquire, Outcome
from workers.sidecar.link import Refused
from workers.tasks import Tasks

LOCKS_MAX = 1_000  # locks per request, and roughly per call, so that the worker's turns stay short
TRUSTED_S = 0.8 * LEASE_S  # how long the client trusts its lease after sending a successful call
CALL_S = 2.0  # the least time that a call gets; it gets twice that of the last one, if that was slow
RETRY_S = 0.05
LINGER_S = 0.01  # how long a release waits for a call
RECLAIMED_S = 0.005  # how often it looks whether all locks are reclaimed
UNRECLAIMED = "TRYAGAIN the SQL process has not reclaimed its locks yet: try again in a moment"


@dataclass(eq=False, slots=True)
class Request:
    """A request, from its start until its release."""

    wanted: Acquire
    outcome: asyncio.Future[Outcome | None]  # None: a mirror has no lock table
    is_probe: bool = False  # it is released in the call that acquires it
    on_outcome: Callable[[], None] | None = None  # the future's own callbacks would take another turn of the loop
    on_loss: Callable[[], None] | None = None
    is_lost: bool = False  # `on_loss` was called
    is_interrupted: bool = False  # another session may have had its locks since they were granted
    is_brief: bool = False  # the table has granted it as such
    is_wanted: bool = False  # another session has asked for one of its brief locks
    term: int = 0  # of the table that last granted it
    moved_s: float = 0.0  # when its wait last made progress

    def report_loss(self) -> None:
        """The request stays until its session releases it, since a commit may be under way."""
        if self.on_loss and self.outcome.done() and not self.is_lost:
            self.is_lost = True
            self.on_loss()


class LockClient:
    """Sends the lock requests of one process to the lock table, and renews their lease."""

    def __init__(self, place: tuple[int, int], send: Callable[[LockCall], Awaitable[LockReply | None]]) -> None:
        """`send` calls the lock table, and raises Refused."""
        self.number, self._place, self._send = secrets.randbits(62), place, send
        self.numbers = itertools.count(1)  # for sessions and tickets
        self.waits = Watchdog()  # for the sessions
        self.answered_s = 0.0  # the time of the last reply, or of a new table's announcement
        self.confirmed_loss_mark = b""  # a mark of LOSS_KEY that was taken before an answered request
        self.tasks = Tasks()  # work that may outlast its session
        self._registration = self._received = self._serial = self._term = self._announced_term = 0
        self._calls = Watchdog()  # has the deadlines of the calls under way
        self._requests = dict[int, Request]()  # by ticket
        self._unsent = deque[Acquire | int]()
        self._lingering = list[int]()  # released tickets
        self._linger_ends_s = 0.0
        self._linger_timer: asyncio.TimerHandle | None = None
        self._reclaiming = set[int]()  # tickets that only an earlier registration has granted
        self._trusted_until_s = 0.0
        self._call_s = CALL_S
        self._sending: asyncio.Task[None] | None = None
        self._polling: asyncio.Task[None] | None = None

    def register(self) -> None:
        """Contacts the lock table now, which frees the locks of this process's predecessor."""
        self._enqueue_operation(next(self.numbers))  # releases a ticket that nobody holds

    async def reclaim_locks(self, term: int) -> None:
        """Returns when the process has no locks except from this term's table. Raises Refused."""
        now = asyncio.get_running_loop().time
        until_s = now() + TRUSTED_S
        if term > self._announced_term:
            self._announced_term, self.answered_s = term, now()
        for call in [*self._calls.deadlines] if term != self._term else ():
            call.expire()  # the former leader may never answer
        while self._requests and (term != self._term or self._reclaiming):
            if now() > until_s:
                raise Refused(UNRECLAIMED)
            await asyncio.sleep(RECLAIMED_S)

    def acquire(self, wanted: Acquire) -> Request:
        """The caller must release the request, whatever its outcome."""
        request = self._requests[wanted.ticket] = Request(wanted, self.waits.loop.create_future())
        self._enqueue_operation(wanted)
        self._start_polling()
        return request

    def probe(self, wanted: Acquire) -> Request:
        """Takes locks without waiting and frees them in the same call. The request ends with its outcome."""
        request = Request(wanted, self.waits.loop.create_future(), is_probe=True)
        self._requests[wanted.ticket] = request
        self._enqueue_request(request)
        return request

    def release(self, request: Request) -> None:
        self._reclaiming.discard(request.wanted.ticket)
        if not self._requests.pop(request.wanted.ticket, None):
            return
        if request.is_brief and not request.is_wanted:
            self._linger(request.wanted.ticket)
        else:
            self._enqueue_operation(request.wanted.ticket)

    def _linger(self, ticket: int) -> None:
        loop = self.waits.loop
        if not self._lingering:
            self._linger_ends_s = loop.time() + LINGER_S
        self._lingering.append(ticket)
        if self._linger_timer is None:
            self._linger_timer = loop.call_at(self._linger_ends_s, self._end_linger, self._linger_ends_s)

    def _end_linger(self, due_s: float) -> None:
        self._linger_timer = None
        if self._lingering and due_s < self._linger_ends_s:
            self._linger_timer = self.waits.loop.call_at(self._linger_ends_s, self._end_linger, self._linger_ends_s)
        else:
            self._send_lingering()

    def _send_lingering(self) -> None:
        if self._lingering:
            self._enqueue_operation(self._lingering.pop())

    async def flush_releases(self) -> None:
        """Waits until the lock table has all releases so far, if it can be reached."""
        self._send_lingering()
        if self._registration and self._sending is not None:
            await asyncio.wait([self._sending], timeout=CALL_S)

    def _enqueue_request(self, request: Request) -> None:
        self._enqueue_operation(request.wanted)
        if request.is_probe:
            self._enqueue_operation(request.wanted.ticket)

    def _enqueue_operation(self, operation: Acquire | int) -> None:
        self._unsent += self._lingering
        self._lingering.clear()
        self._unsent.append(operation)
        if self._sending is None or self._sending.done():
            self._sending = self.waits.loop.create_task(self._send_queued_operations())

    async def _send_queued_operations(self) -> None:
        while self._unsent:
            operations, size, registration = list[Acquire | int](), 0, self._registration
            while self._unsent and size < LOCKS_MAX:
                operations.append(one := self._unsent.popleft())
                size += 1 if isinstance(one, int) else len(one.locks)
            self._serial += 1
            while registration == self._registration and not await self._call_lock_table(self._serial, operations):
                await asyncio.sleep(RETRY_S)
        if self._requests:  # a closed table answers even a probe later
            self._start_polling()

    def _start_polling(self) -> None:
        if self._polling is None or self._polling.done():
            self._polling = self.waits.loop.create_task(self._poll_outcomes())

    async def _poll_outcomes(self) -> None:
        while self._requests or self._lingering:
            if not await self._call_lock_table(0, []) or not self._registration:
                await asyncio.sleep(RETRY_S)

    async def _call_lock_table(self, serial: int, operations: list[Acquire | int]) -> bool:
        """Calls the lock table once, and returns whether it replied."""
        call = LockCall(self.number, self._place, self._registration, self._received, serial, operations)
        now = self.waits.loop.time
        begun_s = now()
        left_s = self._trusted_until_s - begun_s
        try:
            with Deadline(self._calls, left_s if 0 < left_s < self._call_s else self._call_s):
                reply = await self._send(call)
        except Refused, TimeoutError:
            self._call_s = min(max(self._call_s, 2 * (now() - begun_s)), TRUSTED_S)
            self._check_lease(now())
            return False
        self.answered_s = now()
        self._call_s = min(max(CALL_S, 2 * (self.answered_s - begun_s)), TRUSTED_S)
        self._check_lease(self.answered_s)
        if reply is None:
            for ticket in self._reclaiming:
                self._requests[ticket].is_interrupted = True
            self._apply_outcomes([(one.ticket, None) for one in operations if isinstance(one, Acquire)])
        elif call.registration == self._registration:
            self._handle_reply(reply, begun_s)
        return True

    def _handle_reply(self, reply: LockReply, begun_s: float) -> None:
        if reply.registration != self._registration:
            self._term = reply.term
            self._register_with_server(reply.registration)
            return
        new = reply.outcomes[self._received - reply.first :]
        self._received += len(new)
        for ticket, outcome in new:
            if request := self._requests.get(ticket):
                if ticket in self._reclaiming:
                    is_continued = 0 < request.term == reply.continues_term and self.answered_s < self._trusted_until_s
                    request.is_interrupted |= outcome is not Outcome.GRANTED or not is_continued
                request.term = reply.term
                request.is_brief = request.wanted.is_brief and reply.awaits_brief
        self._apply_outcomes([*new])
        for ticket in reply.moving:
            if request := self._requests.get(ticket):
                request.moved_s = self.answered_s
        for ticket in reply.wanted:
            if request := self._requests.get(ticket):
                request.is_wanted = True
            else:
                self._send_lingering()
        if not self._reclaiming:
            self._trusted_until_s = max(self._trusted_until_s, begun_s + TRUSTED_S)

    def _apply_outcomes(self, outcomes: list[tuple[int, Outcome | None]]) -> None:
        for ticket, outcome in outcomes:
            if (request := self._requests.get(ticket)) is None:
                continue
            self._reclaiming.discard(ticket)
            if outcome is not Outcome.GRANTED or request.is_probe:
                del self._requests[ticket]
            if not request.outcome.done():
                request.outcome.set_result(outcome)
                if request.on_outcome:
                    request.on_outcome()
            elif outcome is not Outcome.GRANTED:
                request.report_loss()

    def _register_with_server(self, registration: int) -> None:
        """Sends all requests again under a new registration, beginning with the locks that were held."""
        self._registration, self._received = registration, 0
        self._unsent.clear()
        for request in sorted(self._requests.values(), key=lambda one: not one.outcome.done()):
            if 0 < request.term == self._term:  # this table has ended the lease, whatever the clock here says
                request.report_loss()
            if request.is_lost:
                self._reclaiming.discard(request.wanted.ticket)
                del self._requests[request.wanted.ticket]
                continue
            if request.outcome.done():
                request.wanted = structs.replace(
                    request.wanted, waits=False, needs_grace=False, is_reclaim=True, waits_behind=""
                )
                self._reclaiming.add(request.wanted.ticket)
            self._enqueue_request(request)

    def _check_lease(self, now_s: float) -> None:
        if now_s >= self._trusted_until_s:
            for request in [*self._requests.values()]:
                request.report_loss()
