"""Replaces the marks of an open transaction that have ended although their keys are unchanged. Does I/O: it waits.

Marks belong to one worker's table, so they end when the key gets another leader, or when that table is full. Therefore
a transaction that outlasts its statement notes a digest of each key that it depends on. A fence has no value: it stands
for its table's definition.

Invariant: a digest is that of the very reply that a statement has used, or else the key's mark has held from before the
statement's reads until after the digest was read. A new mark replaces it only if the key had the same digest after it
got that mark.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from typing import Any

from msgspec import msgpack

from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.txn.fences import Newest, fenced_table_name
from workers.engines.sql.txn.marks import NEVER_HOLDS, KeyClient, Marks, is_prefix_name, key_exists

MarkedKey = tuple[bytes, bytes]  # a key, and the mark under which a statement has read it

DUMPS_MAX = 256  # the keys whose values are read at once
UNHASHED_BYTES = 128  # a short reply is its own digest
MISSING = b""  # the digest of a key that does not exist


def has_value(name: bytes) -> bool:
    """Whether a watched name is that of a stored key, instead of a fence or a prefix."""
    return not (is_prefix_name(name) or fenced_table_name(name))


def _digest(reply: Any) -> bytes:
    data = msgpack.encode(reply)
    return data if len(data) <= UNHASHED_BYTES else hashlib.sha256(data).digest()


class MarkRenewal:
    """What the marks of one transaction stand for. Methods raise SqlError."""

    def __init__(self, keys: KeyClient, newest: Newest | None) -> None:
        self._keys, self._newest = keys, newest
        self.definitions = dict[str, Table]()  # by name: the first definition on which the transaction has relied
        self._digests = dict[MarkedKey, bytes]()
        self._reads = dict[MarkedKey, Command]()  # the commands whose replies were digested, where that was not DUMP
        self._renewed = dict[MarkedKey, bytes]()

    def latest_marks(self, marked: Collection[MarkedKey]) -> Marks:
        """The marks that must hold now. A key that has two different ones must be renewed first."""
        found: Marks = dict(marked)
        if len(found) == len(marked) and not self._renewed:
            return found
        found.clear()
        for one in marked:
            mark = self._renewed.get(one, one[1])
            if found.setdefault(one[0], mark) != mark:
                found[one[0]] = NEVER_HOLDS
        return found

    def is_renewable(self, marked: MarkedKey) -> bool:
        return marked in self._digests or not has_value(marked[0])

    def note_reply(self, marked: MarkedKey, read: Command, reply: Any) -> None:
        if marked not in self._digests and key_exists(marked[1]):
            self._digests[marked] = _digest(reply)
            self._reads[marked] = read

    def note_missing(self, marked: MarkedKey) -> None:
        self._digests.setdefault(marked, MISSING)

    async def note_digests(self, read: Marks, others: Iterable[bytes] = ()) -> Marks:
        """Notes the digests of keys that a statement has finished reading. Returns the current marks of all keys."""
        new = [one for one in read.items() if one not in self._digests and has_value(one[0])]
        names = dict.fromkeys([*read, *others])
        try:
            digests, current = await self._read_digests(new, names)
        except SqlError as error:  # a value may be too large for DUMP, which must not fail the statement
            if error.code in TRANSIENT:
                raise
            return await self._keys.watch_key_versions(names)
        self._digests |= {(name, mark): digests[name] for name, mark in new if current[name] == mark}
        return current

    async def renew(self, marked: Iterable[MarkedKey], current: Marks) -> bool | None:
        """Replaces ended marks by the current ones, which the caller must then check again. Returns whether there were
        any, or None if a key has changed."""
        ended = [one for one in marked if self._renewed.get(one, one[1]) != current[one[0]]]
        if not ended:
            return False
        valued = [one for one in ended if one in self._digests]
        tables = {fenced_table_name(one[0]) or "" for one in ended if one not in self._digests}
        if not await self._are_definitions_current(tables):
            return None
        dumped = [one for one in valued if one not in self._reads]
        digests, _ = await self._read_digests({(name, current[name]) for name, _ in dumped}, ())
        if any(digests[one[0]] != self._digests[one] for one in dumped):
            return None
        if not await self._are_replies_unchanged([one for one in valued if one in self._reads]):
            return None
        self._renewed |= {one: current[one[0]] for one in ended}
        return True

    async def _are_replies_unchanged(self, marked: list[MarkedKey]) -> bool:
        for at in range(0, len(marked), DUMPS_MAX):
            batch = marked[at : at + DUMPS_MAX]
            replies = await self._keys.call([self._reads[one] for one in batch])
            if [*map(_digest, replies)] != [self._digests[one] for one in batch]:
                return False
        return True

    async def _are_definitions_current(self, names: set[str]) -> bool:
        if not names:
            return True
        known = {table.catalog_name: table for table in self.definitions.values()}
        if self._newest is None or not names <= known.keys():
            return False
        newest = {(one.number, one.version) for one in await self._newest(frozenset(map(str.lower, names)))}
        return all((known[name].number, known[name].version) in newest for name in names)

    async def _read_digests(
        self, marked: Collection[MarkedKey], watched: Iterable[bytes]
    ) -> tuple[dict[bytes, bytes], Marks]:
        """Returns the digests that the keys have while these marks hold, and marks from after that."""
        digests = {name: MISSING for name, _ in marked}
        unread, marks = [name for name, mark in marked if key_exists(mark)], Marks()
        for at in range(0, len(unread) or 1, DUMPS_MAX):
            some, is_last = unread[at : at + DUMPS_MAX], at + DUMPS_MAX >= len(unread)
            values, marks = await self._keys.read_then_watch(
                [(b"DUMP", one) for one in some], watched if is_last else ()
            )
            digests |= {name: _digest(value) for name, value in zip(some, values, strict=True)}
        return digests, marks
