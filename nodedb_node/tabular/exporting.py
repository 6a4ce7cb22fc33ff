"""Runs a query, and writes its rows as CSV, TSV or JSON Lines. World file: it talks to the node."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator, Sequence
from typing import IO, Any

from nodedb_node.client import Connection, ErrorReply, Refused
from nodedb_node.tabular import rows
from nodedb_node.tabular.rows import FileError, as_document, shown

Values = Sequence[bytes | None]

_NOT_SCALAR = re.compile(r".*\]|(STRUCT|MAP|UNION|INTERVAL|BIT|VARIANT|GEOMETRY)\b.*", re.DOTALL)
_NUMERIC = re.compile(r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|FLOAT|DOUBLE|DECIMAL.*")
# Spreadsheets run a cell that begins with one of these signs, unless it is a plain negative number.
_FORMULA = re.compile(r"(?!-\d+(\.\d+)?\Z)(\s*[=+\-@\uff1d\uff0b\uff0d\uff20]|[\t\r])")


class Result:
    """A query's columns with duckdb's types, and its rows as they arrive."""

    def __init__(self, connection: Connection, query: str) -> None:
        (described,) = connection.values([(b"SQL", b"DESCRIBE " + query.encode())])
        if isinstance(described, ErrorReply):
            raise Refused(str(described))
        self._rows = connection.elements(b"SQL", query.encode())
        names = [name.decode() for name in next(self._rows)]
        self.columns = dict(zip(names, (row[1].decode() for row in described[1:]), strict=True))
        self.count = 0
        if len(self.columns) < len(names):
            raise FileError("two columns of the result have the same name: rename one with AS")
        for name, kind in self.columns.items():
            if _NOT_SCALAR.fullmatch(kind):
                raise FileError(f"column {shown(name)} has the type {kind}: cast it to text in the query")

    def rows(self) -> Iterator[Values]:
        kinds = list(self.columns.values())
        for row in self._rows:
            self.count += 1
            yield list(map(_spelled, kinds, row))


def _spelled(kind: str, value: Any) -> bytes | None:
    if not isinstance(value, int):
        return None if value is None else bytes(value)
    return (b"false", b"true")[value] if kind == "BOOLEAN" else b"%d" % value


def _text(name: str, value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise FileError(f"column {shown(name)} holds bytes that are not text: select hex() of it") from None


def write_csv(file: IO[bytes], columns: dict[str, str], result: Iterator[Values], separator: str, raw: bool) -> int:
    """Returns the number of cells that got an apostrophe, so that spreadsheets do not run them."""
    guarded = 0

    def cell(text: str, is_number: bool = False) -> str:
        nonlocal guarded
        if raw or is_number or not _FORMULA.match(text):
            return text
        guarded += 1
        return "'" + text

    numbers = {name: bool(_NUMERIC.fullmatch(kind)) for name, kind in columns.items()}
    text = io.TextIOWrapper(file, "utf-8", newline="")
    writer = csv.writer(text, delimiter=separator)
    writer.writerow(map(cell, columns))
    for row in result:
        values = zip(columns, row, strict=True)
        writer.writerow(cell(_text(name, value or b""), numbers[name]) for name, value in values)
    text.detach()
    return guarded


def write_json_lines(file: IO[bytes], columns: dict[str, str], result: Iterator[Values]) -> None:
    others = {"BOOLEAN": rows.BOOLEAN, "JSON": rows.NESTED}
    types = {n: rows.FLOAT if _NUMERIC.fullmatch(kind) else others.get(kind, rows.TEXT) for n, kind in columns.items()}
    for row in result:
        cells = {
            name: (rows.NULL, "null") if value is None else (kind, _text(name, value))
            for (name, kind), value in zip(types.items(), row, strict=True)
        }
        file.write(as_document(cells).replace(b"\n", b" ").replace(b"\r", b" ") + b"\n")
