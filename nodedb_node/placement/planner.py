"""The planner turns a view of the cluster into the steps that should begin now, each with its reason. Pure.

It does the first of these that applies: repair, disk, copies for the leader zones, count (count.py), load (load.py).
Pausing, a backup, a group without a leader and a silent node hold back the last three, but never repair and disk. The
planner remembers nothing, so any node can make the plan, and another one goes on when the leader of group 0 dies.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from nodedb_node.config import PlacementSection
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import MoveCause
from nodedb_node.membership.placement import has_five_voters
from nodedb_node.placement import count, leader_zones, load
from nodedb_node.placement.shares import GroupCpuCost, PlanState, Worker
from nodedb_node.placement.steps import Step
from nodedb_node.placement.survey import ClusterView, GroupView
from nodedb_node.placement.table import format_copies

NAMED_MAX = 8  # the most groups or nodes that one message lists


class Plan(NamedTuple):
    """The planner's result. `steps` begin now, and `paused` would begin if placement were resumed. `waiting` says what
    the planner waits for, and `notes` what it cannot improve."""

    steps: tuple[Step, ...] = ()
    paused: tuple[Step, ...] = ()
    waiting: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


def make_plan(
    survey: ClusterView,
    limits: PlacementSection,
    now_s: int,
    costs: Mapping[int, GroupCpuCost],
    hot: Collection[Worker],
) -> Plan:
    """Plans the next steps. `costs` (by group number) and `hot` (persistently busy workers) come from
    load.LoadMeter."""
    cluster = survey.cluster
    shares = PlanState(survey, costs, limits, now_s)
    waiting, notes = list(_plan_repairs(shares)), list(_topology_warnings(survey))
    notes += leader_zones.describe_problems(survey)
    if not shares.steps:
        notes += _plan_moves_off_full_disks(shares)
    urgent = any(
        move.cause in (MoveCause.REPAIR, MoveCause.DRAIN, MoveCause.ZONE, MoveCause.DISK) for move in cluster.moves
    )
    if shares.steps or urgent:
        return Plan(tuple(shares.steps), (), tuple(waiting), tuple(notes))
    if gate := list(_balancing_blockers(survey)):
        return Plan((), (), tuple(waiting if cluster.paused else waiting + gate), tuple(notes))
    notes += _plan_copies_for_leader_zones(shares)
    count.split_large_groups(shares)
    if not shares.steps:
        count.balance_replicas(shares)
    if not shares.moving:
        count.balance_leaders(shares)
    if not shares.steps:
        notes += load.relieve_hot_workers(shares, hot)
    steps = tuple(shares.steps)
    return Plan(() if cluster.paused else steps, steps if cluster.paused else (), tuple(waiting), tuple(notes))


def _balancing_blockers(survey: ClusterView) -> Iterator[str]:
    """Yields the reasons why balancing by count and load must wait. A node that was declared lost does not block it."""
    lost = survey.lost
    if silent := [host.number for host in survey.hosts.values() if not host.serves and host.number not in lost]:
        yield f"balancing waits for a report from {format_numbered('node', silent)}"
    if unled := [group.number for group in survey.groups if not group.leader]:
        yield f"balancing waits for a leader of {format_numbered('group', unled)}"
    if gathering := survey.cluster.gathering:
        yield f"balancing waits for the backup of {levels.format_nodes(gathering)}"


def _topology_warnings(survey: ClusterView) -> Iterator[str]:
    cluster = survey.cluster
    if 1 < len(cluster.nodes) <= cluster.replicas:
        yield "every node holds every group and applies all writes, so the smallest host limits the write rate"
    told = ((host.number, host.holdings.unreached) for host in survey.hosts.values() if host.holdings)
    for one, other in sorted({(min(node, far), max(node, far)) for node, row in told for far in row})[:NAMED_MAX]:
        yield f"node {one} and node {other} cannot reach each other, so no move makes them share a group"
    zones = {host.zone for host in survey.hosts.values()}
    if len(zones) < min(cluster.replicas, len(cluster.nodes)):
        yield f"with fewer than {cluster.replicas} zones, the loss of one zone can take a majority of a group's copies"


def format_numbered(kind: str, numbers: list[int]) -> str:
    """Formats numbers for a message, such as "group 3" or "groups 3, 4"."""
    more = f" and {len(numbers) - NAMED_MAX} more" if len(numbers) > NAMED_MAX else ""
    return f"{kind}{'s' if len(numbers) > 1 else ''} {', '.join(map(str, numbers[:NAMED_MAX]))}{more}"


# ---- repair ----


def _plan_repairs(shares: PlanState) -> Iterator[str]:
    """Plans repairs, lost copies first. Yields a message for the groups that no node can take."""
    zones = {host.zone for host in shares.usable.values()}
    groups = [group for group in shares.survey.groups if group.leader and group.number not in shares.moving]
    faults = [(group, *fault) for group in groups if (fault := _replica_to_replace(shares, group))]
    stuck: dict[tuple[str, str], list[int]] = {}
    for group, source, cause, detail in sorted(faults, key=lambda row: row[2] is not MoveCause.REPAIR):
        if shares.worker_for(source, group) in shares.sending:
            continue
        able = _workers_for_replacement_replica(shares, group, source, cause, zones)
        if idle := [worker for worker in able if worker not in shares.receiving]:
            shares.plan_move(group, source, min(idle, key=shares.fullness)[0], cause, detail)
        elif not able and not _has_enough_copies(shares, group):
            stuck.setdefault((detail, _unplaceable_group_advice(shares, group)), []).append(group.number)
    for (detail, remedy), numbers in stuck.items():
        yield f"{detail}, and no other node can take {format_numbered('group', numbers)}: {remedy}"


def _unplaceable_group_advice(shares: PlanState, group: GroupView) -> str:
    """Returns advice for the operator about a group that no node can take."""
    others = [node for node, host in shares.hosts.items() if host.staying and node not in shares.holders[group.number]]
    for node in others:
        if holder := shares.unreachable_holder(node, group):
            return f"repair the network between node {holder} and node {node}"
    if silent := [node for node in others if node not in shares.usable]:
        return f"start {format_numbered('node', silent)}, join a node, or free disk space"
    return "join a node, or free disk space"


def _has_enough_copies(shares: PlanState, group: GroupView) -> bool:
    """Whether this is group 0 with five replicas, of which at least as many serve as other groups have."""
    cluster, holders = shares.survey.cluster, shares.holders[group.number]
    all_stay = all(node in shares.hosts and shares.hosts[node].staying for node in holders)
    serving = sum(node in shares.usable for node in holders)
    return has_five_voters(cluster, group.number) and all_stay and serving >= cluster.replicas


def _replica_to_replace(shares: PlanState, group: GroupView) -> tuple[int, MoveCause, str] | None:
    """Returns the node whose replica of the group must move, with the cause and a description, or None."""
    holders, hosts = shares.holders[group.number], shares.hosts
    for node in holders:
        if node not in hosts:
            return node, MoveCause.REPAIR, f"node {node} was removed"
        if node in shares.survey.lost:
            return node, MoveCause.REPAIR, f"node {node} is lost"
    for node in holders:
        if not hosts[node].staying:
            return node, MoveCause.DRAIN, f"node {node} is draining"
    own = [hosts[node].zone for node in holders]
    most = max(map(own.count, own))
    if most == 1:
        return None
    fewest = min((own.count(host.zone) for node, host in shares.usable.items() if node not in holders), default=most)
    if fewest + 1 >= most:
        return None
    crowded = [node for node in holders if own.count(hosts[node].zone) == most]
    source = max(crowded, key=lambda node: (not hosts[node].serves, shares.fullness(shares.worker_for(node, group))))
    return source, MoveCause.ZONE, f"zone {hosts[source].zone} has {format_copies(most)}"


def _workers_for_replacement_replica(
    shares: PlanState, group: GroupView, source: int, cause: MoveCause, zones: set[str]
) -> list[Worker]:
    """Returns the best workers for a replacement replica. A repair gives up the reserve on the disk before it gives up
    a separate zone."""
    others = shares.other_zones(group, source)
    limit = others[shares.hosts[source].zone] if cause is MoveCause.ZONE else others.total() + 1
    for most in sorted({others[zone] for zone in zones if others[zone] < limit}):
        barred = {zone for zone in others if others[zone] > most}
        for reserve in (True, False):
            if found := count.eligible_target_workers(shares, group, barred, reserve):
                return found
    return []


# ---- disk ----


def _plan_moves_off_full_disks(shares: PlanState) -> Iterator[str]:
    """Plans to take the largest copies from nodes whose disks are nearly full. Yields the nodes that get no relief."""
    for host in shares.usable.values():
        assert host.holdings is not None
        used, size = host.holdings.disk_used_bytes, host.holdings.disk_bytes
        if 100 * used <= shares.limits.disk_high_percent * size:
            continue
        detail = f"the disk of node {host.number} is {100 * used // size} % full"
        workers = [(host.number, number) for number in range(len(host.bounds))]
        relieved = [worker in shares.sending or _move_largest_replica(shares, worker, detail) for worker in workers]
        if not any(relieved) and shares.held.nodes[host.number]:
            yield f"{detail}, and no other node has room for its copies"


def _move_largest_replica(shares: PlanState, worker: Worker, detail: str) -> bool:
    """Plans to move the worker's largest movable replica. Returns whether one can move, now or when its target is
    idle."""
    source, possible = worker[0], False
    for group in sorted(filter(shares.is_movable, shares.groups_of[worker]), key=lambda group: -group.bytes):
        able = count.eligible_target_workers(shares, group, shares.barred_zones(group, source))
        if idle := [target for target in able if target not in shares.receiving]:
            shares.plan_move(group, source, min(idle, key=shares.fullness)[0], MoveCause.DISK, detail)
            return True
        possible = possible or bool(able)
    return possible


# ---- leader zones ----


def _plan_copies_for_leader_zones(shares: PlanState) -> Iterator[str]:
    """Plans to give the leader zones a copy of every group. Yields a message for the groups that a zone cannot take."""
    zones = {host.zone for host in shares.hosts.values()}
    for zone in shares.required_zones:
        stuck = []
        for group in filter(shares.is_movable, shares.survey.groups):
            if any(shares.hosts[node].zone == zone for node in shares.holders[group.number] if node in shares.hosts):
                continue
            if not (able := count.eligible_target_workers(shares, group, zones - {zone})):
                stuck.append(group.number)
            idle = [worker for worker in able if worker not in shares.receiving]
            source = _spare_holder(shares, group)
            if idle and source and shares.worker_for(source, group) not in shares.sending:
                target = min(idle, key=shares.fullness)[0]
                shares.plan_move(group, source, target, MoveCause.ZONE, f"leader zone {zone} has no copy")
        if stuck:
            yield f"no node of leader zone {zone} can take {format_numbered('group', stuck)}"


def _spare_holder(shares: PlanState, group: GroupView) -> int:
    """Returns the holder whose copy the leader zones and the spread over zones need least, or 0 if there is none."""
    holders = [node for node in shares.holders[group.number] if node in shares.usable]
    twins = {node: shares.other_zones(group, node)[shares.hosts[node].zone] for node in holders}
    spare = [node for node in holders if twins[node] or shares.hosts[node].zone not in shares.required_zones]
    spare = [node for node in spare if not shares.is_asked_to_lead(group, node)]
    return max(spare, key=lambda node: (twins[node], shares.fullness(shares.worker_for(node, group))), default=0)
