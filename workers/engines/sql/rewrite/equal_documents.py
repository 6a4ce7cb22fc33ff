"""Lets GROUP BY and DISTINCT take equal values of jsonb, such as 1 and 1.0, for one. Pure.

duckdb holds them as texts. So they are grouped by a key without trailing zeros, and one of the texts is shown.
"""

from __future__ import annotations

from typing import Any

import msgspec

from workers.engines.sql.parse.syntax_tree import (
    Node,
    child_expressions,
    fill_template,
    fold_case,
    integer_node,
    replace_node,
)
from workers.engines.sql.rewrite.binder import BOUND, IS_STORED, RELATION, cast_to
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
from workers.engines.sql.rewrite.sql_type import JSONB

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
    if any(item["class"] == "STAR" for item in items) or has_volatile_call(items) or calls_of(SET_CALLS, items):
        return
    if len(query["group_sets"]) == 1:
        _group_by_keys(query, keys)
    if targets == [] and any(item.get(BOUND) == JSONB for item in items):
        targets += map(integer_node, range(1, len(items) + 1))
    for target in targets or ():
        if (value := _named_item(target, items, prefers_alias=True)).get(BOUND) == JSONB:
            replace_node(target, _key_of(value))


def _key_of(value: Node) -> Node:
    return expand(STORED_KEY if value.get(IS_STORED) else COMPUTED_KEY, [value | {"alias": ""}])


def _named_item(key: Node, items: list[Node], prefers_alias: bool) -> Node:
    """The selected expression whose number or alias the key is, or else the key."""
    names = [*map(fold_case, key.get("column_names", ()))] if prefers_alias or not key.get(RELATION) else []
    for number, item in enumerate(items, 1):
        if names == [fold_case(item["alias"])] or key.get("literal") == {"kind": "INTEGER", "text": str(number)}:
            return item
    return key


def _group_by_keys(query: Node, keys: list[Node]) -> None:
    items = query["select_list"]
    clauses = [items, query.get("having"), query.get("qualify"), query["modifiers"]]
    if any(
        part["class"] == "SUBQUERY" or part["type"] == "GROUPING_FUNCTION" for part in own_expressions([{"": clauses}])
    ):
        return
    grouped = set[bytes]()
    for key in keys:
        if (value := _named_item(key, items, prefers_alias=False)).get(BOUND) == JSONB:
            grouped.add(_fingerprint(value))
            replace_node(key, _key_of(value))
    sort_keys = child_expressions({"modifiers": query["modifiers"]})
    by_name = {id(key) for key in sort_keys if _named_item(key, items, prefers_alias=True) is not key}
    for expression in [*child_expressions({"clauses": clauses})] if grouped else ():
        if id(expression) not in by_name:
            _show_one_text(expression, grouped)


def _show_one_text(node: Node, grouped: set[bytes]) -> None:
    if node.get(BOUND) == JSONB and _fingerprint(node) in grouped:
        replace_node(node, cast_to(fill_template("min(x::VARCHAR)", x=node), JSONB))
    elif not is_aggregate_call(node):
        for part in child_expressions(node):
            _show_one_text(part, grouped)


def _fingerprint(expression: Node) -> bytes:
    """It is the same wherever the query repeats the expression."""

    def essence(part: Any) -> Any:
        if type(part) is not dict:
            return [*map(essence, part)] if type(part) in (list, tuple) else part
        if "column_names" in part:
            return part.get(RELATION), fold_case(part["column_names"][-1])
        return {field: essence(value) for field, value in sorted(part.items()) if field not in IGNORED_FIELDS}

    return msgspec.json.encode(essence(expression), enc_hook=str)
