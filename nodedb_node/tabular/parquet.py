"""Reads and writes Parquet with pyarrow, which is imported only for such files. World file: it reads the file."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq

from nodedb_node.tabular import rows
from nodedb_node.tabular.rows import BadRow, FileError, Row, shown
from nodedb_node.tabular.source_file import SourceFile

READ_ROWS = 1024
GROUP_ROWS = 65_536
DIGITS_MAX = 38
_ARROW_TYPES = {  # by duckdb's names
    "BOOLEAN": pa.bool_(),
    "TINYINT": pa.int8(),
    "SMALLINT": pa.int16(),
    "INTEGER": pa.int32(),
    "BIGINT": pa.int64(),
    "UTINYINT": pa.uint8(),
    "USMALLINT": pa.uint16(),
    "UINTEGER": pa.uint32(),
    "UBIGINT": pa.uint64(),
    "HUGEINT": pa.decimal128(DIGITS_MAX, 0),
    "FLOAT": pa.float32(),
    "DOUBLE": pa.float64(),
    "DATE": pa.date32(),
    "TIMESTAMP": pa.timestamp("us"),
    "TIMESTAMP WITH TIME ZONE": pa.timestamp("us", "UTC"),
    "BLOB": pa.binary(),
}


def _sql_type(kind: pa.DataType) -> str:
    types = pa.types
    if types.is_dictionary(kind):
        return _sql_type(kind.value_type)
    if types.is_uint64(kind):
        return "numeric(20, 0)"
    if types.is_decimal(kind) and 0 <= kind.scale <= kind.precision <= DIGITS_MAX:
        return f"numeric({kind.precision}, {kind.scale})"
    if types.is_timestamp(kind):
        return rows.ZONED if kind.tz else rows.TIMESTAMP
    tests = (types.is_boolean, types.is_integer, types.is_floating, types.is_date, types.is_nested)
    names = (rows.BOOLEAN, rows.INTEGER, rows.FLOAT, rows.DATE, rows.NESTED)
    return next((name for test, name in zip(tests, names, strict=True) if test(kind)), rows.TEXT)


def _nested_text(value: Any) -> str:
    """Dates and decimals inside a list or structure become strings."""
    return value.decode() if isinstance(value, bytes) else str(value)


def _texts(name: str, column: pa.Array) -> list[str | None]:
    try:
        if not pa.types.is_nested(column.type):
            return list(column.cast(pa.large_string()).to_pylist())
        encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_nested_text)
        return [None if value is None else encoder.encode(value) for value in column.to_pylist()]
    except (pa.ArrowException, ValueError) as error:
        raise FileError(f"column {shown(name)} of type {column.type} cannot be stored as text: {error}") from None


class ParquetSource:
    """A Parquet file."""

    unit = "row"

    def __init__(self, file: SourceFile) -> None:
        self._file = file
        self.notes: list[str] = []
        self.columns: dict[str, str] = {}

    def rows(self) -> Iterator[Row | BadRow]:
        with self._file.binary() as binary:
            try:
                yield from self._rows(pq.ParquetFile(binary))
            except (pa.ArrowException, OSError) as error:
                raise FileError(f"its Parquet data is damaged or cut off: {error}") from None

    def _rows(self, file: pq.ParquetFile) -> Iterator[Row]:
        self.columns = {field.name: _sql_type(field.type) for field in file.schema_arrow}
        if len(self.columns) < len(file.schema_arrow):
            raise FileError("two columns have the same name: rename one")
        number = 0
        for batch in file.iter_batches(READ_ROWS):
            for values in zip(*map(_texts, self.columns, batch.columns), strict=True):
                number += 1
                cells = zip(self.columns.items(), values, strict=True)
                yield Row(number, {name: (kind, text) for (name, kind), text in cells if text is not None})
            self._file.progress(number / file.metadata.num_rows)


def _arrow_type(kind: str) -> pa.DataType:
    if decimal := re.fullmatch(r"DECIMAL\((\d+), ?(\d+)\)", kind):
        return pa.decimal128(int(decimal[1]), int(decimal[2]))
    return _ARROW_TYPES.get(kind, pa.string())


def write(file: IO[bytes], columns: dict[str, str], result: Iterator[Sequence[bytes | None]]) -> None:
    """Writes a query's rows. The columns have duckdb's types."""
    schema = pa.schema([(name, _arrow_type(kind)) for name, kind in columns.items()])
    with pq.ParquetWriter(file, schema) as writer:
        while group := list(islice(result, GROUP_ROWS)):
            writer.write_batch(pa.record_batch(list(map(_array, schema, zip(*group, strict=True))), schema))


def _array(field: pa.Field, values: Sequence[bytes | None]) -> pa.Array:
    raw = pa.array(values, pa.binary())
    try:
        return raw if field.type == pa.binary() else raw.cast(pa.string()).cast(field.type)
    except pa.ArrowInvalid as error:
        raise FileError(f"cast column {shown(field.name)} to text, as Parquet cannot hold it: {error}") from None
