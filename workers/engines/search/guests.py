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
from workers.engines.search.wire import UNSHARED, StartOwnProcess
from workers.sidecar.link import Link, Refused
from workers.sidecar.sharing import peer_credentials
from workers.tasks import Tasks

GROWTH = 4  # an estimate of the memory that a byte of records takes in an index
STOPPING_S = 0.5  # after one guest has left, the others follow so much later, unless the node has stopped by then


class Guests:
    """The streams of the other workers."""

    def __init__(self, indexes: IndexManager, on_end: Callable[[], None]) -> None:
        """on_end: called when the guests' documents have been dropped."""
        self._on_end = on_end
        self._indexes, self._links, self._tasks = indexes, list[Link](), Tasks()
        self._listener: socket.socket | None = None
        self._must_leave = asyncio.Event()
        self.are_served = False

    def listen(self, fd: int, new_link: Callable[[], Link]) -> None:
        self._listener = listener = socket.socket(fileno=fd)
        listener.setblocking(False)
        self.are_served = True
        asyncio.get_running_loop().add_reader(fd, self._accept, listener, new_link)

    def _accept(self, listener: socket.socket, new_link: Callable[[], Link]) -> None:
        with suppress(BlockingIOError), listener.accept()[0] as stream:
            if peer_credentials(stream)[1] == os.geteuid():
                self._links.append(link := new_link())
                self._tasks.start(self._serve(link, stream.dup()))

    async def _serve(self, link: Link, stream: socket.socket) -> None:
        await asyncio.get_running_loop().create_unix_connection(lambda: link, sock=stream)
        await self._must_leave.wait()
        with suppress(Refused):
            await link.call(StartOwnProcess(), None)

    def check_room(self, records: bytes = b"") -> None:
        """Asks the guests to leave when the indexes have grown. If memory is short, it does not wait for them."""
        if not self.are_served:
            return
        if not self._indexes.has_room_for_guests(GROWTH * len(records)):
            for link in self._links:
                link.dismiss(UNSHARED)
        elif self._indexes.are_small():
            return
        self._must_leave.set()
        self._wind_down()

    def on_stream_closed(self) -> None:
        asyncio.get_running_loop().call_later(STOPPING_S, self._must_leave.set)
        self._wind_down()

    def _wind_down(self) -> None:
        """Accepts no further guest, and drops the guests' documents once the last has left."""
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener.fileno())
            self._listener.close()
            self._listener = None
        if self.are_served and all(link.is_closed for link in self._links):
            self.are_served = False
            self._indexes.drop_guests()
            self._on_end()
