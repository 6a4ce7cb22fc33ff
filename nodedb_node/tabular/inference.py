"""Finds the spelling of a CSV column from all of its values. Pure.

Invariant: a column has a type only if every value fits it. Where two spellings fit and give different values, the user
decides.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from nodedb_node.tabular.rows import TEXT, FileError, shown
from nodedb_node.tabular.spellings import COMMA, POINT, SPELLINGS, Spelling

EVIDENCE = 2  # values of one type, after which a value of another type is worth a remark
_IDENTIFIER = re.compile(r"[+-]?\d+")


class Column:
    """The spellings that fit all values so far."""

    def __init__(self, name: str, as_text: bool) -> None:
        self.name, self.values, self.note = name, 0, ""
        self._fitting = [] if as_text else SPELLINGS
        self._differences: dict[tuple[str, str], tuple[int, str]] = {}  # by two options: the first line and value
        self._comma: tuple[int, str] | None = None  # the first value that has one

    def add(self, line: int, text: str) -> None:
        self.values += 1
        if not self._fitting:
            return
        results = [(one, value) for one in self._fitting if (value := one.convert(text)) is not None]
        if not results and self.values > EVIDENCE and not _IDENTIFIER.fullmatch(text):
            self.note = f"line {line} has {shown(text)}"
        if len(results) < len(self._fitting):
            self._fitting = [one for one, _ in results]
        for other, value in results[1:]:
            if value != results[0][1]:
                self._differences.setdefault((results[0][0].option, other.option), (line, text))
        if self._comma is None and "," in text:
            self._comma = line, text

    def contradicts(self, text: str) -> bool:
        """Whether this value alone would make a column of numbers or dates a column of text."""
        settled = self.values >= EVIDENCE and bool(self._fitting) and not _IDENTIFIER.fullmatch(text)
        return settled and all(one.convert(text) is None for one in self._fitting)

    def spelling(self, options: Collection[str], comma_separated: bool) -> Spelling | None:
        """Returns None for text. `options` are the user's decisions, such as "--dates dmy"."""
        if not self.values or not self._fitting:
            return None
        if chosen := next((one for one in self._fitting if one.option in options), None):
            return chosen
        first = self._fitting[0]
        if comma_separated and first.option == POINT and self._comma is None:
            return first
        if comma_separated and first.option == COMMA and self._comma:  # "1,2" may be a list
            raise self._ambiguous(*self._comma, COMMA)
        for other in self._fitting[1:]:
            if found := self._differences.get((first.option, other.option)):
                raise self._ambiguous(*found, f"{first.option} or {other.option}")
        return first

    def _ambiguous(self, line: int, text: str, choices: str) -> FileError:
        name = shown(self.name)
        return FileError(
            f"line {line}: {shown(text)} in column {name} is ambiguous: "
            f"add {choices}, or keep the column as {TEXT} with --text {name}"
        )
