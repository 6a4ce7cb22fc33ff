"""Encodes SQL results in the Redis protocol. Pure."""

from __future__ import annotations

from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import pyarrow as pa

from workers import resp
from workers.engines.sql.errors import SqlError
from workers.engines.sql.session.state import StatementResult
from workers.engines.sql.values.conversion import python_values, with_infinities
from workers.engines.sql.values.rows import interval_text

INTEGERS = 1 << 63
ROWS = 1000  # rows that become Python values at a time


def encode_value(found: Any, version: int) -> bytes:
    """Encodes a value in RESP. Numbers and booleans keep their types, and other values become strings."""
    if found is None or isinstance(found, str | bytes):
        return resp.encode(found, version)
    if isinstance(found, bool):
        return (b"#t\r\n" if found else b"#f\r\n") if version == 3 else b":%d\r\n" % found
    if isinstance(found, Decimal) and found == found.to_integral_value():
        found = int(found)
    if isinstance(found, int) and -INTEGERS <= found < INTEGERS:
        return b":%d\r\n" % found
    if isinstance(found, float):
        return b",%s\r\n" % repr(found).encode() if version == 3 else resp.bulk(repr(found).encode())
    return resp.bulk((format(found, "f") if isinstance(found, Decimal) else str(found)).encode())


def _with_text_leaves(found: Any) -> Any:
    if isinstance(found, pa.MonthDayNano):
        return interval_text(found)
    if isinstance(found, Decimal | UUID | date | time):  # inside a list, Python would print their constructors
        return format(found, "f") if isinstance(found, Decimal) else str(found)
    if isinstance(found, dict):
        return {name: _with_text_leaves(one) for name, one in found.items()}
    return type(found)(map(_with_text_leaves, found)) if isinstance(found, list | tuple) else found


def _nanoseconds_as_text(kind: pa.DataType) -> pa.DataType:
    """Returns the type with text in place of its timestamps in nanoseconds, which Python cannot hold."""
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_nanoseconds_as_text(field.type)) for field in kind])
    if pa.types.is_map(kind):
        return pa.map_(_nanoseconds_as_text(kind.key_type), _nanoseconds_as_text(kind.item_type))
    if hasattr(kind, "value_field"):
        return pa.list_(_nanoseconds_as_text(kind.value_type))
    return pa.string() if pa.types.is_timestamp(kind) and kind.unit == "ns" else kind


def column_values(column: pa.ChunkedArray) -> list[Any]:
    """Converts a column to Python values, or to text if it has dates outside Python's range."""
    if pa.types.is_nested(column.type) and "timestamp[ns" in str(column.type):
        column = column.cast(_nanoseconds_as_text(column.type))
    if "interval" in str(column.type) or pa.types.is_nested(column.type):
        return [*map(_with_text_leaves, python_values(column))]
    try:
        return list(column.to_pylist())
    except ValueError, OverflowError:
        return list(with_infinities(column.combine_chunks(), lambda finite: finite.cast(pa.string())).to_pylist())


def encode_result(answer: StatementResult, version: int, bytes_max: int) -> bytes:
    """Encodes a result as the column names followed by the rows. Raises SqlError above `bytes_max`."""
    if answer.notice and answer.table is None:
        return f"+OK: {answer.notice}\r\n".encode()
    if answer.table is None:
        return resp.OK if answer.written is None else b":%d\r\n" % answer.written
    table = answer.table
    parts = [resp.encode_array_header(table.num_rows + 1), resp.encode([*table.column_names], version)]
    head, size = resp.encode_array_header(table.num_columns), 0
    for first in range(0, table.num_rows, ROWS):
        some = table.slice(first, ROWS) if table.num_rows > ROWS else table
        for row in zip(*map(column_values, some.itercolumns()), strict=True):
            parts.append(head + b"".join([encode_value(one, version) for one in row]))
            size += len(parts[-1])
        if size > bytes_max:
            raise SqlError("54000", "the result is larger than [clients] output_bytes_max", "add a LIMIT")
    return b"".join(parts)
