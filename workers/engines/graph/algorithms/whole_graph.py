"""PageRank and weakly connected components, as supersteps over the parts of a graph.

Each process reads the edges that leave its parts. The coordinator holds a few numbers for each node and no edges but
those of its own share, except that PageRank gathers all edges once if they fit into memory. All read the same version
of the graph, so the result does not depend on who did which part.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
from numpy.typing import NDArray

from workers.engines.graph.access import Graph, Ids, QueryEnvironment
from workers.engines.graph.algorithms.messages import Connect, Gather, Release, Spread, Subgraph, encode
from workers.engines.graph.algorithms.numbering import OUTSIDE, NodeNumbers, Pairs
from workers.engines.graph.algorithms.supersteps import Share, SuperstepCoordinator
from workers.engines.graph.model import PART_BITS, PART_NODES

DAMPING = 0.85
TOLERANCE = 1e-6  # PageRank ends when all ranks together change by less than this.
NODES_PER_READ = 8 * PART_NODES
GATHERED_EDGE_BYTES = 32  # The most memory that an edge takes while PageRank gathers and uses it.

Ranks = NDArray[np.float64]


def _numbers_in_parts(numbers: NodeNumbers, parts: Sequence[int]) -> Ids:
    return np.flatnonzero(np.isin(numbers.ids >> PART_BITS, parts))


def _component_ids(size: int, one: Ids, other: Ids) -> Ids:
    """Returns, for each of `size` vertices, the lowest vertex of its connected component."""
    # scipy is imported on first use, because that takes a third of a second and 30 MB.
    from scipy.sparse import coo_array
    from scipy.sparse.csgraph import connected_components

    _, components = connected_components(coo_array((np.ones(len(one), bool), (one, other)), (size, size)), False)
    least: Ids = np.unique(components, return_index=True)[1][components]
    return least


class EdgePartition:
    """One process's share of a subgraph: the edges whose source nodes are in the given parts."""

    def __init__(self, graph: Graph, subgraph: Subgraph, parts: Sequence[int], check: Callable[[], None]) -> None:
        self.numbers = NodeNumbers(graph, subgraph)
        self.nodes = _numbers_in_parts(self.numbers, parts)
        sources, targets = [self.nodes[:0]], [self.nodes[:0]]
        for start in range(0, len(self.nodes), NODES_PER_READ):
            check()
            ids = self.numbers.ids[self.nodes[start : start + NODES_PER_READ]]
            source, target = map(self.numbers.of, graph.edge_arrays(ids, subgraph.types))
            kept = target != OUTSIDE
            sources.append(source if kept.all() else source[kept])
            targets.append(target if kept.all() else target[kept])
        self.numbers.free_table()
        # Renumber the touched nodes from 0, so that a step's cost depends only on the size of this share.
        target = np.concatenate(targets)
        self._touched = np.zeros(len(self.numbers), bool)
        self._touched[self.nodes] = self._touched[target] = True
        places = np.cumsum(self._touched) - 1
        self._count = np.count_nonzero(self._touched)
        self._own, self._targets = places[self.nodes], places[target]  # The edges are in the order of their sources.
        self._degrees = np.bincount(np.concatenate(sources), minlength=len(self.numbers))[self.nodes]

    def spread_ranks(self, ranks: Ranks) -> Pairs:
        """Divides each node's rank among its edges, and returns the sums by target."""
        flows = np.repeat(ranks / np.maximum(self._degrees, 1), self._degrees)
        return self._touched, np.bincount(self._targets, flows, self._count).astype("<f8", copy=False)

    def pack_edges(self) -> bytes:
        ids = self.numbers.ids
        ends = np.repeat(ids[self.nodes], self._degrees), ids[self._touched][self._targets]
        return np.column_stack(ends).astype("<u4").tobytes()

    def find_components(self) -> Pairs:
        ids = self.numbers.ids[self._touched].astype("<i8")
        if not self._count:
            return self._touched, ids
        return self._touched, ids[_component_ids(len(ids), np.repeat(self._own, self._degrees), self._targets)]


