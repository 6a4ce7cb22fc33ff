"""Reads JSON Lines: one object on each line. Pure.

Invariant: values keep their JSON types. Only an integer beyond 64 bits becomes a string, so that it keeps its digits.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from nodedb_node.tabular.rows import BOOLEAN, FLOAT, INTEGER, NESTED, NULL, TEXT, BadRow, Cell, Row, shown
from nodedb_node.tabular.spellings import SPELLINGS

_TYPES = {bool: BOOLEAN, int: INTEGER, float: FLOAT, type(None): NULL, list: NESTED, dict: NESTED}
_ISO_TIMES = [one for one in SPELLINGS if one.convert("2000-01-31") or one.convert("2000-01-31T00:00Z")]
_LONG = "integers beyond 64 bits were read as strings"


def _object(members: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(members)
    if len(found) < len(members):
        raise ValueError("an object has a name twice")
    return found


def _cell(value: Any) -> Cell:
    if not isinstance(value, str):
        return _TYPES[type(value)], json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    if value[4:5] != "-":
        return TEXT, value
    return next((one.type for one in _ISO_TIMES if one.convert(value) == value), TEXT), value


class JsonSource:
    """A file of JSON Lines."""

    unit = "line"

    def __init__(self, lines: Callable[[], Iterable[str]]) -> None:
        self._lines = lines
        self.columns: dict[str, str] = {}
        self.notes: list[str] = []
        self._decoder = json.JSONDecoder(object_pairs_hook=_object, parse_int=self._integer)

    def _integer(self, digits: str) -> int | str:
        if len(digits) <= 20 and -(1 << 63) <= int(digits) < 1 << 63:
            return int(digits)
        self.notes[:] = [*(note for note in self.notes if note != _LONG), _LONG]
        return digits

    def rows(self) -> Iterator[Row | BadRow]:
        for number, line in enumerate(self._lines(), 1):
            if line.strip():
                yield self._row(number, line)

    def _row(self, number: int, line: str) -> Row | BadRow:
        try:
            value = self._decoder.decode(line)
            if not isinstance(value, dict):
                return BadRow(number, f"{shown(line.strip())} is not an object: JSON Lines has one on each line")
            if "\\ud" in line.lower():
                json.dumps(value, ensure_ascii=False).encode()  # fails for half of a surrogate pair
            return Row(number, {name: _cell(member) for name, member in value.items()})
        except json.JSONDecodeError as error:
            return BadRow(number, f"it is not one JSON object: {error.msg} (character {error.pos + 1})")
        except (ValueError, RecursionError) as error:
            return BadRow(number, f"it cannot be stored: {error}")
