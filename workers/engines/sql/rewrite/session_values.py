"""Puts a session's user, database, schema and settings into a query as constants. Pure.

duckdb has functions of the same names, which would answer for its own embedded database.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, Tree, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier, quote_literal
from workers.engines.sql.parse.select_text import target_edit

MENTION = re.compile(
    r"current_(?:user|role|catalog|database|schema|setting)|session_user|(?<![\w\".])user\b", re.IGNORECASE
)
USER_NAMES = ("current_user", "current_role", "session_user", "user")


class SessionValues(NamedTuple):
    user: str
    database: str
    schema: str | None
    setting: Callable[[str], str | None] | None  # None without any settings


def may_use_session(text: str) -> bool:
    return MENTION.search(text) is not None


def with_session_values(text: str, values: SessionValues, columns: Collection[str], is_run: bool = True) -> str:
    """`columns` are the names in the query's tables, which may be keywords without quotes. Raises SqlError."""
    statement, edits = parse(text), list[Edit]()
    selected = (target["ResTarget"] for node in walk_nodes(statement.tree) for target in node.get("targetList", ()))
    unnamed = {id(target["val"]) for target in selected if "name" not in target}
    for node in walk_nodes(statement.tree):
        if (found := _name_and_value(node, values, is_run)) and ("FuncCall" in node or found[0] not in columns):
            edits.append(_replace(statement, node, found[1], found[0] * (id(node) in unnamed)))
    return apply_edits(statement.text, edits) if edits else text


def _name_and_value(node: Tree, values: SessionValues, is_run: bool) -> tuple[str, str | None] | None:
    match node:
        case {"SQLValueFunction": {"op": operation}}:
            name, arguments = operation.removeprefix("SVFOP_").lower(), []
        case {"FuncCall": call}:
            name, arguments = name_parts(call["funcname"])[-1], call.get("args", [])
        case _:
            return None
    match name, arguments:
        case "current_catalog" | "current_database", []:
            return name, values.database
        case "current_schema", []:
            return name, values.schema
        case _, [] if name in USER_NAMES:
            return name, values.user
        case "current_setting", [first, *options] if values.setting and (setting := _constant_text(first)):
            is_optional = any(
                one.get("boolval") for one in (one.get("boolval", {}) for one in find_nodes(options, "A_Const"))
            )
            if (value := values.setting(setting)) is None and is_run and not is_optional:
                raise SqlError("42704", f'unrecognized configuration parameter "{setting[:64]}"')
            return name, value
    return None


def _constant_text(node: Tree) -> str:
    constant = node.get("TypeCast", {}).get("arg", node).get("A_Const", {})
    return str(constant.get("sval", {}).get("sval", ""))


def _replace(statement: Statement, node: Tree, value: str | None, alias: str) -> Edit:
    ((kind, fields),) = node.items()
    tokens, text = statement.tokens, f"CAST({quote_literal(value)} AS text)"
    first = last = statement.token_index_at(fields["location"])
    if kind == "FuncCall":
        closing = ")", tokens[last].depth
        last = next(at for at in range(last, len(tokens)) if (tokens[at].text, tokens[at].depth) == closing)
    if alias:
        return target_edit(statement, first, last, f"{text} AS {quote_identifier(alias)}")
    return Edit(fields["location"], tokens[last].end, f" {text} ")
