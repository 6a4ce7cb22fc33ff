"""Distributes cluster-wide declarations, such as indexes and functions, to every worker. They are stored as documents
in vShard 0 (csrc/commands/state.h).

Invariant: once a declaration is acknowledged, every worker of the node has it. A restarted worker first fetches the
documents from worker 0, which also learns of declarations made on other nodes. A node that has just joined or
restarted may be behind, so handlers call `current` first. A node may also have missed a declaration, so they call
`refresh` before they say that something does not exist. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from nodedb_node.host.boot import Boot
from nodedb_node.membership import levels
from nodedb_node.native.engine import Engine
from workers import resp
from workers.frontend.requests import AdoptShared, Request, Shared, TellShared
from workers.shard.backup_barrier import find_places
from workers.shard.cluster_documents import Documents, newest
from workers.sidecar.manager import PATIENCE
from workers.tasks import Tasks

AGAIN_S = 0.1
REFRESH_S = 1.0  # an unknown name waits no longer for a leader of group 0
TRIES = 20  # of a change, while others change the document too
BEHIND = "TRYAGAIN this node is still receiving the cluster's indexes, tables and functions: try again in a moment"
T = TypeVar("T", bound=msgspec.Struct)


class Holder(Protocol):
    """The holder of a document's contents at a worker."""

    version: int

    def adopt(self, version: int, data: bytes) -> None:
        """There is this one now; older ones are passed over."""


class Host(Protocol):
    """The part of the worker that a shared document needs."""

    boot: Boot
    engine: Engine
    documents: Documents | None


class Asks(Protocol):
    """The part of Sessions that sharing needs."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes: ...
    async def ask(self, workers: Iterable[int], question: Request, answer: Any) -> list[Any]: ...


def asks_leader(boot: Boot) -> bool:
    """Whether there are other nodes, and all of them can answer nd.state.get."""
    return boot.cluster is not None and len(boot.cluster.nodes) > 1 and boot.cluster.level >= levels.MANY_NODES


class SharedDocument(Generic[T]):
    """One document at one worker."""

    def __init__(self, number: int, kind: type[T], holder: Holder, host: Host, sessions: Asks) -> None:
        """kind: what is in it, and without arguments what there is at first."""
        self._number, self._kind, self._host, self._sessions = number, kind, host, sessions
        self.holder = holder
        self._told = 0  # the version that worker 0 has told the others
        self._tasks = Tasks()
        self._loaded = asyncio.Event()
        self._caught_up = False
        self._catching_up = asyncio.Lock()

    def document(self, applied: int = 0) -> tuple[int, bytes]:
        """As worker 0 has it. The version is -1 while its replica has not applied the log up to this index."""
        assert self._host.documents is not None
        if self._host.engine.applied(0)[0] < applied:
            return -1, b""
        return self._host.documents.copies.document(self._number)

    async def begin(self) -> None:
        """A worker has started: it learns what there is."""
        while not self._loaded.is_set():
            try:
                self.holder.adopt(*await self._read())
                self._loaded.set()
            except resp.ReplyError:  # worker 0 starts too
                await asyncio.sleep(AGAIN_S)

    async def current(self) -> None:
        """Waits until the holder has all that was declared before this worker started. Raises ReplyError."""
        if self._caught_up:
            return
        try:
            async with asyncio.timeout(self._patience_s):
                await self._loaded.wait()
                async with self._catching_up:
                    while not self._caught_up and not await self._catch_up():
                        await asyncio.sleep(AGAIN_S)
                    self._caught_up = True
        except TimeoutError:
            raise resp.ReplyError(BEHIND) from None

    async def at_least(self, version: int) -> None:
        """Fetches the document if another worker has told of a higher version. Raises ReplyError."""
        if self.holder.version >= version:
            return
        try:
            async with asyncio.timeout(self._patience_s), self._catching_up:
                while self.holder.version < version and not await self._catch_up():
                    await asyncio.sleep(AGAIN_S)
        except TimeoutError:
            raise resp.ReplyError(BEHIND) from None

    async def refresh(self) -> None:
        """As `current`, and then adopts the leader's version if the leader answers soon."""
        await self.current()
        if asks_leader(self._host.boot):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._catch_up(), REFRESH_S)

    async def latest(self) -> None:
        """As `refresh`, but raises ReplyError unless the leader answers."""
        await self.current()
        try:
            async with asyncio.timeout(self._patience_s):
                while not await self._catch_up():
                    await asyncio.sleep(AGAIN_S)
        except TimeoutError:
            raise resp.ReplyError(BEHIND) from None

    @property
    def _patience_s(self) -> float:
        return self._host.boot.config.clients.deadline_ms * PATIENCE / 1000

    async def _catch_up(self) -> bool:
        """Adopts a version that is at least as new as the leader's is now. Returns False if it cannot be asked."""
        boot = self._host.boot
        if boot.cluster is None or not boot.others or boot.cluster.level < levels.SPREAD:
            return True  # the only replica, or a cluster too old to be asked
        if asks_leader(boot):
            try:
                self.holder.adopt(*await self._newest(self.holder.version))
            except resp.ReplyError:
                return False
            return True
        indexes = (await find_places(partial(self._sessions.call, 0, 0), vshards=1)).indexes
        if not indexes:
            return False
        try:
            while (found := await self._read(indexes[0]))[0] < 0:
                await asyncio.sleep(AGAIN_S / 10)
        except resp.ReplyError:  # worker 0 restarts
            return False
        self.holder.adopt(*found)
        return True

    def look(self) -> None:
        """Worker 0: it may have got another version, from another node or from the log at a start."""
        if self._host.documents is not None and self._host.documents.copies.version(self._number) > self._told:
            version, data = self.document()
            self._told = version
            self._tasks.start(self.tell(version, data))

    async def change(self, changed: Callable[[T], T]) -> None:
        """Replace it by what the function makes of it. Raises what that raises, and ReplyError."""
        await self.current()
        for _ in range(TRIES):
            version, data = await (self._newest(0) if asks_leader(self._host.boot) else self._read())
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
        raise resp.ReplyError("TRYAGAIN other clients are changing the declarations too: try again in a moment")

    async def _newest(self, known: int) -> tuple[int, bytes]:
        return await newest(partial(self._sessions.call, 0, 0), self._number, known)

    async def _read(self, applied: int = 0) -> tuple[int, bytes]:
        found: tuple[int, bytes] = (await self._sessions.ask([0], Shared(self._number, applied), tuple[int, bytes]))[0]
        return found

    async def tell(self, version: int, data: bytes) -> None:
        """All workers of this node; one that starts anew asks by itself."""
        told = AdoptShared(self._number, version, data)
        await all_told(self._sessions.ask([worker], told, None) for worker in range(self._host.boot.workers))


async def all_told(telling: Iterable[Awaitable[Any]]) -> None:
    """Until each has ended; whoever could not be told hears of it in another way."""
    for outcome in await asyncio.gather(*telling, return_exceptions=True):
        if isinstance(outcome, BaseException) and not isinstance(outcome, resp.ReplyError):
            raise outcome
