"""Where the groups are in a cluster below levels.PLACES, which has no table of places. Pure.

Invariant: the result is exactly what older versions compute from the same nodes, so no version moves back what another
one has moved.

Each group orders all nodes by a hash. The first nodes hold the group and the very first leads it, so a node that comes
or goes changes little. Chance would give one node four groups to lead and another none, so groups then pass from the
node with most to the node with fewest, until no two differ by more than one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import NamedTuple

from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, DesiredNodeState


class HashPlacement(NamedTuple):
    """The holders and the leader of each group, by its number."""

    holders: tuple[tuple[int, ...], ...]
    leaders: tuple[int, ...]


def place_groups_by_hash(cluster: Cluster, lost: frozenset[int]) -> HashPlacement:
    """Places all groups by hash. The `lost` nodes are left out if enough others remain."""
    staying = [node for node in cluster.nodes if node.intent is DesiredNodeState.MEMBER]
    whole = [node for node in staying if node.number not in lost]
    chosen = whole if len(whole) >= cluster.replicas else staying
    ids = tuple(sorted((node.number, node.node_id) for node in chosen))
    return _compute_placement_cached(ids, cluster.count, cluster.replicas, cluster.level >= levels.BALANCED)


@lru_cache(maxsize=8)
def _compute_placement_cached(
    ids: tuple[tuple[int, str], ...], groups: int, replicas: int, balanced: bool
) -> HashPlacement:
    """Computes the placement. balanced: even out the nodes' counts to within one. Nodes of older versions would undo
    that."""
    if not ids:
        return HashPlacement(((),) * groups, (0,) * groups)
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
    return HashPlacement(tuple(map(tuple, held)), tuple(leaders))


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
