"""Checks a client's query with duckdb's own parser, and binds its parameters. Pure: it reads no rows.

Invariant: the result is exactly one query, which calls no function that changes or exposes the state that all clients
share. A parameter becomes a constant in the syntax tree, so its value is never parsed as part of the client's text.
"""

from __future__ import annotations

import bisect
import itertools
import json
import re
from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

import duckdb
import pyarrow as pa

from workers.engines.sql.database import READ_ONLY, connect
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_text import SPELLINGS, for_duckdb_parser, split_explain
from workers.engines.sql.parse.placeholders import Placeholder, QueryTemplate, Recorder
from workers.engines.sql.parse.postgres import SEVERAL, TOO_DEEP, walk_nodes
from workers.engines.sql.parse.scanner import HAS_NUL, strip_quotes, tokens
from workers.engines.sql.parse.syntax_tree import (
    IS_LATERAL,
    TEXT_MAX,
    UNREAD,
    WRITTEN,
    Node,
    UnanalyzableQuery,
    constant_node,
    empty_database,
    fold_case,
    parse_query,
    print_query,
    replace_node,
    string_node,
)
from workers.engines.sql.rewrite.binder import UNNAMED
from workers.engines.sql.rewrite.declared_orders import columns_with_own_order, refuse_orders_as_text
from workers.engines.sql.rewrite.former_rules import FormerRewriter
from workers.engines.sql.rewrite.padding import pad_in_result
from workers.engines.sql.rewrite.postgres_semantics import QueryContext, Rewriter, column_names
from workers.engines.sql.rewrite.sql_type import (
    INET,
    JSONB,
    Family,
    SqlType,
)
from workers.engines.sql.rewrite.unreached_calls import check_setval_is_reached
from workers.engines.sql.schema.table import FORMER_RULES
from workers.engines.sql.values.result_types import DECLARED, LABELS, VARCHARS, with_declared_types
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
OPERATORS = {spelling: name for name, spelling in SPELLINGS.items()}
SYNTAX = OPERATORS | {"date_part": "extract", "regexp_matches": "regexp_like", "regexp_full_match": "similar_to"}
NULL = constant_node("NULL_LITERAL", "")
PREPARED_MAX = 256  # shapes of queries that the process keeps
VARIANTS_MAX = 8  # templates of one shape, which differ in what the binder has inspected
PUBLIC = re.compile(r'\bpublic"?\s*\.', re.IGNORECASE)


class PreparedQuery(NamedTuple):
    """A query that is ready to run."""

    explain: str  # EXPLAIN with its options, or empty
    query: str
    first_names: Sequence[str]  # the names of the result's first and last columns; a star may stand between them
    last_names: Sequence[str]
    quoted: frozenset[str]  # names that the client chose
    types: Sequence[SqlType] = ()  # of the result's columns
    unverified: Sequence[str] = ()  # its operations that may have another meaning in PostgreSQL

    @property
    def text(self) -> str:
        return f"{self.explain} {self.query}" if self.explain else self.query

    def with_client_column_names(self, result: pa.Table) -> pa.Table:
        """The result with the column names that clients expect: `count` instead of `count_star()`."""
        names = [name if name in self.quoted else default_column_name(name) for name in result.column_names]
        if not self.explain and len(self.first_names) + len(self.last_names) <= len(names):
            names[: len(self.first_names)] = self.first_names
            names[len(names) - len(self.last_names) :] = self.last_names
        if not self.explain and len(self.types) == len(names):
            for place, kind in enumerate(self.types):
                if kind.has_constants and kind.modifiers and result.field(place).type == pa.string():
                    result = result.set_column(place, result.field(place), pad_in_result(result.column(place), kind))
            result = with_declared_types(result, [*map(_declared_type, self.types, result.schema.types)])
            for place, kind in enumerate(self.types):
                if kind.is_enum or str(kind) == VARCHARS:
                    notes = {LABELS: json.dumps(kind.labels)} if kind.is_enum else {DECLARED: VARCHARS}
                    result = result.set_column(place, result.field(place).with_metadata(notes), result.column(place))
        return result.rename_columns([new or old for new, old in zip(names, result.column_names, strict=True)])


def _declared_type(kind: SqlType, held: pa.DataType) -> pa.DataType | None:
    if kind.has_constants and held == pa.string():
        return pa.opaque(held, kind.base, "")
    is_declared = kind in (JSONB, INET) or kind.family is Family.TIMETZ or (kind.is_padded and kind.modifiers)
    return pa.opaque(pa.string(), str(kind), "") if is_declared and held in (pa.string(), pa.json_()) else None


