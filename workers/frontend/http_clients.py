"""Clients that arrive over HTTP. Control hands over one socket for each, which then speaks the Redis protocol.
Does I/O: sockets.

Invariant: such a client is authenticated by the same rules as any other, and has its user's permissions. Any worker can
serve it, because commands are routed to their keys.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec

from nodedb_node.acl.messages import HttpLoginRequest
from nodedb_node.errors import Kind
from nodedb_node.host.boot import BootParams
from nodedb_node.native.engine import Engine
from workers.acl.access import AccessControl
from workers.engines.sql.errors import SqlError
from workers.engines.sql.wire import Authenticate, AuthResult
from workers.tasks import Tasks

VISIT_BYTES_MAX = 64 << 10
TOO_OFTEN = "53300"  # the SQLSTATE that auth.py returns when the client should retry later


class HttpClients:
    """The HTTP clients of one worker. enter: authenticates a client, as workers/engines/sql/pgwire/auth.py does."""

    def __init__(
        self,
        boot: BootParams,
        engine: Engine,
        access: AccessControl,
        enter: Callable[[Authenticate], Awaitable[AuthResult]],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._door = socket.socket(fileno=os.dup(boot.door_fds[1]))
        self._engine, self._access, self._enter, self._loop = engine, access, enter, loop
        self._tasks = Tasks()
        loop.add_reader(self._door.fileno(), self._accept_client)

    def close(self) -> None:
        """Stops accepting HTTP clients, which then go to the other workers."""
        self._loop.remove_reader(self._door.fileno())

    def _accept_client(self) -> None:
        try:
            data, sockets, _, _ = socket.recv_fds(self._door, VISIT_BYTES_MAX, 1)
        except BlockingIOError:  # another worker was faster
            return
        if not sockets:  # out of file descriptors, so the client's connection closes
            return
        visit = msgspec.msgpack.decode(data, type=HttpLoginRequest)
        visitor = socket.socket(fileno=sockets[0])
        visitor.set_inheritable(False)  # otherwise child processes would keep the socket open
        self._tasks.start(self._log_in(visit, visitor))

    async def _log_in(self, visit: HttpLoginRequest, visitor: socket.socket) -> None:
        with visitor, suppress(ConnectionError):  # the client may have disconnected while this worker was starting
            try:
                name = (await self._enter(Authenticate(visit.user, visit.password, visit.address, visit.local))).user
                if not name:
                    raise SqlError("28000", "a password is needed")
                visitor.setblocking(False)
                conn, gen = self._engine.adopt(visitor.fileno())
            except SqlError as error:
                word = "" if error.code == TOO_OFTEN else "WRONGPASS "
                visitor.send(f"-{word}{error}\r\n".encode())
            except OSError:
                visitor.send(f"-{Kind.MAXCLIENTS.value}\r\n".encode())
            else:
                self._access.mark_authenticated(conn, gen, name.encode())
                os.write(visitor.detach(), b"+OK\r\n")  # the engine owns the descriptor even if this write fails
