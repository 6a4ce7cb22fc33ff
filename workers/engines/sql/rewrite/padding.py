"""Pads a result column that mixes char(n) with string constants, which keep their own spaces. Pure.

Invariant: inside a query both lack trailing spaces, so they compare, group and join as in PostgreSQL. Only the client
sees spaces. The query adds them if it never compares the column. Otherwise the constants are found by value.
"""

from __future__ import annotations

from copy import deepcopy

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import structs

from workers.engines.sql.parse.syntax_tree import (
    Node,
    child_expressions,
    fill_template,
    find_expressions,
    fold_case,
    function_call_node,
    is_string_constant,
    replace_node,
    string_node,
)
from workers.engines.sql.rewrite.binder import BOUND, alternatives
from workers.engines.sql.rewrite.bound_call import expand
from workers.engines.sql.rewrite.sql_type import SqlType


def pad_in_query(query: Node) -> None:
    """Pads the mixed columns of the outermost query where that is safe. Their types then have no length."""
    columns = list(query[BOUND])
    for place, (name, kind) in enumerate(columns):
        if kind.has_constants and (values := _uncompared_values(query, place)):
            for value in values:
                _pad(value, kind.modifiers)
            columns[place] = name, structs.replace(kind, modifiers="")
    query[BOUND] = tuple(columns)


def pad_in_result(values: pa.ChunkedArray, kind: SqlType) -> pa.ChunkedArray:
    """Pads a mixed column, except for the values that equal one of its constants."""
    constants = pa.array(kind.constants, pa.string())
    places = pc.index_in(values, pc.utf8_rtrim(constants, " "))
    return pc.coalesce(pc.take(constants, places), pc.utf8_rpad(values, int(kind.modifiers)))


def pad_mixed_value(value: Node, kind: SqlType, may_be_key: bool) -> Node:
    """Pads an argument of a function that sees spaces. Its constants are found by value if they are out of reach, or if
    it must still match a key of GROUP BY."""
    padded = deepcopy(value)
    branches = _branches(padded)
    if not may_be_key and all(is_string_constant(branch) or not _constants_of(branch) for branch in branches):
        for branch in branches:
            _pad(branch, kind.modifiers)
        return padded
    constants = function_call_node("list_value", *map(string_node, kind.constants))
    trimmed = function_call_node("list_value", *(string_node(text.rstrip(" ")) for text in kind.constants))
    return expand(f"coalesce(y[list_position(z, x)], rpad(x, {kind.modifiers}, ' '))", [value, constants, trimmed])


def _uncompared_values(query: Node, place: int) -> list[Node]:
    """The expressions that make up a column, or none if the query may compare it or its constants are out of reach."""
    if query["type"] == "SET_OPERATION_NODE":
        is_appended = query["setop_type"] == "UNION" and query["setop_all"] and not _may_sort_by(query, place)
        parts = [_uncompared_values(one, place) for one in query["children"] if is_appended]
        return [value for part in parts for value in part] if all(parts) else []
    if query["type"] != "SELECT_NODE" or _is_grouped(query) or _may_sort_by(query, place):
        return []
    items = query["select_list"]
    source = query["from_table"]
    values = list[Node]()
    if all(item["class"] != "STAR" for item in items) and len(items) == len(query[BOUND]):
        values = _branches(items[place])
    elif len(items) == 1 and not query["where_clause"] and source.get(BOUND) == query[BOUND]:
        if source["type"] == "SUBQUERY":
            return _uncompared_values(source["subquery"]["node"], place)
        values = [value for row in source.get("values", ()) for one in row[place:][:1] for value in _branches(one)]
    return values if all(is_string_constant(one) or not _constants_of(one) for one in values) else []


def _is_grouped(query: Node) -> bool:
    return bool(query["group_expressions"]) or query["aggregate_handling"] != "STANDARD_HANDLING"


def _may_sort_by(query: Node, place: int) -> bool:
    """Whether DISTINCT or ORDER BY may use a result column."""
    if any(one["type"] == "DISTINCT_MODIFIER" for one in query["modifiers"]):
        return True
    name = fold_case(query[BOUND][place][0])
    orders = [one for one in query["modifiers"] if one["type"] == "ORDER_MODIFIER"]
    return any(
        key["class"] == "STAR"
        or key.get("literal", {}).get("text") == str(place + 1)
        or any(fold_case(one["column_names"][-1]) == name for one in find_expressions(key, "COLUMN_REF"))
        for key in child_expressions({"modifiers": orders})
    )


def _branches(value: Node) -> list[Node]:
    return [branch for one in alternatives(value) for branch in _branches(one)] or [value]


def _constants_of(value: Node) -> tuple[str, ...]:
    return value[BOUND].constants if BOUND in value else ()


def _pad(value: Node, length: str) -> None:
    if constants := _constants_of(value):
        replace_node(value, string_node(constants[0]))
    else:
        replace_node(value, fill_template(f"rpad(x, {length}, ' ')", x=value))
