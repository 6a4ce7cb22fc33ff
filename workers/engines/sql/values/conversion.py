"""Converts stored text to a column's type. Pure.

Invariant: a converted value equals the stored one, or it is NULL. Nothing is rounded, cut or guessed, except that a
floating-point column holds the nearest number of its type. Arrow converts the usual spellings of a whole batch at
once; all others are parsed one by one.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from decimal import Context, Decimal, Inexact, InvalidOperation, Overflow
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema import times
from workers.engines.sql.schema.column_types import BYTEA, CHAR, INET, INTERVAL, JSON, JSONB, TIME_OF_DAY, UUID
from workers.engines.sql.schema.table import UNITS, Table
from workers.engines.sql.values.parameters import parse_array
from workers.engines.sql.values.result_types import as_extension_type, field_metadata, is_extension_type
from workers.engines.sql.values.zones import local_offset_s, zone_names

TYPES = {
    "VARCHAR": pa.string(),
    "BOOLEAN": pa.bool_(),
    "SMALLINT": pa.int16(),
    "INTEGER": pa.int32(),
    "BIGINT": pa.int64(),
    "FLOAT": pa.float32(),
    "DOUBLE": pa.float64(),
    "DATE": pa.date32(),
    "TIMESTAMP": pa.timestamp("us"),
    "TIMESTAMP WITH TIME ZONE": pa.timestamp("us", "UTC"),
    CHAR: pa.string(),
    INET: pa.string(),
    UUID: pa.uuid(),
    JSON: pa.json_(),
    JSONB: pa.json_(),
    BYTEA: pa.binary(),
    TIME_OF_DAY: pa.time64("us"),
    INTERVAL: pa.month_day_nano_interval(),
}
BOOLEANS = dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True)
BOOLEANS |= dict.fromkeys(("false", "f", "no", "n", "off", "0"), False)
INFINITE_DAYS, INFINITE_MICROS = (1 << 31) - 1, (1 << 63) - 1  # duckdb's infinity; its negative is -infinity
INFINITIES = {"infinity": 1, "+infinity": 1, "inf": 1, "+inf": 1, "-infinity": -1, "-inf": -1}
DAY_MICROS = 86_400_000_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MICROS_MIN, MICROS_MAX = -62_135_596_800_000_000, 253_402_300_799_999_999  # the years 1 to 9999
EXACT = Context(prec=60, Emin=-999, Emax=999, traps=[Inexact, InvalidOperation, Overflow])
NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d{1,4})?", re.ASCII | re.IGNORECASE)
TIME = re.compile(
    r"(\d{4})[-/](\d\d?)[-/](\d\d?)(?:[ T](\d\d?):(\d\d)(?::(\d\d)(?:\.(\d{1,6})0*)?)?)?(?: ?([AP]M))?"
    r"(?: ?(?:Z|UTC|GMT|([+-])(\d\d)(?::?([0-5]\d)(?::([0-5]\d))?)?)| ([A-Z]+(?:/[\w+-]+){1,2}))?",
    re.ASCII | re.IGNORECASE,
)
EDGE_OF_RANGE = re.compile(r"0001-12-31 ([\d:.]+-[\d:]+) BC|10000-01-01 ([\d:.]+\+[\d:]+)")
CANONICAL = {BYTEA: r"^\\x([0-9a-f]{2})*$", UUID: "^([0-9a-f]{4}-?){8}$"}
ISO_DATE = r"[1-9]\d{3}-\d\d-\d\d"


def arrow_type(kind: str) -> pa.DataType:
    """Arrow's type for a column type, which has duckdb's name."""
    if kind.endswith("[]"):
        return pa.list_(arrow_type(kind[:-2]))
    if kind.startswith("DECIMAL"):
        digits, scale = kind[8:-1].split(",")
        return pa.decimal128(int(digits), int(scale))
    return TYPES[kind]


def python_values(column: pa.Array) -> list[Any]:
    """Raises SqlError for a nested date that Python cannot hold."""
    try:
        return list(column.to_pylist())
    except ValueError, OverflowError:
        message = "a date or timestamp in a list, struct or map is infinite or outside the years 1 to 9999"
        raise SqlError("22008", message, "cast the value to text") from None


def with_infinities(column: pa.Array, as_text: Callable[[pa.Array], pa.Array]) -> pa.Array:
    """The column as text. Arrow has no infinite dates and timestamps, so `as_text` gets only the finite ones."""
    is_date = pa.types.is_date32(column.type)
    if not is_date and not pa.types.is_timestamp(column.type):
        return as_text(column)
    numbers = column.cast(pa.int32() if is_date else pa.int64())
    infinite = pc.equal(pc.abs(numbers), INFINITE_DAYS if is_date else INFINITE_MICROS)
    if not infinite.true_count:
        return as_text(column)
    words = pc.if_else(pc.greater(numbers, 0), "infinity", "-infinity")
    return pc.if_else(infinite, words, as_text(pc.if_else(infinite, None, column)))


def convert_texts(texts: pa.Array, kind: str, unit: str = "") -> pa.Array:
    """The texts as values of the type. With a unit, the numbers in a timestamp column are Unix times."""
    wanted = arrow_type(kind)
    if wanted == pa.string():
        return texts
    if kind.endswith("[]"):
        return _convert_arrays(texts, kind[:-2])
    if kind in (TIME_OF_DAY, INTERVAL):
        distinct, read = texts.dictionary_encode(), times.parse_time if kind == TIME_OF_DAY else _parse_interval
        known = pa.array([_parse_or_none(read, text) for text in distinct.dictionary.to_pylist()], wanted)
        return known.take(distinct.indices)
    if kind in CANONICAL:  # invalid texts can appear while a column's type changes
        texts = pc.if_else(pc.match_substring_regex(texts, CANONICAL[kind]), texts, None)
    if kind == BYTEA:
        return pa.array([None if text is None else bytes.fromhex(text[2:]) for text in texts.to_pylist()], wanted)
    if is_extension_type(wanted):
        return as_extension_type(texts, wanted)
    pattern, cast, parse = _converters_for(wanted, unit)
    usual = pc.match_substring_regex(texts, f"^(?:{pattern})$").fill_null(True)
    try:
        values = cast(texts if usual.false_count == 0 else pc.if_else(usual, texts, None))
    except pa.ArrowInvalid:  # such as 30 February, or a number that is too large
        usual, values = texts.is_null(), pa.nulls(len(texts), wanted)
    if usual.false_count == 0:
        return values
    others = pc.invert(usual)
    parsed = [_parse_or_none(parse, text) for text in texts.filter(others).to_pylist()]
    return pc.replace_with_mask(values, others, pa.array(parsed, wanted))


def _convert_arrays(texts: pa.Array, element: str) -> pa.Array:
    parsed = [None if text is None else _parse_or_none(parse_array, text) for text in texts.to_pylist()]
    lists = pa.array(parsed, pa.list_(pa.string()))
    return pa.ListArray.from_arrays(lists.offsets, convert_texts(lists.values, element), mask=lists.is_null())


def _parse_interval(text: str) -> tuple[int, int, int]:
    months, days, micros = times.parse_interval(text)
    return months, days, micros * 1000


def _converters_for(wanted: pa.DataType, unit: str) -> tuple[str, Callable[[Any], Any], Callable[[str], Any]]:
    """A pattern of the usual spellings, Arrow's exact conversion of them, and a parser for all spellings."""
    cast = partial(pc.cast, target_type=wanted)
    if pa.types.is_boolean(wanted):
        return "true|false|0|1", cast, lambda text: BOOLEANS.get(text.lower())
    if pa.types.is_integer(wanted):
        return r"-?\d{1,19}", cast, partial(_parse_integer, wanted.bit_width)
    if pa.types.is_floating(wanted):
        return r"-?\d{1,30}(\.\d{1,30})?", cast, partial(parse_float, wanted.bit_width)
    if pa.types.is_decimal(wanted):
        whole = wanted.precision - wanted.scale
        pattern = (rf"-?\d{{1,{whole}}}" if whole else "0") + (rf"(\.\d{{1,{wanted.scale}}})?" if wanted.scale else "")
        return pattern, cast, partial(_parse_decimal, wanted.precision, wanted.scale)
    if pa.types.is_date(wanted):
        return ISO_DATE, cast, parse_date_as_days
    if unit:
        digits = 11 + 6 - UNITS[unit]  # keeps the year below 9999
        source = pa.timestamp(unit, wanted.tz)
        return (
            rf"\d{{1,{digits}}}",
            lambda texts: cast(texts.cast(pa.int64()).cast(source)),
            partial(parse_timestamp_as_micros, unit),
        )

    def in_utc(texts: pa.Array) -> pa.Array:
        return cast(pc.replace_substring_regex(texts, r"Z|\+00(:00)?", "").cast(pa.timestamp("us")))

    return (
        ISO_DATE + r"[ T]\d\d:\d\d:\d\d(\.\d{1,6})?(Z|\+00|\+00:00)?",
        in_utc,
        partial(parse_timestamp_as_micros, ""),
    )


