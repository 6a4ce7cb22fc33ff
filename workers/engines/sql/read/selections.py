"""Answers queries by index or by `key` from the store, without duckdb or a snapshot. Does I/O: it reads keys.

Invariant: the rows are those of one instant. One key is read atomically, and several between two equal marks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.plan.by_index import IndexSearch, SingleTableSelect, Texts
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.read import prefix_rows
from workers.engines.sql.read.owned_reads import CachingRowReader, is_row_key
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.txn.fences import SchemaFenceCache, fence_key_in_same_vshard
from workers.engines.sql.txn.marks import KeyClient, Marks
from workers.engines.sql.txn.transaction import StatementStep, Transaction
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.wire import Visible


class CommittedReader(CachingRowReader):
    """Reads rows for one query at READ COMMITTED. It sees the transaction's writes, and adds nothing to the commit's
    checks."""

    def __init__(self, transaction: Transaction, fences: SchemaFenceCache, table: Table, keys: KeyClient) -> None:
        super().__init__(transaction, fences, StatementStep(table))
        self._table, self._keys, self._marks = table, keys, Marks()
        self._needs_marks = True
        self._is_checked = False  # the last read has also checked all marks

    async def _read(self, keys: list[str], commands: list[Command], near: str = "") -> list[Any]:
        fences = (
            [fence_key_in_same_vshard(self._table, keys[0]).encode()]
            if self._table.is_owned and not is_row_key(keys[0])
            else []
        )
        names = [*fences, *map(str.encode, keys)] if self._needs_marks else fences
        self._is_checked = bool(names) and not fences
        if self._is_checked:
            if (found := await self._keys.read_if_unchanged(self._marks, names, commands)) is None:
                raise UnsupportedByPlan
            self._marks, replies = found
            return replies
        marks, replies = await self._keys.watch_keys_and_read(names, commands)
        self._marks = marks | self._marks
        for fence in fences:  # another node may have dropped the index
            await self._fences.verify_definition_current(self._table, fence, marks[fence])
        return replies

    async def verify_unchanged(self) -> None:
        if not self._needs_marks or await self._keys.changed_keys(self._marks):
            raise UnsupportedByPlan

    async def rows(self, search: IndexSearch, entries: list[str]) -> dict[str, Texts]:
        """Reads the rows of index entries at one instant. A row that still has the unique value by which it was found
        needs no marks."""
        if search.index is not None:
            self._needs_marks = len(entries) > 1 or not search.index.is_unique
            found = await self.rows_by_index(search, entries)
        else:
            pending, commands = (
                self._transaction.uncommitted_rows(self._table),
                prefix_rows.build_read_commands(self._table, entries),
            )
            self._needs_marks = len(commands) > 1
            stored = prefix_rows.rows_from_replies(self._table, entries, await self._read(entries, commands))
            found = {key: row for key in entries if (row := pending.get(key, stored[key]))}
        if self._needs_marks and not self._is_checked:
            await self.verify_unchanged()
        return found


class PlannedQueryRunner:
    """Runs planned queries. Methods raise UnsupportedByPlan or SqlError, after which duckdb can still run the query."""

    def __init__(
        self,
        transaction: Transaction,
        fences: SchemaFenceCache,
        keys: KeyClient,
        visible: Callable[[frozenset[str]], Awaitable[Visible]],
        describe: Callable[[Visible, str, Sequence[str | None]], Awaitable[pa.Schema]],
    ) -> None:
        self._transaction, self._fences, self._keys = transaction, fences, keys
        self._visible, self._describe = visible, describe

    async def run(self, statement: Statement, name: str, alias: str, bound: BoundPlan) -> pa.Table:
        visible = await self._visible(names := frozenset([name]))
        if not visible.tables or not (table := visible.tables[0]).is_kept_in_memory:
            raise UnsupportedByPlan
        selection = bound.compiled_clause(table, "SELECT", partial(SingleTableSelect, statement.fields), alias)
        if selection.schema is None:
            selection.schema = await self._describe(visible, statement.text, bound.frame.parameters)
        rows = await self._read_rows(selection.search, bound)
        if table.is_owned and await self._visible(names) != visible:
            raise UnsupportedByPlan  # a block may have claimed the table, and stored uncommitted rows
        return selection.result(bound.frame, rows)

    async def _read_rows(self, search: IndexSearch, bound: BoundPlan) -> dict[str, Texts]:
        transaction, entries = self._transaction, search.index_entry_keys(bound.frame)
        if transaction.is_isolated:
            if search.index is None or search.index.number:
                # Only a snapshot can take back the read of an entry whose rows change meanwhile.
                raise UnsupportedByPlan
            return await CachingRowReader(transaction, self._fences, StatementStep(search.table)).rows_by_index(
                search, entries
            )
        try:
            return await CommittedReader(transaction, self._fences, search.table, self._keys).rows(search, entries)
        finally:
            self._keys.release()
