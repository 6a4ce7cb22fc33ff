"""Listens on the TCP port with the number of a process's UDP port, for tunnels and for joins. Does I/O: sockets.

Invariant: connections that have not shown their protocol are bounded in number and time.
"""

import asyncio
import socket
import struct
from collections.abc import Callable
from contextlib import suppress

from nodedb_node import log
from nodedb_node.host.ports import open_listening_socket

MAGIC = b"NDT1"  # begins a tunnel; as the length of a join request, it would be far too large
SILENT_MAX = 64
SILENT_S = 10.0
TOKEN_S = 2.0  # a join waits this long for its token, which another member may just have created
RESET_ON_CLOSE = (socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

Handler = Callable[[socket.socket], None]


class PeerPort:
    """Each handler takes over a connection, of which nothing has been read."""

    def __init__(self, host: str, port: int) -> None:
        self.on_tunnel: Handler | None = None
        self.on_join: Handler | None = None
        self._address = host, port
        self._listener: socket.socket | None = None
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}
        self._failure = ""

    def update(self, loop: asyncio.AbstractEventLoop) -> None:
        """Listens while there is a handler. Call it after a change, and every second."""
        self._loop = loop
        if not (self.on_tunnel or self.on_join):
            self._close()
        elif self._listener is None:
            self._listen()

    def _listen(self) -> None:
        host, port = self._address
        try:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(self._address)  # the listener would share a client port with this number in silence
            self._listener, self._failure = open_listening_socket(host, port), ""
            self._loop.add_reader(self._listener.fileno(), self._accept, self._listener)
        except OSError as error:
            if (what := "join here" if self.on_join else "connect here without UDP") != self._failure:
                self._failure = what
                write = log.error if self.on_join else log.warning
                write(f"nodes cannot {what}: the TCP port is taken", host=host, port=port, error=error)

    def _close(self) -> None:
        for connection in list(self._silent):
            self._hand_over(connection, None)
        if self._listener is not None:
            self._loop.remove_reader(self._listener.fileno())
            self._listener.close()
            self._listener = None

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, _ = listener.accept()
        except BlockingIOError, ConnectionError:
            return
        except OSError:  # without a free descriptor, the listener would stay readable; `update` opens it again
            self._close()
            return
        if len(self._silent) >= SILENT_MAX:
            self._hand_over(next(iter(self._silent)), None)
        connection.setblocking(False)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, len(MAGIC))
        self._silent[connection] = self._loop.call_later(SILENT_S, self._hand_over, connection, None)
        self._loop.add_reader(connection.fileno(), self._on_first_bytes, connection)

    def _on_first_bytes(self, connection: socket.socket) -> None:
        first = b""
        with suppress(OSError):
            first = connection.recv(len(MAGIC), socket.MSG_PEEK)
        if first == MAGIC:
            self._hand_over(connection, self.on_tunnel)
        elif self.on_join or not first:
            self._hand_over(connection, self.on_join if first else None)
        else:
            self._loop.remove_reader(connection.fileno())
            self._silent[connection].cancel()
            self._silent[connection] = self._loop.call_later(TOKEN_S, lambda: self._hand_over(connection, self.on_join))

    def _hand_over(self, connection: socket.socket, handler: Handler | None) -> None:
        self._silent.pop(connection).cancel()
        self._loop.remove_reader(connection.fileno())
        if handler is None:
            connection.setsockopt(*RESET_ON_CLOSE)
            connection.close()
        else:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
            handler(connection)
