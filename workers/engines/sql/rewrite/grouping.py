"""Lets a query that is grouped by a table's primary key use the table's other columns, as PostgreSQL does. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pyarrow as pa

from workers.engines.sql.parse.syntax_tree import Node, column_ref_node, find_expressions, fold_case
from workers.engines.sql.values.result_types import IN_PRIMARY_KEY


def add_dependent_columns(query: Node, tables: Mapping[str, pa.Schema]) -> None:
    """Adds the used columns that depend on a grouped primary key to GROUP BY."""
    groups, sets = query["group_expressions"], query["group_sets"]
    grouped = set[tuple[str, ...]].intersection(
        *({_column_name(groups[place], query) for place in one} for one in sets)
    )
    listed = {_column_name(one, query) for one in groups}  # a set that lacks one of these shows it as NULL
    stored = {(fold_case(name),) for schema in tables.values() for name in schema.names}
    aliases = listed - stored
    listed |= {_column_name(one, query) for one in query["select_list"] if (fold_case(one["alias"]),) in aliases}
    clauses, count = [query[name] for name in ("select_list", "having", "modifiers")], len(groups)
    used = {_column_name(one, query) for one in find_expressions(clauses, "COLUMN_REF")}
    used |= {(fold_case(one["relation_name"]),) for one in find_expressions(query["select_list"], "STAR")}
    for source in from_clause_items(query["from_table"]):
        if source["type"] != "BASE_TABLE" or source["column_name_alias"]:
            continue
        alias, fields = (
            fold_case(source["alias"] or source["table_name"]),
            tables.get(fold_case(source["table_name"]), ()),
        )
        spellings = {one.name: {(fold_case(one.name),), (alias, fold_case(one.name))} for one in fields}
        key = [one.name for one in fields if IN_PRIMARY_KEY in (one.metadata or ())]
        if key and all(spellings[name] & grouped for name in key):
            wanted = (name for name, own in spellings.items() if used & {*own, (alias,), ("",)} and not own & listed)
            groups += [column_ref_node(alias, name) for name in wanted]
    for one in sets:
        one += range(count, len(groups))


def from_clause_items(source: Node) -> Iterator[Node]:
    """The tables, subqueries and functions of a FROM clause."""
    if source["type"] == "JOIN":
        yield from from_clause_items(source["left"])
        yield from from_clause_items(source["right"])
    else:
        yield source


def _column_name(value: Node, query: Node) -> tuple[str, ...]:
    """Returns the column name in an expression, resolving a position in the select list."""
    if value["class"] == "CONSTANT":
        value = next(
            (one for at, one in enumerate(query["select_list"], 1) if str(at) == value["literal"]["text"]), value
        )
    return tuple(map(fold_case, value.get("column_names", ())))
