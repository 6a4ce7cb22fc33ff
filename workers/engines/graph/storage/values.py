"""The values of cells, as bytes in the store and as objects in caches.

Lists of edges, postings and label bitmaps stay bytes. Invariant: a decoded value is never changed, only replaced.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Hashable, Sequence
from typing import Any, NamedTuple

import msgspec

from workers.engines.graph import temporal
from workers.engines.graph.model import GraphError, Value, Vector
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.layout import Cell
from workers.engines.graph.storage.schema import Schema

SHORT_BYTES_MAX = 256  # A longer value has a cell of its own, so that scans skip texts and embeddings.
VALUE_BYTES_MAX = 4 << 20  # A commit must have room for both the new value and the old one.
_VECTOR, _LONG = 1, 2  # MessagePack extension types, besides those of temporal values
_ENTRY_BYTES = 150  # What a cache spends on a cell besides its value.


class Placeholder(enum.Enum):
    LONG = "long"  # Stands in a record for a value that has a cell of its own.


LONG = Placeholder.LONG
_LONG_EXT = msgspec.msgpack.Ext(_LONG, b"")

# A node's label numbers, or an edge's target; and the properties by key number.
type Record = tuple[Any, dict[int, Value]]


class Unfilled(NamedTuple):
    """The ranges of node ids that a range index does not cover yet. An edge goes by its source."""

    postings: tuple[int, int] = (0, 0)
    order: tuple[int, int] = (0, 0)

    def lacks_posting(self, node: int) -> bool:
        return self.postings[0] <= node < self.postings[1]

    def lacks_order(self, node: int) -> bool:
        return self.order[0] <= node < self.order[1]

    def span(self) -> range:
        return range(min(start for start, end in self if end), max(end for _, end in self))

    def filled_below(self, node: int) -> Unfilled:
        return Unfilled(*((max(start, node), end) if node < end else (0, 0) for start, end in self))


FILLED = Unfilled()


class Counters(msgspec.Struct, array_like=True):
    next_node: int = 0
    next_edge: int = 0
    nodes: int = 0
    edges: int = 0
    # Versions before apply level 9 do not maintain the following fields, and drop them when they write this cell.
    sourced: int | None = None  # The sources of the edges from this id on are recorded: sources.py
    by_type: dict[int, int] | None = None  # The number of edges of each type, if known.
    # These two are empty below apply level 12.
    ghosts: dict[int, int] = {}  # The reference count of each ghost: ghosts.py
    unfilled: dict[int, Unfilled] = {}  # The range indexes that are being filled, by number.
    emptied: tuple[tuple[int, int], ...] = ()  # Ranges of parts that are known to have no nodes: emptied.py


class DerivedValues(NamedTuple):
    """Cached values, such as columns, that queries have computed from one part."""

    values: dict[Hashable, Any]
    size: int


def _to_extension_types(value: Value) -> Value:
    """Converts vectors, temporal values and the LONG placeholder to MessagePack extension types."""
    kind = type(value)
    if kind is list:
        return [_to_extension_types(item) for item in value] if not _PLAIN.issuperset(map(type, value)) else value
    if kind is Vector:
        return msgspec.msgpack.Ext(_VECTOR, bytes(value))
    if kind in temporal.TYPES:
        return msgspec.msgpack.Ext(value.CODE, bytes(value))
    return _LONG_EXT if value is LONG else value


def _from_extension_type(code: int, data: memoryview) -> Value:
    return Vector(data) if code == _VECTOR else LONG if code == _LONG else temporal.decode(code, data)


_PLAIN = frozenset({bool, int, float, str})
_pack = msgspec.msgpack.Encoder().encode


def encode_value(value: Value) -> bytes:
    try:
        return _pack(_to_extension_types(value))
    except UnicodeEncodeError:
        raise GraphError("ERR a property value must be valid Unicode") from None


def needs_separate_storage(value: Value) -> bool:
    """Whether a property value needs a cell of its own. Raises GraphError if it is too large to store."""
    kind = type(value)
    if kind is int or kind is float or kind is bool:
        return False
    size = len(value) if kind is str and value.isascii() else len(encode_value(value))
    if size > VALUE_BYTES_MAX:
        raise GraphError(f"ERR a property value may have {VALUE_BYTES_MAX >> 20} MiB, and this one has {size} bytes")
    return size > SHORT_BYTES_MAX


def _encode_record(record: Record) -> bytes:
    first, properties = record
    if not _PLAIN.issuperset(map(type, properties.values())):
        properties = {key: _to_extension_types(value) for key, value in properties.items()}
    return _pack((first, properties))


def _decoder(of: Any) -> Callable[[bytes], Any]:
    return msgspec.msgpack.Decoder(of, ext_hook=_from_extension_type).decode


_CODECS: dict[bytes, tuple[Callable[[Any], bytes], Callable[[bytes], Any]]] = {
    layout.NODE: (_encode_record, _decoder(tuple[tuple[int, ...], dict[int, Any]])),
    layout.EDGE: (_encode_record, _decoder(tuple[int, dict[int, Any]])),
    layout.LONG_VALUE: (encode_value, _decoder(Any)),
    layout.SCHEMA: (_pack, _decoder(Schema)),
    layout.COUNTERS: (_pack, _decoder(Counters)),
}
_ENCODERS = {kind[0]: codec[0] for kind, codec in _CODECS.items()}
_DECODERS = {kind[0]: codec[1] for kind, codec in _CODECS.items()}


def encode_cell(cell: Cell, value: Any) -> bytes | None:
    encoder = _ENCODERS.get(cell[0])
    return encoder(value) if encoder and value is not None else value


def decode_cells(cells: Sequence[Cell], raws: Sequence[bytes | None]) -> list[Any]:
    decoders = _DECODERS
    return [
        decoders[cell[0]](raw) if cell[0] in decoders and raw is not None else raw
        for cell, raw in zip(cells, raws, strict=True)
    ]


def estimate_memory(value: Any) -> int:
    """An estimate of the memory that a cache spends on a cell with this value."""
    kind = type(value)
    if kind is tuple:
        return _ENTRY_BYTES + 300 + 100 * len(value[1])
    if kind is bytes or kind is str or kind is Vector:
        return _ENTRY_BYTES + len(value)
    if kind is list:
        return _ENTRY_BYTES + 32 * len(value) + len(encode_value(value))
    return _ENTRY_BYTES + (value.size if kind is DerivedValues else 0)
