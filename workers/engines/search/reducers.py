"""The reducers of GROUPBY: each makes one value of a group's rows, for all groups at once. Does I/O: it draws samples.

A reducer of MERGEABLE keeps a state of a few numbers for each group, and states can be combined. So each process
reduces its own rows, and only states travel.
"""

from __future__ import annotations

import math
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from workers.engines.search.expression import Value
from workers.engines.search.schema import ArgumentReader, SchemaError
from workers.engines.search.table import CodedColumn, Column, Floats, NumberColumn, Rows, Table, group_rows

SAMPLE_MAX = 1000
ELEMENTS_MAX = 5_000_000  # the limit on list elements that are expanded into rows
MERGEABLE = {"COUNT": 1, "MIN": 1, "MAX": 1, "SUM": 3, "AVG": 3}  # with the size of each one's state
SELECTING = ("MIN", "MAX", "QUANTILE", "FIRST_VALUE", "TOLIST", "RANDOM_SAMPLE")  # these return values of their input
State = list[Floats]  # for SUM and AVG: the count, the sum's leading part, and its remainder


class Reducer(NamedTuple):
    """One parsed REDUCE clause."""

    label: str
    kind: str
    field: str = ""
    number: float = 0  # the fraction of QUANTILE, or the size of RANDOM_SAMPLE
    by: str | None = None  # the sort field of FIRST_VALUE
    down: bool = False

    @property
    def input_fields(self) -> list[str]:
        return [] if self.kind == "COUNT" else [self.field] if self.by is None else [self.field, self.by]


class RowGrouping(NamedTuple):
    """The group of each row, and the number of groups. No group is empty."""

    of: Rows
    size: int


def parse_field_name(text: str) -> str:
    """Returns the field name in `@name`. Raises SchemaError."""
    if not text.startswith("@"):
        raise SchemaError(f"ERR a field must be written as @name, not {text[:64]}")
    return text[1:]


def parse_reducer(words: ArgumentReader) -> Reducer:
    """Parses the arguments after REDUCE."""
    kind = words.take("the reducer").upper()
    arguments = words.take_counted_list("arguments of the reducer")
    label = words.take("the name after AS") if words.accept_keyword("AS") else ""
    plain = ",".join(argument.removeprefix("@").lower() for argument in arguments)
    left = ArgumentReader(arguments)
    name = "" if kind == "COUNT" else left.take(f"the field of {kind}").removeprefix("@")
    found = Reducer(label or f"__generated_alias{kind.lower()}{plain}", kind, name)
    if kind == "QUANTILE":
        found = found._replace(number=left.take_number("the quantile", 0, 1))
    elif kind == "RANDOM_SAMPLE":
        found = found._replace(number=left.take_integer("the size of the sample", 1, SAMPLE_MAX))
    elif kind == "FIRST_VALUE" and left.accept_keyword("BY"):
        found = found._replace(
            by=parse_field_name(left.take("the field after BY")), down=left.accept_keyword("ASC", "DESC") == "DESC"
        )
    elif kind not in (*MERGEABLE, *SELECTING, "STDDEV", "COUNT_DISTINCT", "COUNT_DISTINCTISH"):
        raise SchemaError(f"No such reducer: {kind[:64]}")
    if left:
        raise SchemaError(f"ERR unexpected argument {left.take('it')[:64]} of the reducer {kind[:64]}")
    return found


# ---- states ----


def _group_totals(groups: RowGrouping, weights: Floats | None) -> Floats:
    return np.bincount(groups.of, weights, groups.size).astype(np.float64)


def _precise_sums(groups: RowGrouping, values: Floats) -> State:
    """Sums with about twice the precision of a double, so that the order of the rows hardly matters. The leading parts
    of a group's values are multiples of one power of two, and add up without rounding."""
    bound = 4 * _group_totals(groups, np.abs(values))
    is_bounded = bound < 1e300
    shift = np.where(is_bounded, np.ldexp(1.0, np.frexp(bound)[1]), 0)[groups.of]
    leading = (values + shift) - shift
    return [_group_totals(groups, leading), np.where(is_bounded, _group_totals(groups, values - leading), 0)]


def partial_state(reducer: Reducer, table: Table, groups: RowGrouping) -> State:
    if reducer.kind == "COUNT":
        return [_group_totals(groups, None)]
    values = table.column(reducer.field).numbers()
    if reducer.kind in ("MIN", "MAX"):
        return merge_states(reducer, [values], groups)
    is_there = ~np.isnan(values)
    return [_group_totals(groups, is_there.astype(np.float64)), *_precise_sums(groups, np.where(is_there, values, 0))]


def merge_states(reducer: Reducer, states: State, groups: RowGrouping) -> State:
    """Combines the states that belong to each group."""
    if reducer.kind in ("MIN", "MAX"):
        found = np.full(groups.size, math.nan)
        (np.fmin if reducer.kind == "MIN" else np.fmax).at(found, groups.of, states[0])
        return [found]
    if reducer.kind == "COUNT":
        return [_group_totals(groups, states[0])]
    leading, remainder = _precise_sums(groups, states[1])
    return [_group_totals(groups, states[0]), leading, remainder + _group_totals(groups, states[2])]


