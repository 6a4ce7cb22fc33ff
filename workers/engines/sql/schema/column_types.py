"""The column types that only tables of SQL's own have: char(n), uuid, json, jsonb, bytea, time, interval, inet. Pure.

Invariant: a value is stored as PostgreSQL prints it, except that char(n) is stored without its padding. So equal values
have equal texts, apart from json, intervals and numbers in jsonb.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, NoReturn

from workers.engines.sql.errors import SqlError
from workers.engines.sql.json_depth import check_json_depth
from workers.engines.sql.schema import times
from workers.engines.sql.schema.addresses import parse_address
from workers.engines.sql.schema.table import Column

CHAR, UUID, JSON, JSONB, BYTEA = "BPCHAR", "UUID", "JSON", "JSONB", "BLOB"  # duckdb's type names
TIME_OF_DAY, INTERVAL, INET = "TIME", "INTERVAL", "INET"
OWNED_TYPES = {"char": CHAR, "character": CHAR, "bpchar": CHAR, "uuid": UUID, "json": JSON, "jsonb": JSONB}
OWNED_TYPES |= {"bytea": BYTEA, "time": TIME_OF_DAY, "interval": INTERVAL, "inet": INET}
CHARS_MAX = 10 << 20  # as in PostgreSQL
EXPONENT_MAX = 1_000  # the largest exponent of a number in jsonb, which is stored with all its digits
_JSON_WORDS = {None: "null", True: "true", False: "false"}
_UUID = re.compile(r"(?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4}")
_ESCAPED_BYTES = re.compile(rb"(?:[^\\]++|\\\\|\\[0-3][0-7]{2})*+")
_ESCAPE = re.compile(rb"\\(\\|\d{3})")


def owned_column_type(name: str, sizes: Sequence[int]) -> tuple[str, int] | None:
    """Column.type and Column.chars_max, or None if the name is not one of these types. Raises SqlError."""
    if (kind := OWNED_TYPES.get(name)) is None:
        return None
    if sizes and kind != CHAR:
        raise SqlError("42601", f'type modifier is not allowed for type "{name}"')
    if sizes[1:] or not all(0 < size <= CHARS_MAX for size in sizes):
        raise SqlError("22023", f"the length of {name} must be one number from 1 to {CHARS_MAX}")
    return kind, sizes[0] if sizes else int(name in ("char", "character"))


def canonical_text(text: str, column: Column) -> str:
    """The text to store for a value of one of these types. Raises SqlError."""
    if column.type == UUID:
        return uuid_text(text)
    if column.type == TIME_OF_DAY:
        return times.format_clock(times.parse_time(text, column.precision))
    if column.type == INTERVAL:
        return times.format_interval(times.parse_interval(text, column.precision))
    if column.type == INET:
        return parse_address(text).text
    if column.type == BYTEA:
        return "\\x" + bytea_value(text).hex()
    if column.type == JSONB:
        return jsonb_text(text)
    if column.type == JSON:
        json_value(text)
        return text
    if 0 < column.chars_max < len(text := text.rstrip(" ")):
        raise SqlError("22001", f"value too long for type character({column.chars_max})")
    return text


def _invalid_input_error(kind: str, text: str) -> SqlError:
    return SqlError("22P02", f'invalid input syntax for type {kind}: "{text[:64]}"')


def uuid_text(text: str) -> str:
    """Raises SqlError."""
    inner = text[1:-1] if text[:1] + text[-1:] == "{}" else text
    if not _UUID.fullmatch(inner):
        raise _invalid_input_error("uuid", text)
    digits = inner.replace("-", "").lower()
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


def bytea_value(text: str) -> bytes:
    """Reads the hex format and the escape format. Raises SqlError."""
    if text.startswith("\\x"):
        try:
            return bytes.fromhex(text[2:])
        except ValueError:
            raise SqlError("22023", f'invalid hexadecimal data: "{text[:64]}"') from None
    if not _ESCAPED_BYTES.fullmatch(data := text.encode()):
        raise _invalid_input_error("bytea", text)
    return _ESCAPE.sub(lambda found: b"\\" if found[1] == b"\\" else bytes([int(found[1], 8)]), data)


def reject_json_constant(text: str) -> NoReturn:
    raise ValueError(text)


_DECODER = json.JSONDecoder(parse_int=Decimal, parse_float=Decimal, parse_constant=reject_json_constant)


def json_value(text: str) -> Any:
    try:
        check_json_depth(text)
        return _DECODER.decode(text)
    except RecursionError:
        raise SqlError("54001", "the JSON value is nested too deeply") from None
    except ValueError, ArithmeticError:
        raise _invalid_input_error("json", text) from None


def jsonb_text(text: str) -> str:
    """Normalizes JSON as jsonb does: the last duplicate key wins, and keys are sorted by length first. Raises
    SqlError."""
    try:
        return format_jsonb(json_value(text))
    except RecursionError:
        raise SqlError("54001", "the JSON value is nested too deeply") from None
    except UnicodeEncodeError:  # half of a surrogate pair
        raise _invalid_input_error("json", text) from None


def sorted_jsonb_keys(value: dict[str, Any]) -> list[str]:
    return sorted(value, key=lambda key: (len(key.encode()), key.encode()))


def format_jsonb(value: Any) -> str:
    if isinstance(value, dict):
        keys = sorted_jsonb_keys(value)
        return "{" + ", ".join([f"{format_jsonb(key)}: {format_jsonb(value[key])}" for key in keys]) + "}"
    if isinstance(value, list):
        return "[" + ", ".join([format_jsonb(one) for one in value]) + "]"
    if isinstance(value, Decimal):
        if abs(int(value.as_tuple().exponent)) > EXPONENT_MAX:
            raise SqlError("22003", f"the exponent of a number in jsonb can be at most {EXPONENT_MAX}")
        return format(value if value else value.copy_abs(), "f")
    if isinstance(value, str) and b"\0" in value.encode():
        raise SqlError("22P05", "unsupported Unicode escape sequence: \\u0000 cannot be converted to text")
    return json.encoder.encode_basestring(value) if isinstance(value, str) else _JSON_WORDS[value]
