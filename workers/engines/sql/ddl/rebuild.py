"""Converts and copies the rows of tables that a block has claimed, in batches. Does I/O: it waits.

No other session uses the tables meanwhile, and the block's undo log takes back what a failure leaves. A converted row
may get the key or a unique value that another row still has. So all rows leave the table before the first returns.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from workers.engines.sql.ddl.batches import BatchRunner, retry_transient
from workers.engines.sql.ddl.definitions import SequenceCounterChange
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.read.owned_reads import CachingRowReader, table_being_written
from workers.engines.sql.rewrite.former_rules import computed_texts
from workers.engines.sql.schema.owned_keys import staging_prefix
from workers.engines.sql.schema.sequences import ColumnSequence
from workers.engines.sql.schema.table import CURRENT_RULES, Table
from workers.engines.sql.values import storing
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.wire import Dialect
from workers.engines.sql.write import constraints
from workers.engines.sql.write.constraints import RowChange, deletions
from workers.engines.sql.write.owned_writes import evaluate_stored
from workers.engines.sql.write.writes import Select


class TableRebuilder:
    """Converts or moves a table's rows. Methods raise SqlError."""

    def __init__(self, batches: BatchRunner, select: Select, dialect: Dialect) -> None:
        self._batches, self._select, self._dialect = batches, select, dialect

    async def stage_converted_rows(self, before: Table, after: Table, expressions: Mapping[str, str]) -> None:
        """Takes all rows out of the table, and keeps them with their new values. expressions: by column; a new
        generated column has an empty one."""

        async def process_batch(reader: CachingRowReader, keys: list[str]) -> None:
            rows = await _load_rows(reader, keys)
            await constraints.stage_row_changes(reader, deletions(rows))
            for key, row in zip(rows, await self._convert_rows(before, after, expressions, rows), strict=True):
                staged = staging_prefix(after) + key.removeprefix(before.prefix)
                reader.step.commands += constraints.row_write_commands(after, staged, None, row)

        await self._convert_rows(before, after, expressions, {})  # an invalid expression fails even without rows
        await self._batches.run_over_prefix(before, before.prefix, process_batch)

    async def _convert_rows(
        self, before: Table, after: Table, expressions: Mapping[str, str], rows: dict[str, Texts]
    ) -> list[Texts]:
        new = [[*row, *[None] * (len(after.columns) - len(row))] for row in rows.values()]
        for place, expression in zip(after.column_positions(expressions), expressions.values(), strict=True):
            column = after.columns[place]
            if expression:
                rules = CURRENT_RULES if place < len(before.columns) else column.rules  # USING is not stored
                values = await evaluate_stored(self._select, before, "USING", expression, rules, rows)
                texts = (computed_texts if column.expression else storing.assigned_texts)(values, column)
            else:
                texts = [
                    *map(
                        str,
                        await self._batches.transaction.next_sequence_values(ColumnSequence(after, column), len(rows)),
                    )
                ]
            for row, text in zip(new, storing.normalize_values(texts, after, column, self._dialect), strict=True):
                row[place] = text
        constraints.check_not_null(after, new)
        return new

    async def insert_staged_rows(self, table: Table) -> None:
        """Inserts the staged rows. Their foreign keys and checks are left to the caller."""

        async def process_batch(reader: CachingRowReader, keys: list[str]) -> None:
            rows = await _load_rows(reader, keys)
            await constraints.stage_row_changes(reader, [RowChange("", None, row) for row in rows.values()])
            reader.step.commands += [(b"DEL", key.encode()) for key in rows]

        await self._batches.run_over_prefix(table, staging_prefix(table), process_batch)

    async def erase_retired_fields(self, table: Table) -> None:
        """Removes the values of all dropped columns from the rows. Unless a primary key names the rows, a former one
        may have left its values in their keys, so they get new ones."""
        if all(index.number for index in table.indexes):
            await self.stage_converted_rows(table, table, {})
            await self.insert_staged_rows(table)
        else:
            await self._batches.run_over_rows(table, _delete_retired_fields)

    async def copy_to_renamed_table(self, old: Table, table: Table) -> None:
        """Gives a renamed table its rows and their entries. The old keys go with the old name, after the commit."""
        await self._batches.run_over_prefix(table, old.prefix, partial(_copy_rows, old.prefix))

    async def move_sequence_counter(self, move: SequenceCounterChange, table: Table) -> None:
        new, counter = ColumnSequence(table, table.columns[table.column_positions([move.column])[0]]), move.counter
        if counter is None:
            old = await retry_transient(partial(self._batches.transaction.sequence_counter, move.old))
            counter = new.counter_after(move.old, old)

        async def process_batch(reader: CachingRowReader, _: list[str]) -> None:
            reader.step.commands.append((b"SET", new.key.encode(), b"%d" % counter))

        await self._batches.run(table, [new.key], process_batch)


async def _load_rows(reader: CachingRowReader, keys: list[str]) -> dict[str, Texts]:
    """Reads and watches the rows that still exist, since a retried batch may have removed some."""
    await reader.load_rows_and_entries(rows=keys)
    for key in keys:
        reader.lock(key)
    return {key: row for key in keys if (row := reader.row(key))}


async def _delete_retired_fields(reader: CachingRowReader, keys: list[str]) -> None:
    table = table_being_written(reader)
    fields = [path.encode() for path in table.retired if path not in table.field_paths]
    reader.step.commands += [(b"HDEL", key.encode(), *fields) for key in keys]


async def _copy_rows(old_prefix: str, reader: CachingRowReader, keys: list[str]) -> None:
    table, step = table_being_written(reader), reader.step
    projections = [key_builder(table, index) for index in table.indexes if index.has_value_sets]
    rows = {table.prefix + key.removeprefix(old_prefix): row for key, row in (await _load_rows(reader, keys)).items()}
    step.commands += constraints.ordered_entry_commands(
        table, [RowChange("", None, row) for row in rows.values()], [*rows]
    )
    for key, row in rows.items():
        step.commands += constraints.row_write_commands(table, key, None, row)
        for entry in filter(None, (one.key(row) for one in projections)):
            step.entries.setdefault(entry, {})[key] = True
    step.commands += constraints.index_entry_commands(step)
