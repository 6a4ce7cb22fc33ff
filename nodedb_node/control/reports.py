"""Fetches the other nodes' status reports, and manages the connections between control processes that carry them.

A node asks for reports when the planner or an operator needs them. The connection opens for that, and closes when
neither side has used it for a few seconds. A node that is alive but not directly reachable is asked through a third
node.

Invariant: a node that does not answer, or whose answer is old, has no report, and delays a caller only for a moment.
Does I/O: this process's connections, the clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

import msgspec

from nodedb_node.admin.facts import MemberLiveness
from nodedb_node.ids import CONTROL, NodeId
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.swim.messages import MemberState
from nodedb_node.rpc import reports
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.reports import NodeReport, RelayReportRequest
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.transport.hub import PeerTransport
from nodedb_node.transport.interface import Address, Answer, Full, Message, PeerDown, PeerUp, ReceivedMessage, Transport

CALL_MS = 2_000
REFRESH_S = 1.0  # longest wait for a node's answer
OPENING_S = 2.0  # longest wait for a connection to open and deliver the first answer
RELAY_S = 3.0  # longest wait for a status report relayed by a third node
LINGER_S = 6.0  # how long an unused connection stays open
INTRODUCE_S = 60.0  # how long a node keeps trying to connect to another after either one's address changed
RECENT_S = 5.0  # status queries accept reports of this age
AGAIN_S = 1.0  # shortest interval between requests that status queries trigger
FRESH_S = 15.0
NEVER = float("-inf")


@dataclass
class _Peer:
    node: NodeId
    address: Address
    up: bool = False
    dialled: bool = False  # the transport has been asked to keep the connection open
    opened_s: float = NEVER  # when a caller began to need the connection
    wanted_s: float = NEVER  # when a caller last needed the connection
    used_s: float = NEVER  # when the connection came up, or the peer last sent a request on it
    introduce_until_s: float = NEVER
    asked_s: float = NEVER
    heard_s: float = NEVER
    report: NodeReport | None = None
    body: bytes = b""  # payload for the next request
    relay_failures: int = 0  # failed indirect requests; after each, another node is asked to relay
    waiting: list[asyncio.Future[None]] = field(default_factory=list)  # callers waiting for the next answer


class PeerStatusCollector:
    """Fetches and caches the other nodes' status reports. Implements transport.nodelane.PeerEventHandler for a control
    process. `tick` is called every second."""

    def __init__(self, node_id: str, reached: Callable[[NodeId], None]) -> None:
        """reached: called with each node whose connection opens."""
        self._own, self._reached = node_id, reached
        self.opening: Callable[[NodeId], None] = lambda _: None  # called when a request must wait for a connection
        self.members: Callable[[], Mapping[str, MemberLiveness]] = (
            dict  # returns the failure detector's view of the members
        )
        self._relaying = set[asyncio.Task[None]]()
        self._peers: dict[NodeId, _Peer] = {}
        self._hub: PeerTransport | None = None

    def on_members_changed(self, cluster: Cluster) -> None:
        """Updates the peers and their addresses from the member list."""
        listed = {NodeId(node.node_id): Address(node.host, node.peers) for node in cluster.nodes}
        del listed[NodeId(self._own)]
        for gone in self._peers.keys() - listed.keys():
            del self._peers[gone]
            if self._hub is not None:
                self._hub.forget(gone)
        for node, address in listed.items():
            peer = self._peers.get(node)
            if peer is None:
                self._peers[node] = _Peer(node, address)
                if (
                    self._hub is not None and self._hub.link_of(node, CONTROL) is not None
                ):  # the node was already connected before it appeared in the member list
                    self.on_peer(PeerUp(node, CONTROL, 0))
            elif peer.address != address:
                peer.address = address
                self._connect_after_address_change(peer)
        self.tick()

    def opened(self, transport: Transport, defer: object) -> None:
        """Connects to every other node once, because this node may have a new address after its start."""
        assert isinstance(transport, PeerTransport)
        self._hub = transport
        for peer in self._peers.values():
            self._connect_after_address_change(peer)

    # ---- connections ----

    def tick(self) -> None:
        now = time.monotonic()
        for peer in self._peers.values():
            if now < max(peer.wanted_s + LINGER_S, peer.introduce_until_s):
                if not peer.dialled:
                    self._dial(peer)
            elif self._hub is not None and (now >= peer.used_s + LINGER_S if peer.up else peer.dialled):
                peer.dialled = False
                self._hub.release_peer(peer.node, CONTROL)

    def _connect_after_address_change(self, peer: _Peer) -> None:
        if not peer.up:
            peer.introduce_until_s = time.monotonic() + INTRODUCE_S
        self._dial(peer)

    def _dial(self, peer: _Peer) -> None:
        if self._hub is not None:
            peer.dialled = True
            self._hub.add_peer(peer.node, CONTROL, peer.address)

    def _keep_connected(self, peer: _Peer, now: float) -> None:
        if not peer.dialled:
            peer.opened_s = now
            self._dial(peer)
        if not peer.up and now >= peer.wanted_s + LINGER_S:
            self.opening(peer.node)
        peer.wanted_s = now

    def on_frame(self, arrival: ReceivedMessage) -> bool:
        """Rejects the frame: this class expects no unsolicited messages."""
        return False

    def on_peer(self, event: PeerUp | PeerDown) -> None:
        peer = self._peers.get(event.peer)
        if peer is None or event.lane != CONTROL:
            return
        peer.up, peer.report = isinstance(event, PeerUp), None
        if peer.up:
            peer.used_s, peer.introduce_until_s = time.monotonic(), NEVER
            if peer.used_s < peer.wanted_s + LINGER_S:  # a caller has recently needed a report
                self._send_report_request(peer)
            self._reached(peer.node)

    def note_request_from(self, node: NodeId) -> None:
        """Notes that the node has sent a request, which keeps its connection open."""
        if peer := self._peers.get(node):
            peer.used_s = time.monotonic()

    # ---- reports ----

    async def refresh(
        self, nodes: Collection[str] | None = None, body: bytes = b"", absent: Collection[str] = ()
    ) -> None:
        """Requests status reports from these nodes, or from all, and waits briefly for the replies. body: the payload
        of the requests. absent: nodes whose connections are not worth waiting for."""
        peers = [peer for peer in self._peers.values() if nodes is None or peer.node in nodes]
        for peer in peers:
            peer.body = body or peer.body
        await self._request_reports(peers, absent)

    async def call_all(self, request: Message) -> dict[str, bytes]:
        """Sends a request to every other node. Returns the replies of those that answer in time, by node id."""
        await self._request_directly(list(self._peers.values()), ())  # opens the connections

        async def call(node: NodeId) -> Answer | AnyStatus | Full:
            assert self._hub is not None, "a lane is up"
            ended: asyncio.Future[Answer | AnyStatus] = asyncio.get_running_loop().create_future()
            taken = self._hub.call(node, CONTROL, Kind.QUERY, request, CALL_MS, ended.set_result)
            return taken if isinstance(taken, Full) else await asyncio.shield(ended)

        nodes = [node for node, peer in self._peers.items() if peer.up]
        ends = await asyncio.gather(*map(call, nodes))
        return {node: end.body for node, end in zip(nodes, ends, strict=True) if isinstance(end, Answer)}

    async def refresh_stale(self, absent: Collection[str]) -> None:
        """Refreshes the status reports cheaply, for frequent callers: waits only for nodes without a recent report."""
        now, lacking = time.monotonic(), []
        for peer in self._peers.values():
            if peer.report is None or now >= peer.heard_s + RECENT_S:
                lacking.append(peer)
            elif now >= peer.asked_s + AGAIN_S:
                self._keep_connected(peer, now)
                self._send_report_request(peer)
        await self._request_reports(lacking, absent)

    async def _request_reports(self, peers: list[_Peer], absent: Collection[str]) -> None:
        members = self.members()
        alive = [
            peer for node, peer in self._peers.items() if node in members and members[node].state is MemberState.ALIVE
        ]
        relays = [peer for peer in alive if not members[peer.node].indirect]
        far = {peer.node for peer in alive if members[peer.node].indirect} if relays else set()
        await asyncio.gather(
            self._request_directly([peer for peer in peers if peer.node not in far], absent),
            *(self._request_through_relay(peer, relays) for peer in peers if peer.node in far),
        )

    async def _request_through_relay(self, peer: _Peer, relays: list[_Peer]) -> None:
        relay, asked_s = relays[peer.relay_failures % len(relays)], time.monotonic()
        self._keep_connected(relay, asked_s)
        if not relay.up:
            await self._request_directly([relay], ())
        if relay.up:
            request, peer.body = (
                Message(Type.RELAYED_REPORT, reports.encode(RelayReportRequest(peer.node, peer.body))),
                b"",
            )
            done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._call(relay, request, int(RELAY_S * 1000), peer, [done])
            await asyncio.wait([done], timeout=RELAY_S)
        peer.relay_failures += peer.heard_s < asked_s

    def relay_report_request(self, request: ReceivedMessage, answer: Callable[[bytes], None]) -> None:
        """Fetches a node's status report for a requester that cannot reach it. The request is never relayed twice."""
        self.note_request_from(request.peer)
        wanted = reports.decode_relay(request.body)

        async def fetch() -> None:
            since_s = time.monotonic()
            if peer := self._peers.get(NodeId(wanted.node)):
                peer.body = wanted.body or peer.body
                await self._request_directly([peer], ())
            report = self.recent_reports(since_s).get(wanted.node)
            answer(reports.encode(report) if report else b"")

        task = asyncio.get_running_loop().create_task(fetch())
        self._relaying.add(task)
        task.add_done_callback(self._relaying.discard)

    async def _request_directly(self, peers: list[_Peer], absent: Collection[str]) -> None:
        loop, now = asyncio.get_running_loop(), time.monotonic()
        answers, wait_s = [], 0.0
        for peer in peers:
            self._keep_connected(peer, now)
            left_s = REFRESH_S if peer.up else 0.0 if peer.node in absent else peer.opened_s + OPENING_S - now
            if left_s > 0:
                answers.append(loop.create_future())
                peer.waiting.append(answers[-1])
                wait_s = max(wait_s, left_s)
            if peer.up:
                self._send_report_request(peer)
        if answers:
            await asyncio.wait(answers, timeout=wait_s)
        for peer in peers:
            peer.waiting = [one for one in peer.waiting if one not in answers]

    def _send_report_request(self, peer: _Peer) -> None:
        waiting, request = peer.waiting, Message(Type.NODE_REPORT, peer.body)
        peer.waiting, peer.body, peer.asked_s = [], b"", time.monotonic()
        self._call(peer, request, CALL_MS, peer, waiting)

    def _call(
        self, to: _Peer, request: Message, deadline_ms: int, author: _Peer, waiting: list[asyncio.Future[None]]
    ) -> None:
        assert self._hub is not None, "a lane has been up"

        def on_call_finished(end: Answer | AnyStatus | Full) -> None:
            if isinstance(end, Answer) and end.body:
                _cache_report(author, end.body)
            for one in waiting:
                one.set_result(None)

        if isinstance(
            taken := self._hub.call(to.node, CONTROL, Kind.QUERY, request, deadline_ms, on_call_finished), Full
        ):
            on_call_finished(taken)

    def recent_reports(self, since_s: float = NEVER) -> Mapping[str, NodeReport]:
        """Returns the recent reports by node id, omitting those received before `since_s` on the monotonic clock."""
        since_s = max(since_s, time.monotonic() - FRESH_S)
        return {peer.node: peer.report for peer in self._peers.values() if peer.report and peer.heard_s >= since_s}


def _cache_report(peer: _Peer, body: bytes) -> None:
    try:
        peer.report = reports.decode(body)
    except msgspec.DecodeError:
        peer.report = None  # the peer's version uses a report format that is unknown here
    else:
        peer.heard_s = time.monotonic()
