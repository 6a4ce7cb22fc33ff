"""Chooses the nodes of group 0, whose leader orders distributed transactions and whose rows hold the shared documents.
Pure.

In a small cluster every node follows that group, so each node makes ordering a transaction more expensive. From five
nodes on, the group is vShard 0 alone and has five voters and no learners. Other nodes keep copies of the documents
(workers/shard/document_copies.py).
"""

from __future__ import annotations

from collections import Counter

from nodedb_node.membership.cluster import LARGE, Cluster, DesiredNodeState, GroupPlacement, Node


def wanted_replica_count(cluster: Cluster) -> int:
    """How many nodes should hold group 0."""
    return LARGE if sum(node.intent is DesiredNodeState.MEMBER for node in cluster.nodes) >= LARGE else cluster.replicas


def placement_with_replica_count(cluster: Cluster, count: int) -> GroupPlacement:
    """Returns group 0's placement with `count` replicas. Current holders are preferred, then nodes in other zones."""
    place = cluster.places[0]
    chosen: list[Node] = []

    def rank_node(node: Node) -> tuple[int, ...]:
        in_zone = Counter(one.failure_zone for one in chosen)[node.failure_zone]
        leaves, is_new = node.intent is not DesiredNodeState.MEMBER, node.number not in place.holders
        return leaves, is_new, in_zone, node.number != place.leader, node.number

    while len(chosen) < count:
        chosen.append(min((node for node in cluster.nodes if node not in chosen), key=rank_node))
    return GroupPlacement(tuple(sorted(node.number for node in chosen)), chosen[0].number)
