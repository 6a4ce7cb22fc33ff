"""Keeps arithmetic on numerics decimal, for rules.py. Pure: it reads no rows.

duckdb divides and averages them as floats, and drops decimal places when it needs one type for several values.
Invariant: only quotients and powers are rounded, to at least 16 places, and products of more than 20 places.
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
    without_casts,
)
from workers.engines.sql.rewrite.binder import BOUND, cast_to
from workers.engines.sql.rewrite.bound_call import Call, expand, expand_with
from workers.engines.sql.rewrite.exact_digits import SIGNIFICANT_MIN
from workers.engines.sql.rewrite.sql_type import (
    INTEGER,
    REAL,
    SMALLINT,
    UNRESOLVED,
    UNSCALED,
    UNTYPED,
    Family,
    SqlType,
    decimal_type,
)
from workers.engines.sql.rewrite.wide_numerics import PRODUCT, QUOTIENT
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE
from workers.engines.sql.values.storing import DOUBLE_DIGITS, REAL_DIGITS

NUMBER = re.compile(r"[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d{1,4})?", re.ASCII)
DIGITS = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?", re.ASCII)
INTEGER_DIGITS = {"TINYINT": 3, "SMALLINT": 5, "INTEGER": 10, "BIGINT": 19, "HUGEINT": DIGITS_MAX}
SHORT_DIGITS = 18  # duckdb multiplies two numerics up to this precision in 64 bits
SCALE_MIN, SCALE_MAX = 16, 20  # the scale of a rounded result, unless an operand has more
WHOLE_MIN = DIGITS_MAX - SCALE_MAX  # digits before the point that an operand may always have
AS_FLOAT = "as float"  # the field for the text of a constant with an exponent, which duckdb reads as the nearest float
ROUNDABLE = "roundable"  # the field for a form of a cast that takes further places; walks of the tree skip its tuple
PLAIN_FROM_TEXT = rf"""CASE WHEN regexp_matches(x, '\.\d{{{NUMERIC_SCALE + 1}}}|[eE]-')
    THEN text_operation('numeric from text', [x]) ELSE x END"""
# One further digit says whether any were cut off, which decides all comparisons and roundings with fewer places.
ROUNDABLE_FROM_TEXT = rf"""CASE WHEN regexp_matches(x, '[eE]-') THEN text_operation('roundable', [x])
    ELSE regexp_replace(x, '(\.\d{{{NUMERIC_SCALE}}})0*[1-9]\d*\s*$', '\11') END"""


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


def exact_constant(node: Node, chars_max: int = DIGITS_MAX) -> Node:
    """duckdb takes a number with an exponent for a float. It stays so if a numeric cannot hold its plain spelling."""
    kind, text = node["literal"]["kind"], node["literal"]["text"]
    if kind != "NUMERIC" or "e" not in text.lower() or not NUMBER.fullmatch(text):
        return node
    if len(plain := f"{Decimal(text):f}") > chars_max:
        return node
    return cast_node(string_node(plain), "DECIMAL", *decimal_size_of_text(plain)) | {AS_FLOAT: text}


def is_plain_numeric_cast(node: Node) -> bool:
    kind = node.get("type_expr", {})
    return kind.get("type_name", "").lower() in ("decimal", "numeric") and not kind["children"]


def plain_numeric_cast(value: Node, kind: SqlType) -> Node | None:
    """Casts a text or a float to a numeric without a scale, and gives None for other types."""
    if kind.family is Family.FLOAT:
        digits = REAL_DIGITS if kind == REAL else DOUBLE_DIGITS
        printed = f"printf('%.{digits}g', x)"
        checked = f"CASE WHEN abs(x) < 1e-9 AND x <> 0 THEN text_operation('numeric from float', [{printed}])"
        roundable = cast_to(expand(printed, [value]), UNSCALED)
        return cast_to(expand(f"{checked} ELSE {printed} END", [value]), UNSCALED) | {ROUNDABLE: (roundable,)}
    if kind.family not in (Family.TEXT, Family.JSON, Family.JSONB):
        return None
    text = value if kind.family is Family.TEXT else fill_template("nullif(x::VARCHAR, 'null')", x=value)
    roundable = cast_to(expand(ROUNDABLE_FROM_TEXT, [text]), decimal_type(DIGITS_MAX, NUMERIC_SCALE + 1))
    return cast_to(expand(PLAIN_FROM_TEXT, [text]), UNSCALED) | {ROUNDABLE: (roundable,)}


def allow_further_places(value: Node, scale: int) -> None:
    """Takes a value that is only rounded to so many places, or compared with numbers that have them. If it is a cast to
    a plain numeric, the digits that this lacks do not matter."""
    if ROUNDABLE in value and scale < NUMERIC_SCALE:
        replace_node(value, value[ROUNDABLE][0])


def exact_power(arguments: list[Node], kinds: list[SqlType]) -> Node | None:
    """The power of a numeric with a whole exponent. Others are floats."""
    sizes = [*filter(None, map(decimal_size_of_type, kinds))]
    if len(sizes) != 2 or len(kinds) != 2 or sizes[1].scale or all(size.is_integer for size in sizes):
        return None
    scale = max(SCALE_MIN, sizes[0].scale)
    text = expand(f"text_operation('power', [x::VARCHAR, y::VARCHAR, '{scale}'])", arguments)
    return cast_to(text, decimal_type(DIGITS_MAX, scale))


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


def rewrite_call(call: Call) -> Node | str:
    """Adds to `rounded_call` what keeps a result's significant digits."""
    name, arguments, binder = call.name, call.arguments, call.rewriter.binder
    if name in ("round", "trunc") and (places := arguments[1].get("literal", {})).get("kind") == "INTEGER":
        allow_further_places(arguments[0], int(places["text"]))
    one, other = (decimal_size_of_type(binder.type_of(value)) for value in (arguments[0], arguments[-1]))
    if name != "//" or not one or not other or (one.is_integer and other.is_integer):
        return rounded_call(call._replace(kinds=[*map(binder.type_of, arguments)]))
    scale, divisor_digits = _quotient_scale(one, other), other.whole
    if (literal := without_casts(arguments[1]).get("literal", {}).get("text")) and isinstance(literal, str):
        divisor_digits = Decimal(literal).adjusted() + 1 if NUMBER.fullmatch(literal) else other.whole
        if divisor_digits > SCALE_MIN:  # the quotient has as many fewer digits before the point
            scale = max(scale, min(divisor_digits - 1 + one.scale, DIGITS_MAX - 1 - other.scale))
    rounded = _rewrite_division(arguments[0], arguments[1], one, other, scale)
    if one.scale + divisor_digits + SIGNIFICANT_MIN <= scale or not (kind := binder.type_of(rounded)):
        return rounded
    is_tiny = f"abs(x::DOUBLE) < abs(y::DOUBLE) * 1e{SIGNIFICANT_MIN - scale} AND x <> 0"
    exact = f"text_operation('quotient', [x::VARCHAR, y::VARCHAR, '{scale}'])::{kind}"
    return expand_with(
        f"CASE WHEN {is_tiny} THEN {exact} ELSE native END",
        arguments,
        lambda values: _rewrite_division(values[0], values[1], one, other, scale),
    ) | {BOUND: kind}


