"""Runs INSERT, UPDATE and DELETE: a query or a plan computes the new rows, and commands store them. Does I/O: it
waits.

Invariant: only keys under the table's prefix are written. Each has a mark from before the query that read it, or was
marked afterwards and then found to have the values that the query saw.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple, cast

import pyarrow as pa

from workers.engines.sql.database import UnfitValue
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.dml import DEFAULT, EXCLUDED, Expression, Insert, Update
from workers.engines.sql.parse.scanner import identifiers_in_text, quote_identifier, quote_literal, strip_quotes, tokens
from workers.engines.sql.plan.by_index import CompiledSetClause
from workers.engines.sql.plan.expressions import KEY_COLUMN
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.plan.searches import IndexSearch, Search
from workers.engines.sql.plan.statements import NO_SETBACKS, Setbacks, StatementPlan
from workers.engines.sql.plan.writes import VALUE_NOT_SIMPLE, WritePlan
from workers.engines.sql.read import prefix_rows
from workers.engines.sql.schema.table import CURRENT_RULES, KEY, Column, Command, Table
from workers.engines.sql.txn.transaction import ROWS_MAX, TOO_LARGE, StaleRead, StatementStep, Transaction
from workers.engines.sql.values import documents, storing
from workers.engines.sql.values.documents import Value
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.write.constraints import violation_error

WANTED = "keys to read again".ljust(64, "_")  # an internal name, too long to be the name of a table
LOCKS_ROWS = "a subquery locks rows"
KEYS_BYTES = 1 << 17  # the size of the keys that one query is restricted to


class QueryScope(NamedTuple):
    """What a query needs beside its text."""

    step: StatementStep | None = None  # the step that records the query's reads, if any
    local: Mapping[str, pa.Table] = {}  # tables that only this query sees
    keys: Mapping[int, list[str]] = {}  # restricts tables, by number, to these keys
    target: Table | None = None  # an owned table that it also sees as TARGET, with its rows' keys
    without: str = ""  # a table name that the query uses only as an alias
    is_definition: bool = False  # a default or a check, which has no parameters and uses PostgreSQL's semantics
    rules: int = CURRENT_RULES  # those that such an expression has recorded
    is_batch: bool = False  # a batch of a store scan, which has its own time limit
    is_for_storage: bool = False  # its texts are stored, so the session's output formats do not apply
    must_be_verified: bool = False  # it has the expressions of a new definition
    setbacks: Setbacks = NO_SETBACKS  # why it takes the place of a compiled plan


Matching = tuple[list[str], list[Texts]]  # keys; their rows' other needed columns, and then the assigned values
Rows = dict[str, Texts | None]  # rows by key; None if the key is not a row
NotePlan = Callable[[StatementPlan, list[Search]], None]
Select = Callable[[str, QueryScope], Awaitable[pa.Table]]


class PrefixTableWriter:
    """Computes the step of one statement. It may be asked again after a conflict. Methods raise SqlError."""

    def __init__(
        self, transaction: Transaction, table: Table, select: Select, bound: BoundPlan, note_plan: NotePlan
    ) -> None:
        self._note_plan = note_plan
        self.table, self._transaction, self._select = table, transaction, select
        self._dialect, self._bound = bound.dialect, bound
        self._plan = WritePlan(table, bound)
        self._names = [name.lower() for name, _ in table.column_names_and_types]
        self._column_positions = partial(column_positions, table, self._names)  # `key` has 0

    def _check_row(self, key: str, row: Texts | None) -> None:
        if not key.startswith(self.table.prefix):
            message = f'the key "{key[:64]}" does not begin with the table\'s prefix "{self.table.prefix}"'
            raise SqlError("23514", message)
        if not self.table.may_contain_key(key):
            raise SqlError("23514", "the key is reserved for the node's own use")
        if row is not None and all(text is None for text in row):
            raise SqlError("23502", f'the row "{key[:64]}" needs a value that is not NULL besides its key')

    def _normalize_values(self, place: int, given: Texts) -> Texts:
        return storing.normalize_values(given, self.table, self.table.columns[place - 1], self._dialect)

    def _scope_for_keys(self, keys: list[str], step: StatementStep | None, local: Mapping[str, pa.Table]) -> QueryScope:
        return QueryScope(step, local, {self.table.number: keys})

    async def find_rows(self, write: Insert | Update, step: StatementStep) -> None:
        """Does the reads with which the write begins."""
        await (self._inserted_values(write, step) if isinstance(write, Insert) else self._match(write, step))

    def later_queries(self, write: Insert | Update, step: StatementStep) -> Iterator[StatementPlan]:
        return self._plan.later_queries(write, self._obstacle(step))

    def _obstacle(self, step: StatementStep) -> str:
        """Why only a query can read the rows, or nothing."""
        if self._transaction.is_isolated:
            return "an isolated transaction reads a table over a prefix"
        return LOCKS_ROWS if step.locks else ""

    # ---- INSERT ----

    async def insert(self, insert: Insert, step: StatementStep) -> None:
        _refuse_returning(insert)
        if insert.conflict_constraint or insert.conflict_lowered or insert.conflict_columns not in ([], [KEY]):
            raise SqlError("42P10", "only the column key is unique", "write ON CONFLICT (key)")
        await self.insert_values(insert.columns, await self._inserted_values(insert, step), insert.on_conflict, step)

    async def _inserted_values(self, insert: Insert, step: StatementStep) -> list[Texts]:
        """The given values, by column."""
        query = insert.query
        if insert.values:
            places = self._column_positions(insert.columns or self._names)
            key_at = places.index(0) if 0 in places else -1
            if len(insert.values[0]) <= len(places) and (texts := self._planned_values(insert.values, places, key_at)):
                return texts
            given = [
                [self._inserted_value_sql(one, at == key_at) for at, one in enumerate(row)] for row in insert.values
            ]
            # Without the casts, '007' and 8 in one column would get a common type.
            rows = (", ".join(f"CAST(({one}) AS VARCHAR)" for one in row) for row in given)
            query = f"SELECT * FROM (VALUES ({'), ('.join(rows)})) AS given"
        scope = QueryScope(step, is_for_storage=True, setbacks=VALUE_NOT_SIMPLE) if insert.values else QueryScope(step)
        found = await self._select(query, scope)
        if found.num_rows > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        return list(map(storing.column_values_as_text, found.columns))

    def _planned_values(self, rows: list[list[Expression]], places: list[int], key_at: int) -> list[Texts]:
        """The values by column, or none unless the plan computes them all."""
        cells = self._plan.cells(rows, [[KEY_COLUMN, *self.table.columns][place] for place in places])
        columns: list[Texts] = [[] for _ in rows[0]]
        for row, planned in zip(rows, cells, strict=True):
            for at, (given, cell) in enumerate(zip(row, planned, strict=True)):
                if given is DEFAULT:
                    columns[at].append(self._random_key() if at == key_at else None)
                elif isinstance(cell, Setbacks):
                    return []
                else:
                    columns[at].append(cell)
        return columns

    def _inserted_value_sql(self, given: Expression, is_key: bool) -> str:
        """Returns the SQL for an inserted value. Only the key has a default."""
        return str(given) if given is not DEFAULT else quote_literal(self._random_key() if is_key else None)

    def _random_key(self) -> str:
        return self.table.prefix + secrets.token_hex(16)

    def _build_new_rows(self, places: list[int], values: list[Texts]) -> list[tuple[str, Texts]]:
        """Whole rows with their keys."""
        if len(places) != len(values):
            raise SqlError("42601", f"INSERT has {len(values)} values for {len(places)} columns")
        given, nulls = dict(zip(places, values, strict=True)), [None] * len(values[0])
        keys = [key for key in given[0] if key is not None] if 0 in given else [self._random_key() for _ in nulls]
        if len(keys) < len(nulls):
            message = f'null value in column "{KEY}" of relation "{self.table.name}" violates not-null constraint'
            raise violation_error("23502", message, self.table, column=KEY, detail="leave it out to get a random key")
        columns = [self._normalize_values(at, given[at]) if at in given else nulls for at in range(1, len(self._names))]
        rows = [(key, list(row)) for key, row in zip(keys, zip(*columns, strict=True), strict=True)]
        for key, row in rows:
            self._check_row(key, row)
        return rows

    async def insert_values(
        self, names: list[str], values: list[Texts], on_conflict: Update | None, step: StatementStep
    ) -> None:
        """Inserts rows, whose values are given by column."""
        table, places = self.table, self._column_positions(names or self._names[: len(values)])
        rows = self._build_new_rows(places, values)
        keys, excluded = [*dict.fromkeys(key for key, _ in rows)], dict[str, Texts]()
        taken, read = await self._existing_keys(keys, step, on_conflict)
        step.columns.update(places)
        pending = self._transaction.uncommitted_rows(table)
        for key, row in rows:
            if key not in pending:
                step.dependencies.holders[key] = key if key in taken else None
            repeated = key in step.rows or key in excluded
            if not repeated and key not in taken:
                step.rows[key] = row
                step.inserted.add(key)
                cells = [(one, one.typed_path or one.path, text) for one, text in zip(table.columns, row, strict=True)]
                step.commands += storing.build_write_commands(table, key, cells, is_new=True)
            elif on_conflict is None:
                message = f'duplicate key value violates unique constraint: "{key[:64]}" already exists'
                raise violation_error("23505", message, table)
            elif on_conflict.assignments and repeated:
                raise SqlError("21000", "ON CONFLICT DO UPDATE command cannot affect row a second time")
            elif on_conflict.assignments:
                excluded[key] = row
            else:
                step.dependencies.has_skipped_row = True
        if on_conflict is not None and excluded:
            step.lock_conflicting_rows(excluded)
            await self._upsert(step, on_conflict, excluded, read)

    async def _existing_keys(
        self, keys: list[str], step: StatementStep, on_conflict: Update | None
    ) -> tuple[set[str], Rows]:
        """Returns the keys that exist, which counts as a read. A small, compiled upsert gets their rows in the same
        round trip."""
        transaction, reads, read = self._transaction, list[Command](), Rows()
        pending, upsert = transaction.uncommitted_rows(self.table), None
        if on_conflict and on_conflict.assignments and {*on_conflict.assignments} <= {*self._names[1:]}:
            upsert = self._plan.upsert(on_conflict, self._obstacle(step))
            commands = upsert.run(lambda _: prefix_rows.build_read_commands(self.table, keys))
            reads = [] if isinstance(commands, Setbacks) else commands
        found = await transaction.watch_and_read(step, keys, [*((b"EXISTS", key.encode()) for key in keys), *reads])
        if upsert and reads:
            rows = upsert.run(lambda _: prefix_rows.rows_from_replies(self.table, keys, found[len(keys) :]))
            read = {} if isinstance(rows, Setbacks) else rows
        taken = [key for key, exists in zip(keys, found, strict=False) if pending.get(key, exists)]
        for some in _key_batches(taken if transaction.is_isolated else []):
            await self._select(
                f"SELECT count(*) FROM {quote_identifier(self.table.name)}", self._scope_for_keys(some, step, {})
            )
        return {*taken}, read

    async def _upsert(self, step: StatementStep, update: Update, excluded: dict[str, Texts], read: Rows) -> None:
        same_key = f"{quote_identifier(update.alias)}.{KEY} = {EXCLUDED}.{KEY}"
        where = Expression({}, lambda: f"{same_key} AND ({update.where or 'true'})")
        joined = replace(update, sources=Expression({}, lambda: EXCLUDED), where=where)
        before = len(step.rows)
        self._assigned_column_positions(update)
        clause = self._plan.upsert(update, self._obstacle(step))
        matching = await clause.read(partial(self._match_conflicting_rows, step, excluded, read))
        if not isinstance(matching, Setbacks):
            await self._change_rows(update, matching, step)
        else:
            whole = uses_whole_table(" ".join(map(str, [*update.assignments.values(), update.where])), self.table.name)
            for keys in [[*excluded]] if whole else _key_batches([*excluded]):
                local = {EXCLUDED: storing.to_arrow(self.table, {key: excluded[key] for key in keys})}
                scope = QueryScope(step, local) if whole else self._scope_for_keys(keys, step, local)
                found = await self._match_by_query(joined, scope._replace(setbacks=matching), step)
                await self._change_rows(joined, found, step)
        if not update.where and len(step.rows) - before < len(excluded):
            await self._transaction.check_stale_reads(step)  # the row may just have been deleted
            key = next(key for key in excluded if key not in step.rows)
            raise SqlError("23505", f'the key "{key[:64]}" exists, but is not a row of "{self.table.name}"')

    # ---- UPDATE and DELETE ----

    async def update(self, update: Update, step: StatementStep) -> None:
        _refuse_returning(update)
        await self._change_rows(update, await self._match(update, step), step)

    async def _match(self, update: Update, step: StatementStep) -> Matching:
        self._assigned_column_positions(update)
        matching = await self._plan.matching(update, self._obstacle(step)).read(partial(self._match_by_key, step))
        if isinstance(matching, Setbacks):
            return await self._match_by_query(update, QueryScope(step, setbacks=matching), step)
        return matching

    def _assigned_column_positions(self, update: Update) -> list[int]:
        places = self._column_positions(list(update.assignments))
        if 0 in places:
            raise SqlError("0A000", "the column key cannot be changed", "insert a new row, and delete the old one")
        return places

    async def _match_by_key(self, step: StatementStep, plan: StatementPlan) -> Matching:
        assert plan.assignments is not None
        frame, search = self._bound.frame, cast(IndexSearch, plan.uses[0].finder.searches(None)[0])
        rows = search.filter_rows(frame, await self._read_rows(step, search.index_entry_keys(frame), {}))
        matching = self._assign(plan.assignments, rows, {})
        self._note_plan(plan, [search])
        return matching

    async def _match_conflicting_rows(
        self, step: StatementStep, excluded: dict[str, Texts], read: Rows, assignments: CompiledSetClause
    ) -> Matching:
        matching = self._assign(assignments, await self._read_rows(step, [*excluded], read), excluded)
        self._note_plan(StatementPlan(assignments=assignments), [])
        return matching

    async def _read_rows(self, step: StatementStep, keys: list[str], read: Rows) -> dict[str, Texts]:
        """The rows among these keys. `read` has those that the step has already read."""
        table, pending = self.table, self._transaction.uncommitted_rows(self.table)
        unread = [key for key in keys if key not in pending and key not in read]
        replies = await self._transaction.watch_and_read(step, unread, prefix_rows.build_read_commands(table, unread))
        read = read | prefix_rows.rows_from_replies(table, unread, replies)
        return {key: row for key in keys if (row := pending[key] if key in pending else read[key]) is not None}

    def _assign(self, assignments: CompiledSetClause, rows: dict[str, Texts], excluded: dict[str, Texts]) -> Matching:
        rows, new = assignments.apply(self._bound.frame, rows, excluded)
        return [*rows], [[row[at] for row in rows.values()] for at in range(len(self.table.columns))] + new

    async def _match_by_query(self, update: Update, scope: QueryScope, step: StatementStep) -> Matching:
        """The matching rows, whose keys are then marked."""
        needed = needed_columns(self.table, update)
        try:
            return await self._match_columns(update, needed, scope, step)
        except UnfitValue:
            used = self._columns_used(update)
            if used == needed or not self._transaction.is_one_statement:  # later statements would read whole rows
                raise
        keys, columns = await self._match_columns(update, used, scope, step)
        old, unread = dict(zip(used, columns, strict=False)), Texts([None] * len(keys))
        return keys, [old.get(name, unread) for name in needed] + columns[len(used) :]

    def _columns_used(self, update: Update) -> list[str]:
        """The columns whose old values decide what is written. An assigned member of a document is compared."""
        text = " ".join(map(str, [update.sources, update.where, *update.assignments.values()]))
        named = identifiers_in_text(text).union(update.assignments if self.table.kind == "json" else ())
        is_whole = uses_whole_table(text, update.alias)
        return [column.name for column in self.table.columns if is_whole or column.name.lower() in named]

    async def _match_columns(self, update: Update, read: list[str], scope: QueryScope, step: StatementStep) -> Matching:
        needed = [KEY, *read]
        found = await select_matches(lambda query: self._select(query, scope), self.table.name, update, needed)
        if found.num_rows > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        if found.column(0).null_count:
            hint = "use Redis commands for it, or add the condition key IS NOT NULL"
            raise SqlError("22021", "a matching row has a key that is not valid UTF-8", hint)
        keys, *columns = [found.column(0).to_pylist(), *map(storing.column_values_as_text, found.columns[1:])]
        for key in keys:
            self._check_row(key, None)
        await self._watch_matched_rows(
            step, needed, {row[0]: row for row in zip(keys, *columns[: len(needed) - 1], strict=True)}
        )
        return keys, columns

    async def _watch_matched_rows(
        self, step: StatementStep, names: list[str], seen: dict[str, tuple[str | None, ...]]
    ) -> None:
        """Watches the keys that a query found. Raises StaleRead if their rows have changed since."""
        pending = self._transaction.uncommitted_rows(self.table)
        keys = [key for key in seen if key not in pending and key.encode() not in step.taken]
        await self._transaction.watch_and_read(step, keys)
        query = f"SELECT {', '.join(map(quote_identifier, names))} FROM {quote_identifier(self.table.name)}"
        query += f" SEMI JOIN {quote_identifier(WANTED)} USING ({KEY})"
        for some in _key_batches(keys):
            found = await self._select(query, self._scope_for_keys(some, None, {WANTED: pa.table({KEY: some})}))
            if {*zip(*map(storing.column_values_as_text, found.columns), strict=True)} != {seen[key] for key in some}:
                raise StaleRead(self.table, keys)

    async def _change_rows(self, update: Update, matching: Matching, step: StatementStep) -> None:
        places, (keys, columns) = self._assigned_column_positions(update), matching
        if not places:
            step.rows = dict.fromkeys(keys)
            step.commands = [(b"DEL", key.encode()) for key in step.rows]
            return
        old, assigned = columns[: -len(places)], dict(zip(places, columns[-len(places) :], strict=True))
        new, cells = [*old], [list[Value]() for _ in keys]
        for place, given in assigned.items():
            if not _is_column(update.assignments[self._names[place]], update.alias, self._names[place]):
                new[place - 1] = await self._apply_assignments(place, keys, old[place - 1], given, cells)
        step.columns.update(places)
        await self._check_json_parent_paths(step, keys, cells)
        for key, values, *row in zip(keys, cells, *new, strict=True):
            self._check_row(key, row)
            if key not in step.rows:
                step.rows[key] = row
                step.commands += storing.build_write_commands(self.table, key, values, is_new=False)
            elif step.rows[key] != row:
                raise SqlError("21000", f'the row "{key[:64]}" matches several rows with different values')

    async def _apply_assignments(
        self, place: int, keys: list[str], old: Texts, given: Texts, cells: list[list[Value]]
    ) -> Texts:
        """Adds what is written to each row's cells, and returns the column's new values. A member of a document that
        gets the value it has is left alone, since its text does not tell its JSON type."""
        column, is_document = self.table.columns[place - 1], self.table.kind == "json"
        self._check_path_overlaps(place, keys)
        stays = [is_document and text is not None and text == before for text, before in zip(given, old, strict=True)]
        is_text = column.type == "VARCHAR"  # unchanged text is not validated
        texts = self._normalize_values(
            place, [None if same and is_text else text for same, text in zip(stays, given, strict=True)]
        )
        for values, same, text, paths in zip(cells, stays, texts, await self._stored_paths(column, keys), strict=True):
            values += [] if same else [(column, path, text) for path in paths]
        return [before if same else text for same, before, text in zip(stays, old, texts, strict=True)]

    async def _stored_paths(self, column: Column, keys: list[str]) -> list[list[str]]:
        """Where each row keeps a column. One that has two spellings is written under those that the row uses."""
        if not column.typed_path:
            return [[column.path]] * len(keys)
        both, pending = (column.typed_path, column.path), self._transaction.uncommitted_rows(self.table)
        probes = [storing.path_exists_command(self.table, key, path) for key in keys for path in both]
        replies = iter(await self._transaction.keys.call(probes))
        used = [[path for path in both if next(replies)] for _ in keys]
        return [
            [*{column.typed_path, *paths}] if key in pending or not paths else paths
            for key, paths in zip(keys, used, strict=True)
        ]

    def _check_path_overlaps(self, place: int, keys: list[str]) -> None:
        """Refuses to write a column that overlaps another one which the transaction has written in the same
        document."""
        table, transaction = self.table, self._transaction
        if table.kind != "json" or transaction.uncommitted_rows(table).keys().isdisjoint(keys):
            return
        column = table.columns[place - 1]
        for at, other in enumerate(table.columns, 1):
            if at != place and (table.number, at) in transaction.columns and documents.paths_overlap(column, other):
                message = f'column "{column.name}" overlaps "{other.name}", which this transaction has written'
                raise SqlError("0A000", message, "commit first")

    async def _check_json_parent_paths(self, step: StatementStep, keys: list[str], cells: list[list[Value]]) -> None:
        """Refuses a value whose PATH leads through something that it would replace."""
        if self.table.kind != "json":
            return
        probes = {
            (key, parent): column
            for key, values in zip(keys, cells, strict=True)
            for column, path, text in values
            if text is not None and key not in self._transaction.inserted
            for parent in documents.parent_paths(column, path)
        }
        replies = await self._transaction.keys.call([(b"JSON.TYPE", key.encode(), parent) for key, parent in probes])
        for ((key, parent), column), types in zip(probes.items(), replies, strict=True):
            if types and types[0] not in (b"object", b"null"):
                message = f'column "{column.name}" cannot be written: {parent.decode()} of "{key[:64]}" is no object'
                raise SqlError("22023", message, "change the document with JSON.SET first")


def column_positions(table: Table, known: list[str], names: Collection[str]) -> list[int]:
    if unknown := [name for name in names if name not in known]:
        raise SqlError("42703", f'column "{unknown[0]}" of relation "{table.name}" does not exist')
    return [known.index(name) for name in names]


def needed_columns(table: Table, update: Update) -> list[str]:
    """The columns of a matching row on which the write depends, besides its key."""
    text = f"{update.sources} {update.where}"
    needs_all = update.assignments or uses_whole_table(text, update.alias)
    named = table.column_names if needs_all else identifiers_in_text(text)
    return [column.name for column in table.columns if column.name.lower() in named]


async def select_matches(
    select: Callable[[str], Awaitable[pa.Table]], source: str, update: Update, needed: list[str]
) -> pa.Table:
    """The needed columns of the matching rows, and then the assigned values."""
    alias = quote_identifier(update.alias)
    picked = [f"{alias}.{quote_identifier(name)}" for name in needed]
    picked += [f"({one})" for one in update.assignments.values()]
    query = f"SELECT {', '.join(picked)} FROM {quote_identifier(source)} AS {alias}"
    found = await select(f"{query}{', ' * bool(update.sources)}{update.sources} WHERE ({update.where or 'true'})")
    if found.num_columns != len(picked):
        raise SqlError("42601", "each assignment needs exactly one value")
    return found


def _refuse_returning(statement: Insert | Update) -> None:
    if statement.returning:
        raise SqlError("0A000", "RETURNING is not supported for a table over a prefix", "read the rows with SELECT")


def _key_batches(keys: list[str]) -> Iterator[list[str]]:
    first = size = 0
    for at, key in enumerate(keys, 1):
        size += len(key)
        if size >= KEYS_BYTES or at == len(keys):
            yield keys[first:at]
            first, size = at, 0


def _token_texts(text: str) -> list[str]:
    return [one.text if one.kind == "string" else strip_quotes(one.text).lower() for one in tokens(text)]


def _is_column(expression: Expression, alias: str, name: str) -> bool:
    """Whether the expression is just this column. For duckdb, a word such as `user` is a column too."""
    if "SQLValueFunction" in expression.node:
        return str(expression).lower() == name
    parts = [part.lower() for part in postgres.name_parts(expression.node.get("ColumnRef", {}).get("fields", ()))]
    return parts in ([name], [alias, name])


def uses_whole_table(text: str, table: str) -> bool:
    """Whether expressions may use more of a table than single columns of the current row."""
    words, name = [*_token_texts(text), "", ""], table.lower()
    unqualifying = any(word == name and (words[at + 1] != "." or words[at + 2] == "*") for at, word in enumerate(words))
    return unqualifying or not {"columns", "query_table"}.isdisjoint(words)
