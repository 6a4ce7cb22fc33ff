"""Finds the keys to which a query's conditions restrict its tables, so that no other rows are read. Pure.

Invariant: the query has the same result over the rows of these keys as over whole tables. Whatever is not recognised
restricts nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workers.engines.sql.lookup_shape import KEYS_MAX
from workers.engines.sql.syntax_tree import TEXT_MAX, Node, conjuncts, folded, nodes, string_of
from workers.engines.sql.table import KEY, Table

MENTION = re.compile(rf"\b{KEY}\b", re.IGNORECASE)
INDIRECT = ("TABLE_FUNCTION", "SHOW_REF")  # These can name a table by a string.
JOINS = ("INNER", "LEFT", "RIGHT", "FULL")


def may_fix_keys(text: str, tables: Sequence[Table]) -> bool:
    """Whether the query is worth parsing."""
    if len(text) > TEXT_MAX:
        return False
    return MENTION.search(text) is not None or (any(table.indexes for table in tables) and "where" in text.lower())


class Use(NamedTuple):
    """One place at which a query reads a table."""

    source: Node
    conditions: Sequence[Node] = ()  # that all its rows must meet
    is_only_table: bool = True


def uses_of_tables(tree: Node) -> dict[str, list[Use]]:
    """By the table's folded name. Empty if the query may read tables in other ways."""
    parts = [node for node in nodes(tree) if isinstance(node.get("type"), str)]
    if any(node["type"] in INDIRECT for node in parts):
        return {}
    filtered, found = dict[int, Use](), dict[str, list[Use]]()
    for select in (node for node in parts if node["type"] == "SELECT_NODE" and not node["sample"]):
        for source in plain_tables(select["from_table"]):
            filtered[id(source)] = Use(source, conjuncts(select["where_clause"]), source is select["from_table"])
    for source in (node for node in parts if node["type"] == "BASE_TABLE"):
        found.setdefault(folded(source["table_name"]), []).append(filtered.get(id(source), Use(source)))
    return found


def fixed_keys(uses: list[Use]) -> list[str] | None:
    """The keys of a table over a prefix; None unless each use of it is restricted."""
    found = set[str]()
    for use in uses:
        lists = (compared_with_key(condition, use.source, use.is_only_table) for condition in use.conditions)
        if (values := next((one for one in lists if one and None not in map(string_of, one)), None)) is None:
            return None
        found.update(value["literal"]["text"] for value in values)
    return sorted(found) if uses and len(found) <= KEYS_MAX else None


def plain_tables(source: Node) -> Iterator[Node]:
    """The tables of a FROM clause whose rows may be filtered before it instead of after it."""
    if source["sample"]:
        return
    if source["type"] == "BASE_TABLE" and not source["column_name_alias"] and not source["at_clause"]:
        yield source
    is_join = source["type"] == "JOIN" and not source["alias"]
    if is_join and source["ref_type"] in ("REGULAR", "CROSS") and source["join_type"] in JOINS:
        yield from plain_tables(source["left"])
        yield from plain_tables(source["right"])


def name_in_query(source: Node) -> str:
    return folded(source["alias"] or source["table_name"])


def column_of(node: Node, source: Node, is_only_table: bool = True) -> str:
    """The folded name of the table's column that the expression refers to, or empty."""
    *owner, name = map(folded, node["column_names"]) if node["class"] == "COLUMN_REF" else ("",)
    return name if owner == [name_in_query(source)] or (is_only_table and not owner) else ""


def compared_with_key(condition: Node, source: Node, is_only_table: bool = True) -> list[Node]:
    """The operands of `key = …` or `key IN (…)`, without casts to text. Empty for any other condition."""
    return [*map(_uncast, operands(condition, Use(source, (), is_only_table), KEY))]


def operands(condition: Node, use: Use, name: str) -> list[Node]:
    """Those of `name = …` or `name IN (…)`."""
    if condition["type"] == "COMPARE_IN":
        orders = [condition["children"]]
    elif condition["type"] == "COMPARE_EQUAL":
        orders = [[condition["left"], condition["right"]], [condition["right"], condition["left"]]]
    else:
        return []
    matches = (values for column, *values in orders if column_of(column, use.source, use.is_only_table) == name)
    return next(matches, [])


def _uncast(node: Node) -> Node:
    kind = node["type_expr"] if node["class"] == "CAST" else {}
    is_text = kind.get("type_name", "").lower() in ("text", "varchar") and not kind["children"]
    return node["child"] if is_text else node
