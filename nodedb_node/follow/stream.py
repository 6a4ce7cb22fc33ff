"""Redis's replication stream, as units of commands that a node can run. Pure.

A replica must not expire keys by its own clock: a key could go just before its renewal arrives. So every expiry is
postponed while the follower runs, and Redis's own DEL removes the key. Postponed times lie in a range of their own,
over a thousand years ahead. That makes restoring them safe to repeat, also beside keys that applications write.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from nodedb_node.backup.dumpfile import HEAD_BYTES, RdbKey, RdbOpcode
from nodedb_node.native.rdb import TIMED_HASHES, RdbReader, split_resp_commands

Command = list[bytes]

POSTPONED_BEFORE_MS = 1 << 42  # the year 2109; later expiry times need no postponing
PIECE_BYTES = 1 << 19
NO_DATA = frozenset({b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH", b"SCRIPT", b"PFCOUNT"})
SCRIPTS = frozenset({b"EVAL", b"EVALSHA", b"FCALL"})
# For each expiry option: its unit in milliseconds, and whether the time is relative.
OPTIONS = {b"PXAT": (1, False), b"EXAT": (1000, False), b"PX": (1, True), b"EX": (1000, True)}
EXPIRES = {b"PEXPIREAT": b"PXAT", b"EXPIREAT": b"EXAT", b"PEXPIRE": b"PX", b"EXPIRE": b"EX"}
SETS = {b"SETEX": b"EX", b"PSETEX": b"PX"}
# The node pops at most 16 MiB at once. These commands remove the same elements, and reply with none of them.
POPS = {b"LPOP": b"LTRIM", b"RPOP": b"LTRIM", b"ZPOPMIN": b"ZREMRANGEBYRANK", b"ZPOPMAX": b"ZREMRANGEBYRANK"}
FIELD_TIMES = frozenset({b"HPEXPIREAT", b"HSETEX"})  # Redis replicates every field expiry as one of these
COMPARISONS = frozenset({b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})  # options of SET that take any value


class CannotFollow(Exception):
    """The node can no longer stay equal to Redis. The message is one line."""


class AtomicUnit(NamedTuple):
    """One command or transaction of Redis, each command with its database. `offset` and `db` are the stream's state
    after the unit."""

    commands: list[tuple[int, Command]]
    offset: int
    db: int


class ExpiryShift(NamedTuple):
    by_ms: int

    def is_postponed(self, time_ms: int) -> bool:
        """Whether this is a postponed time."""
        return 0 <= time_ms - self.by_ms < POSTPONED_BEFORE_MS

    def postpone(self, time_ms: int) -> int:
        if self.is_postponed(time_ms):
            raise CannotFollow(
                f"an expiry at {time_ms} ms lies in the range that the follower uses for postponed times"
            )
        return max(0, time_ms) + self.by_ms if time_ms < POSTPONED_BEFORE_MS else time_ms


KEYS, FIELDS = ExpiryShift(1 << 47), ExpiryShift(1 << 45)  # a hash field's expiry time has only 46 bits


def initial_database_number(dump: RdbReader) -> int:
    """The database in which the stream begins. A Redis that is itself a replica names it only in the dump."""
    at = HEAD_BYTES
    while dump.byte(at) == RdbOpcode.FACT:
        name, at = dump.read_string(at + 1)
        value, at = dump.read_string(at)
        if name == b"repl-stream-db":
            return max(0, int(value))
    return 0


def batch_commands(commands: Iterable[Command], bytes_max: int) -> Iterator[tuple[list[Command], int]]:
    """Yields the commands in batches of about `bytes_max` bytes, each with its size."""
    piece, size = list[Command](), 0
    for command in commands:
        piece.append(command)
        size += sum(map(len, command))
        if size >= bytes_max:
            yield piece, size
            piece, size = [], 0
    if piece:
        yield piece, size


def expiring_hash_commands(data: RdbReader, entry: RdbKey) -> Iterator[Command]:
    """The commands that write a hash whose fields may expire, with postponed times. They may be repeated."""
    for command in split_resp_commands(
        data.collection_to_commands(entry.type, entry.start, entry.end, entry.key, PIECE_BYTES)[1]
    ):
        yield rewrite_command(command[0], command, 0)
    if entry.expire_ms:
        yield [b"PEXPIREAT", entry.key, b"%d" % entry.expire_ms]


def _postponed_expiry_argument(option: bytes, value: bytes, now_ms: int, of: ExpiryShift = KEYS) -> bytes:
    unit_ms, relative = OPTIONS[option]
    return b"%d" % of.postpone(int(value) * unit_ms + now_ms * relative)


def _with_postponed_option(command: Command, at: int, now_ms: int, of: ExpiryShift = KEYS) -> Command:
    while at < len(command) - 1:
        option = command[at].upper()
        if option in OPTIONS:
            return [
                *command[:at],
                b"PXAT",
                _postponed_expiry_argument(option, command[at + 1], now_ms, of),
                *command[at + 2 :],
            ]
        at += 2 + 2 * int(command[at + 1]) if option == b"FIELDS" else 2 if option in COMPARISONS else 1
    return command


def _strip_trim_limit_option(command: Command) -> Command:
    """Removes LIMIT from XADD or XTRIM. Redis turns approximate trimming into exact trimming, but leaves LIMIT, which
    only its replicas ignore."""
    at = 2
    while at < len(command) - 1:
        option = command[at].upper()
        if option == b"LIMIT":
            return command[:at] + command[at + 2 :]
        if option in (b"MAXLEN", b"MINID"):
            at += 3 if command[at + 1] in (b"=", b"~") else 2
        elif option in (b"NOMKSTREAM", b"KEEPREF", b"DELREF", b"ACKED"):
            at += 1
        else:
            break
    return command


def rewrite_command(name: bytes, command: Command, now_ms: int) -> Command:
    """Rewrites a replicated command for the node, postponing its expiry. Redis 7 sends absolute times; older versions
    also send relative ones."""
    if name == b"SET":
        return _with_postponed_option(command, 3, now_ms)
    if name in EXPIRES:  # Redis has already checked a condition such as GT
        return [b"PEXPIREAT", command[1], _postponed_expiry_argument(EXPIRES[name], command[2], now_ms)]
    if name in SETS:
        return [b"SET", command[1], command[3], b"PXAT", _postponed_expiry_argument(SETS[name], command[2], now_ms)]
    if name == b"MSETEX":
        return _with_postponed_option(command, 2 + 2 * int(command[1]), now_ms)
    if name in (b"RESTORE", b"RESTORE-ASKING"):
        options = [word for word in command[4:] if word.upper() != b"ABSTTL"]
        option = b"PX" if len(options) == len(command[4:]) else b"PXAT"
        time = _postponed_expiry_argument(option, command[2], now_ms) if int(command[2]) else b"0"
        return [b"RESTORE", command[1], time, command[3], b"ABSTTL", *options]
    if name == b"HPEXPIREAT":
        return [name, command[1], _postponed_expiry_argument(b"PXAT", command[2], now_ms, FIELDS), *command[3:]]
    if name == b"HSETEX":
        return _with_postponed_option(command, 2, now_ms, FIELDS)
    if name in POPS and len(command) == 3 and (count := int(command[2])) > 0:
        ranges = {b"LPOP": (count, -1), b"RPOP": (0, -count - 1), b"ZPOPMIN": (0, count - 1), b"ZPOPMAX": (-count, -1)}
        return [POPS[name], command[1], *(b"%d" % end for end in ranges[name])]
    if name in (b"XADD", b"XTRIM"):
        return _strip_trim_limit_option(command)
    if name in SCRIPTS:
        raise CannotFollow("Redis sends scripts instead of their effects: set lua-replicate-commands yes there")
    return command


def _expand_hash_restore_command(command: Command) -> list[Command]:
    """Replaces the RESTORE of a hash with expiring fields by commands that postpone the fields' expiry times."""
    if command[0] != b"RESTORE" or command[3][0] not in TIMED_HASHES:
        return [command]
    _, key, time, value, *_ = command
    return [
        [b"DEL", key],
        *expiring_hash_commands(RdbReader(value), RdbKey(0, key, value[0], 1, len(value), int(time))),
    ]


