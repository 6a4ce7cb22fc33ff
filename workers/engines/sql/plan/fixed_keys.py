"""Finds the keys to which a query's conditions restrict its tables, so that no other rows are read. Pure.

Invariant: the query has the same result over the rows of these keys as over whole tables. Whatever is not recognised
restricts nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import TEXT_MAX, Node, conjuncts, fold_case, string_constant_value
from workers.engines.sql.schema.table import KEY, Table

KEYS_MAX = 100  # keys per table in one query
MENTION = re.compile(rf"\b{KEY}\b", re.IGNORECASE)
INDIRECT = ("TABLE_FUNCTION", "SHOW_REF")  # These can name a table by a string.
JOINS = ("INNER", "LEFT", "RIGHT", "FULL")


def may_restrict_keys(text: str, tables: Sequence[Table]) -> bool:
    """Whether the query is worth parsing."""
    if len(text) > TEXT_MAX:
        return False
    return MENTION.search(text) is not None or (any(table.indexes for table in tables) and "where" in text.lower())


class TableUse(NamedTuple):
    """One place at which a query reads a table."""

    source: Node
    conditions: Sequence[Node] = ()  # conditions that every row read here must meet
    is_only_table: bool = True


def uses_of_tables(tree: Node) -> dict[str, list[TableUse]]:
    """Returns each table's uses by its folded name, or nothing if the query may read tables indirectly."""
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


def keys_fixed_by_conditions(uses: list[TableUse]) -> list[str] | None:
    """The keys of a table over a prefix; None unless each use of it is restricted."""
    found = set[str]()
    for use in uses:
        lists = (values_in_key_condition(condition, use.source, use.is_only_table) for condition in use.conditions)
        if (
            values := next((one for one in lists if one and None not in map(string_constant_value, one)), None)
        ) is None:
            return None
        found.update(value["literal"]["text"] for value in values)
    return sorted(found) if uses and len(found) <= KEYS_MAX else None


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


def name_in_query(source: Node) -> str:
    return fold_case(source["alias"] or source["table_name"])


def referenced_column_name(node: Node, source: Node, is_only_table: bool = True) -> str:
    """The folded name of the table's column that the expression refers to, or empty."""
    *owner, name = map(fold_case, node["column_names"]) if node["class"] == "COLUMN_REF" else ("",)
    return name if owner == [name_in_query(source)] or (is_only_table and not owner) else ""


def values_in_key_condition(condition: Node, source: Node, is_only_table: bool = True) -> list[Node]:
    """The operands of `key = …` or `key IN (…)`, without casts to text. Empty for any other condition."""
    return [*map(_strip_text_cast, equality_operands(condition, TableUse(source, (), is_only_table), KEY))]


def equality_operands(condition: Node, use: TableUse, name: str) -> list[Node]:
    """Returns the values in the condition `name = …` or `name IN (…)`."""
    if condition["type"] == "COMPARE_IN":
        orders = [condition["children"]]
    elif condition["type"] == "COMPARE_EQUAL":
        orders = [[condition["left"], condition["right"]], [condition["right"], condition["left"]]]
    else:
        return []
    matches = (
        values for column, *values in orders if referenced_column_name(column, use.source, use.is_only_table) == name
    )
    return next(matches, [])


def _strip_text_cast(node: Node) -> Node:
    kind = node["type_expr"] if node["class"] == "CAST" else {}
    is_text = kind.get("type_name", "").lower() in ("text", "varchar") and not kind["children"]
    return node["child"] if is_text else node
