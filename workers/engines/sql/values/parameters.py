"""Converts parameter values to text that duckdb casts to their types. Pure."""

from __future__ import annotations

import functools
import re
import struct
import uuid
from collections.abc import Callable, Sequence
from datetime import date, timedelta

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.addresses import decode_address, parse_address
from workers.engines.sql.schema.column_types import bytea_value
from workers.engines.sql.schema.times import EPOCH
from workers.engines.sql.values import types

NUMBERS = {types.INT2.oid: ">h", types.INT4.oid: ">i", types.INT8.oid: ">q", types.OID.oid: ">I"}
NUMBERS |= {types.FLOAT4.oid: ">f", types.FLOAT8.oid: ">d"}
TEXTS = (0, types.TEXT.oid, types.VARCHAR.oid, types.BPCHAR.oid, types.NAME.oid, types.JSON.oid)
INTEGERS = (types.INT2.oid, types.INT4.oid, types.INT8.oid)
INTEGER = re.compile(r"\s*[+-]?\d+\s*", re.ASCII)
DATES = (types.DATE.oid, types.TIMESTAMP.oid, types.TIMESTAMPTZ.oid)
ZONED_DATE = re.compile(rb"(\d{4}-\d\d-\d\d) ([+-]\d\d(?::\d\d){0,2})")  # as JDBC's setDate sends it
INFINITIES = {b"\x7f" + b"\xff" * size: "infinity" for size in (3, 7)}
INFINITIES |= {b"\x80" + bytes(size): "-infinity" for size in (3, 7)}
BLANKS = " \t\n\r\v\f"
NEEDS_QUOTES = frozenset(BLANKS + '{},"\\')
ARRAY_START = re.compile(r"\s*+(?:(?P<bounds>(?:\[[-+\d:]++\])++)\s*+=\s*+)?\{", re.ASCII)
_UNQUOTED = r'(?:[^\s{},"\\]|\\.)'
ARRAY_ITEM = re.compile(rf'\s*+(?:"((?:[^"\\]|\\.)*+)"|((?:\s*+{_UNQUOTED})++))\s*+,', re.ASCII | re.DOTALL)
PLAIN_INTEGERS = re.compile(r"\{-?[0-9]++(?:,-?[0-9]++)*+\}")
ESCAPED = re.compile(r"\\(.)", re.DOTALL)
Reader = Callable[[bytes], str]


def may_need_conversion(data: bytes) -> bool:
    """Whether the text of an untyped parameter must be converted if it is an array or a date."""
    return is_array_literal(data[:64].decode("latin-1")) or bool(ZONED_DATE.fullmatch(data))


def read_parameters(readers: Sequence[Reader], values: Sequence[bytes | None]) -> list[str | None]:
    """Converts the values of parameters to texts, each with its `parameter_reader`. Raises SqlError."""
    try:
        return [None if value is None else read(value) for read, value in zip(readers, values, strict=True)]
    except (ValueError, struct.error, OverflowError, IndexError) as error:
        raise SqlError("22P03", f"invalid value for the type of a parameter: {error}") from None


def parameter_to_text(oid: int, binary: bool, data: bytes) -> str:
    """Converts one value to text. Raises SqlError."""
    return read_parameters([parameter_reader(oid, binary)], [data])[0] or ""


@functools.lru_cache(256)
def parameter_reader(oid: int, binary: bool, is_only_shown: bool = False) -> Reader:
    """Inside a query, char(n) lacks its padding. So an array of it keeps that only if just the client sees it."""
    if oid == types.BPCHAR.array and not is_only_shown:
        return functools.partial(_read_without_padding, binary)
    if oid in types.BY_ARRAY:
        return functools.partial(_read_array, oid, binary)
    if oid in DATES:
        decode = _binary_decoder(oid)
        return (lambda data: INFINITIES.get(data) or decode(data)) if binary else _read_date
    return _binary_decoder(oid) if binary else bytes.decode


def _read_array(oid: int, binary: bool, data: bytes) -> str:
    element = types.BY_ARRAY[oid].oid
    return _format_list(_decode_binary_array(data), element) if binary else array_to_list(data.decode(), element)


def _read_without_padding(binary: bool, data: bytes) -> str:
    texts = parse_array(binary_to_text(types.BPCHAR.array, data) if binary else data.decode())
    return _format_list([text and text.rstrip(" ") for text in texts], types.BPCHAR.oid)


def _read_date(data: bytes) -> str:
    zoned = ZONED_DATE.fullmatch(data)
    return (zoned.expand(rb"\1 00:00:00\2") if zoned else data).decode()


def binary_to_text(oid: int, data: bytes) -> str:
    """Converts a value from PostgreSQL's binary format to its text format. Raises SqlError."""
    if oid not in types.BY_ARRAY:
        return parameter_to_text(oid, True, data)
    try:
        values, element = _decode_binary_array(data), types.BY_ARRAY[oid].oid
    except (ValueError, struct.error) as error:
        raise SqlError("22P03", f"invalid binary array: {error}") from None
    return format_array([None if value is None else binary_to_text(element, value) for value in values])


def _escape_blob(text: str) -> str:
    """Escapes a bytea as an element of a duckdb list."""
    return "".join(f"\\x{byte:02X}" for byte in bytea_value(text))


def _decode_jsonb(data: bytes) -> str:
    if data[0] != 1:
        raise ValueError(f"unsupported jsonb version number {data[0]}")
    return data[1:].decode()


def _refuse_binary(oid: int, _: bytes) -> str:
    raise SqlError("0A000", f"parameters of type {oid} must be sent in text format")


