"""The lock table: who holds each lock, who waits for it, and whether a wait is a deadlock. Pure.

Invariant: two sessions never hold conflicting locks, and no cycle of waits outlasts the call that closed it. Waiters
are served in their order of arrival, unless that order alone would cause a deadlock. As in PostgreSQL, a request for a
row passes the waiters if no holder is in its way. But it does so only while they wait for a holder that did not pass
them, so they cannot starve.
"""

from __future__ import annotations

import itertools
from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum

from msgspec import Struct

Owner = tuple[int, int]  # a client, which is an SQL process, and one of its sessions
Ticket = tuple[int, int]  # a client, and its number for a request
ROW_LOCKS = "key ", "hash "  # the beginnings of their names
ALWAYS_LISTED = "table ", "advisory ", "block "


class Strength(IntEnum):
    """PostgreSQL's modes of row locks. Other locks use SHARE and UPDATE as shared and exclusive."""

    KEY_SHARE = 1
    SHARE = 2
    NO_KEY_UPDATE = 3
    UPDATE = 4

    def conflicts_with(self, other: Strength) -> bool:
        return self + other > Strength.UPDATE


class Outcome(IntEnum):
    """The result of a lock request. A request that is not granted holds no locks."""

    GRANTED = 0
    BUSY = 1
    DEADLOCK = 2


class Acquire(Struct, frozen=True, array_like=True):
    """A request for locks, which are taken in the given order. A session has at most one that waits."""

    ticket: int  # unique in its client
    session: int
    locks: list[tuple[str, Strength]]
    waits: bool = True
    needs_grace: bool = False  # wait until the previous leader's leases have expired or been reclaimed
    is_reclaim: bool = False  # an earlier registration has granted it
    is_brief: bool = False  # its statement commits by itself, and may be answered before the release arrives
    waits_behind: str = ""  # it waits after all if another session holds the lock of this name


class ListedLock(Struct, frozen=True, array_like=True):
    """A lock that a session holds or waits for."""

    name: str
    owner: Owner
    strength: Strength
    is_granted: bool
    skips_queue: bool = False


@dataclass(eq=False, slots=True)
class _Request:
    owner: Owner
    wanted: Acquire
    taken: int = 0  # how many of its locks it holds
    skips_queue: bool = False
    passed_queues: frozenset[str] = frozenset()  # the rows that it has got ahead of earlier waiters
    has_moved: bool = False  # its queue has advanced since the last take_moving_waits

    @property
    def next_lock(self) -> tuple[str, Strength]:
        return self.wanted.locks[self.taken]


