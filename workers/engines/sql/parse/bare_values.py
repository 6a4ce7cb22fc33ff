"""Refuses writes with a condition such as `n = 1 OR 2`, which duckdb takes for true in every row. Pure.

This is for the SQL command, whose other conditions keep duckdb's meaning. On the PostgreSQL port every condition must
be boolean (postgres_semantics.py).
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from workers.engines.sql.errors import NOT_BOOLEAN, SqlError
from workers.engines.sql.parse.duckdb_writes import parse_write_with_duckdb
from workers.engines.sql.parse.postgres import Statement, Tree, constant_kind_and_text, walk_nodes

MENTION = re.compile(r"(?<![a-z])or\b", re.IGNORECASE)  # avoids walking the tree of a large INSERT


def refuse_literal_or_operands(statement: Statement) -> None:
    """Raises SqlError if an operand of OR is just a number or a string. Programs begin a list of alternatives with 0,
    which is false and harmless."""
    if not MENTION.search(statement.text):
        return
    for node in walk_nodes(statement.tree or parse_write_with_duckdb(statement)):
        if node.get("boolop") == "OR_EXPR" or node.get("type") == "CONJUNCTION_OR":
            for value in _literal_operands(node.get("args") or node["children"]):
                if not value or value.strip("-0."):
                    raise SqlError("42804", f"{NOT_BOOLEAN}, not the value {value[:64]}", "write column IN (a, b)")


def _literal_operands(operands: list[Tree]) -> Iterator[str]:
    """Yields the operands that are numbers or strings, in the tree of either parser."""
    for operand in operands:
        match operand:
            case {"A_Const": {"ival": _} | {"fval": _} | {"sval": _} as fields}:
                yield constant_kind_and_text(fields)[1] or ""
            case {"literal": {"kind": "INTEGER" | "NUMERIC" | "STRING", "text": text}}:
                yield text
            case {"A_Expr": {"rexpr": inner} as fields} if "lexpr" not in fields:
                yield from _literal_operands([inner])
            case {"is_operator": True, "arguments": [{"expression": inner}]}:
                yield from _literal_operands([inner])
