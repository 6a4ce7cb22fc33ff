"""Encodes a few rows as DataRow messages, value by value: Arrow's kernels take longer to start than this. Pure.

Invariant: the bytes are those of rows.py, which encodes every column that has an unusual type or value.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import date, timedelta
from typing import Any

import pyarrow as pa

from workers.engines.sql.schema.times import EPOCH
from workers.engines.sql.values.scalars import format_value

ROWS_MAX = 16
NULL = b"\xff" * 4
MICROSECOND = timedelta(microseconds=1)
TIMESTAMP = pa.timestamp("us").id
pack_length, pack_head = struct.Struct(">i").pack, struct.Struct(">cih").pack
Cells = Callable[[pa.Array, bool], pa.Array]


def data_row_messages(table: pa.Table, binary: Sequence[bool], cells: Cells) -> bytes:
    """Encodes rows as DataRow messages. `cells` is the fallback for unusual columns."""
    return encode_data_rows(
        [_encode_column(column, form, cells) for column, form in zip(table.columns, binary, strict=True)]
    )


def encode_data_rows(columns: Sequence[Sequence[Any]]) -> bytes:
    """Each value is bytes or None."""
    count = len(columns)
    if count and len(columns[0]) == 1:
        body = b"".join([NULL if value is None else pack_length(len(value)) + value for (value,) in columns])
        return pack_head(b"D", len(body) + 6, count) + body
    parts: list[Iterable[bytes]] = []
    for column in columns:
        if None in column:
            parts.append([NULL if value is None else pack_length(len(value)) + value for value in column])
        else:
            parts += map(pack_length, map(len, column)), column
    return b"".join([pack_head(b"D", len(body) + 6, count) + body for body in map(b"".join, zip(*parts, strict=True))])


def _encode_column(column: pa.ChunkedArray, binary: bool, cells: Cells) -> list[bytes | None]:
    kind = column.type
    write = (BINARY if binary else TEXT).get(kind.id)
    if write is not None and (kind.id != TIMESTAMP or (kind.unit == "us" and kind.tz in (None, "UTC"))):
        with suppress(ValueError, OverflowError):  # such as a date outside the years 1 to 9999
            return [None if value is None else write(value) for value in column.to_pylist()]
    return list(cells(column.combine_chunks(), binary).to_pylist())


def _format_float(value: float) -> bytes:
    if not abs(value) < 1e15:
        raise ValueError("Python spells it differently")
    return repr(value).removesuffix(".0").encode()


def _binary_packer(code: str) -> Callable[[Any], bytes]:
    return struct.Struct(f">{code}").pack


TEXT: dict[int, Callable[[Any], bytes]] = {
    pa.string().id: str.encode,
    pa.bool_().id: lambda value: b"t" if value else b"f",
    **dict.fromkeys((pa.int16().id, pa.int32().id, pa.int64().id), lambda value: b"%d" % value),
    pa.float64().id: _format_float,
    pa.date32().id: lambda value: date.isoformat(value).encode(),
    TIMESTAMP: lambda value: format_value(value).encode(),
}
BINARY: dict[int, Callable[[Any], bytes]] = {
    pa.string().id: str.encode,
    pa.bool_().id: _binary_packer("?"),
    pa.int16().id: _binary_packer("h"),
    pa.int32().id: _binary_packer("i"),
    pa.int64().id: _binary_packer("q"),
    pa.float64().id: _binary_packer("d"),
    pa.date32().id: lambda value: struct.pack(">i", (value - EPOCH.date()).days),
    TIMESTAMP: lambda value: struct.pack(">q", (value.replace(tzinfo=None) - EPOCH) // MICROSECOND),
}
