"""What a transaction does beside its rows, and how its commit carries that: Redis commands and notifications. Pure.

EXEC goes on after a failed command. So the client's commands run in a script, which rolls back the whole MULTI when one
fails. Their keys need no marks, so a busy queue causes no conflicts, and C refuses the keys of owned tables to a
script. Invariant: the commands are applied together with the rows, or nothing is.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import msgpack

from workers.commands.row import CommandSpec, Flag, Trait
from workers.commands.table import find_command
from workers.engines.sql.database import REFUSALS
from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import ENTRIES_PREFIX, NAME_BYTES_MAX, ROWS_PREFIX, UNDO_LOGS, Command

ARGUMENTS_MAX = 7_000  # Lua's unpack takes fewer than 8,000
KEY_BYTES_MAX = 65_535
OPTION_BYTES_MAX = 16
SCRIPT_COMMANDS = 1_000  # each script has its own limit of CPU time
SQL_PREFIXES = tuple(prefix.partition("{")[0].encode() for prefix in (ROWS_PREFIX, ENTRIES_PREFIX))
UNSUPPORTED = Flag.PYTHON | Flag.BLOCKS | Flag.SCRIPT | Flag.TO_DB | Flag.PATTERNS | Flag.ONCE | Flag.ADMIN
SCRIPT = b"""local at = 1
while at <= #ARGV do
  local last = at + ARGV[at]
  local reply = redis.pcall(unpack(ARGV, at + 1, last))
  if type(reply) == 'table' and reply.err then
    local command = (ARGV[at + 1] .. ' ' .. ARGV[at + 2]:sub(1, 100)):gsub('[^ -~]', '?')
    redis.call('nd.rollback', command .. '\\t' .. reply.err .. '\\t')
  end
  at = last + 1
end"""
FAILURE = re.compile(r"-ROLLEDBACK ([^\t]*)\t(([A-Z]*)[^\t]*)")  # as in csrc/groups/scripts/commands.c

# All notifications of the cluster are entries of one stream, and so have the order of their commits.
NOTIFICATIONS_KEY = f"{ENTRIES_PREFIX.format(UNDO_LOGS)}notifications".encode()
PAYLOAD_BYTES_MAX = 7_999
ENTRY_BYTES = 8_192
ENTRIES_KEPT = 8_192  # twice as many as one transaction can add
OVERHEAD_BYTES = 16  # for each argument and notification


class RedisCommand(NamedTuple):
    """A client's command that may be part of a commit."""

    words: Command
    keys: Command
    checked_words: Command  # without the values, on which no permission depends


class Notification(NamedTuple):
    pid: int
    channel: str
    payload: str
    database: str  # each has its own channels

    @property
    def size(self) -> int:
        return len(f"{self.channel}{self.payload}{self.database}".encode()) + OVERHEAD_BYTES


@dataclass(slots=True)
class Effects:
    """The effects of a statement or a transaction, in their order."""

    commands: list[RedisCommand] = field(default_factory=list)
    notifications: list[Notification] = field(default_factory=list)
    # LISTEN and UNLISTEN: the channel, where "" stands for all, and whether to listen.
    subscriptions: list[tuple[str, bool]] = field(default_factory=list)

    @classmethod
    def merge(cls, parts: Iterable[Effects]) -> Effects:
        merged = cls()
        for part in parts:
            merged.commands += part.commands
            merged.notifications += part.notifications
            merged.subscriptions += part.subscriptions
        return merged

    @property
    def size(self) -> int:
        words = (word for command in self.commands for word in (*command.words, *command.keys, b""))
        return sum(len(word) + OVERHEAD_BYTES for word in words) + sum(one.size for one in self.notifications)

    def channels_after(self, channels: frozenset[str]) -> frozenset[str]:
        found = set(channels)
        for channel, listens in self.subscriptions:
            if listens:
                found.add(channel)
            elif channel:
                found.discard(channel)
            else:
                found.clear()
        return frozenset(found)

    def build_commit_commands(self) -> list[Command]:
        scripts = (self.commands[at : at + SCRIPT_COMMANDS] for at in range(0, len(self.commands), SCRIPT_COMMANDS))
        entries = _pack_entries(dict.fromkeys(self.notifications))
        return [*map(_script_call, scripts), *map(append_entry_command, entries)]


# ---- Redis commands ----


