"""The sizes of a disk's sectors, which it reads, changes and writes at once, from the files below /sys. Pure.

Invariant: a power cut during a write to part of a physical sector may destroy the rest. Where the device does not
tell (some file systems hide theirs, some containers /sys), physical sectors count as 4096 bytes, which most disks have.
"""

from collections.abc import Callable
from typing import NamedTuple

from nodedb_node.native import wal

Read = Callable[[str], str | None]  # a file's text by absolute path; None when there is none


class SectorSizes(NamedTuple):
    """Sector sizes in bytes; 0 if the device does not report them."""

    physical: int
    logical: int

    @property
    def append_bytes(self) -> int:
        """The size to which appends are padded. It is capped, because devices that report larger sectors (flash,
        copy-on-write volumes) do not overwrite in place, and so endanger no neighbouring data."""
        return min(self.physical or wal.SECTOR_MAX, wal.SECTOR_MAX)


def device_sector_sizes(read: Read, major: int, minor: int) -> SectorSizes:
    """The sectors of the device with these numbers; a partition's are those of its disk."""
    return SectorSizes(
        *(_read_block_size(read, f"/sys/dev/block/{major}:{minor}", name) for name in ("physical", "logical"))
    )


def _read_block_size(read: Read, device: str, name: str) -> int:
    for queue in ("queue", "../queue"):
        text = (read(f"{device}/{queue}/{name}_block_size") or "").strip()
        if text.isdecimal() and int(text) >= wal.ALIGN and int(text) & (int(text) - 1) == 0:
            return int(text)
    return 0
