"""The names of the keys that change on a node or its cluster, from CLIENT TRACKING. Does I/O: a connection, a thread.

The names come without their database, and XREADGROUP reports none. So they only keep a copy close to its source.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress

from nodedb_node.client import Connection, Refused
from nodedb_node.errors import StartError

NAMES_MAX = 2_000_000
RETRY_S = 0.5


class ChangedKeys:
    """Collects names in a thread, since the node drops a subscriber that does not read."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        """Raises OSError, Refused or StartError if the first subscription fails."""
        self._connect, self._lock = connect, threading.Lock()
        self._names: set[bytes] | None = set()
        self._connection: Connection | None = self._subscribe()
        threading.Thread(target=self._listen, daemon=True).start()

    def take(self) -> set[bytes] | None:
        """Returns the names since the last call, or None if any key may have changed."""
        with self._lock:
            names, self._names = self._names, set() if self._connection else None
        return names

    def _subscribe(self) -> Connection:
        connection = self._connect()
        connection.call(b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"REDIRECT", b"%d" % connection.call(b"CLIENT", b"ID"))
        connection.call(b"SUBSCRIBE", b"__redis__:invalidate")
        return connection

    def _listen(self) -> None:
        while True:
            with suppress(OSError, Refused, StartError), self._connection or self._subscribe() as self._connection:
                self._receive(self._connection)
            with self._lock:
                self._connection = self._names = None
            time.sleep(RETRY_S)

    def _receive(self, connection: Connection) -> None:
        while True:
            try:
                (message,) = connection.replies(b"", 1)
            except TimeoutError:
                message = connection.call(b"PING")
            with self._lock:
                match message:
                    case [b"pong", _]:
                        pass
                    case [b"message", _, list(names)] if self._names is not None and len(self._names) < NAMES_MAX:
                        self._names.update(names)
                    case _:
                        self._names = None
