"""Ends a backup before it fills the node's disk. Does I/O: a thread that watches the free space.

A store cannot reuse its free pages while a backup reads it, so its file grows with the node's writes. That goes on
while the backup waits for a slow receiver, which is why a thread watches.
"""

from __future__ import annotations

import errno
import shutil
import threading
from typing import Self

from nodedb_node.native.copy import StoreCopy

POLL_S = 0.1


class DiskGuard:
    """A context manager that aborts the copies when free space falls below twice the floor. A backup that begins
    with little space may use half of what is left, so that a full node can still be saved."""

    def __init__(self, data_dir: str, floor_bytes: int) -> None:
        self._dir, self._copies = data_dir, list[StoreCopy]()
        free = shutil.disk_usage(data_dir).free
        self._least_bytes = min(2 * floor_bytes, (free + floor_bytes) // 2 if free > floor_bytes else free // 2)
        self._is_short = False
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._poll, name="disk guard", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        self.check()

    def watch(self, copy: StoreCopy) -> StoreCopy:
        """Adds a copy that has just begun, and returns it."""
        self._copies.append(copy)
        if self._is_short:
            copy.abort()
        return copy

    def check(self) -> None:
        """Raises OSError if the copies were aborted."""
        if self._is_short:
            raise OSError(errno.ENOSPC, "the node's disk is nearly full; free some space, or back up faster", self._dir)

    def _poll(self) -> None:
        while not self._is_short and not self._ended.wait(POLL_S):
            self._is_short = shutil.disk_usage(self._dir).free < self._least_bytes
        if self._is_short:
            for copy in self._copies:
                copy.abort()
