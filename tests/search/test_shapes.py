"""Shapes on the earth against plain geometry of vectors, and who crosses a fence."""

import random
import struct

import numpy as np
import pytest

from nodedb_node.native.kernels import slot_of_key
from nodedb_node.routing.table import vshard_of_slot
from tests.seeds import run_seed
from workers.engines.search.geofence import unpack_keys
from workers.engines.search.indexes import IndexManager
from workers.engines.search.schema import Fence, Field, Schema
from workers.engines.search.shapes import QueryShape, ShapeIndex, parse_shapes, to_unit_vectors
from workers.sidecar.link import Refused

SCANNED = 0x8000
Point = tuple[float, float]


def wkt(*points: Point) -> bytes:
    named = ", ".join(f"{longitude!r} {latitude!r}" for longitude, latitude in points)
    return (
        f"POLYGON(({named}, {points[0][0]!r} {points[0][1]!r}))".encode() if points[1:] else f"POINT({named})".encode()
    )


def around(rng: random.Random, centre: Point, degrees: float) -> list[Point]:
    """The corners of a triangle around a place, which may be a pole, or where the day begins."""
    longitude = np.radians(centre[0])
    up = to_unit_vectors(np.array([centre]))[0]
    east = np.array([-np.sin(longitude), np.cos(longitude), 0])
    north, size = np.cross(up, east), np.radians(degrees)
    turn, found = rng.uniform(0, 2), list[Point]()
    for angle in (turn, turn + 2, turn + 4.2):
        x, y, z = np.cos(size) * up + np.sin(size) * (np.cos(angle) * east + np.sin(angle) * north)
        found.append((float(np.degrees(np.arctan2(y, x))), float(np.degrees(np.arcsin(np.clip(z, -1, 1))))))
    return found


def test_what_lies_in_a_triangle_of_great_circles() -> None:
    rng, shapes = random.Random(run_seed()), ShapeIndex(earth=True)
    points = [(rng.uniform(-180, 180), float(np.degrees(np.arcsin(rng.uniform(-1, 1))))) for _ in range(3000)]
    keys = [b"%d" % number for number in range(len(points))]
    shapes.put([(key, 0) for key in keys], parse_shapes([wkt(point) for point in points], earth=True))
    places = to_unit_vectors(np.array(points))
    for centre in [(0, 90), (180, 0), (rng.uniform(-180, 180), rng.uniform(-90, 90)), (13.4, 52.5)]:
        corners = around(rng, centre, rng.choice([10, 50, 80]))
        a, b, c = to_unit_vectors(np.array(corners))
        sides = np.array([np.cross(a, b), np.cross(b, c), np.cross(c, a)])
        inside = (places @ sides.T > 0).all(axis=1)
        wanted = {key for key, there in zip(keys, inside.tolist(), strict=True) if there}
        area = wkt(*corners)
        assert set(unpack_keys(shapes.matching_keys("WITHIN", area))) == wanted
        assert set(unpack_keys(shapes.matching_keys("DISJOINT", area))) == set(keys) - wanted


def test_a_point_meets_itself() -> None:
    rng, shapes = random.Random(run_seed()), ShapeIndex(earth=True)
    points = [wkt((rng.uniform(-180, 180), rng.uniform(-90, 90))) for _ in range(200)]
    shapes.put([(point, 0) for point in points], parse_shapes(points, earth=True))
    assert [set(unpack_keys(shapes.matching_keys("INTERSECTS", point))) for point in points] == [
        {point} for point in points
    ]


def test_large_shapes_are_compared_where_both_can_be_seen() -> None:
    rng, shapes = random.Random(run_seed()), ShapeIndex(earth=True)
    large = [wkt(*around(rng, (longitude, 0), 70)) for longitude in (0, 90, 180)]
    shapes.put([(b"%d" % number, 0) for number in range(3)], parse_shapes(large, earth=True))
    assert set(unpack_keys(shapes.matching_keys("CONTAINS", b"POINT(92 1)"))) == {b"1"}
    assert b"1" in set(unpack_keys(shapes.matching_keys("INTERSECTS", wkt(*around(rng, (60, 0), 15)))))
    with pytest.raises(Refused, match="half of the earth"):
        shapes.matching_keys("INTERSECTS", wkt(*around(rng, (60, 0), 60)))


