"""The locks of one session, and its waits for them. Does I/O: it waits.

Invariant: a transaction's lock lasts until the transaction ends, or is rolled back to a step before it. A wait ends
only by a grant, a deadlock, a timeout that the client has set, a cancellation, or a lock table that cannot be reached.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from workers.engines.sql.deadlines import Deadline
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.client import CALL_S, LOCKS_MAX, LockClient, Request
from workers.engines.sql.locks.table import Acquire, Outcome, Owner, Strength
from workers.engines.sql.reversible import ReversibleChanges
from workers.engines.sql.schema.table import catalog_name

Wanted = Mapping[str, Strength]  # lock modes by lock name

WHOLE_TRANSACTION = -1  # in place of a step: no savepoint releases the lock
NAME_CHARS_MAX = 128  # longer keys are hashed
HELD_MAX, ADVISORY_MAX = 250_000, 10_000
DEADLOCK = "40P01", "deadlock detected", "run the transaction again"
LOCK_TIMEOUT = "55P03", "canceling statement due to lock timeout"
STATEMENT_TIMEOUT = "57014", "canceling statement due to statement timeout"
UNREACHABLE = "40001", "the cluster's lock table cannot be reached", "nothing was written: try again"
ADVISORY_LOST = "57P01", "terminating connection because it has lost an advisory lock"
TOO_MANY = "54000", f"a session can hold at most {HELD_MAX} locks, and {ADVISORY_MAX} advisory locks"


def key_lock_name(key: str) -> str:
    """The name of the lock on a row or a unique value."""
    return f"key {key}" if len(key) <= NAME_CHARS_MAX else f"hash {hashlib.sha256(key.encode()).hexdigest()}"


def change_lock_name(key: str) -> str:
    """The name of a second lock on a committed row, which tells its writer from a session that has only locked it."""
    return f"change of {key_lock_name(key)}"


class GrantedRequest(NamedTuple):
    step: int
    request: Request
    highest_step: int  # among this request and the earlier ones, so that a rollback need not look further back
    changes: ReversibleChanges  # of the held locks


class SessionLocks:
    """Acquires and releases the locks of one session. Methods raise SqlError."""

    def __init__(self, client: LockClient, patience_s: float, database: str = "") -> None:
        """patience_s: how long the lock table may be silent."""
        self._database = database
        self._client, self._session, self.patience_s = client, next(client.numbers), max(patience_s, CALL_S)
        self.timeout_ms = 0  # lock_timeout
        self.progress_restarts_timeout = False
        self.waited_s = 0.0  # the running statement's time in lock waits; every grant increases it
        self.on_loss: Callable[[], None] = lambda: None  # is called when an advisory lock is lost
        self._has_lost_advisory = False
        self._statement_ends_s = math.inf
        self._woken: asyncio.Future[None] | None = None  # during a wait
        self._is_cancelled = False
        self._requests = list[GrantedRequest]()  # those of the transaction
        self._held = dict[str, Strength]()  # the transaction's lock modes, by lock name
        self._advisory = list[Request]()  # advisory locks that outlast the transaction
        self._early: Request | None = None  # for the locks that the running statement expects to need
        self._releases_follow: asyncio.Task[None] | None = None

    @property
    def owner(self) -> Owner:
        return self._client.number, self._session

    @property
    def is_waiting(self) -> bool:
        return self._woken is not None

    def table_lock(self, table: str) -> str:
        """Returns the name of a table's lock, which is shared for writes and exclusive for DDL."""
        return f"table {catalog_name(self._database, table).lower()}"

    def advisory_lock(self, key: list[int]) -> str:
        return f"advisory {catalog_name(self._database, str(key))}"

    def begin_statement(self, timeout_ms: int) -> None:
        self.waited_s = 0.0
        self._statement_ends_s = self._client.waits.loop.time() + timeout_ms / 1000 if timeout_ms else math.inf

    def cancel(self) -> None:
        self._is_cancelled = True
        self._wake()

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    # ---- the transaction's locks ----

    def not_yet_held(self, wanted: Wanted) -> list[tuple[str, Strength]]:
        if not self._held:
            return [*wanted.items()]
        return [one for one in wanted.items() if one[1] > self._held.get(one[0], 0)]

    def holds_exclusively(self, name: str) -> bool:
        return self._held.get(name) is Strength.UPDATE

    async def acquire(self, wanted: Wanted, step: int, waits: bool = True) -> bool:
        """Takes the locks in the given order. Returns False if one is busy and `waits` is false."""
        missing = self.not_yet_held(wanted)
        if len(missing) + len(self._held) > HELD_MAX:
            raise SqlError(*TOO_MANY)
        for at in range(0, len(missing), LOCKS_MAX):
            if (request := await self._request_locks(missing[at : at + LOCKS_MAX], waits)) is None:
                return False
            self._keep(step, request)
        return True

    def ask_early(self, wanted: Wanted, is_brief: bool, waits_behind: str = "") -> None:
        """Asks for locks that the statement will probably need. They count as held only after `adopt_early`, and any
        other request gives them up first. It waits for them only while another session holds the lock `waits_behind`,
        which must prove that they are needed."""
        self.drop_early()
        if (missing := self.not_yet_held(wanted)) and len(missing) + len(self._held) <= HELD_MAX:
            if self.timeout_ms or waits_behind in self._held:
                waits_behind = ""
            ticket = next(self._client.numbers)
            self._early = self._client.acquire(
                Acquire(ticket, self._session, missing, False, is_brief=is_brief, waits_behind=waits_behind)
            )

    async def wait_for_early(self) -> None:
        if (request := self._early) is None:
            return
        begun_s = self._client.waits.loop.time()
        if not request.outcome.done():
            await self._wait_for_outcome(request)
        if request.wanted.waits_behind and request.outcome.result() is Outcome.DEADLOCK:
            raise SqlError(*DEADLOCK)
        if request.wanted.waits_behind and request.outcome.result() is Outcome.GRANTED:
            self._count_wait(begun_s)

    async def adopt_early(self, missing: list[tuple[str, Strength]], step: int) -> bool:
        """Keeps the locks of `ask_early` if they were granted, and are exactly the missing ones."""
        if (request := self._early) is not None and {*request.wanted.locks} == {*missing}:
            begun_s = self._client.waits.loop.time()
            if not request.outcome.done():
                await self._wait_for_outcome(request)
            if request.outcome.result() is Outcome.GRANTED:
                self._count_wait(begun_s)
                self._early = None
                self._keep(step, request)
                return True
        self.drop_early()
        return False

    def drop_early(self) -> None:
        if self._early is not None:
            self._client.release(self._early)
            self._early = None

    def _keep(self, step: int, request: Request) -> None:
        highest_step = max(step, self._requests[-1].highest_step) if self._requests else step
        self._requests.append(GrantedRequest(step, request, highest_step, changes := ReversibleChanges()))
        changes.update(self._held, dict(request.wanted.locks))

    def release(self, first_step: int = WHOLE_TRANSACTION) -> list[Request]:
        """Releases the locks of this step and all later ones, without waiting for the lock table. Returns their
        requests."""
        latest, released = list[GrantedRequest](), list[Request]()
        while self._requests and self._requests[-1].highest_step >= first_step:
            latest.append(self._requests.pop())
            latest[-1].changes.undo()
        for granted in reversed(latest):
            if granted.step >= first_step:
                self._release_held(granted.request)
                released.append(granted.request)
            else:
                self._keep(granted.step, granted.request)
        return released

    def keep_until(self, work: Coroutine[Any, Any, None]) -> None:
        """Starts the work, and holds back the session's releases until it has ended."""
        self._releases_follow = self._client.tasks.start(work)

    def _release_held(self, request: Request) -> None:
        if self._releases_follow is None or self._releases_follow.done():
            self._client.release(request)
        else:
            self._releases_follow.add_done_callback(lambda _: self._client.release(request))

    async def release_everywhere(self, first_step: int = WHOLE_TRANSACTION) -> None:
        """Releases the locks of this step and all later ones, so that no session finds them taken afterwards."""
        if any(not request.is_brief for request in self.release(first_step)):
            await self._flush_releases()

    async def is_free(self, name: str, waits: bool) -> bool:
        """Whether the lock table finds a moment at which no other session holds a lock exclusively."""
        if request := await self._request_locks([(name, Strength.SHARE)], waits):
            self._client.release(request)
        return request is not None and request.outcome.result() is Outcome.GRANTED

    async def wait_until_free(self, names: list[str]) -> None:
        """Waits for the exclusive holder of each lock in turn, and holds none of them meanwhile."""
        if len(names) == 1:
            await self.is_free(names[0], waits=True)
        elif len(names) > LOCKS_MAX or (names and not await self.are_free(dict.fromkeys(names, Strength.SHARE))):
            middle = len(names) // 2
            await self.wait_until_free(names[:middle])
            await self.wait_until_free(names[middle:])

    async def are_free(self, wanted: Wanted) -> bool:
        """Whether the lock table could grant these locks now."""
        self.drop_early()
        request = self._client.probe(Acquire(next(self._client.numbers), self._session, [*wanted.items()], False))
        try:
            await self._wait_for_grant(request)
        finally:
            self._client.release(request)
        return request.outcome.result() is Outcome.GRANTED

    async def are_still_held(self, loss_mark: bytes) -> bool:
        """Whether the transaction has held its locks without a break, and does so while this mark of LOSS_KEY holds.
        Raises SqlError if the session has ever lost an advisory lock.

        After one call to the lock table, the process knows of all losses that do not end the mark."""
        if not self._has_lost_advisory and loss_mark != self._client.confirmed_loss_mark:
            await self.are_free({})
            self._client.confirmed_loss_mark = loss_mark
        if self._has_lost_advisory:
            raise SqlError(*ADVISORY_LOST)
        return not any(one.is_interrupted and not one.on_loss for _, one, _, _ in self._requests)

    async def _flush_releases(self) -> None:
        """Waits until sessions on other nodes see the releases so far, if the lock table can be reached."""
        with suppress(SqlError):
            await self.are_free({})

    # ---- advisory locks ----

    @property
    def relies_on_advisory(self) -> bool:
        """Whether the session or its transaction has an advisory lock, or has lost one."""
        return self._has_lost_advisory or bool(self._advisory) or any(one.on_loss for _, one, _, _ in self._requests)

    def _note_advisory_loss(self) -> None:
        self._has_lost_advisory = True
        self.on_loss()

    async def acquire_advisory(self, name: str, strength: Strength, step: int | None, waits: bool) -> bool:
        """Without a step, the lock outlasts the transaction, and must be released as often as it was taken."""
        if step is not None and not self.not_yet_held({name: strength}):
            return True
        if len(self._advisory) >= ADVISORY_MAX or len(self._held) >= HELD_MAX:
            raise SqlError(*TOO_MANY)
        if (request := await self._request_locks([(name, strength)], waits, is_advisory=True)) is None:
            return False
        if request.outcome.result() is None:
            raise SqlError("0A000", "a mirror has no advisory locks", "take them at its source")
        if step is None:
            self._advisory.append(request)
        else:
            self._keep(step, request)
        return True

    async def release_advisory(self, name: str, strength: Strength) -> bool:
        """Returns whether the session held the lock."""
        if request := next((one for one in self._advisory if one.wanted.locks == [(name, strength)]), None):
            self._advisory.remove(request)
            self._release_held(request)
            await self._flush_releases()
        return request is not None

    async def release_all_advisory(self) -> None:
        requests, self._advisory = self._advisory, []
        for request in requests:
            self._release_held(request)
        if requests:
            await self._flush_releases()

    # ---- waiting ----

    async def _request_locks(
        self, locks: list[tuple[str, Strength]], waits: bool, is_advisory: bool = False
    ) -> Request | None:
        """The granted request, or None if it is busy. The time to get a free lock does not count for lock_timeout."""
        self.drop_early()
        if waits and self.timeout_ms and (request := await self._request_locks(locks, False, is_advisory)):
            return request
        request = self._client.acquire(Acquire(next(self._client.numbers), self._session, locks, waits, is_advisory))
        request.on_loss = self._note_advisory_loss if is_advisory else None
        try:
            await self._wait_for_grant(request)
        except BaseException:
            self._client.release(request)
            raise
        if request.outcome.result() is Outcome.DEADLOCK:
            raise SqlError(*DEADLOCK)
        return None if request.outcome.result() is Outcome.BUSY else request

    async def _wait_for_grant(self, request: Request) -> None:
        begun_s = self._client.waits.loop.time()
        await self._wait_for_outcome(request)
        if request.outcome.result() is Outcome.GRANTED:
            self._count_wait(begun_s)

    def _count_wait(self, begun_s: float) -> None:
        self.waited_s += max(self._client.waits.loop.time() - begun_s, 1e-6)

    async def _wait_for_outcome(self, request: Request) -> None:
        loop = self._client.waits.loop
        begun_s = loop.time()
        self._is_cancelled = False
        request.on_outcome = self._wake
        timeout_s = self.timeout_ms / 1000 if self.timeout_ms and request.wanted.waits else math.inf
        try:
            while not request.outcome.done():
                since_s = max(begun_s, request.moved_s) if self.progress_restarts_timeout else begun_s
                ends_s, error = min(
                    (self._statement_ends_s, STATEMENT_TIMEOUT),
                    (since_s + timeout_s, LOCK_TIMEOUT),
                    (max(begun_s, self._client.answered_s) + self.patience_s, UNREACHABLE),
                )
                if self._is_cancelled or ends_s <= loop.time():
                    raise SqlError(*CANCELLED if self._is_cancelled else error)
                self._woken = loop.create_future()
                with suppress(TimeoutError), Deadline(self._client.waits, ends_s - loop.time()):
                    await self._woken
        finally:
            self._woken = None
