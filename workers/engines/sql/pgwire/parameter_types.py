"""Infers the types of parameters, for clients that ask for them before they bind values. Pure.

The binder gives a parameter the type of its context. Otherwise it is text. Types are PostgreSQL's object ids here.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import dml
from workers.engines.sql.parse.around_queries import parse_declare
from workers.engines.sql.parse.dml import Expression
from workers.engines.sql.parse.duckdb_text import split_explain
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, parse
from workers.engines.sql.parse.scanner import WRITES, identifiers_in_text, quote_identifier
from workers.engines.sql.parse.with_writes import split_parts, write_verb
from workers.engines.sql.pgwire.catalog_tables import LIVE, parse_table_listing
from workers.engines.sql.rewrite.statement import expected_parameter_types
from workers.engines.sql.values.types import BPCHAR, INT4, TEXT, type_named

ARROW_TYPES = {
    "INTEGER": pa.int32(),
    "UINTEGER": pa.int64(),
    "BOOLEAN": pa.bool_(),
    "TIMESTAMPTZ": pa.timestamp("us", "UTC"),
}
LIVE_SCHEMAS = {
    name: pa.schema({column: ARROW_TYPES.get(kind, pa.string()) for column, kind in columns.items()})
    for name, columns in parse_table_listing(LIVE).items()
    if name.startswith("pg_")
}
# The results of these have the elements of an array with their padding.
SHOWS_ELEMENTS = ("unnest", "array_to_string", "to_json", "to_jsonb", "array_to_json")


def infer_types(text: str, count: int, tables: dict[str, pa.Schema]) -> list[int]:
    """The types of $1, $2 …"""
    found = dict[int, int]()
    with suppress(SqlError):  # the error is reported when the statement runs
        tables = {name: LIVE_SCHEMAS[name] for name in identifiers_in_text(text) & LIVE_SCHEMAS.keys()} | tables
        statement = parse(split_explain(text)[1])
        for query in _equivalent_queries(statement, tables):
            for number, kind in expected_parameter_types(query, tables).items():
                found.setdefault(number, _oid(kind.base, kind.dimensions > 0))
        for call in find_nodes(statement.tree, "FuncCall"):  # the binder lacks the functions of the catalog
            match name_parts(call["funcname"])[-1], call.get("args"):
                case "pg_blocking_pids", [{"ParamRef": {"number": number}}]:
                    found[number] = INT4.oid
        for cast in find_nodes(statement.tree, "TypeCast")[::-1]:  # duckdb lacks the types of the catalog
            if "ParamRef" in cast["arg"]:
                found[cast["arg"]["ParamRef"].get("number", 0)] = oid_of_name(cast["typeName"])
    return [found.get(number, TEXT.oid) for number in range(1, count + 1)]


def oid_of_name(kind: Tree) -> int:
    """Returns the object id for a TypeName node."""
    return _oid(name_parts(kind["names"])[-1], "arrayBounds" in kind)


def _oid(name: str, is_array: bool) -> int:
    if is_array and type_named(name) == BPCHAR:  # its elements lose their padding, as those of a column have
        return BPCHAR.array
    kind = found if (found := type_named(name)) and found.category != TEXT.category else TEXT
    return kind.array if is_array else kind.oid


def only_shown_parameters(statement: Statement) -> set[int]:
    """The numbers of the parameters that a query, taking them for arrays of bpchar, only passes to its result."""
    shown = [*_shown_parameters(statement.tree)]
    others = (use for use in find_nodes(statement.tree, "ParamRef") if not any(use is one for one in shown))
    return {use.get("number", 0) for use in shown} - {use.get("number", 0) for use in others}


def _shown_parameters(node: Tree) -> Iterator[Tree]:
    parts = list[Tree]()
    match node:
        case {"ParamRef": use}:
            yield use
        case {"SelectStmt": {"targetList": targets} as query} if "distinctClause" not in query:
            parts = [target["ResTarget"]["val"] for target in targets]
            is_filtered = not query.keys().isdisjoint(("whereClause", "groupClause", "havingClause"))
            if not is_filtered and all("ColumnRef" in part for part in parts):
                parts = [item for item in query.get("fromClause", ()) if len(query["fromClause"]) == 1]
        case {"RangeSubselect": {"subquery": inner}} | {"A_Indirection": {"arg": inner}}:
            parts = [inner]
        case {"RangeFunction": {"functions": [{"List": {"items": [call, _]}}]}}:
            parts = [call]
        case {"TypeCast": {"arg": inner, "typeName": kind}} if oid_of_name(kind) == BPCHAR.array:
            parts = [inner]
        case {"CoalesceExpr": {"args": values}}:
            parts = values
        case {"FuncCall": {"funcname": name, "args": values}} if name_parts(name)[-1] in SHOWS_ELEMENTS:
            parts = values
    for part in parts:
        yield from _shown_parameters(part)


def _equivalent_queries(statement: Statement, tables: dict[str, pa.Schema]) -> Iterator[str]:
    """Queries in which the parameters have the same contexts. An assignment becomes a comparison."""
    if write_verb(statement):
        for at, part in enumerate(parts := split_parts(statement)):
            clause = dml.reading_with_clause(parts[:at])
            yield from (f"{clause}SELECT * FROM ({one}) AS part" for one in _equivalent_queries(part.statement, tables))
        return
    if statement.verb not in WRITES:
        yield parse_declare(statement).query if statement.verb == "DECLARE" else statement.text
        return
    write = dml.parse(statement.text).write
    table, alias, pairs = quote_identifier(write.table), quote_identifier(write.alias), list[tuple[str, Expression]]()
    update = write if isinstance(write, dml.Update) else write.on_conflict or dml.Update("", "", {})
    if isinstance(write, dml.Insert):
        names = write.columns or [one for name in tables if name.lower() == write.table for one in tables[name].names]
        pairs = [pair for row in write.values for pair in zip(names, row, strict=False)]
        if write.query:
            yield f"SELECT {', '.join(map(quote_identifier, names))} FROM {table} UNION ({write.query})"
    items = [f"{alias}.{quote_identifier(name)} = ({value})" for name, value in (*pairs, *update.assignments.items())]
    sources = f"{table} AS {alias}, {update.sources or f'{table} AS {dml.EXCLUDED}'}"
    yield f"SELECT {', '.join([*items, str(write.returning or 1)])} FROM {sources} WHERE {update.where or 'true'}"
