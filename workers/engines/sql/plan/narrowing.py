"""Plans how indexes find the rows that a query for duckdb needs, for as many of its tables as possible. Pure.

Invariant: the query has the same result over the found rows as over whole tables. A table is served if each of its
uses has a finder, and then sees the rows of all finders. Constructors and methods raise UnsupportedByPlan.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from typing import NamedTuple

from workers.engines.sql.parse.postgres import Tree, find_nodes, name_parts, walk_nodes
from workers.engines.sql.parse.stored_expressions import SET_RETURNING
from workers.engines.sql.parse.syntax_tree import fold_case
from workers.engines.sql.plan.conditions import alternatives, conjuncts
from workers.engines.sql.plan.expressions import Compiler, EvaluationInputs, all_of
from workers.engines.sql.plan.finders import (
    JOIN_WORDS,
    ONE,
    Lookup,
    RowFinder,
    Source,
    Window,
    connected_orders,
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

SELECTS_MAX = 16
ALTERNATIVES_MAX = 16


class PlannedUse(NamedTuple):
    """The finder for some tables of one SELECT."""

    finder: RowFinder
    window: Window | None = None
    subqueries: tuple[Search, ...] = ()

    @property
    def table_numbers(self) -> set[int]:
        searches = Lookup(self.finder, subqueries=self.subqueries).later_searches
        return {self.finder.first_table.number, *(search.table.number for search in searches)}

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


def _filtered_tables(items: list[Tree], where: Tree | None) -> tuple[list[Source], Tree]:
    """The tables of any joins, and the conditions by which their rows may be filtered before those joins."""
    sources = list[Source]()
    terms = conjuncts(where)
    joins = list[Tree]()
    if any(alias.get("aliasname") in JOIN_WORDS for alias in find_nodes(items, "alias")):
        return [], all_of([])
    pending = [(item, True) for item in items]
    for item, is_inner in pending:
        if (join := item.get("JoinExpr")) is None:
            sources += sources_of(item)
        elif "alias" not in join:
            joins.append(join)
            is_inner &= join["jointype"] == "JOIN_INNER"
            pending += [(join["larg"], is_inner), (join["rarg"], is_inner)]
            # Outside its ON, a bare name could mean the column of another table.
            terms += [term for term in conjuncts(join.get("quals")) if is_inner and "" not in qualifiers(term)]
    outer_joins = [join for join in joins if join["jointype"] != "JOIN_INNER"]
    if outer_joins:  # a missing row would become NULLs, which pass these tests
        terms = [term for term in terms if not find_nodes(term, "NullTest") and not _may_hide_null(term)]
    if any("quals" not in join for join in outer_joins):  # a bare name of USING stands for either side
        terms = [term for term in terms if "" not in qualifiers(term)]
    return sources, all_of(terms)


def _may_hide_null(term: Tree) -> bool:
    """Whether a condition on several columns may be true although one of them is NULL."""
    test = term.get("A_Expr", {})
    is_plain = test.get("kind") == "AEXPR_OP" and all("ColumnRef" in test.get(side, ()) for side in ("lexpr", "rexpr"))
    owners = qualifiers(term)
    return not is_plain and len(find_nodes(term, "ColumnRef")) > 1 and (len(owners) > 1 or "" in owners)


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
        scanned: Collection[int],
        frame: EvaluationInputs,
        compiler: Compiler,
    ) -> None:
        """`tables` has all names by which it can read a table. Those in `listed` stand for rows with known keys."""
        self.tables, self._listed, self._frame, self._compiler = tables, listed, frame, compiler
        self.uses, self._covered = list[PlannedUse](), Counter[str]()
        self._usable = {name for name, table in tables.items() if table.number not in scanned}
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
        served = {name for name in self._usable if name in listed or self._covered[name] == named.count(name)}
        self.unserved = {tables[name].number for name in named if name not in served}
        self.uses = [use for use in self.uses if not use.table_numbers <= self.unserved]
        del self._frame  # the plan is kept, and the values may be large

    def _with_subquery(self, use: PlannedUse, select: Tree) -> PlannedUse:
        """Adds searches for the tables of a subquery whose conditions have qualified columns of the use's rows."""
        sources, conditions = _flatten_joins(select.get("fromClause", []))
        where = all_of(conditions + conjuncts(select.get("whereClause")))
        outer, hidden, searches = copy(use.finder.compiler), {one.alias for one in sources}, list[Search]()
        outer.places, outer.scopes = {}, {alias: own for alias, own in outer.scopes.items() if alias not in hidden}
        if qualifiers(where).isdisjoint(outer.scopes):
            raise UnsupportedByPlan
        for source in (one for one in sources if one.name in self._usable):
            compiler = outer.for_table(self.tables[source.name], source.alias)
            compiler.places = {} if sources[1:] else compiler.places
            searches.append(plan_searches(Clause(where, compiler, outer, is_loose=True))[0])
        self._covered.update(source.name for source in sources)
        return use._replace(subqueries=(*use.subqueries, *searches))

    def _plan_select(self, select: Tree) -> None:
        others = list[Tree]()
        for item in select["fromClause"]:
            try:
                self.uses += self._plan_item(select, sources := sources_of(item))
                self._covered.update(source.name for source in sources)
            except UnsupportedByPlan:
                others.append(item)
        self._plan_groups(select, others)

    def _plan_item(self, select: Tree, sources: list[Source]) -> list[PlannedUse]:
        """Plans all tables of one item of FROM together."""
        is_alone = len(select["fromClause"]) == 1
        if len(sources) == 1 and is_alone and sources[0].name in self._listed:
            return []
        if not sources or not all(source.name in self._usable for source in sources):
            raise UnsupportedByPlan
        if is_alone:
            with suppress(UnsupportedByPlan):
                return self._plan_first_rows(select, sources)
        if len(sources) == 1:
            raise UnsupportedByPlan
        return [self._plan_use(select, sources, join_orders(sources), is_loose=True)]

    def _plan_groups(self, select: Tree, items: list[Tree]) -> None:
        """Begins at the table with the best index, and follows the conditions as far as indexes lead. Repeats that
        for the other tables."""
        sources, where = _filtered_tables(items, select.get("whereClause"))
        left = [source._replace(condition=where) for source in sources if source.name in self._usable]
        if len({source.alias for source in sources}) < len(sources):
            return
        with suppress(UnsupportedByPlan):
            while left:
                tables = {source.alias: self.tables[source.name] for source in left}
                orders = connected_orders(left, tables, self._compiler)
                self.uses.append(use := self._plan_use({"whereClause": where}, left, orders, is_loose=True))
                self._covered.update(source.name for source in left if source.alias in use.finder.compiler.scopes)
                left = [source for source in left if source.alias not in use.finder.compiler.scopes]
        for source in left:
            self._plan_alternatives(source, conjuncts(where))

    def _plan_alternatives(self, source: Source, terms: list[Tree]) -> None:
        """Gives each branch of an OR its own finder, if all have an index."""
        for term in terms:
            if 0 < len(branches := alternatives(term, self._compiler.dialect.postgres)) <= ALTERNATIVES_MAX:
                selects = [{"whereClause": all_of([*terms, branch])} for branch in branches]
                with suppress(UnsupportedByPlan):
                    self.uses += [self._plan_use(select, [source], [[source]], is_loose=True) for select in selects]
                    self._covered[source.name] += 1
                    return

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
