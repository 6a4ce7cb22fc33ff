"""A session's connection to its worker, which tells whether keys have changed and commits writes. Does I/O: it waits.

The worker answers a sidecar's WATCH with a mark for each key (csrc/groups/rows/watch.h). Two marks of a key are equal
only if it has not changed between them. Invariant: a commit is applied only while all given marks hold.
"""

from __future__ import annotations

import itertools
import struct
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cache, lru_cache
from typing import Any

from nodedb_node.async_client import AsyncConnection
from nodedb_node.client import ErrorReply
from nodedb_node.native.kernels import hash_slot, slot_of_key
from nodedb_node.partition import VSHARDS
from nodedb_node.routing.table import vshard_of_slot
from workers.engines.sql.database import to_sql_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Command
from workers.engines.sql.txn.effects import NOTIFICATIONS_KEY, failed_command_error
from workers.engines.sql.txn.ranges import GUARD_REFUSAL, SeenRange, compare_command
from workers.sidecar.link import Refused

Marks = dict[bytes, bytes]  # WATCH versions, by key or by the name of a prefix in one vShard

WATCH_KEYS = 1_024  # keys per WATCH command
MARK = struct.Struct("<12sI")  # csrc/groups/local/txn.h: the mark with whether the key exists, and the key's length
NEVER_HOLDS = b""  # the mark of a key that was seen in two states
IDLE_MAX = 32  # the most idle connections to keep
PREFIX_NAME, PREFIX_BYTES = b"\0once\0A\0{%d}%s", 63  # as in csrc/groups/rows/watch.h
WRONG_TYPE = b"-WRONGTYPE", b"-ERR Existing key has wrong Redis type"  # JSON commands give the second error
CONFLICT = "40001", "could not serialize access due to concurrent update", "nothing was written: try again"
UNKNOWN = "40003", "the outcome of the commit is unknown", "it is applied completely or not at all: read the rows"


@cache
def hash_tags() -> dict[int, int]:
    """Returns a hash tag for each vShard."""
    found, numbers = dict[int, int](), itertools.count()
    while len(found) < VSHARDS:
        number = next(numbers)
        found.setdefault(vshard_of_slot(hash_slot(b"%d" % number)), number)
    return found


def hash_tag_of_same_vshard(key: str) -> int:
    """Returns the hash tag of the key's vShard."""
    return hash_tags()[vshard_of_slot(slot_of_key(key.encode()))]


@lru_cache(1_024)
def _sort_local_first(keys: tuple[bytes, ...], local: range) -> tuple[bytes, ...]:
    return tuple(sorted(keys, key=lambda key: vshard_of_slot(slot_of_key(key)) not in local))


def watch_names_for_prefix(prefix: str) -> list[bytes]:
    """The names whose marks together cover all keys under the prefix, including those that do not exist yet."""
    start = prefix.encode()[:PREFIX_BYTES]
    return [PREFIX_NAME % (tag, start) for tag in hash_tags().values()]


def watch_name_for_prefix_of_key(prefix: bytes, key: bytes) -> bytes:
    """The one of these names that covers the key."""
    return PREFIX_NAME % (hash_tags()[vshard_of_slot(slot_of_key(key))], prefix[:PREFIX_BYTES])


def is_prefix_name(name: bytes) -> bool:
    return name.startswith(PREFIX_NAME.partition(b"{")[0])


def key_exists(mark: bytes) -> bool:
    """Whether the key existed when it got this mark."""
    return mark[-2:] == b"\1\0"


