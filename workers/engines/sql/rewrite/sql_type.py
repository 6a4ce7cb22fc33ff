"""The type of a bound expression. Pure.

Only this module takes the names of types apart. A name is duckdb's, or a declared one of values/result_types.py.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from enum import StrEnum

from msgspec import Struct, structs

from workers.engines.sql.parse.scanner import quote_literal, tokens
from workers.engines.sql.schema import column_types, table
from workers.engines.sql.values.scalars import ZONED

NAME = re.compile(r"([^(\[\d]*)(\d+|\(.*\)|)(.*)", re.DOTALL)


class Family(StrEnum):
    """Types that the same operators and functions take. The values are the words of signature_table.py."""

    INTEGER = "int"
    NUMERIC = "numeric"
    FLOAT = "float"
    TEXT = "text"
    BOOLEAN = "bool"
    BYTEA = "bytea"
    DATE = "date"
    TIME = "time"
    TIMETZ = "timetz"
    TIMESTAMP = "timestamp"
    TIMESTAMPTZ = "timestamptz"
    INTERVAL = "interval"
    UUID = "uuid"
    JSON = "json"
    JSONB = "jsonb"
    INET = "inet"
    ARRAY = "array"
    ROW = "row"  # a table's row or a constructed one; other structs are duckdb's own
    OTHER = ""


FAMILY_OF_BASE = {
    **dict.fromkeys(("TINYINT", *table.INTEGERS, "HUGEINT"), Family.INTEGER),
    **dict.fromkeys(("FLOAT", "DOUBLE"), Family.FLOAT),
    **dict.fromkeys(("VARCHAR", "CHARACTER VARYING", column_types.CHAR, "ENUM"), Family.TEXT),
    **dict.fromkeys(("ROW", "TUPLE"), Family.ROW),
    **{
        name: Family[name]
        for name in ("BOOLEAN", "DATE", "TIME", "TIMESTAMP", "INTERVAL", "UUID", "JSON", "JSONB", "INET")
    },
    "DECIMAL": Family.NUMERIC,
    "BLOB": Family.BYTEA,
    "TIME WITH TIME ZONE": Family.TIMETZ,
    ZONED: Family.TIMESTAMPTZ,
}


class SqlType(Struct, frozen=True, order=True, array_like=True, gc=False):
    """A type such as DECIMAL(10,2)[]. Only UNRESOLVED is false."""

    base: str  # "DECIMAL"
    modifiers: str = ""  # "(10,2)"; also an enum's labels, a row's fields, or the length of char(n)
    bounds: str = ""  # "[]" for each dimension; duckdb's own arrays have a size there
    constants: tuple[str, ...] = ()  # the strings that are mixed with values of char(n); see padding.py
    declared: tuple[tuple[str, SqlType], ...] = ()  # the fields of a row whose types duckdb lacks

    def __str__(self) -> str:
        return self.base + self.modifiers + self.bounds

    def __bool__(self) -> bool:
        return bool(self.base)

    @property
    def family(self) -> Family:
        return Family.ARRAY if self.bounds else FAMILY_OF_BASE.get(self.base, Family.OTHER)

    @property
    def dimensions(self) -> int:
        return self.bounds.count("[")

    @property
    def element(self) -> SqlType:
        """The type of an array's elements. Any other type gives itself."""
        return structs.replace(self, bounds=self.bounds.rpartition("[")[0])

    @property
    def array(self) -> SqlType:
        return self and structs.replace(self, bounds=self.bounds + "[]")

    def with_base(self, base: str) -> SqlType:
        return structs.replace(self, base=base)

    @property
    def is_definite(self) -> bool:
        return self not in (UNRESOLVED, UNTYPED)

    @property
    def or_text(self) -> SqlType:
        """The type where no context gives one: a literal is then a text."""
        return TEXT if self == UNTYPED else self

    @property
    def is_enum(self) -> bool:
        return self.base == "ENUM" and not self.bounds

    @property
    def is_padded(self) -> bool:
        """Whether it is char(n), or an array of that."""
        return self.base == column_types.CHAR

    @property
    def has_constants(self) -> bool:
        return bool(self.constants) and not self.bounds

    @property
    def is_date_or_time(self) -> bool:
        """This includes duckdb's further precisions, such as TIMESTAMP_NS."""
        return self.base.startswith(("DATE", "TIME")) and not self.bounds

    @property
    def is_timestamp(self) -> bool:
        return self.base.startswith("TIMESTAMP") and not self.bounds

    @property
    def has_fields(self) -> bool:
        return self.base in ("STRUCT", "ROW", "TUPLE") and bool(self.modifiers) and not self.bounds

    @property
    def in_duckdb(self) -> SqlType:
        """The type that holds the values: duckdb has neither char(n) nor inet."""
        return SqlType(TEXT.base, "", self.bounds) if self.is_padded or self.base == INET.base else self

    @property
    def precision_and_scale(self) -> tuple[int, int] | None:
        if self.family is not Family.NUMERIC or not self.modifiers:
            return None
        precision, scale = map(int, self.modifiers[1:-1].split(","))
        return precision, scale

    @property
    def labels(self) -> list[str]:
        return [one.text[1:-1].replace("''", "'") for one in tokens(self.modifiers) if one.kind == "string"]

    def has_label(self, label: str) -> bool:
        return quote_literal(label) in (one.text for one in tokens(self.modifiers))


@functools.lru_cache(1_024)
def parse_type(name: str) -> SqlType:
    parts = NAME.fullmatch(name)
    assert parts is not None
    return SqlType(parts[1], parts[2], parts[3])


def decimal_type(precision: int, scale: int) -> SqlType:
    return SqlType("DECIMAL", f"({precision},{scale})")


def enum_type(labels: Sequence[str]) -> SqlType:
    return SqlType("ENUM", f"({', '.join(map(quote_literal, labels))})")


UNRESOLVED = SqlType("")  # the binder cannot tell the type, so duckdb decides when the statement runs
UNTYPED = SqlType("unknown")  # a string, a parameter or NULL, which takes its type from its context
TEXT, BOOLEAN, BYTEA = SqlType("VARCHAR"), SqlType("BOOLEAN"), SqlType("BLOB")
SMALLINT, INTEGER, BIGINT = map(SqlType, table.INTEGERS)
REAL, DOUBLE = SqlType("FLOAT"), SqlType("DOUBLE")
JSON, JSONB, INET = SqlType("JSON"), SqlType("JSONB"), SqlType("INET")
BPCHAR = SqlType(column_types.CHAR)  # char without a length; only its values may have trailing spaces
UNSCALED = parse_type(table.PLAIN_NUMERIC)  # a numeric that was declared without a scale
