"""ARRAY.SET and ARRAY.DEL: assignments to a box, each of which makes one version. Pure apart from the tiles that it
reads and writes.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from nodedb_node.arrays import layout, writing
from nodedb_node.arrays.client import map_concurrently
from nodedb_node.arrays.dataset import NEWEST, STEP, KeyChange, ReadView, unwritten_since_condition
from nodedb_node.arrays.errors import ArrayError
from nodedb_node.arrays.layout import Blob
from workers.engines.arrays import values
from workers.engines.arrays.reading import check_cell_limit
from workers.engines.arrays.selection import Box, Overlap
from workers.engines.arrays.stored import StoredArray

TILES_MAX = 100_000  # the most tiles that one ARRAY.SET may touch; the deadline usually ends it earlier


class ArrayChangedError(Exception):
    """The array has changed in a way that needs the whole command to run again. Nothing was written."""


def _covers_whole_tile(array: StoredArray, place: Sequence[int], overlap: Overlap) -> bool:
    """Whether the overlap includes all cells of the tile that lie inside the array."""
    sizes = zip(place, array.tile_shape, array.coder.shape, strict=True)
    return overlap.shape == tuple(min(tile, size - index * tile) for index, tile, size in sizes)


async def _assign_box(
    array: StoredArray,
    box: Box,
    places: Iterable[tuple[int, ...]],
    new: NDArray[Any],
    conditions: Sequence[KeyChange] = (),
) -> int:
    """Writes `new`, one value or one for each cell, to the box in these tiles. Returns the new version."""
    by_key = {array.tiling.key(array.path, place): place for place in places}
    clears = not new.shape and bool(values.is_fill_value(new, array.coder.fill))

    async def check(view: ReadView, blob: Blob | None) -> None:
        if view != array.view:
            now = await StoredArray.open(array.process, array.dataset, view, array.path, blob)
            if now.metadata != array.metadata:
                raise ArrayChangedError

    async def change(tile: writing.TileUpdate) -> None:
        overlap = box.overlap(by_key[tile.key], array.tile_shape)
        covered = _covers_whole_tile(array, by_key[tile.key], overlap)
        if tile.blob is not None and not covered:
            array.check_size(tile.key, tile.blob)
        data = None if covered else await tile.read()
        if data is None and clears:
            return await tile.write(None)
        cells = array.coder.blank_tile() if data is None else (await array.decode(tile.key, data)).copy()
        cells[overlap.in_tile] = new[overlap.in_box] if new.shape else new
        array.process.counts.tiles_written += 1
        return await tile.write(await array.coder.encode(cells))

    async def make(tiles: list[writing.TileUpdate]) -> None:
        await map_concurrently(change, tiles, array.window)

    tags = {key: array.tiling.tag(array.path, place) for key, place in by_key.items()}
    version = await writing.write_tiles(array.dataset, NEWEST, array.path, tags, check, make, conditions)
    if version is None:
        raise ArrayChangedError
    return version


async def set_cells(array: StoredArray, box: Box, words: Sequence[bytes]) -> int:
    check_cell_limit(box)
    if len(words) not in (1, box.cell_count):
        raise ArrayError(f"ERR the selection has {box.cell_count} cells: give one value or that many, not {len(words)}")
    new = values.parse_cell_values(words, array.coder.dtype).reshape(box.shape if len(words) > 1 else ())
    ranges = box.tile_ranges(array.tile_shape)
    if (count := math.prod(map(len, ranges))) > TILES_MAX:
        raise ArrayError(f"ERR the selection meets {count} tiles, and the limit is {TILES_MAX}: select less")
    return await _assign_box(array, box, itertools.product(*ranges) if count else [], new)


async def delete_cells(array: StoredArray, box: Box) -> int:
    """Resets a box to the fill value. A large box changes only its stored tiles, and retries if the array was
    written meanwhile."""
    fill, ranges = np.asarray(array.coder.fill), box.tile_ranges(array.tile_shape)
    if 0 < math.prod(map(len, ranges)) <= STEP:
        return await _assign_box(array, box, itertools.product(*ranges), fill)
    condition = unwritten_since_condition(layout.metadata_key(array.path), array.view.version)
    return await _assign_box(array, box, [tile.place for tile in await array.tiles_in_box(box)], fill, [condition])
