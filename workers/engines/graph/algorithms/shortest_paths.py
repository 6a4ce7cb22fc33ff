"""Unweighted searches: shortest paths between two nodes, and breadth-first search from one node."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice
from typing import NamedTuple

from workers.engines.graph.access import QueryEnvironment
from workers.engines.graph.algorithms.steps import EdgeReader
from workers.engines.graph.model import Edge

NODES_PER_READ = 4096


def frontier_batches(host: QueryEnvironment, nodes: Collection[int]) -> Iterator[list[int]]:
    """Cuts a frontier into the pieces that are read at once, and checks the deadline before each."""
    source = iter(nodes)
    while some := list(islice(source, NODES_PER_READ)):
        host.check_deadline()
        yield some


class ShortestPaths(NamedTuple):
    """Searches from both ends, always extending the side whose frontier is smaller."""

    forward: EdgeReader
    backward: EdgeReader
    host: QueryEnvironment

    def find(self, source: int, target: int, length_max: int) -> Iterator[list[Edge]]:
        """Yields the edges of each shortest path between two different nodes."""
        levels = [{int(source)}], [{int(target)}]
        seen = {int(source)}, {int(target)}
        for _ in range(length_max):
            side = int(len(levels[1][-1]) < len(levels[0][-1]))
            frontier = self._expand_frontier(self.backward if side else self.forward, levels[side][-1]) - seen[side]
            if not frontier:
                return
            levels[side].append(frontier)
            seen[side].update(frontier)
            if met := frontier & levels[1 - side][-1]:
                before = self._prune_levels(self.backward, met, levels[0])
                after = self._prune_levels(self.forward, met, levels[1])
                yield from self._enumerate_paths([*reversed(before), met, *after])
                return

    def _expand_frontier(self, steps: EdgeReader, nodes: set[int]) -> set[int]:
        reached: set[int] = set()
        for some in frontier_batches(self.host, nodes):
            reached.update(*steps.neighbours(some).values())
        return reached

    def _prune_levels(self, steps: EdgeReader, met: set[int], levels: list[set[int]]) -> list[set[int]]:
        """Goes back from where the searches met, and keeps of each level the nodes that lie on a shortest path."""
        narrowed = [met]
        for level in reversed(levels[:-1]):
            narrowed.append(level if len(level) == 1 else self._expand_frontier(steps, narrowed[-1]) & level)
        return narrowed[1:]

    def _enumerate_paths(self, levels: list[set[int]]) -> Iterator[list[Edge]]:
        """Enumerates the paths through the levels, depth first. Every node in them leads on to the target."""
        known: dict[int, list[tuple[Edge, int]]] = {}

        def next_path_edges(node: int, depth: int) -> Iterator[tuple[Edge, int]]:
            if node not in known:
                self.host.check_deadline()
                following = levels[depth + 1]
                if len(following) > 1:
                    following = following.intersection(self.forward.neighbours([node])[node])
                ends = sorted(following)
                lists = self.forward.edges_between([(node, end) for end in ends])
                known[node] = [(edge, end) for end, edges in zip(ends, lists, strict=True) for edge in edges]
            return iter(known[node])

        path: list[Edge] = []
        choices = [next_path_edges(min(levels[0]), 0)]
        while choices:
            choice = next(choices[-1], None)
            del path[len(choices) - 1 :]
            if choice is None:
                choices.pop()
            elif len(choices) == len(levels) - 1:
                yield [*path, choice[0]]
            else:
                path.append(choice[0])
                choices.append(next_path_edges(choice[1], len(choices)))


def breadth_first(steps: EdgeReader, host: QueryEnvironment, source: int, depth_max: int) -> list[Edge]:
    """Searches along outgoing edges. Returns the edge by which each node was first reached, nearest nodes first."""
    seen, frontier = {source}, [source]
    tree: list[Edge] = []
    for _ in range(depth_max):
        known = len(tree)
        for some in frontier_batches(host, frontier):
            for edges in steps.edges(some).values():
                for edge in edges:
                    if edge.target not in seen:
                        seen.add(edge.target)
                        tree.append(edge)
        if not (frontier := [edge.target for edge in tree[known:]]):
            break
    return tree
