"""Inspects changed rows before they are indexed, to extract their shapes and detect geofence crossings. Pure.

Invariant: every worker with a replica of the rows knows which documents are inside a fence. So a new leader continues
from that state, and a row that is merely read again, as at a start, crosses nothing.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
import shapely

from nodedb_node._native import lib
from nodedb_node.native.index import QueryCondition, SearchIndex
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.routing.table import vshard_of_slot
from workers.engines.search.schema import Fence, Schema, to_bytes
from workers.engines.search.shapes import QueryShape, ShapeIndex, parse_shapes
from workers.engines.search.wire import RELATIONS, FenceCrossing

HEAD, FIELD = struct.Struct("<IHHqI"), struct.Struct("<BBHI")  # csrc/search/record.h
ALL, SCANNED, TEXT, WRONG = 0xFFFF, 0x8000, 1, 3


class FieldValue(NamedTuple):
    """A field's value, with its offset in the batch of change records."""

    at: int
    text: bytes


class DocumentState(NamedTuple):
    """A document's current state. scanned: it comes from a scan, and may be unchanged."""

    key: bytes
    vshard: int
    scanned: bool
    values: dict[int, FieldValue]


class FenceState:
    """A geofence, with the keys of the documents inside it."""

    def __init__(self, fence: Fence, field: int, earth: bool, keys: Iterable[bytes]) -> None:
        self.fence, self.field = fence, field
        self.area = QueryShape(to_bytes(fence.shape), earth)
        self._inside = dict[int, set[bytes]]()  # by vShard
        for key in keys:
            self._inside.setdefault(vshard_of_slot(slot_of_key(key)), set()).add(key)

    def drop_vshard(self, vshard: int) -> None:
        self._inside.pop(vshard, None)

    def detect_crossings(self, rows: list[DocumentState], shapes: Any) -> Iterator[FenceCrossing]:
        """Yields the crossings that these rows cause, given their new shapes (None if a row has none)."""
        there = ~shapely.is_missing(shapes)
        there[there] = self.area.test_relation("WITHIN", shapes[there])
        for row, now in zip(rows, there.tolist(), strict=True):
            inside = self._inside.setdefault(row.vshard, set())
            if now == (row.key in inside):
                continue
            (inside.add if now else inside.discard)(row.key)
            if not row.scanned:
                yield FenceCrossing(self.fence.name, row.vshard, row.key, now)


