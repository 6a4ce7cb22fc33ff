"""Infers a column's type and spelling (its number or date format) from all of its values. Pure.

Invariant: a column has a type only if every value fits it. Where two spellings fit and give different values, the user
decides.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from datetime import date, timedelta
from itertools import filterfalse

from nodedb_node.tabular.rows import BOOLEAN, FLOAT, TEXT, FileError, quote_value
from nodedb_node.tabular.spellings import (
    COMMA,
    POINT,
    SPELLINGS,
    STANDARD,
    ValueFormat,
    exceeds_double_precision,
    is_number,
)

EVIDENCE = 2  # after this many values of one type, a value of another type is suspect
SAMPLES = 50  # distinct values kept to detect a text column that is mostly of another type
_NUMBER_LIKE = re.compile(r"[+-]?\d+([.,]\d+)?")  # such as 007, or more digits than a double has
_VERSION = re.compile(r"[0-9]+\.([0-9]+)")
_SERIAL_DATE = re.compile(r"(3[6-9]|4[0-7])[0-9]{3}(\.[0-9]+)?")  # the days of 1998 to 2031
SERIAL_ZERO = date(1899, 12, 30)

Found = tuple[int, str]  # a line and its value


class ColumnTypeInferrer:
    """Infers one column's type by tracking the number and date formats that fit all values so far."""

    def __init__(self, name: str, as_text: bool) -> None:
        self.name, self.values = name, 0
        self._as_text = as_text
        self._fitting = [] if as_text else SPELLINGS
        self._tried: list[re.Pattern[str]] = []  # the STANDARD patterns that a tested value has matched
        self._samples: dict[str, int] = {}  # sample values, each with its first line
        self._changes: dict[ValueFormat, Found] = {}  # the first value that each spelling writes differently
        self._differences: dict[tuple[str, str], Found] = {}  # the first value on which two options disagree
        self._comma: Found | None = None  # the first value that contains a comma
        self._padded = False

    def add(self, lines: Sequence[int], texts: Sequence[str]) -> None:
        """Adds the column's cells from a batch of rows. Empty cells count as missing values."""
        self.values += len(texts) - texts.count("")
        if len(self._samples) < SAMPLES and not self._as_text:
            for text in dict.fromkeys(texts):
                if len(self._samples) < SAMPLES and text.strip() and text not in self._samples:
                    self._samples[text] = lines[texts.index(text)]
        if not self._fitting:
            return
        left = list(filter(None, texts))
        for pattern in self._tried:
            left = list(filterfalse(pattern.fullmatch, left))
        first_lines = dict(zip(reversed(texts), reversed(lines), strict=True)) if left else {}
        for text in dict.fromkeys(left):
            if not self._fitting:
                break
            self._narrow_spellings(first_lines[text], text)

    def _narrow_spellings(self, line: int, cell: str) -> None:
        text = cell.strip()
        self._padded = self._padded or text != cell
        standard = next((pattern for pattern in STANDARD if pattern.fullmatch(text)), None)
        if not text or standard in self._tried:
            return
        self._tried += [standard] if standard else []
        results = [(one, value) for one in self._fitting if (value := one.convert(text)) is not None]
        if len(results) < len(self._fitting):
            self._samples.setdefault(cell, line)
        self._fitting = [one for one, _ in results]
        for one, value in results:
            if value != text:
                self._changes.setdefault(one, (line, text))
            if value != results[0][1]:
                self._differences.setdefault((results[0][0].option, one.option), (line, text))
        if self._comma is None and "," in text:
            self._comma = line, text

    def conflicts_with_type(self, text: str) -> bool:
        """Whether this value alone would make a column of numbers or dates a column of text."""
        settled = self.values >= EVIDENCE and self._samples and self._fitting and not _NUMBER_LIKE.fullmatch(text)
        return (
            bool(settled)
            and all(one.convert(text) is None for one in self._fitting)
            and not exceeds_double_precision(text)
        )

    def choose_spelling(self, options: Collection[str], point_is_usual: bool) -> ValueFormat | None:
        """Returns the column's format, or None for text. `options` are the user's decisions, such as "--dates dmy"."""
        if not self._samples or not self._fitting:
            return None
        first = self._fitting[0]
        if not first.option:
            return first
        if chosen := next((one for one in self._fitting if one.option in options), None):
            return chosen
        if point_is_usual and first.option == POINT and self._comma is None:
            return first
        if first.option == COMMA and (point_is_usual or self._comma is None):
            raise self._ambiguity_error(
                *self._changes[first], COMMA
            )  # 1,2 may be a list, and 192.168.100.200 an address
        for other in self._fitting[1:]:
            if found := self._differences.get((first.option, other.option)):
                raise self._ambiguity_error(*found, f"{first.option} or {other.option}")
        return first

    def needs_no_conversion(self, spelling: ValueFormat) -> bool:
        """Whether all cells are stored as they are written."""
        return not self._padded and spelling not in self._changes

    def conversion_note(self, spelling: ValueFormat | None, unit: str) -> str:
        """What the user should know about the column's values; empty if they were read in the obvious way."""
        name = quote_value(self.name)
        if spelling is None:
            odd = self._first_value_of_wrong_type()
            if odd is None or is_number(odd[1]):
                odd = self._first_long_number() or odd
            if odd is None:
                return ""
            advice = "" if _NUMBER_LIKE.fullmatch(odd[1]) else "; see --null"
            advice = ", whose digits a double would change" if exceeds_double_precision(odd[1]) else advice
            return f"column {name} is text, because {unit} {odd[0]} has {quote_value(odd[1])}{advice}"
        if all(map(_SERIAL_DATE.fullmatch, self._samples)):
            first = next(iter(self._samples))
            day = SERIAL_ZERO + timedelta(int(first[:5]))
            return f"column {name} was read as numbers; if a spreadsheet wrote {first} for {day}, format it as dates"
        if spelling.type == FLOAT and spelling not in self._changes and (version := self._find_version_number()):
            return (
                f"column {name} was read as numbers, "
                f"so {quote_value(version)} equals {float(version)}; see --text {name}"
            )
        if spelling not in self._changes or spelling.type == BOOLEAN:
            return ""
        text = self._changes[spelling][1]
        how = f", with {spelling.note}" if spelling.note else ""
        return f"in column {name}, {quote_value(text)} was read as {spelling.convert(text)}{how}; see --text {name}"

    def _find_version_number(self) -> str:
        """A value whose last zero may matter, because others have fewer decimals: 3.10 beside 3.9."""
        found = [one for one in map(_VERSION.fullmatch, self._samples) if one]
        fewest = min((len(one[1]) for one in found), default=0)
        return next((one[0] for one in found if len(one[1]) > fewest and one[1].endswith("0")), "")

    def _first_value_of_wrong_type(self) -> Found | None:
        """The first value that keeps the column from the type that at least half of its values have."""
        samples = [(line, text.strip()) for text, line in self._samples.items()]
        misfits = min(([found for found in samples if one.convert(found[1]) is None] for one in SPELLINGS), key=len)
        return min(misfits) if misfits and 2 * len(misfits) <= len(samples) else None

    def _first_long_number(self) -> Found | None:
        """The first number with too many digits, if at least half of the values are numbers."""
        numbers = [(line, text.strip()) for text, line in self._samples.items() if is_number(text.strip())]
        long = [found for found in numbers if exceeds_double_precision(found[1])]
        return min(long) if long and 2 * len(numbers) >= len(self._samples) else None

    def _ambiguity_error(self, line: int, text: str, choices: str) -> FileError:
        name = quote_value(self.name)
        return FileError(
            f"line {line}: {quote_value(text)} in column {name} is ambiguous: "
            f"add {choices}, or keep the column as {TEXT} with --text {name}"
        )
