"""Finds nodes and edges without a scan: by id, by an indexed value, or by a range of indexed values.

A condition that allows this becomes a probe. If a variable has several, each row uses the one that finds the fewest.
"""

from __future__ import annotations

import abc
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

from workers.engines.graph import ordering
from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.columns import ColumnScan
from workers.engines.graph.cypher.evaluators import evaluate_tuples
from workers.engines.graph.cypher.runtime import Batch, Batches, Context, Evaluator, Operator, Row, batched
from workers.engines.graph.cypher.scans import can_equal_property, format_node_pattern
from workers.engines.graph.model import Entity, EntityKind, Index, Node, Value

SCAN_NODES_MIN, SCAN_SPEED = 1024, 16


class Probe(abc.ABC):
    @abc.abstractmethod
    def estimate_matches(self, context: Context, batch: Batch) -> list[int]:
        """Estimates the number of entities that `find` yields for each row, at a much lower cost."""

    @abc.abstractmethod
    def find(self, context: Context, batch: Batch) -> Iterator[tuple[int, Entity]]:
        """Yields each matching entity with the position of its input row, in row order."""


def _lookup_values(column: list[Value], many: bool) -> Iterable[tuple[int, Value]]:
    """Pairs each position with the value that its row looks for, or with each distinct value of its list."""
    if not many:
        return enumerate(column)
    return (
        (position, value)
        for position, items in enumerate(column)
        if items
        for value in dict(zip(values.distinct_keys(items), items, strict=True)).values()
    )


@dataclass(frozen=True, slots=True)
class IdProbe(Probe):
    entity: EntityKind
    wanted: Evaluator
    many: bool  # `wanted` evaluates to a list of ids, as in `id(n) IN [...]`.

    def estimate_matches(self, context: Context, batch: Batch) -> list[int]:
        return [len(value or ()) if self.many else 1 for value in self.wanted(context, batch)]

    def find(self, context: Context, batch: Batch) -> Iterator[tuple[int, Entity]]:
        graph, of_nodes = context.graph, self.entity is EntityKind.NODE
        limit = graph.node_id_limit() if of_nodes else graph.edge_id_limit()
        for some in batched(context, _lookup_values(self.wanted(context, batch), self.many)):
            some = [(at, id_) for at, id_ in some if type(id_) in values.NUMBER and 0 <= id_ < limit and id_ % 1 == 0]
            ids = [int(id_) for _, id_ in some]
            found: Sequence[Entity | None]
            if of_nodes:
                found = [Node(id_) if exists else None for id_, exists in zip(ids, graph.nodes_exist(ids), strict=True)]
            else:
                found = graph.edges_by_id(ids)
            yield from ((at, entity) for (at, _), entity in zip(some, found, strict=True) if entity is not None)


@dataclass(frozen=True, slots=True)
class EqualityProbe(Probe):
    index: Index
    wanted: Evaluator
    many: bool

    def _lookup_batches(self, context: Context, batch: Batch) -> Iterator[list[tuple[int, Value]]]:
        return batched(
            context,
            (one for one in _lookup_values(self.wanted(context, batch), self.many) if can_equal_property(one[1])),
        )

    def estimate_matches(self, context: Context, batch: Batch) -> list[int]:
        sizes = [0] * len(batch)
        for some in self._lookup_batches(context, batch):
            counts = context.graph.count_index_matches(self.index, [value for _, value in some])
            for (position, _), count in zip(some, counts, strict=True):
                sizes[position] += count
        return sizes

    def find(self, context: Context, batch: Batch) -> Iterator[tuple[int, Entity]]:
        for some in self._lookup_batches(context, batch):
            found = context.graph.lookup(self.index, [value for _, value in some])
            for (position, _), entities in zip(some, found, strict=True):
                for entity in entities:
                    yield position, entity


@dataclass(frozen=True, slots=True)
class RangeProbe(Probe):
    """Finds entities in the order of their sort keys. It may find too many, so its conditions must still be tested."""

    index: Index
    operators: Sequence[str]  # The comparison operators, each read as `property operator bound`.
    bounds: Sequence[Evaluator]
    descending: bool = False

    def _key_ranges(self, context: Context, batch: Batch) -> list[ordering.KeyRange]:
        return [
            ordering.key_range(zip(self.operators, row, strict=True))
            for row in evaluate_tuples(self.bounds, context, batch)
        ]

    def estimate_matches(self, context: Context, batch: Batch) -> list[int]:
        return [context.graph.estimate_range_size(self.index, span) for span in self._key_ranges(context, batch)]

    def find(self, context: Context, batch: Batch) -> Iterator[tuple[int, Entity]]:
        for position, span in enumerate(self._key_ranges(context, batch)):
            context.host.check_deadline()
            for entity in context.graph.scan_index_range(self.index, span, self.descending):
                yield position, entity


@dataclass(frozen=True, slots=True)
class ColumnScanProbe(Probe):
    """Finds nodes by a column scan, which beats an index range that covers most of a label."""

    scan: ColumnScan

    def estimate_matches(self, context: Context, batch: Batch) -> list[int]:
        return [column_scan_cost(context)] * len(batch)

    def find(self, context: Context, batch: Batch) -> Iterator[tuple[int, Entity]]:
        for position in range(len(batch)):
            for ids in self.scan.node_ids(context):
                yield from ((position, Node(id_)) for id_ in ids)


def column_scan_cost(context: Context) -> int:
    """Estimates the cost of a column scan, as the number of nodes that an index finds in the same time."""
    return max(SCAN_NODES_MIN, context.graph.count_nodes(None) // SCAN_SPEED)


def most_selective_probes(probes: Sequence[Probe], context: Context, batch: Batch) -> list[tuple[int, int]]:
    """Returns, for each row, the estimated result size of its most selective probe, and that probe's position."""
    sizes = zip(*[probe.estimate_matches(context, batch) for probe in probes], strict=True)
    return [(min(some), some.index(min(some))) for some in sizes]


def _explain_title(name: str, probes: Sequence[Probe]) -> tuple[str, str]:
    first = probes[0]
    if isinstance(first, IdProbe):
        return f"{first.entity.name.title()} By Id Seek", format_node_pattern(name, None)
    indexed = [probe for probe in probes if isinstance(probe, EqualityProbe | RangeProbe)]
    keys = dict.fromkeys(probe.index.key + (" in order" if isinstance(probe, RangeProbe) else "") for probe in indexed)
    index = indexed[0].index
    return (
        f"{index.entity.name.title()} By Index Scan",
        f"{format_node_pattern(name, index.label)} on {' or '.join(keys)}",
    )


def index_seek(name: str, probes: Sequence[Probe]) -> Operator:
    def rows(context: Context, batches: Batches) -> Iterator[Row]:
        for batch in batches:
            runs = [(0, batch)]
            if len(probes) > 1:
                chosen = zip(most_selective_probes(probes, context, batch), batch, strict=True)
                runs = [(at, [row for _, row in some]) for at, some in groupby(chosen, lambda pair: pair[0][1])]
            for at, some in runs:
                for position, entity in probes[at].find(context, some):
                    yield {**some[position], name: entity}

    title, detail = _explain_title(name, probes)
    return Operator(title, lambda context, batches: batched(context, rows(context, batches)), detail)
