"""One array in one version, as commands read it. Does I/O: it waits for the node."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
from functools import lru_cache
from typing import Any, NamedTuple

from numpy.typing import NDArray

from nodedb_node.arrays import layout
from nodedb_node.arrays.client import map_concurrently
from nodedb_node.arrays.dataset import Dataset, ReadView
from nodedb_node.arrays.documents import parse_document
from nodedb_node.arrays.errors import ArrayError
from nodedb_node.arrays.layout import Blob
from workers.engines.arrays.coding import TileCodec
from workers.engines.arrays.process import AT_ONCE, Process
from workers.engines.arrays.selection import Box
from workers.sidecar.memory import ADVICE

DOCUMENT_BYTES_MAX = 16 << 20
CODING_BYTES_MAX = 16 << 10  # the largest zarr.json, without its attributes
LOOKUPS_MAX = 1000  # a box with more tiles scans the index of stored tiles instead of looking each up
PREFIXES_MAX = 64
WINDOW_BYTES, WINDOW_MAX = 8 << 20, 16  # the limits on bytes and on tiles that one request reads at once
COPIES = 3  # copies of a tile in memory while it is changed: encoded, decoded, and encoded again
OVERHEAD_BYTES = 2 << 20  # an encoded tile may exceed its cells by its headers and a shard's index


class StoredTile(NamedTuple):
    place: tuple[int, ...]  # the tile's coordinates in the grid
    key: str
    blob: Blob


@lru_cache(maxsize=256)
def cached_codec(metadata: bytes) -> TileCodec:
    return TileCodec(parse_document(metadata))


async def read_zarr_metadata(dataset: Dataset, view: ReadView, path: str, blob: Blob | None) -> dict[str, Any]:
    """The zarr.json of the group or array at a path; empty if there is none."""
    if blob is None:
        return {}
    key = layout.metadata_key(path)
    if blob.size > DOCUMENT_BYTES_MAX:
        raise ArrayError(f"ERR {dataset.name}/{key} is larger than {DOCUMENT_BYTES_MAX >> 20} MiB")
    document = parse_document(await dataset.read(view, key, blob))
    if document.get("node_type") not in ("array", "group"):
        raise ArrayError(f"ERR {dataset.name}/{key} describes neither an array nor a group")
    return document


def display_name(dataset: Dataset, path: str) -> str:
    return f"{dataset.name}/{path}" if path else dataset.name


class StoredArray:
    """One version of an array. `metadata` is its zarr.json without the attributes."""

    def __init__(self, process: Process, dataset: Dataset, view: ReadView, path: str, metadata: bytes) -> None:
        self.process, self.dataset, self.view, self.path, self.metadata = process, dataset, view, path, metadata
        self.coder = cached_codec(metadata)
        self.tiling, self.tile_shape = self.coder.tiling, self.coder.tiling.tile_shape
        room = process.begin.bytes_max
        if COPIES * self.coder.tile_bytes > room:
            needs = f"a tile of this array needs {COPIES * self.coder.tile_bytes >> 20} MiB"
            raise ArrayError(f"OOM {needs}, and the memory budget leaves the array process {room >> 20} MiB: {ADVICE}")
        share = process.begin.share_bytes
        self.window = max(1, min(WINDOW_MAX, min(WINDOW_BYTES, share // AT_ONCE // COPIES) // self.coder.tile_bytes))

    @classmethod
    async def open(
        cls, process: Process, dataset: Dataset, view: ReadView, path: str, blob: Blob | None
    ) -> StoredArray:
        """The array whose zarr.json is this blob."""
        document = await read_zarr_metadata(dataset, view, path, blob)
        if document.get("node_type") != "array":
            hint = f": it is a group, see ARRAY.INFO {dataset.name}" if document else ""
            raise ArrayError(f"ERR no such array {display_name(dataset, path)}{hint}")
        metadata = json.dumps(document | {"attributes": {}}).encode()
        if len(metadata) > CODING_BYTES_MAX:
            raise ArrayError(f"ERR the array's zarr.json has more than {CODING_BYTES_MAX} bytes besides its attributes")
        return cls(process, dataset, view, path, metadata)

    async def tiles_in_box(self, box: Box) -> list[StoredTile]:
        """Returns the stored tiles that overlap the box, in row-major order."""
        ranges = box.tile_ranges(self.tile_shape)
        if not box.cell_count:
            return []
        if math.prod(map(len, ranges)) <= LOOKUPS_MAX:
            places = list(itertools.product(*ranges))
            keys = [self.tiling.key(self.path, place) for place in places]
            _, blobs = await self.dataset.find(self.view, keys)
            return [StoredTile(place, key, blob) for place, key, blob in zip(places, keys, blobs, strict=True) if blob]
        found = list[StoredTile]()

        async def search(prefix: str) -> None:
            async for key, blob in self.dataset.entries(self.view, prefix):
                place = self.tiling.parse_tile_coordinates(self.path, key)
                if place is not None and all(index in some for index, some in zip(place, ranges, strict=True)):
                    found.append(StoredTile(place, key, blob))

        await map_concurrently(search, self._key_prefixes(ranges), WINDOW_MAX)
        return sorted(found)

    def _key_prefixes(self, ranges: list[range]) -> list[str]:
        """A few prefixes that all keys of these tiles begin with. They fix as many leading dimensions as possible."""
        fixed = 0
        while math.prod(map(len, ranges[: fixed + 1])) <= PREFIXES_MAX:
            fixed += 1
        return [self.tiling.key(self.path, (*place, 0))[:-1] for place in itertools.product(*ranges[:fixed])]

    def check_size(self, key: str, blob: Blob) -> None:
        if blob.size > 2 * self.coder.tile_bytes + OVERHEAD_BYTES:
            sizes = f"it has {blob.size} bytes for {self.coder.tile_bytes} bytes of cells"
            raise ArrayError(f"ERR the tile {self.dataset.name}/{key} is damaged: {sizes}")

    async def decode(self, key: str, data: bytes) -> NDArray[Any]:
        await asyncio.sleep(0)  # yield between tiles, so that timeouts and other requests can run
        self.process.counts.tiles_read += 1
        return await self.coder.decode(f"{self.dataset.name}/{key}", data)

    async def read_tile(self, key: str, blob: Blob) -> NDArray[Any]:
        """All cells of a stored tile."""
        self.check_size(key, blob)
        return await self.decode(key, await self.dataset.read(self.view, key, blob))
