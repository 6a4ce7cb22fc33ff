"""Chooses the keys that contain all rows which a statement needs of a table, for plans and for duckdb. Pure.

Invariant: a query has the same result over the rows of these keys as over whole tables. Whatever is not recognised
restricts nothing.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_text import for_duckdb_parser
from workers.engines.sql.parse.postgres import Tree, walk_nodes
from workers.engines.sql.parse.scanner import cached_by_text
from workers.engines.sql.parse.syntax_tree import (
    TEXT_MAX,
    UNREAD,
    Node,
    conjuncts,
    empty_database,
    fold_case,
    parse_query,
)
from workers.engines.sql.plan.expressions import KEY_COLUMN, KEY_PLACE, all_of, column_reference, comparison
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.schema.addresses import parse_address
from workers.engines.sql.schema.column_types import CHAR, INET
from workers.engines.sql.schema.table import INTEGERS, Column, Table
from workers.engines.sql.values.scalars import UnsupportedByPlan, base_type_name, format_value, parser_for_column
from workers.engines.sql.values.types import BPCHAR, NAME, type_named
from workers.engines.sql.wire import Dialect

KEYS_MAX = 100  # keys per table in one query
INDIRECT = ("TABLE_FUNCTION", "SHOW_REF")  # These can name a table by a string.
JOINS = ("INNER", "LEFT", "RIGHT", "FULL")


class IndexChoice:
    """The best index for conditions that fix the columns at some places. A table over a prefix has only `key`."""

    def __init__(self, table: Table, fixed: Collection[int]) -> None:
        """Raises UnsupportedByPlan if the table must be scanned."""
        usable = (
            one
            for one in table.indexes
            if one.is_ready and not one.is_computed and {*table.column_positions(one.columns)} <= {*fixed}
        )
        index = min(usable, key=lambda one: (one.number > 0, not one.is_unique, -len(one.columns)), default=None)
        if index is None and KEY_PLACE not in fixed:
            raise UnsupportedByPlan
        self.table, self.index = table, index
        self.places = table.column_positions(index.columns) if index else [KEY_PLACE]
        self.names_rows = index is None or not index.number  # its entries are the keys of rows
        self.entry_of = key_builder(table, index) if index else None

    def keys(self, values: Sequence[Sequence[Any]], most: int) -> list[str]:
        """The entries for all combinations of these values of the chosen columns. Raises UnsupportedByPlan."""
        if math.prod(map(len, values)) > most:
            raise UnsupportedByPlan
        texts = [[format_value(one) for one in some if one is not None] for some in values]
        if self.entry_of is None:
            return [*dict.fromkeys(filter(self.table.may_contain_key, texts[0]))]
        return [*dict.fromkeys(filter(None, map(self.entry_of.key_of_values, itertools.product(*texts))))]


class TableUse(NamedTuple):
    """One place at which a query reads a table."""

    source: Node
    conditions: Sequence[Node] = ()  # conditions that every row read here must meet
    is_only_table: bool = True


@cached_by_text
def uses_of_tables(query: str) -> dict[str, list[TableUse]]:
    """Returns each table's uses by its folded name, or nothing if the query may read tables indirectly."""
    tree = Node()
    with suppress(*UNREAD), empty_database().cursor() as cursor:
        tree = parse_query(cursor, query)
    parts = [node for node in walk_nodes(tree) if isinstance(node.get("type"), str)]
    if any(node["type"] in INDIRECT for node in parts):
        return {}
    filtered, found = dict[int, TableUse](), dict[str, list[TableUse]]()
    for select in (node for node in parts if node["type"] == "SELECT_NODE" and not node["sample"]):
        for source in tables_allowing_pushdown(select["from_table"]):
            filtered[id(source)] = TableUse(source, conjuncts(select["where_clause"]), source is select["from_table"])
    for source in (node for node in parts if node["type"] == "BASE_TABLE"):
        found.setdefault(fold_case(source["table_name"]), []).append(filtered.get(id(source), TableUse(source)))
    return found


def tables_allowing_pushdown(source: Node) -> Iterator[Node]:
    """The tables of a FROM clause whose rows may be filtered before it instead of after it."""
    if source["sample"]:
        return
    if source["type"] == "BASE_TABLE" and not source["column_name_alias"] and not source["at_clause"]:
        yield source
    is_join = source["type"] == "JOIN" and not source["alias"]
    if is_join and source["ref_type"] in ("REGULAR", "CROSS") and source["join_type"] in JOINS:
        yield from tables_allowing_pushdown(source["left"])
        yield from tables_allowing_pushdown(source["right"])


