"""Recognizes the files of an LMDB with another file format. Does I/O: it reads their header pages.

LMDB itself cannot tell them from damaged files: version 1.0 has a longer page header than 0.9, so neither finds the
other's magic number.
"""

import os
import struct

from nodedb_node.errors import ExitCode, StartError

MAGIC = struct.pack("=I", 0xBEEFC0DE)
OWN_SIGNATURE, OWN_OFFSET = MAGIC + struct.pack("=I", 1), 16  # the magic number and data version of LMDB 0.9
HEADER_BYTES = 64
PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)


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
