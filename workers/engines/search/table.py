"""The rows of an aggregation as columns of numpy, and their form between processes. Pure.

Numbers are an array of doubles. Anything else is dictionary-encoded, so that Python looks at each distinct value once.
Invariant: a table owns its data and is never changed, so a thread can work on it while the index takes new documents.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any

import numpy as np
from numpy.typing import NDArray

from nodedb_node.native.index import DictionaryColumn, normalize_term
from workers.engines.search.expression import Value, is_truthy, to_number, to_text
from workers.engines.search.schema import to_bytes, to_str
from workers.engines.search.wire import PackedColumn, PackedTable

Floats = NDArray[np.float64]  # NaN marks a missing value
Rows = NDArray[np.intp]  # positions in a column


@dataclass(frozen=True, slots=True)
class NumberColumn:
    """A column of numbers."""

    values: Floats

    def take(self, rows: Rows) -> NumberColumn:
        return NumberColumn(self.values[rows])

    def numbers(self) -> Floats:
        return self.values

    def truth_mask(self) -> NDArray[np.bool_]:
        return np.abs(self.values) > 0

    def present_mask(self) -> NDArray[np.bool_]:
        return ~np.isnan(self.values)

    def sort_ranks(self, caseless: bool = False) -> Floats:
        return self.values

    def distinct_codes(self) -> tuple[Rows, int]:
        """Returns a code for each row, equal for equal values, and an upper bound on the codes."""
        values, codes = np.unique(self.values, return_inverse=True)
        return codes, len(values)

    def tolist(self) -> list[Value]:
        return [None if value != value else value for value in self.values.tolist()]


class PackedTexts:
    """Distinct texts as the index has packed them. They are decoded only if they are needed. Code 0 is no text."""

    def __init__(self, encoded: DictionaryColumn) -> None:
        self._data, self._ends = encoded.data, np.concatenate(([0, 0], np.frombuffer(encoded.ends, np.int64)))

    def __len__(self) -> int:
        return len(self._ends) - 1

    def decode(self, codes: Rows) -> list[Value]:
        spans = zip(codes.tolist(), self._ends[codes].tolist(), self._ends[codes + 1].tolist(), strict=True)
        return [to_str(self._data[begin:end]) if code else None for code, begin, end in spans]


@dataclass(frozen=True, slots=True)
class CodedColumn:
    """A column of any values: row i has values[codes[i]]. A value may be unused, and in a list it may be repeated."""

    codes: Rows
    values: Sequence[Value] | PackedTexts

    def take(self, rows: Rows) -> CodedColumn:
        return CodedColumn(self.codes[rows], self.values)

    def drop_unused_values(self) -> tuple[Rows, Sequence[Value]]:
        """Returns the codes and the dictionary after dropping the values that no row uses."""
        is_used = np.zeros(len(self.values), np.bool_)
        is_used[self.codes] = True
        kept = np.flatnonzero(is_used)
        values = (
            self.values.decode(kept)
            if isinstance(self.values, PackedTexts)
            else [self.values[at] for at in kept.tolist()]
        )
        return self.codes if len(kept) == len(is_used) else (np.cumsum(is_used) - 1)[self.codes], values

    def numbers(self) -> Floats:
        codes, values = self.drop_unused_values()
        return np.array([to_number(value) for value in values], np.float64)[codes]

    def truth_mask(self) -> NDArray[np.bool_]:
        codes, values = self.drop_unused_values()
        return np.array([is_truthy(value) for value in values], np.bool_)[codes]

    def present_mask(self) -> NDArray[np.bool_]:
        if isinstance(self.values, PackedTexts):
            return np.not_equal(self.codes, 0)
        return np.array([value is not None for value in self.values], np.bool_)[self.codes]

    def has_lists(self) -> bool:
        return not isinstance(self.values, PackedTexts) and list in map(type, self.values)

    def sort_ranks(self, caseless: bool = False) -> Floats:
        """Numbers that sort as the values do. Numbers come before texts, and a list sorts as its text."""
        codes, values = self.drop_unused_values()
        keys = [value if value is None or isinstance(value, float) else _sort_key(value, caseless) for value in values]
        distinct = set(keys)
        order: list[object] = [*sorted(key for key in distinct if isinstance(key, float))]
        order += sorted(key for key in distinct if isinstance(key, str))
        rank = {key: at for at, key in enumerate(order)}
        return np.array([rank.get(key, math.nan) for key in keys], np.float64)[codes]

    def distinct_codes(self) -> tuple[Rows, int]:
        if isinstance(self.values, PackedTexts):
            return self.codes, len(self.values)
        (codes, values), known = self.drop_unused_values(), dict[object, int]()
        return np.array([known.setdefault(_hashable(value), len(known)) for value in values], np.intp)[codes], len(
            known
        )

    def tolist(self) -> list[Value]:
        codes, values = self.drop_unused_values()
        return [values[code] for code in codes.tolist()]


Column = NumberColumn | CodedColumn


def _sort_key(value: Value, caseless: bool) -> str:
    key = to_text(value)
    return key if not caseless else key.lower() if key.isascii() else to_str(normalize_term(key))


def _hashable(value: Value) -> object:
    return tuple(map(_hashable, value)) if isinstance(value, list) else value


def column_from_values(values: Sequence[Value]) -> Column:
    if all(value is None or isinstance(value, float) for value in values):
        return NumberColumn(np.array(values, np.float64))
    return CodedColumn(np.arange(len(values)), values)


def column_from_index(values: bytes | DictionaryColumn) -> Column:
    """Wraps the index's packed doubles or strings as a column."""
    if isinstance(values, bytes):
        return NumberColumn(np.frombuffer(values, np.float64))
    texts = PackedTexts(values)
    return CodedColumn(
        np.frombuffer(values.codes, np.uint32).astype(np.intp) if values.codes else np.arange(1, len(texts)), texts
    )


