"""The source node of each edge by the edge's id, so that an edge can be found by its id alone.

A cell has a word for each of 64 consecutive ids: the source plus one, or zero if there is no such edge. Zeros at its
end are left out. Versions before apply level 9 do not keep these cells, so `Counters.sourced` says from which id on
they are complete, and a word may outlive its edge.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence

from workers.engines.graph.storage import layout
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.layout import Cell

BLOCK_BITS = 6
BLOCK_IDS = 1 << BLOCK_BITS
HOME_IDS = 1 << 20  # Higher edge ids are spread over the parts, in runs of 65,536.
PENDING_MAX = 1 << 16
NONE = -1


def _block_storage_key(block: int) -> Cell:
    first = block << BLOCK_BITS
    return layout.edge_sources_key(0 if first < HOME_IDS else (first >> 16) % layout.SPREAD, block)


def _unpack_block(raw: bytes | None) -> array[int]:
    return array("q", (raw or b"").ljust(8 * BLOCK_IDS, b"\0"))


class EdgeSources:
    """The map from edge id to source node. It buffers a query's changes, so that each cell is rewritten once."""

    def __init__(self, changes: UncommittedChanges) -> None:
        self._changes = changes
        self._pending: dict[int, int] = {}

    def set_sources(self, pairs: Iterable[tuple[int, int]]) -> None:
        """Records (edge id, source node) pairs. A source of NONE marks a deleted edge."""
        self._pending.update(pairs)
        if len(self._pending) > PENDING_MAX:
            self.flush()

    def find_source_nodes(self, ids: Sequence[int]) -> list[int]:
        self.flush()
        raws = self._changes.get_many([_block_storage_key(id_ >> BLOCK_BITS) for id_ in ids])
        return [_unpack_block(raw)[id_ % BLOCK_IDS] - 1 for id_, raw in zip(ids, raws, strict=True)]

    def flush(self) -> None:
        if not self._pending:
            return
        cells = {block: _block_storage_key(block) for block in {id_ >> BLOCK_BITS for id_ in self._pending}}
        formers = dict(zip(cells, self._changes.get_many(list(cells.values())), strict=True))
        blocks = {block: _unpack_block(raw) for block, raw in formers.items()}
        for id_, source in self._pending.items():
            blocks[id_ >> BLOCK_BITS][id_ % BLOCK_IDS] = source + 1
        self._pending = {}
        for block, words in blocks.items():
            self._changes.replace(cells[block], formers[block], words.tobytes().rstrip(b"\0") or None)
