"""The rows that all file formats are read into, and their form as hashes and JSON documents. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from json.encoder import encode_basestring
from typing import NamedTuple, Protocol

ENDINGS = (".csv", ".tsv", ".jsonl", ".ndjson", ".parquet")  # formats that can be both read and written
# The types of cells, by their names in SQL.
TEXT, BOOLEAN, INTEGER, FLOAT, NESTED = "text", "boolean", "bigint", "double precision", "json"
DATE, TIMESTAMP, ZONED, NULL = "date", "timestamp", "timestamptz", "null"
_WIDER = {frozenset((INTEGER, FLOAT)): FLOAT, frozenset((DATE, TIMESTAMP)): TIMESTAMP}
_JSON_NUMBER = re.compile(r"-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?", re.ASCII)
FLOAT_DIGITS = 15  # this many decimal digits survive the conversion to a double
FULL_DIGITS = 17  # this many decimal digits distinguish all doubles

Cell = tuple[str, str]  # the type, and the value in its standard spelling


class FileError(Exception):
    """The file cannot be read or written. The message says what to do."""


@dataclass(slots=True)
class Row:
    """The name, type and standard spelling of each of a row's cells. A cell without a value has the text None."""

    line: int  # where the row begins, in the source's unit
    names: Sequence[str]
    kinds: Sequence[str]
    texts: Sequence[str | None]

    def as_hash_fields(self) -> dict[bytes, bytes]:
        pairs = zip(self.names, self.texts, strict=True)
        return {name.encode(): text.encode() for name, text in pairs if text is not None}

    def as_json(self) -> bytes:
        """Encodes the row as a JSON object. Explicit JSON nulls are kept; other cells without a value are omitted."""
        members = [
            f"{encode_basestring(name)}:{'null' if text is None else _json_literal(kind, text)}"
            for name, kind, text in zip(self.names, self.kinds, self.texts, strict=True)
            if text is not None or kind == NULL
        ]
        return f"{{{','.join(members)}}}".encode()


class BadRow(NamedTuple):
    """A row that cannot be imported."""

    line: int
    why: str


class RowSource(Protocol):
    """A file that can be read several times."""

    columns: dict[str, str]  # each column's type; complete once all rows have been read
    dialect: str  # the format, and what was detected about it
    notes: list[str]  # the interpretations that the user should check
    unit: str  # what Row.line counts

    def rows(self) -> Iterator[Row | BadRow]: ...


def without_empty_rows(source: RowSource, rows: Iterable[Row | BadRow]) -> Iterator[Row | BadRow]:
    """Leaves out the rows that have no value, which no hash could hold, and tells of them in the source's notes."""
    first = count = 0
    for row in rows:
        if isinstance(row, Row) and row.texts.count(None) == len(row.texts):
            first, count = first or row.line, count + 1
        else:
            yield row
    note = f"empty rows were left out: {count}, first {source.unit} {first}"
    if count and note not in source.notes:
        source.notes.append(note)


def common_column_type(one: str, other: str) -> str:
    """The type of a column that holds cells of both types."""
    if one == other or NULL in (one, other):
        return other if one == NULL else one
    return _WIDER.get(frozenset((one, other)), TEXT)


def fits_double(number: str) -> bool:
    """Whether the number is printed with the same value after a conversion to a double."""
    printed = repr(float(number))
    try:
        return printed == number or Decimal(printed) == Decimal(number)
    except InvalidOperation:  # an exponent with too many digits
        return False


def is_printed_double(number: str) -> bool:
    """Whether a double gives these digits when it is printed in full, as by %.17g or %.18e.

    Without an exponent, whole numbers and those with fewer digits are taken for identifiers and amounts.
    """
    mantissa, _, exponent = number.lower().partition("e")
    if not exponent and not mantissa.partition(".")[2].strip("0"):
        return False
    digits = max(len(mantissa.replace(".", "").lstrip("-0")), 1 if exponent else FULL_DIGITS)
    return Decimal(f"{float(number):.{digits - 1}e}") == Decimal(number)


def row_to_json_document(cells: dict[str, Cell]) -> bytes:
    members = (f"{encode_basestring(name)}:{_json_literal(*cell)}" for name, cell in cells.items())
    return f"{{{','.join(members)}}}".encode()


def _json_literal(kind: str, text: str) -> str:
    """Returns a cell as a JSON literal. A number that JSON cannot hold exactly becomes a string."""
    if kind in (BOOLEAN, INTEGER, NESTED, NULL):
        return text
    is_number = kind == FLOAT or (kind.startswith("numeric") and len(text) <= FLOAT_DIGITS)
    return text if is_number and _JSON_NUMBER.fullmatch(text) else encode_basestring(text)


def pluralize(number: int, noun: str) -> str:
    """Formats a count with its noun, such as "1 row" or "2 rows"."""
    return f"{number} {noun}{'s' * (number != 1)}"


def quote_value(text: str) -> str:
    """Quotes and shortens a value from the file, so that it is safe to print in a message."""
    return repr(text if len(text) <= 60 else text[:60] + "…")
