"""Computes the rows that INSERT, UPDATE and DELETE change in an owned table. Does I/O: it waits.

What its plan (plan/writes.py) can compute needs no query. Invariant: an old row is read from its key after the key
was marked, and has the values that a query's result was computed from.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import chain, compress
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.database import ANSWER_BYTES_MAX, NotInMemory
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.dml import ABSENT, DEFAULT, EXCLUDED, Expression, Insert, Update
from workers.engines.sql.parse.duckdb_writes import parse_write_with_duckdb
from workers.engines.sql.parse.postgres import find_nodes, parse
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.plan.by_index import evaluate_rows
from workers.engines.sql.plan.expressions import Compute
from workers.engines.sql.plan.index_keys import implies_condition, key_builder
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.plan.searches import IndexSearch, RangeSearch, Search
from workers.engines.sql.plan.statements import NO_SETBACKS, Setbacks, StatementPlan
from workers.engines.sql.plan.writes import A_GENERATED, CHECKS, VALUE_NOT_SIMPLE, WritePlan, first_served
from workers.engines.sql.read.owned_reads import CachingRowReader, stored_rows
from workers.engines.sql.rewrite.former_rules import computed_texts
from workers.engines.sql.run.execute import TARGET
from workers.engines.sql.schema.sequences import ColumnSequence
from workers.engines.sql.schema.table import ALWAYS, ROW_KEY, Check, Column, Index, Table
from workers.engines.sql.txn.fences import SchemaFenceCache
from workers.engines.sql.txn.transaction import (
    ROWS_MAX,
    TOO_LARGE,
    ForeignKeyChange,
    StaleRead,
    StatementStep,
    Transaction,
)
from workers.engines.sql.values import assignment, storing
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.write import constraints, per_row
from workers.engines.sql.write.constraints import RowChange, deletions, insertions
from workers.engines.sql.write.referential_actions import Children, run_actions
from workers.engines.sql.write.writes import (
    LOCKS_ROWS,
    NotePlan,
    QueryScope,
    Select,
    column_positions,
    needed_columns,
    select_matches,
    uses_whole_table,
)

# Internal names, too long for a table's name.
GIVEN, PROPOSED = (name.ljust(64, "_") for name in ("given rows", "proposed rows"))
CELLS_MAX = 1_000  # the most values that one query computes
SCANNED_BYTES = 8 << 20  # the size of the rows from the store that one query filters
SCANNED_KEYS = 256  # keys that are read at once
Cells = dict[int, dict[int, str | None]]  # given values, by the places of their columns and the numbers of their rows
Matches = tuple[dict[str, Texts], list[Texts]]  # the matching rows, and their assigned values by column


class PendingRows(NamedTuple):
    """The rows that a statement has selected. `changes` computes what it does to a range of them."""

    total: int
    changes: Callable[[CachingRowReader, range], Awaitable[list[RowChange]]]


class OwnedTableWriter:
    """Computes the step of one statement. It may be asked again after a conflict. Methods raise SqlError."""

    def __init__(
        self,
        transaction: Transaction,
        fences: SchemaFenceCache,
        table: Table,
        select: Select,
        bound: BoundPlan,
        scan: Callable[[str], AsyncIterator[list[bytes]]],
        references_to_enforce: Callable[[list[ForeignKeyChange]], Awaitable[list[ForeignKeyChange]]],
        note_plan: NotePlan,
    ) -> None:
        self._note_plan = note_plan
        self._references_to_enforce = references_to_enforce
        self.table, self._transaction, self._fences, self._select = table, transaction, fences, select
        self.children: Children | None = None  # provides writers for cascades; None makes all foreign keys NO ACTION
        self._dialect, self._bound, self._scan = bound.dialect, bound, scan
        self._plan = WritePlan(table, bound)
        self._names = table.column_names
        self._column_positions = partial(column_positions, table, self._names)

    def _reader(self, step: StatementStep) -> CachingRowReader:
        return CachingRowReader(self._transaction, self._fences, step)

    def _normalize_values(self, place: int, given: Texts) -> Texts:
        return storing.normalize_values(given, self.table, self.table.columns[place], self._dialect)

    def _assigned_texts(self, update: Update, values: Sequence[pa.ChunkedArray]) -> list[Texts]:
        columns = (self.table.columns[place] for place in self._column_positions(update.assignments))
        return [*map(storing.assigned_texts, values, columns)]

    def _to_arrow(self, rows: Sequence[Texts]) -> pa.Table:
        """Converts stored rows to an Arrow table."""
        return storing.to_arrow(self.table, {str(at): row for at, row in enumerate(rows)}).drop_columns(ROW_KEY)

    def _expression_scope(
        self, text: str, step: StatementStep, local: dict[str, pa.Table], setbacks: Setbacks
    ) -> QueryScope:
        """Returns the scope for expressions over local rows, whose alias may be the table's name."""
        without = "" if uses_whole_table(text, self.table.name) else self.table.name
        return QueryScope(step, local, without=without, setbacks=setbacks)

    async def stage_changes(self, reader: CachingRowReader, changes: list[RowChange]) -> list[ForeignKeyChange]:
        """Adds the changes to the reader's step. Returns the references whose actions and checks must follow."""
        references = await constraints.stage_row_changes(reader, changes)
        return references and await self._references_to_enforce(references)

    async def _finish_statement(
        self, reader: CachingRowReader, changes: list[RowChange], alias: str, returning: Expression
    ) -> None:
        step = reader.step
        if references := await self.stage_changes(reader, changes):
            if self.children and any(one.action for one in references):
                reader, references = await run_actions(reader, references, self.children)
            step.references = [one for one in references if self._transaction.is_check_deferred(one)]
            await constraints.check_foreign_keys(
                reader, [one for one in references if not self._transaction.is_check_deferred(one)]
            )
        step.count = len(changes)
        if returning:
            step.result = await self.compute_returning(changes, alias, returning, step)

    async def compute_returning(
        self, changes: list[RowChange], alias: str, returning: Expression, step: StatementStep
    ) -> pa.Table:
        rows = [row for _, old, new in changes if (row := old if new is None else new) is not None]
        clause = self._plan.returning(returning, alias)
        planned = clause.run(lambda output: output.result(self._bound.frame, [("", row) for row in rows]))
        if not isinstance(planned, Setbacks):
            return planned
        typed, text = self._to_arrow(rows), str(returning)
        source = f"{quote_identifier(GIVEN)} AS {quote_identifier(alias)}"
        column = f"{quote_identifier(alias)}.{quote_identifier(typed.column_names[0])}"
        scope = self._expression_scope(text, step, {GIVEN: typed}, planned)
        found = await per_row.evaluate_per_row(self._select, "RETURNING", text, scope, source, column)
        if found.num_rows != len(rows):
            raise SqlError("0A000", "set-returning functions are not allowed in RETURNING")
        if clause.compiled is not None:
            clause.compiled.schema = found.schema
        return found

    async def _compute_generated_columns(self, rows: list[Texts]) -> None:
        for place, column in enumerate(self.table.columns):
            if column.expression and rows:
                for row, text in zip(
                    rows, self._normalize_values(place, await self._generate(column, rows)), strict=True
                ):
                    row[place] = text

    def _evaluate(self, compute: Compute, rows: list[Texts]) -> list[Any]:
        return evaluate_rows(compute, self._bound.frame, [("", row) for row in rows], len(self.table.columns))

    async def _generate(self, column: Column, rows: list[Texts]) -> Texts:
        texts = self._plan.generated(column).run(partial(self._evaluate, rows=rows))
        if not isinstance(texts, Setbacks):
            return texts
        keyed = {str(at): row for at, row in enumerate(rows)}
        values = await evaluate_stored(self._select, self.table, "GENERATED", column.expression, column.rules, keyed)
        return computed_texts(values, column)

    async def _check_row_constraints(self, rows: list[Texts]) -> None:
        """Enforces NOT NULL and CHECK constraints."""
        table = self.table
        constraints.check_not_null(table, rows)
        if not (rows and table.checks):
            return
        for check in await self._failed_check_constraints(rows):
            message = f'new row for relation "{table.name}" violates check constraint "{check.name}"'
            raise constraints.violation_error("23514", message, table, constraint=check.name)

    async def _failed_check_constraints(self, rows: list[Texts]) -> list[Check]:
        """The checks that are false for a row."""
        table = self.table
        failed = self._plan.checks().run(lambda checks: [False in self._evaluate(check, rows) for check in checks])
        if not isinstance(failed, Setbacks):
            return [*compress(table.checks, failed)]
        return await failed_checks(self._select, table, table.checks, self._to_arrow(rows))

    async def default_values(self, column: Column, count: int) -> Texts:
        """Computes `count` default values for a column, which are not yet normalized."""
        if column.generated and count:
            return [*map(str, await self._transaction.next_sequence_values(ColumnSequence(self.table, column), count))]
        texts = self._plan.default(column).run(lambda compute: [compute(self._bound.frame) for _ in range(count)])
        if not isinstance(texts, Setbacks):
            return texts
        query = f"SELECT ({column.default}) FROM range({count})"
        found = await self._select(query, QueryScope(is_definition=True, rules=column.rules, setbacks=texts))
        return computed_texts(found.column(0), column)

    async def find_rows(self, write: Insert | Update, step: StatementStep) -> None:
        """Does the reads with which the write begins."""
        await (
            self.rows_to_insert(write, step) if isinstance(write, Insert) else self._match(self._reader(step), write)
        )

    def later_queries(self, write: Insert | Update, step: StatementStep) -> Iterator[StatementPlan]:
        return self._plan.later_queries(write)

    # ---- INSERT ----

    async def insert(self, insert: Insert, step: StatementStep) -> None:
        pending, reader = await self.rows_to_insert(insert, step), self._reader(step)
        if pending.total > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        changes = await pending.changes(reader, range(pending.total))
        await self._finish_statement(reader, changes, insert.alias, insert.returning)

    async def rows_to_insert(self, insert: Insert, step: StatementStep) -> PendingRows:
        places, cells, queried = self._column_positions(insert.columns or self._names), Cells(), {}
        planned = self._planned_query_cells(places, insert) if insert.query else None
        if isinstance(planned, dict):
            count, cells = len(planned[places[0]]), planned
        elif planned is not None:
            found = await self._select(insert.query, QueryScope(step, setbacks=planned))
            _check_value_count(found.num_columns, len(places), bool(insert.columns))
            count, queried = found.num_rows, dict(zip(places, found.columns, strict=False))
        else:
            _check_value_count(len(insert.values[0]), len(places), bool(insert.columns))
            count, cells = len(insert.values), await self._evaluate_values(places, insert.values, step)
        for column in (self.table.columns[place] for place in (*cells, *queried)):
            if column.expression:
                raise SqlError("428C9", f'cannot insert a non-DEFAULT value into generated column "{column.name}"')
            if column.generated == ALWAYS and not insert.overrides:
                message = f'cannot insert a non-DEFAULT value into column "{column.name}"'
                raise SqlError("428C9", message, "it is GENERATED ALWAYS: use OVERRIDING SYSTEM VALUE")
        arbiters = self._on_conflict_indexes(insert)

        async def changes(reader: CachingRowReader, part: range) -> list[RowChange]:
            whole = {
                place: storing.assigned_texts(values[part.start : part.stop], self.table.columns[place])
                for place, values in queried.items()
            }
            rows = await self._build_new_rows(whole, cells, part)
            return await self._resolve_conflicts(reader, insert, arbiters, rows)

        return PendingRows(count, changes)

    async def insert_values(self, names: list[str], values: list[Texts], _: None, step: StatementStep) -> None:
        """Inserts a batch of COPY, whose values are given by column."""
        pending, reader = self.rows_to_copy(names, values), self._reader(step)
        await self._finish_statement(reader, await pending.changes(reader, range(pending.total)), "", ABSENT)

    def rows_to_copy(self, names: list[str], values: list[Texts]) -> PendingRows:
        copied = dict(zip(self._column_positions(names or self._names), values, strict=False))
        for column in (self.table.columns[place] for place in copied if self.table.columns[place].expression):
            raise SqlError("42P10", f'column "{column.name}" is a generated column', "COPY cannot write it")

        async def changes(_: CachingRowReader, part: range) -> list[RowChange]:
            whole = {place: texts[part.start : part.stop] for place, texts in copied.items()}
            return insertions(await self._build_new_rows(whole, {}, part))

        return PendingRows(len(values[0]), changes)

    def _planned_query_cells(self, places: list[int], insert: Insert) -> Cells | Setbacks:
        def cells(computes: list[list[Compute]]) -> Cells:
            rows = sorted(([compute(self._bound.frame) for compute in row] for row in computes), key=lambda row: row[0])
            return {place: {at: row[n] for at, row in enumerate(rows)} for n, place in enumerate(places, 1)}

        return self._plan.query(insert.query_tree, [self.table.columns[place] for place in places]).run(cells)

    async def _evaluate_values(self, places: list[int], values: list[list[Expression]], step: StatementStep) -> Cells:
        cells, computed = Cells(), list[tuple[int, int, str]]()
        planned = self._plan.cells(values, [self.table.columns[place] for place in places])
        for number, row in enumerate(values):
            for place, given, cell in zip(places, row, planned[number], strict=False):
                if given is DEFAULT:
                    continue
                assignment.check_constant_assignable(given.node, self.table.columns[place])
                if isinstance(cell, Setbacks):
                    computed.append((place, number, str(given)))
                else:
                    cells.setdefault(place, {})[number] = cell
        for some in (computed[at : at + CELLS_MAX] for at in range(0, len(computed), CELLS_MAX)):
            expressions = ", ".join(f"({text})" for _, _, text in some)
            scope = QueryScope(step, setbacks=VALUE_NOT_SIMPLE)
            found = await per_row.evaluate_per_row(self._select, "VALUES", expressions, scope)
            if found.shape != (1, len(some)):
                raise SqlError("0A000", "each expression in VALUES must give exactly one value")
            for (place, number, _), value in zip(some, found.columns, strict=True):
                cells.setdefault(place, {})[number] = storing.assigned_texts(value, self.table.columns[place])[0]
        return cells

    async def _build_new_rows(self, whole: dict[int, Texts], cells: Cells, part: range) -> list[Texts]:
        """`whole` has the columns that are given for all rows of the part. Other values are cells or defaults."""
        columns: list[Texts] = []
        for place, column in enumerate(self.table.columns):
            if (texts := whole.get(place)) is None:
                by_row = cells.get(place, {})
                texts = [by_row[at] for at in part if at in by_row]
                if len(texts) < len(part):
                    defaults = iter(await self.default_values(column, len(part) - len(texts)))
                    texts = [by_row[at] if at in by_row else next(defaults) for at in part]
            columns.append(self._normalize_values(place, texts))
        rows: list[Texts] = [*map(list, zip(*columns, strict=True))]
        await self._compute_generated_columns(rows)
        await self._check_row_constraints(rows)
        return rows

    def _on_conflict_indexes(self, insert: Insert) -> list[Index]:
        """The indexes whose conflicts ON CONFLICT handles."""
        if insert.on_conflict is None:
            return []
        unique = [index for index in self.table.indexes if index.is_unique and index.is_ready]
        if insert.conflict_constraint:
            found = [one for one in unique if one.name.lower() == insert.conflict_constraint]
            if not found:
                message = f'constraint "{insert.conflict_constraint}" for table "{self.table.name}" does not exist'
                raise SqlError("42704", message)
            return found
        if not insert.conflict_columns:
            if insert.on_conflict.assignments:
                raise SqlError("42601", "ON CONFLICT DO UPDATE requires columns or the name of a constraint")
            return unique

        def parts(names: list[str], lowered: list[int]) -> set[tuple[int, bool]]:
            return {(place, at in lowered) for at, place in enumerate(self._column_positions([*map(str.lower, names)]))}

        wanted = parts(insert.conflict_columns, insert.conflict_lowered)
        if found := [
            one
            for one in unique
            if parts(one.columns, one.lowered) == wanted and implies_condition(insert.conflict_where, one)
        ]:
            return found
        raise SqlError("42P10", "there is no unique constraint matching the ON CONFLICT specification")

    async def _resolve_conflicts(
        self, reader: CachingRowReader, insert: Insert, arbiters: list[Index], rows: list[Texts]
    ) -> list[RowChange]:
        """Applies ON CONFLICT, and returns the changes in the order of the proposed rows."""
        if (update := insert.on_conflict) is None:
            return insertions(rows)
        projections = [key_builder(self.table, index) for index in arbiters]
        entries = [[entry for one in projections if (entry := one.key(row))] for row in rows]
        await reader.load_rows_and_entries(entries=[entry for some in entries for entry in some])
        changes, claimed, met = dict[int, RowChange](), set[str](), dict[str, int]()
        for number, (row, own) in enumerate(zip(rows, entries, strict=True)):
            holder = _conflicting_row(reader, own)
            if holder is None and claimed.isdisjoint(own):
                claimed.update(own)
                changes[number] = RowChange("", None, row)
            elif update.assignments and (holder is None or holder in met):
                raise SqlError("21000", "ON CONFLICT DO UPDATE command cannot affect row a second time")
            elif update.assignments and holder is not None:
                met[holder] = number
            else:
                reader.step.dependencies.has_skipped_row = True
        if met:
            updates = await self._update_conflicting_rows(
                reader, update, arbiters, {key: rows[at] for key, at in met.items()}
            )
            changes |= {met[change.key]: change for change in updates}
        return [changes[number] for number in sorted(changes)]

    async def _update_conflicting_rows(
        self, reader: CachingRowReader, update: Update, arbiters: list[Index], proposed: dict[str, Texts]
    ) -> list[RowChange]:
        await reader.load_rows_and_entries(rows=proposed)
        reader.step.lock_conflicting_rows(proposed)
        builders = [key_builder(self.table, index) for index in arbiters]
        old = {
            key: row
            for key in proposed
            if (row := reader.row(key))
            and any((entry := one.key(row)) and entry == one.key(proposed[key]) for one in builders)
        }
        if len(old) < len(proposed):
            await reader.check_stale_reads()
            raise SqlError("XX002", f'index "{arbiters[0].name}" does not match its table', "run REINDEX TABLE")
        self._column_positions(update.assignments)
        planned = self._plan.upsert(update).run(lambda assignments: assignments.apply(self._bound.frame, old, proposed))
        if not isinstance(planned, Setbacks):
            return await self._apply_assignments(update, *planned)
        alias, key = quote_identifier(update.alias), quote_identifier(ROW_KEY)
        picked = ", ".join(f"({one})" for one in update.assignments.values())
        query = f"SELECT {alias}.{key}, {picked} FROM {quote_identifier(GIVEN)} AS {alias}"
        query += f" JOIN {quote_identifier(PROPOSED)} AS {EXCLUDED}"
        query += f" ON {alias}.{key} = {EXCLUDED}.{key} WHERE ({update.where or 'true'})"
        local = {GIVEN: storing.to_arrow(self.table, old), PROPOSED: storing.to_arrow(self.table, proposed)}
        scope = self._expression_scope(f"{picked} {update.where}", reader.step, local, planned)
        found = await self._select(query, scope)
        values = self._assigned_texts(update, found.columns[1:])
        return await self._apply_assignments(update, {key: old[key] for key in found.column(0).to_pylist()}, values)

    # ---- UPDATE and DELETE ----

    async def update(self, update: Update, step: StatementStep) -> None:
        if update.sources and _has_bare_star(update.returning):
            raise SqlError("0A000", "RETURNING cannot give the columns of other tables", f"write {update.alias}.*")
        reader = self._reader(step)
        old, values = await self._match(reader, update)
        await self._finish_statement(
            reader, await self._apply_assignments(update, old, values), update.alias, update.returning
        )

    async def truncate(self, sequences: list[str], step: StatementStep) -> None:
        """Deletes all rows. References are checked at the commit, when the tables that refer to this one were emptied
        too. By then both may have new rows with the old values, which RESTRICT does not forbid."""
        reader, name = self._reader(step), self.table.name.lower()
        old, _ = await self._match_by_query(reader, Update(name, name, {}), NO_SETBACKS)
        references = await self.stage_changes(reader, deletions(old))
        step.references = [one._replace(restricts=False) for one in references]
        step.sequences = dict.fromkeys(sequences, 0)
        for key in sequences:
            await reader.watch_table_definition(key)
            step.commands.append((b"DEL", key.encode()))

    async def delete_keys(self, reader: CachingRowReader, keys: list[str]) -> None:
        await self._finish_statement(reader, deletions(await reader.existing_rows(keys)), "", ABSENT)

    async def _match(self, reader: CachingRowReader, update: Update) -> Matches:
        for place, value in zip(self._column_positions(update.assignments), update.assignments.values(), strict=True):
            assignment.check_constant_assignable(value.node, self.table.columns[place])
        clause = self._plan.matching(update, LOCKS_ROWS if reader.step.locks else "")
        matches = await clause.read(partial(self._match_by_index, reader, update))
        return await self._match_by_query(reader, update, matches) if isinstance(matches, Setbacks) else matches

    async def _match_by_index(self, reader: CachingRowReader, update: Update, plan: StatementPlan) -> Matches:
        assert plan.assignments is not None
        frame = self._bound.frame

        async def read(search: Search) -> dict[str, Texts]:
            if isinstance(search, RangeSearch):
                return await reader.rows_in_ranges(search, search.ranges(frame))
            keys = search.index_entry_keys(frame)
            if search.names_rows:
                await self._lock_named_rows(reader.step, update, search, keys)
            return await reader.rows_by_index(search, keys)

        search, rows = await first_served(plan, read)
        matches = plan.assignments.apply(frame, search.filter_rows(frame, rows), {})
        self._note_plan(plan, [search])
        return matches

    async def _lock_named_rows(self, step: StatementStep, update: Update, search: IndexSearch, keys: list[str]) -> None:
        if strength := constraints.only_lock_of_change(self.table, update.assignments):
            pending = self._transaction.uncommitted_rows(self.table)
            committed = [key for key in keys if key not in pending]
            is_sure = search.filter is None and not self.table.checks  # a violation is reported without a wait
            await self._transaction.lock_before_reads(step, dict.fromkeys(keys, strength), committed, is_sure)

    async def _stored_row_batches(self) -> AsyncIterator[dict[str, Texts]]:
        """All rows as the transaction sees them, from the store."""
        pending, size = self._transaction.uncommitted_rows(self.table), 0
        batch = {key: row for key, row in pending.items() if row is not None}
        async for found in self._scan(self.table.prefix):
            keys = [key for key in map(bytes.decode, found) if key not in pending]
            for at in range(0, len(keys), SCANNED_KEYS):
                rows = await stored_rows(self._transaction.keys, self.table, keys[at : at + SCANNED_KEYS])
                batch |= rows
                size += sum(map(sys.getsizeof, chain(rows, *rows.values())))
                if size >= SCANNED_BYTES:
                    yield batch
                    batch, size = {}, 0
        yield batch

    async def _query_matching_rows(self, update: Update, scope: QueryScope, query: str) -> pa.Table:
        """Runs the query for the matching rows. If the table is not in memory, the query filters batches from the
        store. They are no snapshot, so the statement must depend on each row alone."""
        try:
            return await self._select(query, scope)
        except NotInMemory:
            trees = [one.node for one in (update.where, *update.assignments.values()) if one]
            if update.sources or self._transaction.is_isolated or not all(trees) or find_nodes(trees, "SubLink"):
                raise
        parts: list[pa.Table] = []
        async for rows in self._stored_row_batches():
            local = {TARGET: storing.to_arrow(self.table, rows)}
            parts.append(await self._select(query, QueryScope(None, local, without=self.table.name, is_batch=True)))
            if sum(part.num_rows for part in parts) > ROWS_MAX or sum(part.nbytes for part in parts) > ANSWER_BYTES_MAX:
                raise SqlError(*TOO_LARGE)
        return pa.concat_tables(parts)

    async def _select_matches(
        self, update: Update, needed: list[str], step: StatementStep, setbacks: Setbacks
    ) -> pa.Table:
        """The needed columns of the matching rows, of which the first is the key, and then the assigned values."""
        scope = QueryScope(step, target=self.table, setbacks=setbacks)
        found = await select_matches(partial(self._query_matching_rows, update, scope), TARGET, update, needed)
        keys = found.column(0)
        return found.take(pc.index_in(keys.unique(), keys))  # a row that a join repeats is changed once

    async def rows_to_update(self, update: Update, step: StatementStep) -> PendingRows:
        """The rows of an UPDATE or DELETE in a table that no other session can write."""
        found = await self._select_matches(update, [ROW_KEY], step, NO_SETBACKS)

        async def changes(reader: CachingRowReader, part: range) -> list[RowChange]:
            first, *values = found[part.start : part.stop].columns
            old = await reader.existing_rows(keys := first.to_pylist())
            if len(old) < len(keys):  # nodes of 0.10.0 flush rows in spite of locks
                raise StaleRead
            return await self._apply_assignments(update, old, self._assigned_texts(update, values))

        return PendingRows(found.num_rows, changes)

    async def _match_by_query(self, reader: CachingRowReader, update: Update, setbacks: Setbacks) -> Matches:
        table, needed = self.table, [ROW_KEY, *needed_columns(self.table, update)]
        found = await self._select_matches(update, needed, reader.step, setbacks)
        if found.num_rows > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        keys = found.column(0).to_pylist()
        old = await reader.existing_rows(keys)
        current = storing.to_arrow(table, old).select(needed)
        for seen, stored in zip(found.columns, current.columns, strict=False):
            if not _columns_equal(seen, stored):
                raise StaleRead(table, keys)
        return old, self._assigned_texts(update, found.columns[len(needed) :])

    async def _apply_assignments(self, update: Update, old: dict[str, Texts], values: list[Texts]) -> list[RowChange]:
        """Returns the changes of an UPDATE or DELETE. `values` has the assigned values by column."""
        if not update.assignments:
            return deletions(old)
        by_place: dict[int, Texts] = {}
        for name, place, given in zip(
            update.assignments, self._column_positions(update.assignments), values, strict=True
        ):
            column = self.table.columns[place]
            if update.assignments[name] is DEFAULT:
                given = await self.default_values(column, len(old))
            elif column.generated == ALWAYS or column.expression:
                raise SqlError("428C9", f'column "{column.name}" can only be updated to DEFAULT')
            by_place[place] = given
        return await self.assign_values(old, by_place)

    async def assign_values(self, old: dict[str, Texts], values: dict[int, Texts]) -> list[RowChange]:
        """Assigns values, given by column position, to the rows, and checks the new rows."""
        new = [[*row] for row in old.values()]
        for place, given in values.items():
            for row, text in zip(new, self._normalize_values(place, given), strict=True):
                row[place] = text
        await self._compute_generated_columns(new)
        await self._check_row_constraints(new)
        return [RowChange(key, before, row) for (key, before), row in zip(old.items(), new, strict=True)]


