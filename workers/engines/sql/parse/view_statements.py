"""Reads the statements that define a view or a table by a query. Pure."""

from __future__ import annotations

from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.owned_ddl import relation_name, unsupported_error
from workers.engines.sql.parse.postgres import Statement, Tree
from workers.engines.sql.parse.storage_clauses import check_storage_parameters
from workers.engines.sql.parse.with_writes import write_verb
from workers.engines.sql.schema.table import MATERIALIZED

QUERY_CHARS_MAX = 1 << 16


class QueryDefinition(NamedTuple):
    """CREATE VIEW, CREATE MATERIALIZED VIEW or CREATE TABLE … AS."""

    noun: str  # view, MATERIALIZED or table
    name: str
    columns: list[str]  # the names of the first columns
    query: Statement
    replaces: bool = False
    unless_there: bool = False
    has_rows: bool = True  # false for WITH NO DATA
    uses_readers_rights: bool = False  # security_invoker


def parse(statement: Statement) -> QueryDefinition:
    """Raises SqlError."""
    fields = statement.fields
    if statement.kind == "ViewStmt":
        if fields["withCheckOption"] != "NO_CHECK_OPTION":
            raise unsupported_error("a view WITH CHECK OPTION", "views cannot be written")
        if "RECURSIVE" in map(statement.keyword_at, (1, 2, 3)):
            raise unsupported_error("CREATE RECURSIVE VIEW", "use WITH RECURSIVE in the query")
        name, columns = relation_name(fields["view"]), postgres.name_parts(fields.get("aliases", ()))
        is_invoker = any([*map(_is_security_invoker, postgres.find_nodes(fields.get("options"), "DefElem"))])
        query = _query_after_as(statement, 0)
        return QueryDefinition("view", name, columns, query, "replace" in fields, uses_readers_rights=is_invoker)
    into = fields["into"]
    check_storage_parameters(into.get("options"))
    if into["onCommit"] != "ONCOMMIT_NOOP":
        raise unsupported_error("a table with ON COMMIT")
    ending = [statement.keyword_at(len(statement.tokens) - back) for back in (3, 2, 1)]
    query = _query_after_as(statement, 3 if "skipData" in into else 2 * (ending[1:] == ["WITH", "DATA"]))
    noun = MATERIALIZED if fields["objtype"] == "OBJECT_MATVIEW" else "table"
    name, columns = relation_name(into["rel"]), postgres.name_parts(into.get("colNames", ()))
    return QueryDefinition(noun, name, columns, query, False, "if_not_exists" in fields, "skipData" not in into)


def _is_security_invoker(option: Tree) -> bool:
    words = [one["sval"].lower() for one in postgres.find_nodes(option, "String")]
    is_on = words in ([], ["true"], ["on"]) and option.get("arg", {}).get("Integer") != {}
    if option["defname"] != "security_invoker" and (is_on or option["defname"] != "security_barrier"):
        raise unsupported_error(f"a view with {option['defname']}")
    return is_on


def _query_after_as(statement: Statement, closing_tokens: int) -> Statement:
    tokens = statement.tokens
    first = next(at for at, token in enumerate(tokens, 1) if (token.text.upper(), token.depth) == ("AS", 0))
    query = postgres.parse(statement.text_between_tokens(first, len(tokens) - closing_tokens))
    while query.tokens[0].text == "(" and all(token.depth for token in query.tokens[1:-1]):
        query = postgres.parse(query.text_between_tokens(1, len(query.tokens) - 1))
    if query.kind != "SelectStmt" or write_verb(query) or postgres.find_nodes(query.tree, "LockingClause"):
        raise unsupported_error("a definition by a statement that writes or locks")
    if postgres.find_nodes(query.tree, "ParamRef"):
        raise SqlError("42P02", "a definition cannot have parameters")
    if len(query.text) > QUERY_CHARS_MAX:
        raise SqlError("54000", f"the query of a definition can have at most {QUERY_CHARS_MAX} characters")
    return query
