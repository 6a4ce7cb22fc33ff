"""Splits a SELECT into a fragment that each process runs on its own rows, and a query that merges the results.

duckdb parses and prints the SQL, and its own aggregates export and combine their partial states, so the two halves mean
the same as the original. A query that this module does not understand is not split. Pure: the database is used only for
parsing, never for rows.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

from workers.engines.sql.database import connect
from workers.engines.sql.parse.scanner import identifiers_in_text, quote_literal
from workers.engines.sql.parse.syntax_tree import (
    TEXT_MAX,
    UNREAD,
    Node,
    UnanalyzableQuery,
    build_select,
    cast_node,
    column_ref_node,
    expression_type_names,
    find_expressions,
    integer_node,
    parse_query,
    print_query,
)
from workers.engines.sql.plan.join_placement import Shape
from workers.engines.sql.plan.joins import JoinInputs, TableSchema, input_name
from workers.engines.sql.plan.name_resolution import MOMENTS, NameResolver, deterministic_functions, is_aggregate
from workers.engines.sql.rewrite.postgres_semantics import CLOCKS
from workers.engines.sql.values.result_types import empty_table
from workers.engines.sql.wire import Dialect

PARTIALS = "partials"
KEPT_MAX = 256  # the size of the cache of split queries
ODD = ("sample", "qualify")
ODD_STAR = ("replace_list", "rename_list", "columns", "expr")
TRAVELS = re.compile(  # types that survive a round trip through Arrow
    r"BOOLEAN|U?(TINY|SMALL|BIG)INT|U?INTEGER|HUGEINT|FLOAT|DOUBLE|DECIMAL\(\d+,\d+\)|VARCHAR|BLOB|UUID|JSON|DATE|"
    r"TIME|TIMESTAMP( WITH TIME ZONE)?|INTERVAL"
)


class SplitQuery(NamedTuple):
    """The two statements that together answer a SELECT."""

    tables: list[str]  # each input's table
    shape: Shape
    fragment: str  # the query that each process runs on its share
    partials: pa.Schema  # the schema of the fragment's result
    merged: str  # the final query, over all fragments' results


class Select(NamedTuple):
    """A statement that is being split."""

    cursor: duckdb.DuckDBPyConnection  # has the inputs registered as empty tables
    node: Node
    reader: NameResolver
    source: Node  # FROM and WHERE as the fragment has them
    where: Node | None
    names: Sequence[str]  # the result's column names


def split_query(
    db: duckdb.DuckDBPyConnection, dialect: Dialect, text: str, tables: tuple[TableSchema, ...], now: str
) -> SplitQuery | None:
    """Splits a query into a fragment and a merge, or returns None if it must run unchanged. `now` is in UTC."""
    asks_time = not identifiers_in_text(text).isdisjoint(CLOCKS)
    return _try_split(db, dialect, text, tables, now) if asks_time else _cached_split(db, dialect, text, tables, "")


def _try_split(
    db: duckdb.DuckDBPyConnection, dialect: Dialect, text: str, tables: tuple[TableSchema, ...], now: str
) -> SplitQuery | None:
    if len(text) > TEXT_MAX:
        return None
    cursor = connect(db, dialect)
    try:
        return _split_select(cursor, deterministic_functions(db), text, tables, now)
    except UNREAD:
        return None
    finally:
        cursor.close()


_cached_split = functools.lru_cache(KEPT_MAX)(_try_split)


def _split_select(
    cursor: duckdb.DuckDBPyConnection, steady: frozenset[str], text: str, tables: tuple[TableSchema, ...], now: str
) -> SplitQuery:
    node = parse_query(cursor, text)
    if node["type"] != "SELECT_NODE" or any(node[part] for part in ODD) or node["cte_map"]["map"]:
        raise UnanalyzableQuery
    inputs, grouped = JoinInputs(node["from_table"], tables), _is_grouped(node)
    if not grouped and not _filters_more_than_scan(node, inputs.tables):
        raise UnanalyzableQuery
    for table in set(inputs.tables):
        cursor.register(table.name, empty_table(table.schema))
    whole = cursor.sql(text)
    names, types = whole.columns, whole.types
    for place, table in enumerate(inputs.tables):
        cursor.register(input_name(place), empty_table(table.schema))
    reader = NameResolver(steady, inputs.columns, node["select_list"], now)
    select = Select(
        cursor, node, reader, inputs.fragment_from_clause(reader), reader.resolve(node["where_clause"]), names
    )
    fragment, merged = _split_grouped_select(select) if grouped else _split_ungrouped_select(select)
    shape, partials = inputs.build_join_tree(cursor, select.source, select.where), cursor.sql(fragment).to_arrow_table()
    cursor.register(PARTIALS, partials)
    if cursor.sql(merged).types != types:
        raise UnanalyzableQuery
    return SplitQuery([table.name for table in inputs.tables], shape, fragment, partials.schema, merged)


def _is_grouped(node: Node) -> bool:
    by = node["group_sets"] or node["having"] or node["aggregate_handling"] == "FORCE_AGGREGATES"
    return bool(by) or any(map(is_aggregate, find_expressions(node)))


def _filters_more_than_scan(node: Node, tables: list[TableSchema]) -> bool:
    """Whether fragments may send fewer rows than a scan, which already applies simple comparisons."""
    modifiers, where = {one["type"] for one in node["modifiers"]}, node["where_clause"]
    if len(tables) > 1 or "DISTINCT_MODIFIER" in modifiers or {"ORDER_MODIFIER", "LIMIT_MODIFIER"} <= modifiers:
        return True
    return bool(find_expressions(where, "FUNCTION") if tables[0].kept else where)


def _cast_partial_results(names: list[str], kinds: list[str]) -> str:
    """Returns a subquery that casts the columns of `partials` back to their duckdb types."""
    if not all(map(TRAVELS.fullmatch, kinds)):
        raise UnanalyzableQuery
    typed = ", ".join(f"CAST({name} AS {kind}) AS {name}" for name, kind in zip(names, kinds, strict=True))
    return f"(SELECT * REPLACE ({typed}) FROM {PARTIALS})" if names else PARTIALS


def _require_plain_limit(node: Node) -> Node:
    """A modifier that is LIMIT and OFFSET by numbers."""
    plain = all(one["class"] in ("CONSTANT", "CAST", "TYPE") for one in find_expressions(node))
    if node["type"] != "LIMIT_MODIFIER" or not plain:
        raise UnanalyzableQuery
    return node


def _column_ordinal(node: Node) -> int:
    """The number of the answer's column that stands in GROUP BY or ORDER BY; 0 for an expression."""
    return int(node["literal"]["text"]) if node["class"] == "CONSTANT" and node["literal"]["kind"] == "INTEGER" else 0


