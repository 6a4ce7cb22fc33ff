"""Balance by load: measures what groups cost, and relieves workers that stay busy. Pure.

Loads are in cores. They are smoothed over many windows, a worker must be busy in several windows in a row, and a step
must leave the receiver clearly below the giver. Together with the cooldown after each step, this keeps leaders from
swinging back and forth. A group that no other worker could take whole is split, but only if a half could then move.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

from nodedb_node.config import PlacementSection
from nodedb_node.membership.cluster import Cluster, MoveCause
from nodedb_node.membership.placement import SEQUENCER
from nodedb_node.partition import VSHARDS
from nodedb_node.placement.count import CHOICES, PAIR
from nodedb_node.placement.shares import GroupCpuCost, PlanState, Worker
from nodedb_node.placement.steps import TransferLeader
from nodedb_node.placement.survey import ClusterView, GroupView
from nodedb_node.rpc.reports import LoadMeasurements

SMOOTH = 0.1  # the weight of the newest window in the moving average
WINDOWS = 6  # a worker is hot after this many consecutive busy windows
GAIN = 0.25  # after a step, the target's load must be this fraction below the source's current load
LEAST = 0.1  # a step must remove at least this fraction of the source's load
FOLLOW = 0.5  # the cost of following a write or forwarding a command, as a fraction of the leader's cost


def cost_per_command(survey: ClusterView) -> dict[int, GroupCpuCost]:
    """Returns the CPU seconds that each command costs beyond its measured time, by group: for the network, the log and
    so on. The rest of a worker's time is divided among the commands that it leads, follows and forwards. The
    sequencer's time is left out."""
    workers = [(n, worker) for n, host in survey.hosts.items() if host.holdings for worker in host.holdings.workers]
    groups = dict(enumerate(survey.groups))
    led = [(worker, s.group) for n, worker in workers for s in worker.groups if _leader_of(groups, s.group) == n]
    writes = {group: worker.write_share for worker, group in led}
    found: dict[int, GroupCpuCost] = {}
    for node, worker in workers:
        own = [groups[state.group] for state in worker.groups if state.group in writes]
        work = sum(g.commands_per_second * (1 if g.leader == node else FOLLOW * writes[g.number]) for g in own)
        work += FOLLOW * worker.forwarded_per_second
        measured = sum(sum(state.cpu_us) + state.follow_us for state in worker.groups) / 1e6
        price = max(0.0, worker.cores - worker.sequencer_cores - measured) / work if work else 0.0
        found |= {g.number: GroupCpuCost(price, price * FOLLOW * worker.write_share) for g in own if g.leader == node}
    return found


def _measured_follower_cores(survey: ClusterView) -> dict[int, float]:
    """Returns the time that following each group takes. The least counts, since a former leader reports more."""
    found: dict[int, float] = {}
    for state in (state for host in survey.hosts.values() if host.holdings for state in host.holdings.groups):
        if not state.leads and state.votes:
            found[state.group] = min(found.get(state.group, 1.0), state.follow_us / 1e6)
    return found


def _leader_of(groups: dict[int, GroupView], number: int) -> int:
    return groups[number].leader if number in groups else 0


def _sequencer_cpu_load(survey: ClusterView, group: GroupView) -> float:
    """Returns the cores spent on ordering distributed transactions. That load moves with the leadership of group 0."""
    holdings = survey.hosts[group.leader].holdings if group.number == SEQUENCER else None
    return sum(worker.sequencer_cores for worker in holdings.workers) if holdings else 0.0


class LoadMeter:
    """The smoothed cost of each group, and the workers that have been busy for long."""

    def __init__(self) -> None:
        self.costs: dict[int, GroupCpuCost] = {}
        self._busy_windows = Counter[Worker]()
        self._weights = [0.0] * VSHARDS  # smoothed GroupView.weights, by vShard
        self._ranges: list[tuple[int, int]] = []  # the vShard ranges of the groups in `costs`

    @property
    def hot_workers(self) -> list[Worker]:
        return [worker for worker, windows in self._busy_windows.items() if windows >= WINDOWS]

    def export_state(self) -> LoadMeasurements:
        """Returns the meter's state, so that another node can continue from it."""
        return LoadMeasurements(
            costs={group: cost for group, cost in self.costs.items() if any(cost)},
            busy=tuple((*worker, windows) for worker, windows in self._busy_windows.items()),
            rates={vshard: rate for vshard, rate in enumerate(self._weights) if rate},
            ranges=tuple(self._ranges),
        )

    def import_state(self, measured: LoadMeasurements) -> None:
        self.costs = {group: GroupCpuCost(*cost) for group, cost in measured.costs.items()}
        self._busy_windows = Counter({(node, worker): windows for node, worker, windows in measured.busy})
        self._weights = [measured.rates.get(vshard, 0.0) for vshard in range(VSHARDS)]
        self._ranges = list(measured.ranges)

    def apply_splits(self, cluster: Cluster) -> None:
        """Divides the cost of each group that has split among its parts, by their weights."""
        if cluster.count == len(self._ranges):
            return
        before, self._ranges = self._ranges, cluster.ranges()
        for parent, (first, last) in enumerate(before):
            cost, whole = self.costs.get(parent, GroupCpuCost()), sum(self._weights[first : last + 1])
            for number, (start, end) in enumerate(self._ranges):
                if whole and first <= start <= last:
                    share = sum(self._weights[start : end + 1]) / whole
                    self.costs[number] = GroupCpuCost(share * cost.lead, share * cost.follow)

    def record_window(self, survey: ClusterView, limits: PlacementSection, now_s: int) -> None:
        """Updates the smoothed costs from the reports at the end of a window. A group without a leader keeps its
        cost."""
        self.apply_splits(survey.cluster)
        following = _measured_follower_cores(survey)
        for number, price in cost_per_command(survey).items():
            group, old = survey.groups[number], self.costs.get(number, GroupCpuCost())
            if len(group.rates) != group.size:
                continue  # the rates were measured before a split
            for vshard, weight in enumerate(group.weights, group.first):
                self._weights[vshard] += SMOOTH * (weight - self._weights[vshard])
            rate = group.commands_per_second
            lead = sum(group.cpu_us) / 1e6 + rate * price.lead + _sequencer_cpu_load(survey, group)
            cost = GroupCpuCost(lead, following.get(number, 0.0) + rate * price.follow)
            self.costs[number] = GroupCpuCost(*(was + SMOOTH * (now - was) for was, now in zip(old, cost, strict=True)))
        self.count_busy_windows(survey, limits, now_s)

    def count_busy_windows(self, survey: ClusterView, limits: PlacementSection, now_s: int) -> None:
        """Counts one more window for each worker that is busy by the smoothed costs."""
        shares = PlanState(survey, self.costs, limits, now_s)
        busy = [worker for worker, load in shares.load.items() if load > shares.busy]
        self._busy_windows = Counter({worker: self._busy_windows[worker] + 1 for worker in busy})


