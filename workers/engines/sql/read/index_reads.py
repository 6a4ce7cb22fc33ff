"""Finds the rows of index entries for a query. Does I/O: it reads keys.

Invariant: the entries, and the fence of their table, have the same marks before they are read and after the query's
snapshot is taken. So the snapshot has exactly the rows that they name.
"""

from __future__ import annotations

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.read.owned_reads import is_row_key, stored_rows
from workers.engines.sql.run.execute import TableRead
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.txn.fences import SchemaFenceCache, fence_key_in_same_vshard
from workers.engines.sql.txn.marks import CONFLICT, KeyClient, Marks
from workers.engines.sql.values.ordered_keys import row_key_of_member
from workers.engines.sql.values.storing import to_arrow

ROWS_MAX = 2_000  # a scan is faster above this number of rows


class EntriesChanged(SqlError):
    """An index entry changed during the query, which can run again without indexes."""

    def __init__(self) -> None:
        super().__init__(*CONFLICT)


class IndexReader:
    """Reads index entries for one query. Methods raise SqlError."""

    def __init__(self, keys: KeyClient, fences: SchemaFenceCache) -> None:
        self._keys, self._fences, self._marks = keys, fences, Marks()

    async def resolve_row_keys(self, read: TableRead) -> TableRead:
        """Looks up the row keys in a read's index entries. Returns a full scan if there are too many."""
        rows = [key for key in read.entries if is_row_key(key)]
        sets, spans = [key for key in read.entries if not is_row_key(key)], [one.of_members for one in read.ranges]
        if not (entries := sets + [one.buckets[0].decode() for one in spans]):
            return TableRead(read.table, rows) if rows else read
        fence, most = fence_key_in_same_vshard(read.table, entries[0]), ROWS_MAX // len(entries)
        count = b"%d" % (most + 1)
        commands: list[Command] = [(b"SRANDMEMBER", entry.encode(), count) for entry in sets]
        commands += [
            (b"ZRANGEBYLEX", key, b"[" + low, b"(" + high, b"LIMIT", b"0", count) for (key,), low, high in spans
        ]
        try:
            marks, replies = await self._keys.watch_keys_and_read(map(str.encode, [fence, *entries]), commands)
        finally:
            self._keys.release()
        if any(len(members or ()) > most for members in replies):
            return TableRead(read.table, None)
        await self._fences.verify_definition_current(read.table, fence.encode(), marks[fence.encode()])
        self._marks |= marks
        rows += [member.decode() for members in replies[: len(sets)] for member in members or ()]
        rows += [row_key_of_member(read.table, member) for members in replies[len(sets) :] for member in members or ()]
        return TableRead(read.table, sorted({*rows}), (fence, *entries))

    async def read_rows(self, table: Table, keys: list[str]) -> pa.Table:
        """Reads rows with their keys from the store, and watches them for `verify_unchanged`."""
        try:
            self._marks |= await self._keys.watch_key_versions(map(str.encode, keys))
            return to_arrow(table, await stored_rows(self._keys, table, keys))
        finally:
            self._keys.release()

    async def verify_unchanged(self) -> None:
        try:
            if self._marks and await self._keys.changed_keys(self._marks):
                raise EntriesChanged
        finally:
            self._keys.release()
