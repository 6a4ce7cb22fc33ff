"""A Redis client on the event loop, since handing a small pipeline to a thread costs more than running it. Does I/O: it
is an asyncio protocol.

Invariant: a pipeline gets all its replies or OSError. Replies are read while it is sent, so its size cannot block it.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from typing import Any, Self, cast

import hiredis

from nodedb_node.client import PATIENCE_S, ErrorReply


def _error_reply(message: str) -> Any:
    return ErrorReply(b"-" + message.encode())


class PipelineReplyParser:
    """Collects the RESP2 replies to one pipeline from pieces of any size. Pure."""

    def __init__(self, count: int) -> None:
        self.values, self._count = list[Any](), count
        self._reader = hiredis.Reader(replyError=_error_reply)

    def feed(self, data: bytes) -> bool:
        """Parses more data, and returns whether all replies have arrived."""
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self.values.append(reply)
        return len(self.values) >= self._count


class Connection(asyncio.Protocol):
    """A connection to the worker. It runs one pipeline at a time, and must be closed if that fails or is cancelled."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._waiting: tuple[PipelineReplyParser, asyncio.Future[bool]] | None = None
        self._is_silent = False  # nothing has come since the timer was set
        self._timer: asyncio.TimerHandle | None = None  # outlasts a pipeline, because timers are costly to set

    @classmethod
    async def from_socket(cls, connected: socket.socket) -> Self:
        return (await asyncio.get_running_loop().create_connection(cls, sock=connected))[1]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._is_silent = False
        if self._waiting is None:
            self.close()
        elif self._waiting[0].feed(data):
            self._finish_pipeline(True)

    def connection_lost(self, exc: Exception | None) -> None:
        self._finish_pipeline(False)

    def _finish_pipeline(self, is_complete: bool) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting[1].done():
            waiting[1].set_result(is_complete)

    def _close_if_silent(self) -> None:
        """Closes the connection if the worker is silent from one call to the next."""
        self._timer = None
        if self._waiting is not None and self._is_silent:
            self.close()
        elif self._waiting is not None:
            self._is_silent, self._timer = (
                True,
                asyncio.get_running_loop().call_later(PATIENCE_S, self._close_if_silent),
            )

    def close(self) -> None:
        self._transport.abort()

    async def run_pipeline(self, commands: Sequence[tuple[Any, ...]]) -> list[Any]:
        """Sends at least one command. Each reply is bytes, an integer, None, an ErrorReply or a list of these."""
        if self._transport.is_closing():
            raise ConnectionResetError("the worker has closed the connection")
        self._waiting = replies, ended = PipelineReplyParser(len(commands)), asyncio.get_running_loop().create_future()
        self._transport.write(b"".join(map(hiredis.pack_command, commands)))
        self._is_silent = False
        if self._timer is None:
            self._close_if_silent()
        if not await ended:
            raise ConnectionResetError("the worker did not answer")
        return replies.values
