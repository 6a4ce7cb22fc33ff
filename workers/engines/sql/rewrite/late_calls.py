"""Makes a select list call sequences and expand sets after its query has sorted, as PostgreSQL does. Pure.

duckdb computes the whole list first. So the query becomes a subquery, which gives the operands of those calls:

    SELECT nextval('s') + n FROM t ORDER BY a LIMIT 3
    SELECT nextval('s') + c1 FROM (SELECT NULL, n FROM t ORDER BY a LIMIT 3) AS part (c0, c1)
"""

from __future__ import annotations

from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.stored_expressions import STATEFUL
from workers.engines.sql.parse.syntax_tree import (
    Node,
    build_select,
    column_ref_node,
    fill_template,
    find_expressions,
    fold_case,
    is_constant,
    replace_node,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import BOUND, RELATION, UNNAMED, Binder
from workers.engines.sql.rewrite.positions import set_ordinals
from workers.engines.sql.rewrite.select_parts import (
    DISTINCT,
    LIMIT,
    ORDER,
    SET_CALLS,
    called_name,
    calls_of,
    has_duckdb_expansion,
    has_plain_distinct,
    has_subquery_or_window,
    is_aggregate_call,
    key_values,
    modifier_of,
    own_expressions,
    result_values,
)


def postpone_calls(query: Node, binder: Binder) -> None:
    """Rewrites a bound SELECT in place. Raises SqlError."""
    if has_plain_distinct(query) or not calls_of(STATEFUL | SET_CALLS, query["select_list"]):
        return
    if not result_values(query) or has_duckdb_expansion(query, binder):
        if query["modifiers"] and query.get(BOUND) and (calls := calls_of(STATEFUL, query["select_list"])):
            message = f"{called_name(calls[0])} with ORDER BY or LIMIT is not supported in this select list"
            raise SqlError("0A000", message, "list the columns")
        return
    limit = modifier_of(query, LIMIT)
    may_get_sort = query["from_table"]["type"] == "JOIN" or has_subquery_or_window(query)  # from element_order.py
    if (query["modifiers"] or may_get_sort) and _can_postpone(query, STATEFUL):
        inner = _move_to_outer_query(query, STATEFUL, binder)
        if limit.get("offset") and limit["limit_type"] == "ROW_COUNT":  # the skipped rows draw numbers too
            query["modifiers"] = [limit | {"limit": None}]
            total = "x::BIGINT + coalesce(y::BIGINT, 0)"
            limit["limit"] = fill_template(total, x=limit["limit"] or fill_template("NULL"), y=limit["offset"])
            limit["offset"] = None
        query = inner
    # A sort with LIMIT keeps only a few rows. It stays as it is, and element_order.py breaks its ties.
    keeps_sort = limit and not modifier_of(query, DISTINCT) and set_ordinals(query)
    if modifier_of(query, ORDER) and not keeps_sort and _can_postpone(query, SET_CALLS):
        inner = _move_to_outer_query(query, SET_CALLS, binder)
        if limit:
            inner["modifiers"].remove(limit)
            query["modifiers"] = [limit]


def _can_postpone(query: Node, functions: frozenset[str]) -> bool:
    """Whether the select list has such calls, and nothing else needs them. duckdb lets expressions use aliases."""
    items = query["select_list"]
    aliases = {fold_case(item["alias"]) for item in items if calls_of(functions, [item])}
    names = (one["column_names"] for one in find_expressions(query, "COLUMN_REF") if RELATION not in one)
    is_named = any(fold_case(name[0]) in aliases for name in names)
    return bool(aliases) and not is_named and not calls_of(functions, key_values(query))


def _move_to_outer_query(query: Node, functions: frozenset[str], binder: Binder) -> Node:
    """Returns the subquery. Its columns keep their places, since its clauses may name them by number."""
    columns = query[BOUND]
    operands = Operands(query, functions)
    outer_items = list[Node]()
    for place, (value, (name, kind)) in enumerate(zip(result_values(query), columns, strict=True)):
        is_moved = is_constant(value) or calls_of(functions, [value])
        item = operands.extract(value) if is_moved else column_ref_node(_column_name(place))
        outer_items.append(item | {"alias": name or UNNAMED, BOUND: kind})
    kept = [fill_template("NULL") if calls_of(functions, [item]) else item for item in query["select_list"]]
    columns += tuple(("", binder.type_of(value)) for value in operands.values)
    inner = query | {"select_list": kept + operands.values, "cte_map": {"map": []}, BOUND: columns}
    source = subquery_node(inner, [*map(_column_name, range(len(columns)))])
    replace_node(query, build_select(outer_items, source) | {"cte_map": query["cte_map"], BOUND: query[BOUND]})
    return inner


def _column_name(place: int) -> str:
    return f"sorted column {place}"


class Operands:
    """The parts of postponed expressions that only the subquery can compute. They are as small as possible, so that
    CASE still skips its other branches."""

    def __init__(self, query: Node, functions: frozenset[str]) -> None:
        self.values = list[Node]()
        self._functions = functions
        self._first_place = len(query[BOUND])
        self._has_groups = bool(query["group_expressions"])

    def extract(self, part: Any, variables: frozenset[str] = frozenset()) -> Any:
        """A copy that takes its operands from the subquery. `variables` are those of the lambdas around it."""
        if isinstance(part, list):
            return [self.extract(one, variables) for one in part]
        if not isinstance(part, dict):
            return part
        if part.get("class") == "LAMBDA":
            variables |= _first_names(part["lhs"])
        elif "class" in part and self._is_operand(part) and variables.isdisjoint(_first_names(part)):
            column = column_ref_node(_column_name(self._first_place + len(self.values)))
            self.values.append(part | {"alias": ""})
            return column | {"alias": part.get("alias", "")}
        return {field: self.extract(one, variables) for field, one in part.items()}

    def _is_operand(self, node: Node) -> bool:
        if node["class"] in ("COLUMN_REF", "POSITIONAL_REFERENCE", "SUBQUERY", "WINDOW") or is_aggregate_call(node):
            return True
        if called_name(node) in SET_CALLS - self._functions:
            return True
        if calls_of(self._functions, [node]):
            return False
        may_be_group = (
            self._has_groups and _first_names(node) and not any(map(is_aggregate_call, own_expressions([node])))
        )
        return bool(may_be_group) or any(one["expression"]["class"] == "STAR" for one in node.get("arguments", ()))


def _first_names(node: Node) -> set[str]:
    return {fold_case(one["column_names"][0]) for one in find_expressions(node, "COLUMN_REF")}
