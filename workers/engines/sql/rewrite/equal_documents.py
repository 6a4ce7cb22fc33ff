"""Lets GROUP BY and DISTINCT take equal values of jsonb, such as 1 and 1.0, for one. Pure.

duckdb holds them as texts. So they are grouped by a key without trailing zeros, and one of the texts is shown.
Where no aggregate can choose one, the values themselves lose those zeros.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    build_select,
    child_expressions,
    column_ref_node,
    fill_template,
    find_expressions,
    fold_case,
    integer_node,
    replace_node,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import BOUND, IS_STORED, RELATION, Columns, cast_to
from workers.engines.sql.rewrite.bound_call import expand
from workers.engines.sql.rewrite.json_members import EXTRACTION
from workers.engines.sql.rewrite.select_parts import (
    DISTINCT,
    SET_CALLS,
    calls_of,
    has_volatile_call,
    is_aggregate_call,
    modifier_of,
    own_expressions,
)
from workers.engines.sql.rewrite.sql_type import JSONB, SqlType

KEY = "CASE WHEN regexp_matches(x::VARCHAR, '{}') THEN json_operation('group key', [x::VARCHAR]) ELSE x::VARCHAR END"
# A table's texts are canonical, but a computed object or array may lack its spaces.
STORED_KEY, COMPUTED_KEY = KEY.format(r"\.\d*0\b"), KEY.format(r"^([[{]|-?\d+\.)")
IGNORED_FIELDS = ("alias", "query_location", "query_location_length", "qualified_name", BOUND, EXTRACTION)


def merge_equal_documents(query: Node, written_keys: int) -> None:
    """Takes a SELECT whose expressions have their types. GROUP BY may have further keys than the written ones, which
    depend on those. A query stays as it is if its uses of a document cannot all be found."""
    items, keys = query["select_list"], query["group_expressions"][:written_keys]
    targets = modifier_of(query, DISTINCT).get("distinct_on_targets")
    if not any(value.get(BOUND) == JSONB for value in (*items, *keys, *(targets or ()))):
        return
    has_star = any(item["class"] == "STAR" for item in items)
    is_repeatable = not (has_volatile_call(items) or calls_of(SET_CALLS, items))
    if query["group_sets"] and not has_star:
        _group_by_keys(query, keys, picks_text=is_repeatable and len(query["group_sets"]) == 1)
    if not is_repeatable or has_star:
        for item in (_named_item(target, items, prefers_alias=True) for target in targets) if targets else items:
            if targets is not None and item.get(BOUND) == JSONB:
                replace_node(item, without_trailing_zeros(item))
        return
    if targets == [] and any(item.get(BOUND) == JSONB for item in items):
        targets += map(integer_node, range(1, len(items) + 1))
    for target in targets or ():
        if (value := _named_item(target, items, prefers_alias=True)).get(BOUND) == JSONB:
            replace_node(target, _key_of(value))


def merge_in_union(query: Node, columns: Columns) -> None:
    """Turns a bound UNION with documents into DISTINCT ON their keys."""
    if query["setop_type"] != "UNION" or query["setop_all"] or all(kind != JSONB for _, kind in columns):
        return
    names = [f"united {place}" for place in range(len(columns))]
    values = [column_ref_node(name) | {BOUND: kind} for name, (_, kind) in zip(names, columns, strict=True)]
    items = [value | {"alias": name} for value, (name, _) in zip(values, columns, strict=True)]
    rows = query | {"setop_all": True, "modifiers": [], "cte_map": {"map": []}, BOUND: columns}
    keys = [_key_of(value) if value[BOUND] == JSONB else value for value in values]
    modifiers = [{"type": DISTINCT, "distinct_on_targets": keys}, *query["modifiers"]]
    select = build_select(items, subquery_node(rows, names))
    replace_node(query, select | {"modifiers": modifiers, "cte_map": query["cte_map"]})


def merge_in_call(call: Node, type_of: Callable[[Node], SqlType]) -> None:
    """The same for the partitions of a window, and for an aggregate that collects distinct values."""
    for key in call.get("partitions", ()):
        if type_of(key) == JSONB:
            replace_node(key, _key_of(key))
    if call.get("distinct") and call["function_name"].lower().endswith("_agg"):
        for value in arguments_of(call):
            if type_of(value) == JSONB:
                replace_node(value, without_trailing_zeros(value))


def without_trailing_zeros(value: Node) -> Node:
    return cast_to(_key_of(value), JSONB)


def _key_of(value: Node) -> Node:
    return expand(STORED_KEY if value.get(IS_STORED) else COMPUTED_KEY, [value | {"alias": ""}])


def _named_item(key: Node, items: list[Node], prefers_alias: bool) -> Node:
    """The selected expression whose number or alias the key is, or else the key."""
    names = [*map(fold_case, key.get("column_names", ()))] if prefers_alias or not key.get(RELATION) else []
    for number, item in enumerate(items, 1):
        if names == [fold_case(item["alias"])] or key.get("literal") == {"kind": "INTEGER", "text": str(number)}:
            return item
    return key


def _group_by_keys(query: Node, keys: list[Node], picks_text: bool) -> None:
    items = query["select_list"]
    clauses = [items, query.get("having"), query.get("qualify"), query["modifiers"]]
    documents = [(key, value) for key in keys if (value := _named_item(key, items, False)).get(BOUND) == JSONB]
    grouped = {_fingerprint(value) for _, value in documents}
    subqueries = [part for part in own_expressions([{"": clauses}]) if part["class"] == "SUBQUERY"]
    if any(part.get(BOUND) == JSONB and _fingerprint(part) in grouped for part in find_expressions(subqueries)):
        return
    picks_text &= not any(part["type"] == "GROUPING_FUNCTION" for part in own_expressions([{"": clauses}]))
    for key, value in documents:
        if picks_text or key is value:
            replace_node(key, _key_of(value) if picks_text else without_trailing_zeros(value))
    sort_keys = child_expressions({"modifiers": query["modifiers"]})
    by_name = {id(key) for key in sort_keys if _named_item(key, items, prefers_alias=True) is not key}
    for expression in [*child_expressions({"clauses": clauses})] if grouped else ():
        if id(expression) not in by_name:
            _show_one_text(expression, grouped, picks_text)


def _show_one_text(node: Node, grouped: set[bytes], picks_text: bool) -> None:
    if node.get(BOUND) == JSONB and _fingerprint(node) in grouped:
        picked = cast_to(fill_template("min(x::VARCHAR)", x=node), JSONB)
        replace_node(node, picked if picks_text else without_trailing_zeros(node))
    elif node["class"] != "SUBQUERY" and not is_aggregate_call(node):
        for part in child_expressions(node):
            _show_one_text(part, grouped, picks_text)


def _fingerprint(expression: Node) -> bytes:
    """It is the same wherever the query repeats the expression."""

    def essence(part: Any) -> Any:
        if type(part) is not dict:
            return [*map(essence, part)] if type(part) in (list, tuple) else part
        if "column_names" in part:
            return part.get(RELATION), fold_case(part["column_names"][-1])
        return {field: essence(value) for field, value in sorted(part.items()) if field not in IGNORED_FIELDS}

    return msgspec.json.encode(essence(expression), enc_hook=str)
