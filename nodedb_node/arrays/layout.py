"""The names of a dataset's keys, and of the blobs that hold its tiles and metadata. Pure.

docs/internals/formats/arrays.md describes the keys. A blob never changes, and its name says where it is stored, so
readers do not depend on how writers place tiles.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from nodedb_node.arrays.errors import ArrayError

DATASETS = b"array:datasets"  # the set of the datasets that are pruned
METADATA = "zarr.json"
NAME = re.compile(r"[A-Za-z0-9_.-]{1,200}")
KEY_BYTES_MAX = 1024
PART_BYTES = 256 << 10  # a larger value would hold up the worker's other clients
BLOB_BYTES_MAX = 256 << 20
BLOB = re.compile(rb"\{(\d{1,5})\}:([0-9a-f]{20}):(\d{1,9})")


class Blob(NamedTuple):
    """The bytes of one Zarr key. `tag` is the hash tag of its parts, and so chooses their vShard."""

    tag: int
    id: str
    size: int

    @classmethod
    def parse(cls, name: bytes) -> Blob:
        found = BLOB.fullmatch(name)
        if found is None or int(found[3]) > BLOB_BYTES_MAX:
            raise ArrayError(f"ERR the dataset's index is damaged: {name[:80]!r} is not the name of a blob")
        return cls(int(found[1]), found[2].decode(), int(found[3]))

    @property
    def name(self) -> bytes:
        return f"{{{self.tag}}}:{self.id}:{self.size}".encode()

    @property
    def parts(self) -> int:
        return -(-self.size // PART_BYTES)

    def part_key(self, dataset: str, part: int) -> bytes:
        return f"array:{dataset}:{{{self.tag}}}:{self.id}:{part}".encode()

    def part_size(self, part: int) -> int:
        return min(PART_BYTES, self.size - part * PART_BYTES)


def encode_blob_name(blob: Blob | None) -> bytes:
    """How the catalog names a blob; an absent key has the empty name."""
    return b"" if blob is None else blob.name


def parse_blob_name(name: bytes) -> Blob | None:
    return Blob.parse(name) if name else None


def checked_name(name: str) -> str:
    if not NAME.fullmatch(name):
        raise ArrayError(f"ERR invalid dataset name {name[:80]!r}: use 1 to 200 letters, digits, '_', '-' and '.'")
    return name


def encode_zarr_key(key: str) -> bytes:
    """A Zarr key as the index holds it."""
    data = key.encode()
    if b"\0" in data or len(data) > KEY_BYTES_MAX:
        raise ArrayError(f"ERR invalid key {key[:80]!r}: it may have {KEY_BYTES_MAX} bytes, and no zero byte")
    return data


def dataset_head_key(dataset: str) -> bytes:
    return f"array:{dataset}:{{{dataset}}}:head".encode()


def path_prefix(path: str) -> str:
    """The prefix of all keys below a group or array."""
    path = path.rstrip("/")
    return f"{path}/" if path else ""


def metadata_key(path: str) -> str:
    return path_prefix(path) + METADATA


def is_metadata(key: str) -> bool:
    return key.rpartition("/")[2] == METADATA


def ancestor_paths(path: str) -> list[str]:
    """The paths above this one, from the root down."""
    names = path.split("/") if path else []
    return ["/".join(names[:count]) for count in range(len(names))]
