"""The header pages of LMDB's files, which tell their format and page size. Does I/O: it reads and writes them.

LMDB itself cannot tell other formats from damaged files: version 1.0 has a longer page header than 0.9, so neither
finds the other's magic number.
"""

import os
import struct
from functools import partial

from nodedb_node.errors import ExitCode, StartError

MAGIC = struct.pack("=I", 0xBEEFC0DE)
OWN_SIGNATURE, OWN_OFFSET = MAGIC + struct.pack("=I", 1), 16  # the magic number and data version of LMDB 0.9
HEADER_BYTES = 64
PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)
# A header page of LMDB 0.9: its number and flags; the signature; the page size, flags and root of the free list; the
# root of the main table; and the last page in use. Its other fields are 0 in an empty file.
HEADER = struct.Struct("=Q2xH4x8s16xIH34xq40xqQ8x")
HEADER_PAGE, INTEGER_KEYS, NO_ROOT = 8, 8, -1


class ForeignFormat(StartError):
    """An LMDB with another file format wrote the environment, or has it open. This is not damage."""

    def __init__(self, path: str) -> None:
        advice = "nothing was changed; convert it with that version's mdb_dump and the mdb_load of 0.9"
        super().__init__(ExitCode.DATA, f"{path} has the file format of another LMDB than 0.9: {advice}")


def refuse_foreign_format(path: str) -> None:
    """Raises ForeignFormat if both header pages of the environment in this directory agree on another format."""
    try:
        with open(os.path.join(path, "data.mdb"), "rb") as file:
            pages = file.read(PAGE_SIZES[-1] + 2 * HEADER_BYTES)
    except FileNotFoundError:
        return
    offset = pages.find(MAGIC, 0, HEADER_BYTES)
    signature = pages[offset : offset + len(OWN_SIGNATURE)]
    if offset < 0 or (signature, offset) == (OWN_SIGNATURE, OWN_OFFSET):
        return
    if any(pages.startswith(signature, size + offset) for size in PAGE_SIZES):
        raise ForeignFormat(path)


def read_page_bytes(path: str) -> int | None:
    """Returns the page size of the environment in this directory, or None if its first header is damaged."""
    with open(os.path.join(path, "data.mdb"), "rb") as file:
        _, _, signature, size, *_ = HEADER.unpack(file.read(HEADER.size).ljust(HEADER.size))
    return int(size) if signature == OWN_SIGNATURE and size in PAGE_SIZES else None


def create_empty_file(path: str, page_bytes: int) -> None:
    """Creates the file of an empty environment in this directory, from which LMDB takes the page size. The file appears
    whole or not at all. Opening the store syncs its name."""
    name = os.path.join(path, "data.mdb")
    with open(f"{name}.empty", "wb", opener=partial(os.open, mode=0o600)) as file:
        for number in (0, 1):
            header = HEADER.pack(number, HEADER_PAGE, OWN_SIGNATURE, page_bytes, INTEGER_KEYS, NO_ROOT, NO_ROOT, 1)
            file.write(header.ljust(page_bytes, b"\0"))
        file.flush()
        os.fsync(file.fileno())
    os.rename(f"{name}.empty", name)
