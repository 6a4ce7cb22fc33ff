"""GRAPH.COPY … PARTITION: gives the nodes new ids, so that neighbours lie in the same part or in nearby vShards.

METIS bisects the graph recursively, and the pieces fill the parts in the order of their vShards. So any range of
vShards holds closely connected pieces, and later splits and moves of groups keep them together.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby
from typing import Any, NamedTuple

import numpy as np

from workers.engines.graph.access import Ids
from workers.engines.graph.model import PART_BITS, PART_NODES, Direction, Edge, GraphError, Node
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.layout import SPREAD, GraphKeys
from workers.engines.graph.storage.reading import GraphReader

SHARE_UNITS = 1 << 40  # pymetis wants shares that add up to exactly 1, which fractions of a power of two do.
# METIS takes quadratic time in the number of components, so small ones bypass it and follow one another.
SMALL_COMPONENT_NODES = 128


class GraphSplit(NamedTuple):
    nodes: Ids  # The ids in the source, ascending.
    new_ids: Ids  # The id of each of these nodes in the copy.
    edges: int
    cut_before: int  # The number of edges whose ends lie in different vShards.
    cut_after: int


def _count_cut(ends: Ids) -> int:
    places = (ends >> PART_BITS) % SPREAD
    return int(np.count_nonzero(places[0] != places[1]))


def _order_by_piece(weights: Any, limits: Ids) -> Ids:
    """Orders the nodes of a sparse matrix so that few edges cross these ascending positions."""
    import pymetis  # an optional package

    count = weights.shape[0]
    if count <= limits[0]:
        return np.arange(count)
    bounds = np.array([0, *limits[limits < count], count])
    shares = (np.diff(np.round(bounds / count * SHARE_UNITS)) / SHARE_UNITS).tolist()
    adjacency = pymetis.CSRAdjacency(weights.indptr, weights.indices)
    _, pieces = pymetis.part_graph(len(shares), adjacency, eweights=weights.data, tpwgts=shares, recursive=True)
    return np.argsort(pieces, kind="stable")


def _number_by_community(count: int, ends: Ids, keys: GraphKeys) -> Ids:
    """Returns a new id for each of `count` nodes. `ends` has a row of sources and a row of targets."""
    from scipy.sparse import csr_array
    from scipy.sparse.csgraph import connected_components

    one, other = ends[:, ends[0] != ends[1]]
    directed = csr_array((np.ones(len(one), np.int64), (one, other)), (count, count))
    weights = (directed + directed.T).tocsr()
    parts = sorted(range(-(-count // PART_NODES)), key=keys.vshard)
    slots = [np.arange(part * PART_NODES, min(count, (part + 1) * PART_NODES)) for part in parts]
    _, components = connected_components(weights, directed=False)
    is_small = np.bincount(components)[components] <= SMALL_COMPONENT_NODES
    large, small = np.flatnonzero(~is_small), np.flatnonzero(is_small)
    large = large[_order_by_piece(weights[large][:, large], np.cumsum([*map(len, slots)]))]
    small = small[np.argsort(components[small], kind="stable")]
    new_ids = np.empty(count, np.int64)
    new_ids[np.concatenate([large, small])] = np.concatenate(slots)
    return new_ids


def plan_graph_split(source: GraphReader, keys: GraphKeys, rows_max: int, check: Callable[[], None]) -> GraphSplit:
    """Numbers the nodes for a copy under `keys`. They keep their order if METIS finds no better one."""
    if max(source.count_nodes(None), source.count_edges(None)) > rows_max:
        raise GraphError(f"ERR PARTITION takes {rows_max} nodes and as many relationships: raise [graph] rows_max")
    by_part = source.node_ids_by_part(source.parts_with_nodes(), None)
    found = [np.empty((2, 0), np.int64)]
    for some in by_part:
        check()
        found.append(np.stack(source.edge_arrays(some, ())))
    nodes, old_ends = np.concatenate([np.empty(0, np.int64), *by_part]), np.hstack(found)
    ends, new_ids = np.searchsorted(nodes, old_ends), np.arange(len(nodes))
    if cut := _count_cut(ends):
        proposed = _number_by_community(len(nodes), ends, keys)
        if _count_cut(proposed[ends]) < cut:
            new_ids[:] = proposed
    return GraphSplit(nodes, new_ids, ends.shape[1], _count_cut(old_ends), _count_cut(new_ids[ends]))


def copy_renumbered(source: GraphReader, split: GraphSplit, check: Callable[[], None], copy: StoredGraph) -> None:
    """Writes the source's schema, nodes and edges into an empty graph."""
    copy.schema, copy.changed_search = source.schema, bool(source.schema.search_indexes)
    ordered = split.nodes[np.argsort(split.new_ids)]
    batches = [ordered[first : first + PART_NODES] for first in range(0, len(ordered), PART_NODES)]
    for batch in batches:
        check()
        nodes = list(map(Node, batch.tolist()))
        for labels, run in groupby(
            zip(source.labels(nodes), source.properties(nodes), strict=True), lambda row: row[0]
        ):
            copy.create_nodes(labels, [properties for _, properties in run])
    for batch in batches:
        check()
        by_type: dict[int, list[Edge]] = {}
        for some in source.edges(batch.tolist(), Direction.OUT, ()):
            for edge in some:
                by_type.setdefault(edge.type, []).append(edge)
        for number, edges in by_type.items():
            ends = split.new_ids[np.searchsorted(split.nodes, np.array([edge[2:] for edge in edges]))]
            rows = source.properties(edges)
            copy.load_edges(source.type_names()[number], ends, rows if any(rows) else None)