def _conflicting_row(reader: CachingRowReader, entries: list[str]) -> str | None:
    """The key of the row that has the first taken one of these unique values."""
    for entry in entries:
        reader.depend_on_unique_value(entry)
        if holders := reader.row_keys_in_index_entry(entry):
            return min(holders)
    return None


def _has_bare_star(returning: Expression) -> bool:
    if returning.node == {}:  # only duckdb can parse it
        items = parse_write_with_duckdb(parse(f"DELETE FROM t RETURNING {returning}"))["returning_list"]
        return any(item["class"] == "STAR" and not item["relation_name"] for item in items)
    values = (item["ResTarget"]["val"] for item in returning.node or ())
    return any(value.get("ColumnRef", {}).get("fields") == [{"A_Star": {}}] for value in values)


async def evaluate_stored(
    select: Select, table: Table, clause: str, expression: str, rules: int, rows: dict[str, Texts]
) -> pa.ChunkedArray:
    """Has duckdb compute an expression of a definition for each row. Raises SqlError."""
    local = {GIVEN: storing.to_arrow(table, rows)}
    scope = QueryScope(None, local, without=table.name, is_definition=True, rules=rules, setbacks=A_GENERATED)
    source = f"{quote_identifier(GIVEN)} AS {quote_identifier(table.name)}"
    found = await per_row.evaluate_per_row(select, clause, f"({expression})", scope, source, quote_identifier(ROW_KEY))
    if found.shape != (len(rows), 1):
        raise SqlError("0A000", "the expression must give exactly one value for each row")
    return found.column(0)


