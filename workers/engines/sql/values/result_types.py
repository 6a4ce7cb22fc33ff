"""Gives a result's columns the types that duckdb's Arrow output loses: uuid, json, jsonb and char(n). Pure.

They are extension types of Arrow, whose values stay as duckdb has them. values/rows.py pads and formats them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.schema.column_types import CHAR, INET, JSON, JSONB
from workers.engines.sql.schema.table import PRIMARY, Column, Table

DECLARED, LABELS, IN_PRIMARY_KEY = b"declared", b"labels", b"in primary key"  # in the metadata of a table's field
IS_VARCHAR = b"varchar"  # in the same place
DEFINITION = b"definition"  # in the metadata of a table's schema, for the catalog
VARCHARS = "CHARACTER VARYING[]"  # binary COPY must tell it from text[]
UUIDS = pa.list_(pa.uuid())
OF_DUCKDB = {"UUID": pa.uuid(), "UUID[]": UUIDS, "JSON": pa.json_()}


def declared_type(column: Column) -> str:
    """Returns a column's type name if its Arrow type is ambiguous, and otherwise an empty string."""
    if column.type == CHAR:
        return f"{CHAR}{column.chars_max}"
    if column.is_array and (column.is_varchar or column.chars_max):
        return VARCHARS
    return column.type if column.type in (JSON, JSONB, INET) else ""


def primary_key_columns(table: Table) -> list[str]:
    return next((one.columns for one in table.indexes if one.purpose == PRIMARY and one.is_ready), [])


def field_metadata(table: Table) -> dict[str, dict[bytes, str]]:
    """Returns the Arrow metadata of a table's columns, by name."""
    found = {}
    key = primary_key_columns(table)
    for column in table.columns:
        notes = {DECLARED: declared_type(column), IN_PRIMARY_KEY: "yes" * (column.name in key)}
        notes[IS_VARCHAR] = "yes" * (column.type == "VARCHAR" and bool(column.is_varchar or column.chars_max))
        notes[LABELS] = json.dumps(column.labels) if column.labels else ""
        if any(notes.values()):
            found[column.name] = {name: text for name, text in notes.items() if text}
    return found


def enum_labels(field: pa.Field) -> list[str]:
    """Returns the labels of an enum column."""
    data = (field.metadata or {}).get(LABELS)
    return list(json.loads(data)) if data else []


def declared_type_from_metadata(field: pa.Field) -> str:
    return str((field.metadata or {}).get(DECLARED, b"").decode())


def is_extension_type(kind: pa.DataType) -> bool:
    return isinstance(kind, pa.BaseExtensionType)


def empty_table(schema: pa.Schema) -> pa.Table:
    """Arrow's own method fails for an array of uuid."""
    return pa.Table.from_arrays([pa.nulls(0, field.type) for field in schema], schema=schema)


def extension_type_name(kind: pa.DataType) -> str:
    """Returns the declared type of a result column that is json, jsonb, inet or char(n)."""
    return str(kind.type_name) if isinstance(kind, pa.OpaqueType) else JSON if isinstance(kind, pa.JsonType) else ""


def unpadded_texts(column: pa.Array | pa.ChunkedArray) -> pa.Array | pa.ChunkedArray:
    """The texts in a column of a declared type. Only char without a length holds its padding."""
    texts = column.cast(column.type.storage_type)
    return pc.utf8_rtrim(texts, " ") if extension_type_name(column.type) == CHAR else texts


def as_extension_type(column: Any, kind: pa.DataType) -> Any:
    """Converts an array to an extension type. For any other type the array is returned unchanged."""
    if column.type == kind or not (is_extension_type(kind) or kind == UUIDS):
        return column
    if isinstance(column, pa.ChunkedArray):
        return pa.chunked_array([as_extension_type(chunk, kind) for chunk in column.chunks], kind)
    if kind == UUIDS:
        lists = pa.concat_arrays([column])  # a mask cannot be combined with the offsets of a slice
        return pa.ListArray.from_arrays(lists.offsets, as_extension_type(lists.values, pa.uuid()), mask=lists.is_null())
    texts = column.storage if is_extension_type(column.type) else column.cast(pa.string())
    if kind != pa.uuid():
        return kind.wrap_array(texts)
    digits = pc.replace_substring(texts, "-", "").to_pylist()
    return pa.array([None if one is None else bytes.fromhex(one) for one in digits], kind)


def with_declared_types(rows: pa.Table, kinds: Sequence[pa.DataType | None]) -> pa.Table:
    """Gives columns their extension types. None leaves a column unchanged."""
    for place, kind in enumerate(kinds):
        if kind is not None and (is_extension_type(kind) or kind == UUIDS):
            rows = rows.set_column(place, rows.column_names[place], as_extension_type(rows.column(place), kind))
    return rows


def as_input_table(rows: pa.Table, names: Sequence[str]) -> pa.Table:
    """A result in the form of a table's rows, which another query can read with the same types."""
    fields, columns = list[pa.Field](), list[pa.Array]()
    for name, field, column in zip(names, rows.schema, rows.columns, strict=True):
        if declared := extension_type_name(field.type):
            column = as_extension_type(column, pa.json_()) if declared in (JSON, JSONB) else unpadded_texts(column)
        fields.append(pa.field(name, column.type, metadata={DECLARED: declared} if declared else field.metadata))
        columns.append(column)
    return pa.Table.from_arrays(columns, schema=pa.schema(fields))


def extension_types(relation: Any) -> list[pa.DataType | None]:
    """Returns the extension type, or None, for each column of a duckdb relation."""
    return [OF_DUCKDB.get(str(kind)) for kind in relation.types]