def page_rank(graph: Graph, host: QueryEnvironment, subgraph: Subgraph) -> tuple[Ids, Ranks]:
    """Returns the nodes and their ranks, which add up to 1. Parallel edges count as often as they occur."""
    numbers = NodeNumbers(graph, subgraph)
    if not len(numbers):
        return numbers.ids, np.zeros(0)
    supersteps = SuperstepCoordinator(host, np.unique(numbers.ids >> PART_BITS).tolist())
    fits = graph.count_edges(None) * GATHERED_EDGE_BYTES < host.gathered_bytes_max and numbers.ids[-1] < 1 << 32
    return numbers.ids, (_rank_gathered if fits else _rank_distributed)(graph, host, subgraph, supersteps, numbers)


def _iterate_ranks(count: int, spread: Callable[[Ranks], Ranks]) -> Ranks:
    """Iterates until the ranks settle. `spread` returns the rank that flows to each node along its edges."""
    change = 1.0
    ranks: Ranks = np.full(count, 1 / count)
    while change >= TOLERANCE:
        following = spread(ranks) * DAMPING
        # What did not flow along an edge, because of damping or because a node has none, goes to all nodes alike.
        following += (1 - following.sum()) / count
        change, ranks = np.abs(following - ranks).sum(), following
    return ranks


def _rank_gathered(
    graph: Graph, host: QueryEnvironment, subgraph: Subgraph, supersteps: SuperstepCoordinator, numbers: NodeNumbers
) -> Ranks:
    """Fetches the edges in one superstep, and iterates in this process."""
    packed = supersteps.run_superstep(
        lambda share: encode(Gather(share, subgraph)),
        lambda reply: reply,
        lambda share: EdgePartition(graph, subgraph, share, host.check_deadline).pack_edges(),
    )
    sources, targets = map(numbers.of, np.frombuffer(b"".join(packed), "<u4").reshape(-1, 2).T)
    degrees = np.maximum(np.bincount(sources, minlength=len(numbers)), 1)

    def spread(ranks: Ranks) -> Ranks:
        host.check_deadline()
        return np.bincount(targets, (ranks / degrees)[sources], len(ranks)).astype(np.float64, copy=False)

    return _iterate_ranks(len(numbers), spread)


def _rank_distributed(
    graph: Graph, host: QueryEnvironment, subgraph: Subgraph, supersteps: SuperstepCoordinator, numbers: NodeNumbers
) -> Ranks:
    """Leaves the edges with their processes, and exchanges the ranks in each iteration."""
    run = int(host.random() * (1 << 53))
    own: dict[Share, EdgePartition] = {}
    dealt: dict[Share, Ids] = {}

    def spread(ranks: Ranks) -> Ranks:
        def request(share: Share) -> bytes:
            if share not in dealt:
                dealt[share] = _numbers_in_parts(numbers, share)
            return encode(Spread(share, run, subgraph, ranks[dealt[share]].astype("<f8").tobytes(), dense=True))

        def local(share: Share) -> Pairs:
            if share not in own:
                own[share] = EdgePartition(graph, subgraph, share, host.check_deadline)
            return own[share].spread_ranks(ranks[own[share].nodes])

        flows = np.zeros_like(ranks)
        for targets, sums in supersteps.run_superstep(request, lambda reply: numbers.unpack(reply, "<f8"), local):
            flows[targets] += sums
        return flows

    settled = _iterate_ranks(len(numbers), spread)
    supersteps.notify_other_processes(lambda share: encode(Release(share, run)))
    return settled


def connected_components(graph: Graph, host: QueryEnvironment, subgraph: Subgraph) -> tuple[Ids, Ids]:
    """Returns the nodes, and for each the least id in its component. It takes one superstep."""
    numbers = NodeNumbers(graph, subgraph)
    if not len(numbers):
        return numbers.ids, numbers.ids
    answers = SuperstepCoordinator(host, np.unique(numbers.ids >> PART_BITS).tolist()).run_superstep(
        lambda share: encode(Connect(share, subgraph, dense=True)),
        lambda reply: numbers.unpack(reply, "<i8"),
        lambda share: EdgePartition(graph, subgraph, share, host.check_deadline).find_components(),
    )
    touched = np.concatenate([np.flatnonzero(mask) for mask, _ in answers])
    joined = numbers.of(np.concatenate([least for _, least in answers]))
    return numbers.ids, numbers.ids[_component_ids(len(numbers), touched, joined)]
