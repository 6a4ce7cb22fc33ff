"""Chooses the index entries that contain all rows which a query needs of an owned table. Pure.

Invariant: as in fixed_keys.py, the query has the same result over these rows as over the whole table.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from workers.engines.sql.parse.syntax_tree import Node, fold_case
from workers.engines.sql.plan.fixed_keys import KEYS_MAX, TableUse, equality_operands
from workers.engines.sql.schema.column_types import CHAR, INET
from workers.engines.sql.schema.owned_keys import IndexKeyBuilder, key_builder
from workers.engines.sql.schema.table import INTEGERS, Column, Index, Table
from workers.engines.sql.values.scalars import UnsupportedByPlan, base_type_name, format_value, parser_for_column
from workers.engines.sql.values.types import type_named


def choose_index(table: Table, fixed: Collection[int]) -> Index | None:
    """The best index for conditions that fix the values of the columns at these places."""
    usable = (one for one in table.indexes if one.is_ready and {*table.column_positions(one.columns)} <= {*fixed})
    return min(usable, key=lambda one: (one.number > 0, not one.is_unique, -len(one.columns)), default=None)


def entry_keys(builder: IndexKeyBuilder, values: Sequence[Sequence[Any]], most: int) -> list[str]:
    """The entries for all combinations of these values of an index's columns. Raises UnsupportedByPlan."""
    if math.prod(map(len, values)) > most:
        raise UnsupportedByPlan
    texts = ([format_value(one) for one in some if one is not None] for some in values)
    return [*dict.fromkeys(filter(None, map(builder.key_of_values, itertools.product(*texts))))]


def index_keys_for_query(table: Table, uses: list[TableUse]) -> list[str]:
    """The keys of entries and of rows for a query that duckdb runs; none if the table must be scanned."""
    found = set[str]()
    for use in uses:
        fixed = dict[int, list[Any]]()
        for (place, column), condition in itertools.product(enumerate(table.columns), use.conditions):
            with suppress(UnsupportedByPlan):
                if 0 < len(values := equality_operands(condition, use, fold_case(column.name))) <= KEYS_MAX:
                    fixed[place] = [_exact_value(one, column) for one in values]
        if (index := choose_index(table, fixed)) is None:
            return []
        try:
            places = table.column_positions(index.columns)
            found.update(entry_keys(key_builder(table, index), [fixed[at] for at in places], KEYS_MAX - len(found)))
        except UnsupportedByPlan:
            return []
    return sorted(found)


def _exact_value(node: Node, column: Column) -> Any:
    """A constant in the column's type. Raises UnsupportedByPlan for other nodes, and casts that could change it."""
    kind = base_type_name(column)
    match node:
        case {"class": "CAST", "child": child, "type_expr": {"type_name": name, "children": sizes}}:
            value, own = _exact_value(child, column), known.duck if (known := type_named(name)) else ""
            if own == kind == "DECIMAL":
                if len(sizes) == 2 and -value.as_tuple().exponent <= int(sizes[1]["literal"]["text"]):
                    return value
            elif not sizes and (own == kind or {own, kind} <= {*INTEGERS} or (own, kind) == ("VARCHAR", INET)):
                return value
        case {"literal": {"kind": "STRING", "text": text}} if kind in (CHAR, INET):
            return text
        case {"literal": {"kind": form, "text": text}} if kind != "DOUBLE":
            if form in ("STRING", kind) or (form in ("INTEGER", "NUMERIC") and kind in (*INTEGERS, "DECIMAL")):
                return parser_for_column(column)(text)
    raise UnsupportedByPlan
