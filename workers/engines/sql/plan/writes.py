"""The plan of a write: which of its clauses are compiled, and why duckdb computes the others. Pure.

Writers and EXPLAIN take their clauses from here. A compiled clause can still meet a value that only duckdb can compute.
It then gives `Setbacks` for the writer's query in place of a result, as one that is not compiled does at once.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from workers.engines.sql.parse.dml import DEFAULT, Expression, Insert, Update
from workers.engines.sql.parse.postgres import Tree
from workers.engines.sql.plan.by_index import CompiledSetClause, OutputList, inserted_values, selected_values
from workers.engines.sql.plan.expressions import Compiler, Compute
from workers.engines.sql.plan.finders import RowFinder, Source
from workers.engines.sql.plan.narrowing import PlannedUse
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.plan.searches import Search
from workers.engines.sql.plan.statements import INDEXES_OFF, NO_SETBACKS, Setbacks, StatementPlan
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.values.scalars import UnsupportedByPlan

Cell = str | None | Setbacks  # a value of VALUES
VALUE_NOT_SIMPLE = Setbacks("a value of VALUES is not simple")


@dataclass(slots=True)
class Clause[T]:
    """A part of a write."""

    compiled: T | None
    setbacks: Setbacks  # for the query that computes it otherwise

    def run[R](self, compute: Callable[[T], R]) -> R | Setbacks:
        if self.compiled is None:
            return self.setbacks
        try:
            return compute(self.compiled)
        except UnsupportedByPlan:
            return self.setbacks

    async def read[R](self, read: Callable[[T], Awaitable[R]]) -> R | Setbacks:
        """Like `run`, for a clause that reads rows."""
        if self.compiled is None:
            return self.setbacks
        try:
            return await read(self.compiled)
        except UnsupportedByPlan as error:
            return self.setbacks.after(error, was_compiled=True)


RETURNING, CHECKS, UPSERT, QUERY = (
    Setbacks(f"{title} is not simple") for title in ("RETURNING", "a check", "ON CONFLICT", "the query")
)
A_DEFAULT, A_GENERATED = Setbacks("a default is not simple"), Setbacks("a generated column is not simple")


class WritePlan:
    """The clauses of one statement's writes to one table. Each is compiled when it is first needed."""

    def __init__(self, table: Table, bound: BoundPlan) -> None:
        self._table, self._bound = table, bound

    def _clause[T](
        self, name: Hashable, otherwise: Setbacks, build: Callable[[Compiler], T], alias: str = ""
    ) -> Clause[T]:
        try:
            return Clause(self._bound.compiled_clause(self._table, name, build, alias, name == "SET"), otherwise)
        except UnsupportedByPlan:
            return Clause(None, otherwise)

    def matching(self, update: Update, obstacle: str) -> Clause[StatementPlan]:
        """WHERE and SET of an UPDATE or DELETE. `obstacle` is what the transaction has against compiling them."""

        def build(compiler: Compiler) -> StatementPlan:
            source = Source(update.table, update.alias)
            finder = RowFinder(update.where.node, [source], {update.alias: self._table}, compiler)
            return StatementPlan([PlannedUse(finder)], assignments=CompiledSetClause(update, False, compiler))

        if obstacle or update.sources or not self._bound.uses_indexes:
            return Clause(None, Setbacks(obstacle or ("it has further tables" if update.sources else INDEXES_OFF)))
        return self._clause("UPDATE", NO_SETBACKS, build, update.alias)

    def upsert(self, update: Update, obstacle: str = "") -> Clause[CompiledSetClause]:
        if obstacle:
            return Clause(None, Setbacks(obstacle))
        return self._clause("SET", UPSERT, partial(CompiledSetClause, update, True), update.alias)

    def returning(self, returning: Expression, alias: str) -> Clause[OutputList]:
        return self._clause("RETURNING", RETURNING, partial(OutputList, returning.node), alias)

    def query(self, query: Tree, columns: list[Column]) -> Clause[list[list[Compute]]]:
        """The query of an INSERT. Each row begins with its sort key."""
        return self._clause("QUERY", QUERY, partial(selected_values, query, columns))

    def default(self, column: Column) -> Clause[Compute]:
        return self._clause(("DEFAULT", column.name), A_DEFAULT, partial(_compile, column.default or "NULL", column))

    def generated(self, column: Column) -> Clause[Compute]:
        build = partial(_compile, column.expression, column)
        return self._clause(("GENERATED", column.name), A_GENERATED, build, self._table.name.lower())

    def checks(self) -> Clause[list[Compute]]:
        def build(compiler: Compiler) -> list[Compute]:
            return [compiler.compile_condition(Expression.of_text(one.expression).node) for one in self._table.checks]

        return self._clause("CHECK", CHECKS, build, self._table.name.lower())

    def cells(self, rows: list[list[Expression]], columns: list[Column]) -> list[list[Cell]]:
        """Computes VALUES. The cell of a DEFAULT means nothing."""
        frame = self._bound.frame

        def cell(compute: Compute) -> Cell:
            try:
                value: str | None = compute(frame)
            except UnsupportedByPlan:
                return VALUE_NOT_SIMPLE
            return value

        computes = self._clause("VALUES", VALUE_NOT_SIMPLE, partial(inserted_values, rows, columns)).compiled
        if computes is None:
            return [[VALUE_NOT_SIMPLE] * len(row) for row in rows]
        return [[*map(cell, row)] for row in computes]

    def later_queries(self, write: Insert | Update, obstacle: str = "") -> Iterator[StatementPlan]:
        """The plans of the clauses that need duckdb once the write has found its rows."""
        update = write.on_conflict if isinstance(write, Insert) else write
        assigned = update.assignments if update else {}
        defaulted = {name for name, value in assigned.items() if value is DEFAULT}
        clauses: list[Clause[Any]] = []
        if isinstance(write, Insert):
            defaulted |= self._omitted_columns(write)
            clauses += [self.upsert(update, obstacle)] if update and assigned else []
        if self._table.is_owned and (isinstance(write, Insert) or assigned):
            columns = self._table.columns
            clauses += [self.default(one) for one in columns if one.name.lower() in defaulted and not one.generated]
            clauses += [self.generated(one) for one in columns if one.expression]
            clauses.append(self.checks())
        if self._table.is_owned and write.returning:
            clauses.append(self.returning(write.returning, write.alias))
        return (StatementPlan(reason=one.setbacks.reason) for one in clauses if one.compiled is None)

    def _omitted_columns(self, insert: Insert) -> set[str]:
        """Those that get their default in some row. A query is taken to fill all columns that it could."""
        listed = insert.columns or self._table.column_names
        by_column = zip(listed, zip(*insert.values, strict=False), strict=False)
        filled = listed if insert.query else [name for name, values in by_column if DEFAULT not in values]
        return {*self._table.column_names} - {*filled}


async def first_served[R](plan: StatementPlan, read: Callable[[Search], Awaitable[R]]) -> tuple[Search, R]:
    """Reads by the best search of a write that can deliver all rows. Raises UnsupportedByPlan."""
    failure = UnsupportedByPlan()
    for search in plan.uses[0].finder.searches(None):
        try:
            return search, await read(search)
        except UnsupportedByPlan as error:
            failure = error
    raise failure


def _compile(expression: str, column: Column, compiler: Compiler) -> Compute:
    return compiler.compile_assignment(Expression.of_text(expression).node, column)
