"""Finds the groups that would lose their majority without a node. Checked before any node is taken away. Pure.

Invariant: a voter counts only if it is still listed, no other request is taking it away, and its own report says that
it follows a leader, has caught up and is not stopping. So two requests that race are both safe: the second is decided
on the list of members that the first has left.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.documents import MembersDocument
from nodedb_node.membership.placement import planned_replica_nodes
from nodedb_node.membership.rules import Refused, node_by_number, without_node
from nodedb_node.multiraft.messages import REASON_TEXT, StallReason
from nodedb_node.placement.planner import format_numbered
from nodedb_node.placement.survey import GroupView, build_cluster_view
from nodedb_node.rpc.reports import NodeReport

BARRED_S = 120  # within this time a node with a revoked certificate loses its connections and stops reporting
WORKING = {REASON_TEXT[StallReason.MOVES], REASON_TEXT[StallReason.APPLYING]}
NO_LEADER = REASON_TEXT[StallReason.NO_LEADER]


class QuorumAtRisk(Refused):
    """A group would lose its majority without the node."""


def check_quorum_without(cluster: Cluster, reports: Mapping[int, NodeReport], number: int, now_s: int) -> None:
    """Raises QuorumAtRisk if a group would have no majority without the node. `reports` is keyed by node number, and
    must be newer than the operator's request."""
    node_by_number(cluster, number)
    others = {node.number for node in cluster.nodes if cluster.barred.get(node.number, 0) <= now_s} - {number}
    reasons = {
        (replica.group, node): replica.reason
        for node in others & reports.keys()
        for replica in reports[node].replicas
        if replica.group not in reports[node].catching_up and not reports[node].stopping
    }
    holdings = {node: report.holdings for node, report in reports.items() if report.holdings}
    groups, lacking = set[int](), set[int]()
    for group in build_cluster_view(cluster, holdings).groups:
        for voters in _voter_sets(cluster, group):
            missing = {node for node in voters if reasons.get((group.number, node)) not in WORKING}
            if number in voters and 2 * len(missing) >= len(voters):
                groups.add(group.number)
                lacking |= {node for node in missing - {number} if reasons.get((group.number, node)) != NO_LEADER}
    if groups:
        line = f"without node {number}, {format_numbered('group', sorted(groups))} would have no majority"
        raise QuorumAtRisk(f"{line}: {_quorum_advice(cluster, number, lacking)}")


def without_replaced_node(
    reports: Mapping[int, NodeReport], number: int, is_reached: bool, now_s: int, members: MembersDocument
) -> MembersDocument:
    """Removes a node whose address was taken over by an empty node. Raises Refused if the node shows any sign of life,
    or if a group needs it. `is_reached` means that a lane to the old node is open."""
    line = f"node {number} has the same [node] announce and port"
    if is_reached or number in reports:
        raise Refused(f"{line}, and is running or has only just stopped: each node needs a name of its own")
    try:
        check_quorum_without(members.cluster, reports, number, now_s)
    except QuorumAtRisk as error:
        advice = "If that is impossible, see docs/clusters.md, Recover from the loss of a majority"
        raise Refused(f"{line}, and cannot be replaced: {error}. {advice}") from None
    return without_node(members, number)


def _voter_sets(cluster: Cluster, group: GroupView) -> Iterator[tuple[int, ...]]:
    """Yields the group's voter sets, each of which needs a majority. Only a leader's settled configuration is certain;
    otherwise the plan counts too."""
    state = group.state
    if state is not None:
        yield state.voters
        yield state.outgoing
    if state is None or state.changing or not group.leader:
        yield planned_replica_nodes(cluster, group.number)
        if move := cluster.find_group_move(group.number):
            yield move.before.holders


def _quorum_advice(cluster: Cluster, number: int, lacking: set[int]) -> str:
    if listed := sorted(lacking & {node.number for node in cluster.nodes}):
        return f"first have {levels.format_nodes(listed)} running and caught up (nodedb-node node list)"
    if lacking:
        return f"keep node {number} running until the copies of {levels.format_nodes(sorted(lacking))} are rebuilt"
    return "wait until they have a leader, or join more nodes if the cluster has only two"


def with_barred_node(cluster: Cluster, number: int, now_s: int) -> Cluster:
    """Records that the node is about to be cut off, so that other requests do not count on it."""
    kept = {node: until_s for node, until_s in cluster.barred.items() if until_s > now_s}
    return replace(cluster, barred=kept | {number: now_s + BARRED_S})