class ConnectionPool:
    """A process's idle connections to its worker. They may still watch keys."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncConnection]], vshards: range = range(0)) -> None:
        """vshards: those of the worker."""
        self.connect, self.vshards, self._idle = connect, vshards, list[AsyncConnection]()

    async def take(self) -> AsyncConnection:
        return self._idle.pop() if self._idle else await self.connect()

    def give_back(self, connection: AsyncConnection) -> None:
        if len(self._idle) < IDLE_MAX:
            self._idle.append(connection)
        else:
            connection.close()


class KeyClient:
    """Reads, watches and commits keys over a pooled connection. Methods raise SqlError."""

    def __init__(self, connections: ConnectionPool) -> None:
        self._connections = connections
        self._connection: AsyncConnection | None = None
        self._watched: Marks = {}  # what the connection's next EXEC checks

    def local_first(self, keys: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """The same keys, beginning with those of this worker."""
        return _sort_local_first(keys, self._connections.vshards)

    def separate_client(self) -> KeyClient:
        """Returns a client that can be used at the same time as this one."""
        return KeyClient(self._connections)

    def release(self) -> None:
        if self._connection is not None:
            self._connections.give_back(self._connection)
        self._connection, self._watched = None, {}

    async def _send(self, commands: Sequence[Command], anew: bool = False) -> list[Any]:
        """Raises OSError. A connection is kept only after all its replies were read."""
        connection = self._connection or await (self._connections.connect() if anew else self._connections.take())
        watched, self._connection, self._watched = self._watched, None, {}
        try:
            replies = await connection.run_pipeline(commands)
        except BaseException:
            connection.close()
            raise
        self._connection, self._watched = connection, watched
        return replies

    async def call(self, commands: Sequence[Command]) -> list[Any]:
        """The replies of commands that write nothing; None for a key of another type."""
        if not commands:
            return []
        for anew in (False, True):  # the worker may have closed an idle connection
            try:
                replies = await self._send(commands, anew)
            except OSError:
                continue
            return _checked_replies(replies)
        raise SqlError(CONFLICT[0], "the worker did not answer", CONFLICT[2])

    async def increment_counter(self, key: bytes, amount: int) -> int:
        """Increments a counter, and returns its value. A retry may leave a gap."""
        try:
            return int((await self.call([(b"INCRBY", key, b"%d" % amount)]))[0])
        except SqlError as error:
            raise SqlError(CONFLICT[0], error.message, CONFLICT[2]) if error.code == "57014" else error from None

    async def watch_key_versions(self, names: Iterable[bytes]) -> Marks:
        """Watches the keys, and returns their current versions."""
        return (await self.watch_keys_and_read(names, []))[0]

    async def watch_keys_and_read(self, names: Iterable[bytes], reads: Sequence[Command]) -> tuple[Marks, list[Any]]:
        """Watches the keys, and then runs the reads. Returns the keys' versions and the replies."""
        if not (watches := _build_watch_commands(names)):
            return {}, await self.call(reads)
        self._watched = {}
        _, *replies = await self.call([(b"UNWATCH",), *watches, *reads])
        found = _parse_key_versions(replies[: len(watches)])
        self._watched = dict(found)
        return found, replies[len(watches) :]

    async def read_then_watch(self, reads: Sequence[Command], names: Iterable[bytes]) -> tuple[list[Any], Marks]:
        """Runs reads, and then watches keys. Returns the replies and the keys' versions."""
        self._watched = {}
        _, *replies = await self.call([(b"UNWATCH",), *reads, *_build_watch_commands(names)])
        found = _parse_key_versions(replies[len(reads) :])
        self._watched = dict(found)
        return replies[: len(reads)], found

    async def read_atomically(self, reads: Sequence[Command], names: Iterable[bytes] = ()) -> tuple[list[Any], Marks]:
        """Like `read_then_watch`, with all reads at one instant."""
        replies, marks = await self.read_then_watch([(b"MULTI",), *reads, (b"EXEC",)], names)
        if replies[-1] is None:
            raise SqlError(*CONFLICT)
        return _checked_replies(replies[-1]), marks

    async def read_if_unchanged(
        self, earlier: Marks, names: Sequence[bytes], reads: Sequence[Command]
    ) -> tuple[Marks, list[Any]] | None:
        """Marks more keys, runs the reads and checks all marks in one round trip, since WATCH waits for the commands
        before it. Returns all marks and the replies, or None if a key has changed."""
        before, after = _build_watch_commands(names), _build_watch_commands([*earlier, *names])
        self._watched = {}
        _, *replies = await self.call([(b"UNWATCH",), *before, *reads, (b"UNWATCH",), *after])
        marks = _parse_key_versions(replies[: len(before)]) | earlier
        is_repeated = not earlier and replies[: len(before)] == replies[-len(after) :]
        self._watched = dict(marks) if is_repeated else _parse_key_versions(replies[-len(after) :])
        return (marks, replies[len(before) : len(before) + len(reads)]) if marks == self._watched else None

    async def changed_keys(self, marks: Marks) -> set[bytes]:
        """Returns the keys that have changed since these versions were read."""
        current = await self.watch_key_versions(marks)
        return {name for name, mark in marks.items() if current[name] != mark}

    async def changed_ranges(self, ranges: Iterable[SeenRange]) -> set[SeenRange]:
        """Returns the ranges that have other members now, all at one instant."""
        if not (listed := [*ranges]):
            return set()
        return {listed[at] for at in (await self.call([compare_command(listed)]))[0]}

    async def commit(self, marks: Marks, commands: Sequence[Command]) -> None:
        """Runs the commands as one transaction if the marks hold. After 40001 nothing was written."""
        if (marks != self._watched or not commands) and await self.changed_keys(marks):
            raise SqlError(*CONFLICT)
        if not commands:
            return
        assert marks and marks == self._watched, "every write depends on a mark"
        await self._execute_transaction(commands)

    async def commit_without_watch(self, commands: Sequence[Command]) -> None:
        """Runs the commands as one transaction, without watching any key."""
        await self.call([(b"UNWATCH",)])
        await self._execute_transaction(commands)

    async def _execute_transaction(self, commands: Sequence[Command]) -> None:
        self._watched = {}
        try:
            *queued, replies = await self._send([(b"MULTI",), *commands, (b"EXEC",)])
        except OSError:
            raise SqlError(*UNKNOWN) from None
        is_guarded = bool(commands) and commands[0][0] == b"EVAL_RO"
        if replies is None or (is_guarded and isinstance(replies, ErrorReply) and GUARD_REFUSAL in replies.line):
            raise SqlError(*CONFLICT)
        if isinstance(replies, ErrorReply) and replies.line.startswith((b"-UNKNOWN", b"-DEADLINE")):
            raise SqlError(*UNKNOWN)
        if isinstance(replies, ErrorReply) and (failure := failed_command_error(replies.line)):
            raise failure
        _raise_errors([*queued, replies])
        if ErrorReply in map(type, replies) and (failed := _failures(commands, replies)):
            message = f"{len(failed)} of {len(replies)} commands of the commit failed, and the others were applied"
            raise SqlError("58000", message, str(failed[0]))


