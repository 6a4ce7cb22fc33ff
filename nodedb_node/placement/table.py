"""Changes to the table of places in the list of members: moves begin, finish and are undone. Pure.

Invariant: the table holds the desired state, not the observed state. Beginning a move replaces one holder of a group,
and the group's leader then changes its members to match (membership/placement.py). Undoing a move restores the earlier
place, so the same mechanism removes the unfinished copy. A group has at most one move at a time. Each function returns
the next list, or raises Refused with one line that says what to do. Times are seconds since 1970.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from nodedb_node.membership.cluster import (
    LARGE,
    Cluster,
    DesiredNodeState,
    GroupPlacement,
    MoveCause,
    ReplicaMove,
    UndoneMove,
)
from nodedb_node.membership.rules import Refused, node_by_number, require_group_exists
from nodedb_node.placement import leader_zones, sequencer
from nodedb_node.placement.steps import MoveReplica, Split, Step, TransferLeader

REST_S = 600  # after a step for load, the planner leaves the group alone for this long
UNDONE_MAX = 32


class StalePlan(Refused):
    """The list of members has changed since the plan was made."""


def reconcile_table_with_nodes(cluster: Cluster, now_s: int) -> Cluster:
    """Makes the table consistent with the list of nodes. Every change of the list passes through here."""
    return leader_zones.with_preferred_leaders(_fit_places_to_nodes(cluster, now_s))


def _fit_places_to_nodes(cluster: Cluster, now_s: int) -> Cluster:
    if len(cluster.nodes) <= cluster.replicas:
        return place_on_all_nodes(cluster)
    staying = {node.number for node in cluster.nodes if node.intent is DesiredNodeState.MEMBER}
    for move in cluster.moves:
        if move.target not in staying:
            cluster = undo_move(cluster, move, f"node {move.target} leaves the cluster", now_s)
        elif move.cause is MoveCause.DRAIN and move.source in staying:
            cluster = undo_move(cluster, move, f"node {move.source} stays in the cluster", now_s)
    return _resize_sequencer_group(cluster)


def _resize_sequencer_group(cluster: Cluster) -> Cluster:
    """Gives group 0 the size and the number of holders that suit the cluster. A move of that group ends first."""
    count = sequencer.wanted_replica_count(cluster)
    if len(cluster.places[0].holders) == count or cluster.find_group_move(0):
        return cluster
    if count == LARGE and 1 not in (first for first, _ in cluster.ranges()):
        cluster = with_child_group(cluster, 0, 1)
    return replace(cluster, places=(sequencer.placement_with_replica_count(cluster, count), *cluster.places[1:]))


def place_on_all_nodes(cluster: Cluster) -> Cluster:
    """In a small cluster every node holds every group, so there is nothing to move. The nodes lead in rotation."""
    nodes = tuple(node.number for node in cluster.nodes)
    places = cluster.places
    if {place.holders for place in places} != {nodes}:
        in_key_order = sorted(range(cluster.count), key=cluster.ranges().__getitem__)
        leaders = {group: nodes[at % len(nodes)] for at, group in enumerate(in_key_order)}
        places = tuple(GroupPlacement(nodes, leaders[group]) for group in range(cluster.count))
    return replace(cluster, places=places, moves=())


# ---- the planner's changes ----


def reject_stale_plan(cluster: Cluster, epoch: int) -> None:
    if cluster.epoch != epoch:
        raise StalePlan(f"the plan was made at epoch {epoch}, and the cluster is at epoch {cluster.epoch}")


def record_planned_steps(cluster: Cluster, steps: Sequence[Step], now_s: int) -> Cluster:
    """Records the steps, which were planned from this list."""
    for split in (step for step in steps if isinstance(step, Split)):
        cluster = with_child_group(cluster, split.group, split.at)
    places, moves = list(cluster.places), list(cluster.moves)
    for step in (step for step in steps if not isinstance(step, Split)):
        before, rest_s = places[step.group], now_s + REST_S if step.cause is MoveCause.LOAD else 0
        assert step.source in before.holders and (step.target in before.holders) == isinstance(step, TransferLeader)
        assert all(move.group != step.group for move in moves)
        if isinstance(step, TransferLeader):
            places[step.group] = GroupPlacement(before.holders, step.target, rest_s)
            continue
        places[step.group] = GroupPlacement(
            tuple(sorted({*before.holders, step.target} - {step.source})), step.leader, rest_s
        )
        move = ReplicaMove(step.group, step.source, step.target, step.cause, step.reason, before, cluster.epoch + 1)
        moves.append(replace(move, was_pinned=step.group in cluster.pinned))
    return replace(cluster, places=tuple(places), moves=tuple(moves))


def with_child_group(cluster: Cluster, parent: int, at: int) -> Cluster:
    """Records a split. The child inherits the parent's place, and what operators want of the parent."""
    child = cluster.count
    return replace(
        cluster,
        splits=(*cluster.splits, at),
        places=(*cluster.places, cluster.places[parent]),
        pinned=(*cluster.pinned, child) if parent in cluster.pinned else cluster.pinned,
        leaders=cluster.leaders | ({child: cluster.leaders[parent]} if parent in cluster.leaders else {}),
    )


