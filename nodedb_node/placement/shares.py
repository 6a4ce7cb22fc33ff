"""Tracks each worker's replicas, leaderships and load while a plan is being made. Pure.

Copies and leaderships are counted in vShards, so a large group weighs more than a small one. A group has exactly one
possible worker on each node: the one whose range holds its first vShard. Moves under way count as finished.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nodedb_node.config import PlacementSection
from nodedb_node.membership.cluster import MoveCause
from nodedb_node.placement.steps import MoveReplica, Split, Step
from nodedb_node.placement.survey import ClusterView, GroupView, NodeView
from nodedb_node.placement.table import REST_S

Worker = tuple[int, int]  # the node's number, and the worker's number on that node
SNAPSHOT_FACTOR = 2  # the disk holds the snapshot's file and the installed rows at the same time
HIGH = 1.25  # a worker is busy above this multiple of the mean load, and above [placement] busy_percent


class GroupCpuCost(NamedTuple):
    """The cores that a group takes at its leader, and at each follower."""

    lead: float = 0.0
    follow: float = 0.0


def describe_lack_of_capacity(host: NodeView, size: int, limits: PlacementSection | None) -> str:
    """Why the node cannot take `size` more bytes of rows; "" if it can. Without `limits` the rows only have to fit."""
    told = host.holdings
    if told is None:
        return f"node {host.number} does not answer"
    needed = SNAPSHOT_FACTOR * size
    if told.disk_spare_bytes <= needed:
        return f"the disk of node {host.number} is full"
    if limits is None:
        return ""
    if 100 * (told.disk_used_bytes + needed) > limits.disk_target_percent * told.disk_bytes:
        return f"the disk of node {host.number} would be more than {limits.disk_target_percent} % full"
    if told.maxmemory and told.data_bytes + size > told.maxmemory:
        return f"node {host.number} would exceed maxmemory"
    return ""


class VShardCounts:
    """The number of vShards on each worker and on each node."""

    def __init__(self, hosts: Mapping[int, NodeView]) -> None:
        self.workers = Counter[Worker]()
        self.nodes = Counter[int]()
        self._hosts = hosts

    def add(self, worker: Worker, size: int) -> None:
        self.workers[worker] += size
        self.nodes[worker[0]] += size

    def mean_per_worker(self, node: int) -> float:
        return self.nodes[node] / len(self._hosts[node].bounds)

    def improves_balance(self, source: Worker, target: Worker, size: int) -> bool:
        """Whether shifting `size` vShards lowers the sum of squares over workers, or keeps it and lowers the one over
        nodes. Neither can fall forever, so the planner comes to rest. Differences of 5 % are left alone."""
        more = self.workers[source] - self.workers[target]
        if more < size or 20 * more <= self.workers[source]:
            return False
        if more > size:
            return True
        gives, takes = len(self._hosts[source[0]].bounds), len(self._hosts[target[0]].bounds)
        return (2 * self.nodes[source[0]] - size) * takes > (2 * self.nodes[target[0]] + size) * gives


class PlanState:
    """The state of one planning run; `steps` collects its result."""

    def __init__(
        self, survey: ClusterView, costs: Mapping[int, GroupCpuCost], limits: PlacementSection, now_s: int
    ) -> None:
        cluster = survey.cluster
        self.survey, self.hosts, self.limits, self.now_s = survey, survey.hosts, limits, now_s
        self.steps: list[Step] = []
        self.holders = [place.holders for place in cluster.places]
        self.leaders = [place.leader for place in cluster.places]
        self.costs = [costs.get(group.number, GroupCpuCost()) for group in survey.groups]
        self.held, self.led = VShardCounts(self.hosts), VShardCounts(self.hosts)
        self.load = defaultdict[Worker, float](float)
        self.groups_of = defaultdict[Worker, list[GroupView]](list)
        self.moving = {move.group for move in cluster.moves}
        self.sending, self.receiving = set[Worker](), set[Worker]()
        self._incoming_bytes = Counter[int]()
        self._has_cuts = any(host.holdings and host.holdings.unreached for host in self.hosts.values())
        self._pinned = frozenset(cluster.pinned)
        self._stalled = {(one.group, one.target) for one in cluster.undone if one.stalled and now_s < one.at_s + REST_S}
        lost = survey.lost
        self.usable = {n: host for n, host in self.hosts.items() if host.staying and host.serves and n not in lost}
        present = {host.zone for host in self.usable.values()}
        # The leader zones that should have a copy of every group, so that each can lead all of them.
        self.required_zones = [zone for zone in cluster.leader_zones if zone in present][: cluster.replicas]
        self._alike = defaultdict[tuple[int, ...], list[int]](list)  # usable nodes, by their workers' vShard bounds
        for host in self.usable.values():
            self._alike[host.bounds].append(host.number)
        self._columns: dict[tuple[tuple[int, ...], int], list[Worker]] = {}
        for group in survey.groups:
            self._count_group(group, 1)
        for move in cluster.moves:
            self._mark_transfer_workers_busy(survey.groups[move.group], move.source, move.target)
        loads = [self.load.get((n, w), 0.0) for n, host in self.usable.items() for w in range(len(host.bounds))]
        self.busy = max(limits.busy_percent / 100, HIGH * sum(loads) / max(1, len(loads)))

    def worker_for(self, node: int, group: GroupView) -> Worker:
        """The worker that would hold the group on this node. A node that was removed counts as having one."""
        host = self.hosts.get(node)
        return node, bisect_right(host.bounds, group.first) - 1 if host else 0

    def replica_cost(self, group: GroupView, node: int) -> float:
        """The cores that the group's copy takes on this node."""
        asked = self.survey.cluster.leaders.get(group.number)
        leader = asked if asked in self.holders[group.number] else self.leaders[group.number]
        return self.costs[group.number].lead if node == leader else self.costs[group.number].follow

    def is_movable(self, group: GroupView) -> bool:
        """Whether steps other than repairs may touch the group."""
        number = group.number
        rests = self.now_s < self.survey.cluster.places[number].rests_until_s
        return group.in_place and not rests and number not in self.moving and number not in self._pinned

    def is_asked_to_lead(self, group: GroupView, node: int) -> bool:
        return self.survey.cluster.leaders.get(group.number) == node

    def possible_leaders(self, group: GroupView) -> list[int]:
        """The usable holders that balancing may choose to lead the group."""
        preferred = self.survey.cluster.preferred_leaders(self.holders[group.number])
        return [node for node in preferred if node in self.usable]

    def workers_by_layout(self, group: GroupView) -> Iterator[list[Worker]]:
        """Yields the usable workers that could hold the group, in one list per worker layout. Each list is sorted
        emptiest first when it is first requested."""
        for bounds, nodes in self._alike.items():
            key = bounds, bisect_right(bounds, group.first) - 1
            if key not in self._columns:
                self._columns[key] = sorted(((node, key[1]) for node in nodes), key=self.fullness)
            yield self._columns[key]

    def fullness(self, worker: Worker) -> tuple[int, float]:
        return self.held.workers[worker], self.held.mean_per_worker(worker[0])

    def other_zones(self, group: GroupView, source: int) -> Counter[str]:
        """Counts the group's replicas in each zone, excluding the replica on `source`."""
        staying = (node for node in self.holders[group.number] if node != source and node in self.hosts)
        return Counter(self.hosts[node].zone for node in staying)

    def barred_zones(self, group: GroupView, source: int) -> set[str]:
        """The zones to which the source's copy cannot go without spreading the group less evenly."""
        others = self.other_zones(group, source)
        return {zone for zone, copies in others.items() if copies > others[self.hosts[source].zone]}

    def zones_barred_for_balancing(self, group: GroupView, source: int) -> set[str]:
        """Like `barred_zones`, but the only copy in a leader zone must also stay in that zone."""
        zone = self.hosts[source].zone
        if zone in self.required_zones and not self.other_zones(group, source)[zone]:
            return {host.zone for host in self.hosts.values()} - {zone}
        return self.barred_zones(group, source)

    def can_take_replica(self, node: int, group: GroupView, reserve: bool = True) -> bool:
        """Whether the node lacks the group, has room for it, reaches its leader, and has not just failed to copy it.
        With `reserve` it must also reach the other holders, and stay within the limits for its disk and memory."""
        if node in self.holders[group.number] or (group.number, node) in self._stalled:
            return False
        if self.unreachable_holder(node, group, reserve):
            return False
        size = self._incoming_bytes[node] + group.bytes
        return not describe_lack_of_capacity(self.hosts[node], size, self.limits if reserve else None)

    def unreachable_holder(self, node: int, group: GroupView, any_holder: bool = False) -> int:
        """Returns the group's leader (with `any_holder`, any of its holders) if the node cannot reach it; otherwise
        0."""
        if not self._has_cuts:
            return 0
        needed = self.holders[group.number] if any_holder else (group.leader,)
        return next((other for other in needed if self.survey.is_link_down(other, node)), 0)

    def worker_name(self, worker: Worker) -> str:
        """Returns the worker's name for use in messages."""
        node, number = worker
        return f"node {node}" if len(self.hosts[node].bounds) == 1 else f"worker {number} of node {node}"

    def plan_move(self, group: GroupView, source: int, target: int, cause: MoveCause, detail: str) -> None:
        """Plans a move. If the source led, then the holder that leads least takes over; for load, the target does."""
        number = group.number
        self._count_group(group, -1)
        self.holders[number] = (target, *(node for node in self.holders[number] if node != source))
        preferred = self.survey.cluster.preferred_leaders(self.holders[number])
        if self.leaders[number] not in preferred:
            heirs = [node for node in self.holders[number] if node in preferred and node in self.usable] or [target]
            if cause is MoveCause.LOAD and target in heirs:
                heirs = [target]
            self.leaders[number] = min(heirs, key=lambda node: self.led.workers[self.worker_for(node, group)])
        self._count_group(group, 1)
        self._mark_transfer_workers_busy(group, source, target)
        self.moving.add(number)
        self.steps.append(MoveReplica(number, cause, detail, source, target, self.leaders[number]))

    def plan_split(self, group: GroupView, at: int, cause: MoveCause, detail: str) -> None:
        """Plans a split. Its halves get steps of their own in a later plan."""
        self.moving.add(group.number)
        self.steps.append(Split(group.number, cause, detail, at, self.leaders[group.number]))

    def assign_leader(self, group: GroupView, target: int) -> None:
        """Counts the group as led by the target; the caller adds the step."""
        self._count_group(group, -1)
        self.leaders[group.number] = target
        self._count_group(group, 1)

    def _mark_transfer_workers_busy(self, group: GroupView, source: int, target: int) -> None:
        """Marks both workers as busy: each sends and receives one replica at a time. A node that is down sends
        nothing."""
        if source in self.hosts and self.hosts[source].serves:
            self.sending.add(self.worker_for(source, group))
        self.receiving.add(self.worker_for(target, group))
        self._incoming_bytes[target] += group.bytes

    def _count_group(self, group: GroupView, sign: int) -> None:
        for node in self.holders[group.number]:
            worker = self.worker_for(node, group)
            self.held.add(worker, sign * group.size)
            self.load[worker] += sign * self.replica_cost(group, node)
            if node == self.leaders[group.number]:
                self.led.add(worker, sign * group.size)
            (self.groups_of[worker].append if sign > 0 else self.groups_of[worker].remove)(group)