def checked_command(words: Command) -> RedisCommand:
    """Raises SqlError for a command that cannot be part of a commit."""
    name = words[0][:64].decode(errors="replace").replace("\0", "?").upper() if words else ""
    if not words or (row := find_command([*words[:2]])) is None:
        raise SqlError("42883", f'Redis command "{name}" does not exist', "pass the name and each argument on its own")
    if reason := _why_unsupported(row):
        raise SqlError("0A000", f"redis_call does not support {name}: {reason}")
    if len(words) != row.arity and not 0 < -row.arity <= len(words):
        raise SqlError("22023", f"wrong number of arguments for the Redis command {name}")
    if len(words) > ARGUMENTS_MAX:
        raise SqlError("54000", f"redis_call takes at most {ARGUMENTS_MAX} arguments", "use several calls")
    places = [] if Trait.PUBLISHES in row.traits else _key_positions(row, len(words))
    keys = tuple(words[place] for place in places)
    if any(len(key) > KEY_BYTES_MAX for key in keys):
        raise SqlError("54000", f"a key can have at most {KEY_BYTES_MAX} bytes")
    if any(key.startswith(SQL_PREFIXES) for key in keys):
        raise SqlError("42809", "redis_call cannot use the keys of SQL tables", "write to the table")
    kept, option_bytes = {0, 1, *places}, OPTION_BYTES_MAX if Flag.VARIABLE_ACCESS in row.flags else 0
    checked = (word if place in kept or len(word) <= option_bytes else b"" for place, word in enumerate(words))
    return RedisCommand(words, keys, tuple(checked))


def _why_unsupported(row: CommandSpec) -> str:
    if Trait.PUBLISHES in row.traits:
        return ""
    if Flag.WRITE not in row.flags or not row.specs:
        return "it is not a write of keys"
    if row.flags & UNSUPPORTED or any(spec.counted or spec.word or spec.streams for spec in row.specs):
        return "it blocks, or its arguments decide which of them are keys"
    if Flag.RETURNS in row.flags and row.name != "set":
        return "it returns or moves stored data, and its reply would be lost"
    return ""


def _key_positions(row: CommandSpec, count: int) -> list[int]:
    spans = (
        range(spec.first, (spec.last if spec.last >= 0 else count + spec.last) + 1, spec.step) for spec in row.specs
    )
    return [place for span in spans for place in span if place < count]


def _script_call(commands: Sequence[RedisCommand]) -> Command:
    keys = dict.fromkeys(key for command in commands for key in command.keys)
    words = (word for command in commands for word in (b"%d" % len(command.words), *command.words))
    return b"EVAL", SCRIPT, b"%d" % len(keys), *keys, *words


def failed_command_error(line: bytes) -> SqlError | None:
    """The error for the reply to an EXEC that a client's command has rolled back."""
    if (found := FAILURE.match(line.decode(errors="replace"))) is None:
        return None
    command, reply, word = found.groups()
    code = "42809" if word == "WRONGTYPE" else "53200" if REFUSALS.get(word) == "53200" else "22023"
    return SqlError(code, f"the Redis command {command} failed: {reply}", "nothing was written")


# ---- notifications ----


def checked_notification(pid: int, channel: str, payload: str, database: str) -> Notification:
    """Raises SqlError."""
    if not channel:
        raise SqlError("22023", "channel name cannot be empty")
    if len(channel.encode()) > NAME_BYTES_MAX:
        raise SqlError("22023", "channel name too long")
    if len(payload.encode()) > PAYLOAD_BYTES_MAX:
        raise SqlError("22023", "payload string too long")
    if "\0" in channel or "\0" in payload:
        raise SqlError("22021", "a notification cannot contain the character NUL")
    return Notification(pid, channel, payload, database)


def _pack_entries(notifications: Iterable[Notification]) -> Iterator[list[Notification]]:
    entry, size = list[Notification](), 0
    for notification in notifications:
        if size + notification.size > ENTRY_BYTES:
            yield entry
            entry, size = [], 0
        entry.append(notification)
        size += notification.size
    if entry:
        yield entry


def append_entry_command(notifications: list[Notification]) -> Command:
    return b"XADD", NOTIFICATIONS_KEY, b"MAXLEN", b"%d" % ENTRIES_KEPT, b"*", b"n", msgpack.encode(notifications)


def decode_entry(fields: list[bytes]) -> list[Notification]:
    """Raises msgspec.DecodeError."""
    return msgpack.decode(fields[1], type=list[Notification])