def _build_watch_commands(names: Iterable[bytes]) -> list[Command]:
    if 0 < len(listed := [*names]) <= WATCH_KEYS:
        return [(b"WATCH", *listed)]
    return [(b"WATCH", *listed[at : at + WATCH_KEYS]) for at in range(0, len(listed), WATCH_KEYS)]


def _parse_key_versions(replies: list[bytes]) -> Marks:
    data, at, unpack, head = b"".join(replies), 0, MARK.unpack_from, MARK.size
    found, end = Marks(), len(data)
    while at < end:
        mark, size = unpack(data, at)
        at += head + size
        found[data[at - size : at]] = mark
    return found


def _is_wrong_type(reply: Any) -> bool:
    return isinstance(reply, ErrorReply) and reply.line.startswith(WRONG_TYPE)


def _failures(commands: Sequence[Command], replies: list[Any]) -> list[ErrorReply]:
    """A client that has replaced the stream of notifications has ended all listeners, so nobody misses one."""
    errors = (pair for pair in zip(commands, replies, strict=True) if isinstance(pair[1], ErrorReply))
    return [reply for command, reply in errors if not (command[1] == NOTIFICATIONS_KEY and _is_wrong_type(reply))]


def _checked_replies(replies: list[Any]) -> list[Any]:
    """Replaces the error for a key of another type by None, and raises any other."""
    if ErrorReply not in map(type, replies):
        return replies
    return _raise_errors([None if _is_wrong_type(one) else one for one in replies])


def _raise_errors(replies: list[Any]) -> list[Any]:
    if ErrorReply in map(type, replies):
        raise to_sql_error(Refused(str(next(reply for reply in replies if isinstance(reply, ErrorReply)))))
    return replies
