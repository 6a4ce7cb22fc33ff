"""Chooses the vShard of a tile, and the hash tag that leads there. Pure.

Groups are ranges of vShards, so keeping neighbours together would send a slice to one worker. Tiles are numbered along
a Hilbert curve, and a stride spreads consecutive numbers evenly over any ranges, also after splits.
"""

from __future__ import annotations

import binascii
import itertools
import zlib
from collections.abc import Sequence
from functools import cache

from hilbertcurve.hilbertcurve import HilbertCurve

VSHARDS, SLOTS = 1024, 16384
STRIDE = 633  # the odd number nearest to 1024 divided by the golden ratio
CURVE_BITS = 10


def vshard_of_tag(tag: int) -> int:
    return binascii.crc_hqx(b"%d" % tag, 0) % SLOTS * VSHARDS // SLOTS


@cache
def _tags_by_vshard() -> dict[int, int]:
    """The smallest tag of each vShard."""
    tags, numbers = dict[int, int](), itertools.count()
    while len(tags) < VSHARDS:
        tag = next(numbers)
        tags.setdefault(vshard_of_tag(tag), tag)
    return tags


@cache
def _hilbert_curve(dimensions: int) -> HilbertCurve:
    return HilbertCurve(CURVE_BITS, dimensions)


def hash_tag_for_tile(path: str, tile: Sequence[int] = (), grid: Sequence[int] = ()) -> int:
    """Returns the hash tag that selects the vShard for a tile of the array at `path`. `tile` gives its coordinates,
    and `grid` the number of tiles in each dimension. For a key that is not a tile, pass only `path`."""
    point = [index % (1 << CURVE_BITS) for index, count in zip(tile, grid, strict=True) if count > 1 or index]
    distance = _hilbert_curve(len(point)).distance_from_point(point) if len(point) > 1 else sum(point)
    return _tags_by_vshard()[(zlib.crc32(path.encode()) + STRIDE * distance) % VSHARDS]
