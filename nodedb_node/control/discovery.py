"""Discovers nodes that are no longer at the addresses in the member list. Does I/O: connections to other nodes, the
clock and the local network.

Every node tells the nodes that it can reach its own address and those it has heard of. A node that cannot reach a peer
tries every address that any node ever had and those that operators gave, and announces itself on the local network.
Connections use the discovered addresses; the member list is updated once a majority can write.

Invariant: a peer is trusted only by its certificate. Addresses are tried one at a time, a second apart, which bounds
the cost of nodes that are permanently down.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.config import host_and_port
from nodedb_node.control.beacon import MulticastBeacon
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL, NodeId
from nodedb_node.membership.cluster import Cluster
from nodedb_node.rpc import addresses
from nodedb_node.rpc.addresses import AddressExchange, NodeAddresses
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.transport.addresses import AddressBook, NodeSearch, choose_own_host
from nodedb_node.transport.interface import Address, Answer, Message, ReceivedMessage
from nodedb_node.transport.nodelane import ProcessTransport

CALL_MS = 2_000
ANYWHERE = ("0.0.0.0", "::")


class NodeDiscovery:
    """One control process's search for the other nodes. `tick` is called every second, and `exchange_addresses`
    for each node whose connection opens."""

    def __init__(
        self, boot: BootParams, known: AddressBook, lane: ProcessTransport, changed: Callable[[], None]
    ) -> None:
        """changed: called when new node addresses have been learned."""
        self._boot, self._known, self._lane, self._changed = boot, known, lane, changed
        self.replies_elsewhere: Callable[[str, str], bool] = lambda node_id, host: False  # see Liveness
        self._search = NodeSearch()
        self._seeds = [Address(*host_and_port(seed)) for seed in boot.config.peers.seeds]
        self._seen_as: dict[str, str] = {}  # by node id, the address at which that node sees this one
        self._others: Sequence[NodeId] = ()
        self._cluster: Cluster | None = None
        self._told_removed = False
        self._beacon: MulticastBeacon | None = None
        self._deaf = (
            boot.ports.peers_host in ANYWHERE or ":" in boot.ports.peers_host or not boot.config.peers.multicast
        )
        lane.answers[Type.PLACES] = self._answer_address_request

    def on_members_changed(self, cluster: Cluster) -> None:
        """Updates the list of other nodes from the member list."""
        self._cluster = cluster
        self._others = [NodeId(node.node_id) for node in cluster.nodes if node.node_id != self._boot.node_id]

    @property
    def was_removed(self) -> bool:
        """Whether a member has said that this node was removed: by refusing its certificate or, where peers are not
        checked, in its reply to an exchange of addresses."""
        endpoint = self._lane.endpoint
        return self._told_removed or (endpoint is not None and endpoint.hub.sessions.was_removed)

    def host(self, known: str) -> str:
        """Returns this node's external host, for a node that listens on all addresses: `known` (the previous host) if
        some peer still sees the node there or none has reported, otherwise the host that most peers see."""
        return choose_own_host(known, [seen for node, seen in self._seen_as.items() if node in self._others])

    # ---- exchanging addresses with reachable nodes ----

    def exchange_addresses(self, node: NodeId) -> None:
        """Sends the known addresses to the node and asks for the ones it knows."""
        endpoint = self._lane.endpoint
        if endpoint is not None:
            number = self._cluster.node_number_for_id(self._boot.node_id) if self._cluster else 0
            question = Message(Type.PLACES, addresses.encode(AddressExchange(places=self._known.all, number=number)))
            endpoint.hub.call(node, CONTROL, Kind.QUERY, question, CALL_MS, partial(self._on_address_reply, node))

    def _on_address_reply(self, node: NodeId, end: Answer | AnyStatus) -> None:
        if not isinstance(end, Answer):
            return  # the node did not reply; its version may lack discovery
        word = self._merge_addresses(node, end.body)
        self._told_removed |= word.removed
        if word.seen_as:
            self._seen_as[node] = word.seen_as

    def _answer_address_request(self, arrival: ReceivedMessage) -> bytes:
        question = self._merge_addresses(arrival.peer, arrival.body)
        removed = self._cluster is not None and self._cluster.has_removed(question.number)
        return addresses.encode(
            AddressExchange(places=self._known.all, seen_as=self._observed_host(arrival.peer), removed=removed)
        )

    def _merge_addresses(self, node: NodeId, body: bytes) -> AddressExchange:
        try:
            word = addresses.decode(body)
        except msgspec.DecodeError:
            return AddressExchange()
        seen = self._observed_host(node)
        found = [replace(one, host=seen) if one.node_id == node and not one.host else one for one in word.places]
        self._learn_addresses(found, node)
        return word

    def _observed_host(self, node: NodeId) -> str:
        endpoint = self._lane.endpoint
        conn = None if endpoint is None else endpoint.connection(node, CONTROL)
        return "" if endpoint is None or conn is None else endpoint.path(conn).address[0]

    def _learn_addresses(self, found: Sequence[NodeAddresses], said_by: str) -> None:
        if self._known.learn(found, said_by):
            self._changed()

    # ---- searching for missing nodes ----

    def tick(self, replying: Mapping[str, Address]) -> None:
        """Tries the next candidate address if a node is missing. replying: the addresses of the nodes that answer
        SWIM's probes, by node id."""
        endpoint = self._lane.endpoint
        if endpoint is None or not self._others or endpoint.hub.sessions.draining:
            return
        if self._beacon is None and not self._deaf:
            self._open_multicast()
        if all(node in replying or endpoint.hub.link_of(node, CONTROL) is not None for node in self._others):
            self._search.reset()
            return
        reached = [endpoint.connection(node, CONTROL) for node in self._others]
        ours = Address(self._boot.ports.peers_host, self._boot.ports.peers[0])
        known = {Address(*endpoint.path(conn).address) for conn in reached if conn is not None}
        known |= {ours, *replying.values()}
        place = self._search.next(time.monotonic(), [one for one in self._candidate_addresses() if one not in known])
        if place is not None:
            endpoint.hub.dialler.dial_unknown_node(CONTROL, place)
            if self._beacon is not None:
                self._beacon.announce_address(self._known.own)

    def _candidate_addresses(self) -> list[Address]:
        return list(dict.fromkeys([*self._known.ever, *self._seeds]))

    def _on_announcement(self, place: NodeAddresses) -> None:
        """Learns an address from a multicast announcement, unless its node still replies at another address. The
        announcement may then come from a copy, and a real one is repeated."""
        if not self.replies_elsewhere(place.node_id, place.host):
            self._learn_addresses([place], "")

    def _open_multicast(self) -> None:
        """Opens the multicast socket for address announcements. Tried only once, as a failure would repeat."""
        self._deaf = True
        group, credentials = host_and_port(self._boot.config.peers.multicast), self._lane.credentials
        assert credentials is not None, "the lane is open"
        try:
            own = self._boot.ports.peers_host
            self._beacon = MulticastBeacon(group, own, self._boot.cluster_id, credentials, self._on_announcement)
        except OSError as error:
            log.info("multicast discovery is unavailable", why=error)
