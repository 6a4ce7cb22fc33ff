"""The node that follows Redis: applies units, keeps the position, and restores expiry times. Does I/O: it waits.

Invariant: each unit is applied exactly once. A batch is one transaction that also watches and replaces the position, so
after any failure the stored position tells whether it was applied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Literal

import msgspec
from msgspec import Struct

from nodedb_node.backup.dumpfile import DATABASES
from nodedb_node.client import Busy, Connection, ErrorReply, Refused
from nodedb_node.follow.server import Server
from nodedb_node.follow.stream import (
    FIELD_TIMES,
    FIELDS,
    KEYS,
    PIECE_BYTES,
    POSTPONED_BEFORE_MS,
    AtomicUnit,
    CannotFollow,
    Command,
    batch_commands,
)

PREFIX = b"nodedb:follow:"  # the prefix of the key in database 0 that holds a follower's position
FIELDS_POSTPONED = b"nodedb:follow-fields"  # exists while hashes may have fields with postponed times
SEVERAL = b"nodedb:follow-several"  # tells the first follower that others have written too
OWN_KEYS = PREFIX, FIELDS_POSTPONED, SEVERAL
PERMANENT = (b"-ERR", b"-WRONGTYPE", b"-CROSSSLOT")  # the same command would be refused again
LEFT_OUT = b"-ERR applied, but"  # the node sends this instead of a reply that is too large
RESTORE_TIME = f"""
local time = redis.call('PEXPIRETIME', KEYS[1]) - {KEYS.by_ms}
if time >= 0 and time < {POSTPONED_BEFORE_MS} then redis.call('PEXPIREAT', KEYS[1], string.format('%.0f', time)) end
""".encode()
RESTORE_FIELD_TIMES = f"""
local count = 0
for _, field in ipairs(ARGV) do
  local time = redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, field)[1] - {FIELDS.by_ms}
  if time >= 0 and time < {POSTPONED_BEFORE_MS} then
    redis.call('HPEXPIREAT', KEYS[1], string.format('%.0f', time), 'FIELDS', 1, field)
    count = count + 1
  end
