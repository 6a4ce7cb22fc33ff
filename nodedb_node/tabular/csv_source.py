"""Splits CSV and TSV into cells, as people save them: it finds the separator and the meaning of quotes. Pure.

Invariant: where two separators, or both meanings of a quote, fit the file equally well, the user decides.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from nodedb_node.tabular.grid import ParseHints
from nodedb_node.tabular.header import SAMPLE_ROWS, Record, count_title_rows, looks_like_data
from nodedb_node.tabular.rows import FileError

SEPARATORS = ",;\t|"
OFTEN_UNQUOTED = "\t|"  # databases write such files without quoting
ONE_COLUMN = "\udfff"  # a separator that occurs in no decoded text
CELL_MAX = 16 << 20
_DECLARED = re.compile(r'"?sep=(.)"?\s*')  # Excel may declare the separator in the first line
_QUOTED = re.compile(r'(?<![^,;\t|\r\n]) *+"(?:[^"]|"")*+"(?![^,;\t|\r\n])')
_HIDDEN = str.maketrans(SEPARATORS, "_" * len(SEPARATORS))


class _SeparatorTrial(NamedTuple):
    """The first lines of a file, split at one separator."""

    separator: str
    line: int  # the header's line number
    header: list[str]
    titles: int
    fitting: int  # rows that have the header's number of cells
    misfits: int

    @property
    def fits_most_rows(self) -> bool:
        return self.fitting > self.misfits or not (self.titles or self.fitting or self.misfits)

    @property
    def has_leading_spaces(self) -> bool:
        return all(cell[0] == " " for cell in self.header[1:] if cell)


def _hide_quoted_separators(text: str) -> str:
    return _QUOTED.sub(lambda quoted: quoted[0].translate(_HIDDEN), text)


def _format_separator_flag(separator: str) -> str:
    return f"--separator {separator!r}"


class CsvFile:
    """The cells of a CSV or TSV file."""

    unit = "line"

    def __init__(self, lines: Callable[[], Iterable[str]], hints: ParseHints, named_tsv: bool = False) -> None:
        csv.field_size_limit(CELL_MAX)
        self._lines, self._hints = lines, hints
        self.notes: list[str] = []
        head = list(islice(lines(), SAMPLE_ROWS + hints.header))
        declared = _DECLARED.fullmatch(head[0]) if head else None
        self._first = 2 if declared else 1
        self._start = max(self._first, hints.header)
        self._head = "".join(head[self._start - 1 :])
        if hints.quotes is not False:
            self._head = _hide_quoted_separators(self._head)
        self._separator = hints.separator or (declared[1] if declared else self._detect_separator(named_tsv))
        self._spaced = self._has_space_after_separator()
        self.point_is_usual = self._separator in (",", ONE_COLUMN)
        parts = ["one column" if self._separator == ONE_COLUMN else f"separator {self._separator!r}"]
        parts += ["spaces after it are left out"] * self._spaced
        parts += ["quotes are text" if hints.quotes is False else "quotes enclose cells"]
        self.dialect = ", ".join(parts)
        if hints.quotes is None and self._separator != ONE_COLUMN and any('"' in line for line in lines()):
            self._reject_ambiguous_quotes()

    def records(self, first: int, with_empty: bool = False) -> Iterator[Record]:
        first = max(first, self._first)
        lines = islice(self._lines(), first - 1, None)
        return self._split_records(lines, first, self._separator, self._spaced, strict=True, with_empty=with_empty)

    def _split_records(
        self, lines: Iterable[str], first: int, separator: str, spaced: bool, strict: bool, with_empty: bool = False
    ) -> Iterator[Record]:
        quote = None if self._hints.quotes is False else '"'
        reader = csv.reader(lines, delimiter=separator, skipinitialspace=spaced, strict=strict, quotechar=quote)
        line = first
        try:
            for cells in reader:
                if with_empty or (cells and (cells[0].strip() or any(map(str.strip, cells)))):
                    yield line, cells
                line = first + reader.line_num
        except csv.Error as error:
            raise FileError(
                f"line {line}: a quote is not closed, or text follows a closing quote ({error}); "
                "if quotes are ordinary text in this file, add --quotes no"
            ) from None

    def _sample_records(self, separator: str) -> list[Record]:
        """The first rows. Separators inside quotes are hidden in them, and the last one may be cut off."""
        return list(
            self._split_records(io.StringIO(self._head, newline=""), self._start, separator, False, strict=False)
        )

    def _try_separator(self, separator: str) -> _SeparatorTrial:
        sample = self._sample_records(separator)
        if self._hints.columns or not sample:
            sample.insert(0, (0, list(self._hints.columns)))
        titles = 0 if self._hints.columns or self._hints.header else count_title_rows(sample)
        (line, header), body = sample[titles], sample[titles + 1 :]
        named = max((number for number, name in enumerate(header, 1) if name.strip()), default=0)
        fitting = sum(len(cells) >= named and not "".join(cells[len(header) :]).strip() for _, cells in body)
        return _SeparatorTrial(separator, line, header, titles, fitting, len(body) - fitting)

    def _detect_separator(self, named_tsv: bool) -> str:
        readings = [one for one in map(self._try_separator, SEPARATORS) if len(one.header) > 1]
        fitting = [one for one in readings if one.fits_most_rows]
        if named_tsv and "\t" in self._head and readings:
            return "\t"
        if not fitting:  # the rows that do not fit are reported later
            fitting = [one for one in readings if one.titles <= one.misfits + one.fitting]
            fitting = sorted(fitting, key=lambda one: (one.titles, -one.fitting, -len(one.header)))[:1]
        if not fitting:
            self.notes += ["the file was read as one column; see --separator"] * (len(self._hints.columns) != 1)
            return ONE_COLUMN
        fitting = [one for one in fitting if not (one.titles and looks_like_data(one.header))] or fitting[:1]
        best, *rivals = sorted(fitting, key=lambda one: (one.line, one.misfits > 0))
        if named_tsv and best.has_leading_spaces:
            raise FileError(
                f"it is called TSV but has no tabs: "
                f"add {_format_separator_flag(best.separator)} or {_format_separator_flag(chr(9))}"
            )
        for rival in rivals:
            both = f"both {best.separator!r} and {rival.separator!r} divide the lines into columns"
            is_tie = (best.line, best.misfits > 0) == (rival.line, rival.misfits > 0)
            if is_tie or (best.has_leading_spaces and not rival.misfits):  # a title such as "Prices, net" is no header
                raise FileError(
                    f"{both}: add {_format_separator_flag(best.separator)} or {_format_separator_flag(rival.separator)}"
                )
            self.notes.append(f"{both}; they were split at {best.separator!r}; see --separator")
        return best.separator

    def _has_space_after_separator(self) -> bool:
        """Whether a space follows every separator, in the header and in the rows, except before a quote."""
        if self._hints.columns or self._separator == " ":
            return False
        reading = self._try_separator(self._separator)
        lines = io.StringIO(self._head, newline="").readlines()[max(0, reading.line - self._start) :]
        separator = re.escape(self._separator)
        unspaced = re.search(rf'{separator}[^ "\r\n{separator}]', "".join(lines))
        return any(reading.header[1:]) and reading.has_leading_spaces and not unspaced

    def _reject_ambiguous_quotes(self) -> None:
        """Raises FileError if quotes may be ordinary text, and would then wrongly join several rows into one cell."""
        raw: list[str] = []

        def record_raw_lines() -> Iterator[str]:
            for line in islice(self._lines(), self._start - 1, None):
                raw.append(line)
                yield line

        removed = 0
        for line, cells in self._split_records(
            record_raw_lines(), self._start, self._separator, self._spaced, strict=True
        ):
            if len(raw) > 1 and (joined := self._count_joined_rows(raw, cells)):
                raise FileError(
                    f"line {line}: a quote joins {joined} lines that each look like a row: "
                    "add --quotes no if quotes are ordinary text, or --quotes yes if they enclose cells"
                )
            if not removed and "".join(raw).count('"') > "".join(cells).count('"'):
                removed = line
            raw.clear()
        if removed and self._separator in OFTEN_UNQUOTED:
            self.notes.append(f"quotes around cells were removed, first in line {removed}; --quotes no keeps them")

    def _count_joined_rows(self, lines: list[str], cells: list[str]) -> int:
        """Returns the number of a record's lines if each could be a row of its own, and otherwise 0."""
        lines = [line for line in lines if line.strip()]
        if len(lines) < 2 or not any(self._separator in cell for cell in cells):
            return 0
        widths = {line.count(self._separator) + 1 for line in lines}
        if self._separator in OFTEN_UNQUOTED and len(widths) == 1:
            return len(lines)
        quoted_widths = {_hide_quoted_separators(line).count(self._separator) + 1 for line in lines}
        return len(lines) if {len(cells)} in (widths, quoted_widths) else 0