def _parse_or_none(parse: Callable[[str], Any], text: str) -> Any:
    with suppress(SqlError, ValueError, ArithmeticError, LookupError):
        return parse(text.strip())
    return None


def _parse_scaled_integer(text: str, scale: int) -> int:
    """The number times 10 to the power of scale, which must be an integer."""
    if not NUMBER.fullmatch(text):
        raise ValueError(text)
    return int(EXACT.to_integral_exact(EXACT.scaleb(Decimal(text), scale)))


def _parse_integer(bits: int, text: str) -> int | None:
    value = _parse_scaled_integer(text, 0)
    return value if -(1 << bits - 1) <= value < 1 << bits - 1 else None


def _parse_decimal(digits: int, scale: int, text: str) -> Decimal | None:
    value = _parse_scaled_integer(text, scale)
    return EXACT.scaleb(Decimal(value), -scale) if abs(value) < 10**digits else None


def parse_float(bits: int, text: str) -> float | None:
    if not NUMBER.fullmatch(text):
        return float(text) if text.lower() in INFINITIES or text.lower() == "nan" else None
    value: float = float(text) if bits == 64 else struct.unpack("<f", struct.pack("<f", float(text)))[0]
    return None if math.isinf(value) or (value == 0 and Decimal(text) != 0) else value