def _parse_command(data: bytearray, at: int) -> tuple[Command, int] | None:
    """The command that begins at `at`, and its end; None if it is incomplete."""
    end = data.find(b"\r\n", at)
    if end < 0:
        return None
    if data[at] != ord("*"):
        raise CannotFollow(f"Redis sent {bytes(data[at : at + 40])!r} instead of a command")
    command = []
    for _ in range(int(data[at + 1 : end])):
        at = end + 2
        line_end = data.find(b"\r\n", at)
        if line_end < 0 or (end := line_end + 2 + int(data[at + 1 : line_end])) + 2 > len(data):
            return None
        command.append(bytes(data[line_end + 2 : end]))
    return command, end + 2


class ReplicationStreamParser:
    """Parses the replication stream, starting at an offset between two units."""

    def __init__(self, offset: int, db: int) -> None:
        self._offset, self._db = offset, db
        self._data = bytearray()
        self._commands = list[tuple[int, Command]]()
        self._in_transaction = False

    @property
    def received_offset(self) -> int:
        """The stream offset after the last byte that was fed."""
        return self._offset + len(self._data)

    def feed(self, data: bytes, now_ms: int) -> Iterator[AtomicUnit]:
        """Parses more bytes, and yields the units that they complete. Raises CannotFollow."""
        self._data += data
        at = 0
        while parsed := _parse_command(self._data, at):
            command, end = parsed
            name, self._offset, at = command[0].upper(), self._offset + end - at, end
            if name == b"SELECT":
                self._db = int(command[1])
            elif name in (b"MULTI", b"EXEC"):
                self._in_transaction = name == b"MULTI"
            elif name not in NO_DATA:
                self._commands += (
                    (self._db, one)
                    for one in _expand_hash_restore_command(rewrite_command(name, [name, *command[1:]], now_ms))
                )
            if not self._in_transaction:
                yield AtomicUnit(self._commands, self._offset, self._db)
                self._commands = []
        del self._data[:at]
