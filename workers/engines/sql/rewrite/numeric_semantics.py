"""Keeps arithmetic on numerics decimal, for postgres_semantics.py. Pure: it reads no rows.

duckdb divides and averages them as floats, and drops decimal places when it needs one type for several values.
Invariant: only quotients are rounded, to at least 16 places, and products of more than 20 places.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    function_call_node,
    integer_node,
    renamed_call,
    replace_node,
    string_constant_value,
)
from workers.engines.sql.rewrite.type_semantics import Template, TypeOf
from workers.engines.sql.rewrite.wide_numerics import PRODUCT, QUOTIENT
from workers.engines.sql.schema.table import DIGITS_MAX, NUMERIC_SCALE, PLAIN_NUMERIC

NUMBER = re.compile(r"[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d{1,4})?", re.ASCII)
MENTION = re.compile(r"numeric|decimal|avg|sum|\.\d|\d\.", re.IGNORECASE)  # matches any text that may produce a numeric
INTEGER_DIGITS = {"TINYINT": 3, "SMALLINT": 5, "INTEGER": 10, "BIGINT": 19, "HUGEINT": DIGITS_MAX}
SHORT_DIGITS = 18  # duckdb multiplies two numerics up to this precision in 64 bits
SCALE_MIN, SCALE_MAX = 16, 20  # the scale of a rounded result, unless an operand has more
WHOLE_MIN = DIGITS_MAX - SCALE_MAX  # digits before the point that an operand may always have
TRIMMED = "rtrim(rtrim(CAST(x AS VARCHAR), '0'), '.')"


class DecimalSize(NamedTuple):
    """The digits of an exact type before and after the point."""

    whole: int
    scale: int
    is_integer: bool = False


def decimal_size_of_type(kind: str) -> DecimalSize | None:
    if found := re.fullmatch(r"DECIMAL\((\d+),(\d+)\)", kind):
        return DecimalSize(int(found[1]) - int(found[2]), int(found[2]))
    return DecimalSize(INTEGER_DIGITS[kind], 0, True) if kind in INTEGER_DIGITS else None


def decimal_size_of_text(text: str) -> tuple[int, int]:
    """The precision and scale that hold all numbers in the text exactly."""
    numbers = [Decimal(found) for found in NUMBER.findall(text)]
    scale = max([0, *(-int(one.as_tuple().exponent) for one in numbers)])
    digits = scale + max([1, *(one.adjusted() + 1 for one in numbers)])
    if digits > DIGITS_MAX:
        raise SqlError("22003", f"numeric values have at most {DIGITS_MAX} digits")
    return DIGITS_MAX if digits > 9 else SHORT_DIGITS, scale  # with room for products


def common_scale(kinds: Iterable[str]) -> int | None:
    """The scale to which values of these types must be cast, or None if duckdb's own choice loses nothing."""
    sizes = [decimal_size_of_type(kind) for kind in kinds if kind not in ("", '"NULL"')]
    exact = [size for size in sizes if size is not None]
    if not exact or len(exact) < len(sizes):
        return None
    scale = max(size.scale for size in exact)
    return scale if max(size.whole for size in exact) + scale > DIGITS_MAX else None


def widen_decimal(value: Node, scale: int) -> Node:
    return cast_node(value | {"alias": ""}, "DECIMAL", DIGITS_MAX, scale)


