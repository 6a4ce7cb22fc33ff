"""csrc/search/hnsw_file.h: serializes HNSW graphs. Pure.

Invariant: a graph belongs to its index or vector set, which may free it on any change. Its pointer is therefore fetched
again before each use.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, Protocol

from nodedb_node._native import ffi, lib

PIECE_BYTES: int = lib.ND_HNSW_PIECE_BYTES


class GraphOwner(Protocol):
    """The owner of an HNSW graph: a vector field of an index, or a vector set."""

    def graph(self) -> Any:
        """Returns the current graph, or NULL."""

    def adopt(self, graph: Any) -> bool:
        """Takes ownership of a loaded graph. Returns False if it cannot use the graph."""

    def settle(self) -> None:
        """Signals that no more vectors are expected for the graph's vacant nodes."""


class GraphStats(NamedTuple):
    """An HNSW graph's memory and node counts (nd_hnsw_stats)."""

    bytes: int
    unsaved: int
    size: int
    vacant: int


class UnusableGraph(Exception):
    """A graph cannot be read or written. The text says why."""


def stats(graph: Any) -> GraphStats | None:
    """Returns the graph's statistics, or None for a NULL graph."""
    if not graph:
        return None
    found = ffi.new("nd_hnsw_stats *")
    lib.nd_hnsw_stats_get(graph, found)
    return GraphStats(found.bytes, found.unsaved, found.size, found.vacant)


def serialize(slot: GraphOwner) -> Iterator[bytes]:
    """Yields a graph's bytes in pieces. No node may be added meanwhile. Raises Unusable."""
    cursor, out = ffi.new("uint32_t *"), ffi.new("uint8_t[]", PIECE_BYTES)
    while graph := slot.graph():
        if not (size := lib.nd_hnsw_write(graph, cursor, out)):
            return
        yield ffi.buffer(out, size)[:]
    raise UnusableGraph("it was dropped")


class GraphDeserializer:
    """Rebuilds a graph from its serialized pieces. Any step may raise Unusable."""

    def __init__(self, head: bytes, bytes_max: int) -> None:
        graph = lib.nd_hnsw_read_head(head, len(head), bytes_max)
        if not graph:
            raise UnusableGraph("it is damaged, or too large for the memory that is left")
        self._graph = ffi.gc(graph, lib.hnsw_free)

    def add(self, piece: bytes) -> None:
        if not lib.nd_hnsw_read_nodes(self._graph, piece, len(piece)):
            raise UnusableGraph("its nodes are damaged")

    def hand_over(self, slot: GraphOwner) -> None:
        if not lib.nd_hnsw_read_end(self._graph):
            raise UnusableGraph("its links are damaged")
        if not slot.adopt(self._graph):
            raise UnusableGraph("it was built for another declaration")
        ffi.gc(self._graph, None)
