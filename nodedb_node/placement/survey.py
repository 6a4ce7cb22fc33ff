"""The cluster's observed state: the list of members joined with the nodes' reports. The planner and the tracker read
it. Pure.

Invariant: a group's state is that of its replica with the highest term, and of the leader if that one reports. Reports
may be seconds old. That is safe, because a decision only changes what is wanted, and Raft checks every change of
members.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from nodedb_node.membership.cluster import LARGE, REPLICAS, Cluster, DesiredNodeState, Node
from nodedb_node.membership.placement import followers, leaders, planned_replica_nodes
from nodedb_node.rpc.reports import GroupState, PlacementReport


class NodeView(NamedTuple):
    """A node that can hold replicas. `bounds` holds the first vShard of each worker. `holdings` is None if the node has
    not reported lately."""

    number: int
    zone: str
    bounds: tuple[int, ...]
    staying: bool
    holdings: PlacementReport | None
    suspect: bool = False  # SWIM considers the node suspect or dead

    @property
    def serves(self) -> bool:
        return self.holdings is not None and self.holdings.serves and not self.suspect


class GroupView(NamedTuple):
    """A group with its vShards. `leader` is 0 if no leader reports; `state` is None if no replica does."""

    number: int
    first: int
    last: int
    leader: int
    state: GroupState | None
    in_place: bool  # the group's members match the plan

    @property
    def size(self) -> int:
        """The number of vShards in the group."""
        return self.last - self.first + 1

    @property
    def bytes(self) -> int:
        return sum(self.state.bytes) if self.state else 0

    @property
    def rates(self) -> tuple[int, ...]:
        """Commands a second, by vShard. Shortly after a split they are missing, or still cover the child."""
        return self.state.commands_per_second if self.state else ()

    @property
    def commands_per_second(self) -> int:
        return sum(self.rates)

    @property
    def cpu_us(self) -> tuple[int, ...]:
        """The time in commands per second, for the same vShards as `rates`."""
        return (self.state.cpu_us if self.state else ()) or (0,) * len(self.rates)

    @property
    def weights(self) -> list[int]:
        """The relative loads of these vShards: their time, and a microsecond for handling each command."""
        return [us + rate for us, rate in zip(self.cpu_us, self.rates, strict=True)]


class ClusterView(NamedTuple):
    """The cluster's observed state. `hosts` is keyed by node number, and `groups` is indexed by group number."""

    cluster: Cluster
    hosts: Mapping[int, NodeView]
    groups: tuple[GroupView, ...]
    lost: frozenset[int] = frozenset()  # nodes whose copies are to be replaced

    def is_link_down(self, one: int, other: int) -> bool:
        """Whether either node says that it reaches the other only through third nodes."""
        ends = (self.hosts.get(one), other), (self.hosts.get(other), one)
        return any(host and host.holdings and far in host.holdings.unreached for host, far in ends)

    def misplaced_groups(self) -> list[int]:
        """Groups whose members or leader are not yet those that are wanted."""
        rows = zip(self.groups, leaders(self.cluster), strict=True)
        return [group.number for group, wanted in rows if not (group.in_place and _is_led_as_wanted(group, wanted))]


def _is_led_as_wanted(group: GroupView, wanted: int) -> bool:
    """Whether the planned leader leads, or cannot lead because it is no voter, as in a two-node cluster."""
    return group.leader == wanted or (group.state is not None and wanted not in group.state.voters)


def build_cluster_view(
    cluster: Cluster, reports: Mapping[int, PlacementReport], suspect: Collection[int] = (), lost: Collection[int] = ()
) -> ClusterView:
    """Joins the list of members with the nodes' recent reports, which are keyed by node number."""
    hosts = {node.number: _build_host_view(cluster, node, reports.get(node.number)) for node in cluster.nodes}
    hosts |= {number: hosts[number]._replace(suspect=True) for number in suspect}
    newest: dict[int, tuple[int, GroupState]] = {}
    for number, holdings in reports.items():
        for state in holdings.groups:
            known = newest.get(state.group)
            if known is None or (state.term, state.leads) > (known[1].term, known[1].leads):
                newest[state.group] = number, state
    groups = []
    for number, (first, last) in enumerate(cluster.ranges()):
        node, found = newest.get(number, (0, None))
        leader = node if found is not None and found.leads else 0
        in_place = leader != 0 and found is not None and _has_wanted_members(cluster, found, lost)
        groups.append(GroupView(number, first, last, leader, found, in_place))
    return ClusterView(cluster, hosts, tuple(groups), frozenset(lost))


def _build_host_view(cluster: Cluster, node: Node, holdings: PlacementReport | None) -> NodeView:
    return NodeView(
        node.number, node.failure_zone, cluster.bounds(node), node.intent is DesiredNodeState.MEMBER, holdings
    )


def _has_wanted_members(cluster: Cluster, state: GroupState, lost: Collection[int]) -> bool:
    """Whether the group's members match the plan. Learners that only follow, for a backup or for the shared documents,
    need not have arrived."""
    wanted, members = set(planned_replica_nodes(cluster, state.group)), {*state.voters, *state.learners}
    votes = len(wanted) - (len(wanted) + 1) % 2
    if votes == LARGE and len(state.voters) == REPLICAS and not wanted.isdisjoint(lost):
        votes = REPLICAS
    if state.changing or len(state.voters) != votes or not set(state.voters) <= wanted <= members:
        return False
    return members <= wanted | followers(cluster, state.group)
