"""PageRank and weakly connected components, as supersteps over the parts of a graph.

Each process reads the edges that leave its parts. The coordinator holds a few numbers for each node and no edges but
those of its own share, except that PageRank gathers all edges once if they fit into memory. All read the same version
of the graph, so the result does not depend on who did which part.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from workers.engines.graph.access import Graph, Ids, QueryEnvironment
from workers.engines.graph.algorithms.messages import Connect, Gather, Release, Spread, Subgraph, encode
from workers.engines.graph.algorithms.supersteps import Share, SuperstepCoordinator
from workers.engines.graph.model import PART_BITS, PART_NODES

DAMPING = 0.85
TOLERANCE = 1e-6  # PageRank ends when all ranks together change by less than this.
NODES_PER_READ = 8 * PART_NODES
GATHERED_EDGE_BYTES = 32  # The most memory that an edge takes while PageRank gathers and uses it.

Ranks = NDArray[np.float64]
Mask = NDArray[np.bool_]  # Selects nodes: one flag for each node id.
Pairs = tuple[Mask, NDArray[Any]]  # A set of nodes, and an 8-byte number for each of them.


def pack_node_values(pairs: Pairs) -> bytes:
    return pairs[1].tobytes() + np.packbits(pairs[0]).tobytes()


def _unpack_node_values(reply: bytes, ids: int, kind: str) -> Pairs:
    start = len(reply) - (ids + 7) // 8
    mask = np.unpackbits(np.frombuffer(reply, np.uint8, offset=start), count=ids).view(bool)
    return mask, np.frombuffer(reply, kind, start // 8)


def _node_mask(graph: Graph, subgraph: Subgraph) -> Mask:
    """Whether each id is a node of the subgraph."""
    inside = np.zeros(graph.node_id_limit(), bool)
    parts = range(-(-len(inside) // PART_NODES))
    for label in subgraph.labels or (None,):
        for members in graph.node_ids_by_part(parts, label):
            inside[members] = True
    return inside


def _nodes_in_parts(nodes: Ids, parts: Sequence[int]) -> Ids:
    return nodes[np.isin(nodes >> PART_BITS, parts)]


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
        inside = _node_mask(graph, subgraph)
        self.nodes = _nodes_in_parts(np.flatnonzero(inside), parts)
        sources, targets = [self.nodes[:0]], [self.nodes[:0]]
        for start in range(0, len(self.nodes), NODES_PER_READ):
            check()
            source, target = graph.edge_arrays(self.nodes[start : start + NODES_PER_READ], subgraph.types)
            kept = inside[target]
            sources.append(source if kept.all() else source[kept])
            targets.append(target if kept.all() else target[kept])
        # Renumber the touched nodes from 0, so that a step's cost depends only on the size of this share.
        target = np.concatenate(targets)
        self._touched = np.zeros(len(inside), bool)
        self._touched[self.nodes] = self._touched[target] = True
        numbers = np.cumsum(self._touched) - 1
        self._count = np.count_nonzero(self._touched)
        self._own, self._targets = numbers[self.nodes], numbers[target]  # The edges are in the order of their sources.
        self._degrees = np.bincount(np.concatenate(sources), minlength=len(inside))[self.nodes]

    def spread_ranks(self, ranks: Ranks) -> Pairs:
        """Divides each node's rank among its edges, and returns the sums by target."""
        flows = np.repeat(ranks / np.maximum(self._degrees, 1), self._degrees)
        return self._touched, np.bincount(self._targets, flows, self._count).astype("<f8", copy=False)

    def pack_edges(self) -> bytes:
        ends = np.repeat(self.nodes, self._degrees), np.flatnonzero(self._touched)[self._targets]
        return np.column_stack(ends).astype("<u4").tobytes()

    def find_components(self) -> Pairs:
        ids = np.flatnonzero(self._touched).astype("<i8")
        if not self._count:
            return self._touched, ids
        return self._touched, ids[_component_ids(len(ids), np.repeat(self._own, self._degrees), self._targets)]


