"""ARRAY.GET and ARRAY.CELLS: the values of a box. Pure apart from the tiles that it reads."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from nodedb_node.arrays.client import map_concurrently
from nodedb_node.arrays.errors import ArrayError
from workers import resp
from workers.engines.arrays import values
from workers.engines.arrays.selection import Box
from workers.engines.arrays.stored import StoredArray, StoredTile

CELLS_MAX = 1_000_000  # the most cells in one reply, or in one ARRAY.SET
FORMATTED = 20_000  # values that are turned into text at a time, which bounds the memory for that


def check_cell_limit(box: Box) -> None:
    if box.cell_count > CELLS_MAX:
        raise ArrayError(f"ERR the selection has {box.cell_count} cells, and the limit is {CELLS_MAX}: select less")


async def read_box(array: StoredArray, box: Box) -> bytes:
    check_cell_limit(box)
    if not box.cell_count:
        return b"*0\r\n"
    result = np.full(box.shape, array.coder.fill, array.coder.dtype)

    async def copy(tile: StoredTile) -> None:
        overlap = box.overlap(tile.place, array.tile_shape)
        result[overlap.in_box] = (await array.read_tile(tile.key, tile.blob))[overlap.in_tile]

    await map_concurrently(copy, await array.tiles_in_box(box), array.window)
    flat, pieces = result.ravel(), [resp.encode_array_header(box.cell_count)]
    for start in range(0, box.cell_count, FORMATTED):
        pieces.append("".join(values.bulk_strings(values.format_cells(flat[start : start + FORMATTED]))).encode())
    return b"".join(pieces)


class _FirstCells:
    """Collects cells in any order, and keeps the first `limit` in row-major order."""

    def __init__(self, array: StoredArray, limit: int) -> None:
        self._limit, self.count = limit, 0
        self._places = [np.empty((0, len(array.tile_shape)), np.int64)]
        self._values = [np.empty(0, array.coder.dtype)]
        self.last: tuple[int, ...] | None = None  # cells after these coordinates are not needed

    def add(self, places: NDArray[np.int64], found: NDArray[Any]) -> None:
        self._places.append(places)
        self._values.append(found)
        self.count += len(found)
        if self.count >= self._limit * (1 if self.last is None else 2):
            self.last = tuple(self.sorted()[0][-1].tolist())

    def sorted(self) -> tuple[NDArray[np.int64], NDArray[Any]]:
        places, found = np.concatenate(self._places), np.concatenate(self._values)
        order = np.lexsort(places.T[::-1])[: self._limit] if places.shape[1] else np.arange(len(found))
        self._places, self._values, self.count = [places[order]], [found[order]], len(order)
        return self._places[0], self._values[0]


async def read_non_fill_cells(array: StoredArray, box: Box, count: int | None) -> bytes:
    """The cells that differ from the fill value, in row-major order; with `count`, only the first ones."""
    limit = CELLS_MAX + 1 if count is None else count
    first = _FirstCells(array, limit)

    async def search(tile: StoredTile) -> None:
        overlap = box.overlap(tile.place, array.tile_shape)
        corner = tuple(start + part.start for start, part in zip(box.starts, overlap.in_box, strict=True))
        if first.last is not None and corner > first.last:
            return
        piece = np.asarray((await array.read_tile(tile.key, tile.blob))[overlap.in_tile])
        differs, numbers = ~values.is_fill_value(piece, array.coder.fill).ravel(), np.empty(0, np.intp)
        for start in range(0, len(differs), CELLS_MAX):  # the numbers of a whole tile could take 512 MiB
            numbers = np.append(numbers, start + np.flatnonzero(differs[start : start + CELLS_MAX]))[:limit]
        places = np.stack(np.unravel_index(numbers, piece.shape), 1) if corner else np.empty((len(numbers), 0), int)
        first.add(places + np.array(corner, np.int64), piece.flat[numbers])
        if count is None and first.count > CELLS_MAX:
            raise ArrayError(f"ERR more than {CELLS_MAX} cells differ from the fill value: select less, or use COUNT")

    await map_concurrently(search, await array.tiles_in_box(box) if limit else [], array.window)
    places, found = first.sorted()
    row = f"*{places.shape[1] + 1}\r\n" + ":{}\r\n" * places.shape[1] + "{}"
    pieces = [resp.encode_array_header(len(found))]
    for start in range(0, len(found), FORMATTED):
        some = slice(start, start + FORMATTED)
        rows = zip(places[some].tolist(), values.bulk_strings(values.format_cells(found[some])), strict=True)
        pieces.append("".join(row.format(*place, value) for place, value in rows).encode())
    return b"".join(pieces)
