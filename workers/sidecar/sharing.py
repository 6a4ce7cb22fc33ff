"""Lets a node's workers share worker 0's sidecar while their data is small, so that a query wakes one process.

The other workers are its *guests*: they send their changes and requests over a Unix socket instead of starting a
process. When the data grows, or any of them leaves, each guest starts its own. It sends its changes to both, and
asks the shared one until its own has all rows. The node then stays so until it restarts.

Invariant: `confirmed` in a worker's nd_feed_row equals `changes` only if the shared process has applied all that the
worker's feed has noted. A query thus need not wake a worker without new writes. Does I/O: sockets and shared memory.
"""

from __future__ import annotations

import secrets
import socket
import struct
from contextlib import suppress

from nodedb_node.host.boot import BootParams
from nodedb_node.native.feed import ChangeFeed
from nodedb_node.native.shm import SharedMemory
from workers.sidecar.link import Link

CREDENTIALS = struct.Struct("iII")


def peer_credentials(stream: socket.socket) -> tuple[int, ...]:
    """The pid, user and group of the other end. An abstract socket has no permissions, so both ends check them."""
    return CREDENTIALS.unpack(stream.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))


class Sharing:
    """One worker's part in a shared process."""

    def __init__(self, boot: BootParams, shm: SharedMemory, feed: ChangeFeed) -> None:
        self._feed, self._shm = feed, shm
        self._rows = [shm.metrics(worker + 1).feeds[feed.number] for worker in range(boot.workers)]
        self._own = self._rows[boot.worker]
        self._own.is_shared = self._own.confirmed = 0
        self._may_join = boot.worker > 0
        self.listener: socket.socket | None = None  # worker 0's, until its first process inherits it
        if boot.worker == 0 and boot.workers > 1:
            self._own.address = secrets.randbits(64)
            with suppress(OSError):  # then each worker starts its own process
                self.listener = socket.create_server(self._address, family=socket.AF_UNIX)

    @property
    def _address(self) -> bytes:
        return b"\0nodedb-%x" % self._rows[0].address

    def host_pid(self) -> int:
        return int(self._rows[0].pid)

    def join(self) -> socket.socket | None:
        """Returns a guest's stream to the shared process, or None if this worker must start a process."""
        may_join, self._may_join = self._may_join, False
        self._own.is_shared = self.listener is not None
        if not may_join:
            return None
        with suppress(OSError), socket.socket(socket.AF_UNIX) as stream:
            stream.setblocking(False)
            stream.connect(self._address)
            if peer_credentials(stream)[0] == self._shm.info(1).pid:
                self._own.is_shared = True
                return stream.dup()
        return None

    def close_listener(self) -> None:
        if self.listener is not None:
            self.listener.close()
        self.listener = None

    def leave(self) -> None:
        self._may_join = self._own.is_shared = False
        self.close_listener()

    @property
    def includes_all_workers(self) -> bool:
        return all(row.is_shared for row in self._rows)

    def set_catalog(self, digest: int) -> None:
        """Publishes which declarations this worker follows."""
        self._own.confirmed, self._own.catalog = 0, digest % (1 << 64)

    def withdraw_confirmation(self) -> None:
        self._own.confirmed = 0

    def is_confirmed(self, worker: int, now_ms: int) -> bool:
        """Whether the shared process has all of that worker's changes, for the declarations that this one knows."""
        row = self._rows[worker]
        if 0 < row.field_due_ms <= now_ms:
            return False
        return bool(row.catalog == self._own.catalog and 0 < row.confirmed == row.changes)

    async def confirm(self, link: Link) -> None:
        """Returns when the process has applied what this worker has sent. Raises Refused."""
        if (changes := self._own.changes) != self._own.confirmed:
            is_complete = not (self._feed.unsent() or self._feed.unscanned_vshards())
            await link.ping()
            self._own.confirmed = changes if is_complete else 0
