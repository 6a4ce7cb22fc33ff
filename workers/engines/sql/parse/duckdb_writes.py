"""Reads writes whose expressions have duckdb's own syntax. Pure: the database is used only for parsing.

duckdb's tree tells where the expressions are. With placeholders for them, PostgreSQL's parser reads the rest:

    UPDATE t SET a = [1, 2][n] WHERE s GLOB 'x*'  ->  UPDATE t SET a = "part 0" WHERE "part 1"

Invariant: duckdb accepts all of the statement but the names of its targets, and PostgreSQL all but its expressions.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres, syntax_tree
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.parse.scanner import QUERY_STARTS, Edit, apply_edits
from workers.engines.sql.parse.syntax_tree import UNREAD, Node, empty_database

WRAPPER = "WITH written AS ("  # duckdb gives only the trees of queries
NOWHERE = (1 << 64) - 1


@functools.lru_cache(1)
def parse_write_with_duckdb(statement: Statement) -> Node:
    """duckdb's tree of a write. If duckdb refuses it too, raises PostgreSQL's SqlError."""
    try:
        with empty_database().cursor() as cursor:
            cursor.extract_statements(text := apply_edits(statement.text, _mask_target_names(statement)))
            query = syntax_tree.parse_query(cursor, f"{WRAPPER}{text}\n) SELECT 1")
    except UNREAD:
        statement.raise_if_unparsed()
        raise
    found: Node = query["cte_map"]["map"][0]["value"]["query_node"]
    return found


def _mask_target_names(statement: Statement) -> Iterator[Edit]:
    """Hides from duckdb the written table and columns, whose names may be reserved words, and ON CONSTRAINT, which it
    lacks. All locations stay."""
    word, tokens, in_heading = statement.keyword_at, statement.tokens, statement.verb == "INSERT"
    for at, token in enumerate(tokens):
        before, after = word(at - 1), word(at + 1)
        is_table = at == (1 if statement.verb == "UPDATE" else 2) and word(at) != "ONLY"
        is_listed = in_heading and before in ("(", ",") and after in (",", ")")
        is_assigned = not token.depth and before in ("SET", ",") and after == "="
        if token.kind == "word" and (is_table or is_listed or is_assigned):
            yield Edit(token.start, token.end, "x" * (token.end - token.start))
        elif word(at) != "(" and word(at) in QUERY_STARTS:
            in_heading = False
        elif (word(at - 3), word(at - 2), before) == ("CONFLICT", "ON", "CONSTRAINT"):
            yield Edit(start := tokens[at - 2].start, token.end, "(x)".ljust(token.end - start))


def refuse_lax_syntax(statement: Statement) -> None:
    """Raises PostgreSQL's SqlError for what duckdb only tolerates: `1OR`, and an alias after a star."""
    has_junk = any(one.kind == "word" and one.text[0] in "0123456789." for one in statement.tokens)
    stars = syntax_tree.find_expressions(parse_write_with_duckdb(statement), "STAR") if "*" in statement.text else []
    if has_junk or any(star["alias"] and not star["columns"] for star in stars):
        statement.raise_if_unparsed()


def mask_expressions(statement: Statement) -> tuple[Statement, dict[str, str]]:
    """The statement with placeholders, and the text of each. Raises SqlError."""
    edits, replaced, tokens = list[Edit](), dict[str, str](), statement.tokens
    for before, (first, end) in _expression_ranges(statement, parse_write_with_duckdb(statement)):
        if first < end and (text := statement.text_between_tokens(first, end)).upper() != "DEFAULT":
            replaced[placeholder := f'{before}"part {len(edits)}"'] = text
            edits.append(Edit(tokens[first].start, tokens[end - 1].end, f" {placeholder} "))
    if not (found := postgres.parse(apply_edits(statement.text, edits))).tree:
        statement.raise_if_unparsed()
    return found, replaced


def _expression_ranges(statement: Statement, write: Node) -> Iterator[tuple[str, tuple[int, int]]]:
    """The tokens of each expression or list, and the keyword that its placeholder needs."""

    def token_range(part: Any, depth: int = 0) -> tuple[int, int]:
        found = {node.get("query_location", NOWHERE) for node in postgres.walk_nodes(part)} - {NOWHERE}
        starts = (at - len(WRAPPER) for at in found)  # a list of tables begins with its keyword
        own = [
            {"location": at}
            for at in starts
            if statement.keyword_at(statement.token_index_at(at)) not in ("FROM", "USING")
        ]
        return statement.clause_token_range(own, depth) if own else (0, 0)

    if query := write.get("select_statement"):
        whole = inserted_query(statement, bool(write["columns"]), bool(write["on_conflict_info"]))
        rows = query["node"].get("from_table", {}).get("values") if statement.keyword_at(whole[0]) == "VALUES" else None
        yield from (("", token_range(value, 1)) for row in rows for value in row) if rows else [("TABLE ", whole)]
    assignments = (write.get("on_conflict_info") or write).get("set_info") or {}
    for value in assignments.get("expressions", ()):
        is_listed = statement.keyword_at(token_range(value)[0] - 2) == ")"  # (a, b) = (1, 2)
        yield "", token_range(value, is_listed)
    yield "", token_range(assignments.get("condition"))
    for clause in ("from_table", "using_clauses", "condition", "returning_list"):
        yield "", token_range(write.get(clause))


def inserted_query(statement: Statement, has_columns: bool, has_conflict: bool) -> tuple[int, int]:
    """The tokens of the query of a valid INSERT. Neither tree has a location for it."""
    word, count = statement.keyword_at, len(statement.tokens)
    outer = [at for at, token in enumerate(statement.tokens) if not token.depth and at > 2]
    starts = [at for at in outer if word(at) in QUERY_STARTS][has_columns:]
    if not starts:
        raise SqlError("42601", "INSERT needs VALUES or a query")
    if has_conflict:
        return starts[0], max((at for at in outer if (word(at), word(at + 1)) == ("ON", "CONFLICT")), default=count)
    return starts[0], next((at for at in outer if word(at) == "RETURNING"), count)