def default_column_name(name: str) -> str:
    """A column that is a function call is named after the function."""
    if name.startswith(UNNAMED):  # duckdb numbers the equal names of a subquery
        return UNNAMED
    call = CALL.match(name)
    return call[1].removesuffix("_star") if call else name


_prepared = dict[Hashable, list[tuple[PreparedQuery, QueryTemplate]]]()


def prepare_query(
    cursor: duckdb.DuckDBPyConnection,
    text: str,
    parameters: Sequence[str | None],
    dialect: Dialect,
    context: QueryContext,
) -> PreparedQuery:
    """Checks, binds and rewrites a query. The cursor must have the dialect's settings. Raises SqlError and
    duckdb.Error."""
    parameters, tables = parameters if "$" in text or "?" in text else (), context.tables
    if "\0" in (whole := text + "".join(filter(None, parameters))):
        raise SqlError(*HAS_NUL)
    schemas = [(name, schema.serialize().to_pybytes()) for name, schema in tables.items()]
    nulls = bytes(one is None for one in parameters)
    key = text, nulls, dialect, context.rules, context.is_catalog, *schemas, *context.enums.items()
    key += tuple(context.row_keys.items())
    values = [(context.now or datetime.now(UTC)).isoformat(), *(one or "" for one in parameters)]
    for found, template in (variants := _prepared.get(key, [])):
        if (query := template.fill(values)) is not None:
            return found._replace(query=query)
    found = _bind_query(cursor, text, nulls, recorder := Recorder(values), dialect, context)
    template = recorder.template(found.query)
    if len(_prepared) >= PREPARED_MAX:
        _prepared.clear()
    if len(whole) + len(parameters) + len(found.query) <= TEXT_MAX:
        _prepared[key] = [(found._replace(query=""), template), *variants[: VARIANTS_MAX - 1]]
    return found._replace(query=template.with_values(recorder.values))


def _bind_query(
    cursor: duckdb.DuckDBPyConnection,
    text: str,
    nulls: bytes,
    recorder: Recorder,
    dialect: Dialect,
    context: QueryContext,
) -> PreparedQuery:
    """Returns the query with gaps for the recorder's values: the transaction's time, and then the parameters. `nulls`
    says which of those are NULL."""
    tables = context.tables
    explain, query = split_explain(for_duckdb_parser(text, dialect.postgres))
    statements = cursor.extract_statements(query)
    if len(statements) > 1:
        raise SqlError(*SEVERAL)
    if not statements or statements[0].type.name not in ("SELECT", "MULTI"):
        raise SqlError(*READ_ONLY)
    quoted = frozenset(strip_quotes(token.text) for token in tokens(query) if token.kind == "quoted")
    found = PreparedQuery(explain, query, (), (), quoted.union(*(schema.names for schema in tables.values())))
    may_set_value = "setval" in query.lower() or "u&" in query.lower()  # U&"…" can spell any name
    suspect = FORBIDDEN.search(query) or may_set_value or "setseed" in query.lower()
    rewrites = dialect.postgres and statements[0].type.name == "SELECT"  # MULTI is a PIVOT, which has no tree
    has_public = bool(tables) and statements[0].type.name == "SELECT" and PUBLIC.search(query) is not None
    if not dialect.postgres and statements[0].type.name == "SELECT" and (ordered := columns_with_own_order(tables)):
        _check_orders(query, ordered, context)
    if not (suspect or rewrites or has_public or statements[0].named_parameters):
        return found  # the tree of a long statement is expensive
    context = context._replace(quoted=found.quoted, unprintable=dialect.unprintable)
    try:
        (tree, uses), rewriter = (
            _parse_checked(cursor, query),
            _rewriter_for(context.rules)(cursor, context, string_node(Placeholder(recorder, 0))),
        )
        if may_set_value:
            check_setval_is_reached(tree)
        for node in uses:
            if not (name := node["identifier"]).isdecimal() or not 0 < int(name[:9]) <= len(nulls):
                raise SqlError("42P02", f"there is no parameter ${name[:64]}")
            replace_node(node, NULL if nulls[int(name) - 1] else string_node(Placeholder(recorder, int(name))))
        changed = (has_public and _without_public_schema(tree)) or uses or rewrites
        if rewrites:
            (first, last), columns = column_names(tree), rewriter.bind_statement(tree)
            found = found._replace(first_names=first, last_names=last, types=[kind for _, kind in columns])
            found = found._replace(unverified=[*rewriter.calls.unverified])
        return found._replace(query=print_query(cursor, tree, recorder.gap) if changed else query)
    except UnanalyzableQuery:
        hint = "write parameters as $1, $2, and list the values of a PIVOT with IN"
        raise SqlError("0A000", "this form of statement is not supported", hint) from None
    except RecursionError:
        raise SqlError(*TOO_DEEP) from None