@pytest.mark.parametrize(
    "text",
    [
        *(b"", b"nope", b"\xff", b"POINT EMPTY", b"POINT(nan 1)", b"POINT(1e999 1)", b"POINT(181 0)"),
        b"POLYGON((0 0, 1 1, 0 1, 1 0, 0 0))",
        b"POLYGON((0 0, 120 0, -120 0, 0 0))",
        b"GEOMETRYCOLLECTION(" * 100_000,
        b"POINT(1 1)" + b" " * (1 << 20),
    ],
    ids=lambda text: text[:20].decode(errors="replace"),
)
def test_what_is_no_shape_is_refused(text: bytes) -> None:
    assert parse_shapes([text, b"POINT(1 1)"], earth=True)[0] is None
    with pytest.raises(Refused, match="WKT"):
        QueryShape(text, earth=True)


def record(key: bytes, place: bytes | None, shape: bytes | None = None, flags: int = 0) -> bytes:
    """csrc/search/record.h."""
    values = [(number, value) for number, value in enumerate((place, shape)) if value is not None]
    body = b"".join(struct.pack("<BBHI", number, 1, 0, len(value)) + value for number, value in values)
    vshard = vshard_of_slot(slot_of_key(key)) | flags
    return struct.pack("<IHHqI", 20 + len(key) + len(body), 0, vshard, 0, len(key)) + key + body


def test_a_fence_tells_of_changes_alone() -> None:
    schema = Schema("idx", 1, "HASH", [""], [Field("at", "at", "GEO"), Field("s", "s", "GEOSHAPE", flat=True)], [])
    indexes = IndexManager(1 << 30, lambda: 0)
    indexes.open({0: schema})
    indexes.apply_changes(record(b"early", b"5,5") + record(b"late", b"50,5"))
    index = indexes.find(1).index
    index.restrict_to_vshards(bytes(128))  # queries are about what this worker leads
    box = wkt((0, 0), (10, 0), (10, 10), (0, 10)).decode()
    fences = [Fence("at", "idx", "at", box), Fence("s", "idx", "s", box)]
    indexes.open({0: schema}, fences)

    def crossings(records: bytes) -> list[tuple[str, bytes, bool]]:
        return [(crossing.fence, crossing.key, crossing.enters) for crossing in indexes.apply_changes(records)]

    assert crossings(record(b"early", b"6,6") + record(b"late", b"60,6")) == []
    assert crossings(record(b"late", b"6,6")) == [("at", b"late", True)]
    assert crossings(record(b"early", None)) == [("at", b"early", False)]
    assert crossings(record(b"read", b"6,6", b"POINT(0 5)", SCANNED)) == []
    assert crossings(record(b"read", b"6,6", b"POINT(-1 5)")) == [("s", b"read", False)]
    gone = struct.pack("<IHHqI", 20, 0xFFFF, vshard_of_slot(slot_of_key(b"late")), 0, 0)  # its vShard is told anew
    assert crossings(gone + record(b"late", b"60,6", None, SCANNED)) == []
    assert crossings(record(b"late", b"6,6")) == [("at", b"late", True)]
    indexes.open({0: schema}, fences[1:])
    assert crossings(record(b"late", None)) == []


@pytest.mark.parametrize("south", [-70, 0, 40])
def test_a_border_on_the_earth_belongs_to_both_sides(south: int) -> None:
    def box(west: float, east: float, margin: float = 0) -> bytes:
        low, high = south + margin, south + 1 - margin
        return wkt((west, low), (east, low), (east, high), (west, high))

    for line in range(-175, 180, 13):
        zones = parse_shapes([box(line - 1, line), box(line, line + 1)], earth=True)
        place, lot = wkt((line, south + 0.5)), box(line, line + 0.1, 0.4)
        for relation, area, met in (
            ("CONTAINS", place, [True, True]),
            ("INTERSECTS", place, [True, True]),
            ("CONTAINS", wkt((line + 1e-6, south + 0.5)), [False, True]),
            ("CONTAINS", lot, [False, True]),
            ("INTERSECTS", lot, [True, True]),
            ("WITHIN", box(line, line + 1), [False, True]),
        ):
            assert QueryShape(area, earth=True).test_relation(relation, zones).tolist() == met, (relation, area)
        assert (
            QueryShape(box(line, line + 1), earth=True)
            .test_relation("WITHIN", parse_shapes([place, lot], earth=True))
            .all()
        )