class _ReliefStep(NamedTuple):
    """A step that would relieve a hot worker. Greater is better: leader transfers beat moves, then more relief wins."""

    hands_over: bool
    relief: float
    group: int
    target: Worker


def relieve_hot_workers(shares: PlanState, hot: Collection[Worker]) -> Iterator[str]:
    """Plans one step for each hot worker, the busiest first. Yields a line about each one that no step helps."""
    for source in sorted(hot, key=lambda worker: -shares.load[worker]):
        load = shares.load[source]
        if load <= shares.busy or source[0] not in shares.usable:
            continue
        detail = f"{shares.worker_name(source)} uses {load:.2f} cores"
        way = max(_steps_to_unload_worker(shares, source), default=None)
        if way is None:
            if not _plan_split(shares, source, detail):
                yield f"{detail}, and no single group can be moved to relieve it"
            continue
        group, target = shares.survey.groups[way.group], way.target[0]
        detail += f", {shares.worker_name(way.target)} {shares.load[way.target]:.2f}"
        if way.hands_over:
            shares.assign_leader(group, target)
            shares.moving.add(group.number)
            shares.steps.append(TransferLeader(group.number, MoveCause.LOAD, detail, source[0], target))
        else:
            shares.plan_move(group, source[0], target, MoveCause.LOAD, detail)


def _steps_to_unload_worker(shares: PlanState, source: Worker) -> Iterator[_ReliefStep]:
    load = shares.load[source]
    for group in filter(shares.is_movable, shares.groups_of[source]):
        for hands_over, target, cost in _ways_to_shift_load(shares, source, group):
            if _move_reduces_source_load(shares, source, target, cost):
                yield _ReliefStep(hands_over, load - max(load - cost, shares.load[target] + cost), group.number, target)


def _move_reduces_source_load(shares: PlanState, source: Worker, target: Worker, cost: float) -> bool:
    load = shares.load[source]
    return shares.load[target] + cost < (1 - GAIN) * load and cost > LEAST * load


def _plan_split(shares: PlanState, source: Worker, detail: str) -> bool:
    """Plans to split the costliest group whose lighter half could relieve the worker. Returns whether there is one."""
    free = [group for group in shares.groups_of[source] if shares.is_movable(group)]
    for group in sorted(free, key=lambda group: -shares.replica_cost(group, source[0])):
        if len(group.rates) == group.size > 1 and any(group.weights):
            at, share = best_split_point(group.weights)
            if any(
                _move_reduces_source_load(shares, source, target, share * cost)
                for _, target, cost in _ways_to_shift_load(shares, source, group)
            ):
                shares.plan_split(group, group.first + at, MoveCause.LOAD, f"{detail}, too much of it for this group")
                return True
    return False


def best_split_point(weights: Sequence[int]) -> tuple[int, float]:
    """Returns the cut that divides these weights most evenly, and the lighter part's share. Of equal cuts, the one
    nearest to the heaviest weight wins, which keeps idle vShards away from a busy one."""
    whole, heaviest = sum(weights), weights.index(max(weights))
    cuts = enumerate(accumulate(weights[:-1]), 1)
    at, below = min(cuts, key=lambda cut: (abs(2 * cut[1] - whole), abs(2 * cut[0] - 1 - 2 * heaviest)))
    return at, min(below, whole - below) / whole


def _ways_to_shift_load(shares: PlanState, source: Worker, group: GroupView) -> Iterator[tuple[bool, Worker, float]]:
    """Yields each way to shift the group's load off `source`, as (is a leader transfer, target, load shifted)."""
    node, holders, cost = source[0], shares.holders[group.number], shares.costs[group.number]
    if shares.is_asked_to_lead(group, node):
        return
    is_named = shares.survey.cluster.leaders.get(group.number) in holders
    if shares.leaders[group.number] == node and not is_named and len(holders) != PAIR:
        others = (other for other in shares.possible_leaders(group) if other != node)
        yield from ((True, shares.worker_for(other, group), cost.lead - cost.follow) for other in others)
    if source in shares.sending or shares.replica_cost(group, node) <= LEAST * shares.load[source]:
        return
    barred = shares.zones_barred_for_balancing(group, node)
    idle = [worker for column in shares.workers_by_layout(group) for worker in column if worker not in shares.receiving]
    able = [worker for worker in idle if shares.hosts[worker[0]].zone not in barred]
    able = [worker for worker in able if shares.can_take_replica(worker[0], group)]
    for target in sorted(able, key=shares.load.__getitem__)[:CHOICES]:
        yield False, target, shares.replica_cost(group, node)
