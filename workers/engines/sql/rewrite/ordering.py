"""Makes enums, jsonb and inet compare and sort as in PostgreSQL, for postgres_semantics.py. Pure.

duckdb holds them as text. So they are replaced by sort keys wherever their order matters.
"""

from __future__ import annotations

from collections.abc import Callable

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    column_ref_node,
    fill_template,
    fold_case,
    function_call_node,
    replace_node,
    select_all,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import BOUND, ORDERED_SETS, Columns, cast_to, picked_value
from workers.engines.sql.rewrite.functions import text_operation_node
from workers.engines.sql.rewrite.json_semantics import json_operation_node
from workers.engines.sql.rewrite.sql_type import (
    BPCHAR,
    INET,
    JSON,
    JSONB,
    Family,
    SqlType,
)


def has_own_order(kind: SqlType) -> bool:
    return kind in (JSON, JSONB, INET) or kind.is_enum


def sort_key(value: Node, kind: SqlType) -> Node:
    if kind == BPCHAR:
        return fill_template("rtrim(x, ' ')", x=value)
    if kind == INET:
        return text_operation_node("inet key", value | {"alias": ""})
    return cast_to(value, kind) if kind.is_enum else json_operation_node("sort key", value | {"alias": ""})


def first_extreme(name: str, values: list[Node], kind: SqlType) -> Node | None:
    """greatest or least of jsonb, bpchar or intervals. Of equal values, the first wins. duckdb's own would compare
    jsonb as text, count trailing spaces, and take 25 hours for less than a day."""
    is_interval = kind.family is Family.INTERVAL
    if name not in ("greatest", "least") or not (kind in (JSONB, BPCHAR) or is_interval):
        return None
    best, other = (column_ref_node(word) for word in ("best value", "other value"))
    keys = [value if is_interval else sort_key(value, kind) for value in (best, other)]
    template = f"""list_reduce(x, lambda "best value", "other value":
        CASE WHEN z {">" if name == "greatest" else "<"} y OR "best value" IS NULL THEN "other value"
        ELSE "best value" END)"""
    listed = function_call_node("list_value", *(cast_to(value, kind) for value in values))
    return fill_template(template, x=listed, y=keys[0], z=keys[1])


def rewrite_sort_keys(node: Node, type_of: Callable[[Node], SqlType], columns: Columns) -> None:
    """Rewrites the sort keys of a window, an aggregate, or a query with these columns."""
    holders = [*node.get("modifiers", ()), node.get("order_bys") or {}, node]
    for order in [order for one in holders for name in ("orders", "arg_orders") for order in one.get(name, ())]:
        value, items = order["expression"], node.get("select_list", ())
        kind, name = type_of(value), fold_case(".".join(value.get("column_names", ())))
        for place, (shown, own) in enumerate(columns):
            if (name and fold_case(shown) == name) or value.get("literal", {}).get("text") == str(place + 1):
                is_listed = len(items) == len(columns) and items[place]["class"] != "STAR"
                value, kind = items[place] if is_listed else column_ref_node(shown), own
                break
        if has_own_order(kind):
            order["expression"] = sort_key(value, kind)
            if node["type"] == "SET_OPERATION_NODE":  # it can be sorted only by its columns
                outer = select_all(subquery_node(node | {"modifiers": []}))
                replace_node(node, outer | {"modifiers": node["modifiers"], BOUND: columns})


def check_ordered_set(call: Node, type_of: Callable[[Node], SqlType]) -> None:
    """The result of such an aggregate would be a sort key instead of its value. Raises SqlError."""
    value = picked_value(call) if call["function_name"].lower() in ORDERED_SETS else None
    if value and has_own_order(kind := type_of(value)) and not kind.is_enum:
        raise SqlError("0A000", f"WITHIN GROUP of {str(kind).lower()} is not supported", "use ORDER BY and LIMIT")


def sort_distinct_values(call: Node) -> None:
    """PostgreSQL finds an aggregate's distinct values by sorting them, and programs rely on that order."""
    match call:
        case {"function_name": "array_agg" | "string_agg", "distinct": True, "order_bys": {"orders": []}}:
            for value in (one for one in arguments_of(call)[:1] if "literal" not in one):
                call["order_bys"]["orders"].append(
                    {"type": "ASCENDING", "null_order": "NULLS LAST", "expression": value}
                )
