"""Encodes result rows as DataRow messages: each column is converted as a whole, and C interleaves the columns. Pure.

Invariant: each value has the format that the client requested for its column's type. Values that Arrow cannot format as
PostgreSQL does (binary numeric, intervals, arrays, JSON) are converted one by one.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import islice
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.addresses import parse_address
from workers.engines.sql.schema.column_types import CHAR, INET, JSONB, jsonb_text
from workers.engines.sql.schema.times import Interval, format_interval
from workers.engines.sql.values import few_rows, zones
from workers.engines.sql.values.conversion import INFINITE_DAYS, INFINITE_MICROS, python_values, with_infinities
from workers.engines.sql.values.parameters import format_array
from workers.engines.sql.values.result_types import extension_type_name, is_extension_type
from workers.engines.sql.values.text_rows import TextRows
from workers.engines.sql.values.types import TIMETZ, is_bytes, is_list, is_nested, postgres_type_for_arrow

ROWS = 5_000  # rows per batch, which takes a few milliseconds to encode
BYTES = 32 << 20
DAYS, MICROSECONDS = 10_957, 946_684_800_000_000  # from 1970 to 2000, where PostgreSQL's binary forms begin
OUT_OF_RANGE = "<"  # how Arrow begins its text for a date or a time that it cannot print
EMPTY = pa.scalar(b"", pa.binary())


def data_row_messages(table: pa.Table, binary: Sequence[bool]) -> Iterable[bytes]:
    """Gives batches of DataRow messages. `binary` gives each column's format."""
    if isinstance(table, TextRows) and not any(binary):
        return [few_rows.encode_data_rows(table.cells)]
    if 0 < table.num_rows <= few_rows.ROWS_MAX and table.num_columns:
        return [few_rows.data_row_messages(table, binary, encode_column)]
    batches = (table.slice(at, ROWS).combine_chunks() for at in range(0, table.num_rows, ROWS))
    return (messages for batch in batches for messages in _encode_batch(batch, binary))


def _encode_batch(table: pa.Table, binary: Sequence[bool]) -> Iterator[bytes]:
    if not table.num_columns:
        yield b"D\0\0\0\6\0\0" * table.num_rows
        return
    if table.nbytes > BYTES and table.num_rows > 1:
        half = table.num_rows // 2
        yield from _encode_batch(table.slice(0, half).combine_chunks(), binary)
        yield from _encode_batch(table.slice(half).combine_chunks(), binary)
        return
    parts, sizes = list[Any](), np.full(table.num_rows, 6, np.int64)
    for column, form in zip(table.columns, binary, strict=True):
        values = encode_column(column.chunk(0) if column.num_chunks else column.combine_chunks(), form)
        lengths = pc.binary_length(values).fill_null(-1).to_numpy(zero_copy_only=False)
        parts += [_encode_fixed_width(lengths, ">i4"), values.fill_null(b"")]
        sizes += 4 + np.maximum(lengths, 0)
    head = pa.scalar(struct.pack(">h", table.num_columns), pa.binary())
    rows = pc.binary_join_element_wise(
        pa.scalar(b"D", pa.binary()), _encode_fixed_width(sizes, ">i4"), head, *parts, EMPTY
    )
    yield b"".join(rows.to_pylist()) if rows.offset else bytes(rows.buffers()[2])


def _encode_fixed_width(values: Any, form: str) -> pa.Array:
    """Encodes numbers in network byte order."""
    data = pa.py_buffer(values.astype(form).tobytes())
    return pa.FixedSizeBinaryArray.from_buffers(pa.binary(np.dtype(form).itemsize), len(values), [None, data]).cast(
        pa.binary()
    )


def encode_column(column: pa.Array, binary: bool) -> pa.Array:
    """The bytes of each value; null stays null."""
    kind = column.type
    if pa.types.is_null(kind):
        return column.cast(pa.binary())
    if pa.types.is_dictionary(kind):
        return encode_column(column.dictionary_decode(), binary)
    if is_extension_type(kind):
        return _encode_extension(column, binary)
    if is_nested(kind):
        return _encode_each_value(
            column, lambda value: json.dumps(_maps_to_dicts(value), ensure_ascii=False, default=str).encode()
        )
    if is_list(kind):
        return _encode_arrays(column, binary)
    return _encode_binary(column) if binary else _encode_text(column)


