"""Accepts the other workers in worker 0's index process, while the indexes are small (workers/sidecar/sharing.py).

Invariant: once the guests' documents are dropped, no query that counts on them is answered. Does I/O: sockets.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress

from workers.engines.search.indexes import IndexManager
from workers.engines.search.wire import UNSHARED
from workers.sidecar.link import Link
from workers.sidecar.sharing import peer_credentials
from workers.tasks import Tasks

GROWTH = 4  # an estimate of the memory that a byte of records takes in an index


class Guests:
    """The streams of the other workers."""

    def __init__(self, indexes: IndexManager, on_end: Callable[[], None]) -> None:
        """on_end: called when the guests' documents have been dropped."""
        self._on_end = on_end
        self._indexes, self._links, self._tasks = indexes, list[Link](), Tasks()
        self._listener: socket.socket | None = None

    @property
    def are_served(self) -> bool:
        return self._listener is not None

    def listen(self, fd: int, new_link: Callable[[], Link]) -> None:
        self._listener = listener = socket.socket(fileno=fd)
        listener.setblocking(False)
        asyncio.get_running_loop().add_reader(fd, self._accept, listener, new_link)

    def _accept(self, listener: socket.socket, new_link: Callable[[], Link]) -> None:
        with suppress(BlockingIOError), listener.accept()[0] as stream:
            if peer_credentials(stream)[1] == os.geteuid():
                self._links.append(link := new_link())
                self._tasks.start(asyncio.get_running_loop().create_unix_connection(lambda: link, sock=stream.dup()))

    def check_room(self, records: bytes = b"") -> None:
        """Dismisses the guests unless the indexes stay small with these records."""
        if self.are_served and not self._indexes.has_room_for_guests(GROWTH * len(records)):
            self.dismiss(UNSHARED)

    def dismiss(self, why: str = "") -> None:
        """Ends the sharing. Without `why`, a guest has left, perhaps because the node is stopping."""
        if self._listener is None:
            return
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        self._listener.close()
        self._listener = None
        while self._links:
            self._links.pop().dismiss(why)
        self._indexes.drop_guests()
        self._on_end()
