"""Distributes cluster-wide declarations, such as indexes and functions, to every worker. They are stored as documents
in vShard 0 (csrc/commands/state.h).

Invariant: once a declaration is acknowledged, every worker of the node has it. A restarted worker first fetches the
documents from worker 0, which also learns of declarations made on other nodes. A node that has just joined or
restarted may be behind, so handlers call `wait_until_loaded` first. It may also have missed a declaration, so they call
`refresh` before they say that something does not exist. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

import msgspec

from nodedb_node.host.boot import BootParams
from nodedb_node.native.engine import Engine
from workers import resp
from workers.frontend.requests import ApplySharedDocument, BroadcastSharedDocument, GetSharedDocument, Request
from workers.shard.cluster_documents import SharedDocumentSync, read_from_leader
from workers.tasks import Tasks

AGAIN_S = 0.1
REFRESH_S = 1.0  # how long the lookup of an unknown name waits for the leader of group 0
TRIES = 20  # attempts at a change that conflicts with concurrent ones
BEHIND = "TRYAGAIN this node is still receiving the cluster's indexes, tables and functions: try again in a moment"


class DocumentConsumer(Protocol):
    """The component of a worker that uses a shared document's contents."""

    version: int

    def adopt(self, version: int, data: bytes) -> None:
        """Applies this version of the document, unless it is outdated."""


class OwningWorker(Protocol):
    """The part of the worker that a shared document needs."""

    engine: Engine
    documents: SharedDocumentSync | None

    @property
    def boot(self) -> BootParams: ...


