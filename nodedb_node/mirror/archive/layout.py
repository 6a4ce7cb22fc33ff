"""The objects of an archive: their names and their bytes. Pure. See docs/internals/formats/archive.md.

Invariant: every object carries its format's version and a SHA-256 of its name and contents, so one that is damaged or
stands in another's place is never used.
"""

from __future__ import annotations

import hashlib
import re
import zlib

import msgspec
from msgspec import Struct

from nodedb_node.errors import UNREADABLE
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.stream.merge import MergeBookmark

MAGIC, VERSION = b"NDARCH", b"01"
DIGEST_BYTES = 32
OWNER = "owner"
NEWEST = "newest"
HISTORY = re.compile(r"\d{13}-[0-9a-f]{8}")


class ArchiveDamaged(Refused):
    """An object is missing, or is not what was written."""


class ArchiveOwner(Struct, frozen=True):
    """Identifies the cluster that writes the archive. `folders` hold its time series samples in object storage, and
    `families` are its key families."""

    folders: tuple[str, ...]
    families: tuple[str, ...] = ()


class NewestHistoryPointer(Struct, frozen=True):
    """The newest history that has a base. It is stored outside that history's folder, to show when the folder is lost.
    Earlier versions do not write it."""

    history: str


class HistoryHead(Struct, frozen=True):
    """The last log object of a history, and the time up to which the history is complete. `digest` is that object's,
    and `has_base` says that a manifest was written. Objects of earlier versions have neither."""

    last: int
    until_ms: int
    digest: bytes = b""
    has_base: bool = False


class LogObject(Struct, frozen=True):
    """A log object: transactions in order, each as (time, records). The history holds every write before `until_ms`.
    `follows` is the digest of the previous object; it is empty in the first one, and in those of earlier versions."""

    level: int
    units: list[tuple[int, bytes]]
    until_ms: int
    users: dict[bytes, bytes]
    mark: MergeBookmark
    follows: bytes = b""


class BaseBackupManifest(Struct, frozen=True):
    """The manifest of a full copy of the rows. The copy is a consistent state once the log objects from `first` to
    `ready` are replayed, whose units all lie before `ready_ms`. `copied` has, by vShard, the last index that the copy
    holds. `ready_digest` is that of the object `ready`, or empty."""

    level: int
    parts: int
    size: int
    copied: list[int]
    first: int
    ready: int
    ready_ms: int
    ready_digest: bytes = b""


def head_object_name(history: str) -> str:
    return f"{history}/head"


def log_object_name(history: str, number: int) -> str:
    return f"{history}/log/{number:012}"


def base_backup_folder(history: str, began_ms: int) -> str:
    return f"{history}/base/{began_ms:013}"


def base_backup_part_name(base: str, number: int) -> str:
    return f"{base}/{number:06}"


def manifest_name(base: str) -> str:
    return f"{base}/manifest"


def encode(name: str, content: object) -> bytes:
    body = zlib.compress(msgspec.msgpack.encode(content), 1)
    return MAGIC + VERSION + _digest(name, body) + body


def decode[T](name: str, data: bytes, kind: type[T]) -> T:
    """Verifies and decodes an object. Raises ArchiveDamaged, or Refused for an object of a newer version."""
    at = len(MAGIC + VERSION)
    body = data[at + DIGEST_BYTES :]
    if not data.startswith(MAGIC) or data[at : at + DIGEST_BYTES] != _digest(name, body):
        raise ArchiveDamaged(f"the object {name} is damaged")
    if data[len(MAGIC) : at] != VERSION:
        raise Refused(f"the object {name} has a format that this version does not know: use a newer one")
    try:
        return msgspec.msgpack.decode(zlib.decompress(body), type=kind)
    except UNREADABLE as error:
        raise ArchiveDamaged(f"the object {name} is damaged") from error


def stored_sha256(data: bytes) -> bytes:
    """Returns the SHA-256 that an encoded object carries."""
    return data[len(MAGIC + VERSION) : len(MAGIC + VERSION) + DIGEST_BYTES]


def _digest(name: str, body: bytes) -> bytes:
    digest = hashlib.sha256(name.encode() + b"\0")
    digest.update(body)
    return digest.digest()


def count_expired_bases(bases: list[tuple[str, BaseBackupManifest]], keep_from_ms: int) -> int:
    """Returns how many of the oldest full copies are not needed to restore to keep_from_ms or later."""
    return max((number for number, (_, base) in enumerate(bases) if base.ready_ms <= keep_from_ms), default=0)
