"""The current addresses of a cluster's nodes, as far as they have been able to tell each other. Pure.

The member list has addresses too, but changing it takes a majority, and nodes that all have new addresses must find
each other first. So a node's own announcement takes precedence, and the list follows.

Invariant: an address is only a hint. The node that replies there is identified by its certificate alone, so a wrong
address costs one failed connection. A node's newest announcement wins.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from msgspec.structs import replace

from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.rpc.addresses import NodeAddresses
from nodedb_node.transport.interface import Address

SOON_S, LATER_S = 1.0, 5.0  # the pause between a search's dials, at first and later
SOON_TRIES = 120
EVER_MAX = 256  # twice the nodes of the largest cluster


def announced_addresses(node: Node, starts: int) -> NodeAddresses:
    """Returns the node's addresses in the form in which it announces them."""
    return NodeAddresses(
        node_id=node.node_id,
        starts=starts,
        host=node.host,
        clients=node.clients,
        workers=node.workers,
        peers=node.peers,
        peer_workers=node.peer_workers,
        tls_workers=node.tls_workers,
    )


def node_with_addresses(node: Node, place: NodeAddresses) -> Node:
    """Returns the node with its addresses replaced by these."""
    return replace(
        node,
        host=place.host or node.host,
        clients=place.clients,
        workers=place.workers,
        peers=place.peers,
        peer_workers=place.peer_workers,
        tls_workers=place.tls_workers,
    )


class AddressBook:
    """One node's knowledge of all nodes' current addresses."""

    def __init__(self, own: NodeAddresses) -> None:
        self.own = own
        self.ever: dict[Address, None] = {}  # every control address seen, oldest first
        self._heard: dict[str, NodeAddresses] = {}

    @property
    def all(self) -> tuple[NodeAddresses, ...]:
        """The addresses that this node passes on to others."""
        return self.own, *self._heard.values()

    def learn(self, places: Iterable[NodeAddresses], said_by: str) -> bool:
        """Merges announced addresses, and returns true if any changed. `said_by` is the node that sent them, or empty.
        A node's own announcement always counts. A second-hand one counts only for a newer start, because two nodes that
        see a third on different networks would never agree."""
        before = dict(self._heard)
        for place in places:
            known = self._heard.get(place.node_id)
            own_word = said_by == place.node_id and place.host != ""
            newer = known is None or place.starts > known.starts
            if (own_word or newer) and place.node_id != self.own.node_id:
                self._heard[place.node_id] = place
        return self._heard != before

    def drop_superseded(self, before: Cluster, now: Cluster) -> None:
        """Discards the announcements of nodes whose addresses have changed in the member list."""
        known = {node.node_id: announced_addresses(node, 0) for node in before.nodes}
        stays = {node.node_id for node in now.nodes if known.get(node.node_id) == announced_addresses(node, 0)}
        self._heard = {node_id: place for node_id, place in self._heard.items() if node_id in stays}

    def with_known_addresses(self, cluster: Cluster) -> Cluster:
        """Returns the member list with each node's latest known addresses."""
        places = {place.node_id: place for place in self.all}
        nodes = tuple(
            node_with_addresses(node, places[node.node_id]) if node.node_id in places else node
            for node in cluster.nodes
        )
        for node in (*cluster.nodes, *nodes):
            if node.host:
                self.ever.setdefault(Address(node.host, node.peers))
        while len(self.ever) > EVER_MAX:
            del self.ever[next(iter(self.ever))]
        return cluster if nodes == cluster.nodes else replace(cluster, nodes=nodes)


def choose_own_host(known: str, seen_as: Collection[str]) -> str:
    """Chooses the host of a node that is bound to all addresses. It keeps the `known` one while any peer sees it there,
    and otherwise takes the one that most peers see."""
    if not seen_as or known in seen_as:
        return known
    counts = Counter(seen_as)
    return max(sorted(counts), key=counts.__getitem__)


class NodeSearch:
    """Paces the search for missing nodes, which tries the candidate addresses one at a time."""

    def __init__(self) -> None:
        self._tries = 0
        self._due_s = 0.0

    def next(self, now_s: float, places: Sequence[Address]) -> Address | None:
        """Returns the address to dial now, or None if none is due."""
        if now_s < self._due_s:
            return None
        self._tries += 1
        self._due_s = now_s + (SOON_S if self._tries < SOON_TRIES else LATER_S)
        return places[self._tries % len(places)] if places else None

    def reset(self) -> None:
        """Resets the search, because no node is missing."""
        self._tries, self._due_s = 0, 0.0
