"""Numbers the nodes of a subgraph from 0, so that an algorithm's arrays have no room for the ids of deleted nodes.

All processes that read the same version of a graph arrive at the same numbers.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from workers.engines.graph.access import Graph, Ids
from workers.engines.graph.algorithms.messages import Subgraph

TABLE_IDS_PER_NODE = 4  # With at most so many ids for each node, a table by id replaces the slower binary search.
OUTSIDE = -1

Mask = NDArray[np.bool_]  # Selects nodes: one flag for each number.
Pairs = tuple[Mask, NDArray[Any]]  # A set of nodes, and an 8-byte value for each of them.


class NodeNumbers:
    """A node's number is its position in `ids`, which ascend."""

    def __init__(self, graph: Graph, subgraph: Subgraph) -> None:
        parts = graph.parts_with_nodes()
        members = [ids for label in subgraph.labels or (None,) for ids in graph.node_ids_by_part(parts, label)]
        self.ids: Ids = np.concatenate([np.empty(0, np.int64), *members])
        if len(subgraph.labels) > 1:
            self.ids = np.unique(self.ids)
        self._id_limit = graph.node_id_limit()
        self._table: Ids | None = None
        if self._id_limit <= TABLE_IDS_PER_NODE * len(self.ids):
            self._table = np.full(self._id_limit, OUTSIDE)
            self._table[self.ids] = np.arange(len(self.ids))

    def __len__(self) -> int:
        return len(self.ids)

    def of(self, ids: NDArray[Any]) -> Ids:
        """Returns the number of each node, or OUTSIDE if it is not in the subgraph."""
        if self._table is not None:
            numbers: Ids = np.take(self._table, ids)
            return numbers
        positions = np.searchsorted(self.ids, ids).clip(max=len(self.ids) - 1)
        return np.where(self.ids[positions] == ids, positions, OUTSIDE)

    def free_table(self) -> None:
        """Saves memory once few further ids will be looked up."""
        self._table = None

    def pack(self, pairs: Pairs, dense: bool) -> bytes:
        mask, values = pairs
        if not dense:
            selected = self.ids[mask]
            mask = np.zeros(self._id_limit, bool)
            mask[selected] = True
        return values.tobytes() + np.packbits(mask).tobytes()

    def unpack(self, reply: bytes, kind: str) -> Pairs:
        bits = len(self.ids)
        start = len(reply) - (bits + 7) // 8
        mask = np.unpackbits(np.frombuffer(reply, np.uint8, offset=start), count=bits).view(bool)
        return mask, np.frombuffer(reply, kind, start // 8)
