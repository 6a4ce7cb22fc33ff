"""The clients of a lock table: their leases, and calls that may be lost, repeated or late. Pure.

Invariant: a client's operations are applied once and in order. Its locks last as long as its registration, which ends
when it has been silent for LEASE_S, or when another process has taken its place.

A new table is closed at first: it grants only the locks that clients reclaim. Nobody else can have had such a lock
meanwhile, if it comes from the directly preceding table and its lease there has not expired.

A statement with brief locks is answered before they are released. Its client must not find them taken afterwards, so
a request that may not wait is put off until the brief locks in its way are gone, for at most BRIEF_S.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Struct, structs

from workers.engines.sql.locks.table import Acquire, ListedLock, LockTable, Outcome, Ticket

LEASE_S = 10.0
BRIEF_S = 2.0
LOSS_KEY = b"sql:index:{3560}:locks lost"  # a key in vShard 0 that is written before a lost lock is granted again
ANNOUNCE_LOSS = (b"nd.sql.set", LOSS_KEY, b""), (b"del", LOSS_KEY)


class LockCall(Struct, frozen=True, tag="locks"):
    """From an SQL process; it renews the lease. Reply: LockReply, or null on a mirror."""

    client: int
    place: tuple[int, int]  # the client's node and worker
    registration: int  # 0 in a process's first calls
    received: int  # the number of outcomes that the client has received
    serial: int = 0  # numbers the batches of operations, from 1
    operations: list[Acquire | int] = []  # an integer releases that ticket; an empty list is a long poll for outcomes


class LockReply(Struct, frozen=True, array_like=True):
    """If the registration is not the call's, the client has lost all locks, and its operations were ignored."""

    registration: int
    first: int  # the number of earlier outcomes
    outcomes: list[tuple[int, Outcome]]  # with their tickets
    moving: list[int] = []  # the tickets whose waits have made progress
    term: int = 0  # the table's
    continues_term: int = 0  # the preceding table's term, while this one is closed
    awaits_brief: bool = False  # the table knows Acquire.is_brief
    wanted: list[int] = []  # the tickets of brief locks that others need


class Leadership(NamedTuple):
    """The Raft term of vShard 0's leader, which names its lock table."""

    term: int
    preceding_term: int  # of the log's entry before the term's first; 0: unknown. A table logs before it grants.


@dataclass
class _Client:
    place: tuple[int, int]
    registration: int
    expires_s: float
    serial: int = 0
    first: int = 0
    outcomes: list[tuple[int, Outcome]] = field(default_factory=list)  # not yet acknowledged by the client
    moving: set[int] = field(default_factory=set)  # tickets for the next reply
    wanted: set[int] = field(default_factory=set)  # likewise


@dataclass
class _PutOff:
    wanted: Acquire
    holders: set[Ticket]
    until_s: float
    is_released: bool = False  # it still needs its outcome, as a probe does


