"""Reads a string as a value of a type, wherever duckdb would read it as another value or refuse it. Pure."""

from __future__ import annotations

import re
from functools import partial

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    Node,
    convert_constant,
    fill_template,
    function_call_node,
    inspect_constant,
)
from workers.engines.sql.rewrite.binder import BOUND, cast_to
from workers.engines.sql.rewrite.functions import (
    TEXT_OPERATIONS,
    array_as_list,
    text_operation_node,
)
from workers.engines.sql.rewrite.numeric_semantics import decimal_size_of_text
from workers.engines.sql.rewrite.sql_type import (
    TEXT,
    Family,
    SqlType,
    decimal_type,
)
from workers.engines.sql.rewrite.time_texts import respell_time
from workers.engines.sql.values.assignment import QUOTED_INTEGER
from workers.engines.sql.values.parameters import is_array_literal

DATE_BEFORE_OFFSET = re.compile(r"^\s*\d{4}-\d\d?-\d\d?[ T](?=[\d:.]+[+-][\d:]+$)")
DATE_WITHOUT_ZONE = re.compile(r"\s*\d{4}-\d\d?-\d\d?[ T][\d:.]+\s*")
TIME_ON_DATE = "timezone(x::TIMESTAMP - timezone('UTC', x::TIMESTAMPTZ), x::TIMESTAMPTZ::TIMETZ)"


def read_string(node: Node, kind: SqlType) -> Node:
    """The replacement for a string constant. Raises SqlError."""
    match family := kind.family:
        case Family.INTEGER:
            inspect_constant(node, _check_integer)
        case Family.NUMERIC:
            return cast_to(node, _exact_decimal_type(node))
        case Family.DATE | Family.TIME | Family.TIMESTAMP | Family.TIMESTAMPTZ:
            return convert_constant(node, respell_time)
        case Family.TIMETZ if inspect_constant(node, _has_date_without_zone):  # duckdb would take today's offset
            return fill_template(TIME_ON_DATE, x=node) | {BOUND: kind}
        case Family.TIMETZ:  # with a date, duckdb would convert it to UTC
            return convert_constant(node, partial(DATE_BEFORE_OFFSET.sub, ""))
        case Family.INTERVAL:
            return convert_constant(node, _respell_interval)
        case Family.BOOLEAN | Family.UUID | Family.JSONB | Family.INET:
            return cast_to(text_operation_node(family, node), kind)
        case Family.BYTEA:
            return function_call_node("from_hex", text_operation_node(family, node)) | {BOUND: kind}
        case Family.ARRAY if inspect_constant(node, is_array_literal):
            kind = _exact_decimal_type(node).array if kind.element.family is Family.NUMERIC else kind
            listed = convert_constant(node, partial(array_as_list, element=str(kind.element)))
            return cast_to(cast_to(listed, TEXT.array), kind)
        case Family.TEXT if kind.is_padded and kind.modifiers:
            return convert_constant(node, lambda text: text.rstrip(" "))
        case Family.TEXT if kind.is_enum:
            inspect_constant(node, partial(_check_label, kind))
    return node


def _exact_decimal_type(node: Node) -> SqlType:
    sizes = inspect_constant(node, decimal_size_of_text)
    assert sizes is not None
    return decimal_type(*sizes)


def _check_integer(text: str) -> None:
    if not QUOTED_INTEGER.fullmatch(text):
        raise SqlError("22P02", f'invalid input syntax for type integer: "{text[:64]}"')


def _check_label(kind: SqlType, text: str) -> None:
    if not kind.has_label(text):
        raise SqlError("22P02", f'invalid input value for enum: "{text[:64]}"')


def _has_date_without_zone(text: str) -> bool:
    return bool(DATE_WITHOUT_ZONE.fullmatch(text))


def _respell_interval(text: str) -> str:
    try:
        return TEXT_OPERATIONS["interval"](text)
    except SqlError:  # duckdb has further units
        return text