def fixed_values(
    query: str, parameters: Sequence[str | None], dialect: Dialect, table: Table, names: list[str]
) -> list[dict[int, list[str]]]:
    """For each use of the table under one of its names, the values to which conditions restrict its columns."""
    uses = uses_of_tables(for_duckdb_parser(query, dialect.postgres)) if len(query) <= TEXT_MAX else {}
    own = [use for name, listed in uses.items() if name.lower() in names for use in listed]
    return [_fixed_values(table, use, parameters) for use in own]


def row_keys(table: Table, fixed: list[dict[int, list[str]]]) -> list[str] | None:
    """The keys of all rows with these values, if they are few and follow from the values alone."""
    keys = set[str]()
    try:
        for values in fixed:
            if not (choice := IndexChoice(table, values)).names_rows:
                return None
            keys.update(choice.keys([values[place] for place in choice.places], KEYS_MAX))
    except UnsupportedByPlan:
        return None
    return sorted(keys) if fixed and len(keys) <= KEYS_MAX else None


def as_condition(table: Table, fixed: dict[int, list[str]]) -> Tree:
    """The same restrictions in PostgreSQL's tree."""
    terms = list[Tree]()
    for place, texts in fixed.items():
        column = column_reference(table.columns[place].name)
        items = [{"A_Const": {"sval": {"sval": text}}} for text in texts]
        terms.append(comparison(column, "=", {"List": {"items": items}}, "AEXPR_IN"))
    return all_of(terms)


def _fixed_values(table: Table, use: TableUse, parameters: Sequence[str | None]) -> dict[int, list[str]]:
    columns = enumerate(table.columns) if table.is_owned else [(KEY_PLACE, KEY_COLUMN)]
    alias, fixed = fold_case(use.source["alias"] or use.source["table_name"]), dict[int, list[str]]()
    for (place, column), (tested, *values) in itertools.product(columns, _equalities(use.conditions)):
        *owner, name = map(fold_case, tested.get("column_names", [""]))
        if name == fold_case(column.name) and (owner == [alias] or (use.is_only_table and not owner)):
            with suppress(UnsupportedByPlan):
                fixed[place] = [format_value(_exact_value(value, column, parameters)) for value in values]
    return fixed


def _equalities(conditions: Sequence[Node]) -> Iterator[list[Node]]:
    """Yields the tested expression and the values of each `=`, each short `IN`, and each `OR` of those."""
    for one in conditions:
        if one["type"] == "COMPARE_IN" and len(one["children"]) - 1 <= KEYS_MAX:
            yield one["children"]
        elif one["type"] == "COMPARE_EQUAL":
            yield from ([one["left"], one["right"]], [one["right"], one["left"]])
        elif one["type"] == "CONJUNCTION_OR":
            branches = [next(_equalities([child]), [Node()]) for child in one["children"]]
            if len({tuple(tested.get("column_names", ())) for tested, *_ in branches}) == 1:
                yield [branches[0][0], *(value for _, *values in branches for value in values)]


def _exact_value(node: Node, column: Column, parameters: Sequence[str | None]) -> Any:
    """A constant in the column's type. Raises UnsupportedByPlan for other nodes, and casts that could change it."""
    kind = base_type_name(column)
    match node:
        case {"class": "CAST", "child": child, "type_expr": {"type_name": name, "children": sizes}}:
            value = _exact_value(child, column, parameters)
            own = known.duck if (known := type_named(name)) and known not in (NAME, BPCHAR) else ""
            if own == kind == "DECIMAL":
                if len(sizes) == 2 and -value.as_tuple().exponent <= int(sizes[1]["literal"]["text"]):
                    return value
            elif not sizes and (own == kind or {own, kind} <= {*INTEGERS} or (own, kind) == ("VARCHAR", INET)):
                return value
        case {"class": "PARAMETER", "identifier": number} if number.isdecimal() and len(number) < 9:
            if 0 < int(number) <= len(parameters) and (text := parameters[int(number) - 1]) is not None:
                return _exact_value({"literal": {"kind": "STRING", "text": text}}, column, ())
        case {"literal": {"kind": "STRING", "text": text}} if kind == CHAR:
            return text.rstrip(" ")
        case {"literal": {"kind": "STRING", "text": text}} if kind == INET:
            with suppress(SqlError):
                return parse_address(text).text
        case {"literal": {"kind": form, "text": text}} if kind != "DOUBLE":
            if form in ("STRING", kind) or (form in ("INTEGER", "NUMERIC") and kind in (*INTEGERS, "DECIMAL")):
                return parser_for_column(column)(text)
    raise UnsupportedByPlan
