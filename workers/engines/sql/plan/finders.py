"""Plans how indexes find the rows of a FROM clause: those of one table, and then those of each joined table. Pure.

Constructors and methods raise UnsupportedByPlan.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import NamedTuple

from workers.engines.sql.parse.dml import DEFAULT
from workers.engines.sql.parse.owned_ddl import sort_direction
from workers.engines.sql.parse.postgres import Tree, find_nodes, name_parts
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.by_index import inherited_name, starred_columns
from workers.engines.sql.plan.conditions import conjuncts
from workers.engines.sql.plan.expressions import PLAIN_CALL, Compiler, Compute, EvaluationInputs
from workers.engines.sql.plan.searches import NO_SEARCH, Clause, Order, Search, plan_searches
from workers.engines.sql.schema.table import Direction, Table
from workers.engines.sql.values.scalars import UnsupportedByPlan

ONE = {"A_Const": {"ival": {"ival": 1}}}
CONNECTED_TABLES_MAX = 8
JOIN_WORDS = ("semi", "anti", "asof", "positional")  # PostgreSQL's parser takes these words of duckdb for aliases


class Source(NamedTuple):
    """A table in FROM, and how it is joined to those before it."""

    name: str
    alias: str
    condition: Tree | None = None
    is_outer: bool = False


def sources_of(item: Tree) -> list[Source]:
    match item:
        case {"RangeVar": table} if table.get("schemaname", "public") == "public" and "catalogname" not in table:
            if (
                len(alias := table.get("alias", {"aliasname": table["relname"]})) == 1
                and alias["aliasname"] not in JOIN_WORDS
            ):
                return [Source(table["relname"].lower(), fold_case(alias["aliasname"]))]
        case {"JoinExpr": {"jointype": "JOIN_INNER" | "JOIN_LEFT" as kind, "quals": on} as join} if len(join) == 4:
            if (left := sources_of(join["larg"])) and len(right := sources_of(join["rarg"])) == 1:
                return [*left, right[0]._replace(condition=on, is_outer=kind == "JOIN_LEFT")]
    return []


def join_orders(sources: list[Source]) -> Iterator[list[Source]]:
    """Yields the written order, and then those that begin with another table of the leading inner joins. Such an order
    follows the conditions from table to table, so each condition must name exactly one table that is not yet joined."""
    yield sources
    inner = [*itertools.takewhile(lambda one: not one.is_outer, sources)]
    if len(inner) > 2 and any("" in qualifiers(one.condition) for one in inner):
        return  # in another order, a bare name could mean the column of a later table
    for first in inner[1:]:
        order, unused = [first], inner[1:]
        for _ in inner[1:]:
            for join in unused:
                named = {join.alias, *qualifiers(join.condition)}
                named |= {inner[0].alias} if join is inner[1] else set()
                if len(new := [one for one in inner if one.alias in named - {own.alias for own in order}]) == 1:
                    order.append(new[0]._replace(condition=join.condition))
                    unused = [one for one in unused if one is not join]
                    break
        if not unused:
            yield order + sources[len(inner) :]


def connected_orders(sources: list[Source], tables: Mapping[str, Table], compiler: Compiler) -> Iterator[list[Source]]:
    """Yields an order for each first table. It goes on with the table that has the best index, among those for which
    the earlier tables' columns are of use, and so may leave some out."""

    def rank(source: Source, outer: Compiler) -> tuple[int, ...]:
        own = compiler.for_table(tables[source.alias], source.alias)
        try:
            return plan_searches(Clause(source.condition, own, outer, is_loose=True))[0].rank
        except UnsupportedByPlan:
            return ()

    joinable = sources if 1 < len(sources) <= CONNECTED_TABLES_MAX else []
    alone = {source.alias: rank(source, compiler.without_row()) for source in joinable}
    for first in sources:
        order = [first]
        outer = compiler.for_table(tables[first.alias], first.alias)
        while True:
            ranks = [(rank(source, outer), source) for source in joinable if source.alias not in outer.scopes]
            if not (better := [(own, source) for own, source in ranks if own > alone[source.alias]]):
                break
            order.append(source := max(better, key=itemgetter(0))[1])
            outer = outer.joined(source.alias, tables[source.alias])
        yield order


def qualifiers(condition: Tree | None) -> set[str]:
    return {fold_case(["", *name_parts(one["fields"])][-2]) for one in find_nodes(condition, "ColumnRef")}


class RowFinder:
    """Finds the joined rows that meet a WHERE. A loose finder may find further rows."""

    def __init__(
        self,
        where: Tree | None,
        order: Sequence[Source],
        tables: Mapping[str, Table],
        compiler: Compiler,
        is_loose: bool = False,
    ) -> None:
        """`tables` has the aliases in their written order, which `*` keeps."""
        self.first_table, self.joins = tables[order[0].alias], list[tuple[Search, bool]]()
        compiler = compiler.for_table(self.first_table, order[0].alias)
        for _, alias, condition, is_outer in order[1:]:
            is_tested_later = (is_loose and not is_outer) or condition is where
            clause = Clause(condition, compiler.for_table(tables[alias], alias), compiler, is_tested_later)
            self.joins.append((plan_searches(clause)[0], is_outer))
            compiler = compiler.joined(alias, tables[alias])
        compiler.scopes = {alias: compiler.scopes[alias] for alias in tables if alias in compiler.scopes}
        self.compiler, self._clause = compiler, Clause(where, compiler, compiler.without_row(), is_loose)
        self._searches = dict[Order | None, list[Search]]()

    def searches(self, order: Order | None) -> list[Search]:
        """The searches of the first table. `order` is None if all rows are needed."""
        if order not in self._searches:
            self._searches[order] = []
            with suppress(RecursionError):
                self._searches[order] = plan_searches(self._clause, order)
        if not self._searches[order]:
            raise UnsupportedByPlan(NO_SEARCH)
        return self._searches[order]


