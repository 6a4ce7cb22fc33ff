"""A Redis client on the event loop, since handing a small pipeline to a thread costs more than running it. Does I/O: it
is an asyncio protocol.

Invariant: a pipeline gets all its replies or OSError. Replies are read while it is sent, so its size cannot block it.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from typing import Any, Self, cast

from nodedb_node.client import PATIENCE_S, ErrorReply, command

BULK, INTEGER, ARRAY, ERROR = b"$:*-"


class Replies:
    """Parses the RESP2 replies to one pipeline from pieces of any size. Pure.

    The other parsers need a whole reply, and would read a large one again for each piece."""

    def __init__(self, count: int) -> None:
        self.values = list[Any]()
        self._open = [(self.values, count)]  # the unfinished arrays, with their full lengths
        self._rest = bytearray()

    def take(self, data: bytes) -> bool:
        """Returns whether all replies have come."""
        buffer, arrays, at = self._rest, self._open, 0
        buffer += data
        while arrays and (end := buffer.find(b"\r\n", at)) >= 0:
            kind, line, after, items = buffer[at], buffer[at + 1 : end], end + 2, arrays[-1][0]
            if kind == INTEGER:
                items.append(int(line))
            elif kind not in (BULK, ARRAY):
                items.append(ErrorReply(bytes(buffer[at:end])) if kind == ERROR else bytes(line))
            elif (size := int(line)) < 0:
                items.append(None)
            elif kind == ARRAY:
                items.append([])
                arrays.append((items[-1], size))
            elif after + size + 2 <= len(buffer):
                items.append(bytes(buffer[after : after + size]))
                after += size + 2
            else:
                break
            at = after
            while arrays and len(arrays[-1][0]) == arrays[-1][1]:
                arrays.pop()
        del buffer[:at]
        return not arrays


class Connection(asyncio.Protocol):
    """It runs one pipeline at a time, and must be closed if that fails or is cancelled."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._waiting: tuple[Replies, asyncio.Future[bool]] | None = None
        self._is_silent = False  # nothing has come since the timer was set
        self._timer: asyncio.TimerHandle

    @classmethod
    async def over(cls, connected: socket.socket) -> Self:
        return (await asyncio.get_running_loop().create_connection(cls, sock=connected))[1]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._is_silent = False
        if self._waiting is None:
            self.close()
        elif self._waiting[0].take(data):
            self._finish(True)

    def connection_lost(self, exc: Exception | None) -> None:
        self._finish(False)

    def _finish(self, is_complete: bool) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None and not waiting[1].done():
            waiting[1].set_result(is_complete)

    def _watch(self) -> None:
        """Closes the connection if the worker is silent from one call to the next."""
        if self._is_silent:
            self.close()
        self._is_silent, self._timer = True, asyncio.get_running_loop().call_later(PATIENCE_S, self._watch)

    def close(self) -> None:
        self._transport.abort()

    async def values(self, commands: Sequence[Sequence[bytes]]) -> list[Any]:
        """Sends at least one command. Each reply is bytes, an integer, None, an ErrorReply or a list of these."""
        if self._transport.is_closing():
            raise ConnectionResetError("the worker has closed the connection")
        self._waiting = replies, ended = Replies(len(commands)), asyncio.get_running_loop().create_future()
        self._transport.write(b"".join([command(*one) for one in commands]))
        self._is_silent = False
        self._watch()
        try:
            if not await ended:
                raise ConnectionResetError("the worker did not answer")
        finally:
            self._timer.cancel()
        return replies.values
