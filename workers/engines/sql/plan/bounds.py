"""Compiles the values with which conditions compare a column into the encoding of ordered indexes. Pure.

Invariant: the bytes compare with those of the column's values as the operands do in SQL. Functions and their results
raise UnsupportedByPlan for a value that would be rounded, or may be an error.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, name_parts
from workers.engines.sql.plan.expressions import (
    PLANNED_KEYS_MAX,
    UNKNOWN,
    Compiler,
    Compute,
    EvaluationInputs,
    TypedExpression,
)
from workers.engines.sql.schema.column_types import BYTEA, CHAR, INET, INTERVAL, TIME_OF_DAY
from workers.engines.sql.schema.table import INTEGERS, Column
from workers.engines.sql.schema.times import parse_interval
from workers.engines.sql.values.ordered_keys import ENCODERS, INVALID_TEXT, value_encoder
from workers.engines.sql.values.scalars import (
    DECIMAL,
    DOUBLE,
    READERS,
    TEXT,
    ZONED,
    UnsupportedByPlan,
    base_type_name,
    format_value,
    parser_for_column,
)
from workers.engines.sql.values.types import type_named
from workers.engines.sql.wire import Dialect

FLOATS, TIMES = ("FLOAT", DOUBLE), ("DATE", "TIMESTAMP", ZONED)
# PostgreSQL's dialect reads a string of these types as the column stores it.
STORED_ALIKE = (*FLOATS, CHAR, BYTEA, TIME_OF_DAY, INTERVAL, INET)


def _encoded(encode: Callable[[Any], bytes], value: Any) -> bytes | None:
    try:
        return None if value is None else encode(value)
    except INVALID_TEXT:
        raise UnsupportedByPlan from None


def _without_cast(node: Tree) -> tuple[Tree, str]:
    """The operand of casts to one type without sizes, and that type."""
    match node:
        case {"TypeCast": {"arg": inner, "typeName": name}} if name.keys().isdisjoint(("typmods", "arrayBounds")):
            if (known := type_named(name_parts(name["names"])[-1])) and known.duck != TEXT:
                deepest, own = _without_cast(inner)
                return deepest if own == known.duck else inner, known.duck
    return node, ""


def _encode_string(column: Column, dialect: Dialect, text: str) -> bytes:
    """Encodes a string without a type, which takes that of the column."""
    kind, encode = base_type_name(column), value_encoder(column)
    if kind in STORED_ALIKE and dialect.postgres:
        return encode(text.rstrip(" ") if kind == CHAR else text)
    if kind in TIMES and text in ("infinity", "-infinity"):
        return encode(text)
    if column.labels and text not in column.labels:
        raise UnsupportedByPlan
    if kind == ZONED and dialect.zone == "UTC":
        with suppress(UnsupportedByPlan):
            return encode(format_value(READERS["TIMESTAMP"](text)))
    return encode(format_value(parser_for_column(column)(text)))


def _compile_time(node: Tree, compiler: Compiler) -> TypedExpression:
    """Compiles an expression, which may add an interval to a time."""
    match node.get("A_Expr"):
        case {"kind": "AEXPR_OP", "name": [{"String": {"sval": "+" | "-" as sign}}], "lexpr": left, "rexpr": right}:
            time, (inner, cast) = compiler.compile(left), _without_cast(right)
        case _:
            return compiler.compile(node)
    if cast != INTERVAL or time.kind not in TIMES[1:] or not compiler.dialect.postgres:
        raise UnsupportedByPlan
    text, has_equal_days = compiler.compile_as(inner, UNKNOWN), time.kind != ZONED or compiler.dialect.zone == "UTC"

    def compute(frame: EvaluationInputs) -> Any:
        with suppress(SqlError, OverflowError):
            start, interval = time.compute(frame), parse_interval(text(frame) or "")
            if not interval.months and (has_equal_days or not interval.days):
                return start and start + timedelta(microseconds=interval.span if sign == "+" else -interval.span)
        raise UnsupportedByPlan

    return TypedExpression(time.kind, compute)


def _compile_operand(
    node: Tree, column: Column, compiler: Compiler, is_among_others: bool
) -> tuple[Compute, Callable[[Any], bytes]]:
    """A function for the operand's value, and one that encodes it."""
    kind, encode, dialect = base_type_name(column), value_encoder(column), compiler.dialect
    if column.is_array:
        raise UnsupportedByPlan
    if "ColumnRef" in node:
        other, stored = compiler.stored_text(node)
        if (base_type_name(other), other.enum) == (kind, column.enum):
            return stored, encode
    inner, cast = _without_cast(node)
    is_own_type = not cast or (cast == kind and kind != DECIMAL and dialect.postgres)
    if is_own_type and ("ParamRef" in inner or inner.get("A_Const", {}).keys() & {"sval", "isnull"}):
        return compiler.compile(inner).compute, partial(_encode_string, column, dialect)
    given = _compile_time(node, compiler) if kind in TIMES else compiler.compile(node)
    if kind == "FLOAT" and dialect.postgres and is_among_others:  # the list is real, unless a value is double precision
        if not given.is_literal or given.kind not in (*INTEGERS, DECIMAL):
            raise UnsupportedByPlan
        value = given.compute
    elif kind in FLOATS and dialect.postgres:  # PostgreSQL compares a real with one number as double precision
        value, encode = compiler.compile_conversion(given, DOUBLE), ENCODERS[DOUBLE]
    elif kind in TIMES[1:] and given.kind in TIMES and dialect.zone == "UTC":
        value = given.compute
    elif kind in READERS and not column.labels:
        value = compiler.compile_conversion(given, "BIGINT" if kind in INTEGERS else kind, column)
    else:
        raise UnsupportedByPlan
    return value, lambda found: encode(format_value(found))


def compile_bound(node: Tree, column: Column, compiler: Compiler, is_among_others: bool = False) -> Compute:
    """The result gives the encoded value, or None for NULL. is_among_others: it is one of several values of IN."""
    value, encode = _compile_operand(node, column, compiler, is_among_others)
    return lambda frame: _encoded(encode, value(frame))


def compile_bounds(array: Tree, column: Column, compiler: Compiler) -> Compute:
    """The result gives the encoded values of a list of IN, or of an array of ANY, without NULL."""
    match array:
        case {"List": {"items": items}} if len(items) <= PLANNED_KEYS_MAX:
            bounds = [compile_bound(one, column, compiler, len(items) > 1) for one in items]
            return lambda frame: [value for bound in bounds if (value := bound(frame)) is not None]
    kind = f"enum {column.enum}" if column.labels else base_type_name(column)
    values, encode = compiler.compile_elements(array, kind, column), value_encoder(column)
    return lambda frame: [_encoded(encode, format_value(one)) for one in values(frame) if one is not None]
