"""Plans how indexes find all rows that a query for duckdb needs, so that it takes no snapshot. Pure.

Invariant: the query has the same result over the found rows as over whole tables. Each use of a table has a finder,
and sees the rows of all finders. Constructors and methods raise UnsupportedByPlan.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from itertools import permutations
from typing import NamedTuple

from workers.engines.sql.parse.postgres import Tree, find_nodes, name_parts, walk_nodes
from workers.engines.sql.parse.stored_expressions import SET_RETURNING
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.conditions import conjuncts
from workers.engines.sql.plan.expressions import Compiler, EvaluationInputs
from workers.engines.sql.plan.finders import (
    ONE,
    Lookup,
    RowFinder,
    Source,
    Window,
    extreme_as_query,
    join_orders,
    promise,
    qualifiers,
    sources_of,
)
from workers.engines.sql.plan.searches import Clause, Search, plan_searches
from workers.engines.sql.plan.selects import QUERY_CLAUSES
from workers.engines.sql.schema.table import Table
from workers.engines.sql.values.scalars import UnsupportedByPlan

PERMUTED_TABLES_MAX, SELECTS_MAX = 4, 16


class PlannedUse(NamedTuple):
    """The finder for some tables of one SELECT."""

    finder: RowFinder
    window: Window | None = None
    subqueries: tuple[Search, ...] = ()

    def lookup(self, frame: EvaluationInputs) -> Lookup:
        if self.window is None:
            return Lookup(self.finder, subqueries=self.subqueries)
        return Lookup(self.finder, self.window.order(frame), self.window.rows(frame).stop, self.subqueries)


def _flatten_joins(items: list[Tree]) -> tuple[list[Source], list[Tree]]:
    """The tables and the conditions of inner joins. A function has an alias, but no name."""
    sources, conditions = list[Source](), list[Tree]()
    for item in items:
        match item:
            case {"JoinExpr": {"jointype": "JOIN_INNER", "quals": on} as join} if len(join) == 4:
                inner = _flatten_joins([join["larg"], join["rarg"]])
                sources, conditions = sources + inner[0], conditions + inner[1] + [on]
            case {"RangeFunction": function}:
                sources.append(Source("", fold_case(function.get("alias", {}).get("aliasname", ""))))
            case {"RangeVar": _} if own := sources_of(item):
                sources += own
            case _:
                raise UnsupportedByPlan
    return sources, conditions


def _returns_set(call: Tree) -> bool:
    return bool(SET_RETURNING.fullmatch(name_parts(call.get("funcname", [{}]))[-1].lower()))


def _keeps_rows(select: Tree) -> bool:
    """Whether each row of FROM gives one row of the result. A query that sorts by columns has no aggregate."""
    calls = find_nodes(select.get("targetList"), "FuncCall", "SubLink" if "sortClause" in select else "")
    has_places = any("A_Const" in one["SortBy"]["node"] for one in select.get("sortClause", ()))
    if has_places and any(name_parts(one["funcname"]) == ["columns"] for one in calls):
        return False
    return not any("sortClause" not in select or "over" in one or _returns_set(one) for one in calls)


def _with_one_row(select: Tree) -> Tree:
    """EXISTS needs only the first row of its query."""
    return {"limitCount": ONE} | select


class NarrowedQuery:
    """The finders of one statement."""

    def __init__(
        self,
        tree: Tree,
        tables: Mapping[str, Table],
        listed: Collection[str],
        frame: EvaluationInputs,
        compiler: Compiler,
    ) -> None:
        """`tables` has all names by which it can read a table. Those in `listed` stand for rows with known keys."""
        self.tables, self._listed, self._frame, self._compiler = tables, listed, frame, compiler
        self.uses, self._covered = list[PlannedUse](), 0
        named = [name for one in find_nodes(tree, "RangeVar") if (name := one["relname"].lower()) in tables]
        self._counts = Counter(tables[name].number for name in named)
        functions = [one["List"]["items"][0] for own in find_nodes(tree, "RangeFunction") for one in own["functions"]]
        selects = [node for node in walk_nodes(tree) if "fromClause" in node]
        if (
            any(one["ctename"].lower() in tables for one in find_nodes(tree, "CommonTableExpr"))
            or not all(_returns_set(one.get("FuncCall", {})) for one in functions)  # others may name a table
            or len(selects) > SELECTS_MAX
        ):
            raise UnsupportedByPlan
        links = (one for one in walk_nodes(tree) if one.get("subLinkType") == "EXISTS_SUBLINK")
        correlated, only_tested = set[int](), {id(one["subselect"]["SelectStmt"]) for one in links}
        for select in (one for one in selects if id(one) not in correlated):
            count = len(self.uses)
            self._plan_select(_with_one_row(select) if id(select) in only_tested else select)
            if len(self.uses) == count + 1 and "groupClause" not in select:
                for link in find_nodes([select.get("targetList"), select.get("whereClause")], "SubLink", "subselect"):
                    with suppress(UnsupportedByPlan):
                        self.uses[-1] = self._with_subquery(self.uses[-1], inner := link["subselect"]["SelectStmt"])
                        correlated.add(id(inner))
        if not named or self._covered < len(named):
            raise UnsupportedByPlan
        del self._frame  # the plan is kept, and the values may be large

    def _with_subquery(self, use: PlannedUse, select: Tree) -> PlannedUse:
        """Adds searches for the tables of a subquery whose conditions have qualified columns of the use's rows."""
        sources, conditions = _flatten_joins(select.get("fromClause", []))
        where = {"BoolExpr": {"boolop": "AND_EXPR", "args": conditions + conjuncts(select.get("whereClause"))}}
        outer, hidden, searches = copy(use.finder.compiler), {one.alias for one in sources}, list[Search]()
        outer.places, outer.scopes = {}, {alias: own for alias, own in outer.scopes.items() if alias not in hidden}
        if qualifiers(where).isdisjoint(outer.scopes):
            raise UnsupportedByPlan
        for source in (one for one in sources if one.name in self.tables):
            compiler = outer.for_table(self.tables[source.name], source.alias)
            compiler.places = {} if sources[1:] else compiler.places
            searches.append(plan_searches(Clause(where, compiler, outer, is_loose=True))[0])
        self._covered += len(searches)
        return use._replace(subqueries=(*use.subqueries, *searches))

    def _plan_select(self, select: Tree) -> None:
        items = [
            own for own in map(sources_of, select["fromClause"]) if own and all(one.name in self.tables for one in own)
        ]
        self._covered += sum(map(len, items))
        items = [own for own in items if own[1:] or own[0].name not in self._listed]
        if len(items) == len(select["fromClause"]) == 1:
            with suppress(UnsupportedByPlan):
                self.uses += self._plan_first_rows(select, items[0])
                return
        if 1 < len(items) == sum(map(len, items)) <= PERMUTED_TABLES_MAX:  # WHERE joins them
            sources = [own[0]._replace(condition=select.get("whereClause")) for own in items]
            self.uses.append(self._plan_use(select, sources, permutations(sources), is_loose=True))
        else:
            self.uses += [self._plan_use(select, own, join_orders(own), is_loose=True) for own in items]

    def _plan_first_rows(self, select: Tree, sources: list[Source]) -> list[PlannedUse]:
        """Plans a SELECT with LIMIT, or with min and max as its only functions. In a join, a row from another finder
        could tie with the last row, and lack its partners."""
        is_shared = any(self._counts[self.tables[one.name].number] > 1 or one.name in self._listed for one in sources)
        has_partners = sources[1:] or find_nodes(select.get("targetList"), "SubLink")
        if not select.keys() <= QUERY_CLAUSES | {"withClause"} or (has_partners and is_shared):
            raise UnsupportedByPlan
        if "limitCount" in select and _keeps_rows(select):
            queries = [select]
        elif "sortClause" in select or find_nodes(select.get("targetList"), "SubLink"):
            queries = []
        else:
            queries = [extreme_as_query(select, call) for call in find_nodes(select.get("targetList"), "FuncCall")]
        if not queries:
            raise UnsupportedByPlan
        return [self._plan_use(one, sources, join_orders(sources), is_loose=False) for one in queries]

    def _plan_use(
        self, select: Tree, sources: list[Source], orders: Iterable[Sequence[Source]], is_loose: bool
    ) -> PlannedUse:
        tables, plans = {one.alias: self.tables[one.name] for one in sources}, dict[PlannedUse, tuple[int, ...]]()
        for order in orders:
            with suppress(UnsupportedByPlan):
                finder = RowFinder(select.get("whereClause"), order, tables, self._compiler, is_loose)
                use = PlannedUse(finder, None if is_loose else Window(select, finder.compiler))
                plans[use] = promise(use.lookup(self._frame))
        if not plans:
            raise UnsupportedByPlan
        return max(plans, key=plans.__getitem__)
