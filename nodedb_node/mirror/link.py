"""Calls in both directions over one stream: between control and the mirror process, and between mirror processes.

A frame is u32 length, u32 number of the call, u8 kind, and MessagePack. Invariant: every call ends, with its reply or
with Refused. Does I/O: streams, tasks and the clock.
"""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from nodedb_node import log
from nodedb_node.errors import UNREADABLE
from nodedb_node.membership.rules import Refused

HEAD = struct.Struct("<IIB")
CALL, REPLY, REFUSAL = range(3)
FRAME_BYTES_MAX = 1 << 30
READ_BYTES = 1 << 20
Answer = Callable[[bytes], Awaitable[Any]]


class ConnectionFailed(Refused):
    """The other side cannot be reached, or the stream ended before its reply."""


async def refuse_all_requests(_: bytes) -> None:
    raise Refused("this side takes no requests")


class RpcConnection:
    """One end of an RPC connection. `answer` gets each request's bytes, and returns the reply or raises Refused."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, answer: Answer, transport: str = ""
    ) -> None:
        self.transport = transport  # "quic" or "tcp", at the end that dialled a mirror port
        self._reader, self._writer, self._answer = reader, writer, answer
        self._calls: dict[int, asyncio.Future[bytes | Refused]] = {}
        self._number = 0
        self._tasks = set[asyncio.Task[None]]()
        self._heard_s = time.monotonic()
        self.ended = asyncio.create_task(self._read_frames())

    @property
    def silent_s(self) -> float:
        """The seconds for which a pending call has received no data; 0 if no call is pending."""
        return time.monotonic() - self._heard_s if self._calls else 0.0

    def close(self) -> None:
        self._writer.transport.abort()

    async def call(self, request: Any, kind: Any) -> Any:
        if self.ended.done():
            raise ConnectionFailed("the connection has ended")
        if not self._calls:
            self._heard_s = time.monotonic()
        number = self._number = self._number % 0xFFFFFFFF + 1
        future = self._calls[number] = asyncio.get_running_loop().create_future()
        try:
            self._send_frame(CALL, number, msgspec.msgpack.encode(request))
            outcome = await future
        finally:
            del self._calls[number]
        if isinstance(outcome, Refused):
            raise outcome
        try:
            return msgspec.msgpack.decode(outcome, type=kind)
        except UNREADABLE as error:
            raise Refused(f"the other side runs another version: {error}") from error

    def _send_frame(self, kind: int, number: int, body: bytes) -> None:
        if not self._writer.is_closing():
            self._writer.writelines((HEAD.pack(len(body), number, kind), body))

    async def _read_body(self, size: int) -> bytes:
        parts = []
        while size:
            parts.append(await self._reader.readexactly(min(size, READ_BYTES // 16)))
            size -= len(parts[-1])
            self._heard_s = time.monotonic()
        return b"".join(parts)

    async def _read_frames(self) -> None:
        try:
            while True:
                size, number, kind = HEAD.unpack(await self._reader.readexactly(HEAD.size))
                if size > FRAME_BYTES_MAX:
                    return
                body = await self._read_body(size)
                if kind == CALL:
                    task = asyncio.create_task(self._answer_request(number, body))
                    self._tasks.add(task)
                    task.add_done_callback(self._tasks.discard)
                elif (future := self._calls.get(number)) is not None and not future.done():
                    future.set_result(body if kind == REPLY else Refused(body.decode(errors="replace")))
        except (OSError, asyncio.IncompleteReadError) as error:
            log.debug("a mirror connection has ended", why=error)
        finally:
            self.close()
            for future in self._calls.values():
                if not future.done():
                    future.set_result(ConnectionFailed("the connection has ended"))

    async def _answer_request(self, number: int, body: bytes) -> None:
        try:
            self._send_frame(REPLY, number, msgspec.msgpack.encode(await self._answer(body)))
        except Refused as error:
            self._send_frame(REFUSAL, number, str(error).encode())
        except Exception as error:  # noqa: BLE001 - the caller must not wait for ever, whatever is wrong
            log.exception("a mirror request failed", error=error)
            self._send_frame(REFUSAL, number, f"the request failed: {error!r}".encode())
