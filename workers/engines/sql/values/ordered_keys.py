"""The entries of ordered indexes, which are members of sorted sets (docs/internals/formats/sql-indexes.md). Pure.

A row's *sort key* is the concatenation of its encoded columns. Invariant: sort keys compare as their rows do in the
index, equal values have equal bytes, and no encoded value is the beginning of another.
"""

from __future__ import annotations

import math
import struct
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, NamedTuple

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.schema.addresses import parse_address
from workers.engines.sql.schema.column_types import BYTEA, CHAR, INET, INTERVAL, TIME_OF_DAY, UUID, bytea_value
from workers.engines.sql.schema.owned_keys import Values, bucket_keys
from workers.engines.sql.schema.table import INTEGERS, Column, Command, Direction, Index, Table
from workers.engines.sql.schema.times import parse_interval, parse_time
from workers.engines.sql.values.conversion import EPOCH, parse_date_as_days, parse_float, parse_timestamp_as_micros
from workers.engines.sql.values.scalars import BOOLEAN, DECIMAL, DOUBLE, TEXT, ZONED, base_type_name
from workers.engines.sql.values.text_rows import StoredRow

Encode = Callable[[str], bytes]
Entry = tuple[bytes, bytes]  # the key of a bucket, and a member

SORT_KEY_BYTES = 512  # a member has at most so much of its sort key
NULL_FIRST, VALUE, NULL_LAST, END = b"\0", b"\1", b"\2", b"\xff"
INVERTED = bytes(range(255, -1, -1))
SIGN_BIT = 1 << 63
LOCAL_EPOCH = EPOCH.replace(tzinfo=None)
INVALID_TEXT = (
    SqlError,
    ValueError,
    TypeError,
    ArithmeticError,
    LookupError,
)  # what an encoder raises for another type
MEMBERS_MAX = 1_000  # in one command
MISFIT = "40001", "a stored value does not fit its column", "nothing was written: try again"


def _encode_integer(value: int | None, size: int = 8) -> bytes:
    if value is None:
        raise ValueError("the value is out of range")
    return (value + (1 << 8 * size - 1)).to_bytes(size)


def _encode_bytes(data: bytes) -> bytes:
    return data.replace(b"\0", b"\0\xff") + b"\0\0"


def encode_text(text: str) -> bytes:
    return _encode_bytes(text.encode())


def _encode_decimal(text: str) -> bytes:
    """It does not depend on the column's scale, so a bound may have more digits."""
    if not (value := Decimal(text)):
        return b"\1"
    digits = bytes(0x30 + digit for digit in value.as_tuple().digits).rstrip(b"0")
    magnitude = _encode_integer(value.adjusted(), 1) + digits + b"\0"
    return b"\2" + magnitude if value > 0 else b"\0" + magnitude.translate(INVERTED)


def _encode_float(bits: int, text: str) -> bytes:
    if (value := parse_float(bits, text)) is None:
        raise ValueError(text)
    if math.isnan(value):
        return END * 8
    data = struct.pack(">d", -abs(value))
    return data.translate(INVERTED) if value < 0 else data


