"""Changes a node's worker count, and records the group splits that the count needs. Pure.

Invariant: a node is listed with a number of workers only together with the splits at its workers' bounds. Each function
returns the next list of members, or raises Refused with one line that says what to do.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter

from msgspec.structs import replace

from nodedb_node.membership import levels, rules
from nodedb_node.membership.cluster import REPLICAS, WORKERS_MAX, Cluster, DesiredNodeState, Node
from nodedb_node.membership.rules import Refused
from nodedb_node.partition import bounds, vshards_of_worker
from nodedb_node.placement import splits, table
from nodedb_node.placement.survey import ClusterView

LANES_MAX = 256  # the most lanes of one worker: REMOTES_MAX in csrc/engine/remotes.h


def count_for_joining_node(cluster: Cluster, named: int, cores: int) -> int:
    """Returns a joining node's worker count. `named` is the operator's choice and `cores` the host's; 0 means none."""
    return _validate_count(named or cores or cluster.workers)


def _validate_count(count: int) -> int:
    if not 1 <= count <= WORKERS_MAX:
        raise Refused(f"a node has 1 to {WORKERS_MAX} workers, not {count}")
    return count


def split_at_worker_bounds(cluster: Cluster, node: Node, count: int) -> Cluster:
    """Records the splits that the node needs for this many workers."""
    counts = Counter([count, *(cluster.workers_of(other) for other in cluster.nodes if other.number != node.number)])
    if (lanes := max(_max_lanes_per_worker(cluster.groups, own, counts) for own in counts)) > LANES_MAX:
        line = f"with {count} workers on this node, one worker of the cluster would need {lanes} connections"
        raise Refused(f"{line}, and can have {LANES_MAX}: choose a number nearer to those of the other nodes")
    starts = {first for first, _ in cluster.ranges()}
    for bound in bounds(cluster.groups, count):
        if bound not in starts:
            cluster = table.with_child_group(cluster, splits.group_owning_vshard(cluster, bound), bound)
    return cluster


def _max_lanes_per_worker(groups: int, workers: int, counts: Counter[int]) -> int:
    """Returns the most lanes that a worker needs on a node with `workers` workers. `counts` maps each worker count to
    the number of nodes that have it, including this node."""

    def count_overlapping_workers(own: range, count: int) -> int:
        starts = bounds(groups, count)
        return bisect_left(starts, own.stop) - bisect_right(starts, own.start) + 1

    shares = (vshards_of_worker(worker, groups, workers) for worker in range(workers))
    return max(
        sum(nodes * count_overlapping_workers(own, count) for count, nodes in counts.items()) - 1 for own in shares
    )


# ---- node workers ----


def prepare_count_change(cluster: Cluster, number: int, count: int) -> Cluster:
    """Records the splits for a new worker count. The node is asked to restart only when they are complete."""
    node = rules.node_by_number(cluster, number)
    if len(cluster.nodes) < REPLICAS:
        raise Refused(f"the node has to restart, and fewer than {REPLICAS} nodes cannot lose one: join another first")
    if node.intent is DesiredNodeState.DRAINING:
        raise Refused(f"node {number} is draining: run nodedb-node node drain {number} --cancel first")
    for other in cluster.nodes:
        is_changing = other.wanted_workers not in (0, cluster.workers_of(other))
        if is_changing and (other, other.wanted_workers) != (node, count):
            raise Refused(f"node {other.number} is changing to {other.wanted_workers} workers: wait for that")
    rules.refuse_port_conflict(cluster, replace(node, worker_count=_validate_count(count)))
    return split_at_worker_bounds(cluster, node, count)


def request_count_change(cluster: Cluster, number: int, count: int) -> Cluster:
    """Records that the node must restart with `count` workers. This is the second step of the change."""
    cluster = prepare_count_change(cluster, number, count)
    return rules.with_updated_node(cluster, replace(cluster.node(number), wanted_workers=count))


def restart_blocker(survey: ClusterView) -> str:
    """Why the cluster should not lose a node now; "" if every group can."""
    if silent := [host.number for host in survey.hosts.values() if not host.serves]:
        return f"{levels.format_nodes(silent)} must be ready"
    lacking = [group.number for group in survey.groups if not group.in_place]
    return f"group {lacking[0]} must have all its members" if lacking else ""