def finalize_state(reducer: Reducer, state: State) -> NumberColumn:
    if len(state) == 1:
        return NumberColumn(state[0])
    count, total = state[0], state[1] + state[2]
    return NumberColumn(np.where(count == 0, math.nan, total / count if reducer.kind == "AVG" else total))


# ---- whole groups ----


def reduce_groups(reducer: Reducer, table: Table, groups: RowGrouping) -> Column:
    """Computes the reducer's result for each group."""
    if reducer.kind in MERGEABLE:
        return finalize_state(reducer, partial_state(reducer, table, groups))
    column = table.column(reducer.field)
    match reducer.kind:
        case "STDDEV":
            return _standard_deviation(reducer, table, groups)
        case "QUANTILE":
            values = column.numbers()
            rows, starts = _sort_within_groups(groups, values)
            counts = _group_totals(groups, (~np.isnan(values)).astype(np.float64))
            return NumberColumn(
                values[rows[starts + np.maximum(0, np.ceil(reducer.number * counts) - 1).astype(np.intp)]]
            )
        case "FIRST_VALUE":
            ranks = np.zeros(table.size) if reducer.by is None else table.column(reducer.by).sort_ranks()
            rows, starts = _sort_within_groups(groups, -ranks if reducer.down else ranks)
            return column.take(rows[starts])
        case "RANDOM_SAMPLE":
            rows, starts = _sort_within_groups(groups, np.random.default_rng().random(table.size))
            rows = rows[np.arange(table.size) - starts[groups.of[rows]] < reducer.number]
            return _collect_lists(column.take(rows), RowGrouping(groups.of[rows], groups.size))
        case "TOLIST":
            rows, elements = unnest_lists(column, table.size)
            return _collect_lists(*_distinct_per_group(elements, RowGrouping(groups.of[rows], groups.size)))
    return NumberColumn(_group_totals(_distinct_per_group(column, groups)[1], None))


def _standard_deviation(reducer: Reducer, table: Table, groups: RowGrouping) -> NumberColumn:
    state = partial_state(reducer, table, groups)
    count, values = state[0], table.column(reducer.field).numbers()
    apart = np.where(np.isnan(values), 0, values - ((state[1] + state[2]) / count)[groups.of])
    squares = np.maximum(
        0, _group_totals(groups, apart**2) - _group_totals(groups, apart) ** 2 / count
    )  # the mean is rounded
    return NumberColumn(np.where(count == 1, 0, np.sqrt(squares / (count - 1))))


def _sort_within_groups(groups: RowGrouping, values: Floats) -> tuple[Rows, Rows]:
    """Sorts the rows by group and then by value, with NaN last. Also returns where each group starts."""
    rows = np.lexsort((values, groups.of))
    return rows, np.searchsorted(groups.of[rows], np.arange(groups.size))


def _distinct_per_group(column: Column, groups: RowGrouping) -> tuple[Column, RowGrouping]:
    """The first row of each value in each group, without the rows that have no value. Groups may become empty."""
    _, rows = group_rows(((groups.of, groups.size), column.distinct_codes()), len(groups.of))
    rows = rows[column.take(rows).present_mask()]
    return column.take(rows), RowGrouping(groups.of[rows], groups.size)


def _collect_lists(column: Column, groups: RowGrouping) -> CodedColumn:
    rows = np.argsort(groups.of, kind="stable")
    values, bounds = column.take(rows).tolist(), np.searchsorted(groups.of[rows], np.arange(groups.size + 1))
    return CodedColumn(np.arange(groups.size), [values[begin:end] for begin, end in pairwise(bounds.tolist())])


def _flatten_lists(value: Value) -> list[Value]:
    return [one for item in value for one in _flatten_lists(item)] or [None] if isinstance(value, list) else [value]


def unnest_lists(column: Column, size: int) -> tuple[Rows, Column]:
    """A row for each element of a list, and one without a value for an empty list. Returns the rows that they come
    from, and the elements."""
    if not isinstance(column, CodedColumn) or not column.has_lists():
        return np.arange(size), column
    codes, values = column.drop_unused_values()
    lists = [*map(_flatten_lists, values)]
    lengths = np.array([*map(len, lists)], np.intp)
    counts = lengths[codes]
    if counts.sum() > ELEMENTS_MAX:
        raise SchemaError(f"ERR the lists that are grouped have more than {ELEMENTS_MAX} elements: narrow the query")
    rows = np.repeat(np.arange(size), counts)
    shifts = (np.cumsum(lengths) - lengths)[codes] - (np.cumsum(counts) - counts)
    return rows, CodedColumn(np.arange(len(rows)) + shifts[rows], [one for elements in lists for one in elements])
