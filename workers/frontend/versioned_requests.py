"""The version check of indexes and tables: a request to another worker names the catalog's version, and so does the
reply. Whoever is behind fetches the catalog first.

Every query asks the leader of vShard 0, which has the newest version, so no lease on a declaration is needed. Does
I/O: it waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol, cast

import msgspec

from workers import resp
from workers.engines.registry import ENGINES, EngineCatalog
from workers.frontend.requests import DECODER, VersionedRequest
from workers.frontend.shared_documents import OwningWorker, SharedDocument, can_read_from_leader
from workers.sidecar.router import WorkerCalls
from workers.sidecar.wire import Routed

CHANGED = "TRYAGAIN the cluster's indexes or tables have changed: try again"
CHECKED = frozenset(request for engine in ENGINES for request in engine.REQUESTS)

Reply = tuple[int, str, msgspec.Raw]  # the version, an error or "", and the answer


class Sessions(WorkerCalls, Protocol):
    """The part of CommandDispatcher that the check needs."""

    indexes: SharedDocument[EngineCatalog]


class VersionedCalls:
    """Wraps the router's calls, to add the catalog's version to search and SQL requests."""

    def __init__(self, host: OwningWorker, sessions: Sessions) -> None:
        self._host, self._sessions = host, sessions

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        return await self._sessions.call(worker, vshard, argv)

    def publish(self, channel: bytes, message: bytes) -> None:
        self._sessions.publish(channel, message)

    async def ask(self, workers: Iterable[int], question: Routed, answer: Any) -> list[Any]:
        if type(question) not in CHECKED or not can_read_from_leader(self._host.boot):
            return await self._sessions.ask(workers, question, answer)
        catalog = self._sessions.indexes
        asked = VersionedRequest(catalog.holder.version, question.share, msgspec.Raw(msgspec.msgpack.encode(question)))
        replies: list[Reply] = await self._sessions.ask(workers, asked, Reply)
        for version, error, _ in replies:
            await catalog.require_version(version)
            if error:  # the error may concern a dropped index or table
                raise resp.ReplyError(CHANGED if version > asked.version else error)
        return [msgspec.msgpack.decode(found, type=answer) for _, _, found in replies]


async def serve_versioned(
    asked: VersionedRequest, catalog: SharedDocument[Any], answer: Callable[[Routed], Awaitable[Any]]
) -> tuple[int, str, Any]:
    """Serves a request, after catching up with its sender's catalog version. Returns a Reply."""
    try:
        await catalog.require_version(asked.version)
        error, found = "", await answer(cast(Routed, DECODER.decode(asked.request)))
    except resp.ReplyError as refused:
        error, found = str(refused), None
    return catalog.holder.version, error, found
