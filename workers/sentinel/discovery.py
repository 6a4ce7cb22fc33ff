"""Decides which node Sentinel clients are sent to, and when they must be told of a change. Pure.

Every node serves every key, so there is no election, and it does no harm if nodes disagree for a moment. With one
master, each names the node that has been serving for the longest time, so a node that returns moves no client.
Otherwise a node names itself while it can serve, and else a peer that has just said that it can. In both cases,
only the nodes of the first leader zone that serves are candidates.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.config import parse_announced_ports
from nodedb_node.host.boot import BootParams
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.routing.table import Route

CUT_OFF_MS = 1500  # a node that has been disconnected for this long counts as unreachable


class NodeCondition(StrEnum):
    """Whether this node can serve. The value completes "this node …"."""

    SERVING = "serves"
    STARTING = "is starting"
    STOPPING = "is stopping"
    DRAINING = "is being drained"
    WORKER_DOWN = "has a worker that does not run"
    CUT_OFF = "cannot reach a majority of its cluster"
    SLOW = "is much slower than its peers"
    MIRROR = "belongs to a mirror"


class Offer(Struct, frozen=True):
    """A node's client addresses, and whether it can serve. This is the reply to Type.SENTINEL."""

    node_id: str
    host: str  # empty: the address by which the client has reached this node
    port: int  # the shared port without TLS; 0 = there is none
    tls_port: int  # the shared port with TLS; 0 = there is none
    sentinel_port: int
    serves: bool
    since_ms: int = 0  # when the node began to serve, by its own clock

    def address(self, tls: bool, local_host: str) -> tuple[str, int]:
        return self.host or local_host, self.tls_port if tls else self.port


class MasterSwitch(NamedTuple):
    """A change of master: clients of the node `old` should move to `new`."""

    old: Offer
    new: Offer


class TopologyView(NamedTuple):
    """The state from which Sentinel replies are built. `peers` are the other nodes that answer."""

    condition: NodeCondition
    own: Offer
    peers: Sequence[Offer] = ()
    one_master: bool = False
    zone_ranks: Mapping[str, int] = {}  # by node id: Cluster.zone_rank

    @property
    def master(self) -> Offer | None:
        if self.one_master:
            return min(
                self._serving_nodes, key=lambda node: (self._rank(node), node.since_ms, node.node_id), default=None
            )
        return next(iter(self._serving_nodes), None)

    @property
    def replicas(self) -> list[Offer]:
        """The nodes to list as replicas. With one master there are none, because clients check that a replica's ROLE is
        slave, and every node's is master."""
        return [] if self.one_master else self._serving_nodes[1:]

    @property
    def should_listen(self) -> bool:
        """Whether the Sentinel port should accept connections. Some clients take "no such master" as final, and try the
        next Sentinel only if they cannot connect."""
        return not self.one_master or self.master is not None

    @property
    def _serving_nodes(self) -> list[Offer]:
        """The nodes that can serve, by the rank of their zones. Among equals this one is first, and then its peers in
        ring order, so that nodes prefer different peers."""
        if self.condition in (NodeCondition.MIRROR, NodeCondition.STARTING):
            return []
        own = self.own
        ring = sorted(self.peers, key=lambda peer: (peer.node_id < own.node_id, peer.node_id))
        usable = [peer for peer in ring if (peer.port or not own.port) and (peer.tls_port or not own.tls_port)]
        return sorted((node for node in (own, *usable) if node.serves), key=self._rank)

    def _rank(self, node: Offer) -> int:
        return self.zone_ranks.get(node.node_id, 0)


def zone_ranks(cluster: Cluster | None) -> dict[str, int]:
    return {node.node_id: cluster.zone_rank(node.zone) for node in cluster.nodes} if cluster else {}


def has_one_master(setting: str, cluster: Cluster | None) -> bool:
    if setting == "auto":
        return cluster is not None and cluster.founding_level >= levels.ONE_MASTER
    return setting == "one"


def local_master_offer(boot: BootParams, condition: NodeCondition, since_ms: int = 0) -> Offer:
    clients, ports = boot.config.clients, boot.ports
    bound = "" if ports.clients_host in ("0.0.0.0", "::") else ports.clients_host
    host = clients.sentinel_announce or boot.config.node.announce or bound or boot.announced_host
    plain, tls = (0, ports.clients) if clients.tls == "only" else (ports.clients, ports.tls)
    outer = parse_announced_ports(clients.sentinel_announce_ports)
    plain, tls, sentinel = (outer.get(port, port) for port in (plain, tls, ports.sentinel))
    return Offer(boot.node_id, host, plain, tls, sentinel, condition is NodeCondition.SERVING, since_ms)


def is_cut_off(nodes: int, unreachable: Collection[int], routes: Sequence[Route]) -> bool:
    """Whether this node reaches neither a majority of the nodes nor the leaders of most keys.

    An election does not count, nor does a group that has lost its own majority: no other node would do better."""
    if 2 * len(unreachable) < nodes:
        return False
    return 2 * sum(route.serving and route.node not in unreachable for route in routes) <= len(routes)


def must_disconnect_clients(before: NodeCondition, after: NodeCondition) -> bool:
    """Whether the clients that were sent here would get errors from now on, without losing their connections.

    A drained or stopping node serves until it ends, and closes them then."""
    stranding = NodeCondition.CUT_OFF, NodeCondition.MIRROR, NodeCondition.WORKER_DOWN, NodeCondition.SLOW
    return before in (NodeCondition.SERVING, NodeCondition.DRAINING) and after in stranding


class Announcer:
    """Turns a sequence of views into the messages of +switch-master."""

    def __init__(self) -> None:
        self._named: Offer | None = None  # where clients were sent last
        self._peers: Iterable[Offer] = ()

    def master_changes(self, view: TopologyView, source: SourceLink | None) -> list[MasterSwitch]:
        """Returns the master changes to announce. Where each node names itself, the loss of a peer is one too, because
        some clients move only after an announcement, which that peer may be unable to send."""
        serving = {peer.node_id for peer in view.peers if peer.serves}
        left = {peer.node_id: peer for peer in self._peers if peer.serves and peer.node_id not in serving}
        self._peers, master = () if view.one_master else view.peers, view.master
        if source is not None:
            self._named = replace(view.own, node_id="", host=source.host, port=source.port, tls_port=source.port)
        if master is None:
            return []
        if self._named is not None and self._named.node_id != master.node_id:
            left[self._named.node_id] = self._named
        self._named = master
        return [MasterSwitch(old, master) for old in left.values()]
