"""The place of group 0, whose leader orders distributed transactions and whose rows hold the shared documents. Pure.

In a small cluster every node follows that group, so each node makes an order more expensive. From five nodes on, the
group is vShard 0 alone and has five voters and no learners. Other nodes keep copies of the documents
(workers/shard/document_copies.py).
"""

from __future__ import annotations

from collections import Counter

from nodedb_node.membership.cluster import LARGE, Cluster, Intent, Node, Place


def wanted_holders(cluster: Cluster) -> int:
    """How many nodes should hold group 0."""
    return LARGE if sum(node.intent is Intent.MEMBER for node in cluster.nodes) >= LARGE else cluster.replicas


def resized(cluster: Cluster, count: int) -> Place:
    """The group's place with `count` holders. Those that hold it now come first, then nodes of other zones."""
    place = cluster.places[0]
    chosen: list[Node] = []

    def rank(node: Node) -> tuple[int, ...]:
        in_zone = Counter(one.failure_zone for one in chosen)[node.failure_zone]
        leaves, is_new = node.intent is not Intent.MEMBER, node.number not in place.holders
        return leaves, is_new, in_zone, node.number != place.leader, node.number

    while len(chosen) < count:
        chosen.append(min((node for node in cluster.nodes if node not in chosen), key=rank))
    return Place(tuple(sorted(node.number for node in chosen)), chosen[0].number)
