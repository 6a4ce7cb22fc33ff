"""Answers questions about the clauses of a bound SELECT. Pure: it reads no rows."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from workers.engines.sql.once import compute_once
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.stored_expressions import VOLATILE
from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    child_expressions,
    column_ref_node,
    empty_database,
    fold_case,
)
from workers.engines.sql.rewrite.binder import BOUND, RELATION, STAR_COLUMNS, Binder

DISTINCT = "DISTINCT_MODIFIER"
ORDER = "ORDER_MODIFIER"
LIMIT = "LIMIT_MODIFIER"
SET_CALLS = frozenset({"unnest", "generate_subscripts"})  # binding turns the other functions of sets into unnest
AGGREGATE_MACROS = {"every", "geomean", "geometric_mean", "wavg", "weighted_avg"}
AGGREGATE_MACROS |= {"json_group_array", "json_group_object", "json_group_structure", "variant_group_array"}


@compute_once
def aggregate_names() -> frozenset[str]:
    with empty_database().cursor() as cursor:
        rows = cursor.sql("SELECT function_name FROM duckdb_functions() WHERE function_type = 'aggregate'").fetchall()
    return frozenset(name for (name,) in rows) | AGGREGATE_MACROS


def called_name(node: Node) -> str:
    return str(node.get("function_name", "")).lower()


def source_name(source: Node) -> str:
    return fold_case(source["alias"] or source.get("table_name") or called_name(source.get("function", {})))


def is_aggregate_call(node: Node) -> bool:
    return node["class"] == "FUNCTION" and called_name(node) in aggregate_names()


def is_volatile_call(node: Node) -> bool:
    return "function_name" in node and any(word in called_name(node) for word in VOLATILE)


def has_volatile_call(tree: Node | list[Node]) -> bool:
    return any(map(is_volatile_call, walk_nodes(tree)))


def own_expressions(parts: Iterable[Node | None]) -> Iterator[Node]:
    """All expressions in some clauses, except those inside subqueries."""
    return (node for node in walk_nodes([*parts], without="subquery") if "class" in node)


def needs_own_query(value: Node) -> bool:
    """Whether it would mean something else in a subquery: it has a window, or an aggregate that no column ties to its
    query."""
    calls = (node for node in own_expressions([value]) if "function_name" in node)
    return any(
        call["class"] == "WINDOW"
        or (not any("column_names" in part for part in own_expressions([call])) and is_aggregate_call(call))
        for call in calls
    )


def calls_of(names: frozenset[str], parts: Iterable[Node | None]) -> list[Node]:
    return [node for node in own_expressions(parts) if called_name(node) in names]


def result_expressions(query: Node) -> list[Node]:
    """The expressions of the clauses that may have aggregates, each once, although rewritten calls share nodes."""
    parts = [*query["select_list"], *query["modifiers"], query.get("having"), query.get("qualify")]
    return [*{id(node): node for node in own_expressions(parts)}.values()]


def is_grouped(query: Node) -> bool:
    has_clause = query["group_sets"] or query.get("having") or query["aggregate_handling"] != "STANDARD_HANDLING"
    return bool(has_clause) or any(map(is_aggregate_call, result_expressions(query)))


def modifier_of(query: Node, kind: str) -> Node:
    """DISTINCT, ORDER or LIMIT. It is empty if the query has none."""
    return next((one for one in query["modifiers"] if one["type"] == kind), {})


def has_plain_distinct(query: Node) -> bool:
    return modifier_of(query, DISTINCT).get("distinct_on_targets") == []


def has_subquery_or_window(query: Node) -> bool:
    """Whether it has one for which duckdb joins or sorts its rows."""
    nodes = [*result_expressions(query), *own_expressions([query["where_clause"]])]
    return any(node["class"] in ("SUBQUERY", "WINDOW") and not _is_streamed(node, query) for node in nodes)


def _is_streamed(node: Node, query: Node) -> bool:
    return called_name(node) == "row_number" and not (any(child_expressions(node)) or is_correlated(query))


def is_correlated(tree: Node) -> bool:
    """Whether a query or an item of FROM uses columns from outside itself."""
    numbered = [node for node in walk_nodes(tree) if node.get(RELATION)]
    own = {node[RELATION] for node in numbered if "class" not in node}
    return any(node[RELATION] not in own for node in numbered)


def has_duckdb_expansion(query: Node, binder: Binder) -> bool:
    """Whether it has syntax of duckdb that stands for any number of columns, such as COLUMNS(…) or ORDER BY ALL."""
    for node in result_expressions(query):
        if node["class"] == "STAR" and node["columns"]:
            return True
        if called_name(node) == "unnest":
            arguments = arguments_of(node)
            if len(arguments) != 1 or binder.type_of(arguments[0]).has_fields:
                return True
    return False


def result_values(query: Node) -> list[Node]:
    """An expression for each column of the result. There are none if a star's columns are not known."""
    items = query["select_list"]
    values = [value for item in items for value in item.get(STAR_COLUMNS, [item])]
    names = [name for name, _ in query.get(BOUND, ())]
    stars = [place for place, value in enumerate(values) if value["class"] == "STAR"]
    for place in stars[:1]:  # as with EXCLUDE, only duckdb could bind it
        width = len(names) - len(values) + 1
        values[place : place + 1] = map(column_ref_node, names[place : place + width])
    return values if len(values) == len(names) and len(stars) < 2 else []


def resolve_key(key: Node, query: Node) -> Node:
    """What a key of ORDER BY, DISTINCT ON or GROUP BY computes. It may be the name or number of a result column."""
    names = [*map(fold_case, key.get("column_names", ()))]
    for number, (value, (name, _)) in enumerate(zip(result_values(query), query.get(BOUND, ()), strict=False), 1):
        if names == [fold_case(name)] or key.get("literal") == {"kind": "INTEGER", "text": str(number)}:
            return value
    return key


def key_values(query: Node) -> list[Node]:
    """What the query groups, deduplicates and sorts by."""
    clauses = [query["group_expressions"], modifier_of(query, DISTINCT), modifier_of(query, ORDER)]
    return [resolve_key(key, query) for key in child_expressions({"clauses": clauses})]
