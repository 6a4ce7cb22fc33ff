"""Decodes the engine's records about parts of series (csrc/commands/series/cold.h), and builds objects. Pure."""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

MAGIC = b"NDPARTS1"
WANT = struct.Struct("<BHqQQIH")
DUE = struct.Struct("<qQI")


class PartToFetch(NamedTuple):
    """An archived part that a command needs. back: its samples must be restored into the series."""

    back: bool
    vshard: int
    begin: int
    hash: int
    offset: int
    size: int
    object: str
    key: bytes


class PartToArchive(NamedTuple):
    """A part of a series that is due to move to object storage."""

    vshard: int
    key: bytes
    begin: int
    hash: int
    part: bytes


def decode_parts_to_fetch(data: bytes) -> Iterator[PartToFetch]:
    at = 0
    while at < len(data):
        (size,) = struct.unpack_from("<I", data, at)
        back, vshard, begin, mark, offset, length, name = WANT.unpack_from(data, at + 4)
        text, end = at + 4 + WANT.size, at + 4 + size
        yield PartToFetch(
            bool(back), vshard, begin, mark, offset, length, data[text : text + name].decode(), data[text + name : end]
        )
        at = end


def decode_parts_to_archive(data: bytes) -> Iterator[PartToArchive]:
    at = 0
    while at < len(data):
        vshard, size = struct.unpack_from("<HI", data, at)
        key = data[at + 6 : at + 6 + size]
        at += 6 + size
        begin, mark, length = DUE.unpack_from(data, at)
        at += DUE.size
        yield PartToArchive(vshard, key, begin, mark, data[at : at + length])
        at += length


def decode_object_names(data: bytes) -> Iterator[str]:
    """Decodes a list of length-prefixed object names."""
    at = 0
    while at < len(data):
        (size,) = struct.unpack_from("<I", data, at)
        yield data[at + 4 : at + 4 + size].decode()
        at += 4 + size


def pack_object(parts: Iterable[PartToArchive]) -> tuple[bytes, list[int]]:
    """Builds an object, and returns it with each part's offset. A part is preceded by its key's u32 length
    and bytes."""
    pieces, offsets, size = [MAGIC], list[int](), len(MAGIC)
    for one in parts:
        head = struct.pack("<I", len(one.key)) + one.key
        offsets.append(size + len(head))
        pieces += [head, one.part]
        size += len(head) + len(one.part)
    return b"".join(pieces), offsets


def vshard_folder(owner: str, vshard: int) -> str:
    """Returns the folder of a vShard's objects. It names the cluster, since several may share a bucket."""
    return f"{owner[:16]}/{vshard:04}"


def name_of_copy(owner: str, name: str) -> str:
    """The name of this owner's copy of an object, which another cluster may have written."""
    return f"{owner[:16]}/{name.partition('/')[2]}"


def object_name(folder: str, day: str, data: bytes) -> str:
    """Derives an object's name from its contents, so that repeated uploads write the same object."""
    return f"{folder}/{day}-{hashlib.sha256(data).hexdigest()[:24]}"


def archive_command(one: PartToArchive, name: str, offset: int) -> list[bytes]:
    """Returns the command that replaces the part's blocks in the series by a reference to the object."""
    signed = one.hash - (1 << 64) if one.hash >> 63 else one.hash
    numbers = [b"%d" % number for number in (one.begin, signed, len(one.part))]
    return [b"nd.ts.cool", one.key, *numbers, name.encode(), b"%d" % offset]
