"""Checks all rows of a file before any is written, and gives each its key. World file: it uses a temporary database.

Invariant: memory does not grow with the file. Keys and bad rows are kept in SQLite, which spills to disk.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from nodedb_node.tabular.rows import FLOAT, NESTED, NULL, TEXT, BadRow, FileError, Row, Source, common_type, shown

COLUMNS_MAX = 10_000
ROW_BYTES_MAX = 15 << 20  # a command may have 16 MiB
KEY_BYTES_MAX = 65_000


class CheckedFile:
    """A source whose bad rows and column types are known. Without a key column, rows are numbered from 1."""

    def __init__(self, source: Source, key_column: str | None) -> None:
        self._source, self._key_column = source, key_column
        self._types: dict[str, str] = {}
        self._db = sqlite3.connect("")
        self._db.execute("CREATE TABLE rows (line INTEGER PRIMARY KEY, key TEXT, why TEXT)")
        self._db.executemany("INSERT INTO rows VALUES (?, ?, ?)", self._judged())
        self._db.execute(
            "UPDATE rows SET why = ? || first FROM (SELECT key AS repeated, min(line) AS first"
            " FROM rows WHERE key NOT NULL GROUP BY key HAVING count(*) > 1)"
            " WHERE key = repeated AND line > first",
            [f"it has the same key as {source.unit} "],
        )
        self.good, self.bad = self._db.execute("SELECT count(*) - count(why), count(why) FROM rows").fetchone()
        self.columns = {name: TEXT if kind == NULL else kind for name, kind in (self._types | source.columns).items()}
        self.columns = {name: self.columns[name] for name in (*source.columns, *self._types)}
        if key_column and self.columns and key_column.lower() not in map(str.lower, self.columns):
            names = ", ".join(map(shown, list(self.columns)[:20]))
            raise FileError(f"--key: there is no column {shown(key_column)}; the columns are {names}")

    def close(self) -> None:
        self._db.close()

    def _judged(self) -> Iterator[tuple[int, str | None, str | None]]:
        for row in self._source.rows():
            why = row.why if isinstance(row, BadRow) else self._fault(row)
            if isinstance(row, BadRow) or why:
                yield row.line, None, why
                continue
            for name, (kind, _) in row.cells.items():
                if (known := self._types.get(name)) != kind:
                    self._types[name] = common_type(known or NULL, kind)
            if len(self._types) > COLUMNS_MAX:
                raise FileError(f"its rows have more than {COLUMNS_MAX} different columns")
            yield row.line, self._key(row) or None, None

    def _key(self, row: Row) -> str:
        """The column's name may be in another case."""
        if self._key_column is None:
            return ""
        cell = row.cells.get(self._key_column)
        if cell is None:
            cell = next((row.cells[name] for name in row.cells if name.lower() == self._key_column.lower()), None)
        if cell is None or cell[0] in (NULL, NESTED):
            return ""
        return cell[1].removesuffix(".0") if cell[0] == FLOAT else cell[1].strip()  # data frames turn 7 into 7.0

    def _fault(self, row: Row) -> str:
        sizes = [len(text.encode()) for kind, text in row.cells.values() if kind != NULL]
        if not sizes:
            return "it has no values"
        if sum(sizes) > ROW_BYTES_MAX:
            return f"it is larger than {ROW_BYTES_MAX >> 20} MiB"
        if self._key_column is None or 0 < len(self._key(row).encode()) <= KEY_BYTES_MAX:
            return ""
        return f"its key, column {shown(self._key_column)}, is missing, nested or longer than {KEY_BYTES_MAX} bytes"

    def bad_rows(self) -> Iterator[BadRow]:
        return map(BadRow._make, self._db.execute("SELECT line, why FROM rows WHERE why NOT NULL ORDER BY line"))

    def keyed_rows(self) -> Iterator[tuple[str, Row]]:
        """The good rows, with their keys. Bad rows count too, so that mending one does not renumber the others."""
        bad = self.bad_rows()
        next_bad = next(bad, None)
        for number, row in enumerate(self._source.rows(), 1):
            if next_bad and next_bad.line == row.line:
                next_bad = next(bad, None)
            elif isinstance(row, Row):
                yield self._key(row) or str(number), row
