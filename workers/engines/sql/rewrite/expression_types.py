"""Finds the types of a statement's expressions, by having duckdb bind them to empty tables. Pure: it reads no rows."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import duckdb
import pyarrow as pa

from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.parse.syntax_tree import Node, build_select, print_query, walk_nodes
from workers.engines.sql.rewrite.ordering import enum_type
from workers.engines.sql.values.result_types import empty_table, enum_labels


class NameScope(NamedTuple):
    """The tables and CTEs that are in scope for an expression."""

    sources: tuple[Node, ...] = ()  # FROM clauses, the innermost first
    ctes: tuple[Node, ...] = ()

    def with_source(self, source: Node) -> NameScope:
        return NameScope((source, *self.sources), self.ctes)

    def with_cte(self, cte: Node) -> NameScope:
        return NameScope(self.sources, (*(outer for outer in self.ctes if outer["key"] != cte["key"]), cte))


class TypeResolver:
    """Finds and caches the types of one statement's expressions."""

    def __init__(self, cursor: duckdb.DuckDBPyConnection, tables: Mapping[str, pa.Schema]) -> None:
        self._cursor, self._unregistered = cursor, dict(tables)
        self._columns = dict[str, list[tuple[str, str]]]()

    def type_of(self, place: NameScope, value: Node) -> str:
        """duckdb's name for the expression's type, or empty if it cannot be bound."""
        value, (source, *outer) = value | {"alias": ""}, place.sources or [build_select([])["from_table"]]
        query = build_select([value], source)
        if not (columns := self.columns(place, query)):  # it may use outer queries, or columns beside an aggregate
            used = [one for one in walk_nodes(value, without="subquery") if one.get("class") == "COLUMN_REF"]
            grouped = query | {"group_expressions": used, "group_sets": [[*range(len(used))]] if used else []}
            columns = self.columns(place, _nest_in_sources(query, outer)) or self.columns(
                place, _nest_in_sources(grouped, outer)
            )
        return columns[0][1] if columns else ""

    def struct_fields(self, place: NameScope, row: Node) -> list[tuple[str, str]]:
        """Returns the names and types of a struct's fields."""
        return [(name, str(kind)) for name, kind in self._cursor.sqltype(self.type_of(place, row)).children]

    def columns(self, place: NameScope, query: Node) -> list[tuple[str, str]]:
        """The names and types of a query's columns; none if it depends on an outer query."""
        while self._unregistered:
            self._register_empty_table(*self._unregistered.popitem())
        for cte in query["cte_map"]["map"]:
            place = place.with_cte(cte)
        text = print_query(self._cursor, query | {"cte_map": {"map": place.ctes}})
        if text not in self._columns:
            self._columns[text] = []
            with suppress(duckdb.BinderException, duckdb.CatalogException):
                found = self._cursor.sql(text)
                self._columns[text] = [*zip(found.columns, map(str, found.types), strict=True)]
        return self._columns[text]

    def _register_empty_table(self, name: str, schema: pa.Schema) -> None:
        rows = empty_table(schema)
        if enums := [
            f"NULL::{enum_type(labels)} AS {quote_identifier(one.name)}"
            for one in schema
            if (labels := enum_labels(one))
        ]:
            rows = self._cursor.from_arrow(rows).project(f"* REPLACE ({', '.join(enums)})")
        self._cursor.register(name, rows)


def _nest_in_sources(query: Node, sources: list[Node]) -> Node:
    """Nests the query as a scalar subquery inside a SELECT on each source."""
    for source in sources:
        value = {"class": "SUBQUERY", "type": "SUBQUERY", "subquery_type": "SCALAR", "comparison_type": "INVALID"}
        query = build_select([value | {"subquery": {"node": query, "named_param_map": []}}], source)
    return query
