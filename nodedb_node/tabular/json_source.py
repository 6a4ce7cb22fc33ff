"""Reads JSON Lines, with one object on each line, and JSON arrays of objects. Pure.

Invariant: values keep their JSON types. Only a number that neither a bigint nor a double can hold becomes a string, so
that it keeps its digits.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from nodedb_node.tabular.rows import (
    BOOLEAN,
    FLOAT,
    FLOAT_DIGITS,
    INTEGER,
    NESTED,
    NULL,
    TEXT,
    BadRow,
    FileError,
    Row,
    common_column_type,
    fits_double,
    quote_value,
    without_empty_rows,
)
from nodedb_node.tabular.spellings import SPELLINGS, STANDARD

COLUMNS_MAX = 10_000
ELEMENT_MAX = 16 << 20  # the most characters in an element; a command cannot be larger
_TYPES = {bool: BOOLEAN, int: INTEGER, float: FLOAT, type(None): NULL, list: NESTED, dict: NESTED}
_ISO_TIMES = [one for one in SPELLINGS if one.convert("2000-01-31") or one.convert("2000-01-31T00:00Z")]
_LONG = "numbers with too many digits for a bigint or a double were read as strings"
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_SPACE = re.compile(r"[ \t\r\n]*")

Numbered = tuple[int, str]  # the number of a line or an element, and its text


def numbered_lines(lines: Iterable[str]) -> Iterator[Numbered]:
    return ((number, line) for number, line in enumerate(lines, 1) if line.strip())


class _JsonScanner:
    """Scans JSON text that arrives in chunks."""

    def __init__(self, chunks: Iterable[str]) -> None:
        self._chunks, self._text, self._at = iter(chunks), "", 0
        self._decoder = json.JSONDecoder(parse_int=str, parse_float=str)

    def _read_next_chunk(self) -> bool:
        chunk = next(self._chunks, None)
        if chunk is not None:
            self._text, self._at = self._text[self._at :] + chunk, 0
        return chunk is not None

    def peek(self) -> str:
        """Skips spaces, and returns the next character; the empty string at the end."""
        while True:
            self._at = next(_SPACE.finditer(self._text, self._at)).end()
            if self._at < len(self._text) or not self._read_next_chunk():
                return self._text[self._at : self._at + 1]

    def skip(self, sign: str) -> bool:
        found = self.peek() == sign
        self._at += found
        return found

    def read_value(self) -> str:
        """The text of the next value. Raises ValueError."""
        self.peek()
        while True:
            try:
                _, end = self._decoder.raw_decode(self._text, self._at)
            except json.JSONDecodeError as error:
                if len(self._text) - self._at > ELEMENT_MAX or not self._read_next_chunk():
                    raise ValueError(f"{error.msg}, or it is longer than {ELEMENT_MAX >> 20} MiB") from None
                continue
            if end + 2 < len(self._text) or not self._read_next_chunk():  # a number may go on in the next chunk
                start, self._at = self._at, end
                return self._text[start:end]


def _walk_to_arrays(text: _JsonScanner, path: str = "") -> Iterator[str]:
    """Walks through the object that comes next, and stops before each array in it or in its inner objects. Yields the
    array's path after its opening bracket. The caller may read elements, but not the closing bracket."""
    text.skip("{")
    while text.peek() == '"':
        name = path + json.loads(text.read_value())
        text.skip(":")
        if text.peek() == "{":
            yield from _walk_to_arrays(text, name + ".")
        elif text.skip("["):
            yield name
            while not text.skip("]"):
                text.read_value()
                text.skip(",")
        else:
            text.read_value()
        text.skip(",")
    if not text.skip("}"):
        raise ValueError("an object does not end")


def find_rows_path(chunks: Iterable[str]) -> str | None:
    """The path of the first array of objects within the object that the text begins with."""
    text = _JsonScanner(chunks)
    with suppress(ValueError, RecursionError):
        return next((path for path in _walk_to_arrays(text) if text.peek() == "{"), None)
    return None


def array_elements(chunks: Iterable[str], path: str | None = None) -> Iterator[Numbered]:
    """The elements of the array that the text consists of, or of the one at `path` within its object."""
    text = _JsonScanner(chunks)
    if path is None:
        text.skip("[")
        yield from _read_elements(text)
        text.skip("]")
    else:
        yield from _read_elements_at(text, path)
    if text.peek():
        raise FileError("text follows the array: a file holds one array, or one object on each line")


def _read_elements_at(text: _JsonScanner, path: str) -> Iterator[Numbered]:
    found = False
    try:
        for name in _walk_to_arrays(text) if text.peek() == "{" else ():
            if name == path and not found:
                found = True
                yield from _read_elements(text)
    except (ValueError, RecursionError) as error:
        raise FileError(f"the object around the rows is not JSON: {error}") from None
    if not found:
        raise FileError(f"--rows-in: the file is no object with an array {quote_value(path)}")