def finish_move(cluster: Cluster, move: ReplicaMove) -> Cluster:
    """Removes a completed move from the table. A node that gave up its copy is no longer asked to lead."""
    leaders = {group: node for group, node in cluster.leaders.items() if (group, node) != (move.group, move.source)}
    return replace(cluster, moves=tuple(other for other in cluster.moves if other != move), leaders=leaders)


def undo_move(cluster: Cluster, move: ReplicaMove, why: str, now_s: int, stalled: bool = False) -> Cluster:
    """Restores the place from before the move, and records why for whoever waits for it."""
    places = tuple(move.before if group == move.group else place for group, place in enumerate(cluster.places))
    undone = UndoneMove(move.group, move.target, move.epoch, why, now_s, stalled)
    cluster = _set_group_pinned(cluster, move.group, move.was_pinned)
    moves = tuple(other for other in cluster.moves if other != move)
    return replace(cluster, places=places, moves=moves, undone=(*cluster.undone, undone)[-UNDONE_MAX:])


# ---- operators' changes ----


def begin_manual_move(cluster: Cluster, group: int, source: int, target: int, now_s: int) -> Cluster:
    """Begins a move and pins the group. Asking again for a move that is under way changes nothing."""
    require_group_exists(cluster, group)
    if move := cluster.find_group_move(group):
        if (move.source, move.target, move.cause) == (source, target, MoveCause.OPERATOR):
            return cluster
        moving = f"group {group} is moving from node {move.source} to node {move.target}"
        raise Refused(f"{moving}: wait for that, or run nodedb-node group move {group} --cancel")
    place = cluster.places[group]
    if source not in place.holders:
        node_by_number(cluster, source)
        raise Refused(
            f"node {source} has no copy of group {group}: give --from as one of {_format_nodes(place.holders)}"
        )
    if node_by_number(cluster, target).intent is DesiredNodeState.DRAINING:
        raise Refused(f"node {target} is draining: choose another, or run nodedb-node node drain {target} --cancel")
    if target in place.holders:
        free = [node.number for node in cluster.nodes if node.number not in place.holders]
        advice = (
            f"give --to as one of {_format_nodes(free)}"
            if free
            else "join another node first (nodedb-node token create)"
        )
        raise Refused(f"node {target} has a copy of group {group} already: {advice}")
    zones = {node.number: node.failure_zone for node in cluster.nodes}
    others = Counter(zones[node] for node in place.holders if node != source and node in zones)
    if source in zones and others[zones[target]] > others[zones[source]]:
        line = f"group {group} would have {format_copies(others[zones[target]] + 1)} in zone {zones[target]}"
        raise Refused(f"{line}: choose a node in another zone")
    leader = target if place.leader == source else place.leader
    step = MoveReplica(group, MoveCause.OPERATOR, "moved by hand", source, target, leader)
    return _set_group_pinned(record_planned_steps(cluster, [step], now_s), group, True)


def cancel_move(cluster: Cluster, group: int, now_s: int) -> Cluster:
    """Undoes the group's move. If the planner began it, the group is pinned, or the planner would begin it again."""
    require_group_exists(cluster, group)
    move = cluster.find_group_move(group)
    if move is None:
        raise Refused(f"group {group} is not moving: nodedb-node placement status lists the moves")
    if move.cause is MoveCause.DRAIN:
        raise Refused(f"this move drains node {move.source}: run nodedb-node node drain {move.source} --cancel")
    if move.cause in (MoveCause.REPAIR, MoveCause.ZONE):
        raise Refused(f"this move cannot be cancelled ({move.reason}): move the group again when it has finished")
    cluster = undo_move(cluster, move, "an operator cancelled it", now_s)
    return cluster if move.cause is MoveCause.OPERATOR else _set_group_pinned(cluster, group, True)


def unpin_group(cluster: Cluster, group: int) -> Cluster:
    """Lets the planner move the group again."""
    require_group_exists(cluster, group)
    moves = tuple(replace(move, was_pinned=False) if move.group == group else move for move in cluster.moves)
    return _set_group_pinned(replace(cluster, moves=moves), group, False)


def set_balancing_paused(cluster: Cluster, paused: bool) -> Cluster:
    """Stops or resumes new steps for count and load."""
    if len(cluster.nodes) == 1:
        raise Refused("this node is alone, so nothing is placed: join another one first (nodedb-node token create)")
    return replace(cluster, paused=paused)


def _set_group_pinned(cluster: Cluster, group: int, pinned: bool) -> Cluster:
    others = set(cluster.pinned) - {group}
    return replace(cluster, pinned=tuple(sorted(others | {group} if pinned else others)))


def format_copies(count: int) -> str:
    """Spells out a count from two to five, such as "three copies"."""
    return f"{('two', 'three', 'four', 'five')[count - 2]} copies"


def _format_nodes(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, nodes))
