"""Spells out comparisons of rows such as `(a, b) > (1, 2)` field by field, and BETWEEN SYMMETRIC. Pure.

duckdb takes NULL in a row for a value like any other. In PostgreSQL it makes the comparison unknown.
"""

from __future__ import annotations

from copy import deepcopy
from itertools import permutations

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.duckdb_text import SYMMETRIC
from workers.engines.sql.parse.syntax_tree import Node, arguments_of, find_expressions

EQUAL, AND, OR = "COMPARE_EQUAL", "CONJUNCTION_AND", "CONJUNCTION_OR"
ORDERINGS = {f"COMPARE_{sign}THAN{equal}" for sign in ("LESS", "GREATER") for equal in ("", "OREQUALTO")}
COMPARISONS = {EQUAL, "COMPARE_NOTEQUAL", *ORDERINGS}


def expand_symmetric(node: Node) -> Node | None:
    """Two BETWEENs for a BETWEEN SYMMETRIC. Raises SqlError for nesting, which would grow exponentially."""
    if node.get("lower", {}).get("function_name") != SYMMETRIC:
        return None
    if sum(one["function_name"] == SYMMETRIC for one in find_expressions(node, "FUNCTION")) > 1:
        raise SqlError("0A000", "BETWEEN SYMMETRIC inside another is not supported")
    orders = permutations([*arguments_of(node["lower"]), node["upper"]])
    return _combine_conditions(OR, [deepcopy(node | {"alias": "", "lower": a, "upper": b}) for a, b in orders])


def expand_row_comparison(node: Node) -> Node | None:
    """The replacement for a comparison of rows, or None for any other part of a tree."""
    kind = node.get("type")
    if node.get("class") == "COMPARISON" and kind in COMPARISONS:
        rows = _row_fields([node["left"], node["right"]])
        return _compare_rows(node["type"], *rows) if rows else None
    if kind in ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL") and (rows := _row_fields(node["children"])):
        return _combine_conditions(AND, [node | {"alias": "", "children": [field]} for field in rows[0]])
    if kind in ("COMPARE_IN", "COMPARE_NOT_IN") and (rows := _row_fields(node["children"])):
        is_in = kind == "COMPARE_IN"
        return _combine_conditions(
            OR if is_in else AND,
            [_compare_rows(EQUAL if is_in else "COMPARE_NOTEQUAL", rows[0], row) for row in rows[1:]],
        )
    if kind == "COMPARE_BETWEEN" and (rows := _row_fields([node["input"], node["lower"], node["upper"]])):
        signs = ("COMPARE_GREATERTHANOREQUALTO", "COMPARE_LESSTHANOREQUALTO")
        return _combine_conditions(
            AND, [_compare_rows(sign, rows[0], bound) for sign, bound in zip(signs, rows[1:], strict=True)]
        )
    return None


def _row_fields(operands: list[Node]) -> list[list[Node]]:
    """Returns each operand's fields, or nothing unless all operands are rows of one length."""
    if not all(one["class"] == "FUNCTION" and one["function_name"].lower() == "row" for one in operands):
        return []
    rows = [*map(arguments_of, operands)]
    return rows if rows[0] and len({*map(len, rows)}) == 1 else []


def _compare_rows(kind: str, left: list[Node], right: list[Node]) -> Node:
    pairs = [*zip(left, right, strict=True)]
    if kind not in ORDERINGS:
        return _combine_conditions(AND if kind == EQUAL else OR, [_comparison_node(kind, *pair) for pair in pairs])
    found = _comparison_node(kind, *pairs.pop())
    for pair in reversed(pairs):
        strictly = _comparison_node(kind.removesuffix("OREQUALTO"), *pair)
        found = _combine_conditions(OR, [strictly, _combine_conditions(AND, [_comparison_node(EQUAL, *pair), found])])
    return found


def _comparison_node(kind: str, left: Node, right: Node) -> Node:
    return {"class": "COMPARISON", "type": kind, "alias": "", "left": deepcopy(left), "right": deepcopy(right)}


def _combine_conditions(kind: str, parts: list[Node]) -> Node:
    return parts[0] if len(parts) == 1 else {"class": "CONJUNCTION", "type": kind, "alias": "", "children": parts}
