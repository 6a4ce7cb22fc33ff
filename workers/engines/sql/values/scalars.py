"""Converts single values between their usual spellings and Python's types. Pure.

Invariant: a value is the one that conversion.py and duckdb read, and a text is the one that storing.py stores. Any
other spelling raises UnsupportedByPlan, so those modules decide what it means.
"""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.column_types import UUID, jsonb_text, uuid_text
from workers.engines.sql.schema.table import INTEGERS, NUMERIC_SCALE, Column

Read = Callable[[str], Any]

TEXT, BOOLEAN, DECIMAL, DOUBLE, ZONED = "VARCHAR", "BOOLEAN", "DECIMAL", "DOUBLE", "TIMESTAMP WITH TIME ZONE"
LIMITS = {kind: 1 << bits for kind, bits in zip(INTEGERS, (15, 31, 63), strict=True)}
TRUTHS = {"true": True, "t": True, "false": False, "f": False}
INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")
NUMBER = re.compile(r"(?!-[0.]+$)-?(?:0|[1-9][0-9]{0,18})(?:\.[0-9]{1,19})?")
DAY = "[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}"
MOMENT = DAY + r"[ T](?:[01][0-9]|2[0-3]):[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,6})?)?"


class UnsupportedByPlan(Exception):
    """A plan cannot compute this expression or value, so duckdb does. That includes all that may be an error."""


def _make_parser(pattern: str, convert: Read) -> Read:
    matches = re.compile(pattern).fullmatch

    def read(text: str) -> Any:
        try:
            if matches(text):
                return convert(text)
        except ValueError, OverflowError, SqlError:
            raise UnsupportedByPlan from None
        raise UnsupportedByPlan

    return read


def check_number_range(kind: str, value: Any) -> Any:
    """Returns the number if duckdb would certainly neither round nor refuse it. Otherwise raises UnsupportedByPlan."""
    if kind in LIMITS:
        fits = -LIMITS[kind] <= value < LIMITS[kind]
    else:
        fits = math.isfinite(value) if kind == DOUBLE else value.adjusted() < 18 and value.as_tuple().exponent >= -15
    if not fits:
        raise UnsupportedByPlan
    return value


def _make_integer_parser(limit: int) -> Read:
    def read(text: str) -> int:
        if INTEGER.fullmatch(text) and -limit <= (value := int(text)) < limit:
            return value
        raise UnsupportedByPlan

    return read


READERS: dict[str, Read] = {
    TEXT: str,
    BOOLEAN: _make_parser("|".join(TRUTHS), TRUTHS.get),
    **{kind: _make_integer_parser(limit) for kind, limit in LIMITS.items()},
    DECIMAL: _make_parser(NUMBER.pattern, Decimal),
    DOUBLE: _make_parser(NUMBER.pattern, float),
    "DATE": _make_parser(DAY, date.fromisoformat),
    "TIMESTAMP": _make_parser(f"{MOMENT}|{DAY}", datetime.fromisoformat),
    ZONED: _make_parser(
        MOMENT + "(?:Z|[+-](?:0[0-9]|1[0-5])(?::[0-5][0-9])?)",
        lambda text: datetime.fromisoformat(text).astimezone(UTC),
    ),
    UUID: _make_parser("[0-9a-fA-F-]+", uuid_text),
}


read_jsonb = _make_parser("(?s).*", jsonb_text)


def base_type_name(column: Column) -> str:
    """Returns the column's type without precision and scale."""
    return column.type if column.is_array else column.type.partition("(")[0]


@functools.cache
def _precision_and_scale(kind: str) -> list[int]:
    return [*map(int, kind[len(DECIMAL) + 1 : -1].split(","))]


@functools.lru_cache(1_024)
def parser_for_column(column: Column) -> Read:
    """Returns the parser for a column's values. Raises UnsupportedByPlan for an unsupported type."""
    if column.unit or (kind := base_type_name(column)) not in READERS:
        raise UnsupportedByPlan
    if kind != DECIMAL:
        return READERS[kind]
    digits, scale = _precision_and_scale(column.type)
    whole = f"0|[1-9][0-9]{{0,{digits - scale - 1}}}" if digits > scale else "0"
    return _make_parser(rf"(?!-[0.]+$)-?(?:{whole})" + rf"(?:\.[0-9]{{1,{scale}}})?" * bool(scale), Decimal)


def format_value(value: Any) -> str:
    if type(value) in (int, str):
        return str(value)
    match value:
        case bool():
            return "true" if value else "false"
        case datetime():
            text = value.replace(tzinfo=None).isoformat(" ", "microseconds").rstrip("0").removesuffix(".")
            return text + "+00" * (value.tzinfo is not None)
        case Decimal():
            return format(value if value else value.copy_abs(), "f")
        case float():
            return repr(value).removesuffix(".0")
    return str(value)


def normalize_text(text: str, column: Column) -> str:
    """The spelling in which a column stores a value. Raises UnsupportedByPlan."""
    value = parser_for_column(column)(text)
    if isinstance(value, float) and value and not 1e-4 <= abs(value) < 1e10:
        raise UnsupportedByPlan  # Python and Arrow use exponents differently
    if not isinstance(value, Decimal):
        return format_value(value)
    if (scale := _precision_and_scale(column.type)[1]) >= NUMERIC_SCALE:
        raise UnsupportedByPlan
    return format(value, f".{scale}f")


def number_type(text: str) -> str:
    """The type of a numeric literal; empty for spellings such as 1e3."""
    if INTEGER.fullmatch(text):
        return next((kind for kind in INTEGERS[1:] if -LIMITS[kind] <= int(text) < LIMITS[kind]), "")
    whole, _, places = text.lstrip("-").partition(".")
    return f"{DECIMAL}({len(whole + places)},{len(places)})" if NUMBER.fullmatch(text) else ""
