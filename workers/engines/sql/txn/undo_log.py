"""The stored undo log of a transaction that changes definitions, and the record of its commit. Does I/O: it waits.

Such a transaction writes the keys of the tables that it has claimed before it commits. First it appends the commands
that restore these keys to a list. Its state key is OPEN or COMMITTED; without the key, it is aborted.

Invariant: a write or a commit succeeds only while the state is OPEN. Each record is undone once, newest first, even if
several sessions roll the transaction back together.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import msgpack

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import ENTRIES_PREFIX, UNDO_LOGS, Command
from workers.engines.sql.txn.marks import KeyClient, Marks

OPEN, COMMITTED = b"open", b"committed"
# These variants also work when the node is full.
SET, SADD, ZADD, RESTORE = b"nd.sql.set", b"nd.sql.sadd", b"nd.sql.zadd", b"nd.sql.restore"
RECORD_BYTES = 1 << 18  # the size of an undo record, unless one command is larger
COMMAND_BYTES_MAX = 15 << 20
READS_MAX = 256  # reads in one pipeline


class Aborted(SqlError):
    """Another session has presumed the transaction dead and aborted it, so a retry is useless."""

    def __init__(self) -> None:
        super().__init__("40001", "the transaction has lost its locks, and was rolled back", "run it again")


class UndoLog:
    """The undo log of one DDL transaction. Methods raise SqlError, and can be retried after any error."""

    def __init__(self, block: int = 0) -> None:
        self.block = block  # the transaction's number; 0: there is none, and nothing is logged

    @property
    def _state_key(self) -> bytes:
        return f"{ENTRIES_PREFIX.format(UNDO_LOGS)}{self.block}".encode()

    @property
    def _records_key(self) -> bytes:
        return self._state_key + b":records"

    @property
    def build_commit_commands(self) -> list[Command]:
        return [(SET, self._state_key, COMMITTED), (b"DEL", self._records_key)]

    async def begin(self, keys: KeyClient) -> None:
        await keys.commit_without_watch([(SET, self._state_key, OPEN, b"NX")])

    async def watch_for_rollback(self, keys: KeyClient) -> Marks:
        """Watches the log's keys, so that a commit fails once a rollback has begun."""
        marks, (state,) = await keys.watch_keys_and_read(
            [self._state_key, self._records_key], [(b"GET", self._state_key)]
        )
        if state != OPEN:
            raise Aborted
        return marks

    async def require_open(self, keys: KeyClient) -> None:
        if (await keys.call([(b"GET", self._state_key)]))[0] != OPEN:
            raise Aborted

    async def record_count(self, keys: KeyClient) -> int:
        return int((await keys.call([(b"LLEN", self._records_key)]))[0])

    async def record(self, keys: KeyClient, commands: Sequence[Command]) -> Marks:
        """Logs how to undo commands of one key each. Returns the marks that their commit must check."""
        for record in _pack_records(await _build_undo_commands(keys, commands)):
            await keys.commit(await self.watch_for_rollback(keys), [(b"RPUSH", self._records_key, record)])
        return await self.watch_for_rollback(keys)

    async def abort_unless_committed(self, keys: KeyClient) -> bool:
        """Aborts the transaction unless it has committed. Returns whether it has."""
        marks, (state,) = await keys.watch_keys_and_read([self._state_key], [(b"GET", self._state_key)])
        if state == OPEN:
            await keys.commit(marks, [(b"DEL", self._state_key)])
        return bool(state == COMMITTED)

    async def undo_last_record(self, keys: KeyClient, kept: int) -> bool:
        """Undoes the newest record. Returns False if no more than `kept` records are left."""
        reads = [(b"LLEN", self._records_key), (b"LINDEX", self._records_key, b"-1")]
        marks, (length, record) = await keys.watch_keys_and_read([self._records_key], reads)
        if length <= kept or record is None:
            return False
        await keys.commit(marks, [*msgpack.decode(record, type=list[Command]), (b"RPOP", self._records_key)])
        return True

    async def delete_commit_record(self, keys: KeyClient) -> None:
        """Deletes the record of the commit, once the catalog has no claims of the transaction."""
        await keys.commit_without_watch([(b"DEL", self._state_key)])


async def _build_undo_commands(keys: KeyClient, commands: Sequence[Command]) -> list[Command]:
    """Returns the commands that undo these. An index entry can be large, so only its changed members are restored.
    Other keys are restored whole."""
    whole = {key for name, key, *_ in commands if name not in (b"SADD", b"SREM", b"ZADD", b"ZREM")}
    reads: list[Command] = [(b"DUMP", key) for key in whole]
    for name, key, *words in (command for command in commands if command[1] not in whole):
        members = words[1::2] if name == b"ZADD" else words
        reads.append((b"ZMSCORE" if name.startswith(b"Z") else b"SMISMEMBER", key, *members))
    found = list[Command]()
    for some in (reads[at : at + READS_MAX] for at in range(0, len(reads), READS_MAX)):
        for (name, key, *members), reply in zip(some, await keys.call(some), strict=True):
            if name == b"ZMSCORE":
                scores = zip(members, reply, strict=True)
                found += [(ZADD, key, score, one) if score else (b"ZREM", key, one) for one, score in scores]
            elif members:
                found += [(SADD if was else b"SREM", key, one) for one, was in zip(members, reply, strict=True)]
            else:
                found.append((b"DEL", key) if reply is None else (RESTORE, key, b"0", reply, b"REPLACE"))
    return found


def _pack_records(commands: list[Command]) -> Iterator[bytes]:
    first = total = 0
    for at, command in enumerate(commands, 1):
        if (size := sum(map(len, command))) > COMMAND_BYTES_MAX:
            message = f"a row or index entry of more than {COMMAND_BYTES_MAX >> 20} MiB cannot be kept for a rollback"
            raise SqlError("54000", message, "drop the index or the table in a transaction of its own")
        total += size
        if total >= RECORD_BYTES or at == len(commands):
            yield msgpack.encode(commands[first:at])
            first, total = at, 0
