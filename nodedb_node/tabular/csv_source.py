"""Reads CSV and TSV as people save them: it finds the separator, the header and each column's type. Pure.

Invariant: every line becomes part of a row, is reported as a bad row or as a title, or holds no value.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from nodedb_node.tabular.inference import Column
from nodedb_node.tabular.rows import TEXT, BadRow, FileError, Row, shown
from nodedb_node.tabular.spellings import SPELLINGS

SEPARATORS = ",;\t|"
SAMPLE_LINES = 100
CELL_MAX = 16 << 20
_DECLARED = re.compile(r'"?sep=(.)"?\s*')  # Excel's first line
_TOTAL = re.compile(r"(grand )?totals?:?|sum(me)?:?|gesamt:?", re.IGNORECASE)

Record = tuple[int, list[str]]  # the first line of a row, and its cells


@dataclass(frozen=True, slots=True)
class Hints:
    """What the user has said about a file."""

    separator: str = ""
    header: int = 0  # its line
    columns: tuple[str, ...] = ()  # of a file without a header
    text: tuple[str, ...] = ()  # columns that keep their spelling
    nulls: tuple[str, ...] = ()  # values that mean "no value"
    options: tuple[str, ...] = ()  # such as "--dates dmy"


def _records(lines: Iterable[str], separator: str, spaced: bool = False) -> Iterator[Record]:
    """The rows that have a value."""
    csv.field_size_limit(CELL_MAX)
    reader, line = csv.reader(lines, delimiter=separator, skipinitialspace=spaced, strict=True), 1
    try:
        for cells in reader:
            if any(map(str.strip, cells)):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise FileError(f"line {line}: a quote is not closed, or text follows a closing quote ({error})") from None


def _sample(lines: list[str], separator: str) -> list[Record]:
    found: list[Record] = []
    with suppress(FileError):  # the sample may end inside a quote, and the separator may be the wrong one
        found.extend(_records(lines, separator, spaced=separator != " "))
    return found


def _usual_width(sample: list[Record]) -> tuple[int, int]:
    """How many rows have the most frequent number of cells above one, and that number."""
    widths = Counter(len(cells) for _, cells in sample if len(cells) > 1)
    return max(((count, width) for width, count in widths.items()), default=(0, 1))


def _is_title(cells: list[str], width: int) -> bool:
    """Spreadsheets pad a title with empty cells. A header may lack only a few names."""
    filled = sum(1 for cell in cells if cell.strip())
    return filled < width and filled <= 2 and (len(cells) < width or (2 * filled <= width and bool(cells[0].strip())))


class CsvSource:
    """A CSV file; creating it reads the file once."""

    unit = "line"

    def __init__(self, lines: Callable[[], Iterable[str]], hints: Hints) -> None:
        self._lines, self._hints = lines, hints
        self.notes: list[str] = []
        head = list(islice(lines(), SAMPLE_LINES + hints.header))
        declared = _DECLARED.fullmatch(head[0]) if head else None
        head[:1] = ["\n"] if declared else head[:1]
        self._separator = hints.separator or (declared[1] if declared else "")
        self._separator = self._separator or max(SEPARATORS, key=lambda one: _usual_width(_sample(head, one)))
        self._header, names = (int(bool(declared)), list(hints.columns)) if hints.columns else self._find_header(head)
        self._spaced = not hints.columns and self._separator + " " in head[self._header - 1]
        self._required = max((number for number, name in enumerate(names, 1) if name), default=0)
        self._named = [bool(name) for name in names]
        self._names = [name or f"column{number}" for number, name in enumerate(names, 1)]
        if twice := [name for name, count in Counter(self._names).items() if count > 1]:
            raise FileError(f"two columns are called {shown(twice[0])}: rename one")
        if unknown := {name.lower() for name in hints.text} - {name.lower() for name in self._names}:
            raise FileError(f"--text: there is no column {shown(min(unknown))}")
        self._foreign: dict[int, str] = {}  # by line: why the first or last row is no data
        self._infer()

    def _find_header(self, head: list[str]) -> tuple[int, list[str]]:
        sample, wanted = _sample(head, self._separator), self._hints.header
        _, width = _usual_width(sample)
        for line, cells in sample:
            names = [cell.strip() for cell in cells]
            if line < wanted or (not wanted and _is_title(cells, width)):
                self.notes.append(f"line {line} is above the header and was left out: {shown(head[line - 1].strip())}")
                continue
            if not wanted and any(name and one.convert(name) for name in names for one in SPELLINGS):
                raise FileError(
                    f"line {line} looks like data, not like a header: name the columns with --columns A,B,C, "
                    "or give the header's line with --header"
                )
            return line, names
        raise FileError("it has no header: the file is empty, or its first lines are not CSV")

    def _body(self) -> Iterator[Record | BadRow]:
        """Rows below the header, in which cells without a value are empty."""
        lines = (line if number > self._header else "\n" for number, line in enumerate(self._lines(), 1))
        width, nulls = len(self._names), {"", *self._hints.nulls}
        for line, cells in _records(lines, self._separator, self._spaced):
            if len(cells) < self._required or any(map(str.strip, cells[width:])):
                yield BadRow(line, f"the number of its cells is {len(cells)}, not {self._required}")
            else:
                yield line, ["" if cell.strip() in nulls else cell for cell in cells[:width]]

    def _infer(self) -> None:
        """The first and the last row are judged by the others, because they may hold units or totals."""
        as_text = {name.lower() for name in self._hints.text}
        columns = [Column(name, name.lower() in as_text) for name in self._names]
        edges: list[Record] = []
        for record in self._body():
            if not isinstance(record, BadRow):
                if len(edges) == 2:
                    _add(columns, edges.pop())
                edges.append(record)
        for record in edges:
            if why := _foreign(columns, record[1], is_last=record is edges[-1]):
                self._foreign[record[0]] = why
            else:
                _add(columns, record)
        self._spellings = [column.spelling(self._hints.options, self._separator == ",") for column in columns]
        self.columns: dict[str, str] = {}
        for column, spelling, named in zip(columns, self._spellings, self._named, strict=True):
            if named or column.values:
                self.columns[column.name] = spelling.type if spelling else TEXT
            if spelling and spelling.note:
                self.notes.append(f"column {shown(column.name)} was read with {spelling.note}")
            elif column.note:
                self.notes.append(f"column {shown(column.name)} is text, because {column.note}")

    def rows(self) -> Iterator[Row | BadRow]:
        for record in self._body():
            if isinstance(record, BadRow):
                yield record
            elif record[0] in self._foreign:
                yield BadRow(record[0], self._foreign[record[0]])
            else:
                cells = {
                    name: (spelling.type, spelling.convert(text.strip()) or text) if spelling else (TEXT, text)
                    for name, spelling, text in zip(self._names, self._spellings, record[1], strict=False)
                    if text
                }
                yield Row(record[0], cells)


def _add(columns: list[Column], record: Record) -> None:
    for column, text in zip(columns, record[1], strict=False):
        if text:
            column.add(record[0], text.strip())


def _foreign(columns: list[Column], cells: list[str], is_last: bool) -> str:
    """Why a row at the top or bottom does not belong to the data; empty if it does."""
    filled = [(column, text.strip()) for column, text in zip(columns, cells, strict=False) if text]
    if is_last and filled and len(filled) < len(columns) and _TOTAL.fullmatch(filled[0][1]):
        return "it looks like a row of totals"
    for column, text in filled:
        if column.contradicts(text):
            name = shown(column.name)
            return f"{shown(text)} does not fit the other values of column {name}; see --null and --text {name}"
    return ""