end
return count
""".encode()


class ReplicationPosition(Struct, frozen=True):
    """How far the node has followed Redis. `shared` means that the node also has keys from another source."""

    phase: Literal["copying", "following", "finishing"]
    history: str
    offset: int
    db: int
    shared: bool


class _TransactionRejected(Exception):
    """The node has refused a whole transaction, and would do so again."""


def describe_command(command: Command) -> str:
    return b" ".join(word[:60] for word in command[:2]).decode(errors="backslashreplace")


class TargetNode(Server):
    """The node that receives Redis's writes. Methods raise Refused if following can resume later, else CannotFollow."""

    def __init__(self, connect: Callable[[], Connection], source: str) -> None:
        super().__init__(connect)
        self._key = PREFIX + source.encode()

    def count_keys(self, db: int) -> int:
        """The number of keys, without this follower's own."""
        size, own = self.run_idempotent([[b"DBSIZE"], [b"EXISTS", self._key, FIELDS_POSTPONED]], db)
        return int(size - own)

    def load_position(self, key: bytes | None = None) -> ReplicationPosition | None:
        (stored,) = self.run_idempotent([[b"GET", key or self._key]])
        try:
            return None if stored is None else msgspec.json.decode(stored, type=ReplicationPosition)
        except msgspec.DecodeError:
            raise Refused(f"the key {describe_command([key or self._key])} holds no position: delete it") from None

    def store_position(self, position: ReplicationPosition) -> None:
        self.run_idempotent([[b"SET", self._key, msgspec.json.encode(position)]])

    def begin_copy(self, position: ReplicationPosition) -> None:
        if position.shared:
            self.run_idempotent([[b"SET", SEVERAL, b""]])
        self.store_position(position)

    def has_other_data(self, position: ReplicationPosition) -> bool:
        return position.shared or self.run_idempotent([[b"EXISTS", SEVERAL]]) == [1]

    def is_empty(self) -> bool:
        return not any(self.run_idempotent([[b"DBSIZE"]], db)[0] for db in range(DATABASES))

    def flush_all(self) -> None:
        self.run_idempotent([[b"FLUSHALL"], [b"FUNCTION", b"FLUSH"]])

    def write_timed_hashes(self, db: int, commands: Iterable[Command]) -> None:
        for piece, _ in batch_commands(commands, PIECE_BYTES // 8):
            self.run_idempotent([[b"SET", FIELDS_POSTPONED, b""]])
            self.run_idempotent(piece, db)

    # ---- following ----

    def apply(self, old: ReplicationPosition, units: Sequence[AtomicUnit], history: str) -> ReplicationPosition:
        """Applies the units that follow the position, and returns the new one."""
        new = msgspec.structs.replace(old, history=history, offset=units[-1].offset, db=units[-1].db)
        try:
            self._with_retries(
                partial(self._apply_transaction, old, new, [one for unit in units for one in unit.commands])
            )
        except _TransactionRejected as rejected:
            if len(units) == 1:
                raise CannotFollow(str(rejected)) from None
            # The batch may exceed a limit, so it is halved. This also applies all units before a faulty one.
            half = len(units) // 2
            return self.apply(self.apply(old, units[:half], history), units[half:], history)
        return new

    def _apply_transaction(
        self, old: ReplicationPosition, new: ReplicationPosition, commands: list[tuple[int, Command]], node: Connection
    ) -> None:
        *_, stored = map(
            self._raise_if_error, node.values([[b"SELECT", b"0"], [b"WATCH", self._key], [b"GET", self._key]])
        )
        if stored != msgspec.json.encode(old):
            node.values([[b"UNWATCH"]])
            if stored == msgspec.json.encode(new):  # an earlier attempt succeeded, but its reply was lost
                return
            raise Refused("the position at the node has changed: another follower runs, or the node was emptied")
        queued, selected = list[Command](), 0
        if any(command[0] in FIELD_TIMES for _, command in commands):
            commands = [*commands, (0, [b"SET", FIELDS_POSTPONED, b""])]
        for db, command in [*commands, (0, [b"SET", self._key, msgspec.json.encode(new)])]:
            if db >= DATABASES:  # after a failed SELECT, the transaction would use the previous database
                raise _TransactionRejected(
                    f"Redis ran {describe_command(command)} in database {db}; the node has 0 to {DATABASES - 1}"
                )
            if command[0] in (b"FLUSHALL", b"FLUSHDB") and (old.shared or node.values([[b"EXISTS", SEVERAL]]) != [0]):
                raise _TransactionRejected(
                    f"Redis ran {describe_command(command)}, which would delete the node's other keys too"
                )
            if command[0] == b"SWAPDB":  # the node would refuse it only after the transaction's writes
                raise _TransactionRejected("Redis ran SWAPDB, which the node does not have")
            if command[0] == b"FUNCTION":
                self._apply_function_commands(node, command)
                continue
            queued += [[b"SELECT", b"%d" % db], command] if db != selected else [command]
            selected = db
        _, *accepted, replies = node.values([[b"MULTI"], *queued, [b"EXEC"]])
        if isinstance(replies, ErrorReply) and node.values([[b"GET", self._key]]) == [msgspec.json.encode(new)]:
            return  # only the reply failed, for example by its size
        for command, reply in zip([*queued, [b"EXEC"]], [*accepted, replies], strict=True):
            if isinstance(reply, ErrorReply) and reply.line.startswith((*PERMANENT, b"-EXECABORT")):
                raise _TransactionRejected(f"the node refuses Redis's {describe_command(command)}: {reply}")
            self._raise_if_error(reply)
        if replies is None:
            raise Busy("the position was changed")
        for command, reply in zip(queued, replies, strict=True):
            if isinstance(reply, ErrorReply) and not reply.line.startswith(LEFT_OUT):
                raise CannotFollow(f"Redis's {describe_command(command)} failed at the node: {reply}")

    def _apply_function_commands(self, node: Connection, command: Command) -> None:
        """Functions are not part of a transaction, so they change before it, in a way that may be repeated."""
        action, rest = command[1].upper(), command[2:]
        if action == b"LOAD":
            rest = [b"REPLACE", rest[-1]]
        elif action == b"RESTORE" and rest[-1].upper() != b"FLUSH":
            rest = [rest[0], b"REPLACE"]
        (reply,) = node.values([[b"FUNCTION", action, *rest]])
        if isinstance(reply, ErrorReply) and reply.line.startswith(PERMANENT):
            if action != b"DELETE":
                raise _TransactionRejected(f"the node refuses Redis's {describe_command(command)}: {reply}")
        else:
            self._raise_if_error(reply)

    # ---- finishing ----

    def unfinished_sources(self) -> list[str]:
        """The sources whose followers run, or have ended without finishing."""
        found = {key: self.load_position(key) for keys in self.scan(0, b"MATCH", PREFIX + b"*") for key in keys}
        keys = sorted(key for key, position in found.items() if position and position.phase != "finishing")
        return [key.removeprefix(PREFIX).decode(errors="backslashreplace") for key in keys]

    def finish(self, position: ReplicationPosition) -> int | None:
        """Restores the expiry times and forgets the position. Returns how many were restored; None if another follower
        still runs, which then does that for all keys."""
        self.store_position(msgspec.structs.replace(position, phase="finishing"))
        count = None
        if not self.unfinished_sources():
            count = sum(self._restore_key_expiries(db, keys) for db in range(DATABASES) for keys in self.scan(db))
            if self.run_idempotent([[b"EXISTS", FIELDS_POSTPONED]]) == [1]:
                for db in range(DATABASES):
                    count += sum(self._restore_field_expiries(db, keys) for keys in self.scan(db, b"TYPE", b"hash"))
            self.run_idempotent([[b"DEL", FIELDS_POSTPONED], [b"DEL", SEVERAL]])
        self.run_idempotent([[b"DEL", self._key]])
        return count

    def _restore_key_expiries(self, db: int, keys: list[bytes]) -> int:
        """Restores the keys' expiry times. A script does so atomically, as applications may already be writing."""
        times = self.run_idempotent([[b"PEXPIRETIME", key] for key in keys], db)
        postponed = [key for key, time_ms in zip(keys, times, strict=True) if KEYS.is_postponed(time_ms)]
        self.run_idempotent([[b"EVAL", RESTORE_TIME, b"1", key] for key in postponed], db)
        return len(postponed)

    def _restore_field_expiries(self, db: int, keys: list[bytes]) -> int:
        count, cursors = 0, dict.fromkeys(keys, b"0")
        while cursors:
            scans = [[b"HSCAN", key, cursor, b"COUNT", b"100", b"NOVALUES"] for key, cursor in cursors.items()]
            pages = dict(zip(cursors, self.run_idempotent(scans, db), strict=True))
            scripts = [[b"EVAL", RESTORE_FIELD_TIMES, b"1", key, *fields] for key, (_, fields) in pages.items()]
            count += sum(self.run_idempotent(scripts, db))
            cursors = {key: cursor for key, (cursor, _) in pages.items() if cursor != b"0"}
        return count
