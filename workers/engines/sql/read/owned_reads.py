"""Reads the rows and index entries of owned tables from their keys, for one step of a transaction. Does I/O: it waits.

Invariant: every key is marked before it is read, and appears as the transaction and the step have left it.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator
from itertools import starmap
from typing import Any

from workers.engines.sql.locks.table import Strength
from workers.engines.sql.plan.searches import IndexSearch, RangeSearch
from workers.engines.sql.plan.statements import TooManyRows
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.txn.fences import SchemaFenceCache, fence_key_in_same_vshard
from workers.engines.sql.txn.marks import KeyClient, key_exists
from workers.engines.sql.txn.ranges import SeenRange, read_command
from workers.engines.sql.txn.transaction import (
    FRAME_BYTES,
    ROWS_MAX,
    ForeignKeyChange,
    StaleRead,
    StatementStep,
    Transaction,
)
from workers.engines.sql.values.ordered_keys import KeyRange, row_key_of_member
from workers.engines.sql.values.storing import Texts

NOTHING = StatementStep()
PLANNED_ROWS_MAX = 200  # the most rows for each of many values, in an index without order
RANGE_ROWS_MAX = 2_000  # the most rows that a statement reads from ranges of one index
PIPELINE_BYTES = 1 << 16  # the size of commands: they must fit into the socket, or large replies block them


def split_pipelines(commands: list[Command]) -> Iterator[list[Command]]:
    first = size = 0
    for at, command in enumerate(commands, 1):
        size += len(command[1]) + sum(map(len, command)) + FRAME_BYTES * len(command)  # WATCH has the key too
        if size >= PIPELINE_BYTES or at == len(commands):
            yield commands[first:at]
            first, size = at, 0


def is_row_key(key: str) -> bool:
    """Whether the key belongs to a row instead of an index entry."""
    return key.startswith("sql:table:")


def decode_row_reply(reply: list[bytes | None] | None) -> Texts | None:
    """Decodes the reply to HMGET of a table's paths, the last of which is PRESENCE. None means that no row exists."""
    if not reply or reply.count(None) == len(reply):
        return None
    values: list[Any] = reply[:-1]
    if None in values:
        return [None if value is None else value.decode() for value in values]
    return [*map(bytes.decode, values)]


async def stored_rows(client: KeyClient, table: Table, keys: Iterable[str]) -> dict[str, Texts]:
    """The committed rows of these keys, without marks. Raises SqlError."""
    paths, found = table.encoded_paths, dict[str, Texts]()
    for some in split_pipelines([(b"HMGET", key.encode(), *paths) for key in keys]):
        replies = zip(some, await client.call(some), strict=True)
        found |= {command[1].decode(): row for command, reply in replies if (row := decode_row_reply(reply))}
    return found


