"""Records splits in the list of members. Pure.

Invariant: a recorded split is never taken back, and its child's number is never used again. The list says what is
wanted; the parent's leader carries it out (workers/shard/splitter.py). Each function returns the next list, or raises
Refused with one line that says what to do.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from nodedb_node.membership.cluster import Cluster, DesiredNodeState
from nodedb_node.membership.rules import Refused, node_by_number, require_group_exists
from nodedb_node.partition import VSHARDS, ranges
from nodedb_node.placement import table


def group_owning_vshard(cluster: Cluster, vshard: int) -> int:
    if not 0 <= vshard < VSHARDS:
        raise Refused(f"there is no vShard {vshard}: they are 0 to {VSHARDS - 1}")
    return next(group for group, (first, last) in enumerate(cluster.ranges()) if first <= vshard <= last)


def middle_vshard(cluster: Cluster, group: int) -> int:
    """The first vShard of the group's upper half."""
    require_group_exists(cluster, group)
    first, last = cluster.ranges()[group]
    return (first + last + 1) // 2


def split(cluster: Cluster, group: int, at: int) -> Cluster:
    """Gives the group's vShards from `at` on to a new group, which has the same place."""
    require_group_exists(cluster, group)
    first, last = cluster.ranges()[group]
    if first == last:
        raise Refused(f"group {group} is the single vShard {first}, which cannot be split: move it instead")
    if not first < at <= last:
        raise Refused(f"group {group} has vShards {first} to {last}: give --at as {first + 1} to {last}")
    if cluster.find_group_move(group):
        raise Refused(f"group {group} is moving: wait for that (nodedb-node placement status), then split it")
    return table.with_child_group(cluster, group, at)


def move_vshard(cluster: Cluster, vshard: int, target: int, now_s: int) -> Cluster:
    """Makes the vShard a pinned group of its own, which the target holds and leads."""
    if node_by_number(cluster, target).intent is DesiredNodeState.DRAINING:
        raise Refused(f"node {target} is draining: choose another, or run nodedb-node node drain {target} --cancel")
    group = group_owning_vshard(cluster, vshard)
    first, last = cluster.ranges()[group]
    if vshard < last:
        cluster = split(cluster, group, vshard + 1)
    if vshard > first:
        cluster, group = split(cluster, group, vshard), cluster.count
    if target not in cluster.places[group].holders:
        cluster = table.begin_manual_move(cluster, group, _choose_source_node(cluster, group, target), target, now_s)
    places = tuple(replace(one, leader=target) if at == group else one for at, one in enumerate(cluster.places))
    pinned = tuple(sorted({*cluster.pinned, group}))
    return replace(cluster, places=places, pinned=pinned, leaders=cluster.leaders | {group: target})


def _choose_source_node(cluster: Cluster, group: int, target: int) -> int:
    """Returns the node that gives up its replica: a holder in the target's zone, or else the leader."""
    place, zones = cluster.places[group], {node.number: node.failure_zone for node in cluster.nodes}
    return next((node for node in place.holders if zones.get(node) == zones[target]), place.leader)


def with_applied_splits(cluster: Cluster, applied: Mapping[int, int]) -> Cluster:
    """Adds the splits that a node's workers have applied. A node without a cluster keeps no list, and a restored list
    may be older than the logs. Numbers may have no gaps, so a number whose split the backup missed goes to half of the
    largest group."""
    while applied and max(applied) >= cluster.count:
        at = applied.get(cluster.count)
        if at is None:
            largest = max(ranges(cluster.groups, cluster.children | dict(applied)).values(), key=len)
            at = largest[len(largest) // 2]
        cluster = table.with_child_group(cluster, group_owning_vshard(cluster, at), at)
    return cluster
