"""ARRAY.CREATE, ARRAY.DROP and ARRAY.INFO: the arrays of a dataset. Pure apart from the metadata that it reads and
writes.

Invariant: the groups above an array exist, and their consolidated metadata changes in the same version as the array.
Stores and nodes of earlier versions give it to readers as it is stored.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import numpy as np

from nodedb_node.arrays import layout, placement, writing
from nodedb_node.arrays.dataset import NEWEST, SAME, Dataset, KeyChange, ReadView
from nodedb_node.arrays.documents import CONSOLIDATED, consolidated_metadata
from nodedb_node.arrays.errors import ArrayError
from nodedb_node.arrays.layout import Blob
from workers import resp
from workers.engines.arrays import values
from workers.engines.arrays.changing import ArrayChangedError
from workers.engines.arrays.coding import TileCodec
from workers.engines.arrays.stored import display_name, read_zarr_metadata

SPECIAL_FILLS = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}


def new_array(path: str, type_name: str, shape: list[int], tile: list[int], fill: bytes) -> dict[str, Any]:
    """The zarr.json of a new array. It names the dimensions, as xarray requires."""
    if type_name not in values.TYPES:
        raise ArrayError(f"ERR unknown type {type_name[:50]!r}: use one of {', '.join(values.TYPES)}")
    if len(shape) != len(tile):
        raise ArrayError(f"ERR SHAPE has {len(shape)} dimensions, and TILE has {len(tile)}")
    value = values.parse_cell_values([fill], np.dtype(type_name))[0].item()
    document = {
        "zarr_format": 3,
        "node_type": "array",
        "shape": shape,
        "data_type": type_name,
        "chunk_grid": {"name": "regular", "configuration": {"chunk_shape": tile}},
        "chunk_key_encoding": {"name": "default", "configuration": {"separator": "/"}},
        "fill_value": SPECIAL_FILLS.get(str(value), value),
        "codecs": [
            {"name": "bytes", "configuration": {"endian": "little"}},
            {"name": "zstd", "configuration": {"level": 0, "checksum": False}},
        ],
        "attributes": {},
        "dimension_names": [f"{path.rpartition('/')[2] or 'dim'}_{axis}" for axis in range(len(shape))],
    }
    TileCodec(document)  # raises if commands could not use the array
    return document


def _new_group() -> dict[str, Any]:
    return {"zarr_format": 3, "node_type": "group", "attributes": {}, CONSOLIDATED: consolidated_metadata({})}


def _consolidated_members(group: dict[str, Any]) -> dict[str, Any] | None:
    """The group's consolidated metadata by relative path, if it has any."""
    copy = group.get(CONSOLIDATED)
    members = copy.get("metadata") if isinstance(copy, dict) else None
    return members if isinstance(members, dict) else None


async def _read_metadata(dataset: Dataset, paths: Sequence[str]) -> tuple[ReadView, dict[str, bytes], dict[str, Any]]:
    """Reads the zarr.json at each path. Returns the newest version, and the blob names and contents by path."""
    view, blobs = await dataset.find(NEWEST, [layout.metadata_key(path) for path in paths])
    found = dict(zip(paths, blobs, strict=True))
    documents = {path: await read_zarr_metadata(dataset, view, path, blob) for path, blob in found.items()}
    return view, {path: layout.encode_blob_name(blob) for path, blob in found.items()}, documents


async def _write_metadata(
    dataset: Dataset, old: dict[str, bytes], new: dict[str, Any], more: Sequence[KeyChange]
) -> None:
    keys = {layout.metadata_key(path): path for path in new}
    data = {
        key: (placement.hash_tag_for_tile(key), old[path], json.dumps(new[path]).encode()) for key, path in keys.items()
    }
    if await writing.replace_keys(dataset, NEWEST, data, more) is None:
        raise ArrayChangedError


async def create_array(dataset: Dataset, path: str, document: dict[str, Any]) -> None:
    above = layout.ancestor_paths(path)
    _, old, documents = await _read_metadata(dataset, [*above, path])
    if documents[path]:
        raise ArrayError(f"ERR {display_name(dataset, path)} already exists")
    if any(documents[one].get("node_type") == "array" for one in above):
        raise ArrayError(f"ERR {display_name(dataset, path)} would be inside an array")
    created = [group for group in above if not documents[group]]
    new = {group: _new_group() for group in created} | {path: document}
    for group in above:
        members = _consolidated_members(new.get(group) or documents[group])
        if members is not None:
            prefix = layout.path_prefix(group)
            members |= {one[len(prefix) :]: _new_group() for one in created if one != group and one.startswith(prefix)}
            members[path[len(prefix) :]] = document
            new.setdefault(group, documents[group])
    unchanged = [KeyChange(layout.metadata_key(group), old[group], SAME) for group in above if group not in new]
    await _write_metadata(dataset, old, new, unchanged)


async def drop_array_or_group(dataset: Dataset, path: str) -> None:
    """Deletes an array or a group as a new version."""
    view, old, documents = await _read_metadata(dataset, layout.ancestor_paths(path))
    changes = await writing.changes_to_delete_path(dataset, view, path)
    if all(change.key != layout.metadata_key(path) for change in changes):
        raise ArrayError(f"ERR no such array {display_name(dataset, path)}")
    new = dict[str, Any]()
    for group, document in documents.items():
        members, gone = _consolidated_members(document) or {}, path[len(layout.path_prefix(group)) :]
        for name in [name for name in members if name == gone or name.startswith(f"{gone}/")]:
            del members[name]
            new[group] = document
    await _write_metadata(dataset, old, new, changes)


async def _list_arrays(dataset: Dataset, view: ReadView, path: str) -> list[str]:
    """The paths of all arrays below a group."""
    paths = [layout.path_prefix(path) + name for name in await dataset.children(view, path) if name != layout.METADATA]
    _, blobs = await dataset.find(view, [layout.metadata_key(one) for one in paths])
    found = list[str]()
    for one, blob in zip(paths, blobs, strict=True):
        is_array = (await read_zarr_metadata(dataset, view, one, blob)).get("node_type") == "array"
        found += [one] if is_array else await _list_arrays(dataset, view, one)
    return found


def _check_sizes(sizes: Any) -> list[resp.Value]:
    if not isinstance(sizes, list) or not all(type(size) is int and 0 <= size < 1 << 63 for size in sizes):
        raise ArrayError("ERR the array's zarr.json has no valid shape and regular tiles")
    return sizes


async def describe_array_or_group(dataset: Dataset, view: ReadView, path: str, blob: Blob | None) -> resp.Value:
    """The arrays of a group, or the description of an array. It works for all types and codecs."""
    document = await read_zarr_metadata(dataset, view, path, blob)
    if document.get("node_type") != "array":
        if not document and (path or not view.version):
            raise ArrayError(f"ERR no such {'array' if path else 'dataset'} {display_name(dataset, path)}")
        return [*sorted(await _list_arrays(dataset, view, path))]
    grid, kind = document.get("chunk_grid"), document.get("data_type")
    settings = grid.get("configuration") if isinstance(grid, dict) else None
    tiles = size = 0
    async for key, tile in dataset.entries(view, layout.path_prefix(path)):
        if not layout.is_metadata(key):
            tiles, size = tiles + 1, size + tile.size
    return {
        "shape": _check_sizes(document.get("shape")),
        "tile": _check_sizes(settings.get("chunk_shape") if isinstance(settings, dict) else None),
        "type": str(kind.get("name") if isinstance(kind, dict) else kind),
        "tiles": tiles,
        "bytes": size,
    }
