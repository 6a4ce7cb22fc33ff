"""The worker's side of workers/sidecar/client.py: it serves the sockets that a sidecar process sends. Does I/O."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

from nodedb_node.native.engine import AdoptedKind, Engine


class Acceptor:
    """Accepts connections from one kind of sidecar. Each such process inherits the socket `door`, and sends them
    over it."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, engine: Engine, kind: AdoptedKind = AdoptedKind.SIDECAR
    ) -> None:
        self._engine, self._kind = engine, kind
        self._own, self.door = socket.socketpair(type=socket.SOCK_DGRAM)
        self._own.setblocking(False)
        loop.add_reader(self._own.fileno(), self._accept_connection)

    def _accept_connection(self) -> None:
        """Receives a socket from the sidecar, and serves it as a client. At the connection limit, the socket is
        closed."""
        with suppress(OSError):
            for fd in socket.recv_fds(self._own, 1, 1)[1]:
                with socket.socket(fileno=fd) as client:
                    client.set_inheritable(False)
                    client.setblocking(False)
                    self._engine.adopt(fd, self._kind)
                    client.detach()
