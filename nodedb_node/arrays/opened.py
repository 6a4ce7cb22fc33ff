"""Checks that an open zarr array's cached metadata still matches the stored array. Does I/O: it reads metadata.

zarr reads an array's metadata once, while other writers may replace, resize or annotate the array.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

from zarr.core.metadata import ArrayV3Metadata

from nodedb_node.arrays import layout
from nodedb_node.arrays.dataset import Dataset, ReadView
from nodedb_node.arrays.documents import parse_document
from nodedb_node.arrays.errors import Conflict
from nodedb_node.arrays.layout import Blob
from nodedb_node.arrays.tiling import Tiling, tile_encoding_signature, zarr_json_document


def stale_array_error(dataset: Dataset, path: str, what: str) -> Conflict:
    return Conflict(f"CONFLICT the array {dataset.name}/{path} {what}: open it again")


def canonical_attributes(attributes: Mapping[str, Any]) -> dict[str, str]:
    """Returns each attribute as canonical JSON, for comparison."""
    stored = json.loads(json.dumps(attributes, default=str))
    return {name: json.dumps(value, sort_keys=True) for name, value in stored.items()}


class OpenedArray:
    """An array of a Store, as it was when zarr opened it."""

    def __init__(self, metadata: ArrayV3Metadata) -> None:
        self.tiling, self.attributes = Tiling(metadata), canonical_attributes(metadata.attributes)
        self._checked: tuple[Blob, ArrayV3Metadata] | None = None  # the last metadata that was found to agree

    async def load_metadata(self, dataset: Dataset, path: str, view: ReadView, blob: Blob | None) -> ArrayV3Metadata:
        """Loads the metadata from `blob`. Raises Conflict if the array was deleted or its tiles' encoding has
        changed."""
        if self._checked is not None and self._checked[0] == blob:
            return self._checked[1]
        document = parse_document(await dataset.read(view, layout.metadata_key(path), blob)) if blob else {}
        if blob is not None and document.get("node_type") == "array":
            metadata = ArrayV3Metadata.from_dict(document)  # other writers may leave out defaults
            if tile_encoding_signature(zarr_json_document(metadata)) == tile_encoding_signature(
                zarr_json_document(self.tiling.metadata)
            ):
                self._checked = blob, metadata
                return metadata
        raise stale_array_error(dataset, path, "was deleted or replaced")

    async def check_tiles(
        self, dataset: Dataset, path: str, keys: Iterable[str], view: ReadView, blob: Blob | None
    ) -> None:
        """Raises Conflict if the array was replaced, or has shrunk so that one of these tiles reaches beyond it."""
        shape, own = (await self.load_metadata(dataset, path, view, blob)).shape, self.tiling.metadata.shape
        if shrunk := [axis for axis, size in enumerate(shape) if size < own[axis]]:
            for tile in filter(None, (self.tiling.parse_tile_coordinates(path, key) for key in keys)):
                if any((tile[axis] + 1) * self.tiling.tile_shape[axis] > shape[axis] for axis in shrunk):
                    raise stale_array_error(dataset, path, f"was resized to {shape}")
