"""Finds the worker that has the lock table, and tells all workers when it has moved. Does I/O: it waits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

import msgspec

from nodedb_node.host.boot import BootParams
from nodedb_node.ids import NodeNumber
from nodedb_node.membership.cluster import node_of
from workers.engines.sql.locks.leases import LEASE_S, Leadership, LockCall, LockReply
from workers.engines.sql.locks.server import NOT_HERE, LockServer, Reclaim
from workers.engines.sql.schema.table import Table
from workers.engines.sql.wire import AnnounceLockTable, CallLockTable, ReclaimLocks
from workers.sidecar.link import Refused
from workers.sidecar.manager import OwningWorker, Sidecar
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

ROUTE_S = 0.01  # how often a worker looks whether its routes have the new leader
SILENT = "TRYAGAIN the node is silent: try again in a moment"
OTHER_NODES = "TRYAGAIN the nodes have different member lists: try again in a moment"


def may_locks_outlive_table(boot: BootParams) -> bool:
    """Whether sessions may still hold locks that an earlier lock table granted: those of other nodes, or those of
    other workers after this one's restart."""
    return bool(boot.others or (boot.ports.sql and boot.workers > 1 and boot.generation > 1))


def workers_by_node(boot: BootParams) -> dict[int, int]:
    if boot.cluster is None:
        return {boot.node_number: boot.workers}
    return {node.number: boot.cluster.workers_of(node) for node in boot.others} | {boot.node_number: boot.workers}


class LockPlacement:
    """One worker's way to the lock table. Methods raise ReplyError."""

    def __init__(
        self, host: OwningWorker, peers: ClusterClient, sidecar: Sidecar[Table], position: Callable[[], bytes]
    ) -> None:
        """position: changes with the worker's leadership of vShard 0, and is empty without a valid Raft lease."""
        self._host, self._peers, self._sidecar, self._position = host, peers, sidecar, position
        self._known: tuple[bytes, Leadership] | None = None
        self.terms: Callable[[], tuple[int, int] | None]  # the fields of Leadership, if the worker leads
        self.silent_lanes: Callable[[], Iterable[NodeNumber]]
        timeouts = host.engine.timeouts
        self.server = LockServer(
            self._leadership,
            self._reclaims,
            partial(peers.call, 0, 0),
            min(1.0, timeouts.optional_ms / 1000),
            min(LEASE_S, timeouts.command_ms / 1000) / 2,
        )

    @property
    def _place(self) -> tuple[int, int]:
        return self._host.boot.node_number, self._host.boot.worker

    def _leadership(self) -> Leadership | None:
        if not (position := self._position()):
            return None
        if self._known is None or self._known[0] != position:
            if (terms := self.terms()) is None:
                return None
            self._known = position, Leadership(*terms)
        return self._known[1]

    def call(self, call: LockCall) -> LockReply | Awaitable[LockReply | msgspec.Raw]:
        """Passes a call of an SQL process to the lock table."""
        route = self._host.page.routes()[0]
        if route.serving and (route.node, route.worker) == self._place:
            return self.server.begin_request(call)
        return self._forward(call)

    async def _forward(self, call: LockCall) -> msgspec.Raw:
        (share,) = self._peers.group_vshards_by_leader([0])
        return msgspec.Raw(await self._peers.ask(share.worker, CallLockTable(call, share)))

    def _reclaims(self, term: int) -> list[Reclaim]:
        if not may_locks_outlive_table(self._host.boot):
            return []
        nodes = workers_by_node(self._host.boot)
        shares = [Share(node, worker, b"") for node, workers in nodes.items() for worker in range(workers)]
        return [partial(self._announce, AnnounceLockTable(term, self._place, share), {*nodes}) for share in shares]

    async def _announce(self, request: AnnounceLockTable, asked_nodes: set[int]) -> None:
        if request.share.node in map(node_of, self.silent_lanes()):  # its lanes may count as connected for long
            raise Refused(SILENT)
        known = msgspec.msgpack.decode(await self._peers.ask(request.share.worker, request), type=set[int])
        if not known <= asked_nodes:
            raise Refused(OTHER_NODES)

    async def follow(self, request: AnnounceLockTable) -> list[int]:
        """Has this worker's SQL process reclaim its locks. Returns the numbers of the nodes."""
        try:
            link = self._sidecar.require_link()
        except Refused:  # without a process there are no sessions
            return [*workers_by_node(self._host.boot)]
        until_s = self._host.loop.time() + LEASE_S
        while not self._is_routed_to(request.leader):
            if self._host.loop.time() > until_s:
                raise Refused(NOT_HERE)
            await asyncio.sleep(ROUTE_S)
        await link.call(ReclaimLocks(request.term), None)
        return [*workers_by_node(self._host.boot)]

    def _is_routed_to(self, leader: tuple[int, int]) -> bool:
        with suppress(Refused):
            (share,) = self._peers.group_vshards_by_leader([0])
            return (share.node, share.worker) == leader
        return False
