"""Asks every worker of a cluster for the hashes of its replicas, as a tool with a node's credentials. Does I/O.

Invariant: the tool displaces no session of a running process, changes nothing, and waits no longer than its timeout.
"""

from __future__ import annotations

import asyncio
import secrets
import time

import msgspec

from nodedb_node.ids import CONTROL, ClusterId, NodeId, Process
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.rpc import hashes
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.hashes import Hashes, ReplicaComparison
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.orders import AuditReply
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.transport.interface import Address, Answer, Full, Message, PeerDown, PeerUp, ReceivedMessage
from nodedb_node.transport.quic import Credentials, open_cli_endpoint

CALL_MS = 1_000
AGAIN_S = 0.1  # retry delay when replicas have no log index in common


class ReplicaComparer:
    """Fetches and compares the hashes of a cluster's replicas. It implements interface.TransportHandlers."""

    def __init__(self, cluster: Cluster, us: NodeId, credentials: Credentials) -> None:
        """`us` is the node that the credentials belong to."""
        self._cluster = cluster
        self._up: set[tuple[NodeId, Process]] = set()
        self._endpoint = open_cli_endpoint(credentials, ClusterId(cluster.cluster_id), us, cluster.nodes[0].host, self)
        self._hub = self._endpoint.hub
        self.silent: dict[int, str] = {}  # nodes that did not answer the last time, and why

    def on_frame(self, arrival: ReceivedMessage) -> None:
        """Ignores the frame: a tool expects no unsolicited messages."""

    def on_peer(self, event: PeerUp | PeerDown) -> None:
        key = event.peer, event.lane
        if isinstance(event, PeerUp):
            self._up.add(key)
        else:
            self._up.discard(key)

    def close(self) -> None:
        self._endpoint.close()

    async def compare(self, within_s: float) -> dict[int, ReplicaComparison]:
        """Returns a verdict for each group, omitting those whose replicas reached no common index in time."""
        found: dict[int, ReplicaComparison] = {}
        end = time.monotonic() + within_s
        for node, lane, address in self._worker_addresses():
            self._hub.add_peer(NodeId(node.node_id), lane, address)
        while len(found) < self._cluster.count and time.monotonic() < end:
            told = dict(zip(self._cluster.nodes, await self._fetch_all_hashes(), strict=True))
            self.silent = {node.number: why for node, why in told.items() if isinstance(why, str)}
            if not self.silent:
                rows = {node.number: row for node, row in told.items() if not isinstance(row, str)}
                left = [group for group in range(self._cluster.count) if group not in found]
                found |= hashes.compare(rows, left)
            await asyncio.sleep(AGAIN_S)
        return found

    async def check_stored_rows(self, silent_s: float) -> dict[int, AuditReply]:
        """Has each node that answered `compare` read its stored rows."""
        nodes, token = [node for node in self._cluster.nodes if node.number not in self.silent], secrets.token_hex(8)
        found = await asyncio.gather(*(self._check_rows_on_node(node, token, silent_s) for node in nodes))
        return {node.number: one for node, one in zip(nodes, found, strict=True)}

    async def _check_rows_on_node(self, node: Node, token: str, silent_s: float) -> AuditReply:
        self._hub.add_peer(NodeId(node.node_id), CONTROL, Address(node.host, node.peers))
        heard_s = time.monotonic()
        while True:
            answer = await self._send_request_to_process(node, CONTROL, Message(Type.AUDIT, token.encode()))
            if isinstance(answer, Answer):
                heard_s, found = time.monotonic(), msgspec.msgpack.decode(answer.body, type=AuditReply)
                if found.done:
                    return found
            elif time.monotonic() > heard_s + silent_s:
                return AuditReply(done=True, problem=f"its control process does not answer: {answer or 'no session'}")
            await asyncio.sleep(AGAIN_S)

    async def _send_request_to_process(
        self, node: Node, process: Process, message: Message
    ) -> Answer | AnyStatus | Full | str:
        """Sends a request to a node's process. Without a session, returns why the last attempt to open one failed."""
        lane = NodeId(node.node_id), process
        if lane not in self._up:
            return next((row.last_failure for row in self._hub.lanes() if (row.peer, row.lane) == lane), "")
        done: asyncio.Future[Answer | AnyStatus] = asyncio.get_running_loop().create_future()
        taken = self._hub.call(*lane, Kind.QUERY, message, CALL_MS, done.set_result)
        return taken if isinstance(taken, Full) else await done

    def _worker_addresses(self) -> list[tuple[Node, Process, Address]]:
        return [
            (node, Process(worker + 1), Address(node.host, node.peer_workers + worker))
            for node in self._cluster.nodes
            for worker in range(self._cluster.workers_of(node))
        ]

    async def _fetch_all_hashes(self) -> list[Hashes | str]:
        """Returns each node's group hashes, or an error text for that node."""
        return list(await asyncio.gather(*(self._fetch_node_hashes(node) for node in self._cluster.nodes)))

    async def _fetch_node_hashes(self, node: Node) -> Hashes | str:
        found: Hashes = {}
        for worker in range(self._cluster.workers_of(node)):
            end = await self._send_request_to_process(node, Process(worker + 1), Message(Type.STATE_HASHES, b""))
            if not isinstance(end, Answer):
                return str(end)
            try:
                found |= hashes.decode(end.body)
            except msgspec.DecodeError as error:
                return f"its answer is not readable: {error}"
        return found