def _encode_extension(column: pa.Array, binary: bool) -> pa.Array:
    """Encodes a column of uuid, json, jsonb, inet, timetz or char(n)."""
    name, values = extension_type_name(column.type), column.storage
    if name == JSONB:  # its binary form begins with a version
        return _encode_each_value(values, lambda text: b"\1" * binary + jsonb_text(text).encode())
    if name == INET and binary:
        return _encode_each_value(values, lambda text: parse_address(text).binary)
    if name == TIMETZ.duck and binary:
        return _encode_each_value(values, _encode_binary_timetz)
    if name.startswith(CHAR) and name != CHAR:
        values = pc.utf8_rpad(values, int(name.removeprefix(CHAR)))
    return values.cast(pa.binary()) if name or binary else _encode_each_value(column, lambda value: str(value).encode())


def _encode_each_value(column: pa.Array, write: Callable[[Any], bytes]) -> pa.Array:
    return pa.array([None if value is None else write(value) for value in python_values(column)], pa.binary())


def _maps_to_dicts(value: Any) -> Any:
    """Maps, which Arrow gives as pairs, are objects in JSON."""
    if isinstance(value, list):
        pairs = value and all(isinstance(item, tuple) and len(item) == 2 for item in value)
        return (
            {str(_maps_to_dicts(key)): _maps_to_dicts(item) for key, item in value}
            if pairs
            else [_maps_to_dicts(item) for item in value]
        )
    if isinstance(value, dict):
        return {key: _maps_to_dicts(item) for key, item in value.items()}
    return "\\x" + value.hex() if isinstance(value, bytes) else value


# ---- text ----


def _encode_text(column: pa.Array) -> pa.Array:
    kind = column.type
    if pa.types.is_boolean(kind):
        return pc.if_else(column, pa.scalar(b"t"), pa.scalar(b"f"))
    if is_bytes(kind):
        return _encode_each_value(column, lambda value: b"\\x" + value.hex().encode())
    if kind == pa.month_day_nano_interval():
        return _encode_each_value(column, lambda value: interval_text(value).encode())
    if pa.types.is_decimal(kind) and kind.scale > 6:  # Arrow prints small decimals with an exponent
        return _encode_each_value(column, lambda value: format(value, "f").encode())
    if pa.types.is_timestamp(kind):
        text = with_infinities(column, _format_timestamps)
    elif pa.types.is_date(kind):
        text = with_infinities(column, lambda finite: _with_bc_suffix(finite.cast(pa.string())))
    elif pa.types.is_time(kind):
        text = _trim_fraction(column.cast(pa.time64("us"), safe=False))
        text = pc.if_else(pc.starts_with(text, OUT_OF_RANGE), "24:00:00", text)
    elif pa.types.is_floating(kind):
        text = _format_floats(column)
    else:
        text = column.cast(pa.string())
    return text.cast(pa.binary())


def shortest_float_texts(column: pa.Array) -> pa.Array:
    """Arrow's texts of floats, which have an exponent below 1e-6 and from 1e10 on."""
    text = column.cast(pa.string())
    if not pc.all(pc.is_finite(column)).as_py():
        for given, wanted in (("inf", "Infinity"), ("nan", "NaN")):
            text = pc.replace_substring(text, given, wanted)
    return text


def _format_floats(column: pa.Array) -> pa.Array:
    """PostgreSQL prints an exponent of at least two digits below 1e-4, and from 1e15 on, or from 1e6 for a real."""
    text, digits = shortest_float_texts(column), 15 if column.type == pa.float64() else 6
    sizes = np.abs(column.to_numpy(zero_copy_only=False))
    differs = np.isfinite(sizes) & (sizes > 0) & ((sizes < 1e-4) | (sizes >= 10 ** min(digits, 10)))
    if not differs.any():
        return text

    def respell(number: Decimal) -> str:
        exponent = number.adjusted()
        return f"{number:f}" if -4 <= exponent < digits else f"{number.scaleb(-exponent).normalize():f}e{exponent:+03}"

    return pc.replace_with_mask(
        text, differs, pa.array([respell(Decimal(one)) for one in text.filter(differs).to_pylist()])
    )


