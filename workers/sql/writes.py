"""Runs INSERT, UPDATE and DELETE: a query computes the new rows, and commands store them. World file: it waits.

Invariant: only keys under the table's prefix are written, and each was watched before the query that read it.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import pyarrow as pa

from workers.sql import storing
from workers.sql.dml import Insert, Update, quoted
from workers.sql.lexer import SqlError
from workers.sql.storing import Texts
from workers.sql.table import KEY, Column, Table
from workers.sql.transaction import ROWS_MAX, TOO_LARGE, Step, Transaction

EXCLUDED = "excluded"  # the rows that ON CONFLICT meets
Select = Callable[[str, Mapping[str, pa.Table]], Awaitable[pa.Table]]  # a query, and tables that only it sees


class Writer:
    """Computes the step of one statement. It may be asked again after a conflict."""

    def __init__(self, transaction: Transaction, table: Table, select: Select, zone: str) -> None:
        self._transaction, self._table, self._select, self._zone = transaction, table, select, zone
        self._names = [name.lower() for name, _ in table.shown]
        self._keys: list[str] = []  # that the last attempt found

    def _places(self, names: Sequence[str]) -> list[int]:
        """The numbers of columns; `key` has 0."""
        if unknown := [name for name in names if name not in self._names]:
            raise SqlError("42703", f'column "{unknown[0]}" of relation "{self._table.name}" does not exist')
        return [self._names.index(name) for name in names]

    def _check(self, key: str, row: Texts | None) -> None:
        if not key.startswith(self._table.prefix):
            message = f"the key \"{key[:64]}\" does not begin with the table's prefix \"{self._table.prefix}\""
            raise SqlError("23514", message)
        if row is not None and all(text is None for text in row):
            raise SqlError("23502", f'the row "{key[:64]}" needs a value that is not NULL besides its key')

    # ---- INSERT ----

    async def values(self, insert: Insert, parameters: Sequence[str | None]) -> list[Texts]:
        """The given values, by column."""
        query = insert.query
        if insert.values:
            types = [self._table.shown[place][1] for place in self._places(insert.columns or self._names)]
            with suppress(storing.Computed):
                by_column = zip(zip(*insert.values, strict=True), [*types, *[""] * len(insert.values[0])], strict=False)
                return [[storing.constant(one, parameters, kind) for one in column] for column, kind in by_column]
            # Without the casts, '007' and 8 in one column would get a common type.
            rows = (", ".join(f"CAST(({one}) AS VARCHAR)" for one in row) for row in insert.values)
            query = f"SELECT * FROM (VALUES ({'), ('.join(rows)})) AS given"
        found = await self._select(query, {})
        if found.num_rows > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        return list(map(storing.texts_of, found.columns))

    def new_rows(self, names: list[str], values: list[Texts]) -> list[tuple[str, Texts]]:
        """Whole rows with their keys. A row without a key gets a random one."""
        places = self._places(names or self._names[: len(values)])
        if len(places) != len(values):
            raise SqlError("42601", f"INSERT has {len(values)} values for {len(places)} columns")
        given, nulls = dict(zip(places, values, strict=True)), [None] * len(values[0])
        keys = [self._table.prefix + secrets.token_hex(16) if key is None else key for key in given.get(0, nulls)]
        columns = [
            storing.stored(given[place], column, self._zone) if place in given else nulls
            for place, column in enumerate(self._table.columns, 1)
        ]
        rows = [(key, list(row)) for key, row in zip(keys, zip(*columns, strict=True), strict=True)]
        for key, row in rows:
            self._check(key, row)
        return rows

    async def insert(self, rows: list[tuple[str, Texts]], on_conflict: Update | None) -> Step:
        table, transaction = self._table, self._transaction
        pending, keys = transaction.pending(table), list(dict.fromkeys(key for key, _ in rows))
        await transaction.watch(keys)
        found = await transaction.call([(b"EXISTS", key.encode()) for key in keys])
        taken = {key for key, exists in zip(keys, found, strict=True) if pending.get(key, exists)}
        step, excluded = Step(table), dict[str, Texts]()
        for key, row in rows:
            repeated = key in step.rows or key in excluded
            if not repeated and key not in taken:
                step.rows[key] = row
                values = [(one, one.typed_path or one.path, text) for one, text in zip(table.columns, row, strict=True)]
                step.commands += storing.commands(table, key, values, is_new=True)
            elif on_conflict is None:
                raise SqlError("23505", f'duplicate key value violates unique constraint: "{key[:64]}" already exists')
            elif on_conflict.assignments and repeated:
                raise SqlError("21000", "ON CONFLICT DO UPDATE command cannot affect row a second time")
            else:
                excluded[key] = row
        if on_conflict is not None and on_conflict.assignments and excluded:
            await self._upsert(step, on_conflict, excluded)
        return step

    async def _upsert(self, step: Step, update: Update, excluded: dict[str, Texts]) -> None:
        same_key = f"{quoted(update.alias)}.{KEY} = {EXCLUDED}.{KEY}"
        joined = replace(update, sources=EXCLUDED, where=f"{same_key} AND ({update.where or 'true'})")
        before = len(step.rows)
        await self._change(step, joined, {EXCLUDED: storing.typed(self._table, excluded)})
        if not update.where and len(step.rows) - before < len(excluded):
            key = next(key for key in excluded if key not in step.rows)
            raise SqlError("23505", f'the key "{key[:64]}" exists, but is not a row of "{self._table.name}"')

    # ---- UPDATE and DELETE ----

    async def update(self, update: Update) -> Step:
        step = Step(self._table)
        await self._transaction.watch(self._keys)
        await self._change(step, update, {})
        return step

    async def _watched_rows(self, update: Update, local: Mapping[str, pa.Table]) -> pa.Table:
        """The key of each matching row; for UPDATE also its other columns, and then the assigned values."""
        alias = quoted(update.alias)
        picked = [f"{alias}.*", *(f"({one})" for one in update.assignments.values())]
        query = f"SELECT {', '.join(picked) if update.assignments else f'{alias}.{KEY}'}"
        query += f" FROM {quoted(self._table.name)} AS {alias}{', ' * bool(update.sources)}{update.sources}"
        query += f" WHERE ({update.where or 'true'})"
        while True:
            found = await self._select(query, local)
            if found.num_rows > ROWS_MAX:
                raise SqlError(*TOO_LARGE)
            self._keys = found.column(0).to_pylist()
            if not await self._transaction.watch(set(self._keys)):
                return found

    async def _change(self, step: Step, update: Update, local: Mapping[str, pa.Table]) -> None:
        table, places = self._table, self._places(list(update.assignments))
        if 0 in places:
            raise SqlError("0A000", "the column key cannot be changed", "insert a new row, and delete the old one")
        found = await self._watched_rows(update, local)
        if not places:
            for key in self._keys:
                self._check(key, None)
            step.rows = dict.fromkeys(self._keys)
            step.commands = [(b"DEL", key.encode()) for key in step.rows]
            return
        if found.num_columns != len(self._names) + len(places):
            raise SqlError("42601", "each assignment needs exactly one value")
        sources = {place: place for place in range(1, len(self._names))}
        sources |= {place: len(self._names) + number for number, place in enumerate(places)}
        columns = [
            storing.stored(storing.texts_of(found.column(source)), table.columns[place - 1], self._zone)
            if place in places
            else storing.texts_of(found.column(source))
            for place, source in sources.items()
        ]
        paths = [await self._paths(table.columns[place - 1]) for place in places]
        for number, (key, *row) in enumerate(zip(self._keys, *columns, strict=True)):
            self._check(key, row)
            if key in step.rows:
                if step.rows[key] != row:
                    raise SqlError("21000", f'the row "{key[:64]}" matches several rows with different values')
                continue
            step.rows[key] = row
            values = [
                (table.columns[place - 1], path, row[place - 1])
                for place, of_rows in zip(places, paths, strict=True)
                for path in of_rows[number]
            ]
            step.commands += storing.commands(table, key, values, is_new=False)

    async def _paths(self, column: Column) -> list[list[str]]:
        """Where each row keeps a column. One that has two spellings is written under those that the row uses."""
        if not column.typed_path:
            return [[column.path]] * len(self._keys)
        both, pending = (column.typed_path, column.path), self._transaction.pending(self._table)
        probes = [storing.has_path(self._table, key, path) for key in self._keys for path in both]
        replies = iter(await self._transaction.call(probes))
        used = [[path for path in both if next(replies)] for _ in self._keys]
        return [
            [*{column.typed_path, *paths}] if key in pending or not paths else paths
            for key, paths in zip(self._keys, used, strict=True)
        ]