class WorkerCalls(Protocol):
    """The part of CommandDispatcher that a shared document needs."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes: ...
    async def ask(self, workers: Iterable[int], question: Request, answer: Any) -> list[Any]: ...


def can_read_from_leader(boot: BootParams) -> bool:
    """Whether there are other nodes, so that the leader may have a newer version."""
    return boot.cluster is not None and len(boot.cluster.nodes) > 1


class SharedDocument[T: msgspec.Struct]:
    """One worker's access to a document that the cluster shares."""

    def __init__(
        self, number: int, kind: type[T], holder: DocumentConsumer, host: OwningWorker, sessions: WorkerCalls
    ) -> None:
        """kind: the type of the contents; `kind()` is the initial value."""
        self._number, self._kind, self._host, self._sessions = number, kind, host, sessions
        self.holder = holder
        self._told = 0  # the last version that worker 0 sent to the others
        self._tasks = Tasks()
        self._loaded = asyncio.Event()
        self._caught_up = False
        self._catching_up = asyncio.Lock()
        self._failed_at = 0.0  # when a request to the leader last failed

    def document(self) -> tuple[int, bytes]:
        """Returns worker 0's (version, contents)."""
        assert self._host.documents is not None
        return self._host.documents.copies.document(self._number)

    async def load_at_start(self) -> None:
        """Loads the document when the worker starts."""
        while not self._loaded.is_set():
            try:
                self.holder.adopt(*await self._read_from_worker_0())
                self._loaded.set()
            except resp.ReplyError:  # worker 0 is still starting
                await asyncio.sleep(AGAIN_S)

    async def wait_until_loaded(self) -> None:
        """Waits until the holder has all that was declared before this worker started. Raises ReplyError."""
        if self._caught_up:
            return
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._loaded.wait()
        except TimeoutError:
            raise resp.ReplyError(BEHIND) from None
        await self._catch_up(lambda: not self._caught_up)

    async def require_version(self, version: int) -> None:
        """Fetches the document if the local copy is older than `version`. Raises ReplyError."""
        if self.holder.version < version:
            await self._catch_up(lambda: self.holder.version < version)

    async def _catch_up(self, is_behind: Callable[[], bool]) -> None:
        """Asks the leader, unless an earlier caller's answer suffices. Raises ReplyError."""
        until = time.monotonic() + self._timeout_s
        async with self._catching_up:
            if is_behind():
                await self._ask_leader_until(until)
                self._caught_up = self._loaded.is_set()

    async def _ask_leader_until(self, until: float) -> None:
        """Repeats failed requests until that time. A request under way has its own deadline, which progress extends."""
        while self._failed_at < until:
            if await self._catch_up_with_leader():
                return
            self._failed_at = time.monotonic()
            await asyncio.sleep(AGAIN_S)
        raise resp.ReplyError(BEHIND)

    async def refresh(self) -> None:
        """Waits for the initial load, and then applies the leader's version if the leader replies within REFRESH_S."""
        await self.wait_until_loaded()
        if can_read_from_leader(self._host.boot):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._catch_up_with_leader(), REFRESH_S)

    async def require_latest(self) -> None:
        """Brings the document up to the leader's version. Raises ReplyError if the leader does not reply in time."""
        await self.wait_until_loaded()
        await self._ask_leader_until(time.monotonic() + self._timeout_s)

    @property
    def _timeout_s(self) -> float:
        return self._host.engine.timeouts.retry_ms / 1000

    async def _catch_up_with_leader(self) -> bool:
        """Adopts a version that is at least as new as the leader's is now. Returns False if it cannot be asked."""
        if can_read_from_leader(self._host.boot):
            try:
                self.holder.adopt(*await self._read_from_leader(self.holder.version))
            except resp.ReplyError:
                return False
        return True

    def broadcast_if_changed(self) -> None:
        """In worker 0, distributes a new version that came from another node or from log replay."""
        if self._host.documents is not None and self._host.documents.copies.version(self._number) > self._told:
            version, data = self.document()
            self._told = version
            self._tasks.start(self.send_to_workers(version, data))

    async def change(self, changed: Callable[[T], T]) -> None:
        """Replaces the document by `changed(document)`. Raises ReplyError, or whatever `changed` raises."""
        await self.wait_until_loaded()
        for _ in range(TRIES):
            version, data = await (
                self._read_from_leader(0) if can_read_from_leader(self._host.boot) else self._read_from_worker_0()
            )
            now = msgspec.msgpack.decode(data, type=self._kind) if version else self._kind()
            encoded = msgspec.msgpack.encode(changed(now))
            argv = [b"nd.state.set", b"%d" % self._number, b"%d" % version, encoded]
            reply = await self._sessions.call(0, 0, argv)
            if reply.startswith(b"-"):
                raise resp.ReplyError(reply[1:-2].decode())
            if reply.startswith(b":1"):
                others = self._sessions.ask([0], BroadcastSharedDocument(self._number, version + 1, encoded), None)
                await await_notifications([self.send_to_workers(version + 1, encoded), others])
                return
            await asyncio.sleep(AGAIN_S)
        raise resp.ReplyError("TRYAGAIN other clients are changing the declarations too: try again in a moment")

    async def _read_from_leader(self, known: int) -> tuple[int, bytes]:
        return await read_from_leader(partial(self._sessions.call, 0, 0), self._number, known)

    async def _read_from_worker_0(self) -> tuple[int, bytes]:
        found: tuple[int, bytes] = (await self._sessions.ask([0], GetSharedDocument(self._number), tuple[int, bytes]))[
            0
        ]
        return found

    async def send_to_workers(self, version: int, data: bytes) -> None:
        """Sends the document to all workers of this node. A worker that is restarting fetches it itself."""
        told = ApplySharedDocument(self._number, version, data)
        await await_notifications(self._sessions.ask([worker], told, None) for worker in range(self._host.boot.workers))


async def await_notifications(telling: Iterable[Awaitable[Any]]) -> None:
    """Waits for all notifications. ReplyError is ignored, since such a receiver gets the document in another way."""
    for outcome in await asyncio.gather(*telling, return_exceptions=True):
        if isinstance(outcome, BaseException) and not isinstance(outcome, resp.ReplyError):
            raise outcome
