"""Turns the cells of a CSV file or a sheet into rows: it finds the header and each column's type. Pure.

Invariant: every record becomes a row, or is reported as a bad row or as a title.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import islice
from typing import Protocol, cast

from nodedb_node.tabular.header import SAMPLE_ROWS, Record, find_header, further_header_rows, join_header_rows
from nodedb_node.tabular.inference import ColumnTypeInferrer
from nodedb_node.tabular.rows import FLOAT, INTEGER, TEXT, BadRow, FileError, Row, quote_value
from nodedb_node.tabular.spellings import Convert, ValueFormat

BATCH_ROWS = 1000  # rows per batch during type inference
BATCH_CHARACTERS = 4 << 20
REMEMBERED = 4096  # the size of each column's conversion cache
ALL_ROWS = "--all-rows imports it"
_TOTAL = re.compile(
    r"((grand |sub)?totals?|sum(me|a)?|gesamt(summe|betrag|ergebnis)?|tota(le|al)|итого|合计|合計)(?![a-z]):?",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class ParseHints:
    """The user's options for parsing a file."""

    separator: str = ""
    header: int = 0  # the header's line number; 0 detects it
    columns: tuple[str, ...] = ()  # the column names of a file without a header
    text: tuple[str, ...] = ()  # columns that are imported as text, unconverted
    nulls: tuple[str, ...] = ()  # values that mean "no value"
    options: tuple[str, ...] = ()  # such as "--dates dmy"
    quotes: bool | None = None  # whether double quotes enclose cells
    all_rows: bool = False  # no row is taken for units, totals or a repeated header
    stored_results: bool = False  # accept the stored results of formulas, even possible placeholders
    rows_in: str | None = None  # the path of the array within a JSON object
    binary: str = ""  # how Parquet's binary values are spelled; by default they must be UTF-8


class Grid(Protocol):
    """Rows of text cells that can be read several times."""

    dialect: str
    notes: list[str]
    unit: str
    point_is_usual: bool  # 1.234 is a fraction unless the column shows otherwise

    def records(self, first: int, with_empty: bool = False) -> Iterator[Record]:
        """The rows that have a value, from this line on; `with_empty` adds the others. A blank line has no cells."""


