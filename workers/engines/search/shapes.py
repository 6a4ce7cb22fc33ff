"""Stores the shapes of a GEOSHAPE field, planar or spherical, and finds those that match a query's shape. Pure.

On the earth an edge is a great circle. A plane that touches the earth shows great circles as straight lines (the
gnomonic projection), so two shapes are compared there, about the centre of the query's. It shows less than half of the
earth: a shape that reaches 90 degrees from its own centre is refused. Invariant: the border belongs to a shape.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import numpy as np
import shapely

from workers.sidecar.link import Refused

TEXT_BYTES_MAX = 1 << 20
NESTED = re.compile(rb"collection", re.IGNORECASE)  # collections can nest deeply enough to overflow the parser's stack
NEARLY = 0.9999  # share of a right angle, beyond which the projection loses all precision
ROUNDED = 1e-7  # the angular error of the arc cosine near 1
BORDER = 1e-10  # the tolerance at a border for rounding errors, in earth radii (0.6 mm)
LARGE = 0.5  # if the cosine of a shape's angular radius is smaller, the mean of its points may be a poor centre
CLOSER = 200
SHAPE_BYTES = 500  # approximate memory of a shape without its points
POINT_BYTES = 24
Array = Any  # a numpy array of shapes or numbers
RIGHT = np.pi / 2 * NEARLY


@np.errstate(all="ignore")  # shapes with non-finite results are rejected
def parse_shapes(texts: Sequence[bytes], earth: bool) -> Array:
    """Parses WKT texts. A shape that is invalid or cannot be compared becomes None."""
    plain = [text if len(text) <= TEXT_BYTES_MAX and not NESTED.search(text) else b"" for text in texts]
    found = shapely.from_wkt([text.decode("utf-8", "replace") for text in plain], on_invalid="fix")
    points, at = shapely.get_coordinates(found, return_index=True)
    good = ~(shapely.is_missing(found) | shapely.is_empty(found))
    good[at[~np.isfinite(points).all(axis=1)]] = False
    if earth:
        good[at[(np.abs(points) > (180, 90)).any(axis=1)]] = False
    found[~good] = None
    if earth:
        centres, angles = bounding_caps(found)
        found[~(angles < RIGHT)] = None
        good = shapely.is_valid(gnomonic_projection(found, centres))
    else:
        good = shapely.is_valid(found)
    found[~good] = None
    return found


def parse_query_shape(text: bytes, earth: bool) -> Array:
    """Parses the WKT shape of a query. Raises Refused if it is invalid."""
    found = parse_shapes([text], earth)
    if found[0] is None:
        raise Refused(
            f"ERR {text[:64].decode('utf-8', 'replace')} is not a valid shape: write it as WKT"
            + ", longitude before latitude, and smaller than half of the earth" * earth
        )
    return found


# ---- the earth ----


def to_unit_vectors(points: Array) -> Array:
    """Converts degrees of longitude and latitude to points on the unit sphere."""
    longitude, latitude = np.radians(points).T
    flat = np.cos(latitude)
    return np.stack((flat * np.cos(longitude), flat * np.sin(longitude), np.sin(latitude)), axis=1)


def normalize_vectors(found: Array) -> Array:
    length = np.linalg.norm(found, axis=-1, keepdims=True)
    anywhere = np.broadcast_to((1.0, 0.0, 0.0), found.shape).copy()
    return np.divide(found, length, out=anywhere, where=length > 1e-12)


def bounding_caps(shapes: Array) -> tuple[Array, Array]:
    """Returns the centre and angular radius of a spherical cap around each shape. A missing shape has radius NaN."""
    points, at = shapely.get_coordinates(shapes, return_index=True)
    places, count = to_unit_vectors(points), len(shapes)
    centres = normalize_vectors(np.stack([np.bincount(at, places[:, axis], count) for axis in range(3)], axis=1))
    least = np.full(count, np.inf)
    np.minimum.at(least, at, (places * centres[at]).sum(axis=1))
    for large in np.flatnonzero(least < LARGE):
        centres[large], least[large] = smallest_cap(places[at == large], centres[large])
    return centres, np.arccos(np.clip(least, -1, 1), out=np.full(count, np.nan), where=least <= 2)


def smallest_cap(places: Array, centre: Array) -> tuple[Array, float]:
    """Returns the centre of the smallest cap around the points, and the cosine of its radius, within a percent. The
    centre takes ever shorter steps towards the farthest point (Badoiu and Clarkson)."""
    for step in range(2, CLOSER):
        centre = normalize_vectors(centre + (places[np.argmin(places @ centre)] - centre) / step)
    return centre, float((places @ centre).min())


def gnomonic_projection(shapes: Array, centres: Array) -> Array:
    """Projects the shapes onto the planes tangent to the earth at `centres`: one for each shape, or one for all."""
    points, at = shapely.get_coordinates(shapes, return_index=True)
    places, centre = to_unit_vectors(points), np.broadcast_to(centres, (len(shapes), 3))[at]
    east = normalize_vectors(np.cross((0.0, 0.0, 1.0), centre))
    axes = (east, np.cross(centre, east))
    depth = (places * centre).sum(axis=1)
    flat = np.stack([(places * axis).sum(axis=1) / depth for axis in axes], axis=1)
    return shapely.transform(shapes, lambda _: flat)


# ---- comparing ----


def relate_planar(relation: str, area: Array, shapes: Array) -> Array:
    """Tests whether each planar shape has this relation to the area."""
    shapely.prepare(area)
    if relation == "WITHIN":
        return shapely.covers(area, shapes)
    if relation == "CONTAINS":
        return shapely.covered_by(area, shapes)
    return shapely.intersects(area, shapes)


def relate_projected(relation: str, area: Array, shapes: Array) -> Array:
    """Tests the relation for projected shapes, with a tolerance for rounding errors at their borders."""
    met = relate_planar(relation, area, shapes)
    close = np.flatnonzero(~met)
    close = close[shapely.dwithin(area, shapes[close], BORDER)]
    if relation == "WITHIN" and len(close):
        met[close] = relate_planar(relation, shapely.buffer(area, BORDER, quad_segs=2), shapes[close])
    elif relation == "CONTAINS":
        met[close] = relate_planar(relation, area, shapely.buffer(shapes[close], BORDER, quad_segs=2))
    else:
        met[close] = True
    return met


class QueryShape:
    """The shape of a query or a fence."""

    def __init__(self, text: bytes, earth: bool) -> None:
        self._shape, self._earth = parse_query_shape(text, earth), earth
        if earth:
            centres, angles = bounding_caps(self._shape)
            self._centre, self._angle = centres[0], angles[0]
            self._flat = gnomonic_projection(self._shape, self._centre)

    def test_relation(self, relation: str, shapes: Array, around: tuple[Array, Array] | None = None) -> Array:
        """Whether each shape has this relation to the area. around: their bounding caps, if known."""
        if not self._earth:
            return relate_planar(relation, self._shape, shapes)
        centres, angles = bounding_caps(shapes) if around is None else around
        far = np.arccos(np.clip(centres @ self._centre, -1, 1))
        met, near = np.zeros(len(shapes), bool), far <= angles + self._angle + ROUNDED
        shown = np.flatnonzero(near & (far + angles < RIGHT))
        met[shown] = relate_projected(relation, self._flat, gnomonic_projection(shapes[shown], self._centre))
        large = near & (far + angles >= RIGHT)
        for other in np.flatnonzero(large) if relation != "WITHIN" else ():  # too large to lie within the area
            met[other] = self._relate_large_shape(relation, shapes[other : other + 1])
        return met

    def _relate_large_shape(self, relation: str, shape: Array) -> bool:
        """Compares a large shape with the area, in the plane that is tangent at their common centre."""
        both = np.concatenate((self._shape, shape))
        places = to_unit_vectors(shapely.get_coordinates(both))
        centre, least = smallest_cap(places, normalize_vectors(places.sum(axis=0)))
        if least <= np.cos(RIGHT):
            raise Refused("ERR the query's shape and a document's together span half of the earth: use a smaller one")
        flat = gnomonic_projection(both, centre)
        return bool(relate_projected(relation, flat[:1], flat[1:])[0])


class ShapeIndex:
    """The shapes of one field, by key."""

    def __init__(self, earth: bool) -> None:
        self.earth = earth
        self.bytes = 0
        self._slots = dict[bytes, int]()
        self._free = list[int]()
        self._keys = list[bytes]()  # length-prefixed, as in conditions
        self._shapes: Array = np.empty(0, object)
        self._centres: Array = np.empty((0, 3))
        self._angles: Array = np.empty(0)
        self._sizes: Array = np.empty(0, int)
        self._vshards: Array = np.empty(0, int)

    def put(self, documents: Sequence[tuple[bytes, int]], shapes: Array) -> None:
        """Sets the shapes of documents, given as distinct (key, vShard) pairs. None removes a shape."""
        self._free_slots([slot for key, _ in documents if (slot := self._slots.pop(key, -1)) >= 0])
        there = ~shapely.is_missing(shapes)
        fresh = [documents[at] for at in np.flatnonzero(there).tolist()]
        slots = [self._allocate_slot(key) for key, _ in fresh]
        self._grow()
        self._shapes[slots] = shapes[there]
        self._vshards[slots] = [vshard for _, vshard in fresh]
        self._sizes[slots] = SHAPE_BYTES + POINT_BYTES * shapely.get_num_coordinates(shapes[there])
        if self.earth:
            self._centres[slots], self._angles[slots] = bounding_caps(shapes[there])
        self.bytes += int(self._sizes[slots].sum())

    def drop_vshard(self, vshard: int) -> None:
        """Drops a vShard's shapes, because its documents will be sent again."""
        slots = np.flatnonzero(self._vshards == vshard).tolist()
        for slot in slots:
            del self._slots[self._keys[slot][4:]]
        self._free_slots(slots)

    def _free_slots(self, slots: list[int]) -> None:
        self.bytes -= int(self._sizes[slots].sum())
        self._shapes[slots] = None
        self._vshards[slots] = -1
        self._free += slots

    def _allocate_slot(self, key: bytes) -> int:
        packed = len(key).to_bytes(4, "little") + key
        if self._free:
            slot = self._free.pop()
            self._keys[slot] = packed
        else:
            slot = len(self._keys)
            self._keys.append(packed)
        self._slots[key] = slot
        return slot

    def _grow(self) -> None:
        old = len(self._shapes)
        if len(self._keys) <= old:
            return
        more = len(self._keys) + old // 2 + 64 - old
        self._shapes = np.concatenate((self._shapes, np.empty(more, object)))
        self._centres = np.concatenate((self._centres, np.zeros((more, 3))))
        self._angles = np.concatenate((self._angles, np.zeros(more)))
        self._sizes = np.concatenate((self._sizes, np.zeros(more, int)))
        self._vshards = np.concatenate((self._vshards, np.full(more, -1)))

    def matching_keys(self, relation: str, text: bytes) -> bytes:
        """Returns the length-prefixed keys of the documents whose shapes have this relation to the WKT shape `text`."""
        there = ~shapely.is_missing(self._shapes)
        if relation != "THERE":
            around = (self._centres[there], self._angles[there]) if self.earth else None
            met = np.zeros(len(there), bool)
            met[there] = QueryShape(text, self.earth).test_relation(relation, self._shapes[there], around)
            there = there & ~met if relation == "DISJOINT" else met
        return b"".join(map(self._keys.__getitem__, np.flatnonzero(there).tolist()))