class Lookup(NamedTuple):
    """What one execution asks of a finder."""

    finder: RowFinder
    order: Order = ()
    wanted: int | None = None  # only so many of the first rows are needed
    subqueries: Sequence[Search] = ()  # further searches for each found row

    @property
    def later_searches(self) -> list[Search]:
        return [*(search for search, _ in self.finder.joins), *self.subqueries]

    @property
    def searches(self) -> list[Search]:
        return self.finder.searches(None if self.wanted is None else self.order)


class Window:
    """The ORDER BY, LIMIT and OFFSET of a query that sorts by columns."""

    def __init__(self, query: Tree, compiler: Compiler) -> None:
        if query["limitOption"] == "LIMIT_OPTION_WITH_TIES":
            raise UnsupportedByPlan
        self._compiler, self._outputs = compiler, list[tuple[str, int | None]]()  # their names and columns
        for target in (one["ResTarget"] for one in query.get("targetList", ())):
            own = (
                fold_case(target.get("name") or inherited_name(target["val"])),
                compiler.column_position(target["val"]),
            )
            self._outputs += [("", place) for place in starred_columns(target["val"], compiler)] or [own]
        self._keys = [self._compile_sort_key(one["SortBy"]) for one in query.get("sortClause", ())]
        self._has_positions = any("A_Const" in one["SortBy"]["node"] for one in query.get("sortClause", ()))
        self._named_order: Order | None = None  # without positions, all statements of a shape have the same order
        bounds = (query.get(one, DEFAULT.node) for one in ("limitOffset", "limitCount"))
        self._bounds = [compiler.without_row().compile_as(one, "BIGINT") for one in bounds]
        self._is_limited = "limitOffset" in query or "limitCount" in query
        self.is_constant = not (self._is_limited or self._has_positions)  # no value of a statement affects it

    def _compile_sort_key(self, order: Tree) -> tuple[Compute, Direction]:
        """A function for the column's position, and the direction."""
        compiler, node = self._compiler, order["node"]
        if "useOp" in order:
            raise UnsupportedByPlan
        direction = sort_direction(order["sortby_dir"], order["sortby_nulls"], compiler.dialect.postgres)
        if "ival" in node.get("A_Const", ()):
            number, places = compiler.compile(node).compute, {at: one[1] for at, one in enumerate(self._outputs, 1)}
            return lambda frame: places.get(number(frame)), direction
        name = [*map(fold_case, name_parts(node.get("ColumnRef", {}).get("fields", ())))]
        meanings = {place for alias, place in self._outputs if [alias] == name} | {compiler.column_position(node)} - {
            None
        }
        if len(meanings) != 1 or (place := meanings.pop()) is None:
            raise UnsupportedByPlan("ORDER BY has more than columns")
        return lambda _: place, direction

    def order(self, frame: EvaluationInputs) -> Order:
        if self._named_order is not None:
            return self._named_order
        found = tuple([(place(frame), direction) for place, direction in self._keys])
        if any(place is None for place, _ in found):
            raise UnsupportedByPlan
        if not self._has_positions:
            self._named_order = found
        return found

    def rows(self, frame: EvaluationInputs) -> slice:
        if not self._is_limited:
            return slice(None)
        offset, count = self._bounds[0](frame), self._bounds[1](frame)
        if min(offset or 0, count or 0) < 0:
            raise UnsupportedByPlan
        return slice(offset, None if count is None else (offset or 0) + count)


def extreme_as_query(query: Tree, call: Tree) -> Tree:
    """For `min(column)` or `max(column)`, the query for the one row that has this value."""
    match call:
        case {"funcname": [{"String": {"sval": "min" | "max" as name}}], "args": [{"ColumnRef": _} as column]} if (
            call.keys() <= PLAIN_CALL
        ):
            terms = [*conjuncts(query.get("whereClause")), {"NullTest": {"arg": column, "nulltesttype": "IS_NOT_NULL"}}]
            key = {"node": column, "sortby_dir": "SORTBY_DESC" * (name == "max"), "sortby_nulls": "DEFAULT"}
            return {
                "targetList": [{"ResTarget": {"val": column}}],
                "whereClause": {"BoolExpr": {"boolop": "AND_EXPR", "args": terms}},
                "sortClause": [{"SortBy": key}],
                "limitCount": ONE,
                "limitOption": "LIMIT_OPTION_COUNT",
            }
    raise UnsupportedByPlan


def promise(lookup: Lookup) -> tuple[int, ...]:
    """Ranks the orders in which tables could be joined."""
    return lookup.searches[0].rank
