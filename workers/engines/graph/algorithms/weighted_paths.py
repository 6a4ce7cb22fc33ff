"""The lightest paths from a node, within limits on their length and cost. No path visits a node twice.

With a target, frontiers are first relaxed backwards from it, each in one scatter to the shards. That gives every node
the least weight, cost and length that remain from there. A best-first search (A*) then goes straight along the
lightest path, and leaves it only as far as the limits, or the wish for more paths, force it to.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from workers.engines.graph.access import Graph, QueryEnvironment
from workers.engines.graph.algorithms.shortest_paths import frontier_batches
from workers.engines.graph.algorithms.steps import EdgeReader, other_end, reverse_directions
from workers.engines.graph.model import Direction, Edge, GraphError


class PathRequest(NamedTuple):
    source: int
    target: int | None  # None asks for paths to any node.
    directions: tuple[Direction, ...]
    types: Collection[str]
    weight_key: str | None  # An edge without this property, or any edge if there is no key, weighs 1.
    cost_key: str | None  # The property with an edge's cost, which defaults to 1.
    length_max: float
    cost_max: float
    path_count: int  # How many paths, lightest first; 0 asks for all that share the least weight.


def _edge_weights(graph: Graph, edges: Sequence[Edge], key: str | None) -> list[float]:
    if key is None:
        return [1.0] * len(edges)
    amounts = [1 if value is None else value for value in graph.property_values(edges, key)]
    if not all(type(amount) in (int, float) and 0 <= amount < math.inf for amount in amounts):
        raise GraphError(f"The property '{key}' of a relationship on the way is not a non-negative number")
    return list(map(float, amounts))


def _distances_to_target(
    graph: Graph, host: QueryEnvironment, request: PathRequest, key: str | None, limit: float
) -> dict[int, float]:
    """The least sum of a property from each node to the target. Leaves out the nodes where it exceeds the limit."""
    assert request.target is not None
    steps = EdgeReader(graph, reverse_directions(request.directions), request.types)
    only_lightest = request.path_count <= 1 and request.length_max == request.cost_max == math.inf
    sums, frontier, rounds = {request.target: 0.0}, {request.target}, 0
    while frontier and rounds < request.length_max:
        improved = set()
        for some in frontier_batches(host, frontier):
            if only_lightest:
                limit = sums.get(request.source, math.inf)
            lists = steps.edges(node for node in some if not _exceeds_limit(sums[node], limit))
            pairs = [(node, edge) for node, edges in lists.items() for edge in edges]
            for (node, edge), amount in zip(pairs, _edge_weights(graph, [edge for _, edge in pairs], key), strict=True):
                other, total = other_end(edge, node), sums[node] + amount
                if total < sums.get(other, math.inf) and not _exceeds_limit(total, limit):
                    sums[other] = total
                    improved.add(other)
        frontier, rounds = improved, rounds + 1
    return sums


def _exceeds_limit(amount: float, limit: float) -> bool:
    """Tests `amount > limit` with a tolerance, because floating-point sums depend on the order of their terms."""
    return amount > limit * (1 + 1e-12)


class _PathSearch:
    def __init__(self, graph: Graph, host: QueryEnvironment, request: PathRequest) -> None:
        self._graph, self._host, self._request = graph, host, request
        self._steps = EdgeReader(graph, request.directions, request.types)
        self._known: dict[int, list[tuple[Edge, int, float, float]]] = {}
        self._weights = self._costs = self._lengths = None
        if request.target is not None:
            self._weights = _distances_to_target(graph, host, request, request.weight_key, math.inf)
            if request.cost_max < math.inf:
                self._costs = _distances_to_target(graph, host, request, request.cost_key, request.cost_max)
            if request.length_max < math.inf:
                self._lengths = _distances_to_target(graph, host, request, None, request.length_max)

    def _next_edges(self, node: int) -> list[tuple[Edge, int, float, float]]:
        if node not in self._known:
            edges = self._steps.edges([node])[node]
            weights = _edge_weights(self._graph, edges, self._request.weight_key)
            costs = _edge_weights(self._graph, edges, self._request.cost_key)
            self._known[node] = list(zip(edges, [other_end(edge, node) for edge in edges], weights, costs, strict=True))
        return self._known[node]

    def paths(self) -> Iterator[tuple[list[Edge], float, float]]:
        """Yields the edges, weight and cost of each path, lightest first."""
        request, order = self._request, itertools.count()
        # Among equally promising paths the longest goes first, so that ties do not make the search broad.
        heap: list[tuple[float, int, int, int, float, float, _Link]] = [(0.0, 0, 0, request.source, 0.0, 0.0, None)]
        least = math.inf
        while heap and not _exceeds_limit(heap[0][0], least):
            self._host.check_deadline()
            if len(heap) > self._host.rows_max:
                raise GraphError(f"The search holds more than {self._host.rows_max} paths; lower maxLen or maxCost")
            _, _, _, node, weight, cost, link = heapq.heappop(heap)
            edges = _collect_path_edges(link)
            if edges and request.target in (None, node):
                yield edges, weight, cost
                least = min(least, weight) if request.path_count == 0 else least
                if request.target is not None:
                    continue
            visited = {node, *(end for edge in edges for end in (edge.source, edge.target))}
            for edge, other, more_weight, more_cost in self._next_edges(node):
                estimate = weight + more_weight + _remaining_distance(self._weights, other)
                if other in visited or estimate == math.inf:
                    continue
                too_long = len(edges) + 1 + _remaining_distance(self._lengths, other) > request.length_max
                if not too_long and not _exceeds_limit(
                    cost + more_cost + _remaining_distance(self._costs, other), request.cost_max
                ):
                    entry = other, weight + more_weight, cost + more_cost, (edge, link)
                    heapq.heappush(heap, (float(f"{estimate:.13g}"), -len(edges), next(order), *entry))


_Link = tuple[Edge, "_Link"] | None  # The last edge of a path, and the path before it.


def _collect_path_edges(link: _Link) -> list[Edge]:
    edges = []
    while link is not None:
        edge, link = link
        edges.append(edge)
    return edges[::-1]


def _remaining_distance(remaining: dict[int, float] | None, node: int) -> float:
    return 0.0 if remaining is None else remaining.get(node, math.inf)


def cheapest_paths(
    graph: Graph, host: QueryEnvironment, request: PathRequest
) -> Iterator[tuple[list[Edge], float, float]]:
    if request.source == request.target:
        return iter(())
    return itertools.islice(_PathSearch(graph, host, request).paths(), request.path_count or None)