def _codes_and_values(column: Column) -> tuple[Rows, Sequence[Value]]:
    return (
        column.drop_unused_values()
        if isinstance(column, CodedColumn)
        else (np.arange(len(column.values)), column.tolist())
    )


def concat_columns(parts: Sequence[Column]) -> Column:
    """Concatenates columns."""
    if all(isinstance(part, NumberColumn) for part in parts):
        return NumberColumn(np.concatenate([part.numbers() for part in parts]))
    coded = [*map(_codes_and_values, parts)]
    firsts = accumulate((len(values) for _, values in coded), initial=0)
    codes = np.concatenate([codes + first for (codes, _), first in zip(coded, firsts, strict=False)])
    return CodedColumn(codes, [value for _, values in coded for value in values])


def group_rows(keys: Iterable[tuple[Rows, int]], size: int) -> tuple[Rows, Rows]:
    """Rows whose codes are equal in all keys are a group. Returns the group of each row and the first row of each
    group. Groups are numbered in the order of their first rows."""
    groups, bound = np.zeros(size, np.intp), 1
    for codes, count in keys:
        groups, bound = codes if bound == 1 else groups * count + codes, bound * count
        if bound > 2 * size + 1024:
            distinct, groups = np.unique(groups, return_inverse=True)
            bound = len(distinct)
    firsts = np.full(bound, size)
    np.minimum.at(firsts, groups, np.arange(size))
    firsts = np.sort(firsts[firsts < size])
    numbers = np.empty(bound, np.intp)
    numbers[groups[firsts]] = np.arange(len(firsts))
    return numbers[groups], firsts


@dataclass(frozen=True, slots=True)
class Table:
    """Columns of one length, by their names."""

    size: int
    columns: Mapping[str, Column]

    def column(self, name: str) -> Column:
        """Returns the named column, or a column of missing values if the table has none."""
        return self.columns.get(name) or NumberColumn(np.full(self.size, math.nan))

    def with_columns(self, columns: Mapping[str, Column]) -> Table:
        return Table(self.size, {**self.columns, **columns})

    def select_columns(self, names: Iterable[str]) -> Table:
        return Table(self.size, {name: self.columns[name] for name in names if name in self.columns})

    def take(self, rows: Rows) -> Table:
        return Table(len(rows), {name: column.take(rows) for name, column in self.columns.items()})


def concat_tables(parts: Sequence[Table]) -> Table:
    """Concatenates tables that have the same columns."""
    if len(parts) < 2:
        return parts[0] if parts else Table(0, {})
    columns = {name: concat_columns([part.columns[name] for part in parts]) for name in parts[0].columns}
    return Table(sum(part.size for part in parts), columns)


def _to_wire(value: Value) -> Any:
    """Converts a value for sending to another process. Strings become bytes, because they need not be UTF-8."""
    if isinstance(value, list):
        return [*map(_to_wire, value)]
    return to_bytes(value) if isinstance(value, str) else None if value is None else float(value)


def from_wire(value: Any) -> Value:
    found: Value = (
        to_str(value) if isinstance(value, bytes) else [*map(from_wire, value)] if isinstance(value, list) else value
    )
    return found


def pack_table(table: Table) -> PackedTable:
    columns = []
    for name, column in table.columns.items():
        if isinstance(column, NumberColumn):
            columns.append(PackedColumn(to_bytes(name), column.values.tobytes(), None))
        else:
            codes, values = column.drop_unused_values()
            columns.append(PackedColumn(to_bytes(name), codes.astype(np.uint32).tobytes(), [*map(_to_wire, values)]))
    return PackedTable(table.size, columns)


def unpack_table(table: PackedTable) -> Table:
    columns = dict[str, Column]()
    for column in table.columns:
        if column.values is None:
            columns[to_str(column.name)] = column_from_index(column.data)
        else:
            codes = np.frombuffer(column.data, np.uint32).astype(np.intp)
            columns[to_str(column.name)] = CodedColumn(codes, [*map(from_wire, column.values)])
    return Table(table.size, columns)
