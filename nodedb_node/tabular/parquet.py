"""Reads and writes Parquet with pyarrow, which is imported only for such files. Does I/O: it reads the file."""

from __future__ import annotations

import base64
import json
import math
import re
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nodedb_node.tabular import rows
from nodedb_node.tabular.rows import BadRow, FileError, Row, quote_value
from nodedb_node.tabular.source_file import SourceFile

READ_ROWS = 1024
GROUP_ROWS, GROUP_BYTES = 65_536, 32 << 20
DIGITS_MAX = 38
# Times that SQL can hold.
_SQL_TIME = r"^(\d{4}-\d\d-\d\d( \d\d:\d\d:\d\d(\.\d{1,6}0*)?(Z|[+-]\d{4})?)?|-?infinity)$"
_OUT_OF_RANGE = "<value out of range: "  # Arrow spells a time beyond the year 32767 so, with its stored number
_INFINITE = rf"{_OUT_OF_RANGE}(-?)({2**31 - 1}|{2**63 - 1})>"
_NANOSECONDS = r"(:\d\d\.\d{6})\d{3}"
_BINARY_SPELLINGS: dict[str, Callable[[bytes], str]] = {  # by the value of --binary
    "": bytes.decode,
    "hex": bytes.hex,
    "base64": lambda value: base64.b64encode(value).decode(),
}
_BINARY_TYPES = {kind.id for kind in (pa.binary(), pa.binary(1), pa.large_binary(), pa.binary_view())}
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_ARROW_TYPES = {  # keyed by DuckDB's type names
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
    if isinstance(kind, pa.BaseExtensionType):
        return _sql_type(kind.storage_type)
    if types.is_uint64(kind):
        return "numeric(20, 0)"
    if types.is_decimal(kind) and 0 <= kind.scale <= kind.precision <= DIGITS_MAX:
        return f"numeric({kind.precision}, {kind.scale})"
    if types.is_timestamp(kind):
        return rows.ZONED if kind.tz else rows.TIMESTAMP
    tests = (types.is_boolean, types.is_integer, types.is_floating, types.is_date, types.is_nested)
    names = (rows.BOOLEAN, rows.INTEGER, rows.FLOAT, rows.DATE, rows.NESTED)
    return next((name for test, name in zip(tests, names, strict=True) if test(kind)), rows.TEXT)


def _with_text_leaves(kind: pa.DataType) -> pa.DataType:
    """The type with strings in place of its dates and times, many of which Python cannot hold."""
    types = pa.types
    if types.is_struct(kind):
        return pa.struct([field.with_type(_with_text_leaves(field.type)) for field in kind])
    if types.is_map(kind):
        return pa.map_(_with_text_leaves(kind.key_type), _with_text_leaves(kind.item_type))
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return pa.large_list(_with_text_leaves(kind.value_type))
    return pa.string() if types.is_temporal(kind) and not types.is_duration(kind) else kind


def _as_json(value: Any, spell: Callable[[bytes], str]) -> Any:
    """Converts a nested value for JSON. Values that JSON cannot hold exactly, such as NaN and decimals, become
    strings."""
    if isinstance(value, dict):
        return {name: _as_json(member, spell) for name, member in value.items()}
    if isinstance(value, list | tuple):
        return [_as_json(member, spell) for member in value]
    if isinstance(value, int | float):
        return value if (value < 1 << 63 if isinstance(value, int) else math.isfinite(value)) else str(value)
    return spell(value) if isinstance(value, bytes) else None if value is None else str(value)


def _fields_within(field: pa.Field) -> Iterator[pa.Field]:
    """Yields the field, and those nested in it."""
    yield field
    for number in range(field.type.num_fields):
        yield from _fields_within(field.type.field(number))


def _reject_coded_numbers(column: pa.Field) -> None:
    """Raises FileError if the column's integers stand for something else, as those of a period of pandas do."""
    for field in _fields_within(column):
        if isinstance(field.type, pa.BaseExtensionType):
            extension, storage = field.type.extension_name, field.type.storage_type
        else:  # Arrow knows a library's types only once that is imported
            extension, storage = (field.metadata or {}).get(b"ARROW:extension:name", b"").decode(), field.type
        if extension not in ("", "arrow.bool8") and pa.types.is_integer(storage):
            line = f"column {quote_value(column.name)} has the type {quote_value(extension)}, stored as numbers"
            raise FileError(f"{line}: convert it to times or text first, as with astype(str) in pandas")


def _reject_intervals(schema: pq.ParquetSchema) -> None:
    """Raises FileError for Parquet's own intervals, which Arrow reads as twelve bytes."""
    for column in schema:
        if column.converted_type == "INTERVAL":
            raise FileError(f"column {quote_value(column.path)} holds intervals: convert it to text or seconds first")


def _spell_infinite_times(name: str, texts: pa.Array) -> pa.Array:
    """Replaces Arrow's placeholder for an infinite time. Raises FileError for other times that it cannot spell."""
    texts = pc.replace_substring_regex(texts, _INFINITE, r"\1infinity")
    if pc.any(pc.match_substring(texts, _OUT_OF_RANGE)).as_py():
        raise FileError(f"column {quote_value(name)} has a time beyond the year 32767: convert it to text first")
    return texts


def _column_as_text(name: str, column: pa.Array, spell: Callable[[bytes], str]) -> pa.Array:
    """Converts a column to strings."""
    try:
        if isinstance(column.type, pa.UuidType):
            values = [value and str(uuid.UUID(bytes=value)) for value in column.storage.to_pylist()]
        elif isinstance(column.type, pa.BaseExtensionType):
            return _column_as_text(name, column.storage, spell)
        elif pa.types.is_dictionary(column.type):
            return _column_as_text(name, column.dictionary_decode(), spell)
        elif column.type.id in _BINARY_TYPES:
            values = [None if value is None else spell(value) for value in column.to_pylist()]
        elif pa.types.is_nested(column.type):
            nested = column.cast(_with_text_leaves(column.type)).to_pylist()
            values = [None if value is None else _ENCODER.encode(_as_json(value, spell)) for value in nested]
            if any(pa.types.is_temporal(field.type) for field in _fields_within(pa.field(name, column.type))):
                return _spell_infinite_times(name, pa.array(values, pa.large_string()))
        elif pa.types.is_temporal(column.type):
            return _spell_infinite_times(name, column.cast(pa.large_string()))
        else:
            return column.cast(pa.large_string())
        return pa.array(values, pa.large_string())
    except UnicodeDecodeError:
        raise FileError(f"column {quote_value(name)} has binary data: add --binary hex or --binary base64") from None
    except (pa.ArrowException, ValueError, OverflowError) as error:
        raise FileError(f"column {quote_value(name)} of type {column.type} cannot be stored as text: {error}") from None


def _pandas_range_index(file: pq.ParquetFile) -> dict[str, range]:
    """Returns a named pandas RangeIndex as a column. pandas stores such an index only in the file's metadata."""
    schema = file.schema_arrow
    try:
        (index,) = schema.pandas_metadata["index_columns"]
        name, values = index["name"], range(index["start"], index["stop"], index["step"])
    except KeyError, TypeError, ValueError:
        return {}
    is_current = len(values) == file.metadata.num_rows  # other programs filter rows and keep the metadata
    return {str(name): values} if name is not None and str(name) not in schema.names and is_current else {}


class ParquetSource:
    """A Parquet file."""

    unit, dialect = "row", "Parquet"

    def __init__(self, file: SourceFile, binary: str) -> None:
        self._file, self._spell = file, _BINARY_SPELLINGS[binary]
        self.notes: list[str] = []
        self.columns: dict[str, str] = {}

    def rows(self) -> Iterator[Row | BadRow]:
        with self._file.open_binary() as binary:
            try:
                yield from rows.without_empty_rows(self, self._read_rows(binary))
            except (pa.ArrowException, OSError) as error:
                raise FileError(f"its Parquet data is damaged or cut off: {error}") from None

    def _text_batches(self, file: pq.ParquetFile) -> Iterator[list[pa.Array]]:
        for batch in file.iter_batches(READ_ROWS):
            yield [_column_as_text(name, batch[name], self._spell) for name in batch.schema.names]

    def _exact_batches(self, source: pa.NativeFile, file: pq.ParquetFile) -> Iterator[list[pa.Array]]:
        """Arrow reads INT96 times either in nanoseconds, which overflow outside the years 1677 to 2262, or in a
        coarser unit. So a file with such times is read in both ways."""
        if all(column.physical_type != "INT96" for column in file.schema):
            return self._text_batches(file)
        in_microseconds = pq.ParquetFile(source, coerce_int96_timestamp_unit="us")
        pairs = zip(self._text_batches(file), self._text_batches(in_microseconds), strict=True)
        return ([*map(self._without_overflow, file.schema_arrow.names, *pair)] for pair in pairs)

    def _without_overflow(self, name: str, fine: pa.Array, coarse: pa.Array) -> pa.Array:
        if fine == coarse:
            return fine
        agree = pc.equal(*(pc.replace_substring_regex(texts, _NANOSECONDS, r"\1") for texts in (fine, coarse)))
        note = f"in column {quote_value(name)}, times outside the years 1677 to 2262 were read to the microsecond"
        if agree.false_count and note not in self.notes:
            self.notes.append(note)
        return pc.if_else(agree, fine, coarse)

    def _read_rows(self, binary: IO[bytes]) -> Iterator[Row]:
        source = pa.PythonFile(binary, "r")  # its lock lets two readers share the file
        file = pq.ParquetFile(source, page_checksum_verification=True)
        index = _pandas_range_index(file)
        if not self.columns:
            _reject_intervals(file.schema)
            self._read_schema(file.schema_arrow)
            self.columns = dict.fromkeys(index, rows.INTEGER) | self.columns
        names, kinds, number = list(self.columns), list(self.columns.values()), 0
        for batch in self._exact_batches(source, file):
            end = number + max(map(len, batch), default=0)
            columns = [pa.array(map(str, values[number:end]), pa.string()) for values in index.values()] + batch
            for name, texts in zip(names, columns, strict=True):
                if self.columns[name] in (rows.DATE, rows.TIMESTAMP, rows.ZONED):
                    self._use_text_for_unsupported_times(name, texts, number)
            for values in zip(*(texts.to_pylist() for texts in columns), strict=True):
                number += 1
                yield Row(number, names, kinds, values)
            self._file.progress(number / max(1, number, file.metadata.num_rows))  # some writers declare no rows

    def _read_schema(self, schema: pa.Schema) -> None:
        self.columns = {field.name: _sql_type(field.type) for field in schema}
        if len(self.columns) < len(schema):
            raise FileError("two columns have the same name: rename one")
        for field in schema:
            _reject_coded_numbers(field)
            if pa.types.is_duration(field.type):
                self.notes.append(f"column {quote_value(field.name)} holds durations, as numbers of {field.type.unit}")

    def _use_text_for_unsupported_times(self, name: str, texts: pa.Array, rows_before: int) -> None:
        """Makes the column text if one of its times would not fit a table."""
        if (at := pc.index(pc.match_substring_regex(texts, _SQL_TIME), False).as_py()) >= 0:
            self.columns[name] = rows.TEXT
            self.notes.append(
                f"column {quote_value(name)} is text, "
                f"because row {rows_before + at + 1} has {quote_value(texts[at].as_py())}: "
                "a table's times have microseconds and the years 1 to 9999"
            )


def _arrow_type(kind: str) -> pa.DataType:
    if decimal := re.fullmatch(r"DECIMAL\((\d+), ?(\d+)\)", kind):
        return pa.decimal128(int(decimal[1]), int(decimal[2]))
    return _ARROW_TYPES.get(kind, pa.string())


def write(file: IO[bytes], columns: dict[str, str], result: Iterator[Sequence[bytes | None]]) -> None:
    """Writes a query's rows. The columns have duckdb's types."""
    schema = pa.schema([(name, _arrow_type(kind)) for name, kind in columns.items()])
    with pq.ParquetWriter(file, schema) as writer:
        while group := _next_row_group(result):
            writer.write_batch(pa.record_batch(list(map(_to_arrow_array, schema, zip(*group, strict=True))), schema))


def _next_row_group(result: Iterator[Sequence[bytes | None]]) -> list[Sequence[bytes | None]]:
    group, size = [], 0
    for row in result:
        group.append(row)
        size += sum(map(len, filter(None, row)))
        if len(group) == GROUP_ROWS or size > GROUP_BYTES:
            break
    return group


def _to_arrow_array(field: pa.Field, values: Sequence[bytes | None]) -> pa.Array:
    raw = pa.array(values, pa.binary())
    try:
        return raw if field.type == pa.binary() else raw.cast(pa.string()).cast(field.type)
    except pa.ArrowInvalid as error:
        raise FileError(f"cast column {quote_value(field.name)} to text, as Parquet cannot hold it: {error}") from None
