"""Keeps arithmetic on numerics decimal, for rules.py. Pure: it reads no rows.

duckdb divides and averages them as floats, and drops decimal places when it needs one type for several values.
Invariant: only quotients are rounded, to at least 16 places, and products of more than 20 places.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from decimal import Decimal
from typing import NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    constant_text,
    fill_template,
    function_call_node,
    integer_node,
    renamed_call,
    replace_node,
    string_node,
)
from workers.engines.sql.rewrite.binder import cast_to
from workers.engines.sql.rewrite.sql_type import (
    INTEGER,
    SMALLINT,
    UNRESOLVED,
    UNTYPED,
    Family,
    SqlType,
    decimal_type,
)
from workers.engines.sql.rewrite.wide_numerics import PRODUCT, QUOTIENT
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE

NUMBER = re.compile(r"[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d{1,4})?", re.ASCII)
DIGITS = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?", re.ASCII)
INTEGER_DIGITS = {"TINYINT": 3, "SMALLINT": 5, "INTEGER": 10, "BIGINT": 19, "HUGEINT": DIGITS_MAX}
SHORT_DIGITS = 18  # duckdb multiplies two numerics up to this precision in 64 bits
SCALE_MIN, SCALE_MAX = 16, 20  # the scale of a rounded result, unless an operand has more
WHOLE_MIN = DIGITS_MAX - SCALE_MAX  # digits before the point that an operand may always have


class DecimalSize(NamedTuple):
    """The digits of an exact type before and after the point."""

    whole: int
    scale: int
    is_integer: bool = False


def decimal_size_of_type(kind: SqlType) -> DecimalSize | None:
    if sizes := kind.precision_and_scale:
        return DecimalSize(sizes[0] - sizes[1], sizes[1])
    return DecimalSize(INTEGER_DIGITS[kind.base], 0, True) if kind.family is Family.INTEGER else None


def decimal_size_of_text(text: str) -> tuple[int, int]:
    """The precision and scale that hold all numbers in the text exactly."""
    numbers = [Decimal(found) for found in NUMBER.findall(text)]
    scale = max([0, *(-int(one.as_tuple().exponent) for one in numbers)])
    digits = scale + max([1, *(one.adjusted() + 1 for one in numbers)])
    if digits > DIGITS_MAX:
        raise SqlError("22003", f"numeric values have at most {DIGITS_MAX} digits")
    return DIGITS_MAX if digits > 9 else SHORT_DIGITS, scale  # with room for products


def check_constant_range(node: Node) -> None:
    """Raises SqlError for a number that duckdb would read as an infinite float, or as zero."""
    text = node["literal"]["text"]
    digits = DIGITS.fullmatch(text) if node["literal"]["kind"] in ("NUMERIC", "INTEGER") else None
    if digits and (math.isinf(float(text)) or (digits[1].strip("0.") and not float(text))):
        raise SqlError("22003", f"the number {text[:64]} is out of range")


def exact_constant(node: Node) -> Node:
    """duckdb takes a number with an exponent for a float. A long one stays so, since a numeric could overflow."""
    kind, text = node["literal"]["kind"], node["literal"]["text"]
    if (
        kind == "NUMERIC"
        and "e" in text.lower()
        and NUMBER.fullmatch(text)
        and len(plain := f"{Decimal(text):f}") <= 15
    ):
        return cast_node(string_node(plain), "DECIMAL", *decimal_size_of_text(plain))
    return node


def wide_common_type(kinds: Iterable[SqlType]) -> SqlType:
    """The type to which values of these types must be cast, or UNRESOLVED if duckdb's own choice loses nothing."""
    sizes = [*map(decimal_size_of_type, {*kinds} - {UNRESOLVED, UNTYPED})]
    if not (exact := [*filter(None, sizes)]) or len(exact) < len(sizes):
        return UNRESOLVED
    scale = max(size.scale for size in exact)
    return decimal_type(DIGITS_MAX, scale) if max(size.whole for size in exact) + scale > DIGITS_MAX else UNRESOLVED


def recursive_type(first: SqlType, later: SqlType) -> SqlType:
    """The type for a numeric column of a recursive query, whose digits may grow with each step."""
    if first == later or not (one := decimal_size_of_type(first)) or one.is_integer:
        return UNRESOLVED
    is_steady = (other := decimal_size_of_type(later)) and other.scale <= one.scale
    return decimal_type(DIGITS_MAX, one.scale if is_steady else max(one.scale, NUMERIC_SCALE))