def _binary_decoder(oid: int) -> Reader:
    if oid in NUMBERS:
        unpack = struct.Struct(NUMBERS[oid]).unpack
        return lambda data: repr(unpack(data)[0])
    if oid in TEXTS:
        return bytes.decode
    readers: dict[int, Reader] = {
        types.BOOL.oid: lambda data: "true" if data[0] else "false",
        types.BYTEA.oid: lambda data: "\\x" + data.hex(),
        types.INET.oid: lambda data: decode_address(data).text,
        types.JSONB.oid: _decode_jsonb,
        types.UUID.oid: lambda data: str(uuid.UUID(bytes=data)),
        types.DATE.oid: lambda data: str(date(2000, 1, 1) + timedelta(days=struct.unpack(">i", data)[0])),
        types.TIME.oid: lambda data: str((EPOCH + _decode_micros(data)).time()),
        types.TIMESTAMP.oid: lambda data: str(EPOCH + _decode_micros(data)),
        types.TIMESTAMPTZ.oid: lambda data: f"{EPOCH + _decode_micros(data)}+00",
        types.INTERVAL.oid: lambda data: "{} microseconds {} days {} months".format(*struct.unpack(">qii", data)),
        types.NUMERIC.oid: _decode_numeric,
    }
    return readers.get(oid) or functools.partial(_refuse_binary, oid)


def _decode_micros(data: bytes) -> timedelta:
    return timedelta(microseconds=struct.unpack(">q", data)[0])


def _decode_numeric(data: bytes) -> str:
    count, weight, sign, places = struct.unpack_from(">hhHh", data)
    if sign not in (0, 0x4000):
        raise ValueError("numeric cannot be NaN or infinite")
    if abs(weight) > 100:
        raise ValueError("the number has too many digits")
    groups = struct.unpack_from(f">{count}h", data, 8)
    whole = sum(group * 10_000 ** max(weight - i, 0) for i, group in enumerate(groups) if i <= weight)
    part = "".join(f"{group:04}" for i, group in enumerate(groups) if i > weight)
    part = ("0000" * max(-weight - 1, 0) + part).ljust(places, "0")[:places]
    return "-" * bool(sign) + str(whole) + f".{part}" * bool(part)


# ---- arrays ----


def array_to_list(text: str, oid: int = 0) -> str:
    """Converts an array literal such as {1,2} to a duckdb list literal. Raises ValueError."""
    if oid in INTEGERS and PLAIN_INTEGERS.fullmatch(text):  # as in lists of keys
        return "['" + text[1:-1].replace(",", "', '") + "']"
    return _format_list(parse_array(text), oid)


def _format_list(values: Sequence[str | bytes | None], oid: int) -> str:
    texts = [v if v is None or isinstance(v, str) else parameter_to_text(oid, True, v) for v in values]
    if oid in INTEGERS and not all(text is None or INTEGER.fullmatch(text) for text in texts):
        raise ValueError("an element is not an integer")  # duckdb would round it
    texts = [text and _escape_blob(text) for text in texts] if oid == types.BYTEA.oid else texts
    if oid == types.INET.oid:  # duckdb compares them as text
        texts = [None if text is None else parse_address(text).text for text in texts]
    quoted = ("NULL" if text is None else "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'" for text in texts)
    return f"[{', '.join(quoted)}]"


def _decode_binary_array(data: bytes) -> list[bytes | None]:
    dimensions, _, _ = struct.unpack_from(">iii", data)
    if dimensions > 1:
        raise ValueError("only one-dimensional arrays are supported")
    if dimensions and struct.unpack_from(">i", data, 16)[0] != 1:
        raise ValueError("the lower bound of an array must be 1")
    values, at = list[bytes | None](), 20
    for _ in range(struct.unpack_from(">i", data, 12)[0] if dimensions else 0):
        (size,) = struct.unpack_from(">i", data, at)
        values.append(None if size < 0 else data[at + 4 : at + 4 + size])
        at += 4 + max(size, 0)
    if dimensions and at != len(data):
        raise ValueError("the array has another size than its elements")
    return values


def is_array_literal(text: str) -> bool:
    """Whether the text begins like a PostgreSQL array literal."""
    return ARRAY_START.match(text) is not None


def format_array(elements: Sequence[str | None]) -> str:
    return "{" + ",".join(map(_quote_element, elements)) + "}"


def _quote_element(text: str | None) -> str:
    if text is None:
        return "NULL"
    if text and text.upper() != "NULL" and NEEDS_QUOTES.isdisjoint(text):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def parse_array(text: str) -> list[str | None]:
    """{1, NULL, "a b", c\\,d}. Raises ValueError for all that PostgreSQL refuses, and for other bounds than [1:n]."""
    start, text = ARRAY_START.match(text), text.rstrip(BLANKS)
    if start is None or not text.endswith("}"):
        raise ValueError(f"{text[:64]} is not an array")
    body, values, at = text[start.end() : -1], list[str | None](), 0
    body = body + "," if body.strip(BLANKS) else ""
    while at < len(body):
        if (item := ARRAY_ITEM.match(body, at)) is None:
            is_nested = body[at:].lstrip(BLANKS).startswith("{")
            raise ValueError("only one-dimensional arrays are supported" if is_nested else f'"{text[:64]}"')
        quoted, plain = item.groups()
        is_null = quoted is None and plain.upper() == "NULL"
        values.append(None if is_null else ESCAPED.sub(r"\1", plain if quoted is None else quoted))
        at = item.end()
    if start["bounds"] and start["bounds"] not in (f"[1:{len(values)}]", f"[{len(values)}]"):
        raise ValueError(f"the bounds {start['bounds'][:64]} must be [1:{len(values)}]")
    return values
