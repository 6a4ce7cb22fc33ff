"""Distributes cluster-wide declarations, such as indexes and functions, to every worker. They are stored as documents
in vShard 0 (csrc/commands/state.h).

Invariant: once a declaration is acknowledged, every worker of the node has it. A restarted worker first fetches the
documents from worker 0, which also learns of declarations made on other nodes. World file: it waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from nodedb_node.native.store import Store
from workers import resp
from workers.frontend.requests import AdoptShared, Request, Shared, TellShared

AGAIN_S = 0.1
TRIES = 20  # of a change, while others change the document too
T = TypeVar("T", bound=msgspec.Struct)


class Holder(Protocol):
    """The holder of a document's contents at a worker."""

    version: int

    def adopt(self, version: int, data: bytes) -> None:
        """There is this one now; older ones are passed over."""


class Asks(Protocol):
    """The part of Sessions that sharing needs."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes: ...
    async def ask(self, workers: Iterable[int], question: Request, answer: Any) -> list[Any]: ...


class SharedDocument(Generic[T]):
    """One document at one worker; `store` is worker 0's, None at others."""

    def __init__(
        self, number: int, kind: type[T], holder: Holder, store: Store | None, sessions: Asks, workers: int
    ) -> None:
        """kind: what is in it, and without arguments what there is at first."""
        self._number, self._kind, self._store, self._sessions, self._workers = number, kind, store, sessions, workers
        self.holder = holder
        self._told = 0  # the version that worker 0 has told the others
        self._tasks: set[asyncio.Task[None]] = set()
        self.loaded = asyncio.Event()

    def document(self) -> tuple[int, bytes]:
        """As worker 0 has it."""
        assert self._store is not None
        return self._store.document(self._number)

    async def begin(self) -> None:
        """A worker has started: it learns what there is."""
        while not self.loaded.is_set():
            try:
                self.holder.adopt(*await self._read())
                self.loaded.set()
            except resp.ReplyError:  # worker 0 starts too
                await asyncio.sleep(AGAIN_S)

    def look(self) -> None:
        """Worker 0: its replica may have got another version, from another node or from the log at a start."""
        if self._store is not None and self._store.document_version(self._number) > self._told:
            version, data = self.document()
            self._told = version
            task = asyncio.ensure_future(self.tell(version, data))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def change(self, changed: Callable[[T], T]) -> None:
        """Replace it by what the function makes of it. Raises what that raises, and ReplyError."""
        for _ in range(TRIES):
            version, data = await self._read()
            now = msgspec.msgpack.decode(data, type=self._kind) if version else self._kind()
            encoded = msgspec.msgpack.encode(changed(now))
            argv = [b"nd.state.set", b"%d" % self._number, b"%d" % version, encoded]
            reply = await self._sessions.call(0, 0, argv)
            if reply.startswith(b"-"):
                raise resp.ReplyError(reply[1:-2].decode())
            if reply.startswith(b":1"):
                others = self._sessions.ask([0], TellShared(self._number, version + 1, encoded), None)
                await all_told([self.tell(version + 1, encoded), others])
                return
            await asyncio.sleep(AGAIN_S)
        raise resp.ReplyError("TRYAGAIN others change this too: try again in a moment")

    async def _read(self) -> tuple[int, bytes]:
        found: tuple[int, bytes] = (await self._sessions.ask([0], Shared(self._number), tuple[int, bytes]))[0]
        return found

    async def tell(self, version: int, data: bytes) -> None:
        """All workers of this node; one that starts anew asks by itself."""
        told = AdoptShared(self._number, version, data)
        await all_told(self._sessions.ask([worker], told, None) for worker in range(self._workers))


async def all_told(telling: Iterable[Awaitable[Any]]) -> None:
    """Until each has ended; whoever could not be told hears of it in another way."""
    for outcome in await asyncio.gather(*telling, return_exceptions=True):
        if isinstance(outcome, BaseException) and not isinstance(outcome, resp.ReplyError):
            raise outcome
