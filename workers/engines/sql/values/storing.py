"""Turns the values of a write into the text that is stored, and rows into commands. Pure.

Invariant: conversion.py reads back exactly the value that was written. A value that does not fit its column is refused.
"""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import structs

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.column_types import OWNED_TYPES, canonical_text
from workers.engines.sql.schema.table import INTEGERS, NUMERIC_SCALE, UNITS, Column, Command, Table
from workers.engines.sql.schema.times import round_timestamp
from workers.engines.sql.values import assignment, documents
from workers.engines.sql.values.conversion import (
    TIME,
    arrow_schema_for_table,
    convert_texts,
    respell_edge_of_range,
    respell_in_utc,
)
from workers.engines.sql.values.parameters import format_array, parse_array
from workers.engines.sql.values.result_types import extension_type_name, unpadded_texts
from workers.engines.sql.values.rows import encode_column, shortest_float_texts
from workers.engines.sql.values.scalars import LIMITS, MOMENT, READERS, ZONED, UnsupportedByPlan, normalize_text
from workers.engines.sql.wire import Dialect

Texts = list[str | None]

FEW_VALUES = 32  # Arrow is faster above this number of values
REAL_DIGITS, DOUBLE_DIGITS = 6, 15  # the significant digits that a float keeps when it becomes a numeric
WITHOUT_ZONE = re.compile(MOMENT)


def column_values_as_text(values: pa.Array | pa.ChunkedArray) -> Texts:
    """The values of a query's column, as text."""
    whole = values.combine_chunks() if isinstance(values, pa.ChunkedArray) else values
    whole = unpadded_texts(whole) if extension_type_name(whole.type) else whole
    text = whole if pa.types.is_boolean(whole.type) else encode_column(whole, False)
    return list(text.cast(pa.string()).to_pylist())


def assigned_texts(values: pa.Array | pa.ChunkedArray, column: Column) -> Texts:
    """The values of a query's column, as the texts for a column of an owned table."""
    if not (column.type.startswith("DECIMAL") and pa.types.is_floating(values.type)):
        return column_values_as_text(values)
    digits = REAL_DIGITS if values.type == pa.float32() else DOUBLE_DIGITS
    texts = [None if number is None else f"{number:.{digits}g}" for number in values.to_pylist()]
    return assignment.round_plain_numerics(texts, column)


def normalize_values(given: Texts, table: Table, column: Column, dialect: Dialect) -> Texts:
    """The values in their standard spelling. Raises SqlError.

    A timestamptz without a zone is in the session's. As in PostgreSQL, a timestamp keeps the clock time of a text with
    a zone; for an instant that is the session's time, in which queries print it."""
    if column.is_array:
        return _normalize_arrays(given, table, column, dialect)
    if column.precision is not None and column.type.startswith("TIMESTAMP"):
        exact = normalize_values(given, table, structs.replace(column, precision=None), dialect)
        return [text and round_timestamp(text, column.precision) for text in exact]
    given = assignment.coerce_to_column(given, column) if table.is_owned else given
    if len(given) > FEW_VALUES and _are_normal(given, column):
        return given
    if column.type == "VARCHAR":
        return [None if text is None else _checked_text(text, table, column) for text in given]
    if column.type in OWNED_TYPES.values():
        spellings = {text: None if text is None else canonical_text(text, column) for text in dict.fromkeys(given)}
        return [*map(spellings.__getitem__, given)]
    if column.type in INTEGERS:
        with suppress(UnsupportedByPlan):
            return [None if text is None else str(READERS[column.type](text)) for text in given]
    if len(given) <= FEW_VALUES:
        with suppress(UnsupportedByPlan):
            return [None if text is None else normalize_text(text, column) for text in given]
    if column.type == ZONED:
        given = [text and respell_edge_of_range(text) for text in given]
    if column.type == ZONED and dialect.zone != "UTC":
        given = [text and respell_in_utc(text, dialect.zone) for text in given]
    if column.type == "TIMESTAMP" and dialect.postgres:
        given = [text if not text or WITHOUT_ZONE.fullmatch(text) else _clock_time(text) for text in given]
    if all(text is None for text in given):
        return given
    texts = pa.array(given, pa.string())
    values = convert_texts(texts, column.type, column.unit)
    if values.null_count > texts.null_count:
        wrong = texts.filter(pc.and_not(values.is_null(), texts.is_null()))[0].as_py()
        if table.is_owned:
            raise assignment.invalid_value_error(wrong, column)
        message = f'"{wrong[:64]}" does not fit column "{column.name}" of type {column.type.lower()}'
        raise SqlError("22P02", message, "values are not rounded: use round() or a cast")
    if column.unit:
        counts = values.cast(pa.int64()).to_pylist()
        return [None if one is None else _format_trimmed(Decimal(one).scaleb(-UNITS[column.unit])) for one in counts]
    if column.type.endswith(f",{NUMERIC_SCALE})"):
        return [text and _format_trimmed(Decimal(text)) for text in column_values_as_text(values)]
    if pa.types.is_floating(values.type):  # this spelling is in the keys of stored rows and index entries
        return list(shortest_float_texts(values).to_pylist())
    return column_values_as_text(values)


