"""Fills in the table of places, which member lists below apply level 8 lack. Pure.

Invariant: the places are those that the old release computed from the same nodes, so the upgrade moves nothing.

Each group orders all nodes by a hash. The first nodes hold the group and the very first leads it, so a node that comes
or goes changes little. Chance would give one node four groups to lead and another none, so groups then pass from the
node with most to the node with fewest, until no two differ by more than one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from hashlib import blake2b

from msgspec.structs import replace

from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, DesiredNodeState, GroupPlacement


def with_places(cluster: Cluster) -> Cluster:
    """Returns the list with a table of places. Draining nodes keep the replicas that no other node can take."""
    if cluster.places:
        return cluster
    staying = [node for node in cluster.nodes if node.intent is DesiredNodeState.MEMBER] or cluster.nodes
    ids = sorted((node.number, node.node_id) for node in staying)
    places = []
    for holders, leader in _place_by_hash(ids, cluster.count, cluster.replicas, cluster.level >= levels.BALANCED):
        filled = [*holders, *(node.number for node in cluster.nodes if node.number not in holders)]
        places.append(GroupPlacement(tuple(sorted(filled[: cluster.replicas])), leader))
    return replace(cluster, places=tuple(places))


def _place_by_hash(
    ids: Sequence[tuple[int, str]], groups: int, replicas: int, balanced: bool
) -> list[tuple[list[int], int]]:
    """Returns each group's holders and leader. balanced: even out the nodes' counts to within one."""
    orders = [_nodes_by_hash(group, ids) for group in range(groups)]
    held = [order[:replicas] for order in orders]
    if balanced:
        numbers = [number for number, _ in ids]
        _balance_replica_counts(held, orders, numbers)
        leaders = [min(nodes, key=order.index) for nodes, order in zip(held, orders, strict=True)]
        while way := _find_leader_transfer_chain(leaders, held, numbers):
            for group, to in way:
                leaders[group] = to
    else:
        leaders = [sorted(nodes)[group % len(nodes)] for group, nodes in enumerate(held)]
    return list(zip(held, leaders, strict=True))


def _nodes_by_hash(group: int, ids: Sequence[tuple[int, str]]) -> list[int]:
    def hash_rank(row: tuple[int, str]) -> bytes:
        return blake2b(f"{group}/{row[1]}".encode(), digest_size=8).digest()

    return [number for number, _ in sorted(ids, key=hash_rank)]


def _balance_replica_counts(held: list[list[int]], orders: list[list[int]], numbers: list[int]) -> None:
    """Moves replicas from the fullest node to the emptiest, choosing the group that ranks the latter highest."""
    while True:
        count = Counter(node for nodes in held for node in nodes)
        most, least = max(numbers, key=count.__getitem__), min(numbers, key=count.__getitem__)
        if count[most] - count[least] < 2:
            return
        movable = [group for group, nodes in enumerate(held) if most in nodes and least not in nodes]
        group = min(movable, key=lambda group: orders[group].index(least))
        held[group][held[group].index(most)] = least


def _find_leader_transfer_chain(leaders: list[int], held: list[list[int]], numbers: list[int]) -> list[tuple[int, int]]:
    """Returns a chain of (group, new leader) that shifts one leadership from a busiest node to a node with at least two
    fewer, possibly through other nodes. It is empty if there is no such chain."""
    count = Counter(leaders)
    most = max(count.values())
    for start in numbers:
        if count[start] < most:
            continue
        ways: dict[int, list[tuple[int, int]]] = {start: []}
        for node in (found := [start]):
            if count[node] < most - 1:
                return ways[node]
            for group in (group for group, leader in enumerate(leaders) if leader == node):
                for other in held[group]:
                    if other not in ways:
                        ways[other] = [*ways[node], (group, other)]
                        found.append(other)
    return []
