"""Chooses the index entries that contain all rows which a query needs of an owned table. Pure.

Invariant: as in fixed_keys.py, the query has the same result over these rows as over the whole table.
"""

from __future__ import annotations

import itertools
import math
import re

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.ddl import TYPE_OF
from workers.engines.sql.parse.syntax_tree import Node, fold_case
from workers.engines.sql.plan.fixed_keys import KEYS_MAX, TableUse, equality_operands
from workers.engines.sql.schema.column_types import CHAR, UUID
from workers.engines.sql.schema.owned_keys import key_builder
from workers.engines.sql.schema.table import INTEGERS, Column, Table
from workers.engines.sql.values import storing
from workers.engines.sql.wire import Dialect

SPELLINGS = {  # by type: strings that a query and a write read as the same value
    "VARCHAR": re.compile(".*", re.DOTALL),
    CHAR: re.compile(".*", re.DOTALL),
    UUID: re.compile(r"[0-9a-fA-F-]+"),
    "BOOLEAN": re.compile("true|false|t|f"),
    "DATE": re.compile(r"\d{4}-\d\d-\d\d"),
    "TIMESTAMP": re.compile(r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?)?"),
    storing.ZONED: re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-]\d\d(?::\d\d)?)"),
    **dict.fromkeys(INTEGERS, re.compile(r"-?\d+")),
}
DECIMAL = re.compile(r"-?\d+(?:\.(\d+))?")


def index_keys_for_query(table: Table, uses: list[TableUse], dialect: Dialect) -> list[str] | None:
    """Keys of entries and of rows; None if the table must be scanned."""
    found = set[str]()
    for use in uses:
        if (entries := _index_keys_for_table_use(table, use, dialect)) is None:
            return None
        found.update(entries)
    return sorted(found) if uses and len(found) <= KEYS_MAX else None


def _index_keys_for_table_use(table: Table, use: TableUse, dialect: Dialect) -> list[str] | None:
    ready = (index for index in table.indexes if index.is_ready)
    for index in sorted(ready, key=lambda one: (one.number > 0, not one.is_unique, -len(one.columns))):
        entry_of = key_builder(table, index)
        values = [_required_values(table, column, use, dialect) for column in entry_of.columns]
        if all(values) and math.prod(map(len, values)) <= KEYS_MAX:
            return [entry for one in itertools.product(*values) if (entry := entry_of.key_of_values(one))]
    return None


def _required_values(table: Table, column: Column, use: TableUse, dialect: Dialect) -> storing.Texts:
    """The stored texts to which a condition restricts the column, or none."""
    for condition in use.conditions:
        texts = [_exact_constant(node, column) for node in equality_operands(condition, use, fold_case(column.name))]
        if texts and None not in texts:
            try:
                return storing.normalize_values(texts, table, column, dialect)
            except SqlError:
                continue
    return []


def _exact_constant(node: Node, column: Column) -> str | None:
    """Returns a constant's text, or None if the node is no constant or a cast could change its value."""
    is_decimal = column.type.startswith("DECIMAL")
    while node["class"] == "CAST" and not node["type_expr"].get("children", True):
        name = node["type_expr"].get("type_name", "")
        kind = (
            name.upper() if name.upper() in SPELLINGS else TYPE_OF.get(name.lower()) if name.lower() != "json" else ""
        )
        if kind != column.type and not (kind in INTEGERS and column.type in INTEGERS):
            return None
        node = node["child"]
    if node["class"] != "CONSTANT":
        return None
    kind, text = node["literal"]["kind"], str(node["literal"].get("text", ""))
    if is_decimal:
        found, scale = DECIMAL.fullmatch(text), int(column.type[:-1].partition(",")[2])
        return text if kind in ("STRING", "INTEGER", "NUMERIC") and found and len(found[1] or "") <= scale else None
    fits = kind in ("STRING", "INTEGER" if column.type in INTEGERS else column.type)
    return text if fits and column.type in SPELLINGS and SPELLINGS[column.type].fullmatch(text) else None
