"""Rewrites conditions such as `ts > now() - INTERVAL 1 HOUR` so that they limit which samples are read. Pure.

To compare a timestamp with a zoned one, duckdb converts the column, and then cannot push the condition down to the
scan. All times are in UTC here, so the value can be converted instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress

import duckdb

from workers.engines.sql.database import connect
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import (
    TEXT_MAX,
    UNREAD,
    Node,
    cast_node,
    conjuncts,
    expression_type_names,
    find_expressions,
    parse_query,
    print_query,
)
from workers.engines.sql.rewrite.row_values import COMPARISONS
from workers.engines.sql.schema.table import SAMPLE
from workers.engines.sql.values.scalars import ZONED
from workers.engines.sql.wire import Dialect

SIDES = ("left", "right"), ("right", "left")
WITH_OFFSET = re.compile(r"\d{4}-.*:\d\d(\.\d*)? ?[+-]\d\d(:?\d\d)?")  # as a timestamp it would lose the offset


def _is_time(node: Node) -> bool:
    return bool(node["class"] == "COLUMN_REF" and node["column_names"][-1].lower() == SAMPLE[0])


def _timestamp_conditions(tree: Node) -> Iterator[tuple[Node, list[str]]]:
    """Yields the conditions on `ts`, each with the fields that hold its bounds. Select lists are skipped, because a
    rewrite would rename result columns."""
    for node in walk_nodes(tree, without="select_list"):
        for one in conjuncts(node.get("where_clause") or node.get("condition")):
            if one["type"] == "COMPARE_BETWEEN" and _is_time(one["input"]):
                yield one, ["lower", "upper"]
            elif one["type"] in COMPARISONS:
                yield from ((one, [side]) for side, other in SIDES if _is_time(one[other]))


def _is_zoned(cursor: duckdb.DuckDBPyConnection, value: Node) -> bool:
    if value["class"] == "CONSTANT":
        return bool(WITH_OFFSET.fullmatch(value["literal"]["text"]))
    if find_expressions(value, "SUBQUERY"):
        return False
    try:
        return expression_type_names(cursor, [value]) == [ZONED]
    except duckdb.Error:  # the value refers to a column
        return False


def without_zones(db: duckdb.DuckDBPyConnection, dialect: Dialect, text: str) -> str:
    """Converts the timestamptz bounds on `ts` to timestamps, and returns the statement."""
    with connect(db, dialect) as cursor, suppress(*UNREAD):
        tree, changed = parse_query(cursor, text) if len(text) <= TEXT_MAX else {}, False
        for condition, sides in [*_timestamp_conditions(tree)]:
            if any(_is_zoned(cursor, condition[side]) for side in sides):  # then duckdb reads all bounds with a zone
                condition |= {side: cast_node(cast_node(condition[side], ZONED), "TIMESTAMP") for side in sides}
                changed = True
        if changed:
            return print_query(cursor, tree)
    return text
