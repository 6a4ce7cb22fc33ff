"""An asyncio client of the node that shares one connection among all its callers. Does I/O: sockets and time.

Every command of this package may be sent twice, so the client repeats a command whose reply was lost or asks for a
retry. The same code runs over TCP in a client's process, and over a socket that a worker has adopted inside the node.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from nodedb_node.arrays.errors import ArrayError, Unavailable, exception_from_reply
from nodedb_node.async_client import AsyncConnection
from nodedb_node.client import SLOT_ORDER, TLS_OPTIONS, ErrorReply, tls_context_of_url
from nodedb_node.errors import NOT_APPLIED

Word = bytes | memoryview | str | int

PATIENCE_S = 30.0  # the timeout of a command with all its retries; an election or a restart takes much less
PAUSE_S, PAUSE_S_MAX = 0.02, 0.5
IN_FLIGHT_MAX = 32  # concurrent commands; with parts of 256 KiB they hold 8 MiB
REFUSED = ("OOM", "NOSPACE", "READONLY", "NOPERM", "NOAUTH", "WRONGPASS")
REDIRECTED = "ERR arrays need a port that forwards commands: use the node's shared port, not in mode 'moved'"


async def _call_once(connection: AsyncConnection, *words: Word) -> Any:
    """Sends a command and returns its reply. Raises ArrayError for an error reply, or OSError."""
    command = [word if isinstance(word, bytes | memoryview) else str(word) for word in words]
    (reply,) = await connection.run_pipeline([command])
    if isinstance(reply, ErrorReply):
        raise exception_from_reply(str(reply))
    return reply


class Client:
    """Sends commands, and connects again when the connection has ended."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncConnection]], patience_s: float = PATIENCE_S) -> None:
        self._connect, self._patience_s = connect, patience_s
        self._connection: AsyncConnection | None = None
        self._connecting = asyncio.Lock()
        self._room = asyncio.Semaphore(IN_FLIGHT_MAX)

    async def call(self, *words: Word) -> Any:
        """Sends a command that is safe to repeat, with retries, and returns its reply. Raises ArrayError."""
        async with self._room:
            until, pause_s, code = time.monotonic() + self._patience_s, PAUSE_S, "TRYAGAIN"
            while True:
                connection = None
                try:
                    async with asyncio.timeout(self._patience_s):
                        connection = await self._ensure_connected()
                        return await _call_once(connection, *words)
                except ArrayError as error:
                    if code == "UNKNOWN" and error.code in REFUSED:  # the first attempt may have been applied
                        raise Unavailable(f"UNKNOWN a reply was lost, and the retry was refused: {error}") from None
                    if error.code not in (*NOT_APPLIED, "LOADING", "UNKNOWN"):
                        raise ArrayError(REDIRECTED) if error.code == "MOVED" else error from None
                    why, code = str(error), "UNKNOWN" if error.code == "UNKNOWN" else code
                except OSError as error:
                    why = str(error) or "it took too long"
                    if connection is not None:
                        connection.close()
                        code = "UNKNOWN"
                # A node that was never reached is more likely a wrong address than a restart.
                if self._connection is None or time.monotonic() + pause_s > until:
                    raise Unavailable(f"{code} the node does not answer: {why}")
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    async def _ensure_connected(self) -> AsyncConnection:
        async with self._connecting:
            if self._connection is None or not self._connection.is_open:
                self._connection = await self._connect()
                await self._connection.run_pipeline([SLOT_ORDER])  # the callers are independent of each other
            return self._connection

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()


class Address:
    """A parsed URL: redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// with the options in TLS_OPTIONS."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.tls, self.options = parts.scheme == "rediss", dict(parse_qsl(parts.query))
        if parts.scheme not in ("redis", "rediss") or not parts.hostname:
            raise ValueError("the URL must be redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS")
        if parts.path not in ("", "/", "/0"):
            raise ValueError("arrays are available only in database 0")
        if unknown := sorted(set(self.options) - set(TLS_OPTIONS if self.tls else ())):
            raise ValueError(f"unknown option {unknown[0]!r} in the URL; rediss:// takes {', '.join(TLS_OPTIONS)}")
        self.host, self.port = parts.hostname, parts.port or 6379
        self.user, self.password = unquote(parts.username or ""), unquote(parts.password or "")
        self.shown = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"  # the URL without credentials

    async def connect(self) -> AsyncConnection:
        context = tls_context_of_url(self.options) if self.tls else None
        loop = asyncio.get_running_loop()
        _, connection = await loop.create_connection(AsyncConnection, self.host, self.port, ssl=context)
        if self.user or self.password:
            try:
                await _call_once(connection, "AUTH", self.user or "default", self.password)
            except BaseException:
                connection.close()
                raise
        return connection


_clients = dict[tuple[int, asyncio.AbstractEventLoop, str], Client]()


def shared_client_for_url(url: str) -> Client:
    """The client for this process and event loop. Stores hold only the URL, because dask pickles them."""
    key = os.getpid(), asyncio.get_running_loop(), url
    if key not in _clients:
        for other in [other for other in list(_clients) if other[1].is_closed()]:
            _clients.pop(other, None)
        _clients[key] = Client(partial(Address.connect, Address(url)))
    return _clients[key]


async def map_concurrently[T, R](function: Callable[[T], Awaitable[R]], items: Iterable[T], at_once: int) -> list[R]:
    """Calls `function` on the items, `at_once` at a time, and returns the results in order. The first failure cancels
    the other calls, and is raised as it is."""
    pending = list(items)
    if len(pending) == 1:
        return [await function(pending[0])]
    results: list[Any] = [None] * len(pending)
    numbered = enumerate(pending)

    async def process_items() -> None:
        for number, item in numbered:
            results[number] = await function(item)

    tasks = [asyncio.ensure_future(process_items()) for _ in range(min(at_once, len(pending)))]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
    return results
