"""The other nodes' reports about themselves: their control processes are asked every few seconds.

Invariant: whoever does not answer, or whose answer is old, is not spoken of; nothing waits for it. World file: the lane
of this process, the clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Mapping

import msgspec

from nodedb_node.ids import CONTROL, NodeId
from nodedb_node.membership.cluster import Cluster
from nodedb_node.rpc import reports
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.reports import Report
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.transport.interface import Address, Answer, Arrival, Full, Message, PeerDown, PeerUp, Transport

CALL_MS = 2_000
REFRESH_S = 1.0  # a node that hangs delays nobody for longer
FRESH_S = 15.0  # three questions


class Reports:
    """transport.nodelane.Members of a control process; `ask` is called every few seconds."""

    def __init__(self, node_id: str, reached: Callable[[NodeId], None]) -> None:
        """reached: called with each node that is asked."""
        self._own, self._reached = node_id, reached
        self._places: dict[NodeId, Address] = {}
        self._up = set[NodeId]()
        self._heard: dict[NodeId, tuple[float, Report]] = {}
        self._transport: Transport | None = None

    def follow(self, cluster: Cluster) -> None:
        """These are the nodes from now on."""
        before = self._places
        self._places = {
            NodeId(node.node_id): Address(node.host, node.peers) for node in cluster.nodes if node.node_id != self._own
        }
        for gone in before.keys() - self._places.keys():
            self._heard.pop(gone, None)
            if self._transport is not None:
                self._transport.forget(gone)
        self._meet()

    def opened(self, transport: Transport, defer: object) -> None:
        self._transport = transport
        self._meet()

    def _meet(self) -> None:
        if self._transport is not None:
            for node, address in self._places.items():
                self._transport.meet(node, CONTROL, address)

    def on_frame(self, arrival: Arrival) -> bool:
        """Nothing comes unasked."""
        return False

    def on_peer(self, event: PeerUp | PeerDown) -> None:
        if event.lane != CONTROL:
            return
        if isinstance(event, PeerUp):
            self._up.add(event.peer)
            self._ask(event.peer)
        else:
            self._up.discard(event.peer)

    def ask(self) -> None:
        """Everybody who can be reached."""
        for node in self._up & self._places.keys():
            self._ask(node)

    def _ask(self, node: NodeId) -> None:
        if self._transport is not None:
            self._call(self._transport, node)
            self._reached(node)

    async def refresh(self, nodes: Collection[str] | None = None) -> None:
        """Asks these nodes now, or all of them, and waits a moment for their answers."""
        asked = [node for node in self._up & self._places.keys() if nodes is None or node in nodes]
        if asked and self._transport is not None:
            await asyncio.wait([self._call(self._transport, node) for node in asked], timeout=REFRESH_S)

    def _call(self, transport: Transport, node: NodeId) -> asyncio.Future[None]:
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def ended(end: Answer | AnyStatus) -> None:
            self._answered(node, end)
            done.set_result(None)

        if isinstance(transport.call(node, CONTROL, Kind.QUERY, Message(Type.NODE_REPORT, b""), CALL_MS, ended), Full):
            done.set_result(None)
        return done

    def _answered(self, node: NodeId, end: Answer | AnyStatus) -> None:
        if isinstance(end, Answer) and node in self._places:
            try:
                self._heard[node] = time.monotonic(), reports.decode(end.body)
            except msgspec.DecodeError:
                self._heard.pop(node, None)  # of a version that we do not understand

    def fresh(self) -> Mapping[str, Report]:
        """By node id, of those that answered lately."""
        since = time.monotonic() - FRESH_S
        return {node: report for node, (at, report) in self._heard.items() if at > since and node in self._up}