class CachingRowReader:
    """Caches the rows and index entries of one step. `load_rows_and_entries` fetches them in batches. Methods
    raise SqlError."""

    def __init__(self, transaction: Transaction, fences: SchemaFenceCache, step: StatementStep) -> None:
        self._transaction, self._fences, self.step = transaction, fences, step
        self._rows: dict[str, Texts | None] = {}
        self._members: dict[str, set[str]] = {}  # row keys by index entry; an existing row lists itself
        self._is_fenced = step.table is None
        self._earlier = NOTHING  # what the statement's earlier steps have written

    def for_later_step(self, earlier: StatementStep, step: StatementStep) -> CachingRowReader:
        """A reader for a later step of the same statement."""
        found = CachingRowReader(self._transaction, self._fences, step)
        found._earlier = earlier
        step.dependencies = self.step.dependencies
        return found

    async def load_rows_and_entries(
        self, rows: Iterable[str] = (), entries: Iterable[str] = (), whole: bool = False, unused: Container[str] = ()
    ) -> None:
        """Fetches rows of the step's table, and entries of any index. With `whole`, it fetches more members of an entry
        than a transaction can write, instead of a sample. `unused` has the entries that probably do not exist.

        A mark tells whether its key exists, which saves the round trip of a read."""
        table, transaction = self.step.table, self._transaction
        commands: list[Command] = []
        probed: list[str] = []
        if table is not None and rows:
            pending, paths = transaction.uncommitted_rows(table), table.encoded_paths
            unread = [key for key in dict.fromkeys(rows) if key not in self._rows and key not in pending]
            commands += [(b"HMGET", key.encode(), *paths) for key in unread]
        has_written = self._has_written
        for key in dict.fromkeys(entries):
            if key in self._members:
                continue
            if is_row_key(key):
                if not has_written or self._exists_after_writes(key) is None:
                    probed.append(key)
            elif key in unused:
                probed.append(key)
            else:
                count = len(self._uncommitted_index_members(key)) + 2 + ROWS_MAX * whole
                commands.append((b"SRANDMEMBER", key.encode(), b"%d" % count))
        if probed and not commands:
            await self._read(probed, [])
        for number, some in enumerate(split_pipelines(commands) if commands else ()):
            keys = [command[1].decode() for command in some]
            replies = await self._read(keys if number else probed + keys, some)
            for key, command, reply in zip(keys, some, replies, strict=True):
                self._cache_reply(key, command[0], reply)
                if transaction.outlasts_statement and command[0] == b"HMGET":
                    transaction.note_row(self.step, command, reply)
        if probed and (used := self._cache_marks(probed)):
            await self.load_rows_and_entries(entries=used, whole=whole)

    def _cache_marks(self, keys: list[str]) -> list[str]:
        """Notes which of the marked keys exist. Returns the entries whose members must still be read."""
        used = list[str]()
        for key in keys:
            if key in self._members:
                continue
            if not key_exists(self.step.taken[name := key.encode()]):
                self._members[key] = set()
                if self._transaction.outlasts_statement:
                    self._transaction.note_missing_key(self.step, name)
            elif is_row_key(key):
                self._members[key] = {key}
            else:
                used.append(key)
        return used

    @property
    def takes_locks(self) -> bool:
        return self._transaction.takes_locks

    async def lock_before_reads(self, keys: dict[str, Strength]) -> None:
        await self._transaction.lock_before_reads(self.step, keys)

    async def existing_rows(self, keys: list[str]) -> dict[str, Texts]:
        await self.load_rows_and_entries(rows=keys)
        find = self.row if self._has_written else self._rows.__getitem__
        return {key: row for key in keys if (row := find(key))}

    async def rows_by_index(self, search: IndexSearch, entries: list[str]) -> dict[str, Texts]:
        """The rows of some entries of the search's index. Raises TooManyRows if they are many."""
        assert search.index is not None and search.entry_of is not None
        keys = await self._all_index_members(entries) if search.index.number else entries
        rows = await self.existing_rows(keys)
        if search.index.number:
            wanted = {*entries}
            rows = {key: row for key, row in rows.items() if search.entry_of.key(row) in wanted}
            if len(rows) < len(keys):
                await self.check_stale_reads()
        return rows

    async def rows_in_ranges(self, search: RangeSearch, ranges: list[KeyRange]) -> dict[str, Texts]:
        """The rows that were in the ranges at one instant, and still are. Raises TooManyRows if they are many."""
        transaction, table, spans = self._transaction, search.table, [one.of_members for one in ranges]
        if not ranges:
            return {}
        (pages,) = await transaction.keys.call([read_command(table, spans, RANGE_ROWS_MAX, with_rows=False)])
        if pages is None:
            raise TooManyRows(table)
        stored = [(span, members) for span, (members, _) in zip(spans, pages, strict=True)]
        listed = [
            (one, row_key_of_member(table, member))
            for one, (span, members) in zip(ranges, stored, strict=True)
            for member in (*members, *transaction.members.within(span))
        ]
        rows = await self.existing_rows([key for _, key in listed])
        await self.watch_table_definition(ranges[0].buckets[0].decode())
        found = {
            key: rows[key]
            for one, key in listed
            if key in rows and one.low <= b"".join(search.layout.parts(rows[key])) < one.high
        }
        seen, pending = [*starmap(SeenRange.of, stored)], transaction.uncommitted_rows(table)
        if transaction.is_isolated:
            await transaction.add_reads({}, seen)
        elif any(
            key not in found and key not in pending for _, key in listed
        ) and await transaction.keys.changed_ranges(seen):
            raise StaleRead(table, [*found])  # a row may have got another key, or moved to another of the ranges
        return found

    async def _all_index_members(self, entries: list[str]) -> list[str]:
        most = max(PLANNED_ROWS_MAX, RANGE_ROWS_MAX // max(1, len(entries)))
        for some in split_pipelines([(b"SRANDMEMBER", key.encode(), b"%d" % (most + 1)) for key in entries]):
            keys = [command[1].decode() for command in some]
            replies = await self._read(keys, some)
            sizes = [len(reply or ()) for reply in replies]
            if max(sizes) > most or sum(sizes) > RANGE_ROWS_MAX:
                raise TooManyRows(table_being_written(self))
            for key, reply in zip(keys, replies, strict=True):
                self._cache_reply(key, b"SRANDMEMBER", reply)
        return sorted(
            {key for entry in entries for key in self.row_keys_in_index_entry(entry)}, key=lambda key: (len(key), key)
        )

    async def watch_table_definition(self, near: str) -> None:
        """Makes the step depend on its table's definition, if no read has done so."""
        if not self._is_fenced:
            await self._read([], [], near)

    async def _read(self, keys: list[str], commands: list[Command], near: str = "") -> list[Any]:
        step, transaction = self.step, self._transaction
        if self._is_fenced or step.table is None:
            return await transaction.read(step, keys, commands)
        fence = fence_key_in_same_vshard(step.table, near or keys[0])
        replies = await transaction.read(step, [fence, *keys], commands)
        name = fence.encode()
        await self._fences.verify_definition_current(step.table, name, step.taken[name])
        transaction.rely_on_definitions([step.table])
        step.locked[name] = step.taken[name]
        self._is_fenced = True
        return replies

    def _cache_reply(self, key: str, name: bytes, reply: Any) -> None:
        if name == b"SRANDMEMBER":
            self._members[key] = {member.decode() for member in reply or ()}
            return
        if name == b"HMGET":
            reply = self._rows[key] = decode_row_reply(reply)
        self._members[key] = {key} if reply else set()

    @property
    def _has_written(self) -> bool:
        return bool(self.step.rows or self._earlier.rows) or self._transaction.has_written

    def are_unused(self, keys: Collection[str]) -> bool:
        """Whether none of these loaded keys has a committed row, or was written by the transaction."""
        written = self.step.rows, self._earlier.rows, *self._transaction.written_rows
        if not all(rows.keys().isdisjoint(keys) for rows in written if rows):
            return False
        return not any(map(self._members.__getitem__, keys))

    def _exists_after_writes(self, key: str) -> bool | None:
        """Whether a row exists that this step or an earlier one has written; None if none has."""
        rows = self.step.rows if key in self.step.rows else self._earlier.rows
        return rows[key] is not None if key in rows else self._transaction.has_row(key)

    def _uncommitted_index_members(self, entry: str) -> dict[str, bool]:
        return (
            self._transaction.entries.get(entry, {})
            | self._earlier.entries.get(entry, {})
            | self.step.entries.get(entry, {})
        )

    def row(self, key: str) -> Texts | None:
        """Returns a loaded row as it was before the step."""
        assert self.step.table is not None
        pending = (
            self._earlier.rows if key in self._earlier.rows else self._transaction.uncommitted_rows(self.step.table)
        )
        return pending[key] if key in pending else self._rows[key]

    def row_keys_in_index_entry(self, entry: str) -> set[str]:
        """The keys of an entry's rows: all of them, or at least two."""
        if is_row_key(entry):
            exists = self._exists_after_writes(entry)
            return self._members[entry] if exists is None else {entry} if exists else set()
        changes = self._uncommitted_index_members(entry)
        return {key for key in self._members[entry] | changes.keys() if changes.get(key, True)}

    def depend_on_unique_value(self, entry: str) -> None:
        """Notes which committed row has a loaded value, unless the transaction has taken it from that row."""
        if (committed := self._members.get(entry)) is None:
            return
        if not committed:
            self.step.dependencies.holders[entry] = None
        elif holders := committed & self.row_keys_in_index_entry(entry):
            self.step.dependencies.holders[entry] = min(holders)

    def depend_on_rows(self, entry: str) -> None:
        """Has the statement wait for a deletion of a loaded entry's rows, and keep later ones away."""
        for key in self.row_keys_in_index_entry(entry):
            self.step.dependencies.add_row(key, Strength.KEY_SHARE)

    def lock(self, key: str) -> None:
        """Has the commit fail if the key changes. A row that an earlier step wrote is checked anyway."""
        if (name := key.encode()) in self.step.taken:
            self.step.locked[name] = self.step.taken[name]

    def is_check_deferred(self, reference: ForeignKeyChange) -> bool:
        return self._transaction.is_check_deferred(reference)

    def require_parent_at_commit(self, entry: str) -> None:
        """Has the commit fail if a parent row, or its entry, no longer exists."""
        if (name := entry.encode()) in self.step.taken:
            self.step.parents[name] = self.step.taken[name]

    async def check_stale_reads(self) -> None:
        """Raises StaleRead if any key has changed since it was read."""
        await self._transaction.check_stale_reads(self.step)


def table_being_written(reader: CachingRowReader) -> Table:
    assert reader.step.table is not None
    return reader.step.table