class LockTable:
    """The locks of a cluster."""

    def __init__(self) -> None:
        self.outcomes = list[tuple[int, int, Outcome]]()  # with client and ticket; the caller empties it
        self._requests = dict[Ticket, _Request]()
        self._holders = dict[str, dict[_Request, Strength]]()
        self._queues = dict[str, list[_Request]]()
        self._waiting = dict[Owner, _Request]()
        self._changed = deque[str]()  # locks whose waiters may be able to go on

    def waiting_tickets(self, client: int) -> list[int]:
        return [ticket for one, ticket in self._requests if one == client]

    def list_locks(self) -> Iterator[ListedLock]:
        """Yields each lock's holders and then its queue, beginning with the locks that have one. As in PostgreSQL, the
        locks of rows are left out while nobody waits for them. So are brief locks, whose statements may be over."""
        uncontended = (name for name in self._holders if name.startswith(ALWAYS_LISTED) and name not in self._queues)
        for name in itertools.chain(self._queues, uncontended):
            for holder, strength in self._holders.get(name, {}).items():
                if name in self._queues or not holder.wanted.is_brief:
                    yield ListedLock(name, holder.owner, strength, True)
            for waiter in self._queues.get(name, ()):
                yield ListedLock(name, waiter.owner, waiter.next_lock[1], False, waiter.skips_queue)

    def brief_holders(self, client: int, wanted: Acquire) -> set[Ticket]:
        """The brief requests of other sessions that stand in the way of this one."""
        return {
            (holder.owner[0], holder.wanted.ticket)
            for name, strength in wanted.locks
            if name in self._holders
            for holder, held in self._holders[name].items()
            if holder.wanted.is_brief and strength.conflicts_with(held) and holder.owner != (client, wanted.session)
        }

    def is_held(self, name: str) -> bool:
        return name in self._holders

    def ends_soon(self, ticket: Ticket) -> bool:
        """Whether a brief request still holds its locks, and its session waits for no other."""
        return ticket in self._requests and self._requests[ticket].owner not in self._waiting

    def acquire(self, client: int, wanted: Acquire) -> None:
        request = self._requests[client, wanted.ticket] = _Request((client, wanted.session), wanted)
        self._advance_request(request)
        self._grant_waiting_requests()

    def release(self, client: int, ticket: int) -> None:
        """Frees a request's locks and ends its wait. An unknown ticket is ignored."""
        if request := self._requests.get((client, ticket)):
            self._remove_request(request)
            self._grant_waiting_requests()

    def take_moving_waits(self) -> list[tuple[int, int]]:
        """The client and ticket of each wait whose queue has advanced since the last call, or whose holder's has."""
        held = defaultdict[Owner, list[str]](list)
        for name in self._queues:
            for holder in self._holders.get(name, ()):
                held[holder.owner].append(name)
        moving, visited = [one for one in self._waiting.values() if one.has_moved], set[str]()
        for request in moving:  # the list grows
            for name in {*held[request.owner]} - visited:
                visited.add(name)
                moving += [one for one in self._queues[name] if not one.has_moved]
        for request in moving:
            request.has_moved = False
        return [(one.owner[0], one.wanted.ticket) for one in moving]

    def _advance_request(self, request: _Request) -> None:
        holders = self._holders
        for name, strength in request.wanted.locks[request.taken :]:
            if name not in holders and name not in self._queues:
                holders[name] = {request: strength}
                request.taken += 1
            elif not any(self._blocking_sessions(request)):
                self._grant_next_lock(request)
            elif self._may_pass_queue(request):
                request.passed_queues |= {name}
                self._grant_next_lock(request)
            elif request.wanted.waits:
                self._queues.setdefault(request.next_lock[0], []).append(request)
                self._waiting[request.owner] = request
                self._break_deadlocks(request)
                return
            else:
                self._finish_request(request, Outcome.BUSY)
                return
        self._finish_request(request, Outcome.GRANTED)

    def _may_pass_queue(self, request: _Request) -> bool:
        name, strength = request.next_lock
        if not name.startswith(ROW_LOCKS) or name not in self._queues:
            return False
        first_waiter, waits_anyway = self._queues[name][0], False
        for holder, held in self._holders.get(name, {}).items():
            if holder.owner != request.owner and strength.conflicts_with(held):
                return False
            if holder.owner != first_waiter.owner and name not in holder.passed_queues:
                waits_anyway |= first_waiter.next_lock[1].conflicts_with(held)
        return waits_anyway

    def _grant_next_lock(self, request: _Request) -> None:
        name, strength = request.next_lock
        self._holders.setdefault(name, {})[request] = strength
        request.taken += 1

    def _finish_request(self, request: _Request, outcome: Outcome) -> None:
        self.outcomes.append((request.owner[0], request.wanted.ticket, outcome))
        if outcome is not Outcome.GRANTED:
            self._remove_request(request)

    def _remove_request(self, request: _Request) -> None:
        del self._requests[request.owner[0], request.wanted.ticket]
        if self._waiting.get(request.owner) is request:
            self._dequeue(request)
        for name, _ in request.wanted.locks[: request.taken]:
            holders = self._holders[name]
            del holders[request]
            if not holders:
                del self._holders[name]
            if name in self._queues:
                self._changed.append(name)

    def _dequeue(self, request: _Request) -> None:
        name = request.next_lock[0]
        del self._waiting[request.owner]
        self._queues[name].remove(request)
        if self._queues[name]:
            self._changed.append(name)
        else:
            del self._queues[name]

    def _grant_waiting_requests(self) -> None:
        while self._changed:
            queue = self._queues.get(self._changed.popleft(), [])
            if request := next((one for one in queue if not any(self._blocking_sessions(one))), None):
                for one in queue[queue.index(request) :]:
                    one.has_moved = True
                self._dequeue(request)
                self._grant_next_lock(request)
                self._advance_request(request)

    def _blocking_sessions(self, request: _Request) -> Iterator[Owner]:
        """The sessions that keep a request from its next lock. A holder of that lock does not queue for it again."""
        (name, strength), skips_queue = request.next_lock, request.skips_queue
        for holder, held in self._holders.get(name, {}).items():
            if holder.owner == request.owner:
                skips_queue = True
            elif strength.conflicts_with(held):
                yield holder.owner
        for earlier in () if skips_queue else self._queues.get(name, ()):
            if earlier is request:
                return
            if strength.conflicts_with(earlier.next_lock[1]):
                yield earlier.owner

    def _break_deadlocks(self, request: _Request) -> None:
        """Only a new wait can close a cycle. Its members first skip their queues; if it remains, the new wait fails."""
        if not any(holder.owner == request.owner for name in self._queues for holder in self._holders.get(name, ())):
            return
        while cycle := self._find_cycle(request):
            if all(one.skips_queue for one in cycle):
                self._finish_request(request, Outcome.DEADLOCK)
                return
            for one in cycle:
                one.skips_queue = True
                self._changed.append(one.next_lock[0])

    def _find_cycle(self, start: _Request) -> list[_Request]:
        paths, seen = [[start]], set[Owner]()
        while paths:
            path = paths.pop()
            for owner in self._blocking_sessions(path[-1]):
                if owner == start.owner:
                    return path
                if owner not in seen and owner in self._waiting:
                    seen.add(owner)
                    paths.append([*path, self._waiting[owner]])
        return []