class NumericRules:
    """Rewrites one statement's numeric expressions. Type lookups are slow, so they are made only where needed."""

    def __init__(self, schemas: Iterable[pa.Schema], text: str, template: Template) -> None:
        scales = {kind.scale for schema in schemas for kind in schema.types if pa.types.is_decimal(kind)}
        self.apply = bool(scales or MENTION.search(text))
        self._has_unlimited, self._template = NUMERIC_SCALE in scales, template

    def rewrite_call(self, node: Node, name: str, arguments: list[Node], type_of: TypeOf) -> Node | None:
        """The replacement for a function or an operator, or None."""
        if not self.apply:
            return None
        if name == "avg" and len(arguments) == 1 and (size := decimal_size_of_type(type_of(arguments[0]))):
            total, count = (renamed_call(node, other) for other in ("sum", "count"))
            return _rewrite_division(
                total, count, DecimalSize(DIGITS_MAX - size.scale, size.scale), DecimalSize(19, 0, True)
            )
        if name in ("greatest", "least", "list_value"):
            return node if self.unify_types(arguments, type_of) else None
        if name in ("||", "concat", "concat_ws"):
            texts = [(one, text) for one in arguments if (text := self.as_text(one, type_of))]
            for one, text in texts:
                replace_node(one, text)
            return node if texts else None
        if not node.get("is_operator") or len(arguments) != 2:
            return None
        if name not in ("+", "-", "*", "//", "%"):  # with PostgreSQL's settings, the parser spells / as //
            return None
        changed = _cast_numeric_strings(arguments, type_of)
        if name in ("*", "//") and (left := decimal_size_of_type(type_of(arguments[0]))):
            right = decimal_size_of_type(type_of(arguments[1]))
            if right and not (left.is_integer and right.is_integer):
                better = (_rewrite_multiplication if name == "*" else _rewrite_division)(
                    arguments[0], arguments[1], left, right
                )
                return better or (node if changed else None)
        return node if changed else None

    def as_text(self, value: Node, type_of: TypeOf) -> Node | None:
        """The text of a numeric without a declared scale, which has no trailing zeros. None for other values."""
        is_unlimited = self._has_unlimited and value["class"] == "COLUMN_REF"
        if is_unlimited and type_of(value) == PLAIN_NUMERIC:
            return self._template(TRIMMED, value)
        return None

    def unify_types(self, values: Sequence[Node], type_of: TypeOf) -> bool:
        """Makes sure that none of several values loses digits to their common type. Returns whether one has changed."""
        if not self.apply or len(values) < 2:
            return False
        changed = _cast_numeric_strings(values, type_of)
        if all(one["class"] == "CONSTANT" for one in values) or not _has_numeric(values, type_of):
            return changed
        if (scale := common_scale(map(type_of, values))) is None:
            return changed
        for value in values:
            replace_node(value, widen_decimal(value, scale))
        return True


def _has_numeric(values: Sequence[Node], type_of: TypeOf) -> bool:
    for value in (one for one in values if string_constant_value(one) is None):
        if (kind := type_of(value)).startswith("DECIMAL"):
            return True
        if kind not in ("", '"NULL"', *INTEGER_DIGITS):
            break
    return False


def _cast_numeric_strings(values: Sequence[Node], type_of: TypeOf) -> bool:
    """Beside a numeric, a string or an untyped parameter is a numeric with all its digits."""
    strings = [(one, text) for one in values if (text := string_constant_value(one)) and NUMBER.fullmatch(text.strip())]
    if not strings or not _has_numeric(values, type_of):
        return False
    for one, text in strings:
        replace_node(one, cast_node(dict(one), "DECIMAL", *decimal_size_of_text(text)))
    return True


def _wide_decimal_call(name: str, left: Node, right: Node, scales: tuple[int, int, int]) -> Node:
    texts = cast_node(left, "VARCHAR"), cast_node(right, "VARCHAR")
    return widen_decimal(function_call_node(name, *texts, *map(integer_node, scales)), scales[-1])


def _rewrite_multiplication(left: Node, right: Node, one: DecimalSize, other: DecimalSize) -> Node | None:
    scale, digits = max(SCALE_MAX, one.scale, other.scale), [size.whole + size.scale for size in (one, other)]
    if one.scale + other.scale > scale and sum(digits) > DIGITS_MAX:
        return _wide_decimal_call(PRODUCT, left, right, (one.scale, other.scale, scale))
    if max(digits) <= SHORT_DIGITS < sum(digits):
        return function_call_node("*", cast_node(left, "DECIMAL", SHORT_DIGITS + 1, one.scale), right) | {
            "is_operator": True
        }
    return None


def _rewrite_division(left: Node, right: Node, one: DecimalSize, other: DecimalSize) -> Node:
    scale = max(SCALE_MAX if one.whole + other.scale <= WHOLE_MIN else SCALE_MIN, one.scale, other.scale)
    # The digits that duckdb's own function leaves for the dividend.
    whole = min(one.whole, DIGITS_MAX - other.scale - scale)
    if whole < min(one.whole, WHOLE_MIN):
        left_scale = max(one.scale, other.scale + scale + 1 - DIGITS_MAX)  # Arrow must compute one more place
        return _wide_decimal_call(QUOTIENT, left, right, (left_scale, other.scale, scale))
    dividend = cast_node(left, "DECIMAL", max(1, whole + one.scale), one.scale)
    return function_call_node(
        "decimal_division",
        dividend,
        cast_node(right, "DECIMAL", other.whole + other.scale, other.scale),
        integer_node(scale),
    )
