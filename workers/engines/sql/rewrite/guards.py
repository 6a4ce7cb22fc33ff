"""Keeps the rows that FILTER, CASE and COALESCE exclude away from what they guard. Pure.

duckdb computes an aggregate's arguments and each subquery for all rows, and so fails on rows that PostgreSQL never
gives them. So the guard is repeated inside:

    sum(a / b) FILTER (WHERE g)           ->  sum(CASE WHEN g THEN a / b END) FILTER (WHERE g)
    CASE WHEN g THEN (SELECT f(t.a)) END  ->  … (SELECT part.* FROM (SELECT t.a AS x WHERE g), (SELECT f(x)) part) …

Invariant: only errors disappear. A guard that cannot be repeated, such as a volatile one, stays as it is.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from copy import deepcopy

from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import (
    Node,
    build_select,
    child_expressions,
    column_ref_node,
    fill_template,
    find_expressions,
    fold_case,
    is_constant,
    replace_node,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import RELATION
from workers.engines.sql.rewrite.select_parts import (
    LIMIT,
    SET_CALLS,
    called_name,
    has_volatile_call,
    is_aggregate_call,
    is_grouped,
    modifier_of,
    own_expressions,
    resolve_key,
)

IS_GUARD = "guard"  # the field that marks a client's CASE or COALESCE, unlike those of implementations
LAST_OUTER = "last outer"  # the field of an unguarded subquery for the highest number of the relations around it
GUARD_NODES_MAX = 2_000  # a guard may contain guarded subqueries, whose copies would grow exponentially
Guard = tuple[tuple[Node, bool], ...]  # conditions in the order of their evaluation, and whether each must hold


def guard_arguments(query: Node) -> None:
    """Rewrites the aggregates of a bound statement that have FILTER."""
    for call in [node for node in walk_nodes(query) if node.get("filter") or node.get("filter_expr")]:
        condition = call.get("filter") or call["filter_expr"]
        # duckdb can neither copy the sort key of mode, nor match that of DISTINCT, if it has a subquery.
        repeats_keys = call.get("order_bys", {}).get("orders") and (call.get("distinct") or called_name(call) == "mode")
        if has_volatile_call(condition) or (repeats_keys and find_expressions(condition, "SUBQUERY")):
            continue
        for holder, field in (call, "arguments"), (call.get("order_bys", {}), "orders"), (call, "arg_orders"):
            if holder.get(field):
                holder[field] = [_guarded_entry(entry, condition) for entry in holder[field]]


def _guarded_entry(entry: Node, condition: Node) -> Node:
    value = entry["expression"]
    if IS_GUARD in entry or value["class"] in ("COLUMN_REF", "STAR") or not find_expressions(value, "COLUMN_REF"):
        return entry
    guarded = fill_template("CASE WHEN x THEN y END", x=condition, y=value)
    return entry | {"expression": guarded | {IS_GUARD: True}, IS_GUARD: True}


def guard_subqueries(query: Node) -> None:
    """Rewrites the subqueries of a bound statement that may fail, and that CASE or COALESCE may not need."""
    for select in reversed([node for node in walk_nodes(query) if node.get("type") == "SELECT_NODE"]):
        keys = (resolve_key(key, select) for key in select["group_expressions"])
        # In a subquery, duckdb recognizes only those keys of GROUP BY that are columns.
        has_plain_keys = all(key["class"] == "COLUMN_REF" for key in keys)
        has_plain_keys &= select["aggregate_handling"] == "STANDARD_HANDLING"
        clauses = [select["select_list"], select.get("having"), select["modifiers"]] if has_plain_keys else []
        for expression in child_expressions({"clauses": [select["where_clause"], *clauses]}):
            _guard_expression(expression, ())


def _guard_expression(node: Node, guard: Guard) -> None:
    if "class" not in node or not any(LAST_OUTER in part for part in own_expressions([node])):
        return
    for part, inner_guard in _parts_with_guards(node, guard):
        _guard_expression(part, inner_guard)
    if LAST_OUTER in node and guard and _may_fail(node) and _can_repeat(guard, node[LAST_OUTER]):
        _guard_subquery(node, guard)


def _parts_with_guards(node: Node, guard: Guard) -> Iterator[tuple[Node, Guard]]:
    if IS_GUARD in node and node["class"] == "CASE":
        for check in node["case_checks"]:
            yield check["when_expr"], guard
            yield check["then_expr"], (*guard, (check["when_expr"], True))
            guard = (*guard, (check["when_expr"], False))
        yield node["else_expr"], guard
    elif IS_GUARD in node and node["type"] == "OPERATOR_COALESCE":
        for value in node["children"]:
            yield value, guard
            guard = (*guard, (fill_template("x IS NULL", x=value), True))
    else:  # an aggregate or a window reads other rows than the guard has seen
        reads_other_rows = node["class"] == "WINDOW" or is_aggregate_call(node)
        yield from ((part, () if reads_other_rows else guard) for part in child_expressions(node))


def _outer_columns(tree: Node | list[Node], last_outer: int) -> list[Node]:
    return [column for column in find_expressions(tree, "COLUMN_REF") if 0 < column.get(RELATION, 0) <= last_outer]


def _has_outer_aggregate(tree: Node | list[Node], last_outer: int) -> bool:
    """Whether it has an aggregate that belongs to a query around it."""
    for call in filter(is_aggregate_call, find_expressions(tree)):
        numbers = [column[RELATION] for column in find_expressions(call, "COLUMN_REF") if column.get(RELATION)]
        if 0 < max(numbers, default=0) <= last_outer:
            return True
    return False


def _may_fail(subquery: Node) -> bool:
    """Whether it may give too many rows, or computes something from the outer row."""
    query = subquery["subquery"]["node"]
    if _has_outer_aggregate(query, subquery[LAST_OUTER]):
        return False
    if subquery["subquery_type"] == "SCALAR" and not _has_one_row_at_most(query):
        return True
    parts = (part for part in find_expressions(query) if part["class"] in ("CAST", "FUNCTION", "SUBQUERY"))
    computes = any(not (is_constant(part) or is_aggregate_call(part)) for part in parts)
    return computes and bool(_outer_columns(query, subquery[LAST_OUTER]))


def _has_one_row_at_most(query: Node) -> bool:
    if (modifier_of(query, LIMIT).get("limit") or {}).get("literal") == {"kind": "INTEGER", "text": "1"}:
        return True
    if query["type"] != "SELECT_NODE" or query["group_sets"]:
        return False
    has_sets = any(called_name(part) in SET_CALLS for part in own_expressions(query["select_list"]))
    return not has_sets and (query["from_table"]["type"] == "EMPTY" or is_grouped(query))


def _can_repeat(guard: Guard, last_outer: int) -> bool:
    """Whether the conditions mean the same in a subquery."""
    conditions = [condition for condition, _ in guard]
    if next(itertools.islice(walk_nodes(conditions), GUARD_NODES_MAX, None), None) is not None:
        return False
    for part in own_expressions(conditions):
        if part["class"] in ("WINDOW", "STAR") or part["type"] == "GROUPING_FUNCTION":
            return False
        if is_aggregate_call(part) or called_name(part) in SET_CALLS:
            return False
    return not (has_volatile_call(conditions) or _has_outer_aggregate(conditions, last_outer))


def _guard_subquery(subquery: Node, guard: Guard) -> None:
    """The query gets its outer values from a row that exists only where the guard holds."""
    query, last_outer = deepcopy(subquery["subquery"]["node"]), subquery.pop(LAST_OUTER)
    items = [item for part in walk_nodes(query) for item in part.get("select_list", ())]
    aliases = {(fold_case(item["alias"]),) for item in items}  # a sort key may mean one, whatever it is bound to
    values = dict[tuple[str, ...], Node]()
    for column in _outer_columns(query, last_outer):
        if (names := tuple(map(fold_case, column["column_names"]))) not in aliases:
            value = values.setdefault(names, column | {"alias": f"guarded {subquery['query_location']} {len(values)}"})
            if any(column is item for item in items):
                column["alias"] = column["alias"] or column["column_names"][-1]
            replace_node(column, column_ref_node(value["alias"]))
    holds = fill_template("true")
    for condition, must_hold in reversed(guard):
        template = "CASE WHEN x THEN y ELSE false END" if must_hold else "CASE WHEN x THEN false ELSE y END"
        holds = fill_template(template, x=condition, y=holds)
    row = build_select([*values.values()] or [fill_template("true")], None, holds)
    join: Node = {"type": "JOIN", "join_type": "INNER", "ref_type": "CROSS", "condition": None, "using_columns": []}
    join |= {"left": subquery_node(row) | {"alias": "guard row"}, "right": subquery_node(query) | {"alias": "guarded"}}
    subquery["subquery"] = subquery["subquery"] | {"node": build_select([fill_template("guarded.*")], join)}
