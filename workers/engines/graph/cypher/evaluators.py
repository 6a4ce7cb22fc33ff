"""Builds the evaluators of expressions: functions from a batch of rows to a value for each row.

Where Cypher skips an operand, as in CASE, AND and coalesce, it is evaluated only for the rows that need it. Where it
iterates, as in a list comprehension, the items of all rows form new batches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import itemgetter

from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.functions import node_labels
from workers.engines.graph.cypher.operations import Column, Signature, property_maps, property_values
from workers.engines.graph.cypher.runtime import (
    FIRST_BATCH_ROWS,
    Batch,
    Context,
    Evaluator,
    Operator,
    batched,
    run_plan,
    with_row_numbers,
)
from workers.engines.graph.cypher.values import Types
from workers.engines.graph.model import Edge, Node, Value


def constant_evaluator(value: Value) -> Evaluator:
    return lambda context, rows: [value] * len(rows)


def parameter_evaluator(name: str) -> Evaluator:
    return lambda context, rows: [context.parameters[name]] * len(rows)


def variable_evaluator(name: str) -> Evaluator:
    read = itemgetter(name)
    return lambda context, rows: list(map(read, rows))


def once_per_batch(inner: Evaluator) -> Evaluator:
    """Wraps a constant expression, so that it is evaluated once for each batch."""
    return lambda context, rows: inner(context, rows[:1]) * len(rows) if rows else []


def type_checked_evaluator(inner: Evaluator, expected: Types) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        column = inner(context, rows)
        values.require_types(column, expected)
        return column

    return evaluate


def property_access(subject: Evaluator, key: str) -> Evaluator:
    return lambda context, rows: property_values(context, subject(context, rows), key)


def function_call(signature: Signature, operands: Sequence[Evaluator]) -> Evaluator:
    apply = signature.apply
    if len(operands) == 1:
        (only,) = operands
        return lambda context, rows: apply(context, only(context, rows))
    if len(operands) == 2:
        left, right = operands
        return lambda context, rows: apply(context, left(context, rows), right(context, rows))
    return lambda context, rows: apply(context, *[operand(context, rows) for operand in operands])


def nullary_call_evaluator(function: Callable[[Context], Value]) -> Evaluator:
    return lambda context, rows: [function(context) for _ in rows]


def has_labels(subject: Evaluator, labels: Sequence[str]) -> Evaluator:
    """Builds the test `x:Label`. An edge's type counts as its only label."""
    wanted = frozenset(labels)

    def evaluate(context: Context, rows: Batch) -> Column:
        subjects = subject(context, rows)
        found = node_labels(context, [entity if type(entity) is Node else None for entity in subjects])
        return [
            wanted == {context.graph.type_names()[entity.type]}
            if type(entity) is Edge
            else (None if entity is None else wanted.issubset(names))
            for entity, names in zip(subjects, found, strict=True)
        ]

    return evaluate


def evaluate_tuples(operands: Sequence[Evaluator], context: Context, rows: Batch) -> Iterable[tuple[Value, ...]]:
    """The values of several expressions, row by row."""
    return zip(*[operand(context, rows) for operand in operands], strict=True) if operands else [()] * len(rows)


def list_literal(items: Sequence[Evaluator]) -> Evaluator:
    return lambda context, rows: values.check_value_sizes(list(map(list, evaluate_tuples(items, context, rows))))


def map_literal(keys: Sequence[str], items: Sequence[Evaluator]) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        return values.check_value_sizes(
            [dict(zip(keys, row, strict=True)) for row in evaluate_tuples(items, context, rows)]
        )

    return evaluate


def map_projection(subject: Evaluator, everything: bool, entries: Evaluator) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        subjects = subject(context, rows)
        if everything:
            subjects = property_maps(context, subjects)
        return [
            None if base is None else base | named if everything else named
            for base, named in zip(subjects, entries(context, rows), strict=True)
        ]

    return evaluate


def evaluate_selected_rows(
    inner: Evaluator, context: Context, rows: Batch, positions: Sequence[int]
) -> Iterable[tuple[int, Value]]:
    """Evaluates an expression for some of the rows."""
    if not positions:
        return ()
    chosen = rows if len(positions) == len(rows) else [rows[position] for position in positions]
    return zip(positions, inner(context, chosen), strict=True)


def and_or(operands: Sequence[Evaluator], decisive: bool) -> Evaluator:
    """Builds a short-circuiting AND if `decisive` is False, or OR if it is True."""

    def evaluate(context: Context, rows: Batch) -> Column:
        results: Column = [not decisive] * len(rows)
        undecided: Sequence[int] = range(len(rows))
        for operand in operands:
            context.host.check_deadline()
            for position, truth in evaluate_selected_rows(operand, context, rows, undecided):
                if truth is decisive or truth is None:
                    results[position] = truth
            undecided = [position for position in undecided if results[position] is not decisive]
        return results

    return evaluate


