"""Connects HTTP requests to a worker: control creates a socket pair and hands one end over. Does I/O: sockets.

Invariant: each command gets one reply, or the loss of the connection is raised. So is a worker's refusal of the login.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from nodedb_node.acl.messages import HttpLoginRequest, encode
from nodedb_node.client import SLOT_ORDER, command

READ_BYTES = 1 << 16
TRANSIENT_PREFIX = b"TRYAGAIN "  # the prefix of a temporary error
NO_SERIES = b"ERR TSDB: the key does not exist"  # temporary too, since the sender then creates the series

Connect = Callable[[HttpLoginRequest], Awaitable[socket.socket]]  # the type of WorkerConnector.connect


class LoginRefused(Exception):
    """The worker rejected the login. The message is its error reply, without the leading minus sign."""


class WorkerClient:
    """A connection to a worker, as one user."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self.numbers = 0  # integers received in array replies, which for TS.MADD count the stored samples

    async def run_commands(self, commands: bytes, count: int) -> list[bytes]:
        """Sends `count` commands, and returns each one's error, or b"" on success. Of several errors in an array reply,
        a temporary one is preferred. Raises OSError if the worker exits."""
        self._writer.write(commands)
        errors, within, rest = list[bytes](), 0, b""
        while len(errors) < count or within:
            data = await self._reader.read(READ_BYTES)
            if not data:
                raise ConnectionResetError("the worker ended")
            *lines, rest = (rest + data).split(b"\r\n")
            for line in lines:
                error = line[1:] if line.startswith(b"-") else b""
                if within:
                    within -= 1
                    self.numbers += not error
                    errors[-1] = error if error.startswith((TRANSIENT_PREFIX, NO_SERIES)) else errors[-1] or error
                else:
                    within = int(line[1:]) if line.startswith(b"*") else 0
                    errors.append(error)
        return errors


class WorkerConnector:
    """The socket through which control hands clients to the workers. Any running worker may take the next one."""

    def __init__(self, descriptor: int) -> None:
        self._door = socket.socket(fileno=os.dup(descriptor))

    async def connect(self, visit: HttpLoginRequest) -> socket.socket:
        """Returns a non-blocking socket that is logged in as the user. Raises LoginRefused, or OSError if no
        worker accepts."""
        here, there = socket.socketpair()
        try:
            with there:
                socket.send_fds(self._door, [encode(visit)], [there.fileno()])
            here.setblocking(False)
            answer = b""
            while not answer.endswith(b"\n"):
                data = await asyncio.get_running_loop().sock_recv(here, READ_BYTES)
                if not data:
                    raise ConnectionResetError("the worker ended")
                answer += data
            if answer.rstrip() != b"+OK":
                raise LoginRefused(answer[1:].rstrip().decode())
        except BaseException:
            here.close()
            raise
        return here

    @asynccontextmanager
    async def open_client(self, visit: HttpLoginRequest) -> AsyncIterator[WorkerClient]:
        """Like `connect`, but yields a Client for writing samples."""
        reader, writer = await asyncio.open_unix_connection(sock=await self.connect(visit))
        try:
            client = WorkerClient(reader, writer)
            await client.run_commands(command(*SLOT_ORDER), 1)
            yield client
        finally:
            writer.close()
