"""Reads a collection that is too large for DUMP, as the commands that build it. Does I/O: it reads from a server.

The commands have the form that `RdbReader.collection_to_commands` gives them. They are exact only if the collection
does not change meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any

from nodedb_node.client import ErrorReply
from nodedb_node.follow.comparison import reply_as_dict
from nodedb_node.follow.server import Server
from nodedb_node.follow.stream import Command

COUNT_MAX = 512
LAST_ID = b"%d-%d" % (2**64 - 1, 2**64 - 1)


class CannotCopy(Exception):
    """A server refuses to give or take one key. The message is one line."""


def _id_order(entry_id: bytes) -> tuple[int, ...]:
    return tuple(map(int, entry_id.split(b"-")))


class PieceReader:
    """Reads one key."""

    def __init__(self, server: Server, db: int, key: bytes) -> None:
        self._server, self._db, self._key, self._count = server, db, key, COUNT_MAX

    def commands(self, kind: bytes) -> Iterator[Command]:
        """Yields the commands for a key of this TYPE. Raises CannotCopy."""
        match kind:
            case b"list":
                at = 0
                while page := self._list_page(at):
                    at += len(page)
                    yield [b"RPUSH", self._key, *page]
            case b"set":
                yield from ([b"SADD", self._key, *page] for page in self._scan(b"SSCAN"))
            case b"zset":
                yield from ([b"ZADD", self._key, *reversed(page)] for page in self._scan(b"ZSCAN"))
            case b"hash":
                yield from chain.from_iterable(map(self._hash_commands, self._scan(b"HSCAN")))
            case b"stream":
                yield from self._stream_commands()
            case _:
                raise CannotCopy("its value is too large for DUMP")

    def _call(self, *command: bytes) -> Any:
        (reply,) = self._server.try_idempotent([[*command]], self._db)
        if isinstance(reply, ErrorReply):
            raise CannotCopy(str(reply))
        return reply

    def _page(self, read: Callable[[int], Command]) -> Any:
        """Runs read(count), with a smaller count for as long as it is refused, as a reply is for its size."""
        while self._count > 1:
            try:
                return self._call(*read(self._count))
            except CannotCopy:
                self._count //= 2
        return self._call(*read(1))

    def _list_page(self, at: int) -> Any:
        return self._page(lambda count: [b"LRANGE", self._key, b"%d" % at, b"%d" % (at + count - 1)])

    def _counted_page(self, *command: bytes) -> Any:
        return self._page(lambda count: [*command, b"%d" % count])

    def _scan(self, name: bytes) -> Iterator[list[bytes]]:
        cursor = b""
        while cursor != b"0":
            cursor, page = self._counted_page(name, self._key, cursor or b"0", b"COUNT")
            if page:
                yield page

    def _hash_commands(self, pairs: list[bytes]) -> Iterator[Command]:
        fields = pairs[::2]
        yield [b"HSET", self._key, *pairs]
        try:
            times = self._call(b"HPEXPIRETIME", self._key, b"FIELDS", b"%d" % len(fields), *fields)
        except CannotCopy as error:
            if "unknown command" in str(error):  # before Redis 7.4, fields do not expire
                return
            raise
        for field, time_ms in zip(fields, times, strict=True):
            if time_ms != -1:
                yield [b"HPEXPIREAT", self._key, b"%d" % max(time_ms, 0), b"FIELDS", b"1", field]

    def _by_id(self, command: Command, *options: bytes) -> Iterator[list[Any]]:
        start = b"-"
        while start[1:] != LAST_ID and (page := self._counted_page(*command, start, b"+", *options)):
            yield from page
            start = b"(" + page[-1][0]

    def _stream_commands(self) -> Iterator[Command]:
        """XCLAIM needs an entry, so each deleted one that is still pending gets a placeholder for the time being."""
        key = self._key
        groups = [*map(reply_as_dict, self._call(b"XINFO", b"GROUPS", key))]
        pending = {group[b"name"]: [*self._by_id([b"XPENDING", key, group[b"name"]])] for group in groups}
        wanted = sorted({one[0] for ones in pending.values() for one in ones}, key=_id_order, reverse=True)
        deleted = []
        yield [b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"]
        yield [b"XGROUP", b"DESTROY", key, b""]
        for entry_id, fields in chain(self._by_id([b"XRANGE", key], b"COUNT"), [[LAST_ID, None]]):
            while wanted and _id_order(wanted[-1]) <= _id_order(entry_id):
                if (other := wanted.pop()) != entry_id or not fields:
                    deleted.append(other)
                    yield [b"XADD", key, other, b"", b""]
            if fields:
                yield [b"XADD", key, entry_id, *fields]
        for group in groups:
            yield from self._group_commands(group, pending[group[b"name"]])
        info = reply_as_dict(self._call(b"XINFO", b"STREAM", key))
        # XDEL raises max-deleted-entry-id, which XSETID cannot set back to 0.
        yield [b"XTRIM", key, *([b"MINID", info[b"first-entry"][0]] if info[b"length"] else [b"MAXLEN", b"0"])]
        yield from ([b"XDEL", key, entry_id] for entry_id in deleted)
        counters = b"ENTRIESADDED", b"%d" % info[b"entries-added"], b"MAXDELETEDID", info[b"max-deleted-entry-id"]
        yield [b"XSETID", key, info[b"last-generated-id"], *counters]

    def _group_commands(self, group: dict[bytes, Any], pending: list[list[Any]]) -> Iterator[Command]:
        key, name, read = self._key, group[b"name"], group[b"entries-read"]
        position = group[b"last-delivered-id"], b"ENTRIESREAD", b"%d" % (-1 if read is None else read)
        yield [b"XGROUP", b"CREATE", key, name, *position]
        consumers = {reply_as_dict(one)[b"name"] for one in self._call(b"XINFO", b"CONSUMERS", key, name)}
        yield from ([b"XGROUP", b"CREATECONSUMER", key, name, consumer] for consumer in consumers)
        for entry_id, consumer, idle_ms, deliveries in pending:
            options = b"RETRYCOUNT", b"%d" % deliveries, b"FORCE"
            if consumer in consumers:
                yield [b"XCLAIM", key, name, consumer, b"0", entry_id, b"IDLE", b"%d" % idle_ms, *options, b"JUSTID"]
            else:
                yield [b"XNACK", key, name, b"FAIL", b"IDS", b"1", entry_id, *options]
