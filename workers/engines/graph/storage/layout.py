"""The keys of a graph, the names of its cells, and the bytes of both. docs/internals/formats/graphs.md lists them.

A cell is a field of a hash. Its name begins with a kind and the id of the node that owns it, which decides its part.
Invariant: where a cell lies depends only on the graph's name and the cell's, never on groups or workers.
"""

from __future__ import annotations

import itertools
import struct
from functools import cache
from typing import Any

import msgspec

from nodedb_node.native.kernels import hash_slot, slot_of_key
from nodedb_node.partition import VSHARDS
from nodedb_node.routing.table import vshard_of_slot
from workers.engines.graph.model import PART_BITS
from workers.sidecar.wire import HIDDEN

type Cell = bytes

SPREAD = 256  # A graph has at most this many vShards, because a commit locks all that it touches.
STAMP = b"v"  # The field that holds the version which last changed a part.
ALL_NODES = -1  # The label that every node has.

SCHEMA, COUNTERS, MARK = b"s", b"h", b"m"
NODE, EDGE, LONG_VALUE, LABEL = b"n", b"e", b"p", b"l"
OUT, IN, POSTINGS = b"o", b"i", b"x"
DOCUMENT = b"d"
PAGE, SOURCES, TYPE_MAP = b"t", b"r", b"y"
DERIVED = b"c"  # The kind of cell for computed values, which exists only in caches.

cell_of = struct.Struct(">cQ").pack
edge_cell = struct.Struct(">cQQ").pack
_OWNER = struct.Struct(">xQ")
_LABEL = struct.Struct(">cQi")
_DETAIL = struct.Struct(">cQqI")
_POSTINGS = struct.Struct(">cQIB")

SCHEMA_CELL, COUNTERS_CELL = cell_of(SCHEMA, 0), cell_of(COUNTERS, 0)


def partition_of_cell(cell: Cell) -> int:
    owner: int = _OWNER.unpack_from(cell)[0]
    return owner >> PART_BITS


def cell_kind(cell: Cell) -> bytes:
    """Returns the cell's kind. A long property value counts as a cell of its node or edge."""
    if cell[:1] == LONG_VALUE:
        return NODE if _DETAIL.unpack(cell)[2] < 0 else EDGE
    return cell[:1]


def group_by_part(cells: list[Cell]) -> dict[int, list[Cell]]:
    least, greatest = min(cells), max(cells)
    if least[0] == greatest[0] and partition_of_cell(least) == partition_of_cell(
        greatest
    ):  # All cells are in one part, as in a scan.
        return {partition_of_cell(least): cells}
    found: dict[int, list[Cell]] = {}
    for cell in cells:
        found.setdefault(partition_of_cell(cell), []).append(cell)
    return found


def label_bitmap_key(part: int, label: int) -> Cell:
    return _LABEL.pack(LABEL, part << PART_BITS, label)


def long_property_key(owner: int, edge: int, key: int) -> Cell:
    """Returns the name of the cell for a long property value. `edge` is -1 for a node's property."""
    return _DETAIL.pack(LONG_VALUE, owner, edge, key)


def search_document_cell_key(owner: int, edge: int, index: int) -> Cell:
    return _DETAIL.pack(DOCUMENT, owner, edge, index)


def index_of_search_document(cell: Cell) -> int:
    return int(_DETAIL.unpack(cell)[-1])


def postings_list_key(part: int, index: int, level: int, value: bytes) -> Cell:
    return _POSTINGS.pack(POSTINGS, part << PART_BITS, index, level) + value


def tree_page_key(part: int, index: int, page: int) -> Cell:
    return _DETAIL.pack(PAGE, part << PART_BITS, page, index)


def edge_sources_key(part: int, block: int) -> Cell:
    return edge_cell(SOURCES, part << PART_BITS, block)


def edge_type_map_key(head: Cell) -> Cell:
    return TYPE_MAP + head[1:] + head[:1]


def list_chunk_key(head: Cell, chunk: int) -> Cell:
    return head + chunk.to_bytes(4)


def derived_values_key(part: int) -> Cell:
    return cell_of(DERIVED, part << PART_BITS)


