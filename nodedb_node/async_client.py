"""A Redis client on the event loop, for the SQL process and the Zarr store. Does I/O: it is an asyncio protocol.

Invariant: a pipeline gets all its replies or OSError. Replies are read while it is sent, so its size cannot block it.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Sequence
from typing import Any, Self, cast

from nodedb_node.client import PATIENCE_S, ReplyParser, encode_pipeline


class AsyncConnection(asyncio.Protocol):
    """A connection that speaks RESP2. Several tasks may use it at once, and a cancelled one leaves it usable."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._loop: asyncio.AbstractEventLoop  # kept, because asyncio makes a system call to find it
        self._parser = ReplyParser()
        self._waiting = deque[tuple[int, asyncio.Future[list[Any] | None]]]()  # each pipeline's length and result
        self._why = "the node closed the connection"
        self._is_silent = False  # nothing has come since the timer was set
        self._timer: asyncio.TimerHandle | None = None  # outlasts a pipeline, because timers are costly to set

    @classmethod
    async def from_socket(cls, connected: socket.socket) -> Self:
        return (await asyncio.get_running_loop().create_connection(cls, sock=connected))[1]

    @property
    def is_open(self) -> bool:
        return not self._transport.is_closing()

    async def run_pipeline(self, commands: Sequence[Sequence[Any]]) -> list[Any]:
        """Sends at least one command. Each reply is bytes, an integer, None, an ErrorReply or a list of these."""
        if not self.is_open:
            raise ConnectionResetError(self._why)
        self._transport.write(encode_pipeline(commands))
        if not self._waiting:
            self._is_silent = False
        result: asyncio.Future[list[Any] | None] = self._loop.create_future()
        self._waiting.append((len(commands), result))
        if self._timer is None:
            self._close_if_silent()
        if (replies := await result) is None:
            raise ConnectionResetError(self._why)
        return replies

    def close(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._loop = asyncio.get_running_loop()

    def data_received(self, data: bytes) -> None:
        self._is_silent = False
        try:
            self._parser.feed(data)
        except ConnectionError as error:
            self._fail(str(error))
            return
        while self._waiting and (replies := self._parser.take(self._waiting[0][0])) is not None:
            self._finish_pipeline(replies)
        if not self._waiting and (unasked := self._parser.take(1)):  # the node says why it refuses the connection
            self._fail(str(unasked[0]))

    def connection_lost(self, exc: Exception | None) -> None:
        self._why = str(exc or self._why)
        while self._waiting:
            self._finish_pipeline(None)

    def _finish_pipeline(self, replies: list[Any] | None) -> None:
        _, result = self._waiting.popleft()
        if not result.done():
            result.set_result(replies)

    def _close_if_silent(self) -> None:
        """Closes the connection if the node is silent from one call to the next."""
        self._timer = None
        if self._waiting and self._is_silent:
            self._fail("the node did not answer")
        elif self._waiting:
            self._is_silent = True
            self._timer = self._loop.call_later(PATIENCE_S, self._close_if_silent)

    def _fail(self, why: str) -> None:
        self._why = why
        self.close()
