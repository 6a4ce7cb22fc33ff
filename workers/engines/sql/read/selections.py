"""Answers queries by index or by `key` from the store, without duckdb or a snapshot. Does I/O: it reads keys.

Invariant: the rows are those of one instant. One key is read atomically, and several between two equal marks.
"""

from __future__ import annotations

from itertools import chain
from typing import Any

from workers.engines.sql.plan.by_index import FEW_ROWS, IndexSearch, PlannedSelect, evaluate_rows, join_rows
from workers.engines.sql.plan.expressions import PLANNED_KEYS_MAX, EvaluationInputs
from workers.engines.sql.read import prefix_rows
from workers.engines.sql.read.owned_reads import CachingRowReader, is_row_key
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.txn.fences import SchemaFenceCache, fence_key_in_same_vshard
from workers.engines.sql.txn.marks import KeyClient, Marks
from workers.engines.sql.txn.transaction import StatementStep, Transaction
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.storing import Texts


class CommittedReader(CachingRowReader):
    """Reads rows for one query at READ COMMITTED. It sees the transaction's writes, and adds nothing to the commit's
    checks."""

    def __init__(
        self, transaction: Transaction, fences: SchemaFenceCache, table: Table, keys: KeyClient, marks: Marks
    ) -> None:
        """It adds to `marks`, which the readers of a query's tables share."""
        super().__init__(transaction, fences, StatementStep(table))
        self._table, self._keys, self._marks = table, keys, marks
        self._needs_marks = True
        self._is_checked = False  # the last read has also checked all marks

    async def _read(self, keys: list[str], commands: list[Command], near: str = "") -> list[Any]:
        reads_entries = self._table.is_owned and not is_row_key(keys[0])
        fences = [fence_key_in_same_vshard(self._table, keys[0]).encode()] if reads_entries else []
        names = [*fences, *map(str.encode, keys)] if self._needs_marks else fences
        self._is_checked = 0 < len(names) <= FEW_ROWS and not fences
        if self._is_checked:
            if (found := await self._keys.read_if_unchanged(self._marks, names, commands)) is None:
                raise UnsupportedByPlan
            self._marks |= found[0]
            return found[1]
        marks, replies = await self._keys.watch_keys_and_read(names, commands)
        self._marks |= marks | self._marks
        for fence in fences:  # another node may have dropped the index
            await self._fences.verify_definition_current(self._table, fence, marks[fence])
        return replies

    async def verify_unchanged(self) -> None:
        if not self._needs_marks or await self._keys.changed_keys(self._marks):
            raise UnsupportedByPlan

    async def rows(self, search: IndexSearch, entries: list[str], is_only_read: bool) -> dict[str, Texts]:
        """Reads the rows of index entries at one instant. A row that still has the unique value by which it was found
        needs no marks."""
        if search.index is not None:
            self._needs_marks = not is_only_read or len(entries) > 1 or not search.index.is_unique
            found = await self.rows_by_index(search, entries)
        else:
            pending = self._transaction.uncommitted_rows(self._table)
            commands = prefix_rows.build_read_commands(self._table, entries)
            self._needs_marks = not is_only_read or len(commands) > 1
            stored = prefix_rows.rows_from_replies(self._table, entries, await self._read(entries, commands))
            found = {key: row for key in entries if (row := pending.get(key, stored[key]))}
        if self._needs_marks and not self._is_checked:
            await self.verify_unchanged()
        return found


class PlannedQueryRunner:
    """Runs one planned query. Methods raise UnsupportedByPlan or SqlError, after which duckdb can still run it."""

    def __init__(self, transaction: Transaction, fences: SchemaFenceCache, keys: KeyClient) -> None:
        self._transaction, self._fences, self._keys, self.marks = transaction, fences, keys, Marks()

    async def read(
        self, selection: PlannedSelect, frame: EvaluationInputs, entries: list[str], locks: bool
    ) -> dict[str, Texts]:
        """The joined rows. With `locks`, all that it reads gets a mark."""
        is_only_read = not (locks or selection.joins)
        rows = await self._read_rows(selection.first_table, selection.search, entries, is_only_read)
        for search, is_outer in selection.joins:
            lists = evaluate_rows(search.index_entry_keys, frame, [*rows.items()], len(selection.search.table.columns))
            if len(entries := [*dict.fromkeys(chain(*lists))]) > PLANNED_KEYS_MAX:
                raise UnsupportedByPlan
            found = search.filter_rows(frame, await self._read_rows(search.table, search, entries, False))
            rows = join_rows(search, is_outer, zip(rows.items(), lists, strict=True), found)
        return rows

    async def _read_rows(
        self, table: Table, search: IndexSearch, entries: list[str], is_only: bool
    ) -> dict[str, Texts]:
        transaction, fences = self._transaction, self._fences
        if transaction.is_isolated:
            if search.index is None or search.index.number:
                # Only a snapshot can take back the read of an entry whose rows change meanwhile.
                raise UnsupportedByPlan
            return await CachingRowReader(transaction, fences, StatementStep(table)).rows_by_index(search, entries)
        try:
            return await CommittedReader(transaction, fences, table, self._keys, self.marks).rows(
                search, entries, is_only
            )
        finally:
            self._keys.release()
