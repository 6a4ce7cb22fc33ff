"""Replaces the expressions of PostgreSQL that duckdb's grammar lacks, on PostgreSQL's tree. Pure.

SELECT a # b, |/ c  ->  SELECT xor(a, b), sqrt(c)
"""

from __future__ import annotations

import re

import msgspec

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, deparse, find_nodes, name_parts, parse, walk_nodes
from workers.engines.sql.parse.scanner import Edit, apply_edits, quote_identifier, strip_quotes, tokens
from workers.engines.sql.schema.table import NAME_BYTES_MAX

MENTION = re.compile(r"#|\|/|symmetric|time(stamp(tz)?)?\s*\(", re.IGNORECASE)
FUNCTIONS = {"#": "xor", "|/": "sqrt", "||/": "cbrt"}


def with_known_syntax(text: str) -> str:
    """Raises SqlError."""
    original = parse(text).tree if MENTION.search(text) else {}
    if not [*filter(_supported_equivalent_node, walk_nodes(original))]:
        return text
    tree = msgspec.json.decode(msgspec.json.encode(original))
    for target in find_nodes(tree, "ResTarget"):
        if _supported_equivalent_node(value := target.get("val", {})):
            clock = value.get("SQLValueFunction", {}).get("op", "")
            column = name_parts(value.get("TypeCast", {}).get("arg", {}).get("ColumnRef", {}).get("fields", ()))
            other = ["time", *column][-1] if "TypeCast" in value else "?column?"
            target.setdefault("name", clock.removeprefix("SVFOP_").removesuffix("_N").lower() or other)
    for node in [*walk_nodes(tree)][::-1]:  # children before their parents
        if better := _supported_equivalent_node(node):
            node.clear()
            node |= better
    return _restore_long_names(deparse(tree), text)


def _restore_long_names(text: str, original: str) -> str:
    """Restores the long internal names that the parser has truncated."""
    given = (strip_quotes(token.text) for token in tokens(original) if token.kind == "quoted")
    whole = {quote_identifier(name[:NAME_BYTES_MAX]): quote_identifier(name) for name in given}
    return apply_edits(text, (Edit(one.start, one.end, whole[one.text]) for one in tokens(text) if one.text in whole))


def _call_node(name: str, *arguments: Tree) -> Tree:
    return {"FuncCall": {"funcname": [{"String": {"sval": name}}], "args": [*arguments]}}


def _supported_equivalent_node(node: Tree) -> Tree | None:
    match node:
        case {"A_Expr": {"kind": "AEXPR_OP", "name": sign} as fields} if name := FUNCTIONS.get(name_parts(sign)[-1]):
            operands = [fields[side] for side in ("lexpr", "rexpr") if side in fields]
            return (
                _call_node(name, *operands) if len(operands) == 1 + (name == "xor") else None
            )  # duckdb's #1 is a column
        case {"A_Expr": {"kind": "AEXPR_BETWEEN_SYM" | "AEXPR_NOT_BETWEEN_SYM"} as fields}:
            return _expand_symmetric(fields)
        case {"SQLValueFunction": {"op": clock} as fields} if clock.endswith("_N"):
            digits = {"A_Const": {"ival": {"ival": fields.get("typmod", 0)}}}
            return _call_node("time_with_precision", {"SQLValueFunction": {"op": clock[:-2], "typmod": -1}}, digits)
        case {"TypeCast": {"arg": value, "typeName": {"typmods": [{"A_Const": {"ival": digits}}]} as kind}}:
            if name_parts(kind["names"])[-1] in ("time", "timestamp", "timestamptz") and "arrayBounds" not in kind:
                time = {"TypeCast": {"arg": value, "typeName": {"names": kind["names"], "typemod": -1}}}
                return _call_node("round_time", time, {"A_Const": {"ival": digits}})
    return None


def _expand_symmetric(between: Tree) -> Tree:
    """Expands BETWEEN SYMMETRIC into two BETWEENs. Raises SqlError for nesting, which would grow exponentially."""
    if any(one["kind"].endswith("_SYM") for one in find_nodes(between, "A_Expr")):
        raise SqlError("0A000", "BETWEEN SYMMETRIC inside another is not supported")
    kind, bounds = between["kind"].removesuffix("_SYM"), between["rexpr"]["List"]["items"]
    plain = between | {"kind": kind, "name": [{"String": {"sval": kind.removeprefix("AEXPR_").replace("_", " ")}}]}
    terms = [{"A_Expr": plain | {"rexpr": {"List": {"items": items}}}} for items in (bounds, bounds[::-1])]
    return {"BoolExpr": {"boolop": "AND_EXPR" if "NOT" in kind else "OR_EXPR", "args": terms}}