async def failed_checks(select: Select, table: Table, checks: list[Check], rows: pa.Table) -> list[Check]:
    """Has duckdb find the checks that are false for one of the rows. Raises SqlError."""
    failed = set[Check]()
    for rules in {check.rules for check in checks}:
        alike = [check for check in checks if check.rules == rules]
        counts = ", ".join(f"count(*) FILTER (WHERE NOT ({check.expression}))" for check in alike)
        query = f"SELECT {counts} FROM {quote_identifier(GIVEN)} AS {quote_identifier(table.name)}"
        scope = QueryScope(None, {GIVEN: rows}, without=table.name, is_definition=True, rules=rules, setbacks=CHECKS)
        failed.update(compress(alike, (count[0].as_py() for count in (await select(query, scope)).columns)))
    return [check for check in checks if check in failed]


def _columns_equal(seen: pa.ChunkedArray, stored: pa.ChunkedArray) -> bool:
    """Whether a column that a query returned equals the one that was read from the store."""
    element = seen.type.value_type if pa.types.is_list(seen.type) else seen.type
    in_utc = seen.cast(stored.type) if pa.types.is_timestamp(element) else seen
    return storing.column_values_as_text(in_utc) == storing.column_values_as_text(stored)


def _check_value_count(values: int, columns: int, are_listed: bool) -> None:
    if values > columns or (are_listed and values < columns):
        raise SqlError("42601", f"INSERT has {values} values for {columns} columns")