def page_rank(graph: Graph, host: QueryEnvironment, subgraph: Subgraph) -> tuple[Ids, Ranks]:
    """Returns the nodes and their ranks, which add up to 1. Parallel edges count as often as they occur."""
    inside = _node_mask(graph, subgraph)
    nodes = np.flatnonzero(inside)
    if not len(nodes):
        return nodes, np.zeros(0)
    supersteps = SuperstepCoordinator(host, np.unique(nodes >> PART_BITS).tolist())
    fits = graph.count_edges(None) * GATHERED_EDGE_BYTES < host.gathered_bytes_max and len(inside) <= 1 << 32
    return nodes, (_rank_gathered if fits else _rank_distributed)(graph, host, subgraph, supersteps, inside)[nodes]


def _iterate_ranks(inside: Mask, spread: Callable[[Ranks], Ranks]) -> Ranks:
    """Iterates until the ranks settle. `spread` returns the rank that flows to each node along its edges."""
    count, change = np.count_nonzero(inside), 1.0
    ranks: Ranks = inside / count
    while change >= TOLERANCE:
        following = spread(ranks) * DAMPING
        # What did not flow along an edge, because of damping or because a node has none, goes to all nodes alike.
        following += inside * ((1 - following.sum()) / count)
        change, ranks = np.abs(following - ranks).sum(), following
    return ranks


def _rank_gathered(
    graph: Graph, host: QueryEnvironment, subgraph: Subgraph, supersteps: SuperstepCoordinator, inside: Mask
) -> Ranks:
    """Fetches the edges in one superstep, and iterates in this process."""
    packed = supersteps.run_superstep(
        lambda share: encode(Gather(share, subgraph)),
        lambda reply: reply,
        lambda share: EdgePartition(graph, subgraph, share, host.check_deadline).pack_edges(),
    )
    sources, targets = np.frombuffer(b"".join(packed), "<u4").reshape(-1, 2).T.astype(np.intp, order="C")
    degrees = np.maximum(np.bincount(sources, minlength=len(inside)), 1)

    def spread(ranks: Ranks) -> Ranks:
        host.check_deadline()
        return np.bincount(targets, (ranks / degrees)[sources], len(ranks)).astype(np.float64, copy=False)

    return _iterate_ranks(inside, spread)


def _rank_distributed(
    graph: Graph, host: QueryEnvironment, subgraph: Subgraph, supersteps: SuperstepCoordinator, inside: Mask
) -> Ranks:
    """Leaves the edges with their processes, and exchanges the ranks in each iteration."""
    nodes, run = np.flatnonzero(inside), int(host.random() * (1 << 53))
    own: dict[Share, EdgePartition] = {}
    dealt: dict[Share, Ids] = {}

    def spread(ranks: Ranks) -> Ranks:
        def request(share: Share) -> bytes:
            if share not in dealt:
                dealt[share] = _nodes_in_parts(nodes, share)
            return encode(Spread(share, run, subgraph, ranks[dealt[share]].astype("<f8").tobytes()))

        def local(share: Share) -> Pairs:
            if share not in own:
                own[share] = EdgePartition(graph, subgraph, share, host.check_deadline)
            return own[share].spread_ranks(ranks[own[share].nodes])

        flows = np.zeros_like(ranks)
        for targets, sums in supersteps.run_superstep(
            request, lambda reply: _unpack_node_values(reply, len(inside), "<f8"), local
        ):
            flows[targets] += sums
        return flows

    settled = _iterate_ranks(inside, spread)
    supersteps.notify_other_processes(lambda share: encode(Release(share, run)))
    return settled


def connected_components(graph: Graph, host: QueryEnvironment, subgraph: Subgraph) -> tuple[Ids, Ids]:
    """Returns the nodes, and for each the least id in its component. It takes one superstep."""
    nodes = np.flatnonzero(_node_mask(graph, subgraph))
    if not len(nodes):
        return nodes, nodes
    answers = SuperstepCoordinator(host, np.unique(nodes >> PART_BITS).tolist()).run_superstep(
        lambda share: encode(Connect(share, subgraph)),
        lambda reply: _unpack_node_values(reply, graph.node_id_limit(), "<i8"),
        lambda share: EdgePartition(graph, subgraph, share, host.check_deadline).find_components(),
    )
    touched = np.concatenate([np.flatnonzero(mask) for mask, _ in answers])
    joined = np.concatenate([least for _, least in answers])
    return nodes, _component_ids(graph.node_id_limit(), touched, joined)[nodes]
