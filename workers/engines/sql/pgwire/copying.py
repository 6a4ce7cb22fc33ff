"""The text, CSV and binary formats of COPY. Pure."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire import wire
from workers.engines.sql.values.parameters import binary_to_text
from workers.engines.sql.values.result_types import VARCHARS, declared_type_from_metadata
from workers.engines.sql.values.rows import ROWS, encode_column
from workers.engines.sql.values.types import VARCHAR

Row = list[str | None]

ROW_BYTES_MAX = 15 << 20
BATCH_ROWS, BATCH_BYTES = 1_000, 1 << 19
PIECE_BYTES = 1 << 15  # of lines that are split at once
TRUTHS = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}
_CONTROLS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}
_ESCAPE = re.compile(rb"\\(?:([0-3]?[0-7]{1,2})|x([0-9a-fA-F]{1,2})|(.))", re.DOTALL)
_LETTERS = {control: letter for letter, control in _CONTROLS.items()}
END_MARK = b"\\."
BINARY_SIGNATURE, BINARY_END = b"PGCOPY\n\xff\r\n\0", b"\xff\xff"


def _decode_escape(found: re.Match[bytes]) -> bytes:
    if found[3]:
        return _CONTROLS.get(found[3], found[3])
    return bytes([int(found[1], 8) if found[1] else int(found[2], 16)])


class CopyFormat:
    """The options of one COPY. Raises SqlError for those that it does not support."""

    def __init__(self, options: dict[str, str]) -> None:
        options = dict(options)
        kind = options.pop("format", "text").lower()
        self._csv, self.is_binary = kind == "csv", kind == "binary"
        if self.is_binary and (other := options.keys() - {"freeze", "encoding", "atomic"}):
            raise SqlError("42601", f"cannot specify {min(other)[:64].upper()} in BINARY mode")
        self._delimiter = options.pop("delimiter", "," if self._csv else "\t").encode()
        self._null = options.pop("null", "" if self._csv else "\\N").encode()
        self._quote = options.pop("quote", '"').encode() if self._csv else b"\\"
        header = TRUTHS.get(options.pop("header", "false").lower())
        freeze = TRUTHS.get(options.pop("freeze", "false").lower())
        is_atomic = TRUTHS.get(options.pop("atomic", "true").lower())
        if options.get("encoding", "").lower().replace("-", "") == "utf8":
            del options["encoding"]
        if options or None in (header, freeze, is_atomic) or kind not in ("text", "csv", "binary"):
            hint = "the options are FORMAT text, csv or binary, HEADER, DELIMITER, NULL, QUOTE, FREEZE and ATOMIC"
            raise SqlError("0A000", f"COPY does not support this {[*options, 'format or header'][0][:64]}", hint)
        signs = self._delimiter + self._quote
        if len(signs) != 2 or len({*signs, *b"\r\n"}) != 4 or self._delimiter.isalnum():
            raise SqlError("22023", "DELIMITER and QUOTE must be different signs of one byte, and no line ends")
        self.header, self.freeze = bool(header), bool(freeze)
        self.is_atomic = bool(is_atomic)  # otherwise each batch of COPY FROM commits by itself
        d, q = re.escape(self._delimiter), re.escape(self._quote)
        quoted = rb"%s[^%s]*+%s" % (q, q, q) if self._csv else rb"\\."
        self._line = re.compile(rb"((?:[^\r\n%s]++|%s)*+)\r?\n" % (q, quoted), re.DOTALL)
        self._cell = re.compile(rb"((?:[^%s%s]++|%s)*+)%s" % (d, q, quoted, d), re.DOTALL)
        self._quoted = re.compile(rb"%s((?:[^%s]++|%s%s)*+)%s" % (q, q, q, q, q))
        self._special = re.compile(rb"[%s%s\r\n%s]" % (d, q, b"" if self._csv else b"\b\f\t\v"))

    def take_rows(self, data: bytearray) -> Iterator[Row | None]:
        """Removes the complete lines from `data`, and yields their values; None is the mark that ends the data."""
        irregular_bytes = 0  # so much must be parsed line by line
        while True:
            if irregular_bytes <= 0 and (end := data.rfind(b"\n", 0, PIECE_BYTES) + 1):
                if rows := self._split_plain_lines(data[: end - 1]):
                    del data[:end]
                    yield from rows
                    continue
                irregular_bytes = end
            if not (found := self._line.match(data)):
                break
            line = bytes(found[1])
            irregular_bytes -= found.end()
            del data[: found.end()]
            yield None if line == END_MARK else self._parse_line(line)
        if len(data) > ROW_BYTES_MAX:
            raise SqlError("54000", f"a row is longer than {ROW_BYTES_MAX >> 20} MiB, or a quote is not closed")

    def _split_plain_lines(self, lines: bytearray) -> list[Row] | None:
        """Returns None if the lines have quotes, or escapes other than NULL's."""
        escapes = lines.count(self._quote)
        if b"\r" in lines or END_MARK in lines or (escapes and (self._csv or self._null != b"\\N")):
            return None
        try:
            text = lines.decode()
        except UnicodeDecodeError:
            return None
        delimiter, null = self._delimiter.decode(), self._null.decode()
        rows: list[Any] = [line.split(delimiter) for line in text.split("\n")]
        if escapes and escapes != sum(row.count(null) for row in rows):
            return None
        return [[None if cell == null else cell for cell in row] if null in row else row for row in rows]

    def _parse_line(self, line: bytes) -> Row:
        try:
            if self._quote in line:
                return [*map(self._parse_cell, self._cell.findall(line + self._delimiter))]
            return [None if cell == self._null else cell.decode() for cell in line.split(self._delimiter)]
        except UnicodeDecodeError:
            raise SqlError("22021", "a value is not valid UTF-8") from None

    def _parse_cell(self, cell: bytes) -> str | None:
        if cell == self._null:
            return None
        if self._quote in cell and self._csv:
            cell = self._quoted.sub(lambda found: found[1].replace(self._quote * 2, self._quote), cell)
        elif self._quote in cell:
            cell = _ESCAPE.sub(_decode_escape, cell)
        return cell.decode()

    def header_line(self, names: Sequence[str]) -> bytes:
        return self._delimiter.join(self._format_cell(name.encode()) for name in names) + b"\n"

    def encode_rows(self, batch: pa.RecordBatch) -> list[bytes]:
        if self.is_binary:
            return [*map(_binary_row, zip(*map(_binary_values, batch.columns, batch.schema), strict=True))]
        return [self._delimiter.join(row) + b"\n" for row in zip(*map(self._format_column, batch.columns), strict=True)]

    def _format_column(self, column: pa.Array) -> list[bytes]:
        """Most columns have nothing to escape, which one search can tell."""
        values: list[bytes] = encode_column(column, False).to_pylist()
        if {None, self._null, END_MARK}.isdisjoint(values) and not self._special.search(b"".join(values)):
            return values
        return [*map(self._format_cell, values)]

    def _format_cell(self, value: bytes | None) -> bytes:
        if value is None:
            return self._null
        if not self._csv:
            return self._special.sub(lambda found: b"\\" + _LETTERS.get(found[0], found[0]), value)
        plain = value not in (self._null, END_MARK) and not self._special.search(value)
        return value if plain else self._quote + value.replace(self._quote, self._quote * 2) + self._quote