# ---- rows ----


def _split_ungrouped_select(select: Select) -> tuple[str, str]:
    """Splits a query without aggregates. Each process sends its first rows with their sort keys."""
    cursor, reader, count = select.cursor, select.reader, len(select.names)
    picked = [
        _require_plain_star(one) if one["class"] == "STAR" else reader.resolve(one)
        for one in select.node["select_list"]
    ]
    modifiers = {one["type"]: one for one in select.node["modifiers"]}
    distinct, order = modifiers.pop("DISTINCT_MODIFIER", None), modifiers.pop("ORDER_MODIFIER", None)
    limits = [_require_plain_limit(one) for one in modifiers.values()]
    by = [reader.resolve_sort_key(one["expression"]) for one in order["orders"]] if order else []
    more = [one for one in by if not _column_ordinal(one)]
    if distinct and (distinct["distinct_on_targets"] or not all(one in picked for one in more)):
        raise UnanalyzableQuery
    names = [f"c{place}" for place in range(count + len(more))]
    places = [_column_ordinal(one) or count + 1 + more.index(one) for one in by]

    def order_by_modifiers(keys: list[Node]) -> list[Node]:
        orders = zip(order["orders"], keys, strict=True) if order else []
        return [order | {"orders": [one | {"expression": key} for one, key in orders]}] if order else []

    first = [found for one in limits if (found := _fragment_limit(cursor, one))]
    modifiers_each = [
        *filter(None, [distinct]),
        *(order_by_modifiers([*map(integer_node, places)]) if first else []),
        *first,
    ]
    each = print_query(cursor, build_select(picked + more, select.source, select.where) | {"modifiers": modifiers_each})
    rows = _cast_partial_results(names, [str(kind) for kind in cursor.sql(each).types])
    inner = parse_query(cursor, f"SELECT 1 FROM (SELECT {'DISTINCT' if distinct else ''} * FROM {rows}) AS {PARTIALS}")
    shown = [
        column_ref_node(PARTIALS, name) | {"alias": alias} for name, alias in zip(names, select.names, strict=False)
    ]
    last = [*order_by_modifiers([column_ref_node(PARTIALS, names[place - 1]) for place in places]), *limits]
    merged = print_query(cursor, inner | {"select_list": shown, "modifiers": last})
    return f"SELECT * FROM ({each}) AS found({', '.join(names)})", merged