class GridSource:
    """The rows of a grid; creating it reads the grid once."""

    def __init__(self, grid: Grid, hints: ParseHints) -> None:
        self._grid, self._hints = grid, hints
        self.unit, self.notes = grid.unit, list(grid.notes)
        self._header: Record = (0, []) if hints.columns else self._find_header()
        self.dialect = f"{grid.dialect}, {'no header' if hints.columns else f'header in {self.unit} {self._header[0]}'}"
        further = [] if hints.columns or hints.all_rows else self._find_further_header_rows()
        self._header_end = further[-1][0] if further else 0
        cells = join_header_rows([self._header, *further]) if further else self._header[1]
        names = list(hints.columns) or [re.sub(r"\s*[\r\n]\s*", " ", cell.strip()) for cell in cells]
        self._required = max((number for number, name in enumerate(names, 1) if name), default=0)
        self._named = [bool(name) for name in names]
        self._names = [name or f"column{number}" for number, name in enumerate(names, 1)]
        if twice := [name for name, count in Counter(self._names).items() if count > 1]:
            raise FileError(f"two columns are called {quote_value(twice[0])}: rename one, or see --header")
        if unknown := {name.lower() for name in hints.text} - {name.lower() for name in self._names}:
            raise FileError(f"--text: there is no column {quote_value(min(unknown))}")
        self._foreign: dict[int, str] = {}  # by line: why the first or last row is no data
        self._has_subtotal = False
        self.columns: dict[str, str] = {}
        self._kinds: list[str] = []
        self._conversions: list[tuple[int, Convert]] = []  # (column index, converter) for columns that need one
        self._infer_column_types()

    def _find_header(self) -> Record:
        wanted = self._hints.header
        sample = list(islice(self._grid.records(wanted), 1 if wanted else SAMPLE_ROWS))
        if not sample:
            raise FileError(f"it has no header: {f'it ends before {self.unit} {wanted}' if wanted else 'it is empty'}")
        at = 0 if wanted else find_header(sample, self.unit)
        for line, cells in sample[:at]:
            title = quote_value(" ".join(filter(None, map(str.strip, cells))))
            self.notes.append(f"{self.unit} {line} is above the header and was left out: {title}; see --header")
        return sample[at]

    def _find_further_header_rows(self) -> Sequence[Record]:
        sample = islice(self._grid.records(self._header[0]), SAMPLE_ROWS)
        return further_header_rows(list(sample), self._hints.nulls)

    def _rows_below_header(self) -> Iterator[Record | BadRow]:
        """Rows below the header, with one cell for each column."""
        first, header = self._header
        width, nulls = len(self._names), set(self._hints.nulls)
        repeated = header if width > 1 and not self._hints.all_rows else None
        records = islice(self._grid.records(first, with_empty=width == 1), bool(header), None)
        for record in self._skip_blank_rows(records) if width == 1 else records:
            line, cells = record
            if line <= self._header_end:
                yield BadRow(line, f"it looks like a further row of a pivot table's header; {ALL_ROWS}")
                continue
            if len(cells) != width:
                if len(cells) < self._required or any(map(str.strip, cells[width:])):
                    yield BadRow(line, f"the number of its cells is {len(cells)}, not {self._required}")
                    continue
                cells[:] = (cells + [""] * width)[:width]
            # Files that were joined repeat their byte order mark too, which hides the quotes behind it.
            if cells == repeated or (cells[0][:1] == "\ufeff" and [cells[0][1:].strip('"'), *cells[1:]] == repeated):
                yield BadRow(line, f"it repeats the header; {ALL_ROWS}")
            else:
                yield (line, ["" if cell.strip() in nulls else cell for cell in cells]) if nulls else record

    def _skip_blank_rows(self, records: Iterator[Record]) -> Iterator[Record]:
        """In a file with one column, a blank line before the last row may be a row that has no value."""
        first = blanks = inner = 0
        for line, cells in records:
            if len(cells) == 1 or any(map(str.strip, cells)):
                inner = blanks
                yield line, cells
            else:
                first, blanks = first or line, blanks + 1
        note = f"blank {self.unit}s were left out, but may be missing values: {inner}, first {self.unit} {first}"
        if inner and note not in self.notes:
            self.notes.append(note)

    def _infer_column_types(self) -> None:
        """Infers each column's type. The first and the last row are judged by the others, because they may hold units
        or totals."""
        as_text = {name.lower() for name in self._hints.text}
        columns = [ColumnTypeInferrer(name, name.lower() in as_text) for name in self._names]
        records = (record for record in self._rows_below_header() if not isinstance(record, BadRow))
        edges, batch, size, count = list(islice(records, 1)), list[Record](), 0, 0
        for record in records:
            if len(batch) == BATCH_ROWS or size > BATCH_CHARACTERS:
                self._add_middle_rows(columns, batch)
                batch, size = [], 0
            batch.append(record)
            size, count = size + len("".join(record[1])), count + 1
        edges += batch[-1:]
        self._add_middle_rows(columns, batch[:-1])
        may_be_sums = False
        for line, cells in edges:
            is_last = count > 0 and line == edges[-1][0]
            if not self._hints.all_rows and (why := _non_data_reason(columns, cells, is_last)):
                self._foreign[line] = why
                continue
            may_be_sums = is_last and not self._hints.all_rows and _may_be_totals_row(columns, cells, count)
            _add_to_columns(columns, [(line, cells)])
        for at, column in enumerate(columns):
            self._finalize_column(at, column, column.choose_spelling(self._hints.options, self._grid.point_is_usual))
        if may_be_sums and self._last_row_has_sum(edges[-1][0]):
            self._foreign[edges[-1][0]] = f"it looks like a row of totals; {ALL_ROWS}"

    def _add_middle_rows(self, columns: list[ColumnTypeInferrer], records: Sequence[Record]) -> None:
        """Rows between the first and the last are always data, but subtotals among them are worth a note."""
        _add_to_columns(columns, records)
        if len(columns) > 1 and not self._hints.all_rows and not self._has_subtotal:
            for line in islice((line for line, cells in records if _TOTAL.fullmatch(cells[0])), 1):
                self._has_subtotal = True
                self.notes.append(f"{self.unit} {line} looks like a subtotal, but was read as data")

    def _finalize_column(self, at: int, column: ColumnTypeInferrer, spelling: ValueFormat | None) -> None:
        self._kinds.append(spelling.type if spelling else TEXT)
        if self._named[at] or column.values:
            self.columns[column.name] = self._kinds[at]
        if column.values and not self._named[at]:
            self.notes.append(f"column {at + 1} has no name and is called {column.name}; see --header")
        if note := column.conversion_note(spelling, self.unit):
            self.notes.append(note)
        if spelling and not column.needs_no_conversion(spelling):
            self._conversions.append((at, lru_cache(REMEMBERED)(partial(_convert_cell, spelling.convert))))

    def _last_row_has_sum(self, last: int) -> bool:
        """Whether a number in the last row is the sum of several others above it."""
        sums = {at: 0.0 for at, kind in enumerate(self._kinds) if kind in (INTEGER, FLOAT)}
        counts = Counter[int]()
        for row in self.rows() if sums else ():
            if isinstance(row, BadRow):
                continue
            numbers = {at: number for at in sums if (number := float(row.texts[at] or 0))}
            if row.line == last:
                return any(counts[at] > 1 and math.isclose(sums[at], number) for at, number in numbers.items())
            counts.update(numbers.keys())
            for at, number in numbers.items():
                sums[at] += number
        return False

    def rows(self) -> Iterator[Row | BadRow]:
        names, kinds, foreign = self._names, self._kinds, self._foreign
        for record in self._rows_below_header():
            if isinstance(record, BadRow):
                yield record
                continue
            line, cells = record
            if line in foreign:
                yield BadRow(line, foreign[line])
                continue
            texts = [cell or None for cell in cells] if "" in cells else cast("list[str | None]", cells)
            for at, convert in self._conversions:
                texts[at] = convert(cells[at])
            yield Row(line, names, kinds, texts)