def _rewriter_for(rules: int) -> type[Rewriter]:
    return FormerRewriter if rules == FORMER_RULES else Rewriter


def _check_orders(query: str, columns: set[str], context: QueryContext) -> None:
    """Binds a copy of the query as on the PostgreSQL port, only for its types. Raises SqlError."""
    with connect(empty_database(), Dialect(True)) as cursor, suppress(*UNREAD):
        rewriter = Rewriter(cursor, context._replace(mixes_types=True), NULL)
        refuse_orders_as_text(_parse_checked(cursor, query)[0], columns, rewriter.bind_statement)


def expected_parameter_types(query: str, tables: Mapping[str, pa.Schema]) -> dict[int, SqlType]:
    """The types that their contexts give a query's parameters. An error is reported when the query runs."""
    with connect(empty_database(), Dialect(True)) as cursor:
        rewriter = Rewriter(cursor, QueryContext(tables, mixes_types=True), NULL)
        with suppress(SqlError, *UNREAD):
            tree, uses = _parse_checked(cursor, split_explain(for_duckdb_parser(query, True))[1])
            for node in (one for one in uses if one["identifier"].isdecimal()):
                replace_node(node, NULL | {"parameter": int(node["identifier"])})
            rewriter.bind_statement(tree)
        return rewriter.calls.parameter_types


def zoned_strings(query: str, context: QueryContext) -> list[int]:
    """The places, among a query's strings, of those that it reads as timestamptz. An error is reported when it runs."""
    with connect(empty_database(), Dialect(True)) as cursor, suppress(SqlError, *UNREAD):
        query = for_duckdb_parser(query, True)
        rewriter = Rewriter(cursor, context._replace(mixes_types=True), NULL)
        rewriter.bind_statement(_parse_checked(cursor, query)[0])
        ends = [token.end for token in tokens(query) if token.kind == "string"]
        return sorted({bisect.bisect(ends, start) for start in rewriter.calls.zoned_locations} - {len(ends)})
    return []


def _parse_checked(cursor: duckdb.DuckDBPyConnection, query: str) -> tuple[Node, list[Node]]:
    """The tree of a query that calls no forbidden function, and its parameters. The parser turns some syntax into calls
    of functions that mean something else, so those get their own names back."""
    tree, data, parameters = parse_query(cursor, query), query.encode().lower(), list[Node]()
    pairs = itertools.pairwise(tokens(query) if b"lateral" in data else ())
    after_lateral = {second.start for first, second in pairs if first.text.upper() == "LATERAL"}
    for node in walk_nodes(tree):
        if node.get("query_location") in after_lateral:
            node[IS_LATERAL] = True
        if node.get("type") == "TABLE_FUNCTION" and FORBIDDEN.fullmatch(name := node["function"]["function_name"]):
            raise SqlError("42501", f"permission denied for function {name}")
        if fold_case(node.get("function_name", "")) == "setseed":
            raise SqlError("0A000", "setseed is not supported: it would have no effect on later statements")
        if (name := node.get("function_name")) in SYNTAX:
            if name in OPERATORS or not (node["schema"] or data.startswith(name.encode(), node["query_location"])):
                node[WRITTEN] = SYNTAX[name]
        elif node.get("class") == "PARAMETER":
            parameters.append(node)
    return tree, parameters


def _without_public_schema(tree: Node) -> bool:
    """Takes the schema off the tables, functions and types. Returns whether any had it."""
    found = [(node, field) for node in walk_nodes(tree) for field in ("schema", "schema_name") if node.get(field)]
    found = [(node, field) for node, field in found if fold_case(node[field]) == "public"]
    for node, field in found:
        node[field] = ""
        del node["qualified_name"]["path"][-2]
    return bool(found)
