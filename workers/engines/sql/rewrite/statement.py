"""Checks a client's query with duckdb's own parser, and binds its parameters. Pure: it reads no rows.

Invariant: the result is exactly one query, which calls no function that changes or exposes the state that all clients
share. A parameter becomes a constant in the syntax tree, so its value is never parsed as part of the client's text.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

import duckdb
import pyarrow as pa

from workers.engines.sql.database import READ_ONLY
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_text import respell_for_duckdb, split_explain
from workers.engines.sql.parse.missing_syntax import with_known_syntax
from workers.engines.sql.parse.postgres import SEVERAL
from workers.engines.sql.parse.scanner import HAS_NUL, strip_quotes, tokens
from workers.engines.sql.parse.syntax_tree import (
    Node,
    UnanalyzableQuery,
    constant_node,
    find_expressions,
    fold_case,
    parse_query,
    print_query,
    walk_nodes,
)
from workers.engines.sql.rewrite.json_semantics import with_known_operators
from workers.engines.sql.rewrite.postgres_semantics import Enums, Rewriter, column_names
from workers.engines.sql.rewrite.transaction_time import freeze_time_functions
from workers.engines.sql.schema.column_types import CHAR, JSONB
from workers.engines.sql.values.result_types import (
    apply_declared_types,
    declared_type_from_metadata,
    declared_types_by_name,
)
from workers.engines.sql.wire import Dialect

# Table functions that run a string as SQL, change the database, or show other clients' statements. A read-only
# transaction does not stop them.
FORBIDDEN = re.compile(
    r"\b(query|json_execute_serialized_sql|(en|dis)able_(logging|profiling)|(add|remove)_grammar_extension|"
    r"(create|destroy|register|deregister)_external_resource(_type)?|(force_)?checkpoint|(truncate_)?duckdb_logs|"
    r"duckdb_logs_parsed|duckdb_log_contexts|duckdb_live_query_metrics|(python_)?arrow_scan|arrow_scan_dumb|"
    r"pandas_scan|python_map_function|seq_scan)\b",
    re.ASCII | re.IGNORECASE,
)
CALL = re.compile(r'"?([a-z_]\w*)"?\(.*\)$', re.DOTALL)  # duckdb's name for a column that is a function call
PUBLIC = re.compile(r'\bpublic"?\s*\.', re.IGNORECASE)


class PreparedQuery(NamedTuple):
    """A query that is ready to run."""

    explain: str  # EXPLAIN with its options, or empty
    query: str
    first_names: Sequence[str]  # the names of the result's first and last columns; a star may stand between them
    last_names: Sequence[str]
    quoted: frozenset[str]  # names that the client chose
    origins: Mapping[str, str] = {}  # declared types by column name (result_types.py)
    has_jsonb: bool = False  # JSON that the query computes is jsonb

    @property
    def text(self) -> str:
        return f"{self.explain} {self.query}" if self.explain else self.query

    def with_client_column_names(self, result: pa.Table) -> pa.Table:
        """The result with the column names that clients expect: `count` instead of `count_star()`."""
        names = [name if name in self.quoted else default_column_name(name) for name in result.column_names]
        if not self.explain and len(self.first_names) + len(self.last_names) <= len(names):
            names[: len(self.first_names)] = self.first_names
            names[len(names) - len(self.last_names) :] = self.last_names
        if self.has_jsonb or any(self.origins.values()):
            result = apply_declared_types(result, [self._declared_type(field) for field in result.schema])
        return result.rename_columns([new or old for new, old in zip(names, result.column_names, strict=True)])

    def _declared_type(self, field: pa.Field) -> str:
        origin = self.origins.get(fold_case(field.name), "")
        if field.type == pa.json_():
            return origin or JSONB * self.has_jsonb
        return origin if field.type == pa.string() and origin.startswith(CHAR) else ""


def default_column_name(name: str) -> str:
    """A column that is a function call is named after the function."""
    call = CALL.match(name)
    return call[1].removesuffix("_star") if call else name


def prepare_query(
    cursor: duckdb.DuckDBPyConnection,
    text: str,
    parameters: Sequence[str | None],
    dialect: Dialect,
    tables: Mapping[str, pa.Schema],
    now: datetime | None = None,
    enums: Enums | None = None,
    is_strict: bool = False,
) -> PreparedQuery:
    """Checks, binds and rewrites a query. The cursor must have the dialect's settings. now: when the transaction began.
    Raises SqlError and duckdb.Error."""
    if "\0" in text or any(value and "\0" in value for value in parameters):
        raise SqlError(*HAS_NUL)
    explain, query = split_explain(
        respell_for_duckdb(with_known_operators(with_known_syntax(text))) if dialect.postgres else text
    )
    statements = cursor.extract_statements(query)
    if len(statements) > 1:
        raise SqlError(*SEVERAL)
    if not statements or statements[0].type.name not in ("SELECT", "MULTI"):
        raise SqlError(*READ_ONLY)
    quoted = {strip_quotes(token.text) for token in tokens(query) if token.kind == "quoted"}
    found = PreparedQuery(
        explain, query, (), (), frozenset(quoted.union(*(schema.names for schema in tables.values())))
    )
    suspect = FORBIDDEN.search(query) or "u&" in query.lower()  # U&"…" can spell any name
    rewrites = dialect.postgres and statements[0].type.name == "SELECT"  # MULTI is a PIVOT, which has no tree
    has_public = bool(tables) and statements[0].type.name == "SELECT" and PUBLIC.search(query) is not None
    if not (suspect or rewrites or has_public or statements[0].named_parameters):
        return found  # the tree of a long statement is expensive
    try:
        tree = parse_query(cursor, query)
        _refuse_forbidden_functions(tree)
        first, last = column_names(tree) if rewrites else ([], [])
        if rewrites:
            kinds = {declared_type_from_metadata(field) for schema in tables.values() for field in schema} - {""}
            found = found._replace(origins=declared_types_by_name(tree, tables.values()) if kinds else {})
            found = found._replace(has_jsonb=JSONB in kinds or "jsonb" in query.lower())
        changed = _bind_parameters(tree, parameters) | (has_public and _without_public_schema(tree))
        if rewrites:
            changed |= now is not None and freeze_time_functions(tree, query, now, tables.values())
            changed |= Rewriter(cursor, tables, query, dialect.zone, enums or {}).rewrite(tree, is_strict)
        return found._replace(query=print_query(cursor, tree) if changed else query, first_names=first, last_names=last)
    except UnanalyzableQuery:
        hint = "write parameters as $1, $2, and list the values of a PIVOT with IN"
        raise SqlError("0A000", "this form of statement is not supported", hint) from None
    except RecursionError:
        raise SqlError("54001", "the statement is nested too deeply") from None


def _without_public_schema(tree: Node) -> bool:
    """Takes the schema off the tables, functions and types. Returns whether any had it."""
    found = [(node, field) for node in walk_nodes(tree) for field in ("schema", "schema_name") if node.get(field)]
    found = [(node, field) for node, field in found if fold_case(node[field]) == "public"]
    for node, field in found:
        node[field] = ""
        del node["qualified_name"]["path"][-2]
    return bool(found)


def _refuse_forbidden_functions(tree: Node) -> None:
    for node in walk_nodes(tree):
        if node.get("type") == "TABLE_FUNCTION" and FORBIDDEN.fullmatch(name := node["function"]["function_name"]):
            raise SqlError("42501", f"permission denied for function {name}")


def _bind_parameters(tree: Node, parameters: Sequence[str | None]) -> bool:
    """Replaces each parameter by a constant, whose type follows from its context. Returns whether there was any."""
    found = find_expressions(tree, "PARAMETER")
    for node in found:
        name, alias = node["identifier"], node["alias"]
        if not name.isdecimal() or not 0 < int(name[:9]) <= len(parameters):
            raise SqlError("42P02", f"there is no parameter ${name[:64]}")
        value = parameters[int(name) - 1]
        node.clear()
        node |= constant_node("NULL_LITERAL", "") if value is None else constant_node("STRING", value)
        node["alias"] = alias
    return bool(found)
