"""Replaces the views in a statement by their queries, before it is planned. Pure.

A view that only selects, filters and joins is merged into a SELECT that has no other source, so both cost the same:

    SELECT total FROM sales WHERE id = 7  ->  SELECT cents AS "total" FROM orders WHERE (paid) AND (id = 7)

Any other becomes a subquery. It gets a copy of the conditions that compare its columns with constants, for the indexes.
Invariant: no name of the statement comes to mean a table or a column that a view hides.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.postgres import TOO_DEEP, Statement, Tree, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.parse.relations import Relation, find_relations
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier, token_name
from workers.engines.sql.parse.select_text import SelectText, clause_end, split_select, target_edit
from workers.engines.sql.parse.stored_expressions import is_volatile, returns_set
from workers.engines.sql.rewrite.select_parts import aggregate_names
from workers.engines.sql.schema.namespaces import PUBLIC, NameDirectory
from workers.engines.sql.schema.table import VIEW, Table

SESSION_USER = ""  # in place of a view's owner
MERGED_CLAUSES = {"targetList", "fromClause", "whereClause", "limitOption", "op"}
FILTERED_CLAUSES = {*MERGED_CLAUSES, "groupClause", "havingClause", "distinctClause", "sortClause"}
COMPARISONS = ("=", "<", "<=", ">", ">=", "~~", "BETWEEN")  # none of them holds for NULL
COMPARING = ("AEXPR_OP", "AEXPR_OP_ANY", "AEXPR_IN", "AEXPR_LIKE", "AEXPR_BETWEEN")
NAMED_BY_OPERAND = ("TypeCast", "CollateClause", "A_Indirection", "CaseExpr")  # as a result's column


class Expansion(NamedTuple):
    statement: Statement
    reads: dict[str, frozenset[str]]  # by user, the names in lower case that it must be allowed to read
    unpopulated: list[str]  # the materialized views that it reads, although they have no rows yet


def expand_views(statement: Statement, directory: NameDirectory) -> Expansion:
    """Raises SqlError."""
    if not statement.tree:
        for before, token in zip(statement.tokens, statement.tokens[1:], strict=False):
            if before.text.upper() in ("FROM", "JOIN") and token_name(token).lower() in directory.views:
                raise SqlError("0A000", "a statement that reads a view needs PostgreSQL's syntax")
    try:
        return _expand(statement, directory, SESSION_USER)
    except RecursionError:
        raise SqlError(*TOO_DEEP) from None


@cached_on_argument
def _expanded_queries(_: NameDirectory) -> dict[str, Expansion]:
    return {}


def _expand(statement: Statement, directory: NameDirectory, reader: str, is_view: bool = False) -> Expansion:
    edits, reads, unpopulated = list[Edit](), dict[str, frozenset[str]](), list[str]()
    for relation in find_relations(statement.tree):
        if (view := _view_of(relation, directory)) is None:
            continue
        if view.kind != VIEW:
            unpopulated.append(view.name)
            continue
        if view.name not in (known := _expanded_queries(directory)):
            known[view.name] = _expand(parse(view.query), directory, view.owner, is_view=True)
        inner = known[view.name]
        unpopulated += inner.unpopulated[:1]
        _check_no_capture(relation, inner.statement)
        edits += _Use(statement, relation, view, inner.statement).edits()
        reads |= {user: names.union(reads.get(user, ())) for user, names in inner.reads.items()}
    if edits or is_view:  # even the name of an entry of WITH, in case duckdb takes it for the table's
        own = frozenset(node["relname"].lower() for node in walk_nodes(statement.tree) if "relname" in node)
        reads[reader] = own.union(reads.get(reader, ()))
    return Expansion(parse(apply_edits(statement.text, edits)) if edits else statement, reads, unpopulated)


def _view_of(relation: Relation, directory: NameDirectory) -> Table | None:
    view = directory.views.get(relation.parts[-1].lower())
    return view if relation.is_source and relation.parts[:-1] in ([], [PUBLIC]) else None


def _check_no_capture(relation: Relation, query: Statement) -> None:
    entries = {*map(str.lower, relation.entries)}
    for inner in find_relations(query.tree) if entries else ():
        if (name := inner.parts[-1]).lower() in entries:
            message = f'the entry "{name}" of WITH has the name of a table of the view "{relation.parts[-1]}"'
            raise SqlError("0A000", message, "give the entry another name")


def _has_window(query: Statement) -> bool:
    return any("over" in call for call in find_nodes(query.tree, "FuncCall"))


@cached_on_argument
def _mergeable(query: Statement) -> SelectText | None:
    """Each item must have one value for each row of FROM, however often it is computed."""
    if not query.fields.keys() <= MERGED_CLAUSES or _has_window(query) or (parts := split_select(query)) is None:
        return None
    calls = find_nodes(query.fields["targetList"], "FuncCall", "subselect")
    if any(name.endswith("_agg") or name in aggregate_names() for name in map(_function_name, calls)):
        return None
    is_complex = find_nodes(query.fields["targetList"], "SubLink") or any(item.endswith("*") for item in parts.items)
    return None if is_complex or any(is_volatile(item) or returns_set(item) for item in parts.items) else parts


def _function_name(call: Tree) -> str:
    return name_parts(call["funcname"])[-1]


@cached_on_argument
def _filterable(query: Statement) -> SelectText | None:
    """A condition on a selected column must remove the same rows before the query's other clauses as after them."""
    if not query.fields.keys() <= FILTERED_CLAUSES or _has_window(query) or find_nodes(query.tree, "GroupingSet"):
        return None
    parts = split_select(query)
    return None if parts is None or any(item.endswith("*") for item in parts.items) else parts


