"""A new copy of the source in a file of the data directory, while the mirror still serves its old rows. Does I/O.

Invariant: the file has its name only when it is complete and synced, and it leaves twice the disk's floor free.
"""

from __future__ import annotations

import glob
import os
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec

from nodedb_node.host.boot import BootParams
from nodedb_node.host.datadir import sync_dir
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import layout
from nodedb_node.mirror.replica.fence import SavedProgress
from nodedb_node.mirror.stream.records import LENGTH, Record

PREFIX = "mirror-copy-"


class LocalCopy:
    """A file with a full copy of the source: batches of records, followed by the progress that they reach."""

    def __init__(self, boot: BootParams, name: str = "") -> None:
        self.name = name or secrets.token_hex(8)
        self._boot, self._path = boot, os.path.join(boot.data_dir, PREFIX + self.name)

    @property
    def is_complete(self) -> bool:
        return os.path.exists(self._path)

    def add(self, content: Sequence[Record] | SavedProgress) -> None:
        data, disk = layout.encode(self.name, content), os.statvfs(self._boot.data_dir)
        if disk.f_bavail * disk.f_frsize < 2 * self._boot.config.wal.floor_bytes + len(data):
            raise Refused("this node has no disk space for a new copy beside the old rows: free some")
        with open(self._path + ".partial", "ab") as file:
            file.write(LENGTH.pack(len(data)) + data)
            file.flush()
            if isinstance(content, SavedProgress):
                os.fsync(file.fileno())
                os.rename(file.name, self._path)
                sync_dir(self._boot.data_dir)

    def read(self) -> Iterator[list[Record] | SavedProgress]:
        """Yields the batches of records, and then the progress. Raises ArchiveDamaged."""
        with open(self._path, "rb") as file:
            while head := file.read(LENGTH.size):
                raw = layout.decode(self.name, file.read(int.from_bytes(head, "little")), msgspec.Raw)
                yield msgspec.msgpack.decode(raw, type=list[Record] | SavedProgress)


def remove_local_copies(boot: BootParams, but: str = "") -> None:
    for path in glob.glob(os.path.join(glob.escape(boot.data_dir), PREFIX + "*")):
        if os.path.basename(path) != PREFIX + but:
            with suppress(FileNotFoundError):
                os.unlink(path)