def _format_timestamps(column: pa.Array) -> pa.Array:
    """Formats timestamps. A timestamptz is shown in its column's zone, which is the session's."""
    zone = column.type.tz
    micros = column.cast(pa.timestamp("us", zone), safe=False).cast(pa.int64())
    suffixes: Any = "+00" if zone else ""
    if zone and zone != "UTC":
        seconds, places = np.unique(micros.fill_null(0).to_numpy() // 1_000_000, return_inverse=True)
        offsets = [zones.utc_offset_s(zone, second) for second in seconds.tolist()]
        micros = pc.add(micros, np.array(offsets, np.int64)[places] * 1_000_000)
        suffixes = pa.array(map(_utc_offset_text, offsets), pa.string()).take(places)
    return _with_bc_suffix(pc.binary_join_element_wise(_trim_fraction(micros.cast(pa.timestamp("us"))), suffixes, ""))


def _utc_offset_text(seconds: int) -> str:
    clock = f"{abs(seconds) // 3600:02}:{abs(seconds) // 60 % 60:02}:{abs(seconds) % 60:02}"
    return ("-" if seconds < 0 else "+") + clock.removesuffix(":00").removesuffix(":00")


def _with_bc_suffix(dates: pa.Array) -> pa.Array:
    """Arrow's year 0 is PostgreSQL's 1 BC. Raises SqlError."""
    if pc.starts_with(dates, OUT_OF_RANGE).true_count:
        raise SqlError("22008", "a year beyond 32767 is not supported in a result", "cast the value to text")
    early = pc.less(dates, "0001")
    if not early.true_count:
        return dates
    parts = ((text, text.index("-", 1)) for text in dates.filter(early).to_pylist())
    texts = pa.array([f"{1 - int(text[:end]):04}{text[end:]} BC" for text, end in parts])
    return pc.replace_with_mask(dates, early, texts)


def _trim_fraction(column: pa.Array) -> pa.Array:
    """Formats times without trailing zeros in the fraction."""
    return pc.utf8_rtrim(pc.utf8_rtrim(column.cast(pa.string()), "0"), ".")


def interval_text(value: Any) -> str:
    return format_interval(Interval(value.months, value.days, value.nanoseconds // 1000))


# ---- binary ----


def _encode_binary(column: pa.Array) -> pa.Array:
    kind = column.type
    shown = postgres_type_for_arrow(kind)
    if pa.types.is_decimal(kind) or kind == pa.uint64():
        return _encode_each_value(column, lambda value: encode_binary_numeric(Decimal(value)))
    if kind == pa.month_day_nano_interval():
        return _encode_each_value(column, lambda v: struct.pack(">qii", v.nanoseconds // 1000, v.days, v.months))
    if is_bytes(kind) or shown.length < 0:
        return column.cast(pa.binary())
    if pa.types.is_timestamp(kind):
        column = column.cast(pa.timestamp("us", kind.tz), safe=False).cast(pa.int64())
    elif pa.types.is_time(kind):
        column = column.cast(pa.time64("us"), safe=False).cast(pa.int64())
    elif pa.types.is_date(kind):
        column = column.cast(pa.date32()).cast(pa.int32())
    valid = column.is_valid()
    numbers = column.fill_null(False if pa.types.is_boolean(kind) else 0).to_numpy(zero_copy_only=False)
    if pa.types.is_timestamp(kind):
        numbers = _since_2000(numbers, MICROSECONDS, INFINITE_MICROS)
    elif pa.types.is_date(kind):
        numbers = _since_2000(numbers, DAYS, INFINITE_DAYS)
    form = ">f" if pa.types.is_floating(kind) else ">i"
    found = _encode_fixed_width(numbers, "u1" if pa.types.is_boolean(kind) else f"{form}{shown.length}")
    return pc.if_else(valid, found, pa.scalar(None, pa.binary()))


def _encode_binary_timetz(text: str) -> bytes:
    """The microseconds since midnight, and the seconds by which the zone lags behind UTC."""

    def seconds(clock: str) -> Decimal:
        parts = zip(clock.split(":"), (3600, 60, 1), strict=False)
        return sum((Decimal(part) * size for part, size in parts), Decimal())

    clock, sign, offset = text.partition("+" if "+" in text else "-")
    return struct.pack(">qi", int(seconds(clock) * 1_000_000), int(seconds(offset)) * (-1 if sign == "+" else 1))


def _since_2000(numbers: Any, start: int, infinite: int) -> Any:
    """PostgreSQL's infinities are the largest and the smallest integer."""
    return np.where(numbers == infinite, infinite, np.where(numbers == -infinite, -infinite - 1, numbers - start))


def encode_binary_numeric(value: Decimal) -> bytes:
    """Encodes a binary numeric: the digit count, weight, sign and scale, followed by digits in base 10,000."""
    if not value.is_finite():
        return struct.pack(">hhHh", 0, 0, 0xC000, 0)
    sign, digits, exponent = value.as_tuple()
    assert isinstance(exponent, int)
    text = "".join(map(str, digits)) + "0" * max(exponent, 0)
    places = max(-exponent, 0)
    text = text.rjust(places, "0")
    whole, part = text[: len(text) - places], text[len(text) - places :]
    whole = whole.rjust(-(-len(whole) // 4) * 4, "0")
    part = part.ljust(-(-len(part) // 4) * 4, "0")
    groups = [int((whole + part)[at : at + 4]) for at in range(0, len(whole) + len(part), 4)]
    weight = len(whole) // 4 - 1
    while groups and not groups[0]:
        groups, weight = groups[1:], weight - 1
    while groups and not groups[-1]:
        groups.pop()
    if not groups:
        sign = weight = 0
    return struct.pack(f">hhHh{len(groups)}h", len(groups), weight, 0x4000 * sign, places, *groups)


# ---- arrays ----


def _encode_arrays(column: pa.Array, binary: bool) -> pa.Array:
    """Raises SqlError."""
    oid, rows = postgres_type_for_arrow(column.type).oid, list[bytes | None]()
    for array in _encode_elements(column, binary):
        if array is None:
            rows.append(None)
            continue
        sizes, values = _flatten_array(array)
        rows.append(_encode_binary_array(sizes, values, oid) if binary else _encode_text_array(sizes, values))
    return pa.array(rows, pa.binary())


def _encode_elements(column: pa.Array, binary: bool) -> list[Any]:
    """The column's nested lists, whose elements are all converted in one batch."""
    if not is_list(column.type):
        return list(encode_column(column, binary).to_pylist())
    column = column.cast(pa.list_(column.type.value_type))
    values = iter(_encode_elements(column.flatten(), binary))
    return [None if length is None else [*islice(values, length)] for length in column.value_lengths().to_pylist()]


def _flatten_array(values: list[Any]) -> tuple[list[int], list[bytes | None]]:
    """The size of each dimension, and the elements. An empty array has no dimensions. Raises SqlError."""
    sizes = [len(values)]
    while list in map(type, values):
        if None in values or len({*map(len, values)}) > 1:
            message = "multidimensional arrays must have sub-arrays with matching dimensions"
            raise SqlError("2202E", message, "use to_json for other lists")
        sizes.append(len(values[0]))
        values = [value for inner in values for value in inner]
    return sizes if values else [], values


def _encode_text_array(sizes: list[int], values: list[bytes | None]) -> bytes:
    if len(sizes) < 2:
        return format_array([None if one is None else one.decode() for one in values]).encode()
    step = len(values) // sizes[0]
    parts = (_encode_text_array(sizes[1:], values[at : at + step]) for at in range(0, len(values), step))
    return b"{" + b",".join(parts) + b"}"


def _encode_binary_array(sizes: list[int], values: list[bytes | None], oid: int) -> bytes:
    head = struct.pack(">iii", len(sizes), None in values, oid) + b"".join(struct.pack(">ii", n, 1) for n in sizes)
    return head + b"".join(b"\xff\xff\xff\xff" if v is None else struct.pack(">i", len(v)) + v for v in values)
