"""Cypher's aggregating functions. One accumulator serves all groups of a query, and takes in a batch at a time."""

from __future__ import annotations

import abc
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from typing import NamedTuple

from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.operations import Column, check_overflow
from workers.engines.graph.cypher.runtime import RowBudget
from workers.engines.graph.cypher.values import ANY, NUMBER, Types
from workers.engines.graph.model import GraphError, Value

# The number of a group, a value that is not null, and how many rows have it. Only scans by columns count above 1.
Entries = Iterable[tuple[int, Value, int]]


class Accumulator(abc.ABC):
    @abc.abstractmethod
    def add(self, entries: Entries) -> None: ...

    @abc.abstractmethod
    def result(self, group: int, argument: Value) -> Value:
        """Returns the aggregate of one group. `argument` is the function's second argument, if it has one."""


class _Count(Accumulator):
    def __init__(self) -> None:
        self._counts: defaultdict[int, int] = defaultdict(int)

    def add(self, entries: Entries) -> None:
        counts = self._counts
        for group, _, weight in entries:
            counts[group] += weight

    def result(self, group: int, argument: Value) -> Value:
        return self._counts[group]


class _Sum(Accumulator):
    def __init__(self) -> None:
        self._sums: defaultdict[int, Value] = defaultdict(int)

    def add(self, entries: Entries) -> None:
        sums = self._sums
        for group, value, weight in entries:
            sums[group] += value * weight

    def result(self, group: int, argument: Value) -> Value:
        return check_overflow(self._sums[group])


class _Average(Accumulator):
    def __init__(self) -> None:
        self._sums: defaultdict[int, Value] = defaultdict(int)
        self._counts: Counter[int] = Counter()

    def add(self, entries: Entries) -> None:
        sums, counts = self._sums, self._counts
        for group, value, weight in entries:
            sums[group] += value * weight
            counts[group] += weight

    def result(self, group: int, argument: Value) -> Value:
        return self._sums[group] / self._counts[group] if self._counts[group] else None


class _MinOrMax(Accumulator):
    def __init__(self, greatest: bool) -> None:
        self._greatest = greatest
        self._best: dict[int, tuple[Value, Value]] = {}

    def add(self, entries: Entries) -> None:
        for group, value, _ in entries:
            key, best = values.order_key(value), self._best.get(group)
            if best is None or (key > best[0] if self._greatest else key < best[0]):
                self._best[group] = key, value

    def result(self, group: int, argument: Value) -> Value:
        return self._best[group][1] if group in self._best else None


class _CollectingAccumulator(Accumulator):
    """Keeps all values, and computes the result from them at the end."""

    def __init__(self, finish: Callable[[Column, Value], Value]) -> None:
        self._finish = finish
        self._lists: defaultdict[int, Column] = defaultdict(list)

    def add(self, entries: Entries) -> None:
        lists = self._lists
        for group, value, _ in entries:
            lists[group].append(value)

    def result(self, group: int, argument: Value) -> Value:
        return self._finish(self._lists[group], argument)


class Distinct(Accumulator):
    """Implements DISTINCT: passes each value of a group to the inner accumulator only once."""

    def __init__(self, inner: Accumulator, holding: RowBudget) -> None:
        self._inner = inner
        self._holding = holding
        self._seen: set[tuple[int, Hashable]] = set()

    def add(self, entries: Entries) -> None:
        if not (columns := list(zip(*entries, strict=True))):
            return
        groups, column, _ = columns
        found = dict(zip(zip(groups, values.distinct_keys(list(column)), strict=True), column, strict=True))
        fresh = [(key[0], value, 1) for key, value in found.items() if key not in self._seen]
        self._seen.update(found)
        self._holding.add(len(fresh), [entry[1] for entry in fresh])
        self._inner.add(fresh)

    def result(self, group: int, argument: Value) -> Value:
        return self._inner.result(group, argument)


def _standard_deviation(numbers: Column, lost_degrees: int) -> float:
    if len(numbers) < 2:
        return 0.0
    mean = sum(numbers) / len(numbers)
    return math.sqrt(sum((number - mean) * (number - mean) for number in numbers) / (len(numbers) - lost_degrees))


def check_percentiles(shares: Column) -> None:
    if not all(type(share) in NUMBER and 0 <= share <= 1 for share in shares):
        raise GraphError("A percentile must be a number in the range 0.0 to 1.0")


def _discrete_percentile(numbers: Column, share: float) -> Value:
    return sorted(numbers)[max(math.ceil(share * len(numbers)) - 1, 0)] if numbers else None


def _continuous_percentile(numbers: Column, share: float) -> Value:
    if not numbers:
        return None
    ordered, position = sorted(numbers), share * (len(numbers) - 1)
    low, high = ordered[math.floor(position)], ordered[math.ceil(position)]
    return float(low) if low == high else low + (high - low) * (position % 1)


class Aggregate(NamedTuple):
    start: Callable[[], Accumulator]
    operands: tuple[Types, ...]
    result: type | None
    keeps_values: bool = False  # The accumulator stores every value, and ignores the weights of entries.


def _collecting_aggregate(finish: Callable[[Column, Value], Value], result: type | None, *operands: Types) -> Aggregate:
    return Aggregate(lambda: _CollectingAccumulator(finish), operands, result, keeps_values=True)


AGGREGATES: dict[str, Aggregate] = {
    "count": Aggregate(_Count, (ANY,), int),
    "sum": Aggregate(_Sum, (NUMBER,), None),
    "avg": Aggregate(_Average, (NUMBER,), float),
    "min": Aggregate(lambda: _MinOrMax(greatest=False), (ANY,), None),
    "max": Aggregate(lambda: _MinOrMax(greatest=True), (ANY,), None),
    "collect": _collecting_aggregate(lambda items, _: values.check_value_sizes([items])[0], list, ANY),
    "stdev": _collecting_aggregate(lambda numbers, _: _standard_deviation(numbers, 1), float, NUMBER),
    "stdevp": _collecting_aggregate(lambda numbers, _: _standard_deviation(numbers, 0), float, NUMBER),
    "percentiledisc": _collecting_aggregate(_discrete_percentile, None, NUMBER, NUMBER),
    "percentilecont": _collecting_aggregate(_continuous_percentile, float, NUMBER, NUMBER),
}
