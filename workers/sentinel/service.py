"""Runs the Sentinel port in worker 0: watches the node, asks its peers, and moves clients. Does I/O.

Most clients ask a Sentinel only when they connect, and stay on a connection that gives errors. So a node that can no
longer serve first stops naming itself, and then closes the connections of its shared port.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.host import descriptors
from nodedb_node.host.boot import BootParams
from nodedb_node.host.ports import enable_tcp_keepalive, open_listening_socket
from nodedb_node.ids import CONTROL
from nodedb_node.membership.cluster import DesiredNodeState, Node
from nodedb_node.native import shm
from nodedb_node.native.shm import SharedMemory
from nodedb_node.rpc.messages import Type
from workers import resp
from workers.acl.access import AccessControl
from workers.frontend.requests import Dismiss
from workers.frontend.sessions import CommandDispatcher
from workers.runtime.cluster_link import ClusterLink
from workers.runtime.control_mail import ControlMessageHandler
from workers.sentinel import discovery
from workers.sentinel.discovery import Announcer, NodeCondition, Offer, TopologyView
from workers.sentinel.server import Server
from workers.tasks import Tasks

LOOK_S = 0.1
TIDY_S = 1.0
POLL_S = 1.0
POLLS_PER_SECOND = 16  # a larger cluster is polled less often
POLL_MS = 2000
WORKER_DOWN_US = 5_000_000  # a worker counts as down after this long, which exceeds a normal restart
# Connections that are opened a moment after the change are closed too: the address may have been handed out before it.
# A peer may even name this node until its next poll, unless it has become a mirror as well.
LATE_US, MIRROR_LATE_US = 1_500_000, 250_000
DISMISS_PAUSES_S = (0, 0.1, 0.2, 0.4, 0.8, 2.5)  # only the last round closes connections with a pending reply
USELESS_S = 2.0
HEARING_US = 3_000_000  # how long a node that begins to serve waits for its peers' replies


@dataclass(kw_only=True)
class Sentinel:
    """The node's Sentinel service, which runs from its creation until the worker exits."""

    boot: Callable[[], BootParams]  # returns the settings with the current member list
    client_files: int  # the descriptors that the worker reserves for its other clients
    access: AccessControl
    shm: SharedMemory
    link: ClusterLink
    control: ControlMessageHandler
    sessions: CommandDispatcher

    def __post_init__(self) -> None:
        boot = self.boot()
        self._view = TopologyView(NodeCondition.STARTING, discovery.local_master_offer(boot, NodeCondition.STARTING))
        self._announcer = Announcer()
        self._peers: dict[int, Offer] = {}  # the peers' replies to the last poll, by node number
        self._polled: set[int] = set()
        self._stopping = False
        self._able_us = 0  # since when this node could serve; 0 = it cannot
        self._since_ms = 0  # when this node last began to serve
        self._workers_seen_us = 0  # when all workers were last seen ready
        self._tasks = Tasks()
        self._dismissing: asyncio.Task[None] | None = None
        clients = boot.config.clients
        spare_files = descriptors.open_files_limit() - self.client_files
        self._server = Server(
            clients, descriptors.max_clients(clients.connections_max, spare_files), self.access, self.refresh_view
        )
        self.access.on_deleted.append(self._server.close_user_connections)
        if not discovery.has_one_master(clients.sentinel_master, boot.cluster):
            self._listen()
        assert self.link.lane is not None, "it is made before the worker listens"
        self.link.lane.answers[Type.SENTINEL] = lambda _: msgspec.msgpack.encode(self._view.own)
        for work in (self._watch_node_state(), self._poll_peers(), self._close_stale_connections()):
            self._tasks.start(work)

    def withdraw_for_shutdown(self) -> None:
        """Stops sending clients to this node, because it is shutting down."""
        self._stopping = True
        self.refresh_view()

    def refresh_view(self) -> TopologyView:
        """Recomputes which node is the master, announces a change, and disconnects clients if this node cannot
        serve."""
        boot, before, condition = self.boot(), self._view.condition, self._node_condition()
        peers = [self._peers[node.number] for node in boot.others if node.number in self._peers]
        one_master = discovery.has_one_master(boot.config.clients.sentinel_master, boot.cluster)
        self._able_us = (self._able_us or now_us()) if condition is NodeCondition.SERVING else 0
        if condition is NodeCondition.SERVING and before is not NodeCondition.SERVING:
            self._since_ms = wall_ms()
            if one_master and len(peers) < len(boot.others) and now_us() < self._able_us + HEARING_US:
                condition = NodeCondition.STARTING  # otherwise it would name itself before it learns of the master
        self._view = TopologyView(
            condition,
            discovery.local_master_offer(boot, condition, self._since_ms),
            peers,
            one_master,
            discovery.zone_ranks(boot.cluster),
        )
        for switch in self._announcer.master_changes(self._view, self.control.source):
            self._server.announce_master_switch(switch)
        if condition is not before:
            log.info("the Sentinel port has a new answer", this_node=condition.value)
            if self._dismissing is not None and condition is NodeCondition.SERVING:
                self._dismissing.cancel()
            if discovery.must_disconnect_clients(before, condition):
                self._dismissing = self._tasks.start(self._disconnect_clients(condition))
        return self._view

    def _node_condition(self) -> NodeCondition:
        boot, now = self.boot(), now_us()
        if all(self.shm.info(number + 1).state == shm.READY for number in range(boot.workers)):
            self._workers_seen_us = now
        if self.control.source is not None:
            return NodeCondition.MIRROR
        if not self.control.knows_source:
            return NodeCondition.STARTING
        if self._stopping or self.shm.metrics(CONTROL).node_is_stopping:
            return NodeCondition.STOPPING
        if self.link.is_cut_off:
            return NodeCondition.CUT_OFF
        if not self._workers_seen_us or now - self._workers_seen_us > WORKER_DOWN_US:
            return NodeCondition.WORKER_DOWN
        if self.link.is_slow:
            return NodeCondition.SLOW
        nodes = boot.cluster.nodes if boot.cluster is not None else ()
        stays = not nodes or any(
            node.node_id == boot.node_id and node.intent is DesiredNodeState.MEMBER for node in nodes
        )
        return NodeCondition.SERVING if stays else NodeCondition.DRAINING

    async def _watch_node_state(self) -> None:
        while True:
            if not self.refresh_view().should_listen:
                self._server.stop_listening()
                self._server.close_connections_older_than(0)
            elif self._server.listening is None:
                with suppress(OSError):  # the descriptors have run out; the next iteration retries
                    self._listen()
            await asyncio.sleep(LOOK_S)

    def _listen(self) -> None:
        boot = self.boot()
        listening = open_listening_socket(boot.ports.clients_host, boot.ports.sentinel)
        enable_tcp_keepalive(listening, boot.config.clients.keepalive_s)
        self._server.listen(listening)

    async def _close_stale_connections(self) -> None:
        """Periodically closes unauthorized connections. While no master is known it closes old ones too, so that a
        client behind a load balancer tries another Sentinel."""
        while True:
            await asyncio.sleep(TIDY_S)
            self._server.close_unauthorized()
            if self._view.master is None and self._view.condition is not NodeCondition.MIRROR:
                self._server.close_connections_older_than(USELESS_S)

    async def _poll_peers(self) -> None:
        while not self._stopping:
            others = self.boot().others
            for node in others:
                if node.number not in self._polled:
                    self._polled.add(node.number)
                    self._tasks.start(self._poll_peer(node))
            await asyncio.sleep(max(POLL_S, len(others) / POLLS_PER_SECOND))

    async def _poll_peer(self, node: Node) -> None:
        """Fetches a peer's addresses and state. Nodes without a Sentinel port do not reply."""
        members = self.link.members
        assert members is not None, "a worker that listens has joined its cluster's members"
        try:
            offer = msgspec.msgpack.decode(await members.ask(node.number, 0, Type.SENTINEL, b"", POLL_MS), type=Offer)
            self._peers[node.number] = replace(offer, host=offer.host or node.host)
        except resp.ReplyError, msgspec.DecodeError:
            self._peers.pop(node.number, None)
        finally:
            self._polled.discard(node.number)

    async def _disconnect_clients(self, condition: NodeCondition) -> None:
        """Closes the clients' connections. Each gets time for its replies, so that it need not repeat a write."""
        before_us = now_us() + (MIRROR_LATE_US if condition is NodeCondition.MIRROR else LATE_US)
        for number, pause_s in enumerate(DISMISS_PAUSES_S, 1):
            await asyncio.sleep(pause_s)
            request = Dismiss(before_us, busy_too=number == len(DISMISS_PAUSES_S))
            await asyncio.gather(
                *(self._disconnect_worker_clients(worker, request) for worker in range(self.boot().workers))
            )

    async def _disconnect_worker_clients(self, worker: int, request: Dismiss) -> None:
        with suppress(resp.ReplyError):  # a worker that is down has no clients
            (closed,) = await self.sessions.ask([worker], request, int)
            if closed:
                log.info("closed client connections, so that they ask a Sentinel again", worker=worker, count=closed)