def _convert_cell(convert: Convert, cell: str) -> str | None:
    text = cell.strip()
    return convert(text) if text else None


def _add_to_columns(columns: list[ColumnTypeInferrer], records: Sequence[Record]) -> None:
    if records:
        lines, rows = zip(*records, strict=True)
        for column, texts in zip(columns, zip(*rows, strict=True), strict=True):
            column.add(lines, texts)


def _non_data_reason(columns: list[ColumnTypeInferrer], cells: list[str], is_last: bool) -> str:
    """Why a row at the top or bottom does not belong to the data; empty if it does."""
    filled = [(column, text) for column, text in zip(columns, map(str.strip, cells), strict=True) if text]
    if is_last and filled and len(columns) > 1 and _TOTAL.fullmatch(filled[0][1]):
        return f"it looks like a row of totals; {ALL_ROWS}"
    for column, text in filled:
        if column.conflicts_with_type(text):
            name = quote_value(column.name)
            options = f"--null, --text {name}{'' if is_last else ', --header'} and --all-rows"
            return f"{quote_value(text)} does not fit the other values of column {name}; see {options}"
    return ""


def _may_be_totals_row(columns: list[ColumnTypeInferrer], cells: list[str], others: int) -> bool:
    """Whether the last row mentions a total, or lacks the first cell that all other rows have."""
    return (not cells[0] and columns[0].values == others) or any(map(_TOTAL.match, cells))
