"""Ghosts: deleted nodes whose many edges are still stored, until the sweeper has removed them in small commits.

A ghost has no record, but keeps its two edge lists. Its reference count is the number of entries left in them.
Invariant: an edge of a ghost is in no count and no index, and readers drop it. Its other end lists it as long as that
node exists and the ghost lists it too.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import numpy as np

from workers.engines.graph.storage.lists import SIZE, TYPE_BITS, TYPE_MASK

EDGES_MIN = 10_001  # A node with fewer edges is deleted at once.
GHOSTS_MAX = 256  # Further nodes are deleted at once, so that writers cannot outrun the sweeper.
STEP_EDGES = 2000


def visible_entries(ghosts: Collection[int], nodes: Sequence[int], edge_lists: list[bytes]) -> list[bytes]:
    """Returns each node's list without the edges that lead to or from a ghost."""
    if not ghosts:
        return edge_lists
    edge_lists = [b"" if node in ghosts else entries for node, entries in zip(nodes, edge_lists, strict=True)]
    rows = np.frombuffer(b"".join(edge_lists), "<i8").reshape(-1, 2)
    hidden = np.flatnonzero(np.isin(rows[:, 0] >> TYPE_BITS, list(ghosts)))
    if not len(hidden):
        return edge_lists
    kept, old_ends = np.delete(rows, hidden, axis=0).tobytes(), np.cumsum(list(map(len, edge_lists))) // SIZE
    ends = ((old_ends - np.searchsorted(hidden, old_ends)) * SIZE).tolist()
    return [kept[start:end] for start, end in zip([0, *ends], ends, strict=False)]


def count_by_type(node: int, outgoing: bytes, incoming: bytes) -> dict[int, int]:
    """Counts the edges of each type in a node's two lists. A loop is in both, and counts once."""
    leaving, entering = np.frombuffer(outgoing, "<i8")[::2], np.frombuffer(incoming, "<i8")[::2]
    words = np.concatenate([leaving, entering[entering >> TYPE_BITS != node]])
    return {number: count for number, count in enumerate(np.bincount(words & TYPE_MASK).tolist()) if count}
