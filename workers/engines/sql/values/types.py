"""Maps the types of duckdb and Arrow to those of PostgreSQL. Pure.

Invariant: a type that PostgreSQL lacks is shown as one that can hold all its values.
"""

from __future__ import annotations

import functools
from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.values.result_types import declared_type_from_metadata, extension_type_name, is_extension_type


class Type(NamedTuple):
    """One type: its number and names in PostgreSQL, its name in duckdb, and the number of its arrays."""

    oid: int
    name: str
    title: str  # the name in format_type and information_schema
    duck: str
    length: int  # bytes per value, or -1 for a variable length
    category: str
    array: int


BOOL = Type(16, "bool", "boolean", "BOOLEAN", 1, "B", 1000)
BYTEA = Type(17, "bytea", "bytea", "BLOB", -1, "U", 1001)
NAME = Type(19, "name", "name", "VARCHAR", 64, "S", 1003)
INT8 = Type(20, "int8", "bigint", "BIGINT", 8, "N", 1016)
INT2 = Type(21, "int2", "smallint", "SMALLINT", 2, "N", 1005)
INT4 = Type(23, "int4", "integer", "INTEGER", 4, "N", 1007)
TEXT = Type(25, "text", "text", "VARCHAR", -1, "S", 1009)
OID = Type(26, "oid", "oid", "UINTEGER", 4, "N", 1028)
JSON = Type(114, "json", "json", "JSON", -1, "U", 199)
FLOAT4 = Type(700, "float4", "real", "FLOAT", 4, "N", 1021)
FLOAT8 = Type(701, "float8", "double precision", "DOUBLE", 8, "N", 1022)
INET = Type(869, "inet", "inet", "INET", -1, "I", 1041)
BPCHAR = Type(1042, "bpchar", "character", "VARCHAR", -1, "S", 1014)
VARCHAR = Type(1043, "varchar", "character varying", "VARCHAR", -1, "S", 1015)
DATE = Type(1082, "date", "date", "DATE", 4, "D", 1182)
TIME = Type(1083, "time", "time without time zone", "TIME", 8, "D", 1183)
TIMESTAMP = Type(1114, "timestamp", "timestamp without time zone", "TIMESTAMP", 8, "D", 1115)
TIMESTAMPTZ = Type(1184, "timestamptz", "timestamp with time zone", "TIMESTAMP WITH TIME ZONE", 8, "D", 1185)
INTERVAL = Type(1186, "interval", "interval", "INTERVAL", 16, "T", 1187)
TIMETZ = Type(1266, "timetz", "time with time zone", "TIME WITH TIME ZONE", 12, "D", 1270)  # only in results
NUMERIC = Type(1700, "numeric", "numeric", "DECIMAL", -1, "N", 1231)
UUID = Type(2950, "uuid", "uuid", "UUID", 16, "U", 2951)
JSONB = Type(3802, "jsonb", "jsonb", "JSONB", -1, "U", 3807)

TYPES = (
    *(BOOL, BYTEA, NAME, INT8, INT2, INT4, TEXT, OID, JSON, FLOAT4, FLOAT8, BPCHAR, VARCHAR, DATE, TIME, TIMESTAMP),
    *(TIMESTAMPTZ, INTERVAL, NUMERIC, UUID, JSONB, INET),
)
BY_OID = {type.oid: type for type in TYPES}
BY_ARRAY = {type.array: type for type in TYPES}
NAMES = pa.list_(pa.field(NAME.name, pa.string()))  # name[]; Arrow takes it as equal to any list of strings

_OF_ARROW = {
    pa.bool_(): BOOL,
    pa.int8(): INT2,
    pa.int16(): INT2,
    pa.int32(): INT4,
    pa.int64(): INT8,
    pa.uint8(): INT2,
    pa.uint16(): INT4,
    pa.uint32(): OID,
    pa.uint64(): NUMERIC,
    pa.float16(): FLOAT4,
    pa.float32(): FLOAT4,
    pa.float64(): FLOAT8,
    pa.date32(): DATE,
    pa.date64(): DATE,
    pa.month_day_nano_interval(): INTERVAL,
    pa.string(): TEXT,
}
_OF_EXTENSION = {"": UUID, "JSON": JSON, "JSONB": JSONB, "INET": INET, TIMETZ.duck: TIMETZ}
_BY_ID = {kind.id: shown for kind, shown in _OF_ARROW.items()}  # hashing an Arrow type is slow
_LISTS = {kind.id for kind in (pa.list_(pa.null()), pa.large_list(pa.null()), pa.list_(pa.null(), 1))}


def is_list(kind: pa.DataType) -> bool:
    return kind.id in _LISTS


def is_bytes(kind: pa.DataType) -> bool:
    return bool(pa.types.is_binary(kind) or pa.types.is_large_binary(kind) or pa.types.is_fixed_size_binary(kind))


def is_nested(kind: pa.DataType) -> bool:
    """Whether the type is or contains a struct or a map, which clients receive as JSON."""
    return is_nested(kind.value_type) if is_list(kind) else bool(pa.types.is_nested(kind))


def postgres_type_for_arrow(kind: pa.DataType) -> Type:
    """Returns the PostgreSQL type for an Arrow type, or for a list's elements."""
    if kind.id in _BY_ID:
        return _BY_ID[kind.id]
    if is_extension_type(kind):
        return _OF_EXTENSION.get(extension_type_name(kind), BPCHAR)
    if is_nested(kind):
        return JSON
    if is_list(kind):
        return NAME if kind.value_field.name == NAME.name else postgres_type_for_arrow(kind.value_type)
    if pa.types.is_timestamp(kind):
        return TIMESTAMPTZ if kind.tz else TIMESTAMP
    if pa.types.is_time(kind):
        return TIME
    if pa.types.is_decimal(kind):
        return NUMERIC
    return BYTEA if is_bytes(kind) else TEXT


def oid_for_arrow_type(kind: pa.DataType) -> int:
    shown = postgres_type_for_arrow(kind)
    return shown.array if is_list(kind) and not is_nested(kind) else shown.oid


def oid_of_field(field: pa.Field) -> int:
    """Returns the type id of a table's column."""
    declared = {"JSONB": JSONB, "INET": INET}.get(declared_type_from_metadata(field))
    return declared.oid if declared else oid_for_arrow_type(field.type)


def duckdb_cast_type(oid: int) -> str:
    """Returns the duckdb type to which a parameter is cast, or an empty string if it needs no cast."""
    found, brackets = (BY_ARRAY[oid], "[]") if oid in BY_ARRAY else (BY_OID.get(oid), "")
    if found is None or (found.duck == "VARCHAR" and not brackets):
        return ""
    return ("REAL" if found is FLOAT4 else found.duck) + brackets  # PostgreSQL's FLOAT is double precision


@functools.lru_cache(256)
def type_named(name: str) -> Type | None:
    """The type that has this name in PostgreSQL or in duckdb, with any size."""
    name = "BPCHAR" if name.startswith("BPCHAR") else name.upper().partition("(")[0]
    return next((kind for kind in (TEXT, *TYPES) if name in (kind.duck, kind.name.upper(), kind.title.upper())), None)
