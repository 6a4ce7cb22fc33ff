"""Lists and signals the SQL sessions of the whole cluster, from any worker. Does I/O: it waits.

Invariant: a listing says what it lacks. A session is signalled only by its own user, by a user who may run CLIENT KILL,
or with its secret.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec import msgpack, structs

from workers.engines.sql.lock_placement import workers_by_node
from workers.engines.sql.locks.server import LockServer
from workers.engines.sql.pgwire.pids import pids_of_worker
from workers.engines.sql.port_gate import PortGate
from workers.engines.sql.wire import (
    AskTables,
    ListSessions,
    Release,
    SessionInfo,
    SessionListing,
    SignalOutcome,
    SignalSession,
)
from workers.resp import ReplyError
from workers.sidecar.link import ENDED, Refused
from workers.sidecar.manager import OwningWorker
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

LOCKS_MAX = 10_000  # in one listing
NO_QUESTION = msgpack.encode(Release(0))  # the request's unused question, which 0.10.0 still expects


class SessionDirectory:
    def __init__(self, host: OwningWorker, peers: ClusterClient, gate: PortGate, lock_server: LockServer) -> None:
        self._host = host
        self._peers = peers
        self._gate = gate
        self._lock_server = lock_server
        self.may_run: Callable[[bytes, list[bytes]], bool]  # takes a user and a command

    async def list_sessions(self, request: ListSessions) -> SessionListing:
        """The caller must show only what `SessionListing.shows` allows."""
        nodes = sorted(workers_by_node(self._host.boot).items())
        shares = [Share(node, worker, b"") for node, workers in nodes for worker in range(workers)]
        parts = await asyncio.gather(*(self._list_worker(share, request) for share in shares))
        locks = next((part.locks for part in parts if part.locks is not None), None)
        gaps = [gap for part in parts for gap in part.gaps]
        if locks is None:
            gaps.append("the lock table does not answer, so locks and waits are missing")
        return SessionListing(
            sessions=[session for part in parts for session in part.sessions],
            locks=locks,
            gaps=list(dict.fromkeys(gaps)),
            only_user=None if self.may_run(request.user, [b"client", b"list"]) else request.user,
        )

    async def _list_worker(self, share: Share, request: ListSessions) -> SessionListing:
        try:
            listing: SessionListing = await self._ask(share, request, SessionListing)
        except ReplyError:
            return SessionListing(gaps=[f"node {share.node} does not answer, so its sessions may be missing"])
        return listing

    async def signal(self, request: SignalSession) -> SignalOutcome:
        """Raises ReplyError if the session's worker does not answer."""
        if request.user is not None and self.may_run(request.user, [b"client", b"kill", b"id", b"1"]):
            request = structs.replace(request, is_administrator=True)
        for node, workers in workers_by_node(self._host.boot).items():
            for worker in range(workers):
                if request.pid in pids_of_worker(node, worker, workers):
                    outcome: SignalOutcome = await self._ask(Share(node, worker, b""), request, SignalOutcome)
                    return outcome
        return SignalOutcome.NOT_FOUND

    async def _ask(self, share: Share, request: ListSessions | SignalSession, reply_type: Any) -> Any:
        try:
            async with asyncio.timeout(self._host.engine.timeouts.command_ms / 2000):
                reply = await self._peers.ask(share.worker, AskTables([], NO_QUESTION, share, about_sessions=request))
        except TimeoutError:
            raise Refused(f"TRYAGAIN node {share.node} did not answer: try again in a moment") from None
        except ReplyError as error:
            if str(error) != ENDED:
                raise
            return None  # an older worker without an SQL process
        return msgpack.decode(reply, type=reply_type)

    async def answer(self, request: ListSessions | SignalSession) -> SessionListing | SignalOutcome:
        """Answers for this worker alone. Raises Refused."""
        if isinstance(request, SignalSession):
            return await self._gate.ask_sessions(request, SignalOutcome) or SignalOutcome.NOT_FOUND
        sessions = await self._gate.ask_sessions(request, list[SessionInfo]) or []
        locks = self._lock_server.list_locks(LOCKS_MAX + 1)
        if locks is not None and len(locks) > LOCKS_MAX:
            return SessionListing(sessions, locks[:LOCKS_MAX], [f"only the first {LOCKS_MAX} locks are listed"])
        return SessionListing(sessions, locks)