def _encode_timestamp(text: str) -> bytes:
    if not text[0].isdecimal():
        return _encode_integer(parse_timestamp_as_micros("", text))
    time = datetime.fromisoformat(text)
    return ((time - (EPOCH if time.tzinfo else LOCAL_EPOCH)) // timedelta.resolution + SIGN_BIT).to_bytes(8)


ENCODERS: dict[str, Encode] = {
    **dict.fromkeys(INTEGERS, lambda text: (int(text) + SIGN_BIT).to_bytes(8)),
    **dict.fromkeys((TEXT, CHAR), encode_text),
    **dict.fromkeys(("TIMESTAMP", ZONED), _encode_timestamp),
    BOOLEAN: lambda text: bytes([text[0] == "t"]),
    DECIMAL: _encode_decimal,
    "FLOAT": partial(_encode_float, 32),
    DOUBLE: partial(_encode_float, 64),
    "DATE": lambda text: _encode_integer(parse_date_as_days(text)),
    TIME_OF_DAY: lambda text: _encode_integer(parse_time(text)),
    INTERVAL: lambda text: _encode_integer(parse_interval(text).span, 16),
    UUID: lambda text: bytes.fromhex(text.replace("-", "")),
    BYTEA: lambda text: _encode_bytes(bytea_value(text)),
    INET: lambda text: encode_text(parse_address(text).sort_key),
}


def value_encoder(column: Column) -> Encode:
    """Encodes the column's stored texts in ascending order."""
    return ENCODERS.get(base_type_name(column), encode_text)


def comparable_values(column: Column, texts: Sequence[str]) -> list[Any]:
    """Values that compare as the encodings of these stored texts do. Raises one of INVALID_TEXT."""
    with suppress(ValueError):  # such as infinity
        if column.type in (*INTEGERS, "TIMESTAMP", ZONED):
            return [*map(int if column.type in INTEGERS else datetime.fromisoformat, texts)]
    return [*map(value_encoder(column), texts)]


def has_encoded_order(column: Column, is_postgres: bool) -> bool:
    """Whether encoded values sort as the dialect sorts them. The order of an enum changes with its labels."""
    return base_type_name(column) in ENCODERS and not column.labels and (is_postgres or column.type != INET)


def directed(value: bytes | None, direction: Direction) -> bytes:
    """The part of a sort key for an encoded value, or for NULL."""
    if value is None:
        return NULL_FIRST if direction.nulls_first else NULL_LAST
    return VALUE + (value.translate(INVERTED) if direction.descends else value)


def _column_parts(
    values: list[Any], encode: Encode, direction: Direction, as_text: Callable[[Any], str]
) -> list[bytes]:
    """The parts of sort keys for the stored values of one column. Raises one of INVALID_TEXT."""
    if len(values) > 1 and values.count(values[0]) == len(values):
        return _column_parts(values[:1], encode, direction, as_text) * len(values)
    if direction.descends or None in values:
        return [directed(None if one is None else encode(as_text(one)), direction) for one in values]
    return [VALUE + encode(text) for text in map(as_text, values)]


def successor(prefix: bytes) -> bytes:
    """The first string after all sort keys that begin with the prefix."""
    kept = prefix.rstrip(END)
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else END


class KeyRange(NamedTuple):
    """The sort keys or members of some buckets from `low` up to, but without, `high`."""

    buckets: tuple[bytes, ...]
    low: bytes
    high: bytes

    @property
    def of_members(self) -> KeyRange:
        """The members that may have these sort keys."""
        high = self.high if len(self.high) <= SORT_KEY_BYTES else successor(self.high[:SORT_KEY_BYTES])
        return KeyRange(self.buckets, self.low[:SORT_KEY_BYTES], high)


def _member_ending(prefix: str, key: str) -> bytes:
    """Among equal values shorter keys come first, so serial numbers are in their order."""
    end = key[len(prefix) :].encode()
    return b"%c%b%b" % (min(len(end), 255), end, len(end).to_bytes(2))


def sort_key_of_member(member: bytes) -> bytes:
    return member[: -3 - int.from_bytes(member[-2:])]


def row_key_of_member(table: Table, member: bytes) -> str:
    return table.prefix + member[-2 - int.from_bytes(member[-2:]) : -2].decode(errors="replace")


def row_keys_of_members(table: Table, members: list[bytes]) -> list[bytes]:
    prefix = table.prefix.encode()
    return [prefix + one[-2 - 256 * one[-2] - one[-1] : -2] for one in members]


class OrderedIndex:
    """Computes the entries of one index."""

    def __init__(self, table: Table, index: Index) -> None:
        self.places, self.directions = table.column_positions(index.columns), index.column_directions
        self.buckets = tuple(map(str.encode, bucket_keys(table, index.number, index.buckets)))
        encoders = [value_encoder(table.columns[place]) for place in self.places]
        self._columns, self._prefix = [*zip(self.places, encoders, self.directions, strict=True)], table.prefix

    def parts(self, row: Values) -> list[bytes]:
        """The row's sort key, by column. Raises SqlError if the row was read while a column's type changed."""
        try:
            found = []
            for place, encode, direction in self._columns:
                if (text := row[place]) is None or direction.descends:
                    found.append(directed(None if text is None else encode(text), direction))
                else:
                    found.append(VALUE + encode(text))
            return found
        except INVALID_TEXT:
            raise SqlError(*MISFIT) from None

    def are_members_of(self, members: list[bytes], rows: list[StoredRow]) -> bool:
        """Whether each member has the whole sort key of its row."""
        if max(map(len, members), default=0) > SORT_KEY_BYTES:
            return False
        try:
            columns = [
                _column_parts([*map(itemgetter(place), rows)], encode, direction, bytes.decode)
                for place, encode, direction in self._columns
            ]
        except INVALID_TEXT:
            return False
        return all(map(bytes.startswith, members, map(b"".join, zip(*columns, strict=True))))

    def bucket(self, first: bytes) -> bytes:
        return self.buckets[zlib.crc32(first) % len(self.buckets)]

    def member(self, key: str, sort_key: bytes) -> bytes:
        return sort_key[:SORT_KEY_BYTES] + _member_ending(self._prefix, key)

    def entry(self, key: str, row: Values) -> Entry:
        parts = self.parts(row)
        return self.bucket(parts[0]), self.member(key, b"".join(parts))

    def range_of(self, values: Sequence[bytes | None]) -> KeyRange:
        """The rows whose first columns have these encoded values."""
        parts = [*map(directed, values, self.directions)]
        prefix = b"".join(parts)
        return KeyRange((self.bucket(parts[0]),) if parts else self.buckets, prefix, successor(prefix))


@cached_on_argument
def ordered_indexes(table: Table) -> list[OrderedIndex]:
    """All indexes whose ordered entries a write must maintain."""
    return [OrderedIndex(table, one) for one in table.indexes if one.buckets]


def new_entries(table: Table, keys: list[str], rows: Sequence[Values]) -> Iterator[Entry]:
    """The entries of many rows in all indexes. Shared columns are encoded once. Raises SqlError."""
    endings, parts = [_member_ending(table.prefix, key) for key in keys], dict[tuple[int, Direction], list[bytes]]()
    for index in ordered_indexes(table):
        own = [*zip(index.places, index.directions, strict=True)]
        for place, direction in {*own} - parts.keys():
            try:
                texts = [row[place] for row in rows]
                parts[place, direction] = _column_parts(texts, value_encoder(table.columns[place]), direction, str)
            except INVALID_TEXT:
                raise SqlError(*MISFIT) from None
        sort_keys = map(b"".join, zip(*map(parts.__getitem__, own), strict=True))
        members = [sort_key[:SORT_KEY_BYTES] + ending for sort_key, ending in zip(sort_keys, endings, strict=True)]
        yield from zip(map(index.bucket, parts[own[0]]), members, strict=True)


def entry_commands(added: Iterable[Entry], removed: Iterable[Entry] = ()) -> list[Command]:
    """The commands that change these entries. Each new member follows its score, 0."""
    found = list[Command]()
    for name, entries in ((b"ZADD", added), (b"ZREM", removed)):
        by_bucket: dict[bytes, list[bytes]] = defaultdict(list)
        for bucket, member in entries:
            by_bucket[bucket].append(member)
        for bucket, members in sorted(by_bucket.items()):
            members.sort()
            for at in range(0, len(members), MEMBERS_MAX):
                some = members[at : at + MEMBERS_MAX]
                found.append((name, bucket, *(chain(*zip(repeat(b"0"), some)) if name == b"ZADD" else some)))
    return found
