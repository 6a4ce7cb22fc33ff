"""The rows that all file formats are read into, and their form as hashes and JSON documents. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import NamedTuple, Protocol

ENDINGS = (".csv", ".tsv", ".jsonl", ".ndjson", ".parquet")
# The types of cells, by their names in SQL.
TEXT, BOOLEAN, INTEGER, FLOAT, NESTED = "text", "boolean", "bigint", "double precision", "json"
DATE, TIMESTAMP, ZONED, NULL = "date", "timestamp", "timestamptz", "null"
_WIDER = {frozenset((INTEGER, FLOAT)): FLOAT, frozenset((DATE, TIMESTAMP)): TIMESTAMP}
_JSON_NUMBER = re.compile(r"-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?", re.ASCII)
FLOAT_DIGITS = 15  # that survive the conversion to a double

Cell = tuple[str, str]  # the type, and the value in its standard spelling


class FileError(Exception):
    """The file cannot be read or written. The message says what to do."""


class Row(NamedTuple):
    """A row's cells by column name. `line` is where the row begins; in Parquet it is the row's number."""

    line: int
    cells: dict[str, Cell]


class BadRow(NamedTuple):
    """A row that cannot be imported."""

    line: int
    why: str


class Source(Protocol):
    """A file that can be read several times."""

    columns: dict[str, str]  # with their types, as far as they are known before the rows are read
    notes: list[str]  # how the file was interpreted
    unit: str  # what Row.line counts

    def rows(self) -> Iterator[Row | BadRow]: ...


def common_type(one: str, other: str) -> str:
    """The type of a column that holds cells of both types."""
    if one == other or NULL in (one, other):
        return other if one == NULL else one
    return _WIDER.get(frozenset((one, other)), TEXT)


def as_fields(cells: dict[str, Cell]) -> dict[bytes, bytes]:
    return {name.encode(): text.encode() for name, (kind, text) in cells.items() if kind != NULL}


def as_document(cells: dict[str, Cell]) -> bytes:
    members = (f"{json.dumps(name, ensure_ascii=False)}:{_literal(*cell)}" for name, cell in cells.items())
    return f"{{{','.join(members)}}}".encode()


def _literal(kind: str, text: str) -> str:
    """A number that JSON cannot hold exactly becomes a string."""
    if kind in (BOOLEAN, INTEGER, NESTED, NULL):
        return text
    is_number = kind == FLOAT or (kind.startswith("numeric") and len(text) <= FLOAT_DIGITS)
    return text if is_number and _JSON_NUMBER.fullmatch(text) else json.dumps(text, ensure_ascii=False)


def shown(text: str) -> str:
    """A value of the file, safe to print in a message."""
    return repr(text if len(text) <= 60 else text[:60] + "…")
