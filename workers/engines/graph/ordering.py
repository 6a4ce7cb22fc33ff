"""Sort keys: bytes that compare as ORDER BY compares the properties that they stand for. Pure.

Ordered indexes store them, so they must never change. Different values may share a key: long strings are cut, huge
integers are rounded, and all lists have the same one. `has_unique_index_key` is true if no other value has the key.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import NamedTuple

from workers.engines.graph import temporal
from workers.engines.graph.model import Value, Vector

TEXT_BYTES_MAX = 128
EXACT_NUMBER_MAX = 1 << 53

_TAGS = {list: b"\x10", Vector: b"\x20", str: b"\x40", bool: b"\x50", int: b"\x60", float: b"\x60"}
_TAGS |= {kind: bytes([0x30 + position]) for position, kind in enumerate(temporal.TYPES)}
_NAN, NULL, _END = b"\x70", b"\x80", b"\xff"
_DOUBLE, _SIGN = struct.Struct(">d"), 1 << 63


class KeyRange(NamedTuple):
    """A range of sort keys that includes `low` and excludes `high`."""

    low: bytes
    high: bytes


def _encode_number(value: float) -> bytes:
    bits = int.from_bytes(_DOUBLE.pack(value + 0.0))  # The sum turns -0.0 into 0.0.
    return (bits ^ (2 * _SIGN - 1 if bits & _SIGN else _SIGN)).to_bytes(8)


def range_index_key(value: Value) -> bytes:
    """Returns the sort key of a property value, or of None for a missing property."""
    kind = type(value)
    if value is None:
        return NULL
    if kind is str:
        return _TAGS[str] + str.encode(value[:TEXT_BYTES_MAX], errors="surrogatepass")[:TEXT_BYTES_MAX]
    if kind is list or kind is Vector:
        return _TAGS[kind]
    if kind in temporal.TYPES:
        return _TAGS[kind] + _encode_number(value.timestamp) + _encode_number(value.months)
    return _TAGS[kind] + _encode_number(value) if value == value else _NAN


def has_unique_index_key(value: Value) -> bool:
    if type(value) is str:
        return len(range_index_key(value)) <= TEXT_BYTES_MAX
    if type(value) is int or type(value) is float:
        return not abs(value) >= EXACT_NUMBER_MAX
    return type(value) not in (list, Vector)


def key_range(bounds: Iterable[tuple[str, Value]]) -> KeyRange:
    """Returns the range of sort keys of all x that may satisfy `x operator value` for every pair in `bounds`."""
    low, high = b"", _END
    for operator, value in bounds:
        if operator == "IS NOT NULL":
            high = min(high, NULL)
            continue
        tag = _TAGS.get(type(value))
        if tag is None or value != value or (operator == "STARTS WITH" and type(value) is not str):
            return KeyRange(b"", b"")
        key, is_strict = range_index_key(value), operator in ("<", ">") and has_unique_index_key(value)
        if operator == "STARTS WITH":
            first, end = key, key + _END
        elif operator in (">", ">="):
            first, end = key + b"\0" * is_strict, bytes([tag[0] + 1])
        else:
            first, end = tag, key + b"\0" * (not is_strict)
        low, high = max(low, first), min(high, end)
    return KeyRange(low, max(low, high))
