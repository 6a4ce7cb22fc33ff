"""Copies keys from a node to Redis, and compares them. Does I/O: both servers, and the clock.

A key is always copied whole, with its absolute expiry time, so a copy can be repeated at any time and in any order.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any, NamedTuple

from nodedb_node.backup.dumpfile import DATABASES, UnsupportedKey
from nodedb_node.client import ErrorReply
from nodedb_node.follow.contents import digests, dump_commands, dumps_equal
from nodedb_node.follow.pieces import CannotCopy, PieceReader
from nodedb_node.follow.redis_target import TargetRedis
from nodedb_node.follow.server import Server
from nodedb_node.follow.stream import Command, batch_commands
from nodedb_node.native.rdb import TIMED_HASHES

BATCH_BYTES = 4 << 20
ABSENT, NEVER = -2, -1  # replies to PEXPIRETIME
SKEW_MS = 1000  # a key that expires so soon may be gone on one server and not on the other
TOO_LARGE = b"-ERR this value is larger"
OWN_TYPES = {
    b"TSDB-TYPE": "time series",
    b"vectorset": "vector sets",
    b"graphdata": "graphs",
    b"MBbloom--": "Bloom filters",
}


class Value(NamedTuple):
    key: bytes
    kind: bytes  # the node's reply to TYPE
    dump: Any  # the reply to DUMP; None if the key is absent
    expire_ms: int

    @property
    def is_large(self) -> bool:
        return isinstance(self.dump, ErrorReply) and self.dump.line.startswith(TOO_LARGE)

    @property
    def has_expiring_fields(self) -> bool:
        return isinstance(self.dump, bytes) and self.dump[0] in TIMED_HASHES

    def is_gone_by(self, time_ms: int) -> bool:
        if self.expire_ms != NEVER and self.expire_ms < time_ms:
            return True
        return self.has_expiring_fields and not digests(dump_commands(self.dump), time_ms)

    @property
    def obstacle(self) -> str:
        """Why the key cannot be copied, or ""."""
        if self.kind in OWN_TYPES:
            return f"Redis cannot load the node's {OWN_TYPES[self.kind]}"
        return f"the node replied: {self.dump}" if isinstance(self.dump, ErrorReply) and not self.is_large else ""


def _read_values(server: Server, db: int, kinds: dict[bytes, bytes]) -> list[Value]:
    replies = server.try_idempotent([[name, key] for key in kinds for name in (b"DUMP", b"PEXPIRETIME")], db)
    return [
        Value(key, kind, None, ABSENT) if dump is None or expire_ms == ABSENT else Value(key, kind, dump, expire_ms)
        for (key, kind), dump, expire_ms in zip(kinds.items(), replies[::2], replies[1::2], strict=True)
    ]


class KeyCopier:
    """Makes keys of Redis equal to the node's."""

    def __init__(self, node: Server, redis: TargetRedis) -> None:
        self._node, self._redis = node, redis
        self.large_copy_s = dict[bytes, float]()  # by name: how long the latest copy in pieces took

    def all_keys(self) -> Iterator[tuple[int, list[bytes]]]:
        """Yields the keys that only Redis has, and then the node's, in batches with their database."""
        for db in self._redis.used_databases():
            for keys in self._redis.scan(db):
                found = self._node.run_idempotent([[b"EXISTS", key] for key in keys], db)
                yield db, [key for key, exists in zip(keys, found, strict=True) if not exists]
        for db in range(DATABASES):
            yield from ((db, keys) for keys in self._node.scan(db))

    def _read_node(self, db: int, keys: Sequence[bytes]) -> Iterator[list[Value]]:
        """Yields the values in batches of a bounded size."""
        replies = self._node.try_idempotent([[*ask, k] for k in keys for ask in ([b"TYPE"], [b"MEMORY", b"USAGE"])], db)
        unread, kinds, total = [], dict[bytes, bytes](), 0
        for key, kind, size in zip(keys, replies[::2], replies[1::2], strict=True):
            if kind == b"none" or kind in OWN_TYPES:
                unread.append(Value(key, kind, None, ABSENT))
                continue
            kinds[key] = kind
            total += size if isinstance(size, int) else 0
            if total > BATCH_BYTES:
                yield _read_values(self._node, db, kinds)
                kinds, total = {}, 0
        if unread or kinds:
            yield unread + _read_values(self._node, db, kinds)

    def copy(self, db: int, keys: Sequence[bytes]) -> Iterator[UnsupportedKey]:
        """Copies or deletes the keys, and yields those that cannot be copied."""
        for values in self._read_node(db, keys):
            writes = [self._writes(value) for value in values]
            replies = iter(self._redis.try_idempotent([*chain.from_iterable(writes)], db))
            for value, own in zip(values, writes, strict=True):
                if errors := [reply for reply in islice(replies, len(own)) if isinstance(reply, ErrorReply)]:
                    yield UnsupportedKey(db, value.key, f"Redis cannot load this {value.kind.decode()} ({errors[0]})")
                elif why := value.obstacle or (value.is_large and self._copy_in_pieces(db, value)):
                    yield UnsupportedKey(db, value.key, why)

    def _writes(self, value: Value) -> list[Command]:
        key, expire_ms = value.key, b"%d" % max(value.expire_ms, 0)
        if not isinstance(value.dump, bytes):
            return [[b"UNLINK", key]]
        if value.has_expiring_fields and self._redis.needs_hsetex:
            expiry = [] if value.expire_ms == NEVER else [[b"PEXPIREAT", key, expire_ms]]
            return [[b"UNLINK", key], *dump_commands(value.dump, key), *expiry]
        return [[b"RESTORE", key, expire_ms, value.dump, b"REPLACE", b"ABSTTL"]]

    def _copy_in_pieces(self, db: int, value: Value) -> str:
        """Returns why it failed, or "". A piece that a retry adds twice is found by the comparison."""
        began_s = time.monotonic()
        try:
            for piece, _ in batch_commands(PieceReader(self._node, db, value.key).commands(value.kind), BATCH_BYTES):
                for reply in self._redis.try_idempotent(piece, db):
                    if isinstance(reply, ErrorReply):
                        return f"Redis cannot load this {value.kind.decode()} ({str(reply).partition(',')[0]})"
        except CannotCopy as error:
            return str(error)
        finally:
            self.large_copy_s[value.key] = time.monotonic() - began_s
        if value.expire_ms != NEVER:
            self._redis.run_idempotent([[b"PEXPIREAT", value.key, b"%d" % value.expire_ms]], db)
        return ""

    def copy_functions(self) -> None:
        if (wanted := self._node.libraries()) != self._redis.libraries():
            self._redis.run_idempotent([[b"FUNCTION", b"FLUSH"], *([b"FUNCTION", b"LOAD", code] for code in wanted)])

    def differing(self, db: int, keys: Sequence[bytes]) -> Iterator[bytes]:
        """Yields the keys whose values or expiry times differ."""
        for values in self._read_node(db, keys):
            kinds = {value.key: value.kind for value in values if not value.is_large}
            theirs = {value.key: value for value in _read_values(self._redis, db, kinds)}
            soon_ms = time.time_ns() // 1_000_000 + SKEW_MS
            for ours in values:
                if not (self._pieces_equal(db, ours) if ours.is_large else _equal(ours, theirs[ours.key], soon_ms)):
                    yield ours.key

    def _pieces_equal(self, db: int, value: Value) -> bool:
        if self._redis.run_idempotent([[b"PEXPIRETIME", value.key]], db) != [value.expire_ms]:
            return False
        ours, theirs = (PieceReader(one, db, value.key).commands(value.kind) for one in (self._node, self._redis))
        try:
            return digests(ours, 0) == digests(theirs, 0)
        except CannotCopy:
            return False


def _equal(ours: Value, theirs: Value, soon_ms: int) -> bool:
    if ours.obstacle or theirs.obstacle:
        return False
    if ours.dump is None or theirs.dump is None:
        return ours.is_gone_by(soon_ms) and theirs.is_gone_by(soon_ms)
    return ours.expire_ms == theirs.expire_ms and dumps_equal(ours.dump, theirs.dump, soon_ms)
