"""PostgreSQL's rules for the values that are assigned to the columns of an owned table. Pure.

Invariant: a value is stored as PostgreSQL would store it, or refused with its SQLSTATE, or refused as unsupported.
"""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import ROUND_HALF_UP, Context, Decimal, InvalidOperation

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, constant_kind_and_text
from workers.engines.sql.schema.column_types import CHAR
from workers.engines.sql.schema.table import DIGITS_MAX, INTEGERS, NUMERIC_SCALE, PLAIN_NUMERIC, Column
from workers.engines.sql.values.conversion import NUMBER, TIME

NUMBERS = (*INTEGERS, "DECIMAL", "FLOAT", "DOUBLE")
ROUNDING = Context(prec=2 * DIGITS_MAX, rounding=ROUND_HALF_UP, traps=[InvalidOperation])
PLAIN_STEP = Decimal(1).scaleb(-NUMERIC_SCALE)
ROUNDED_MIN = Decimal("1e-10")  # a smaller number would keep fewer than six significant digits
TIME_WORDS = re.compile(r"\d|now|today|tomorrow|yesterday|epoch", re.IGNORECASE)
QUOTED_INTEGER = re.compile(r"\s*[+-]?\d+\s*", re.ASCII)


def check_constant_assignable(node: Tree, column: Column) -> None:
    """Refuses a literal of a type that the column does not take, although its text may fit. Raises SqlError."""
    if column.type in ("VARCHAR", CHAR) or "A_Const" not in node:
        return
    kind, text = constant_kind_and_text(node["A_Const"])
    is_number, is_boolean = kind in ("ival", "fval"), kind == "boolval"
    if (is_number and not column.type.startswith(NUMBERS)) or (is_boolean and column.type != "BOOLEAN"):
        given = "boolean" if is_boolean else "numeric"
        raise SqlError(
            "42804", f'column "{column.name}" is of type {_type_name(column)} but expression is of type {given}'
        )
    if column.type in INTEGERS and kind == "sval" and text is not None and not QUOTED_INTEGER.fullmatch(text):
        raise SqlError("22P02", f'invalid input syntax for type {_type_name(column)}: "{text[:64]}"')


def coerce_to_column(given: list[str | None], column: Column) -> list[str | None]:
    """A numeric is rounded to its declared scale, a date loses its time, and a varchar(n) its excess spaces."""
    if most := column.chars_max:
        return [text if text is None or text[most:].strip(" ") else text[:most] for text in given]
    if column.type == "DATE":
        return [text and (text[: found.end(3)] if (found := TIME.fullmatch(text)) else text) for text in given]
    if column.type.startswith("DECIMAL") and column.type != PLAIN_NUMERIC:
        step = Decimal(1).scaleb(-int(column.type[:-1].partition(",")[2]))
        return [text and _round_numeric_text(text.strip(), step) for text in given]
    return given


def round_plain_numerics(given: list[str | None], column: Column) -> list[str | None]:
    """Rounds the values that have too many places for a numeric without a scale. All other texts stay the same."""

    def round_one(text: str) -> str:
        if not NUMBER.fullmatch(text) or Decimal(text).copy_abs() < ROUNDED_MIN:
            return text
        return text if Decimal(rounded := _round_numeric_text(text, PLAIN_STEP)) == Decimal(text) else rounded

    return [text and round_one(text) for text in given] if column.type == PLAIN_NUMERIC else given


def _round_numeric_text(text: str, step: Decimal) -> str:
    if NUMBER.fullmatch(text):
        with suppress(InvalidOperation):  # too large for any column
            return format(ROUNDING.quantize(Decimal(text), step), "f")
    return text


def invalid_value_error(text: str, column: Column) -> SqlError:
    """The error for a text that is no value of the column's type."""
    what, text = f'"{text[:64]}" for column "{column.name}" of type {_type_name(column)}', text.strip()
    if column.type.startswith(("DATE", "TIME")):
        if TIME.fullmatch(text):
            return SqlError("22008", f"date/time field value out of range: {what}")
        if TIME_WORDS.search(text):
            return SqlError("0A000", f"unsupported date or time format: {what}", "write 2026-03-01 22:00:00.123456")
        return SqlError("22007", f"invalid input syntax: {what}")
    if column.type.startswith(NUMBERS) and NUMBER.fullmatch(text):
        number, places = Decimal(text), NUMERIC_SCALE if column.type == PLAIN_NUMERIC else 0
        if column.type in (*INTEGERS, PLAIN_NUMERIC) and (scaled := number.scaleb(places, ROUNDING)) != int(scaled):
            hint = f"use round(…, {places}), or declare the column as numeric(precision, scale)"
            return SqlError("0A000", f"rounding is not supported: {what}", hint if places else "use round() or a cast")
        return SqlError("22003", f"value out of range: {what}")
    if column.type.startswith("DECIMAL") and text.lower().lstrip("+-") in ("nan", "inf", "infinity"):
        return SqlError("0A000", f"only finite numbers are supported: {what}")
    return SqlError("22P02", f"invalid input syntax: {what}")


def _type_name(column: Column) -> str:
    return {"BLOB": "bytea", "FLOAT": "real"}.get(column.type, column.type.lower())
