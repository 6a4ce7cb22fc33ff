"""The stream between a worker and a sidecar process, which carries calls in both directions and changed rows.

A frame is u32 length, u8 kind, u32 number, and the body. Invariant: frames are processed in the order sent, so a
request sees the changes sent before it. Does I/O: it is an asyncio protocol.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import cache
from typing import Any, cast

import msgspec

from nodedb_node import log
from nodedb_node.errors import Kind
from workers import resp
from workers.tasks import Tasks

HEAD = struct.Struct("<IBI")
RECORDS, CALL, ANSWER, REFUSAL, END, PING = range(6)


def send_startup_error(fd: int, why: str) -> None:
    """Sends the other side the reason why this process cannot serve."""
    body = why.encode()
    with socket.socket(fileno=fd) as stream:
        stream.sendall(HEAD.pack(len(body), END, 0) + body)
        with suppress(OSError):  # if this side closed first, a failed write could keep the other from reading
            while stream.recv(1 << 16):
                pass


ENDED = "TRYAGAIN the helper process has ended and is restarting: try again in a moment"


_decoder = cache(msgspec.msgpack.Decoder)


def decode(body: bytes | msgspec.Raw, kind: Any) -> Any:
    """Decodes MessagePack with a cached decoder, because building one for a union takes longer than most messages."""
    return _decoder(kind).decode(body)


class Refused(resp.ReplyError):
    """The other side failed the request. The message is an error for the client."""


class ProcessExited(Refused):
    """The process at the other end of the link has exited."""


class Link(asyncio.Protocol):
    """One end of the stream between a worker and a sidecar."""

    def __init__(
        self,
        answer: Callable[[bytes], Any],
        records: Callable[[bytes], None],
        ended: Callable[[], None],
        buffer_bytes: int = 4 << 20,
    ) -> None:
        """answer: returns a request's reply or an awaitable for it, or raises Refused; records: receives changed rows;
        ended: called when the stream closes."""
        self._answer, self._records, self._ended = answer, records, ended
        self._transport: asyncio.Transport | None = None
        self._buffer, self._buffer_bytes = bytearray(), buffer_bytes
        # Failures are results, not exceptions: an exception that nobody retrieves would stop the worker.
        self._calls: dict[int, tuple[asyncio.Future[Any], Any, bool]] = {}
        self._number = 0
        self._tasks = Tasks()
        self.full = False  # the send buffer is full
        self.drained: Callable[[], None] = lambda: None
        self.why = ""  # the error for clients if the other side cannot serve
        self.is_closed = False
        self.heard = 0  # grows with each sign of life from the other side

    # ---- what asyncio calls ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self.is_closed:
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=self._buffer_bytes)

    def pause_writing(self) -> None:
        self.full = True

    def resume_writing(self) -> None:
        self.full = False
        self.heard += 1
        self.drained()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport, self.is_closed = None, True
        self.fail_calls(self.why or ENDED)
        self._ended()

    def data_received(self, data: bytes) -> None:
        self.heard += 1
        if not self._buffer and len(data) >= HEAD.size:
            size, kind, number = HEAD.unpack_from(data)
            if len(data) == HEAD.size + size:  # mostly one whole frame arrives
                self._dispatch_frame(kind, number, data[HEAD.size :])
                return
        self._buffer += data
        at = 0
        while len(self._buffer) - at >= HEAD.size:
            size, kind, number = HEAD.unpack_from(self._buffer, at)
            if len(self._buffer) - at - HEAD.size < size:
                break
            body = bytes(memoryview(self._buffer)[at + HEAD.size : at + HEAD.size + size])
            at += HEAD.size + size
            self._dispatch_frame(kind, number, body)
        del self._buffer[:at]

    # ---- calls ----

    def _dispatch_frame(self, kind: int, number: int, body: bytes) -> None:
        if kind == RECORDS:
            self._records(body)
        elif kind == CALL:
            self._begin_request(number, body)
        elif kind == PING:
            self._send(ANSWER, number, msgspec.msgpack.encode(None))
        elif kind == END:
            self.why = body.decode()
            self.close()
        elif (call := self._calls.pop(number, None)) is not None and not call[0].done():
            call[0].set_result(_decode_reply(kind, body, call[1]))

    def _begin_request(self, number: int, body: bytes) -> None:
        """Starts a request before any later frame is processed. A request that must wait continues as a task."""
        try:
            answer = self._answer(body)
        except Exception as error:  # noqa: BLE001 - nobody may wait for ever, whatever is wrong
            self._send_error(number, error)
            return
        if hasattr(answer, "__await__"):
            self._tasks.start(self._reply(number, answer))
        else:
            self._send(ANSWER, number, msgspec.msgpack.encode(answer))

    async def _reply(self, number: int, answer: Awaitable[Any]) -> None:
        try:
            self._send(ANSWER, number, msgspec.msgpack.encode(await answer))
        except Exception as error:  # noqa: BLE001 - as above
            self._send_error(number, error)

    def _send_error(self, number: int, error: Exception) -> None:
        if not isinstance(error, resp.ReplyError):
            log.exception("a request between a worker and its sidecar failed", error=error)
            error = Refused(Kind.INTERNAL.value.format(what=type(error).__name__))
        self._send(REFUSAL, number, str(error).encode())

    def _send(self, kind: int, number: int, body: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():  # uvloop raises on a closed one
            self._transport.writelines((HEAD.pack(len(body), kind, number), body))

    def close(self) -> None:
        """Ends the stream at once; open calls fail with ProcessExited."""
        if self._transport is not None:
            self._transport.abort()
        self.is_closed = True

    def dismiss(self, why: str) -> None:
        """Asks the other side to close the stream."""
        self._send(END, 0, why.encode())
        self.is_closed = True

    def fail_calls(self, why: str, only_repeatable: bool = False) -> None:
        """Makes the open calls fail with ProcessExited."""
        for number, (future, _, is_repeatable) in [*self._calls.items()]:
            if is_repeatable or not only_repeatable:
                del self._calls[number]
                if not future.done():
                    future.set_result(ProcessExited(why))

    @property
    def is_awaited(self) -> bool:
        """Whether the other side has something to do."""
        return bool(self._calls) or self.full

    def probe(self) -> None:
        """Asks the other side for a sign of life."""
        self._send(PING, 0, b"")

    def ping(self) -> Coroutine[Any, Any, Any]:
        """The coroutine returns when the other side has processed all earlier frames, or raises Refused."""
        return self.call(None, None, PING)

    def send_records(self, records: bytes) -> None:
        self._send(RECORDS, 0, records)

    def call(
        self, question: Any, answer: Any, kind: int = CALL, is_repeatable: bool = False
    ) -> Coroutine[Any, Any, Any]:
        """Sends a request at once. The coroutine returns its reply as type `answer`, or raises Refused.
        is_repeatable: another process could answer it, so it should fail as soon as this one stalls."""
        self._number = self._number % 0xFFFFFFFF + 1
        future = asyncio.get_running_loop().create_future()
        if self._transport is None:
            future.set_result(ProcessExited(self.why or ENDED))
        else:
            self._calls[self._number] = future, answer, is_repeatable
            self._send(kind, self._number, msgspec.msgpack.encode(question))
        return self._await_reply(self._number, future)

    async def _await_reply(self, number: int, future: asyncio.Future[Any]) -> Any:
        try:
            outcome = await future
        finally:
            self._calls.pop(number, None)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def _decode_reply(kind: int, body: bytes, answer: Any) -> Any:
    """The result of a call, or the exception that it raises."""
    if kind != ANSWER:
        return Refused(body.decode())
    try:
        return decode(body, answer)
    except Exception as error:  # noqa: BLE001 - the caller gets it
        return error
