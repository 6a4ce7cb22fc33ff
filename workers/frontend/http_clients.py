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

from nodedb_node.acl.messages import Visit
from nodedb_node.errors import Kind
from nodedb_node.host.boot import Boot
from nodedb_node.native.engine import Engine
from workers.acl.access import Access
from workers.engines.sql.lexer import SqlError
from workers.engines.sql.wire import Enter
from workers.tasks import Tasks

VISIT_BYTES_MAX = 64 << 10
TOO_OFTEN = "53300"  # the code of auth.py for who is to come again later


class HttpClients:
    """The visitors of one worker. enter: says who somebody is, as workers/engines/sql/pgwire/auth.py does."""

    def __init__(
        self,
        boot: Boot,
        engine: Engine,
        access: Access,
        enter: Callable[[Enter], Awaitable[str]],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._door = socket.socket(fileno=os.dup(boot.door_fds[1]))
        self._engine, self._access, self._enter, self._loop = engine, access, enter, loop
        self._tasks = Tasks()
        loop.add_reader(self._door.fileno(), self._come)

    def close(self) -> None:
        """The other workers take them from now on."""
        self._loop.remove_reader(self._door.fileno())

    def _come(self) -> None:
        try:
            data, sockets, _, _ = socket.recv_fds(self._door, VISIT_BYTES_MAX, 1)
        except BlockingIOError:  # another worker was faster
            return
        if not sockets:  # no descriptor is free: the visitor sees its connection end
            return
        visit = msgspec.msgpack.decode(data, type=Visit)
        visitor = socket.socket(fileno=sockets[0])
        visitor.set_inheritable(False)  # or processes that this one starts would keep it open
        self._tasks.start(self._let_in(visit, visitor))

    async def _let_in(self, visit: Visit, visitor: socket.socket) -> None:
        with visitor, suppress(ConnectionError):  # it may have given up long ago, while this worker started
            try:
                name = await self._enter(Enter(visit.user, visit.password, visit.address, visit.local))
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
                self._access.admit(conn, gen, name.encode())
                os.write(visitor.detach(), b"+OK\r\n")  # the descriptor is the engine's, whether this arrives or not