class LeasedLockTable:
    """The lock table of one term of vShard 0's leader."""

    def __init__(self, leadership: Leadership, first_registration: int, grace_ends_s: float, is_closed: bool) -> None:
        """first_registration: random. grace_ends_s: when the leases of earlier terms have expired."""
        self._table, self._clients = LockTable(), dict[int, _Client]()
        self.leadership, self._registration, self._grace_ends_s = leadership, first_registration, grace_ends_s
        self._is_closed = is_closed
        self._held_back = list[tuple[int, Acquire | int]]()  # the operations that wait for the opening, with clients
        # Requests that wait for the grace period, by client and ticket.
        self._postponed = dict[tuple[int, int], Acquire]()
        self._put_off = dict[Ticket, _PutOff]()  # requests that may not wait, behind brief locks
        self.losses = 1  # how often locks were taken from their holders, as by the start of this term
        self.notified = set[int]()  # clients with new outcomes or progress; the caller empties it

    def apply_operations(self, call: LockCall, now_s: float) -> None:
        client = self._clients.get(call.client) or self._register_client(call, now_s)
        if call.registration == client.registration:
            client.expires_s = now_s + LEASE_S
            if call.received > client.first:
                del client.outcomes[: call.received - client.first]
                client.first = call.received
            if call.serial > client.serial:
                client.serial = call.serial
                for operation in call.operations:
                    self._apply_operation(call.client, operation, now_s)
                self._resume_put_off(now_s)
        self._queue_outcomes()

    def list_locks(self) -> Iterator[ListedLock]:
        yield from self._table.list_locks()
        for (client, _), wanted in self._postponed.items():
            for name, strength in wanted.locks:
                yield ListedLock(name, (client, wanted.session), strength, False)

    def has_news(self, call: LockCall) -> bool:
        """Whether a poll should be answered at once."""
        if (client := self._clients.get(call.client)) is None:
            return True
        is_current = (client.registration, client.first) == (call.registration, call.received)
        return bool(client.outcomes or client.moving or client.wanted) or not is_current

    def build_reply(self, number: int) -> LockReply | None:
        if (client := self._clients.get(number)) is None:
            return None
        moving, client.moving = [*client.moving], set()
        wanted, client.wanted = [*client.wanted], set()
        term, continued = self.leadership.term, self.leadership.preceding_term if self._is_closed else 0
        return LockReply(client.registration, client.first, [*client.outcomes], moving, term, continued, True, wanted)

    def open(self, ends_grace: bool, now_s: float) -> None:
        """Ends the wait for reclaims. ends_grace: no client has locks of earlier tables that it has not reclaimed."""
        held_back, self._held_back, self._is_closed = self._held_back, [], False
        if ends_grace:
            self._grace_ends_s = now_s
        for client, operation in held_back:
            self._apply_operation(client, operation, now_s)
        self.tick(now_s)

    def tick(self, now_s: float) -> None:
        for number in [number for number, client in self._clients.items() if client.expires_s < now_s]:
            self._evict_client(number)
        if now_s >= self._grace_ends_s:
            for (number, _), wanted in self._postponed.items():
                self._table.acquire(number, wanted)
            self._postponed.clear()
        self._resume_put_off(now_s)
        for number, ticket in self._table.take_moving_waits():
            self._clients[number].moving.add(ticket)
            self.notified.add(number)
        self._queue_outcomes()

    def _register_client(self, call: LockCall, now_s: float) -> _Client:
        if not call.registration:
            for number in [number for number, client in self._clients.items() if client.place == call.place]:
                self._evict_client(number)
        self._registration += 1
        client = self._clients[call.client] = _Client(call.place, self._registration, now_s + LEASE_S)
        return client

    def _apply_operation(self, client: int, operation: Acquire | int, now_s: float) -> None:
        if self._is_closed and (isinstance(operation, int) or (operation.locks and not operation.is_reclaim)):
            self._held_back.append((client, operation))
        elif isinstance(operation, int):
            self._postponed.pop((client, operation), None)
            self._table.release(client, operation)
            if put_off := self._put_off.get((client, operation)):
                put_off.is_released = True
        elif operation.needs_grace and now_s < self._grace_ends_s:
            self._postponed[client, operation.ticket] = operation
        else:
            self._acquire(client, operation, now_s)

    def _acquire(self, client: int, wanted: Acquire, now_s: float) -> None:
        if wanted.waits_behind and self._table.is_held(wanted.waits_behind):
            wanted = structs.replace(wanted, waits=True)
        holders = self._table.brief_holders(client, wanted)
        for number, ticket in holders:
            self._clients[number].wanted.add(ticket)
            self.notified.add(number)
        if holders and not (wanted.waits or wanted.is_reclaim):
            self._put_off[client, wanted.ticket] = _PutOff(wanted, holders, now_s + BRIEF_S)
        else:
            self._table.acquire(client, wanted)

    def _resume_put_off(self, now_s: float) -> None:
        for (client, ticket), put_off in [*self._put_off.items()]:
            if now_s >= put_off.until_s or not any(map(self._table.ends_soon, put_off.holders)):
                del self._put_off[client, ticket]
                self._table.acquire(client, put_off.wanted)
                if put_off.is_released:
                    self._table.release(client, ticket)

    def _evict_client(self, client: int) -> None:
        del self._clients[client]
        self._held_back = [one for one in self._held_back if one[0] != client]
        self._postponed = {key: wanted for key, wanted in self._postponed.items() if key[0] != client}
        self._put_off = {key: put_off for key, put_off in self._put_off.items() if key[0] != client}
        for ticket in self._table.waiting_tickets(client):
            self._table.release(client, ticket)
            self.losses += 1

    def _queue_outcomes(self) -> None:
        for number, ticket, outcome in self._table.outcomes:
            if number in self._clients:
                self._clients[number].outcomes.append((ticket, outcome))
                self.notified.add(number)
        self._table.outcomes.clear()
