"""Checks all rows of a file before any is written, and gives each its key. Does I/O: it uses a temporary database.

Invariant: memory does not grow with the file. Keys and bad rows are kept in SQLite, which spills to disk.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from decimal import Decimal
from itertools import chain, islice

from nodedb_node.tabular.rows import FLOAT, NESTED, BadRow, FileError, Row, RowSource, quote_value

ROW_BYTES_MAX = 15 << 20  # a command may have 16 MiB
KEY_BYTES_MAX = 65_000
CHARACTER_BYTES_MAX = 4
INSERT_ROWS = 250  # rows per INSERT; batching is much faster than single rows
_WHOLE = re.compile(r"-?\d+\.0|-?\d+(\.\d+)?[eE]\+?[01]?\d")


class CheckedFile:
    """A source whose bad rows and column types are known. Without a key column, rows are numbered from 1."""

    def __init__(self, source: RowSource, key_column: str | None) -> None:
        self._source, self._key_column = source, key_column
        self._count = 0
        self._db = sqlite3.connect("")
        self._db.execute("CREATE TABLE bad (line INTEGER PRIMARY KEY, why TEXT)")
        self._db.execute("CREATE TABLE keys (line INTEGER PRIMARY KEY, key TEXT)")
        words = chain.from_iterable(self._check_rows_and_yield_keys())
        while some := list(islice(words, 2 * INSERT_ROWS)):
            self._db.execute(f"INSERT INTO keys VALUES {','.join(['(?, ?)'] * (len(some) // 2))}", some)
        self._db.execute(
            "INSERT INTO bad SELECT line, ? || first FROM keys JOIN (SELECT key AS repeated, min(line) AS first"
            " FROM keys GROUP BY key HAVING count(*) > 1) ON key = repeated AND line > first",
            [f"it has the same key as {source.unit} "],
        )
        (self.bad,) = self._db.execute("SELECT count(*) FROM bad").fetchone()
        self.good, self.columns = self._count - self.bad, dict(source.columns)
        if key_column and self.columns and key_column.lower() not in map(str.lower, self.columns):
            names = ", ".join(map(quote_value, list(self.columns)[:20]))
            raise FileError(f"--key: there is no column {quote_value(key_column)}; the columns are {names}")

    def close(self) -> None:
        self._db.close()

    def _check_rows_and_yield_keys(self) -> Iterator[tuple[int, str]]:
        """Records the bad rows, and yields the lines and keys of the others if a column has the keys."""
        column = self._key_column
        for row in self._source.rows():
            self._count += 1
            if isinstance(row, BadRow):
                why = row.why
            elif not (why := _describe_row_problem(row)) and column is not None:
                if 0 < len((key := _row_key(row, column)).encode()) <= KEY_BYTES_MAX:
                    yield row.line, key
                    continue
                why = f"its key, column {quote_value(column)}, is missing, nested or longer than {KEY_BYTES_MAX} bytes"
            if why:
                self._db.execute("INSERT INTO bad VALUES (?, ?)", (row.line, why))

    def bad_rows(self) -> Iterator[BadRow]:
        return map(BadRow._make, self._db.execute("SELECT line, why FROM bad ORDER BY line"))

    def keyed_rows(self) -> Iterator[tuple[str, Row]]:
        """The good rows, with their keys. Bad rows count too, so that mending one does not renumber the others."""
        bad = self.bad_rows()
        next_bad = next(bad, None)
        for number, row in enumerate(self._source.rows(), 1):
            if next_bad and next_bad.line == row.line:
                next_bad = next(bad, None)
            elif isinstance(row, Row):
                yield str(number) if self._key_column is None else _row_key(row, self._key_column), row


def _describe_row_problem(row: Row) -> str:
    values = "".join(filter(None, row.texts))
    if not values and all(text is None for text in row.texts):
        return "it has no values"
    if len(values) * CHARACTER_BYTES_MAX > ROW_BYTES_MAX and len(values.encode()) > ROW_BYTES_MAX:
        return f"it is larger than {ROW_BYTES_MAX >> 20} MiB"
    return ""


def _row_key(row: Row, column: str) -> str:
    """Returns the row's key, or "" if it has none. The column's name may be in another case."""
    try:
        at = row.names.index(column)
    except ValueError:
        at = next((at for at, name in enumerate(row.names) if name.lower() == column.lower()), -1)
    if at < 0 or (text := row.texts[at]) is None or row.kinds[at] == NESTED:
        return ""
    if row.kinds[at] == FLOAT and _WHOLE.fullmatch(text) and (number := Decimal(text)) == int(number):
        return str(int(number))  # data frames turn the id 7 into 7.0, and longer ones into 1.2345678901e+10
    return text.strip()
