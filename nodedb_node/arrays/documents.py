"""The zarr.json of groups and arrays. Does I/O: it waits for the node.

A group's consolidated metadata is a copy of its members' zarr.json, which zarr does not update when they change. So
readers get a copy that is rebuilt from the members that the group has in their version.
"""

from __future__ import annotations

import json
from typing import Any

from nodedb_node.arrays import layout
from nodedb_node.arrays.client import map_concurrently
from nodedb_node.arrays.dataset import PARTS_AT_ONCE, Dataset, ReadView
from nodedb_node.arrays.layout import Blob

CONSOLIDATED = "consolidated_metadata"


def parse_document(data: bytes) -> dict[str, Any]:
    """Parses a zarr.json. Returns an empty dict if the data is not a JSON object."""
    try:
        document = json.loads(data)
    except ValueError, RecursionError:
        return {}
    return document if isinstance(document, dict) else {}


def consolidated_metadata(members: dict[str, Any]) -> dict[str, Any]:
    return {"kind": "inline", "must_understand": False, "metadata": members}


async def _read_member_documents(dataset: Dataset, view: ReadView, path: str) -> dict[str, Any]:
    """The zarr.json of all arrays and groups below a group, by relative path."""
    names = [name for name in await dataset.children(view, path) if name != layout.METADATA]
    keys = [layout.metadata_key(layout.path_prefix(path) + name) for name in names]
    _, blobs = await dataset.find(view, keys)
    stored = [(name, key, blob) for name, key, blob in zip(names, keys, blobs, strict=True) if blob]
    contents = await map_concurrently(lambda one: dataset.read(view, *one[1:]), stored, PARTS_AT_ONCE)
    members = dict[str, Any]()
    for (name, *_), document in zip(stored, map(parse_document, contents), strict=True):
        if document.get("node_type") == "array":
            members[name] = document
        elif document.get("node_type") == "group":
            members[name] = document | {CONSOLIDATED: consolidated_metadata({})}
            below = await _read_member_documents(dataset, view, layout.path_prefix(path) + name)
            members |= {f"{name}/{relative}": one for relative, one in below.items()}
    return members


async def read_zarr_json(dataset: Dataset, view: ReadView, key: str, blob: Blob) -> bytes:
    """Reads a zarr.json in a pinned view, and rebuilds its consolidated metadata."""
    data = await dataset.read(view, key, blob)
    document = parse_document(data) if CONSOLIDATED.encode() in data else {}
    if document.get("node_type") != "group" or not document.get(CONSOLIDATED):
        return data
    members = await _read_member_documents(dataset, view, key.rpartition("/")[0])
    return json.dumps(document | {CONSOLIDATED: consolidated_metadata(members)}).encode()
