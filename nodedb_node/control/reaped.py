"""Tells other nodes that a worker has exited, so that they replace it without waiting for its leases. Does I/O.

Invariant: only a process that the supervisor has reaped is reported. Control connects to that worker's peers directly,
and only until they have answered. A lost notice costs an ordinary election timeout.
"""

from __future__ import annotations

import asyncio
from collections import Counter

import msgspec
from msgspec.structs import replace

from nodedb_node.host.boot import BootParams
from nodedb_node.ids import NodeId, Process
from nodedb_node.membership.cluster import Cluster
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import ReapedWorker, Type
from nodedb_node.transport.interface import Address, Full, Message, Transport

CALL_MS = 3_000


class ReapedWorkerReporter:
    def __init__(self, boot: BootParams, loop: asyncio.AbstractEventLoop) -> None:
        self._boot, self._loop = boot, loop
        self._unanswered = Counter[tuple[NodeId, Process]]()

    def report(self, transport: Transport, cluster: Cluster, process: Process, generation: int) -> None:
        """Sends the notice to all workers of other nodes that share vShards with the reaped one."""
        reaped = replace(self._boot, role="worker", process=process, generation=generation)
        notice = Message(Type.REAPED, msgspec.msgpack.encode(ReapedWorker(process, reaped.life, reaped.nonce)))
        for node in cluster.nodes:
            for worker in cluster.workers_sharing(node, reaped.vshards) if node.node_id != reaped.node_id else ():
                lane = NodeId(node.node_id), Process(worker + 1)
                self._send(transport, lane, Address(node.host, node.peer_workers + worker), notice)

    def _send(self, transport: Transport, lane: tuple[NodeId, Process], address: Address, notice: Message) -> None:
        def release() -> None:
            self._unanswered[lane] -= 1
            if not self._unanswered[lane]:
                del self._unanswered[lane]
                transport.release_peer(*lane)

        def on_call_finished(_: object) -> None:
            self._loop.call_soon(release)

        self._unanswered[lane] += 1
        transport.add_peer(*lane, address)
        if isinstance(transport.call(*lane, Kind.CONTROL, notice, CALL_MS, on_call_finished, again=True), Full):
            release()