def _are_normal(given: Texts, column: Column) -> bool:
    """A quick test of many texts or integers, which mostly need no change."""
    texts = [text for text in given if text is not None]
    if column.type == "VARCHAR" and not (column.labels or column.is_json):
        return not column.chars_max or max(map(len, texts), default=0) <= column.chars_max
    if texts and (limit := LIMITS.get(column.type)):
        with suppress(ValueError):
            numbers = [*map(int, texts)]
            return -limit <= min(numbers) and max(numbers) < limit and [*map(str, numbers)] == texts
    return False


def _normalize_arrays(given: Texts, table: Table, column: Column, dialect: Dialect) -> Texts:
    try:
        arrays = [None if text is None else parse_array(text) for text in given]
    except ValueError as error:
        raise SqlError("22P02", f'malformed array literal for column "{column.name}": {error}') from None
    elements = iter(normalize_values([one for some in arrays for one in some or ()], table, column.element, dialect))
    return [None if some is None else format_array([next(elements) for _ in some]) for some in arrays]


def _format_trimmed(number: Decimal) -> str:
    text = format(number, "f")
    return text.rstrip("0").removesuffix(".") if "." in text else text


def _checked_text(text: str, table: Table, column: Column) -> str:
    if column.labels and text not in column.labels:
        raise SqlError("22P02", f'invalid input value for enum {column.enum}: "{text[:64]}"')
    if 0 < column.chars_max < len(text):
        raise SqlError("22001", f'value too long for column "{column.name}" of {column.chars_max} characters')
    return documents.checked_json(text, column, table.kind == "json") if column.is_json else text


def _clock_time(text: str) -> str:
    """Removes the time zone from a timestamp's text."""
    found = TIME.fullmatch(text := text.strip())
    return text if found is None else text[: max(found.end(group) for group in range(3, 9))]


def to_arrow(table: Table, rows: dict[str, Texts]) -> pa.Table:
    """Rows of stored texts by key, as a query sees them."""
    columns = [pa.array(rows.keys(), pa.string())]
    for number, column in enumerate(table.columns):
        texts = pa.array([row[number] for row in rows.values()], pa.string())
        columns.append(convert_texts(texts, column.type, column.unit))
    return pa.table(columns, schema=arrow_schema_for_table(table.with_key_column))


def path_exists_command(table: Table, key: str, path: str) -> Command:
    """A command whose reply is true if the key has a value at the path."""
    return (b"HEXISTS" if table.kind == "hash" else b"JSON.TYPE", key.encode(), path.encode())


def build_write_commands(table: Table, key: str, values: list[documents.Value], is_new: bool) -> list[Command]:
    """Writes each column's value to the path beside it. NULL removes what is there."""
    if table.kind == "json":
        return (documents.build_insert_commands if is_new else documents.build_update_commands)(key, values)
    pairs = [word.encode() for _, path, text in values if text is not None for word in (path, text)]
    gone = [path.encode() for _, path, text in values if text is None and not is_new]
    # HSET comes first, so that the hash is never empty and keeps its expiry.
    return [(name, key.encode(), *words) for name, words in ((b"HSET", pairs), (b"HDEL", gone)) if words]
