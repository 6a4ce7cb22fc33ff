"""Runs a query, and writes its rows as CSV, TSV or JSON Lines. Does I/O: it talks to the node.

Invariant: only one page of rows is in memory.
"""

from __future__ import annotations

import csv
import io
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import IO, Any

from nodedb_node.client import Busy, Connection, command, retry_while_busy
from nodedb_node.tabular import rows
from nodedb_node.tabular.loading import run_sql
from nodedb_node.tabular.rows import FileError, quote_value, row_to_json_document

Values = Sequence[bytes | None]

PAGE_ROWS = 10_000
_NOT_SCALAR = re.compile(r".*\]|(STRUCT|MAP|UNION|INTERVAL|BIT|VARIANT|GEOMETRY)\b.*", re.DOTALL)
_NUMERIC = re.compile(r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|FLOAT|DOUBLE|DECIMAL.*")
# Spreadsheets run a cell that begins with one of these signs, unless it is a plain negative number.
_SIGN = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
_FORMULA = re.compile(rf"\A(?!-\d+(\.\d+)?\Z)(?=\s*{_SIGN}|[\t\r])")
# One that splits a CSV file at semicolons or tabs ignores its quotes, so there a cell can begin inside a text.
_FORMULA_IN_CSV = re.compile(rf'{_FORMULA.pattern}|(?<=[;\t\r\n])(?=(?:"|[^\S\t\r\n])*{_SIGN})')


class QueryResult:
    """A query's columns with duckdb's types, and its rows, which a cursor of the node gives page by page."""

    def __init__(self, connection: Connection, query: str) -> None:
        self._connection, self._query = connection, query
        self._cursor = ""
        self._is_open = False
        self.count = 0
        described = retry_while_busy(partial(run_sql, connection, f"DESCRIBE {query}"))[1:]
        self._page = retry_while_busy(self._first_page)
        names = [name.decode() for name in self._page[0]]
        self.columns = dict(zip(names, (row[1].decode() for row in described), strict=True))
        if len(self.columns) < len(names):
            self._close_and_raise("two columns of the result have the same name: rename one with AS")
        for name, kind in self.columns.items():
            if _NOT_SCALAR.fullmatch(kind):
                self._close_and_raise(f"column {quote_value(name)} has the type {kind}: cast it to text in the query")

    def _close_and_raise(self, why: str) -> None:
        self.close()
        raise FileError(why)

    def _first_page(self) -> list[Any]:
        self._cursor = f"export_{secrets.token_hex(8)}"
        run_sql(self._connection, f"DECLARE {self._cursor} CURSOR FOR {self._query}")
        return self._next_page()

    def _next_page(self) -> list[Any]:
        """Fetches the column names and the next rows. The node closes the cursor after a page without rows."""
        self._is_open = True
        while True:
            try:
                page: list[Any] = run_sql(self._connection, f"FETCH {PAGE_ROWS} FROM {self._cursor}")
            except Busy as error:
                if "page is not ready" not in str(error):  # after any other error, rows may have been lost
                    raise
            else:
                self._is_open = len(page) > 1
                return page

    def rows(self) -> Iterator[Values]:
        words = [(b"false", b"true") if kind == "BOOLEAN" else None for kind in self.columns.values()]
        while len(self._page) > 1:
            self.count += len(self._page) - 1
            for row in self._page[1:]:
                yield [
                    (word[value] if word else b"%d" % value) if type(value) is int else value
                    for word, value in zip(words, row, strict=True)
                ]
            self._page = self._next_page() if self._is_open else []

    def close(self) -> None:
        """Frees the node's cursor if the export ends early. It waits for no reply, as an earlier one may be unread."""
        if self._is_open:
            with suppress(OSError):
                self._connection.replies(command(b"SQL", f"CLOSE {self._cursor}".encode()), 0)


def _decode_text(name: str, value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise FileError(f"column {quote_value(name)} holds bytes that are not text: select hex() of it") from None


def write_csv(file: IO[bytes], columns: dict[str, str], result: Iterator[Values], separator: str, raw: bool) -> int:
    """Writes the rows as CSV. Returns the number of cells that got an apostrophe, so that spreadsheets do not run
    them."""
    guarded, formula = 0, _FORMULA if separator == "\t" else _FORMULA_IN_CSV

    def escape_formula(text: str, is_number: bool = False) -> str:
        nonlocal guarded
        if raw or is_number:
            return text
        text, apostrophes = formula.subn("'", text)
        guarded += apostrophes > 0
        return text

    numbers = {name: bool(_NUMERIC.fullmatch(kind)) for name, kind in columns.items()}
    text = io.TextIOWrapper(file, "utf-8", newline="")
    writer = csv.writer(text, delimiter=separator)
    writer.writerow(map(escape_formula, columns))
    for row in result:
        values = zip(columns, row, strict=True)
        writer.writerow(
            [escape_formula(_decode_text(name, value), numbers[name]) if value else "" for name, value in values]
        )
    text.detach()
    return guarded


def write_json_lines(file: IO[bytes], columns: dict[str, str], result: Iterator[Values]) -> None:
    others = {"BOOLEAN": rows.BOOLEAN, "JSON": rows.NESTED}
    types = {n: rows.FLOAT if _NUMERIC.fullmatch(kind) else others.get(kind, rows.TEXT) for n, kind in columns.items()}
    for row in result:
        cells = {
            name: (rows.NULL, "null") if value is None else (kind, _decode_text(name, value))
            for (name, kind), value in zip(types.items(), row, strict=True)
        }
        file.write(row_to_json_document(cells).replace(b"\n", b" ").replace(b"\r", b" ") + b"\n")
