"""Queries that find their rows by indexes or by `key`, and run without duckdb. Pure.

Constructors and methods raise UnsupportedByPlan.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa

from workers.engines.sql.locks.clauses import SKIP, WAIT
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.dml import PLAIN_QUERY
from workers.engines.sql.parse.postgres import Statement, Tree
from workers.engines.sql.plan.aggregates import GROUPING_CLAUSES, Grouping, is_grouped
from workers.engines.sql.plan.by_index import OutputList, Row
from workers.engines.sql.plan.expressions import KEY_PLACE, Compiler, EvaluationInputs
from workers.engines.sql.plan.finders import (
    Lookup,
    RowFinder,
    Source,
    Window,
    connected_orders,
    extreme_as_query,
    join_orders,
    promise,
    sources_of,
)
from workers.engines.sql.plan.searches import Order, Search
from workers.engines.sql.schema.table import Direction, Table
from workers.engines.sql.values.ordered_keys import INVALID_TEXT, comparable_values, has_encoded_order
from workers.engines.sql.values.scalars import UnsupportedByPlan, parser_for_column
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.values.text_rows import StoredRow

UNSORTED_CLAUSES = PLAIN_QUERY | {"targetList", "fromClause", "whereClause"}
QUERY_CLAUSES = UNSORTED_CLAUSES | {"sortClause", "limitCount", "limitOffset"}


@cached_on_argument
def queried_tables(statement: Statement) -> tuple[list[Source], frozenset[str]]:
    """The tables of a query that may be a PlannedSelect, and their names. With a locking clause, it has only one."""
    match statement.tree:
        case {"SelectStmt": {"fromClause": [item], "targetList": _} as query}:
            locks = "lockingClause" in query
            clauses = QUERY_CLAUSES ^ {"lockingClause", "limitOffset"} if locks else QUERY_CLAUSES | GROUPING_CLAUSES
            if query.keys() <= clauses and not (locks and "JoinExpr" in item):
                return (sources := sources_of(item)), frozenset(one.name for one in sources)
        case {"SelectStmt": {"fromClause": items, "whereClause": where, "targetList": _} as query}:
            sources = [
                own._replace(condition=where) for item in items if "RangeVar" in item for own in sources_of(item)
            ]
            if len(sources) == len(items) and query.keys() <= QUERY_CLAUSES | GROUPING_CLAUSES:
                return sources, frozenset(source.name for source in sources)
    return [], frozenset()


def plan_select(
    query: Tree, sources: list[Source], tables: list[Table], frame: EvaluationInputs, compiler: Compiler
) -> PlannedSelect:
    """Plans a query in the order of its tables that has the best indexes."""
    for clause in (node["LockingClause"] for node in query.get("lockingClause", ())):
        policies = (WAIT, SKIP) if tables[0].is_owned else (WAIT,)
        if query["lockingClause"][1:] or "lockedRels" in clause or clause["waitPolicy"] not in policies:
            raise UnsupportedByPlan("the locking clause has options")
    by_alias = {source.alias: table for source, table in zip(sources, tables, strict=True)}
    plans = dict[PlannedSelect, tuple[int, ...]]()
    reason = ""
    orders = connected_orders(sources, by_alias, compiler) if query["fromClause"][1:] else join_orders(sources)
    for order in (order for order in orders if len(order) == len(by_alias) == len(sources)):
        try:
            plan = PlannedSelect(query, order, by_alias, compiler)
            plans[plan] = promise(plan.lookup(frame)) if sources[1:] else ()
        except UnsupportedByPlan as error:
            reason = reason or str(error)
    if not plans:
        raise UnsupportedByPlan(reason)
    return max(plans, key=plans.__getitem__)


class PlannedSelect:
    """A query of expressions or aggregates, with any of ORDER BY, LIMIT and OFFSET."""

    def __init__(self, query: Tree, order: list[Source], tables: dict[str, Table], compiler: Compiler) -> None:
        self.tables, self._is_extreme = [*tables.values()], False
        if "lockingClause" in query and is_grouped(query):
            raise UnsupportedByPlan
        match query["targetList"]:
            case [{"ResTarget": {"val": {"FuncCall": call}}}] if (
                query.keys() <= UNSORTED_CLAUSES and self.tables[0].is_owned
            ):
                with suppress(UnsupportedByPlan):
                    query, self._is_extreme = extreme_as_query(query, call), True
        self.finder = RowFinder(query.get("whereClause"), order, tables, compiler)
        self.grouping = Grouping(query, self.finder.compiler) if is_grouped(query) else None
        self._compiler = (self.grouping or self.finder).compiler
        query = self.grouping.query if self.grouping else query
        self._output = OutputList(query["targetList"], self._compiler)
        self._window = Window(query, self._compiler)
        self.has_constant_window = self._window.is_constant
        self.schema: pa.Schema | None = None  # the result columns that duckdb describes
        self.shows_stored_texts = self._output.shows_stored_texts and not (self._is_extreme or self.grouping)

    def lookup(self, frame: EvaluationInputs) -> Lookup:
        if self.grouping:
            return Lookup(self.finder)
        return Lookup(self.finder, self._window.order(frame), self._window.rows(frame).stop)

    def first_search(self, frame: EvaluationInputs) -> tuple[Search, Order, slice]:
        """The best search of `lookup`, the order, and which of the sorted rows are needed."""
        order, shown = ((), slice(None)) if self.grouping else (self._window.order(frame), self._window.rows(frame))
        return self.finder.searches(order if shown.stop is not None else None)[0], order, shown

    def _sorted[T](self, rows: list[T], texts: list[Any], place: int, direction: Direction) -> list[T]:
        """`texts` has each row's value in the column at this place."""
        compiler = self._compiler
        if not has_encoded_order(column := compiler.column_at(place), compiler.dialect.postgres):
            raise UnsupportedByPlan
        nulls: list[T] = []
        others = rows
        if None in texts:
            nulls = [row for row, text in zip(rows, texts, strict=True) if text is None]
            others = [row for row, text in zip(rows, texts, strict=True) if text is not None]
            texts = [text for text in texts if text is not None]
        try:
            values = (
                comparable_values(column, texts)
                if compiler.table.is_owned
                else [*map(parser_for_column(column), texts)]
            )
            order = sorted(range(len(others)), key=values.__getitem__, reverse=direction.descends)
        except INVALID_TEXT:
            raise UnsupportedByPlan from None
        others = [*map(others.__getitem__, order)]
        return nulls + others if direction.nulls_first else others + nulls

    def sorted_rows(self, frame: EvaluationInputs, found: Mapping[str, Texts]) -> list[Row]:
        rows = [*found.items()]
        for place, direction in reversed(self._window.order(frame)):
            texts = [key if place == KEY_PLACE else row[place] for key, row in rows]
            rows = self._sorted(rows, texts, place, direction)
        return rows

    def result_of_stored(self, rows: list[StoredRow], order: Order, shown: slice) -> pa.Table:
        """Like `result`, for rows that need no decoding because of `shows_stored_texts`."""
        for place, direction in order[::-1]:
            texts = [None if row[place] is None else row[place].decode() for row in rows]
            rows = self._sorted(rows, texts, place, direction)
        return self._output.result_of_stored(self.schema, rows[shown])

    def result(self, frame: EvaluationInputs, found: Mapping[str, Texts]) -> tuple[pa.Table, list[Row]]:
        """Sorts, limits and projects the matching rows. Also returns those that it shows."""
        if self.grouping:
            found = self.grouping.groups(frame, found)
        shown, self._output.schema = self.sorted_rows(frame, found)[self._window.rows(frame)], self.schema
        if self._is_extreme and not shown:
            shown = [("", [None] * len(self.finder.compiler.table.columns))]
        return self._output.result(frame, shown), shown
