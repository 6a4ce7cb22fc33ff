"""One step along the edges of a graph, in one or both directions, for many nodes at once."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from workers.engines.graph.access import Graph
from workers.engines.graph.model import Direction, Edge


def reverse_directions(directions: tuple[Direction, ...]) -> tuple[Direction, ...]:
    if len(directions) == 2:
        return directions
    return (Direction.IN if directions[0] is Direction.OUT else Direction.OUT,)


def other_end(edge: Edge, node: int) -> int:
    return edge.target if edge.source == node else edge.source


class EdgeReader(NamedTuple):
    """Reads the edges of given types and directions. A self-loop is returned once, even for both directions."""

    graph: Graph
    directions: tuple[Direction, ...]
    types: Collection[str]
    keep: Callable[[list[Edge]], list[Edge]] | None = None  # Filters the edges by their properties.

    def edges(self, nodes: Iterable[int]) -> Mapping[int, list[Edge]]:
        distinct = list(dict.fromkeys(nodes))
        lists = self.graph.edges(distinct, self.directions[0], self.types)
        if len(self.directions) == 2:
            others = self.graph.edges(distinct, self.directions[1], self.types)
            pairs = zip(lists, others, strict=True)
            lists = [first + [edge for edge in second if edge.source != edge.target] for first, second in pairs]
        return dict(zip(distinct, self._filter_edges(lists), strict=True))

    def edge_pages(self, node: int) -> Iterator[list[Edge]]:
        """Yields one node's edges in pages, which are fetched on demand."""
        for position, direction in enumerate(self.directions):
            for page in self.graph.edge_pages(node, direction, self.types):
                yield from self._filter_edges(
                    [[edge for edge in page if edge.source != edge.target] if position else page]
                )

    def high_degree_nodes(self, nodes: Sequence[int], edges_max: int) -> dict[int, int]:
        """Returns the nodes with more than `edges_max` stored edges of any type, each with their number."""
        degrees = map(sum, zip(*[self.graph.stored_degrees(nodes, way) for way in self.directions], strict=True))
        return {node: degree for node, degree in zip(nodes, degrees, strict=True) if degree > edges_max}

    def neighbours(self, nodes: Iterable[int]) -> Mapping[int, Sequence[int]]:
        """The other end of each edge that `edges` finds."""
        if self.keep:
            return {node: [other_end(edge, node) for edge in edges] for node, edges in self.edges(nodes).items()}
        distinct = list(dict.fromkeys(nodes))
        found = dict(zip(distinct, self.graph.neighbours(distinct, self.directions[0], self.types), strict=True))
        if len(self.directions) == 2:
            for node, others in zip(
                distinct, self.graph.neighbours(distinct, self.directions[1], self.types), strict=True
            ):
                found[node] = [*found[node], *(other for other in others if other != node)]
        return found

    def edges_between(self, pairs: Sequence[tuple[int, int]]) -> list[list[Edge]]:
        """The edges that lead from the first node of each pair to the second."""
        if self.directions == (Direction.OUT,):
            return self._filter_edges(self.graph.edges_between(pairs, self.types))
        lists = self.graph.edges_between([(end, start) for start, end in pairs], self.types)
        if len(self.directions) == 2:
            both = zip(pairs, self.graph.edges_between(pairs, self.types), lists, strict=True)
            lists = [outgoing if start == end else outgoing + incoming for (start, end), outgoing, incoming in both]
        return self._filter_edges(lists)

    def _filter_edges(self, lists: list[list[Edge]]) -> list[list[Edge]]:
        if self.keep is None:
            return lists
        kept = set(self.keep([edge for edges in lists for edge in edges]))
        return [[edge for edge in edges if edge in kept] for edges in lists]
