"""The operators of WITH and RETURN: computing columns, grouping, removing duplicates, sorting and slicing."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import chain, repeat
from typing import NamedTuple

from workers.engines.graph import ordering
from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.aggregates import Aggregate, Distinct, check_percentiles
from workers.engines.graph.cypher.evaluators import evaluate_tuples
from workers.engines.graph.cypher.runtime import (
    BATCH_ROWS,
    Batch,
    Batches,
    Context,
    Evaluator,
    Operator,
    Row,
    RowBudget,
    batched,
)
from workers.engines.graph.model import GraphError, Value


class AggregateCall(NamedTuple):
    variable: str  # The hidden variable that gets the result.
    function: Aggregate
    distinct: bool
    arguments: Sequence[Evaluator]


def project_operator(names: Sequence[str], columns: Sequence[Evaluator], keep: bool) -> Operator:
    """Builds the operator that computes columns. With `keep`, rows retain their variables for ORDER BY and WHERE."""

    def run(context: Context, batches: Batches) -> Batches:
        for batch in batches:
            rows = [dict(zip(names, row, strict=True)) for row in evaluate_tuples(columns, context, batch)]
            yield [old | new for old, new in zip(batch, rows, strict=True)] if keep else rows

    return Operator("Project", run)


def _row_keys(columns: Sequence[list[Value]], count: int) -> Iterable[Hashable]:
    if len(columns) == 1:
        return values.distinct_keys(columns[0])
    return zip(*map(values.distinct_keys, columns), strict=True) if columns else [()] * count


def distinct_operator(names: Sequence[str]) -> Operator:
    def run(context: Context, batches: Batches) -> Batches:
        seen: set[Hashable] = set()
        holding = RowBudget(context)
        for batch in batches:
            fresh = []
            keys = _row_keys([[row[name] for row in batch] for name in names], len(batch))
            for row, key in zip(batch, keys, strict=True):
                if key not in seen:
                    seen.add(key)
                    fresh.append(row)
            if fresh:
                holding.add_rows(fresh)
                yield fresh

    return Operator("Distinct", run)


class _Groups:
    """The state of one aggregation."""

    def __init__(self, context: Context, names: Sequence[str], calls: Sequence[AggregateCall]) -> None:
        self._context = context
        self._names = names
        self._calls = calls
        self._holding = RowBudget(context)
        self._numbers: dict[Hashable, int] = {}
        self._rows: Batch = [] if names else [{}]  # Without keys there is one group, even if there are no rows.
        self._accumulators = [
            Distinct(call.function.start(), self._holding) if call.distinct else call.function.start() for call in calls
        ]
        self._percentiles: list[dict[int, Value]] = [{} for _ in calls]

    def _assign_groups(self, keys: Sequence[list[Value]], count: int) -> list[int]:
        """Returns the number of each row's group."""
        if not keys:
            return [0] * count
        numbers, known = self._numbers, len(self._rows)
        groups = [numbers.setdefault(key, len(numbers)) for key in _row_keys(keys, count)]
        if len(numbers) > known:
            for position, group in enumerate(groups):
                if group == len(self._rows):
                    self._rows.append({name: column[position] for name, column in zip(self._names, keys, strict=True)})
            self._holding.add_rows(self._rows[known:])
        return groups

    def add(self, batch: Batch, keys: Sequence[list[Value]], weights: Iterable[int]) -> None:
        groups = self._assign_groups(keys, len(batch))
        for call, accumulator, percentiles in zip(self._calls, self._accumulators, self._percentiles, strict=True):
            column, *shares = [argument(self._context, batch) for argument in call.arguments]
            if shares:
                check_percentiles(shares[0])
                percentiles.update(zip(groups, shares[0], strict=True))
            if call.function.keeps_values and not call.distinct:
                self._holding.add(len(batch), column)
            entries = zip(groups, column, weights, strict=False)
            has_nulls = type(None) in map(type, column)
            accumulator.add([entry for entry in entries if entry[1] is not None] if has_nulls else entries)

    def results(self) -> Iterator[Row]:
        for group, row in enumerate(self._rows):
            for call, accumulator, percentiles in zip(self._calls, self._accumulators, self._percentiles, strict=True):
                row[call.variable] = accumulator.result(group, percentiles.get(group))
            yield row


