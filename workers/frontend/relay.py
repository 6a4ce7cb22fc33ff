"""Serves the requests between workers whose reply takes time: those for an engine, and news of a shared document.

A request for another node's share is relayed to the worker that leads it there. Invariant: every request gets
exactly one reply. Does I/O: it waits.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Protocol, cast

import msgspec

from nodedb_node.errors import Kind
from nodedb_node.host.boot import Boot
from nodedb_node.membership import documents
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.frontend.local_admin import LocalAdmin
from workers.frontend.requests import DECODER, AdoptShared, Request, TellShared, Versioned
from workers.frontend.shared_documents import all_told
from workers.frontend.versioned_requests import answered
from workers.sidecar.router import Router
from workers.sidecar.wire import Routed
from workers.tasks import Tasks

if TYPE_CHECKING:
    from nodedb_node.rpc.messages import Type
    from nodedb_node.transport.interface import Arrival


class Asks(Protocol):
    """The part of Sessions that the relay needs."""

    local_admin: LocalAdmin

    def flush(self) -> None: ...


class Reach(Protocol):
    """The workers of other nodes that share vShards with this one."""

    async def ask(self, node: int, worker: int, type_: Type, body: bytes, deadline_ms: int) -> bytes: ...


class Host(Protocol):
    """The part of the worker that the relay needs."""

    boot: Boot

    @property
    def reach(self) -> Reach | None: ...


class Relay:
    """The deferred requests of one worker."""

    def __init__(self, host: Host, sessions: Asks, router: Router[EngineCatalog]) -> None:
        self._host, self._sessions, self._router = host, sessions, router
        self._tasks = Tasks()
        sessions.local_admin.defer = self._on_question

    def _on_question(self, question: Request | Routed, number: int) -> None:
        """Answers the question of a worker of this node."""

        def reply(error: str, answer: bytes) -> None:
            self._sessions.local_admin.engine.settle(number, resp.error(error) if error else resp.bulk(answer))
            self._sessions.flush()

        self._tasks.start(self._answer(self._said(question), reply))

    def on_lane(self, arrival: Arrival, reply: Callable[[bytes], None]) -> None:
        """Answers the question of a worker on another node."""
        said = self._said(DECODER.decode(arrival.body))
        self._tasks.start(self._answer(said, lambda error, answer: reply(msgspec.msgpack.encode((error, answer)))))

    async def _answer(self, said: Coroutine[Any, Any, Any], reply: Callable[[str, bytes], None]) -> None:
        error, answer = Kind.INTERNAL.value.format(what="an engine request failed"), b""
        try:
            answer = msgspec.msgpack.encode(await said)
            error = ""
        except resp.ReplyError as refused:
            error = str(refused)
        finally:
            reply(error, answer)

    async def _said(self, question: Request | Routed) -> Any:
        match question:
            case TellShared(number, version, data):
                others = [node.number for node in self._host.boot.others]
                return await all_told(self._relayed(node, 0, AdoptShared(number, version, data)) for node in others)
            case AdoptShared(number, version, data):
                return await self._sessions.local_admin.shared[number].tell(version, data)
        request = cast(Routed, question)
        if request.share.node != self._host.boot.node_number:
            return await self._relayed(request.share.node, request.share.worker, request)
        if isinstance(request, Versioned):
            return await answered(request, self._sessions.local_admin.shared[documents.SCHEMAS], self._router.answer)
        return await self._router.answer(request)

    async def _relayed(self, node: int, worker: int, question: Request | Routed) -> msgspec.Raw:
        """The answer of a worker of another node; raises ReplyError."""
        if self._host.reach is None:
            raise resp.ReplyError(f"TRYAGAIN node {node} cannot be reached yet: try again in a moment")
        from nodedb_node.rpc.messages import Type  # a node that is alone does without

        deadline_ms = self._host.boot.config.clients.deadline_ms
        body = await self._host.reach.ask(node, worker, Type.INDEX, msgspec.msgpack.encode(question), deadline_ms)
        error, answer = msgspec.msgpack.decode(body, type=tuple[str, bytes])
        if error:
            raise resp.ReplyError(error)
        return msgspec.Raw(answer)
