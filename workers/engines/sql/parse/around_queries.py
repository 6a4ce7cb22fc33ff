"""Reads COPY, DECLARE and FETCH. Pure.

The query inside such a statement may have duckdb's syntax. So it is taken out, and the rest is parsed without it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import (
    Statement,
    Tree,
    column_list,
    constant_kind_and_text,
    name_parts,
    parse,
)
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier

BINARY, HOLD = 0x1, 0x20  # bits in a cursor's options


@dataclass(frozen=True, slots=True)
class Copy:
    """COPY … FROM STDIN, or COPY … TO STDOUT."""

    table: str  # as in the statement
    columns: list[str]  # with their capitals
    query: str  # selects the rows to send, or the columns to receive
    incoming: bool
    options: dict[str, str]


class Declare(NamedTuple):
    """DECLARE … CURSOR."""

    name: str
    query: str
    holds: bool


def _without_query(statement: Statement, first: int, end: int) -> tuple[Tree, str]:
    """Cuts the query between two tokens out of a statement. Returns the remaining tree and the query."""
    if first >= end:
        return statement.fields, ""
    edit = Edit(statement.tokens[first].start, statement.tokens[end - 1].end, " SELECT ")
    return parse(apply_edits(statement.text, [edit])).fields, statement.text_between_tokens(first, end)


def parse_copy(statement: Statement, implied: Sequence[str] = ()) -> Copy:
    """`implied` has the columns if the statement names none. Raises SqlError."""
    ends = (at for at, one in enumerate(statement.tokens) if at > 1 and not one.depth)
    fields, query = _without_query(statement, 2, next(ends, 0) if statement.keyword_at(1) == "(" else 0)
    if "filename" in fields:
        raise SqlError("0A000", "COPY supports only FROM STDIN and TO STDOUT", "psql's \\copy reads and writes files")
    if "whereClause" in fields:
        raise SqlError("0A000", "COPY does not support WHERE")
    table = "" if query else _relation_text(statement, fields["relation"])
    columns = name_parts(fields.get("attlist", ())) or [*implied]
    column_list(columns)  # refuses a repeated name
    query = query or f"SELECT {', '.join(map(quote_identifier, columns)) or '*'} FROM {table}"
    options = dict(_parse_copy_option(one["DefElem"]) for one in fields.get("options", ()))
    return Copy(table, columns, query, "is_from" in fields, options)


def _relation_text(statement: Statement, relation: Tree) -> str:
    first = statement.token_index_at(relation["location"])
    return statement.text_between_tokens(first, first + 1 + 2 * len(relation.keys() & {"schemaname", "catalogname"}))


def _parse_copy_option(option: Tree) -> tuple[str, str]:
    ((kind, value),) = option.get("arg", {"String": {"sval": "true"}}).items()
    if kind in ("List", "A_Star"):
        raise SqlError("0A000", f"COPY does not support this {option['defname']}")
    return option["defname"], constant_kind_and_text({next(iter(value), "ival"): value})[1] or ""


def parse_declare(statement: Statement) -> Declare:
    """Raises SqlError."""
    end = len(statement.tokens)
    first = next((at + 1 for at in range(end) if statement.keyword_at(at) == "FOR"), end)
    fields, query = _without_query(statement, first, end)
    if fields["options"] & BINARY:
        raise SqlError("0A000", "binary cursors are not supported")
    return Declare(fields["portalname"], query, bool(fields["options"] & HOLD))


def parse_fetch(statement: Statement) -> tuple[str, int]:
    """The cursor of FETCH or MOVE, and the most rows that it passes. Raises SqlError."""
    large = [one for one in statement.tokens if one.text.isdecimal() and len(one.text.lstrip("0")) > 9]
    if any(len(one.text) > 20 for one in large):
        raise SqlError("22003", f"the count of {statement.verb} is out of range")
    # The parser accepts only 32-bit counts.
    fields = parse(apply_edits(statement.text, (Edit(one.start, one.end, "ALL") for one in large))).fields
    if fields["direction"] != "FETCH_FORWARD" or (count := int(fields.get("howMany", 0))) < 0:
        raise SqlError("0A000", "cursors can only move forward: use FETCH 100 FROM name, or FETCH ALL FROM name")
    return fields["portalname"], count
