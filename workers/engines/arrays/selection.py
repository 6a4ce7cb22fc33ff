"""Rectangular selections of cells ("boxes"), and their overlap with each tile. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import NamedTuple

from nodedb_node.arrays.errors import ArrayError

INDEX = re.compile(r"-?[0-9]{1,20}")


class Overlap(NamedTuple):
    """The cells that a box and a tile share, counted from the corner of each."""

    in_tile: tuple[slice, ...]
    in_box: tuple[slice, ...]

    @property
    def shape(self) -> tuple[int, ...]:
        return tuple(part.stop - part.start for part in self.in_tile)


class Box(NamedTuple):
    """The cells from `starts` up to, but excluding, `stops`."""

    starts: tuple[int, ...]
    stops: tuple[int, ...]

    @property
    def shape(self) -> tuple[int, ...]:
        return tuple(stop - start for start, stop in zip(self.starts, self.stops, strict=True))

    @property
    def cell_count(self) -> int:
        return math.prod(self.shape)

    def tile_ranges(self, tile_shape: Sequence[int]) -> list[range]:
        """Returns, for each dimension, the range of tile indexes that the box overlaps."""
        bounds = zip(self.starts, self.stops, tile_shape, strict=True)
        return [range(start // size, -(-stop // size) if stop > start else 0) for start, stop, size in bounds]

    def overlap(self, tile: Sequence[int], tile_shape: Sequence[int]) -> Overlap:
        in_tile, in_box = [], []
        for start, stop, index, size in zip(self.starts, self.stops, tile, tile_shape, strict=True):
            corner = index * size
            first, last = max(start, corner), min(stop, corner + size)
            in_tile.append(slice(first - corner, last - corner))
            in_box.append(slice(first - start, last - start))
        return Overlap(tuple(in_tile), tuple(in_box))


def parse(text: str, shape: Sequence[int]) -> Box:
    """Parses an index or start:stop for each dimension. Unlike in numpy, a bound outside the array is an error."""
    words = text.split(",") if text else []
    if len(words) != len(shape):
        raise ArrayError(f"ERR the array has {len(shape)} dimensions, and the selection has {len(words)}")
    bounds = [
        _parse_bounds(word.strip(), size, axis) for axis, (word, size) in enumerate(zip(words, shape, strict=True))
    ]
    return Box(tuple(start for start, _ in bounds), tuple(stop for _, stop in bounds))


def _parse_bounds(word: str, size: int, axis: int) -> tuple[int, int]:
    def parse_index(text: str) -> int:
        if not INDEX.fullmatch(text):
            raise ArrayError(f"ERR invalid selection {word[:50]!r} for dimension {axis}: give an index or start:stop")
        return int(text) + size if int(text) < 0 else int(text)

    first, colon, last = word.partition(":")
    start = parse_index(first) if first or not colon else 0
    stop = (parse_index(last) if last else size) if colon else start + 1
    if not (0 <= start <= size and 0 <= stop <= size):
        raise ArrayError(f"ERR {word} is out of range for dimension {axis}, which has size {size}")
    if start > stop:
        raise ArrayError(f"ERR {word} ends before it starts, in dimension {axis}")
    return start, stop