def _binary_values(column: pa.Array, field: pa.Field) -> list[bytes | None]:
    """An array names the type of its elements, and PostgreSQL refuses to load text[] into varchar[]."""
    values = encode_column(column, True)
    if declared_type_from_metadata(field) == VARCHARS:
        values = pc.binary_replace_slice(values, 8, 12, VARCHAR.oid.to_bytes(4))
    return list(values.to_pylist())


def _binary_row(values: Sequence[bytes | None]) -> bytes:
    cells = (b"\xff" * 4 if value is None else len(value).to_bytes(4) + value for value in values)
    return len(values).to_bytes(2) + b"".join(cells)


class CopyOutEncoder:
    """Turns the successive parts of a result into the messages of COPY TO STDOUT, one for each row."""

    def __init__(self, form: CopyFormat, check_columns: Callable[[pa.Table], None]) -> None:
        self._form = form
        self._check_columns = check_columns
        self._has_begun = False
        # It shares a message with what follows it, as clients that read row by row expect.
        self._unsent_signature = BINARY_SIGNATURE + bytes(8) if form.is_binary else b""
        self.row_count = 0

    def encode(self, rows: pa.Table) -> Iterator[bytes]:
        """Yields batches of messages. Raises SqlError."""
        if not self._has_begun:
            self._check_columns(rows)
            self._has_begun = True
            yield wire.copy_response(b"H", rows.num_columns, self._form.is_binary)
            if self._form.header:
                yield self._data_message(self._form.header_line(rows.column_names))
        for batch in rows.to_batches(ROWS):
            self.row_count += batch.num_rows
            yield b"".join(map(self._data_message, self._form.encode_rows(batch)))

    def finish(self) -> bytes:
        return (self._data_message(BINARY_END) if self._form.is_binary else b"") + wire.message(b"c")

    def _data_message(self, data: bytes) -> bytes:
        message = wire.message(b"d", self._unsent_signature + data)
        self._unsent_signature = b""
        return message