def rewrite_call(node: Node, name: str, arguments: list[Node], kinds: list[SqlType]) -> Node | str:
    """The replacement or the implementation of arithmetic, avg, round or trunc on integers and numerics."""
    one, other = decimal_size_of_type(kinds[0]), decimal_size_of_type(kinds[-1])
    if not one or not other:
        return node
    if name == "avg":
        sizes = DecimalSize(DIGITS_MAX - one.scale, one.scale), DecimalSize(19, 0, True)
        return _rewrite_division(renamed_call(node, "sum"), renamed_call(node, "count"), *sizes)
    if name in ("round", "trunc") and not _is_fixed(arguments[1]):
        return _round_template(name, one.scale)
    if name in ("round", "trunc"):  # the result has the places that were asked for
        places = constant_text(arguments[1]) or arguments[1].get("literal", {}).get("text", "")
        is_longer = places.isdecimal() and one.scale < int(places) <= SCALE_MAX
        return f"x::DECIMAL({min(DIGITS_MAX, one.whole + int(places))}, {int(places)})" if is_longer else node
    if one.is_integer and other.is_integer:
        for value in arguments if {*kinds} == {SMALLINT, INTEGER} else ():  # duckdb would narrow a constant
            replace_node(value, cast_to(value, INTEGER))
        return node
    if name in ("%", "mod") and (common := wide_common_type(kinds)):  # duckdb would divide floats
        for value in arguments:
            replace_node(value, cast_to(value, common))
    if name == "//":
        return _rewrite_division(arguments[0], arguments[1], one, other)
    return (name == "*" and _rewrite_multiplication(arguments[0], arguments[1], one, other)) or node


def _is_fixed(places: Node) -> bool:
    """Whether duckdb takes it as the places of a numeric. A parameter is NULL while its statement is described."""
    kinds = {part.get("class") or part.get("kind") for part in walk_nodes(places)}
    return kinds.isdisjoint(("COLUMN_REF", "SUBQUERY", "WINDOW", "NULL_LITERAL"))


def _round_template(name: str, scale: int) -> str:
    """Rounds or truncates x to y places. The result keeps its scale."""
    exact = f"DECIMAL({DIGITS_MAX}, {scale})"
    unit = f"('1e' || -y)::{exact}"
    rest = f"(x::{exact} % {unit})"
    carry = f" + CASE WHEN abs({rest}) >= {unit} - abs({rest}) THEN sign(x) * {unit} ELSE 0 END" * (name == "round")
    return f"CASE WHEN y >= {scale} THEN x ELSE x - {rest}{carry} END"


def _wide_decimal_call(name: str, left: Node, right: Node, scales: tuple[int, int, int]) -> Node:
    texts = cast_node(left, "VARCHAR"), cast_node(right, "VARCHAR")
    return cast_node(function_call_node(name, *texts, *map(integer_node, scales)), "DECIMAL", DIGITS_MAX, scales[-1])


def _rewrite_multiplication(left: Node, right: Node, one: DecimalSize, other: DecimalSize) -> Node | None:
    scale, digits = max(SCALE_MAX, one.scale, other.scale), [size.whole + size.scale for size in (one, other)]
    if one.scale + other.scale > scale and sum(digits) > DIGITS_MAX:
        return _wide_decimal_call(PRODUCT, left, right, (one.scale, other.scale, scale))
    if max(digits) <= SHORT_DIGITS < sum(digits):
        return fill_template(f"x::DECIMAL({SHORT_DIGITS + 1}, {one.scale}) * y", x=left, y=right)
    return None


def _rewrite_division(left: Node, right: Node, one: DecimalSize, other: DecimalSize) -> Node:
    scale = max(SCALE_MAX if one.whole + other.scale <= WHOLE_MIN else SCALE_MIN, one.scale, other.scale)
    # The digits that duckdb's own function leaves for the dividend.
    whole = min(one.whole, DIGITS_MAX - other.scale - scale)
    if whole < min(one.whole, WHOLE_MIN):
        left_scale = max(one.scale, other.scale + scale + 1 - DIGITS_MAX)  # Arrow must compute one more place
        return _wide_decimal_call(QUOTIENT, left, right, (left_scale, other.scale, scale))
    dividend = cast_node(left, "DECIMAL", max(1, whole + one.scale), one.scale)
    divisor = cast_node(right, "DECIMAL", other.whole + other.scale, other.scale)
    return function_call_node("decimal_division", dividend, divisor, integer_node(scale))
