"""How an array is cut into tiles, and what their keys are. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from zarr.core.buffer import default_buffer_prototype
from zarr.core.metadata import ArrayV3Metadata

from nodedb_node.arrays import layout, placement
from nodedb_node.arrays.errors import ArrayError

# The fields of zarr.json that say what a tile's bytes mean. The shape and the attributes may change under a writer.
ENCODING = ("data_type", "chunk_grid", "chunk_key_encoding", "fill_value", "codecs")


def zarr_json_document(metadata: ArrayV3Metadata) -> dict[str, Any]:
    """The array's zarr.json, as zarr would write it."""
    return dict(json.loads(metadata.to_buffer_dict(default_buffer_prototype())[layout.METADATA].to_bytes()))


def tile_encoding_signature(document: dict[str, Any]) -> str:
    """Returns a string that is equal for two arrays if their tiles are encoded alike."""
    return json.dumps([document.get(field) for field in ENCODING], sort_keys=True)


class Tiling:
    """The tiles of one array."""

    def __init__(self, metadata: ArrayV3Metadata) -> None:
        if not hasattr(metadata.chunk_grid, "chunk_shape"):
            raise ArrayError("ERR all tiles of an array must have one shape: use a regular chunk grid")
        self.metadata = metadata
        self.tile_shape: tuple[int, ...] = metadata.chunk_grid.chunk_shape
        self.grid = tuple(-(-size // max(1, tile)) for size, tile in zip(metadata.shape, self.tile_shape, strict=True))
        self._depth = metadata.encode_chunk_key((0,) * len(self.grid)).count("/") + 1

    def key(self, path: str, tile: Sequence[int]) -> str:
        return layout.path_prefix(path) + self.metadata.encode_chunk_key(tuple(tile))

    def array_path_of_tile(self, key: str) -> str:
        """The path of the array that has this tile."""
        return "/".join(key.split("/")[: -self._depth])

    def parse_tile_coordinates(self, path: str, key: str) -> tuple[int, ...] | None:
        """The coordinates in the grid, or None if the key is not that of a tile."""
        words = key[len(layout.path_prefix(path)) :].replace(".", "/").split("/")
        words = words[len(words) - len(self.grid) :]
        if len(words) != len(self.grid) or not all(word.isascii() and word.isdigit() for word in words):
            return None
        tile = tuple(map(int, words))
        return tile if self.key(path, tile) == key else None

    def is_inside(self, tile: Sequence[int]) -> bool:
        """Whether all cells of the tile belong to the array."""
        sizes = zip(tile, self.tile_shape, self.metadata.shape, strict=True)
        return all((index + 1) * length <= size for index, length, size in sizes)

    def tag(self, path: str, tile: Sequence[int]) -> int:
        return placement.hash_tag_for_tile(path, tile, self.grid)