class Geofences:
    """The shapes and fences of one index."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self.shapes = {
            number: ShapeIndex(field.is_spherical)
            for number, field in enumerate(schema.fields)
            if field.kind == "GEOSHAPE"
        }
        self._borders = dict[str, FenceState]()

    @property
    def geo_field_numbers(self) -> set[int]:
        """The numbers of the fields that hold shapes or have a geofence."""
        return {*self.shapes, *(border.field for border in self._borders.values())}

    @property
    def memory_bytes(self) -> int:
        return sum(shapes.bytes for shapes in self.shapes.values())

    def set_fences(self, fences: list[Fence], index: SearchIndex) -> None:
        """Sets the index's geofences. A document that is already inside a new one has not crossed it."""
        kept = {name: border for name, border in self._borders.items() if border.fence in fences}
        for fence in fences:
            if fence.name not in kept:
                number = self._schema.field_number(fence.field)
                kept[fence.name] = self._new_fence_state(fence, number, index)
        self._borders = kept

    def _new_fence_state(self, fence: Fence, number: int, index: SearchIndex) -> FenceState:
        if number in self.shapes:
            packed = self.shapes[number].matching_keys("WITHIN", to_bytes(fence.shape))
            return FenceState(fence, number, self._schema.fields[number].is_spherical, unpack_keys(packed))
        border = FenceState(fence, number, True, ())
        keys, points = index.geo_locations(number)
        rows = [DocumentState(key, vshard_of_slot(slot_of_key(key)), True, {}) for key in keys]
        for _ in border.detect_crossings(rows, shapely.points(np.reshape(points, (-1, 2)))):
            pass  # only records which documents are inside
        return border

    def resolve_shape_condition(self, condition: QueryCondition) -> QueryCondition:
        """Replaces a shape condition by one that lists the keys of the matching documents."""
        relation = RELATIONS[int(condition.low)]
        return QueryCondition(
            lib.ND_NODE_KEYS, text=self.shapes[condition.field].matching_keys(relation, condition.text)
        )

    def drop_vshard(self, vshard: int) -> None:
        """Drops a vShard's state, because all its rows will be sent again."""
        for shapes in self.shapes.values():
            shapes.drop_vshard(vshard)
        for border in self._borders.values():
            border.drop_vshard(vshard)

    def apply_changed_rows(self, rows: list[DocumentState], spoil: Callable[[int], None]) -> Iterator[FenceCrossing]:
        """Applies changed rows and yields their crossings. `spoil` receives the offset of each invalid shape."""
        found = dict[int, Any]()
        for number in self.geo_field_numbers:
            earth = self._schema.fields[number].is_spherical
            found[number] = shapes = self._read_shapes(rows, number, earth, spoil)
            if number in self.shapes:
                self.shapes[number].put([(row.key, row.vshard) for row in rows], shapes)
        for border in self._borders.values():
            yield from border.detect_crossings(rows, found[border.field])

    def _read_shapes(self, rows: list[DocumentState], number: int, earth: bool, spoil: Callable[[int], None]) -> Any:
        none = FieldValue(0, b"")
        values = [row.values.get(number, none) for row in rows]
        if number not in self.shapes:  # the index itself rejects invalid coordinates
            return parse_shapes([b"POINT(%s)" % value.text.replace(b",", b" ", 1) for value in values], True)
        shapes = parse_shapes([value.text for value in values], earth)
        for value, missing in zip(values, shapely.is_missing(shapes).tolist(), strict=True):
            if missing and value.at:
                spoil(value.at)
        return shapes


def unpack_keys(keys: bytes) -> Iterator[bytes]:
    """Yields the keys of a length-prefixed list."""
    at = 0
    while at < len(keys):
        end = at + 4 + int.from_bytes(keys[at : at + 4], "little")
        yield keys[at + 4 : end]
        at = end


def apply_change_records(records: bytearray, places: Mapping[int, Geofences]) -> list[FenceCrossing]:
    """Applies changed rows to these indexes' shapes, marks invalid shapes in `records`, and returns the crossings."""
    crossings = list[FenceCrossing]()
    rows: dict[int, dict[bytes, DocumentState]] = {place: {} for place in places}

    def mark_record_invalid(at: int) -> None:
        records[at + 1] = WRONG

    def tell() -> None:
        for place, of in places.items():
            if rows[place]:
                crossings.extend(of.apply_changed_rows([*rows[place].values()], mark_record_invalid))
                rows[place].clear()

    at = 0
    while at < len(records):
        size, place, vshard, _, length = HEAD.unpack_from(records, at)
        if place == ALL:
            tell()
            for of in places.values():
                of.drop_vshard(vshard)
        elif place in places:
            begin = at + HEAD.size + length
            key = bytes(records[begin - length : begin])
            values = dict(field_values(records, begin, at + size, places[place].geo_field_numbers))
            rows[place][key] = DocumentState(key, vshard & ~SCANNED, bool(vshard & SCANNED), values)
        at += size
    tell()
    return crossings


def field_values(records: bytearray, at: int, end: int, fields: Container[int]) -> Iterator[tuple[int, FieldValue]]:
    while at < end:
        number, kind, _, length = FIELD.unpack_from(records, at)
        begin = at + FIELD.size
        if kind == TEXT and number in fields:
            yield number, FieldValue(at, bytes(records[begin : begin + length]))
        at = begin + length