def _require_plain_star(node: Node) -> Node:
    if any(node[part] for part in ODD_STAR):
        raise UnanalyzableQuery
    return node


def _fragment_limit(cursor: duckdb.DuckDBPyConnection, limit: Node) -> Node | None:
    """The LIMIT of a fragment, within which all rows of the answer lie; None if any row may belong to it."""
    if limit["limit_type"] != "ROW_COUNT" or limit["limit"] is None:
        return None
    numbers = [cast_node(one or integer_node(0), "BIGINT") for one in (limit["limit"], limit["offset"])]
    rows, skipped = cursor.sql(print_query(cursor, build_select(numbers))).fetchall()[0]
    return None if rows is None else limit | {"limit": integer_node(rows + (skipped or 0)), "offset": None}


# ---- groups ----


class MergeQueryRewriter:
    """Rewrites expressions to use the merged groups' columns: k0, k1 … for keys and p0, p1 … for aggregates."""

    def __init__(self, keys: list[Node]) -> None:
        self._keys, self.aggregates = keys, list[Node]()

    def rewrite_expression(self, node: Any) -> Any:
        if isinstance(node, list):
            return [self.rewrite_expression(one) for one in node]
        if not isinstance(node, dict):
            return node
        if "class" in node:
            if node in self._keys:
                return column_ref_node(PARTIALS, f"k{self._keys.index(node)}")
            if is_aggregate(node):
                if node not in self.aggregates:
                    self.aggregates.append(node)
                return column_ref_node(PARTIALS, f"p{self.aggregates.index(node)}")
            if node["class"] == "COLUMN_REF":
                raise UnanalyzableQuery
        return {name: self.rewrite_expression(value) for name, value in node.items()}

    def rewrite_order_or_limit(self, node: Node, reader: NameResolver) -> Node:
        """ORDER BY or LIMIT."""
        if node["type"] != "ORDER_MODIFIER":
            return _require_plain_limit(node)
        orders = [
            one | {"expression": self.rewrite_expression(reader.resolve_sort_key(one["expression"]))}
            for one in node["orders"]
        ]
        return node | {"orders": orders}