def rounded_call(call: Call) -> Node | str:
    """The replacement or the implementation of arithmetic, avg, round or trunc on integers and numerics."""
    name, node, arguments, kinds, _ = call
    one, other = decimal_size_of_type(kinds[0]), decimal_size_of_type(kinds[-1])
    if not one or not other:
        return node
    if name == "avg":
        sizes = DecimalSize(DIGITS_MAX - one.scale, one.scale), DecimalSize(19, 0, True)
        return _rewrite_division(
            renamed_call(node, "sum"), renamed_call(node, "count"), *sizes, _quotient_scale(*sizes)
        )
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
        return _rewrite_division(arguments[0], arguments[1], one, other, _quotient_scale(one, other))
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


def _quotient_scale(one: DecimalSize, other: DecimalSize) -> int:
    return max(SCALE_MAX if one.whole + other.scale <= WHOLE_MIN else SCALE_MIN, one.scale, other.scale)


def _rewrite_division(left: Node, right: Node, one: DecimalSize, other: DecimalSize, scale: int) -> Node:
    # The digits that duckdb's own function leaves for the dividend.
    whole = min(one.whole, DIGITS_MAX - other.scale - scale)
    if whole < min(one.whole, WHOLE_MIN):
        left_scale = max(one.scale, other.scale + scale + 1 - DIGITS_MAX)  # Arrow must compute one more place
        return _wide_decimal_call(QUOTIENT, left, right, (left_scale, other.scale, scale))
    dividend = cast_node(left, "DECIMAL", max(1, whole + one.scale), one.scale)
    divisor = cast_node(right, "DECIMAL", other.whole + other.scale, other.scale)
    return function_call_node("decimal_division", dividend, divisor, integer_node(scale))
