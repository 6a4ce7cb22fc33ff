"""The nodes at which a path of variable length can end, without listing the paths."""

from __future__ import annotations

from collections.abc import Iterator

from workers.engines.graph.access import QueryEnvironment
from workers.engines.graph.algorithms.steps import EdgeReader

NODES_AT_ONCE = 4096


def reachable_nodes(steps: EdgeReader, host: QueryEnvironment, start: int, hops: tuple[int, int]) -> Iterator[int]:
    """Yields each node that `start` reaches without repeating an edge, once. The minimum in `hops` must be 0 or 1.

    The shortest way to another node repeats no edge. The start itself is an end if it lies on a cycle that is short
    enough. Without a direction, such a cycle shows as an edge between two branches of the search.
    """
    least, most = hops
    is_directed, has_start = len(steps.directions) == 1, least == 0
    if has_start:
        yield start
    seen, frontier, depth = (
        {start: (0, start)},
        [start],
        0,
    )  # For each node its depth, and the first node of its branch.
    while frontier and depth < most:
        following = []
        for first in range(0, len(frontier), NODES_AT_ONCE):
            host.check_deadline()
            for node, others in steps.neighbours(frontier[first : first + NODES_AT_ONCE]).items():
                branch = seen[node][1]
                for other in others:
                    if other not in seen:
                        seen[other] = depth + 1, branch if depth else other
                        following.append(other)
                        yield other
                    elif not has_start:
                        if is_directed or other == start:
                            has_start = other == start and (is_directed or not depth)
                        else:
                            has_start = seen[other][1] != branch and depth + seen[other][0] < most
                        if has_start:
                            yield start
        frontier, depth = following, depth + 1
