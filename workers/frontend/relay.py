"""Serves the requests between workers that cannot be answered at once: engine requests and shared document updates.

A request for another node's share is relayed to the worker that leads it there, through a third node if the link is
cut. Invariant: every request gets exactly one reply. Does I/O: it waits.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, Protocol, cast

import msgspec

from nodedb_node.clocks.system import now_us
from nodedb_node.errors import Kind, unreachable_error
from nodedb_node.host.boot import BootParams
from nodedb_node.membership import documents
from nodedb_node.native.engine import Engine
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.frontend.local_admin import LocalAdmin
from workers.frontend.requests import (
    DECODER,
    ApplySharedDocument,
    BroadcastSharedDocument,
    Pause,
    PauseNode,
    Request,
    VersionedRequest,
)
from workers.frontend.shared_documents import await_notifications
from workers.frontend.versioned_requests import serve_versioned
from workers.sidecar.router import Router
from workers.sidecar.wire import Routed
from workers.tasks import Tasks

if TYPE_CHECKING:
    from nodedb_node.rpc.messages import Type
    from nodedb_node.transport.interface import ReceivedMessage

RELAYS_MAX = 2  # if so many other nodes cannot reach a node either, it is probably down


class RelaySessions(Protocol):
    """The part of CommandDispatcher that the relay needs."""

    local_admin: LocalAdmin

    def flush(self) -> None: ...
    async def ask(self, workers: Iterable[int], question: Request, answer: Any) -> list[Any]: ...


class RemoteWorkers(Protocol):
    """Sends requests to the workers of other nodes that share vShards with this one."""

    async def ask(self, node: int, worker: int, type_: Type, body: bytes, deadline_ms: int) -> bytes: ...
    def relays_to(self, node: int, worker: int) -> list[tuple[int, int]]: ...


class OwningWorker(Protocol):
    """The part of the worker that the relay needs."""

    engine: Engine

    @property
    def boot(self) -> BootParams: ...
    def remote_workers(self) -> RemoteWorkers | None: ...


class RequestRelay:
    """Serves one worker's asynchronous requests, and forwards those for other nodes."""

    def __init__(self, host: OwningWorker, sessions: RelaySessions, router: Router[EngineCatalog]) -> None:
        self._host, self._sessions, self._router = host, sessions, router
        self._tasks = Tasks()
        self.remote_requests = Tasks()
        sessions.local_admin.defer = self._on_request

    def _on_request(self, question: Request | Routed, number: int) -> None:
        """Serves a request from a worker of this node."""

        def reply(error: str, answer: bytes) -> None:
            self._sessions.local_admin.engine.answer_deferred(number, resp.error(error) if error else resp.bulk(answer))
            self._sessions.flush()

        self._tasks.start(self._await_and_reply(self._handle_request(question, is_own=True), reply))

    def on_remote_request(self, arrival: ReceivedMessage, reply: Callable[[bytes], None]) -> None:
        """Serves a request from a worker of another node."""
        said = self._handle_request(DECODER.decode(arrival.body), is_own=False)
        self.remote_requests.start(
            self._await_and_reply(said, lambda error, answer: reply(msgspec.msgpack.encode((error, answer))))
        )

    async def _await_and_reply(self, said: Coroutine[Any, Any, Any], reply: Callable[[str, bytes], None]) -> None:
        error, answer = Kind.INTERNAL.value.format(what="an engine request failed"), b""
        try:
            answer = msgspec.msgpack.encode(await said)
            error = ""
        except resp.ReplyError as refused:
            error = str(refused)
        finally:
            reply(error, answer)

    async def _handle_request(self, question: Request | Routed, is_own: bool) -> Any:
        match question:
            case BroadcastSharedDocument(number, version, data):
                others = [node.number for node in self._host.boot.others]
                return await await_notifications(
                    self._forward_to_worker(node, 0, ApplySharedDocument(number, version, data)) for node in others
                )
            case ApplySharedDocument(number, version, data):
                return await self._sessions.local_admin.shared[number].send_to_workers(version, data)
        request = cast(Routed, question)
        if request.share.node != self._host.boot.node_number:
            return await self._forward_to_share(request, may_relay=is_own)
        if isinstance(request, PauseNode):
            until_us = min(now_us() + request.duration_ms * 1000, (1 << 63) - 1)
            await self._sessions.ask(range(self._host.boot.workers), Pause(request.what, until_us), None)
            return None
        if isinstance(request, VersionedRequest):
            return await serve_versioned(
                request, self._sessions.local_admin.shared[documents.SCHEMAS], self._router.answer
            )
        return await self._router.answer(request)

    async def _forward_to_share(self, request: Routed, may_relay: bool) -> msgspec.Raw:
        """Forwards a request to its share's worker. A relay sends it on like its own, but to no further relay."""
        target, remote = (request.share.node, request.share.worker), self._host.remote_workers()
        for relay in remote.relays_to(*target)[:RELAYS_MAX] if remote and may_relay else ():
            try:
                return await self._forward_to_worker(*relay, request)
            except resp.ReplyError as error:
                if str(error) != unreachable_error(request.share.node):
                    raise
        return await self._forward_to_worker(*target, request)

    async def _forward_to_worker(self, node: int, worker: int, question: Request | Routed) -> msgspec.Raw:
        """Forwards a request to a worker of another node, and returns its reply. Raises ReplyError."""
        remote = self._host.remote_workers()
        if remote is None:
            raise resp.ReplyError(unreachable_error(node))
        from nodedb_node.rpc.messages import Type  # imported late: a single node never needs it

        deadline_ms = self._host.engine.timeouts.command_ms
        body = await remote.ask(node, worker, Type.INDEX, msgspec.msgpack.encode(question), deadline_ms)
        error, answer = msgspec.msgpack.decode(body, type=tuple[str, bytes])
        if error:
            raise resp.ReplyError(error)
        return msgspec.Raw(answer)