class BinaryRowReader:
    """Reads the binary format, given the type ids of the columns. Methods raise SqlError."""

    def __init__(self, oids: list[int]) -> None:
        self._oids, self.has_header = oids, False

    def take_rows(self, data: bytearray) -> Iterator[Row | None]:
        """As CopyFormat.take_rows."""
        with suppress(struct.error):  # the rest has not arrived yet
            if not self.has_header:
                self._take_header(data)
            while True:
                yield self._take_row(data)

    def _take_header(self, data: bytearray) -> None:
        signature, critical_flags, _ = struct.unpack_from(">11sHH", data)
        if signature != BINARY_SIGNATURE or critical_flags:
            raise SqlError("22P04", "COPY file signature or flags not recognized")
        del data[: _read_sized_value(data, len(signature) + 4)[1]]  # the header's extension may be skipped
        self.has_header = True

    def _take_row(self, data: bytearray) -> Row | None:
        (width,), at, row = struct.unpack_from(">h", data), 2, Row()
        if width not in (-1, len(self._oids)):
            raise SqlError("22P04", f"a row has {width} values for {len(self._oids)} columns")
        for oid in self._oids if width > 0 else ():
            value, at = _read_sized_value(data, at)
            row.append(None if value is None else binary_to_text(oid, value))
        del data[:at]
        return row or None


def _read_sized_value(data: bytearray, at: int) -> tuple[bytes | None, int]:
    """Returns a value and its end. Raises struct.error if it is incomplete."""
    (size,) = struct.unpack_from(">i", data, at)
    if size < -1:
        raise SqlError("22P04", "invalid field size")
    if at + size > ROW_BYTES_MAX:
        raise SqlError("54000", f"a row is longer than {ROW_BYTES_MAX >> 20} MiB")
    return (None, at + 4) if size < 0 else (struct.unpack_from(f"{size}s", data, at + 4)[0], at + 4 + size)


class CopyInBuffer:
    """Collects the data of COPY FROM STDIN into batches of rows."""

    def __init__(self, form: CopyFormat, oids: list[int]) -> None:
        self._form, self._width = form, len(oids)
        self._binary = BinaryRowReader(oids) if form.is_binary else None
        self._data, self._rows = bytearray(), list[Row]()
        self._line = self._bytes = 0
        self._retry_at = 0  # the length at which an incomplete row is scanned again, so that a long one stays cheap
        self._ended = False

    def batches(self, data: bytes, last: bool) -> Iterator[list[Row]]:
        """Raises SqlError."""
        self._data += data
        if last and self._data and not self._binary and not self._data.endswith(b"\n"):
            self._data += b"\n"
        if last or len(self._data) >= self._retry_at:
            yield from self._complete_batches()
            self._retry_at = 2 * len(self._data)
        if last and self._binary and (self._data or not self._binary.has_header):
            raise SqlError("22P04", "unexpected EOF in COPY data")
        if last and self._data:
            raise SqlError("22P04", f"row {self._line + 1} has a quote that is not closed, or a bare carriage return")
        if last and self._rows:
            yield self._rows

    def _complete_batches(self) -> Iterator[list[Row]]:
        for row in (self._binary or self._form).take_rows(self._data):
            self._line += 1
            if self._ended and row in ([""], [None]):  # the archives of pg_dump have empty lines there
                continue
            if self._ended:
                raise SqlError("22P04", f"row {self._line} follows the end-of-data marker")
            if row is None or (self._line == 1 and self._form.header):
                self._ended = row is None
                continue
            if len(row) != self._width:
                raise SqlError("22P04", f"row {self._line} has {len(row)} values for {self._width} columns")
            self._rows.append(row)
            self._bytes += sum(map(len, filter(None, row)))
            if len(self._rows) == BATCH_ROWS or self._bytes > BATCH_BYTES:
                rows, self._rows, self._bytes = self._rows, [], 0
                yield rows