class Anchor(msgspec.Struct, frozen=True, array_like=True):
    """The value under a graph's name. Every commit replaces it. UID_AT in cmd_graph.c allows for 15 fields."""

    uid: bytes  # A random id, which distinguishes the graph from a later one with the same name.
    version: int = 0  # The number of commits.
    visible: int = 0  # The version that queries read. It lags while a large write is stored in several commits.
    nodes: int = 0  # `nodes`, `edges` and `node_parts` describe the visible version.
    edges: int = 0
    node_parts: int = 0  # Parts that must exist, since nodes were created in them.
    parts: int = 0  # One more than the highest part that any commit has written.
    documents: bool = False  # Some commit has written documents.
    journal_bytes: int = 0  # The size of all journal entries so far, including those that were trimmed.
    mark: tuple[int, int, int] = (0, 0, 0)  # Version, time and journal_bytes at which the next trim will cut.
    exposed: int = 0  # The last staged commit that has changed documents. Search shows them before they are visible.
    ghosts: int = 0  # This field and the next two tell maintenance of the visible version's deferred work.
    ghost_references: int = 0
    unfilled_indexes: int = 0


class Registration(msgspec.Struct, frozen=True, array_like=True):
    """What is needed to find a graph's rows after its anchor has gone. It is stored by uid in the home's registry."""

    name: bytes  # The name at registration. GraphKeys.renamed holds the current name after a RENAME.
    parts: int
    documents: bool


encode = msgspec.msgpack.encode
decode_anchor = msgspec.msgpack.Decoder(Anchor).decode
decode_registration = msgspec.msgpack.Decoder(Registration).decode


def home_vshard(name: bytes) -> int:
    return vshard_of_slot(slot_of_key(name))


@cache
def _vshard_hash_tags() -> dict[int, bytes]:
    """A hash tag for each vShard: the first hexadecimal number that leads there."""
    tags: dict[int, bytes] = {}
    numbers = itertools.count()
    while len(tags) < VSHARDS:
        tag = b"%x" % next(numbers)
        tags.setdefault(vshard_of_slot(hash_slot(tag)), tag)
    return tags


def registry_key(vshard: int) -> bytes:
    return b"%sgraphs-at-home:{%s}" % (HIDDEN, _vshard_hash_tags()[vshard])


def receipt_key(vshard: int, name: bytes) -> bytes:
    return b"%sgraph-receipt:{%s}%s" % (HIDDEN, _vshard_hash_tags()[vshard], name)


def draft_name(destination: bytes, token: bytes) -> bytes:
    """Returns a hidden name for an unfinished copy, in the same vShard as its destination."""
    return b"%sgraph-draft:{%s}%s" % (HIDDEN, _vshard_hash_tags()[home_vshard(destination)], token)


def is_draft_name(name: bytes) -> bool:
    return name.startswith(HIDDEN)


def parse_rename_record(record: bytes) -> bytes:
    """Extracts the graph's new name from the row `GraphKeys.renamed`, which begins with an 8-byte count of renames."""
    return record[8:]


# The vShard offsets 0, 512, 256, 768 …, which spread any number of consecutive parts evenly over the vShards.
_OFFSETS = [int(f"{part:010b}"[::-1], 2) for part in range(SPREAD)]


class GraphKeys:
    """The keys of one graph."""

    def __init__(self, name: bytes, uid: bytes) -> None:
        self.name, self.uid, self.home = name, uid, home_vshard(name)
        self.journal = self.part_key(0) + b":journal"
        self.registry = registry_key(self.home)

    @property
    def renamed(self) -> bytes:
        """The row in which RENAME leaves the graph's newest name: csrc/commands/cmd_graph.c."""
        return b"%sgraph-name:{%s}%s" % (HIDDEN, _vshard_hash_tags()[self.home], self.uid)

    def vshard(self, part: int) -> int:
        return self.home ^ _OFFSETS[part % SPREAD]

    def part_key(self, part: int) -> bytes:
        return b"%s%s:{%s}%d" % (HIDDEN, self.uid, _vshard_hash_tags()[self.vshard(part)], part)

    def document_prefix(self, index: int) -> bytes:
        return b"%s%s:d%d:" % (HIDDEN, self.uid, index)

    def document_key(self, cell: Cell) -> bytes:
        """Returns the key of the hash that exposes a document cell to the search index."""
        _, owner, edge, index = _DETAIL.unpack(cell)
        tag = _vshard_hash_tags()[self.vshard(owner >> PART_BITS)]
        return b"%s{%s}:%d:%d" % (self.document_prefix(index), tag, owner, edge)

    @property
    def search_prefix(self) -> bytes:
        """The common prefix of the names of the graph's search indexes."""
        return b"graph:%s:" % self.uid


def index_of_document_key(cell: Cell) -> int:
    index: int = _DETAIL.unpack(cell)[3]
    return index


def entity_of_document_key(key: bytes) -> tuple[int, int]:
    """The node and the edge (or -1) of a document's key."""
    _, owner, edge = key.rsplit(b":", 2)
    return int(owner), int(edge)


type Command = tuple[Any, ...]  # Each argument is bytes or an int.
