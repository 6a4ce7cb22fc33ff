"""The stream between a worker and a sidecar process, which carries calls in both directions and changed rows.

A frame is u32 length, u8 kind, u32 number, and the body. Invariant: frames are processed in the order sent, so a
request sees the changes sent before it. Does I/O: it is an asyncio protocol.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable, Coroutine
from functools import cache
from typing import Any, cast

import msgspec

from nodedb_node import log
from nodedb_node.errors import Kind
from workers import resp
from workers.tasks import Tasks

HEAD = struct.Struct("<IBI")
RECORDS, CALL, ANSWER, REFUSAL, END = range(5)


def say_why(fd: int, why: str) -> None:
    """Tells the other side why nobody will answer at this end."""
    body = why.encode()
    with socket.socket(fileno=fd) as stream:
        stream.sendall(HEAD.pack(len(body), END, 0) + body)


ENDED = "TRYAGAIN the helper process has ended and is restarting: try again in a moment"


_decoder = cache(msgspec.msgpack.Decoder)


def decode(body: bytes, kind: Any) -> Any:
    """Keeps a decoder for each type: to analyse a union takes longer than to decode most messages."""
    return _decoder(kind).decode(body)


class Refused(resp.ReplyError):
    """The other side could not do it; the text is an error for the client."""


class Ended(Refused):
    """The other side has gone."""


class Link(asyncio.Protocol):
    """One end."""

    def __init__(
        self,
        answer: Callable[[bytes], Any],
        records: Callable[[bytes], None],
        ended: Callable[[], None],
    ) -> None:
        """answer: what to say to a call, at once or later, raises Refused; records: takes changed rows; ended: the
        other side has gone."""
        self._answer, self._records, self._ended = answer, records, ended
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        # Failures are results, not exceptions: an exception that nobody retrieves would stop the worker.
        self._calls: dict[int, tuple[asyncio.Future[Any], Any, Callable[[Any], Any] | None]] = {}
        self._number = 0
        self._tasks = Tasks()
        self.full = False  # the other side takes no more now
        self.drained: Callable[[], None] = lambda: None
        self.why = ""  # the other side cannot work: an error for clients

    # ---- what asyncio calls ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=4 << 20)

    def pause_writing(self) -> None:
        self.full = True

    def resume_writing(self) -> None:
        self.full = False
        self.drained()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        calls, self._calls = self._calls, {}
        for future, _, _ in calls.values():
            if not future.done():
                future.set_result(Ended(self.why or ENDED))
        self._ended()

    def data_received(self, data: bytes) -> None:
        if not self._buffer and len(data) >= HEAD.size:
            size, kind, number = HEAD.unpack_from(data)
            if len(data) == HEAD.size + size:  # mostly one whole frame arrives
                self._take(kind, number, data[HEAD.size :])
                return
        self._buffer += data
        at = 0
        while len(self._buffer) - at >= HEAD.size:
            size, kind, number = HEAD.unpack_from(self._buffer, at)
            if len(self._buffer) - at - HEAD.size < size:
                break
            body = bytes(memoryview(self._buffer)[at + HEAD.size : at + HEAD.size + size])
            at += HEAD.size + size
            self._take(kind, number, body)
        del self._buffer[:at]

    # ---- calls ----

    def _take(self, kind: int, number: int, body: bytes) -> None:
        if kind == RECORDS:
            self._records(body)
        elif kind == CALL:
            self._begin(number, body)
        elif kind == END:
            self.why = body.decode()
        elif (call := self._calls.pop(number, None)) is not None and not call[0].done():
            call[0].set_result(_outcome(kind, body, *call[1:]))

    def _begin(self, number: int, body: bytes) -> None:
        """A call is begun before anything behind it is looked at; one that waits goes on as a task."""
        try:
            answer = self._answer(body)
        except Exception as error:  # noqa: BLE001 - nobody may wait for ever, whatever is wrong
            self._refuse(number, error)
            return
        if hasattr(answer, "__await__"):
            self._tasks.start(self._reply(number, answer))
        else:
            self._send(ANSWER, number, msgspec.msgpack.encode(answer))

    async def _reply(self, number: int, answer: Awaitable[Any]) -> None:
        try:
            self._send(ANSWER, number, msgspec.msgpack.encode(await answer))
        except Exception as error:  # noqa: BLE001 - as above
            self._refuse(number, error)

    def _refuse(self, number: int, error: Exception) -> None:
        if not isinstance(error, resp.ReplyError):
            log.exception("a request between a worker and its sidecar failed", error=error)
            error = Refused(Kind.INTERNAL.value.format(what=type(error).__name__))
        self._send(REFUSAL, number, str(error).encode())

    def _send(self, kind: int, number: int, body: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():  # uvloop raises on a closed one
            self._transport.writelines((HEAD.pack(len(body), kind, number), body))

    def close(self) -> None:
        """Ends the stream at once; open calls fail with Ended."""
        if self._transport is not None:
            self._transport.abort()

    def send_records(self, records: bytes) -> None:
        self._send(RECORDS, 0, records)

    def call(self, question: Any, answer: Any, then: Callable[[Any], Any] | None = None) -> Coroutine[Any, Any, Any]:
        """Sends the question at once. Returns the other side's answer, of the type `answer`; raises Refused.
        then: turns the answer into the result as it arrives, before any later frame is processed."""
        self._number = self._number % 0xFFFFFFFF + 1
        future = asyncio.get_running_loop().create_future()
        if self._transport is None:
            future.set_result(Ended(self.why or ENDED))
        else:
            self._calls[self._number] = future, answer, then
            self._send(CALL, self._number, msgspec.msgpack.encode(question))
        return self._said(self._number, future)

    async def _said(self, number: int, future: asyncio.Future[Any]) -> Any:
        try:
            outcome = await future
        finally:
            self._calls.pop(number, None)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def _outcome(kind: int, body: bytes, answer: Any, then: Callable[[Any], Any] | None) -> Any:
    """The result of a call, or the exception that it raises."""
    if kind != ANSWER:
        return Refused(body.decode())
    try:
        found = decode(body, answer)
        return found if then is None else then(found)
    except Exception as error:  # noqa: BLE001 - the caller gets it
        return error
