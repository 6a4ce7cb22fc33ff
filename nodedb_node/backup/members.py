"""The members of a backup: files in checksummed parts, and the manifest that lists them. Pure.

Invariant: the manifest is written last, so a backup that has one is complete. It has a checksum of its own.
"""

from __future__ import annotations

import hashlib
import re

import msgspec
from msgspec import Struct

from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.partition import VSHARDS

FORMAT = 4  # a backup of a node that has key families
FORMAT_WITH_PLACES = 3  # a backup of a cluster member
FORMAT_WITHOUT_PLACES = 2  # also a cluster member, with a cluster.json that format 1 readers would use unchanged
FORMAT_ALONE = 1
HEAD, CONTENTS = "backup.json", "contents.json"
PART_BYTES = 16 << 20
PATH = re.compile(r"(?:[\w-][\w.-]*/)*[\w-][\w.-]*", re.ASCII)
PART = re.compile(r"(.+)\.(\d{6})")


class BackupHeader(Struct, frozen=True, kw_only=True):
    """The origin of a backup: its node, and its moment in milliseconds since 1970."""

    format: int
    version: str
    moment_ms: int
    node_id: str
    cluster_id: str
    generation: int
    workers: int
    groups: int
    places: tuple[int, ...] = ()  # each vShard's last log index to restore; () = all entries
    families: tuple[str, ...] = ()  # the key families from node.json


class FilePart(Struct, frozen=True):
    """One piece of a backed-up file, with its SHA-256."""

    name: str
    size: int
    digest: str


class BackedUpFile(Struct, frozen=True):
    """A file of the data directory: its parts in their order; zeros follow them up to `length`."""

    path: str
    length: int
    parts: tuple[FilePart, ...]


class Manifest(Struct, frozen=True):
    """The backup's manifest, which lists every member except itself."""

    head: FilePart
    files: tuple[BackedUpFile, ...]


class BackupDamaged(StartError):
    """A backup is corrupt or incomplete."""

    def __init__(self, line: str) -> None:
        super().__init__(ExitCode.DATA, f"{line}; nothing was restored from it: use another backup")


def file_part_with_checksum(name: str, data: bytes | memoryview) -> FilePart:
    return FilePart(name, len(data), hashlib.sha256(data).hexdigest())


def file_part_name(path: str, number: int) -> str:
    return f"{path}.{number:06}"


def encode_manifest(contents: Manifest) -> bytes:
    """Encodes the manifest as a line of JSON, followed by a line with its checksum."""
    line = msgspec.json.encode(contents)
    return line + b"\n" + hashlib.sha256(line).hexdigest().encode() + b"\n"


def decode_manifest(raw: bytes) -> Manifest:
    """Decodes the manifest. Raises BackupDamaged for a wrong checksum, or a path outside the directory."""
    line, _, digest = raw.rstrip(b"\n").partition(b"\n")
    if hashlib.sha256(line).hexdigest().encode() != digest:
        raise BackupDamaged(f"{CONTENTS} is damaged")
    contents = msgspec.json.decode(line, type=Manifest)
    for file in contents.files:
        reject_escaping_path(file.path)
    return contents


def reject_escaping_path(path: str) -> None:
    """Rejects a path from the backup that could escape the data directory."""
    if not PATH.fullmatch(path):
        raise BackupDamaged(f"it names a file {path!r}")


def decode_head(raw: bytes) -> BackupHeader:
    """Decodes the backup's header. It checks the format first, and raises StartError for a newer one."""
    try:
        number = msgspec.json.decode(raw, type=dict[str, msgspec.Raw]).get("format", msgspec.Raw(b"0"))
        found = msgspec.json.decode(number, type=int)
        if found > FORMAT:
            line = f"the backup has format {found}, this program knows {FORMAT}"
            raise StartError(ExitCode.DATA, f"{line}: use the version that made it, or a later one")
        head = msgspec.json.decode(raw, type=BackupHeader)
    except UNREADABLE as error:
        raise BackupDamaged(f"{HEAD} is not a backup header") from error
    if head.places and len(head.places) != VSHARDS:
        raise BackupDamaged(f"{HEAD} has places of {len(head.places)} vShards")
    return head