def coalesce(operands: Sequence[Evaluator]) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        results: Column = [None] * len(rows)
        for operand in operands:
            missing = [position for position, value in enumerate(results) if value is None]
            for position, value in evaluate_selected_rows(operand, context, rows, missing):
                results[position] = value
        return results

    return evaluate


def case_evaluator(
    subject: Evaluator | None, branches: Sequence[tuple[Evaluator, Evaluator]], default: Evaluator
) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        wanted = subject(context, rows) if subject else [True] * len(rows)
        results: Column = [None] * len(rows)
        remaining: Sequence[int] = range(len(rows))
        for test, result in branches:
            taken: list[int] = []
            others: list[int] = []
            for position, value in evaluate_selected_rows(test, context, rows, remaining):
                (taken if values.equal(wanted[position], value) else others).append(position)
            for position, value in evaluate_selected_rows(result, context, rows, taken):
                results[position] = value
            remaining = others
        for position, value in evaluate_selected_rows(default, context, rows, remaining):
            results[position] = value
        return results

    return evaluate


def _list_item_batches(context: Context, rows: Batch, lists: Column, name: str) -> Iterator[tuple[list[int], Batch]]:
    """Yields batches with a row for each item of each list, and the position of the row that each came from."""
    pairs = ((position, item) for position, items in enumerate(lists) for item in items or ())
    for some in batched(context, pairs):
        yield [position for position, _ in some], [{**rows[position], name: item} for position, item in some]


def list_comprehension(name: str, source: Evaluator, where: Evaluator | None, result: Evaluator) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        lists = source(context, rows)
        results: Column = [None if items is None else [] for items in lists]
        count = 0
        for origins, inner in _list_item_batches(context, rows, lists, name):
            kept = [at for at, truth in enumerate(where(context, inner)) if truth] if where else range(len(inner))
            for at, value in evaluate_selected_rows(result, context, inner, kept):
                results[origins[at]].append(value)
                count += 1 + (len(value) if type(value) is list else 0)
            values.check_item_count(count)
        return values.check_value_sizes(results)

    return evaluate


def _exactly_one_true(truths: list[bool | None]) -> bool | None:
    count = truths.count(True)
    return False if count > 1 else None if None in truths else count == 1


_QUANTIFIERS: dict[str, Callable[[list[bool | None]], bool | None]] = {
    "all": values.all_true,
    "any": values.any_true,
    "none": lambda truths: values.negate(values.any_true(truths)),
    "single": _exactly_one_true,
}


def quantifier_evaluator(kind: str, name: str, source: Evaluator, where: Evaluator) -> Evaluator:
    decide, truths = _QUANTIFIERS[kind], list_comprehension(name, source, None, where)
    return lambda context, rows: [None if found is None else decide(found) for found in truths(context, rows)]


def reduce_expression(accumulator: str, initial: Evaluator, name: str, source: Evaluator, step: Evaluator) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        lists = source(context, rows)
        totals = [None if items is None else first for items, first in zip(lists, initial(context, rows), strict=True)]
        done = 0
        active: Sequence[int] = range(len(rows))
        while active := [position for position in active if done < len(lists[position] or ())]:
            context.host.check_deadline()
            inner = [{**rows[at], accumulator: totals[at], name: lists[at][done]} for at in active]
            for position, total in zip(active, step(context, inner), strict=True):
                totals[position] = total
            done += 1
        return totals

    return evaluate


def pattern_comprehension(plan: Sequence[Operator], origin: str, result: Evaluator) -> Evaluator:
    def evaluate(context: Context, rows: Batch) -> Column:
        results: Column = [[] for _ in rows]
        count = 0
        for batch in run_plan(plan, context, with_row_numbers(rows, origin)):
            for match, value in zip(batch, result(context, batch), strict=True):
                results[match[origin]].append(value)
            values.check_item_count(count := count + len(batch))
        return values.check_value_sizes(results)

    return evaluate


def count_by_batch(plan: Sequence[Operator], origin: str, only_existence: bool) -> Evaluator:
    """Counts the matches of a pattern for all rows at once, or tells whether each has one. For the latter, the plan
    must keep the order of rows."""

    def evaluate(context: Context, rows: Batch) -> Column:
        counts = [0] * len(rows)
        first = 0
        while first < len(rows):
            begun, first = first, len(rows)
            for batch in run_plan(plan, context, with_row_numbers(rows[begun:], origin)):
                for match in batch:
                    counts[begun + match[origin]] += 1
                if only_existence and counts[last := begun + batch[-1][origin]] >= FIRST_BATCH_ROWS:
                    first = last + 1  # Skips the other matches of a row that has many.
                    break
        return list(map(bool, counts)) if only_existence else counts

    return evaluate


def count_by_row(plan: Sequence[Operator], only_existence: bool) -> Evaluator:
    """Counts a plan's matches, or tests whether one exists, by running the plan separately for each row."""

    def evaluate(context: Context, rows: Batch) -> Column:
        results: Column = []
        for row in rows:
            context.host.check_deadline()
            batches = run_plan(plan, context, [[row]])
            results.append(any(batches) if only_existence else sum(map(len, batches)))
        return results

    return evaluate