def _split_grouped_select(select: Select) -> tuple[str, str]:
    """The halves of a statement with aggregates: each process sends the states of its groups. An aggregate of distinct
    values has no state; the groups are divided by its argument instead, so that each value travels once a group."""
    cursor, node, reader = select.cursor, select.node, select.reader
    picked = [reader.resolve(one) for one in node["select_list"]]
    keys, sets = _grouping_keys(node, reader, picked)
    merger = MergeQueryRewriter(keys)
    shown = [merger.rewrite_expression(one) | {"alias": name} for one, name in zip(picked, select.names, strict=True)]
    having = merger.rewrite_expression(reader.resolve_having(node["having"]))
    modifiers = [merger.rewrite_order_or_limit(one, reader) for one in node["modifiers"]]
    if not keys and not merger.aggregates:
        raise UnanalyzableQuery
    by = {f"k{place}": key for place, key in enumerate(keys)}
    found, states = [*by], list[Node]()
    for place, one in enumerate(merger.aggregates):
        if one["distinct"]:
            by[f"d{place}"] = one["arguments"][0]["expression"]
            found.append(f"{one['function_name']}(DISTINCT d{place}) AS p{place}")
        else:
            state, merging = _split_aggregate(select, one, f"p{place}")
            states.append(state)
            found.append(f"{merging} AS p{place}")
    groups = (
        f"SELECT {', '.join(found)} FROM "
        f"{_cast_partial_results([*by], expression_type_names(cursor, [*by.values()], select.source))}"
    )
    if sets:
        listed = ", ".join(f"({', '.join(f'k{place}' for place in one)})" for one in sets)
        groups += f" GROUP BY GROUPING SETS ({listed})"
    inner = parse_query(cursor, f"SELECT 1 FROM ({groups}) AS {PARTIALS}")
    outer = inner | {"select_list": shown, "where_clause": having, "modifiers": modifiers}
    named = [one | {"alias": name} for name, one in by.items()]
    return print_query(cursor, build_select(named + states, select.source, select.where, len(by))), print_query(
        cursor, outer
    )


def _grouping_keys(node: Node, reader: NameResolver, picked: list[Node]) -> tuple[list[Node], list[list[int]]]:
    """The expressions to group by, and the sets of them."""
    if node["aggregate_handling"] == "FORCE_AGGREGATES":  # GROUP BY ALL
        keys = [one for one in picked if not any(map(is_aggregate, find_expressions(one)))]
        if not all(find_expressions(one, "COLUMN_REF") for one in keys):
            raise UnanalyzableQuery
        return keys, [[*range(len(keys))]] if keys else []
    keys = [
        picked[_column_ordinal(one) - 1] if _column_ordinal(one) else reader.resolve(one)
        for one in node["group_expressions"]
    ]
    if len(node["group_sets"]) > 1 and _may_be_equal(keys):
        raise UnanalyzableQuery  # duckdb matches the keys of grouping sets by their spelling
    return keys, node["group_sets"]


def _may_be_equal(keys: list[Node]) -> bool:
    """Whether two keys are equal, or a column of USING is named both with and without its table."""
    named = [one["column_names"] for one in find_expressions(keys, "COLUMN_REF")]
    twice = any(len(names) > 1 and names[-1:] in named for names in named)
    return twice or any(key in keys[:place] for place, key in enumerate(keys))


def _split_aggregate(select: Select, aggregate: Node, alias: str) -> tuple[Node, str]:
    """Returns the expression that exports an aggregate's partial state, and the SQL that merges the states."""
    name, arguments = aggregate["function_name"], [*aggregate["arguments"]]
    kinds = expression_type_names(select.cursor, [one["expression"] for one in arguments], select.source)
    for place, one in enumerate(arguments):
        # These aggregates keep their states as DOUBLE.
        if name in MOMENTS or (name in ("sum", "avg") and kinds[place] == "FLOAT"):
            arguments[place], kinds[place] = (
                {"name": "", "expression": cast_node(one["expression"], "DOUBLE")},
                "DOUBLE",
            )
    state = f"to_aggregate_state({alias}, {quote_literal(name)}, [{', '.join(map(quote_literal, kinds))}])"
    exported = aggregate | {"arguments": arguments, "alias": alias, "export_state": True}
    return exported, f"finalize(combine_aggr({state}))"
