"""Scans by columns: filters and counts the nodes of a part without making a row for each node.

A column holds one property of a part's nodes as its distinct values and a code for each node, and stays in the graph's
cache until one of those nodes changes. A condition is evaluated once for each distinct value, by the same evaluator
that rows use, so both ways agree on every type, null and error.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from workers.engines.graph.access import Graph, Ids
from workers.engines.graph.cypher.runtime import Context, Evaluator
from workers.engines.graph.model import Node, Value

PARTS_PER_FETCH = 64
TESTED = "value"  # The variable in which a ColumnPredicate receives the property's value.

# The distinct combinations of some properties in some parts, each with the number of nodes that have it.
Summary = list[tuple[Sequence[Value], int]]


class _Column(NamedTuple):
    values: list[Value]
    codes: NDArray[np.uint16]  # For each node with the label, in the order of ids, its position in `values`.


class ColumnPredicate(NamedTuple):
    """A condition that depends on one property alone."""

    key: str
    evaluate: Evaluator


def _exact_value_key(value: Value) -> object:
    """Returns a key that distinguishes 1, 1.0 and true, and 0.0 from -0.0. Each list object has its own key."""
    kind = type(value)
    return kind, id(value) if kind is list else value.hex() if kind is float else value


def _encode_column(stored: list[Value]) -> tuple[_Column, int]:
    distinct: list[Value] = []
    known: dict[object, int] = {}
    codes = []
    for value in stored:
        key = value if type(value) is str or type(value) is int else _exact_value_key(value)
        code = known.setdefault(key, len(distinct))
        if code == len(distinct):
            distinct.append(value)
        codes.append(code)
    size = sum(sys.getsizeof(value) * (4 if type(value) is list else 1) + 8 for value in distinct)
    return _Column(distinct, np.array(codes, np.uint16)), size + 2 * len(codes)


@dataclass(frozen=True, slots=True)
class ColumnScan:
    """The nodes with a label, or all nodes, that pass some tests."""

    label: str | None
    tests: Sequence[ColumnPredicate]

    def node_ids(self, context: Context) -> Iterator[list[int]]:
        for part, members in self._node_ids_by_part(context, context.graph.parts_with_nodes()):
            yield (members[self._matching_positions(context, part, members)] if self.tests else members).tolist()

    def summarize(self, context: Context, parts: Sequence[int], keys: Sequence[str]) -> Summary:
        summary: Summary = []
        for part, members in self._node_ids_by_part(context, parts):
            positions = self._matching_positions(context, part, members)
            columns = [self._load_column(context.graph, part, members, key) for key in keys]
            combined = np.zeros(len(positions), np.int64)
            for number, column in enumerate(columns):
                if number >= 2:  # Renumber the combinations, so that their codes never overflow.
                    combined = np.unique(combined, return_inverse=True)[1]
                combined = combined * len(column.values) + column.codes[positions]
            _, firsts, counts = np.unique(combined, return_index=True, return_counts=True)
            found = [[column.values[code] for code in column.codes[positions[firsts]].tolist()] for column in columns]
            summary += zip(zip(*found, strict=True) if keys else [()] * len(counts), counts.tolist(), strict=True)
        return summary

    def _node_ids_by_part(self, context: Context, parts: Sequence[int]) -> Iterator[tuple[int, Ids]]:
        for start in range(0, len(parts), PARTS_PER_FETCH):
            some = parts[start : start + PARTS_PER_FETCH]
            for part, members in zip(some, context.graph.node_ids_by_part(some, self.label), strict=True):
                context.host.check_deadline()
                if len(members):
                    yield part, members

    def _load_column(self, graph: Graph, part: int, members: Ids, key: str) -> _Column:
        def build() -> tuple[_Column, int]:
            return _encode_column(graph.property_values(list(map(Node, members.tolist())), key))

        return graph.cached_for_part(part, (self.label, key), build)

    def _matching_positions(self, context: Context, part: int, members: Ids) -> Ids:
        """Returns the positions in `members` that pass all tests. Each test sees only nodes that passed earlier
        ones."""
        positions = np.arange(len(members))
        for key, evaluate in self.tests:
            if not len(positions):
                break
            column = self._load_column(context.graph, part, members, key)
            codes = column.codes[positions]
            used = np.flatnonzero(np.bincount(codes))
            passes = np.zeros(len(column.values), bool)
            passes[used] = evaluate(context, [{TESTED: column.values[code]} for code in used.tolist()])
            positions = positions[passes[codes]]
        return positions
