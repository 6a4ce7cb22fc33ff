"""The node that follows Redis: applies units, keeps the position, and restores expiry times. World file: it waits.

Invariant: each unit is applied exactly once. A batch is one transaction that also watches and replaces the position, so
after any failure the stored position tells whether it was applied.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Literal, TypeVar

import msgspec
from msgspec import Struct

from nodedb_node.backup.dumpfile import DATABASES
from nodedb_node.client import AGAIN, Connection, ErrorReply, Refused
from nodedb_node.errors import StartError
from nodedb_node.follow.stream import POSTPONED, POSTPONEMENT_MS, CannotFollow, Command, Unit

T = TypeVar("T")

PREFIX = b"nodedb:follow:"  # of the key in database 0 that holds a follower's position
PATIENCE_S, PAUSE_S = 120.0, 0.2
SCAN_COUNT = b"1000"
PERMANENT = (b"-ERR", b"-WRONGTYPE", b"-CROSSSLOT")  # the same command would be refused again
RESTORE_TIME = (
    f"local time = redis.call('PEXPIRETIME', KEYS[1]) if time >= {POSTPONED.start} and time < {POSTPONED.stop} then "
    f"redis.call('PEXPIREAT', KEYS[1], string.format('%.0f', time - {POSTPONEMENT_MS})) end"
).encode()


class Position(Struct, frozen=True):
    """How far the node has followed. shared: it also has keys that are not from this Redis."""

    phase: Literal["copying", "following", "finishing"]
    history: str
    offset: int
    db: int
    shared: bool


class _Again(Exception):
    """The node cannot answer now."""


class _Rejected(Exception):
    """The node has refused a whole transaction, and would do so again."""


def _named(command: Command) -> str:
    return b" ".join(word[:60] for word in command[:2]).decode(errors="backslashreplace")


def _checked(reply: Any) -> Any:
    if isinstance(reply, ErrorReply):
        raise _Again(str(reply)) if reply.line.startswith(AGAIN) else Refused(f"the node replied: {reply}")
    return reply


class Target:
    """Raises Refused if the follower may go on later, and CannotFollow if it cannot."""

    def __init__(self, connect: Callable[[], Connection], source: str, warn: Callable[[str], None]) -> None:
        self._connect, self._key, self._warn = connect, PREFIX + source.encode(), warn
        self._connection: Connection | None = connect()

    def _patiently(self, work: Callable[[Connection], T]) -> T:
        until = time.monotonic() + PATIENCE_S
        while True:
            try:
                self._connection = self._connection or self._connect()
                return work(self._connection)
            except (_Again, OSError, StartError) as error:
                self._connection = None
                if time.monotonic() > until:
                    raise Refused(f"the node does not answer: {error}") from error
            time.sleep(PAUSE_S)

    def _ask(self, commands: Sequence[Command], db: int = 0) -> list[Any]:
        """The replies to commands that may be repeated."""
        pipeline = [[b"SELECT", b"%d" % db], *commands]
        return self._patiently(lambda connection: [*map(_checked, connection.values(pipeline))])[1:]

    def _scan(self, db: int, pattern: bytes) -> Iterator[list[bytes]]:
        cursor = b""
        while cursor != b"0":
            ((cursor, keys),) = self._ask([[b"SCAN", cursor or b"0", b"MATCH", pattern, b"COUNT", SCAN_COUNT]], db)
            yield keys

    def position(self, key: bytes | None = None) -> Position | None:
        (stored,) = self._ask([[b"GET", key or self._key]])
        try:
            return None if stored is None else msgspec.json.decode(stored, type=Position)
        except msgspec.DecodeError:
            raise Refused(f"the key {_named([key or self._key])} holds no position: delete it") from None

    def store(self, position: Position) -> None:
        self._ask([[b"SET", self._key, msgspec.json.encode(position)]])

    def is_empty(self) -> bool:
        return not any(self._ask([[b"DBSIZE"]], db)[0] for db in range(DATABASES))

    def discard(self) -> None:
        self._ask([[b"FLUSHALL"]])

    # ---- following ----

    def apply(self, old: Position, units: Sequence[Unit], history: str) -> Position:
        """Applies the units that follow the position, and returns the new one."""
        new = msgspec.structs.replace(old, history=history, offset=units[-1].offset, db=units[-1].db)
        try:
            self._patiently(partial(self._transact, old, new, [one for unit in units for one in unit.commands]))
        except _Rejected as rejected:
            if len(units) == 1:
                raise CannotFollow(str(rejected)) from None
            # Together they may exceed a limit. Otherwise this applies all units before the one at fault.
            half = len(units) // 2
            return self.apply(self.apply(old, units[:half], history), units[half:], history)
        return new

    def _transact(self, old: Position, new: Position, commands: list[tuple[int, Command]], node: Connection) -> None:
        *_, stored = map(_checked, node.values([[b"SELECT", b"0"], [b"WATCH", self._key], [b"GET", self._key]]))
        if stored != msgspec.json.encode(old):
            node.values([[b"UNWATCH"]])
            if stored == msgspec.json.encode(new):  # an earlier attempt, whose reply was lost
                return
            raise Refused("the position at the node has changed: another follower runs, or the node was emptied")
        queued, selected = list[Command](), 0
        for db, command in [*commands, (0, [b"SET", self._key, msgspec.json.encode(new)])]:
            if command[0] in (b"FLUSHALL", b"FLUSHDB") and old.shared:
                raise _Rejected(f"Redis ran {_named(command)}, which would delete the node's other keys too")
            if command[0] == b"SWAPDB":  # the node would refuse it only after the transaction's writes
                raise _Rejected("Redis ran SWAPDB, which the node does not have")
            if command[0] == b"FUNCTION":
                self._change_functions(node, command)
                continue
            queued += [[b"SELECT", b"%d" % db], command] if db != selected else [command]
            selected = db
        _, *accepted, replies = node.values([[b"MULTI"], *queued, [b"EXEC"]])
        for command, reply in zip([*queued, [b"EXEC"]], [*accepted, replies], strict=True):
            if isinstance(reply, ErrorReply) and reply.line.startswith((*PERMANENT, b"-EXECABORT")):
                raise _Rejected(f"the node refuses Redis's {_named(command)}: {reply}")
            _checked(reply)
        if replies is None:
            raise _Again("the position was changed")
        for command, reply in zip(queued, replies, strict=True):
            if isinstance(reply, ErrorReply):
                raise CannotFollow(f"Redis's {_named(command)} failed at the node: {reply}")
            if command[0] == b"HPEXPIREAT" and -2 in reply:
                self._warn(f"a field may have expired at the node before Redis renewed it: {_named(command)}")

    def _change_functions(self, node: Connection, command: Command) -> None:
        """Functions are not part of a transaction, so they change before it, in a way that may be repeated."""
        action, rest = command[1].upper(), command[2:]
        if action == b"LOAD":
            rest = [b"REPLACE", rest[-1]]
        elif action == b"RESTORE" and rest[-1].upper() != b"FLUSH":
            rest = [rest[0], b"REPLACE"]
        (reply,) = node.values([[b"FUNCTION", action, *rest]])
        if isinstance(reply, ErrorReply) and reply.line.startswith(PERMANENT):
            if action != b"DELETE":
                raise _Rejected(f"the node refuses Redis's {_named(command)}: {reply}")
        else:
            _checked(reply)

    # ---- the end ----

    def finish(self, position: Position) -> int | None:
        """Restores the expiry times and forgets the position. Returns how many keys had one; None if another follower
        still runs, which then does that for all keys."""
        self.store(msgspec.structs.replace(position, phase="finishing"))
        others = [self.position(key) for keys in self._scan(0, PREFIX + b"*") for key in keys]
        count = None
        if all(other is None or other.phase == "finishing" for other in others):
            count = sum(self._restore_times(db, keys) for db in range(DATABASES) for keys in self._scan(db, b"*"))
        self._ask([[b"DEL", self._key]])
        return count

    def _restore_times(self, db: int, keys: list[bytes]) -> int:
        """A script changes each key, because applications may be writing it already."""
        times = self._ask([[b"PEXPIRETIME", key] for key in keys], db)
        postponed = [key for key, time_ms in zip(keys, times, strict=True) if time_ms in POSTPONED]
        self._ask([[b"EVAL", RESTORE_TIME, b"1", key] for key in postponed], db)
        return len(postponed)
