"""Renames a table's rows after a primary key that is being added, and gives them its entries. Does I/O: it waits.

A block has claimed the table, whose definition has no such key yet. That definition allows any names. So the batches
need no undo log, unless a rollback would restore earlier writes or an earlier key.

Invariant: each batch leaves every row under exactly one name, with matching entries in all other indexes.
"""

from __future__ import annotations

from msgspec import structs

from workers.engines.sql.ddl.batches import KEYS_MAX, BatchRunner
from workers.engines.sql.errors import SqlError
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.schema.owned_keys import bucket_keys
from workers.engines.sql.schema.table import BUCKETS_MAX, Index, Table
from workers.engines.sql.values.ordered_keys import entry_commands, new_entries
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.write import constraints
from workers.engines.sql.write.constraints import RowChange

REMEMBERED_MAX = 200_000  # new names that the scan skips; further rows may be read twice


class RowRenamer:
    """Renames the rows of one table. Methods raise SqlError."""

    def __init__(self, batches: BatchRunner, table: Table, primary: Index) -> None:
        self._batches = batches
        self._table = table
        # With this definition a write gives rows their new names, and leaves the key's own entries alone.
        self._keyed_table = structs.replace(table, indexes=[*table.indexes, structs.replace(primary, buckets=0)])
        self._primary = primary
        self._names = key_builder(self._keyed_table, primary)
        self._with_only_primary = structs.replace(table, indexes=[primary])
        self._renamed = set[str]()
        self._waiting = dict[str, None]()  # the keys of rows that must still be renamed
        self._in_the_way = dict[str, None]()  # rows that have another row's new name, as after an earlier key

    async def run(self) -> None:
        await self.delete_entries(self._batches)
        async for scanned in self._batches.scan_keys(self._table.prefix):
            for key in (name.decode(errors="replace") for name in scanned):
                if key in self._renamed:
                    self._renamed.remove(key)
                else:
                    self._waiting[key] = None
            if len(self._waiting) >= KEYS_MAX:
                await self._rename_waiting_rows()
        await self._rename_waiting_rows()

    async def delete_entries(self, batches: BatchRunner) -> None:
        """Deletes what an earlier primary key, or an attempt to add one, has left."""
        await batches.delete_buckets(self._table, bucket_keys(self._table, 0, BUCKETS_MAX))

    async def _rename_waiting_rows(self) -> None:
        while keys := [*self._waiting]:
            self._waiting.clear()
            await self._batches.run(self._keyed_table, keys, self._rename_rows)
            in_the_way = [*self._in_the_way]
            self._in_the_way.clear()
            await self._batches.run(self._table, in_the_way, self._move_aside)

    async def _rename_rows(self, reader: CachingRowReader, keys: list[str]) -> None:
        rows = await reader.existing_rows(keys)
        old_names = dict[str, str]()  # by new name
        reader.step.locked |= reader.step.taken
        for (key, row), name in zip(rows.items(), self._names.keys([*rows.values()]), strict=True):
            if old_names.setdefault(name or self._new_name(row), key) != key:
                raise self._duplicate_error(row)
        await reader.load_rows_and_entries(entries=old_names)
        taken = list[str]()
        if not reader.are_unused(old_names):
            taken = [name for name, key in old_names.items() if name != key and reader.row_keys_in_index_entry(name)]
        for name, holder in (await reader.existing_rows(taken)).items():
            if self._new_name(holder) == name:
                raise self._duplicate_error(holder)
            self._in_the_way[name] = self._waiting[old_names.pop(name)] = None
        changes = [RowChange(key, rows[key], rows[key]) for name, key in old_names.items() if name != key]
        await constraints.stage_row_changes(reader, changes)
        if old_names:
            entries = new_entries(self._with_only_primary, [*old_names], [rows[key] for key in old_names.values()])
            reader.step.commands += entry_commands(entries)
        if len(self._renamed) < REMEMBERED_MAX:
            self._renamed.update(old_names)

    async def _move_aside(self, reader: CachingRowReader, keys: list[str]) -> None:
        """Gives misnamed rows random names."""
        rows = {key: row for key, row in (await reader.existing_rows(keys)).items() if self._new_name(row) != key}
        changes = [*constraints.deletions(rows), *(RowChange("", None, row) for row in rows.values())]
        await constraints.stage_row_changes(reader, changes)
        self._waiting |= dict.fromkeys(reader.step.inserted)

    def _new_name(self, row: Texts) -> str:
        if (name := self._names.key(row)) is None:
            place = next(place for place in self._table.column_positions(self._primary.columns) if row[place] is None)
            raise constraints.null_values_error(self._table, self._table.columns[place])
        return name

    def _duplicate_error(self, row: Texts) -> SqlError:
        return constraints.duplicated_value_error(self._keyed_table, self._primary, row)
