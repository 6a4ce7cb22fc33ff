"""The operators that scan nodes, filter rows and unwind lists."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import chain, compress

from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.columns import ColumnScan
from workers.engines.graph.cypher.evaluators import evaluate_tuples
from workers.engines.graph.cypher.functions import integer_range
from workers.engines.graph.cypher.runtime import (
    Batch,
    Batches,
    Context,
    Evaluator,
    Operator,
    Row,
    batched,
    run_plan,
    with_row_numbers,
)
from workers.engines.graph.cypher.scope import display_name
from workers.engines.graph.model import Node, Value


def format_node_pattern(name: str, label: str | None) -> str:
    return f"({display_name(name)}:{label})" if label is not None else f"({display_name(name)})"


def filter_rows(tests: Sequence[Evaluator]) -> Operator:
    def run(context: Context, batches: Batches) -> Batches:
        for batch in batches:
            for test in tests:
                if not (batch := list(compress(batch, test(context, batch)))):
                    break
            else:
                yield batch

    return Operator("Filter", run)


def label_predicate(name: str, labels: Sequence[str]) -> Evaluator:
    wanted = frozenset(labels)
    return lambda context, rows: list(map(wanted.issubset, context.graph.labels([row[name] for row in rows])))


def existence_predicate(name: str, kind: type) -> Evaluator:
    """Builds the test that an already bound variable of a pattern is neither null nor deleted."""

    def evaluate(context: Context, rows: Batch) -> list[Value]:
        column = [row[name] for row in rows]
        values.require_types(column, (kind,))
        return [value is not None and (kind is list or not context.is_deleted(value)) for value in column]

    return evaluate


def node_scan(name: str, scan: ColumnScan) -> Operator:
    def row_node_pairs(context: Context, batches: Batches) -> Iterator[Row]:
        nodes: list[Node] | None = None
        for batch in batches:
            context.host.check_deadline()
            for row in batch:
                if nodes is None:  # The first row streams the nodes, so that a LIMIT can end the scan.
                    nodes = []
                    for ids in scan.node_ids(context):
                        nodes += (found := list(map(Node, ids)))
                        yield from [{**row, name: node} for node in found]
                else:
                    yield from ({**row, name: node} for node in nodes)

    title = "All Node Scan" if scan.label is None else "Node By Label Scan"
    by_columns = f" by columns {', '.join(test.key for test in scan.tests)}" if scan.tests else ""
    detail = format_node_pattern(name, scan.label) + by_columns
    return Operator(title, lambda context, batches: batched(context, row_node_pairs(context, batches)), detail)


def hash_join(name: str, scan: ColumnScan, key: str, wanted: Evaluator) -> Operator:
    """Finds the nodes whose property equals a value of each row, with one scan for all rows."""

    def row_node_pairs(context: Context, batches: Batches) -> Iterator[Row]:
        table: dict[Hashable, list[Node]] | None = None
        for batch in batches:
            if table is None:
                table = {}
                for ids in scan.node_ids(context):
                    nodes = list(map(Node, ids))
                    for node, stored in zip(
                        nodes, values.distinct_keys(context.graph.property_values(nodes, key)), strict=True
                    ):
                        table.setdefault(stored, []).append(node)
            column = wanted(context, batch) if table else [None] * len(batch)
            for row, value, sought in zip(batch, column, values.distinct_keys(column), strict=True):
                if can_equal_property(value):
                    yield from ({**row, name: node} for node in table.get(sought, ()))

    detail = f"{format_node_pattern(name, scan.label)} on {key}"
    return Operator(
        "Value Hash Join", lambda context, batches: batched(context, row_node_pairs(context, batches)), detail
    )


def can_equal_property(value: Value) -> bool:
    """Whether a property can equal the value. NaN equals nothing, not even itself."""
    return type(value) in (str, int) or (values.is_storable_as_property(value) and bool(values.equal(value, value)))


def optional_match(plan: Sequence[Operator], names: Iterable[str], origin: str) -> Operator:
    """Builds OPTIONAL MATCH: a row for which the plan finds nothing gets nulls. The order of rows is preserved."""
    nulls = dict.fromkeys(names)
    in_order = not any(operator.reorders for operator in plan)

    def matches(context: Context, batch: Batch) -> Iterator[Row]:
        done = 0
        for match in chain.from_iterable(run_plan(plan, context, with_row_numbers(batch, origin))):
            if match[origin] > done:
                yield from (row | nulls for row in batch[done : match[origin]])
            done = match[origin] + 1
            yield match
        yield from (row | nulls for row in batch[done:])

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        for batch in batches:
            for some in [batch] if in_order else [[row] for row in batch]:
                yield from matches(context, some)

    return Operator("Optional", lambda context, batches: batched(context, rows(context, batches)), branches=[plan])


def unwind(name: str, source: Evaluator) -> Operator:
    """Builds the UNWIND operator. Any value other than a list or null counts as a list with one item."""

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        for batch in batches:
            for row, items in zip(batch, source(context, batch), strict=True):
                for item in items if type(items) is list else () if items is None else (items,):
                    yield {**row, name: item}

    return Operator("Unwind", lambda context, batches: batched(context, rows(context, batches)))


def unwind_range(name: str, bounds: Sequence[Evaluator]) -> Operator:
    """`UNWIND range(…)` never builds its list, so it may be of any length."""

    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        for batch in batches:
            for row, arguments in zip(batch, evaluate_tuples(bounds, context, batch), strict=True):
                if None not in arguments:
                    yield from ({**row, name: number} for number in integer_range(*arguments))

    return Operator("Unwind", lambda context, batches: batched(context, rows(context, batches)))