def _parse_time(text: str, default_zone: str = "") -> datetime:
    """A time whose date has the year first. Without a zone it is in the default one, or else in UTC."""
    found = TIME.fullmatch(text)
    if found is None:
        raise ValueError(text)
    year, month, day, hour, minute, second = (int(part or 0) for part in found.groups()[:6])
    fraction, half_of_day, sign, offset_hours, offset_minutes, offset_seconds, zone_name = found.groups("")[6:]
    if half_of_day:
        if not 1 <= hour <= 12:
            raise ValueError(text)
        hour = hour % 12 + 12 * (half_of_day.upper() == "PM")
    if zone_name and zone_names().get(zone_name.lower()) != zone_name:
        raise ValueError(text)
    clock = datetime(year, month, day, hour, minute, second, int(fraction.ljust(6, "0")), UTC)
    if sign:
        offset_s = int(offset_hours) * 3600 + int(offset_minutes or 0) * 60 + int(offset_seconds or 0)
        offset_s *= -1 if sign == "-" else 1
    elif zone_name or (default_zone and not text.upper().endswith(("Z", "UTC", "GMT"))):
        offset_s = local_offset_s(zone_name or default_zone, _since_epoch(clock) // 1_000_000)
    else:
        return clock
    return clock.replace(tzinfo=timezone(timedelta(seconds=offset_s)))


def respell_in_utc(text: str, default_zone: str) -> str:
    """The spelling in UTC of a time whose zone may be left out. Any other text stays as it is."""
    try:
        return _parse_time(text.strip(), default_zone).astimezone(UTC).isoformat(" ")
    except ValueError:
        return text
    except OverflowError:  # in UTC it lies outside the years 1 to 9999, so it must not convert
        return f"{text} ({default_zone})"


def respell_edge_of_range(text: str) -> str:
    """Outside UTC, the first and the last hours of the years 1 to 9999 are printed with a date beyond them. Returns
    the spelling in UTC of such a time, and any other text as it is."""
    if found := EDGE_OF_RANGE.fullmatch(text):
        day, shift = ("0001-01-01", -1) if found[1] else ("9999-12-31", 1)
        with suppress(ValueError, OverflowError):
            time = _parse_time(f"{day} {found[1] or found[2]}")
            offset = time.utcoffset() or timedelta()
            return (time.replace(tzinfo=UTC) + (timedelta(days=shift) - offset)).isoformat(" ")
    return text


def _since_epoch(time: datetime) -> int:
    return (time - EPOCH) // timedelta(microseconds=1)


def parse_date_as_days(text: str) -> int | None:
    if text.lower() in INFINITIES:
        return INFINITIES[text.lower()] * INFINITE_DAYS
    days, time_of_day = divmod(_since_epoch(_parse_time(text).replace(tzinfo=UTC)), DAY_MICROS)
    return None if time_of_day else days


def parse_timestamp_as_micros(unit: str, text: str) -> int | None:
    if text.lower() in INFINITIES:
        return INFINITIES[text.lower()] * INFINITE_MICROS
    micros = (
        _parse_scaled_integer(text, UNITS[unit]) if unit and NUMBER.fullmatch(text) else _since_epoch(_parse_time(text))
    )
    return micros if MICROS_MIN <= micros <= MICROS_MAX else None


def arrow_schema_for_table(table: Table) -> pa.Schema:
    notes = field_metadata(table)
    return pa.schema(
        [pa.field(name, arrow_type(kind), metadata=notes.get(name)) for name, kind in table.column_names_and_types]
    )