class _Use:
    """One mention of a view."""

    def __init__(self, statement: Statement, relation: Relation, view: Table, query: Statement) -> None:
        self._statement, self._outer, self._query = statement, relation.query, query
        self._is_only_source = self._outer.get("fromClause") == [{"RangeVar": relation.fields}] and "op" in self._outer
        alias = relation.fields.get("alias", {})
        self._alias, renamed = alias.get("aliasname", relation.parts[-1]), name_parts(alias.get("colnames", ()))
        self._columns = [*renamed, *(column.name for column in view.columns[len(renamed) :])]
        first = statement.token_index_at(relation.fields["location"])
        self._end = first + 2 * len(relation.parts) - 1
        if alias:
            self._end += 1 + (statement.keyword_at(self._end) == "AS") + (2 * len(renamed) + 1 if renamed else 0)
        self._first = first - (statement.keyword_at(first - 1) == "ONLY")

    def edits(self) -> list[Edit]:
        if self._statement.keyword_at(self._first - 1) == "TABLE":
            return [self._replace(self._first - 1, self._end, f"SELECT * FROM {self._subquery()}")]
        parts = _mergeable(self._query) if self._is_only_source else None
        return (parts and self._merge(parts)) or [self._replace(self._first, self._end, self._subquery())]

    def _replace(self, first: int, end: int, text: str) -> Edit:
        return Edit(self._statement.tokens[first].start, self._statement.tokens[end - 1].end, f" {text} ")

    def _replace_reference(self, reference: Tree, text: str) -> Edit:
        first = self._statement.token_index_at(reference["location"])
        return self._replace(first, first + 2 * len(reference["fields"]) - 1, text)

    def _position(self, reference: Tree) -> int | None:
        """That of the view's column, if the reference names one."""
        *qualifiers, name = name_parts(reference["fields"])
        is_own = qualifiers in ([], [self._alias]) and self._columns.count(name) == 1
        return self._columns.index(name) if is_own else None

    def _value(self, position: int) -> Tree:
        value: Tree = self._query.fields["targetList"][position]["ResTarget"]["val"]
        return value

    # ---- as a subquery ----

    def _subquery(self) -> str:
        parts = _filterable(self._query)
        conditions = [*self._copied_conditions(parts)] if parts else []
        text = parts.with_conditions(conditions) if parts and conditions else self._query.text
        return f"({text}) AS {quote_identifier(self._alias)} ({', '.join(map(quote_identifier, self._columns))})"

    def _copied_conditions(self, parts: SelectText) -> Iterator[str]:
        statement, where = self._statement, self._outer.get("whereClause", {})
        joins = find_nodes([self._outer.get("fromClause"), self._outer.get("usingClause")], "JoinExpr", "subquery")
        if any("alias" in join for join in joins):  # it hides the view's name
            return
        has_merged_columns = any("usingClause" in join or "isNatural" in join for join in joins)
        for term in _conjuncts(where):
            comparison = term.get("A_Expr", {})
            if (reference := _compared_column(comparison)) is None or (position := self._position(reference)) is None:
                continue
            first = statement.token_index_at(comparison["location"])
            is_bare = statement.tokens[first - 1].text != ")" and (reference["fields"][1:] or not has_merged_columns)
            if is_bare and "ColumnRef" in self._value(position):
                end = clause_end(statement, first, "AND")
                end = clause_end(statement, end + 1, "AND") if comparison["kind"] == "AEXPR_BETWEEN" else end
                yield f"{parts.items[position]} {statement.text_between_tokens(first, end)}"

    # ---- merged ----

    def _merge(self, parts: SelectText) -> list[Edit] | None:
        outer, edits = self._outer, list[Edit]()
        clauses = {name: part for name, part in outer.items() if name not in ("fromClause", "withClause")}
        if find_nodes(clauses, "SubLink") or find_nodes(clauses, "RangeVar"):
            return None
        uses = Counter(map(self._position, find_nodes(clauses, "ColumnRef")))
        if any(count > 1 and at is not None and "ColumnRef" not in self._value(at) for at, count in uses.items()):
            return None  # copies of an expression would multiply with each view above it
        items = [
            item if "ColumnRef" in self._value(position) else f"({item})" for position, item in enumerate(parts.items)
        ]
        results, done = self._merge_targets(items, edits), set[int]()
        if results is None:
            return None
        done |= {id(one["ResTarget"]["val"].get("ColumnRef")) for one in outer.get("targetList", ())}
        keys = [one["SortBy"]["node"] for one in outer.get("sortClause", ())] + outer.get("distinctClause", [])
        for reference in (key["ColumnRef"] for key in keys if len(key.get("ColumnRef", {}).get("fields", ())) == 1):
            if name_parts(reference["fields"])[0] in results:  # it names a column of the result
                done.add(id(reference))
        for reference in (one for one in find_nodes(clauses, "ColumnRef") if id(one) not in done):
            if (position := self._position(reference)) is None or not find_nodes(self._value(position), "ColumnRef"):
                return None  # a constant would be a position in ORDER BY
            names = name_parts(self._value(position).get("ColumnRef", {}).get("fields", ()))
            if len(names) == 1 and results.get(names[0], position) != position:
                return None  # ORDER BY would take it for a column of the result
            edits.append(self._replace_reference(reference, items[position]))
        return edits + self._merge_sources(parts)

    def _merge_targets(self, items: list[str], edits: list[Edit]) -> dict[str, int] | None:
        """Replaces the selected columns. Returns the result's names, each with the view's column or -1."""
        results = dict[str, int]()
        for target in (one["ResTarget"] for one in self._outer.get("targetList", ())):
            if (reference := target["val"].get("ColumnRef")) is None:
                if "name" not in target and next(iter(target["val"])) in NAMED_BY_OPERAND:
                    return None
                results[target.get("name") or _function_name(target["val"].get("FuncCall", {"funcname": [{}]}))] = -1
                continue
            is_star = name_parts(reference["fields"]) in ([""], [self._alias, ""])
            if not is_star and (own := self._position(reference)) is None:
                return None
            texts = list[str]()
            for position in range(len(self._columns)) if is_star else [own or 0]:
                if not find_nodes(self._value(position), "ColumnRef"):  # it might take another type
                    return None
                name = target.get("name") or self._columns[position]
                results[name] = position if results.get(name, position) == position else -1
                inner = name_parts(self._value(position).get("ColumnRef", {}).get("fields", ()))
                needs_name = "name" not in target and inner[-1:] != [name]
                texts.append(items[position] + f" AS {quote_identifier(name)}" * needs_name)
            first = self._statement.token_index_at(reference["location"])
            edits.append(
                target_edit(self._statement, first, first + 2 * len(reference["fields"]) - 2, ", ".join(texts))
            )
        return results

    def _merge_sources(self, parts: SelectText) -> list[Edit]:
        if not parts.condition or "whereClause" not in self._outer:
            where = f" WHERE {parts.condition}" * bool(parts.condition)
            return [self._replace(self._first, self._end, parts.sources + where)]
        last = self._statement.tokens[clause_end(self._statement, self._end + 1) - 1]
        opening = self._replace(self._first, self._end + 1, f"{parts.sources} WHERE ({parts.condition}) AND (")
        return [opening, Edit(last.end, last.end, ")")]


def _conjuncts(condition: Tree) -> list[Tree]:
    both = condition.get("BoolExpr", {})
    return (
        [term for one in both["args"] for term in _conjuncts(one)] if both.get("boolop") == "AND_EXPR" else [condition]
    )


def _compared_column(comparison: Tree) -> Tree | None:
    """The column that an A_Expr compares with constants."""
    if comparison.get("kind") not in COMPARING or name_parts(comparison["name"])[-1] not in COMPARISONS:
        return None
    if any(find_nodes(comparison.get("rexpr"), kind) for kind in ("ColumnRef", "SubLink", "FuncCall", "CaseExpr")):
        return None
    reference: Tree | None = comparison.get("lexpr", {}).get("ColumnRef")
    return reference