def aggregate_operator(
    names: Sequence[str], keys: Sequence[Evaluator], calls: Sequence[AggregateCall], weight: str | None
) -> Operator:
    """Yields a row for each group. `weight` is a variable that says how many rows a row stands for."""

    def run(context: Context, batches: Batches) -> Batches:
        groups = _Groups(context, names, calls)
        for batch in batches:
            weights = [row[weight] for row in batch] if weight else repeat(1)
            groups.add(batch, [key(context, batch) for key in keys], weights)
        yield from batched(context, groups.results())

    return Operator("Aggregate", run)


def check_skip_or_limit(clause: str, count: Value) -> int:
    if type(count) is not int or count < 0:
        raise GraphError(f"{clause} operates only on non-negative integers")
    return count


def _evaluate_skip_or_limit(context: Context, clause: str, count: Evaluator | None) -> int | None:
    return check_skip_or_limit(clause, count(context, [{}])[0]) if count else None


def _sort_entries(
    context: Context, entries: list[tuple[Value, ...]], descending: Sequence[bool]
) -> list[tuple[Value, ...]]:
    """Sorts entries of the form (*sort keys, row), with one stable sort for each key, from the last to the first."""
    for position in reversed(range(len(descending))):
        context.host.check_deadline()
        keys = values.order_keys([entry[position] for entry in entries])
        order = sorted(range(len(entries)), key=keys.__getitem__, reverse=descending[position])
        entries = [entries[at] for at in order]
    return entries


def sort_and_slice(
    keys: Sequence[Evaluator],
    descending: Sequence[bool],
    skip: Evaluator | None,
    limit: Evaluator | None,
    presorted: bool,
) -> Operator:
    """Builds the operator for ORDER BY, SKIP and LIMIT. If an index delivers the rows `presorted` by their first
    key, LIMIT stops reading early."""

    def has_enough(entries: list[tuple[Value, ...]], needed: int) -> bool:
        """Whether no later row can sort before the last one that is needed."""
        last_needed = entries[needed - 1][0]
        is_decided = len(keys) == 1 and ordering.has_unique_index_key(last_needed)
        return is_decided or ordering.range_index_key(entries[-1][0]) != ordering.range_index_key(last_needed)

    def sort(context: Context, batches: Batches, needed: int | None) -> Batches:
        entries: list[tuple[Value, ...]] = []
        holding = RowBudget(context)
        for batch in batches:
            entries += zip(*[key(context, batch) for key in keys], batch, strict=True)
            if presorted and needed and len(entries) >= needed and has_enough(entries, needed):
                break
            if needed is not None and len(entries) > min(2 * needed + BATCH_ROWS, context.host.rows_max):
                entries, holding = _sort_entries(context, entries, descending)[:needed], RowBudget(context)
                batch = [entry[-1] for entry in entries]
            holding.add_rows(batch)
        yield from batched(context, (entry[-1] for entry in _sort_entries(context, entries, descending)))

    def cut(batches: Batches, first: int, end: int | None) -> Batches:
        passed = 0
        for batch in batches if end != first else ():
            if rows := batch[max(first - passed, 0) : None if end is None else end - passed]:
                yield rows
            passed += len(batch)
            if end is not None and passed >= end:
                return

    def run(context: Context, batches: Batches) -> Batches:
        first, count = (
            _evaluate_skip_or_limit(context, "SKIP", skip) or 0,
            _evaluate_skip_or_limit(context, "LIMIT", limit),
        )
        end = None if count is None else first + count
        return cut(sort(context, batches, end) if keys else batches, first, end)

    names = chain(["Sort"] * bool(keys), ["Skip"] * bool(skip), ["Limit"] * bool(limit))
    return Operator(" And ".join(names), run)
