"""csrc/search/hnsw_file.h: HNSW graphs as bytes. Pure.

Invariant: a graph belongs to its index or vector set, which may free it with any change. Its pointer is therefore asked
for anew before each use.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, Protocol

from nodedb_node._native import ffi, lib

PIECE_BYTES: int = lib.ND_HNSW_PIECE_BYTES


class Slot(Protocol):
    """A place for a graph: a vector field of an index, or a vector set."""

    def graph(self) -> Any:
        """The graph that it has now, or NULL."""

    def adopt(self, graph: Any) -> bool:
        """Takes over a graph that was read. False: it has no use for it."""

    def settle(self) -> None:
        """No more vectors are expected for the graph's vacant nodes."""


class Stats(NamedTuple):
    """nd_hnsw_stats."""

    bytes: int
    unsaved: int
    size: int
    vacant: int


class Unusable(Exception):
    """A graph cannot be read or written. The text says why."""


def stats(graph: Any) -> Stats | None:
    """None for NULL."""
    if not graph:
        return None
    found = ffi.new("nd_hnsw_stats *")
    lib.nd_hnsw_stats_get(graph, found)
    return Stats(found.bytes, found.unsaved, found.size, found.vacant)


def pieces(slot: Slot) -> Iterator[bytes]:
    """The bytes of a graph, to which no node may be added meanwhile. Raises Unusable."""
    cursor, out = ffi.new("uint32_t *"), ffi.new("uint8_t[]", PIECE_BYTES)
    while graph := slot.graph():
        if not (size := lib.nd_hnsw_write(graph, cursor, out)):
            return
        yield ffi.buffer(out, size)[:]
    raise Unusable("it was dropped")


class Reader:
    """Makes a graph of its pieces. Each step raises Unusable."""

    def __init__(self, head: bytes, bytes_max: int) -> None:
        graph = lib.nd_hnsw_read_head(head, len(head), bytes_max)
        if not graph:
            raise Unusable("it is damaged, or too large for the memory that is left")
        self._graph = ffi.gc(graph, lib.hnsw_free)

    def add(self, piece: bytes) -> None:
        if not lib.nd_hnsw_read_nodes(self._graph, piece, len(piece)):
            raise Unusable("its nodes are damaged")

    def hand_over(self, slot: Slot) -> None:
        if not lib.nd_hnsw_read_end(self._graph):
            raise Unusable("its links are damaged")
        if not slot.adopt(self._graph):
            raise Unusable("it was built for another declaration")
        ffi.gc(self._graph, None)