def _read_elements(text: _JsonScanner) -> Iterator[Numbered]:
    """Yields an array's elements, and stops before the closing bracket."""
    number = 0
    while text.peek() != "]":
        if number and not text.skip(","):
            raise FileError(f"the array is cut off after element {number}, or a comma is missing there")
        number += 1
        try:
            yield number, text.read_value()
        except (ValueError, RecursionError) as error:
            raise FileError(f"element {number} of the array is not JSON: {error}") from None


def _dict_without_duplicates(members: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(members)
    if len(found) < len(members):
        raise ValueError("an object has a name twice")
    return found


def _infer_time_type(text: str) -> str:
    return next((one.type for one in _ISO_TIMES if one.convert(text) == text), TEXT)


_STANDARD_TIMES = [
    (pattern, _infer_time_type(example))
    for example in ("2000-01-31", "2000-01-31 00:00", "2000-01-31 00:00Z")
    for pattern in STANDARD
    if pattern.fullmatch(example)
]


def _infer_value_type(value: Any) -> str:
    if not isinstance(value, str):
        return _TYPES[type(value)]
    if value[4:5] != "-":
        return TEXT
    return next((kind for pattern, kind in _STANDARD_TIMES if pattern.fullmatch(value)), None) or _infer_time_type(
        value
    )


def _value_text(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    return repr(value) if type(value) in (int, float) else _ENCODER.encode(value)


def _reject_nan_or_infinity(name: str) -> None:
    raise ValueError(f"JSON has no {name}")


class JsonSource:
    """A file of JSON objects."""

    def __init__(self, objects: Callable[[], Iterable[Numbered]], dialect: str, unit: str) -> None:
        self._objects, self.dialect, self.unit = objects, dialect, unit
        self.columns: dict[str, str] = {}
        self.notes: list[str] = []
        self._types: dict[str, str] = {}
        self._wide: set[str] = set()  # columns with an integer that a double cannot hold
        self._mixed: set[str] = set()  # columns that are text because their values have several types
        self._is_wide = False  # the current row has an integer that may not fit a double
        self._decoder = json.JSONDecoder(
            object_pairs_hook=_dict_without_duplicates,
            parse_int=self._parse_integer,
            parse_float=self._parse_float,
            parse_constant=_reject_nan_or_infinity,
        )

    def _parse_integer(self, digits: str) -> int | str:
        if len(digits) <= FLOAT_DIGITS:
            return int(digits)
        self._is_wide = True
        return (
            int(digits) if len(digits) <= 20 and -(1 << 63) <= int(digits) < 1 << 63 else self._keep_as_string(digits)
        )

    def _parse_float(self, digits: str) -> float | str:
        return float(digits) if fits_double(digits) else self._keep_as_string(digits)

    def _keep_as_string(self, digits: str) -> str:
        self._add_note(_LONG)
        return digits

    def _add_note(self, note: str) -> None:
        if note not in self.notes:
            self.notes.append(note)

    def rows(self) -> Iterator[Row | BadRow]:
        return without_empty_rows(self, self._read_rows())

    def _read_rows(self) -> Iterator[Row | BadRow]:
        last: tuple[object, object] = (), ()
        for number, text in self._objects():
            self._is_wide = False
            row = self._parse_row(number, text)
            if isinstance(row, Row) and (self._is_wide or (row.names, row.kinds) != last):
                self._add_types(row)
                last = row.names, row.kinds
            yield row
        for name, kind in self._types.items():
            if kind == FLOAT and name in self._wide:
                self._add_note(
                    f"column {quote_value(name)} is text, because it has fractions and integers beyond a double"
                )
                kind = TEXT
            self.columns[name] = TEXT if kind == NULL else kind

    def _add_types(self, row: Row) -> None:
        for name, kind, text in zip(row.names, row.kinds, row.texts, strict=True):
            known = self._types.get(name, NULL)
            self._types[name] = common_column_type(known, kind)
            if known not in (NULL, kind) and kind != NULL and self._types[name] == TEXT and name not in self._mixed:
                self._mixed.add(name)
                first = f"{self.unit} {row.line} has {quote_value(text or '')}"
                self._add_note(
                    f"column {quote_value(name)} is text, because {first} ({kind}) after values of type {known}"
                )
            if self._is_wide and kind == INTEGER and text and not fits_double(text):
                self._wide.add(name)
        if len(self._types) > COLUMNS_MAX:
            raise FileError(f"its rows have more than {COLUMNS_MAX} different columns")

    def _parse_row(self, number: int, text: str) -> Row | BadRow:
        try:
            value = self._decoder.decode(text)
            if not isinstance(value, dict):
                return BadRow(number, f"{quote_value(text.strip())} is not an object, which each {self.unit} must be")
            if "\\ud" in text.lower():
                _ENCODER.encode(value).encode()  # fails for half of a surrogate pair
            return Row(
                number,
                list(value),
                list(map(_infer_value_type, value.values())),
                list(map(_value_text, value.values())),
            )
        except json.JSONDecodeError as error:
            return BadRow(number, f"it is not one JSON object: {error.msg} (character {error.pos + 1})")
        except (ValueError, RecursionError) as error:
            return BadRow(number, f"it cannot be stored: {error}")
