"""Balance by count: every worker holds and leads about as many vShards as any other. Pure.

A node's share therefore follows from its number of workers. Empty groups count like full ones, so a new node does not
stay empty. A step is planned only if it evens the counts (VShardCounts.improves_balance), and never if it makes a
worker busy: that would undo a step for load. Groups that are too large for even counts are split first.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from nodedb_node.membership.cluster import MoveCause
from nodedb_node.membership.placement import has_five_voters
from nodedb_node.partition import VSHARDS
from nodedb_node.placement.shares import PlanState, Worker
from nodedb_node.placement.steps import TransferLeader
from nodedb_node.placement.survey import GroupView

CHOICES = 8  # moves that are compared for one worker
CALM = 0.75  # a step may raise a worker's load to this fraction of the busy threshold
NEGLIGIBLE = 0.02  # a group that costs less than this fraction of the busy threshold can go anywhere
CHAIN_MAX = 32  # the most workers that one search for a chain of leader transfers visits
PAIR = 2
OFF_SHARE = 0.25  # the fraction by which a node's leaderships may differ from its fair share


def max_group_size(workers: Sequence[int]) -> int:
    """Returns the largest group size with which every worker can lead a group, and every node about its share.
    `workers` has each node's worker count. The result depends on nothing else, so neither load nor an operator's
    request causes such a split."""
    total, size = sum(workers), VSHARDS

    def is_near_fair_share(count: int) -> bool:
        share = count * VSHARDS  # `share` and `step` are scaled by `total` to stay integers
        step = size * total
        return max(share % step, -share % step) <= OFF_SHARE * share

    while size > 1 and not (size * total <= VSHARDS and all(map(is_near_fair_share, set(workers)))):
        size //= 2
    return size


def split_large_groups(shares: PlanState) -> None:
    """Plans to halve the groups that are too large to be shared out evenly. A two-node cluster has one leader, so it
    needs no splits."""
    workers = [len(host.bounds) for host in shares.hosts.values() if host.staying]
    size = max_group_size(workers) if len(workers) > PAIR else VSHARDS
    detail = f"{sum(workers)} workers on {len(workers)} nodes need groups of at most {size} vShards"
    for group in shares.survey.groups:
        if group.size > size and shares.is_movable(group):
            shares.plan_split(group, group.first + group.size // 2, MoveCause.COUNT, detail)


def eligible_target_workers(
    shares: PlanState, group: GroupView, barred: set[str], reserve: bool = True
) -> list[Worker]:
    """Returns workers outside the barred zones that can take the group. For each worker layout, it returns the emptiest
    idle worker, and the emptiest worker that is receiving another replica if that worker is emptier still."""
    found: list[Worker] = []
    for column in shares.workers_by_layout(group):
        waits = False
        for worker in column:
            busy = worker in shares.receiving
            if (busy and waits) or shares.hosts[worker[0]].zone in barred:
                continue
            if shares.can_take_replica(worker[0], group, reserve):
                found.append(worker)
                if not busy:
                    break
                waits = True
    return found


def balance_replicas(shares: PlanState) -> None:
    """Plans at most one move from each worker, the fullest first."""
    sources = [worker for worker, size in shares.held.workers.items() if size and worker[0] in shares.usable]
    for source in sorted(sources, key=shares.fullness, reverse=True):
        found = [] if source in shares.sending else list(islice(_balancing_moves_from(shares, source), CHOICES))
        if found:
            group, target = min(found, key=lambda move: _move_sort_key(shares, source, *move))
            gives, takes = shares.held.workers[source], shares.held.workers[target]
            detail = f"{shares.worker_name(source)} holds {gives} vShards, {shares.worker_name(target)} holds {takes}"
            shares.plan_move(group, source[0], target[0], MoveCause.COUNT, detail)


def _balancing_moves_from(shares: PlanState, source: Worker) -> Iterator[tuple[GroupView, Worker]]:
    """Yields the moves from `source` that improve the balance. Followers come first, as they need no leader
    transfer."""
    node, held = source[0], shares.held.workers
    for group in sorted(shares.groups_of[source], key=lambda group: shares.leaders[group.number] == node):
        most = held[source] - group.size
        if not _may_rebalance(shares, group) or shares.is_asked_to_lead(group, node):
            continue
        barred = shares.zones_barred_for_balancing(group, node)
        for column in shares.workers_by_layout(group):
            for target in column:
                if target in shares.receiving:
                    continue
                if held[target] > most or not shares.held.improves_balance(source, target, group.size):
                    break
                fits = shares.hosts[target[0]].zone not in barred
                calm = fits and _target_load_stays_low(shares, source, target, shares.replica_cost(group, node))
                if calm and shares.can_take_replica(target[0], group):
                    yield group, target
                    break


def _may_rebalance(shares: PlanState, group: GroupView) -> bool:
    """Whether balancing may touch the group. The sequencer's group is exempt: it is too small to matter, and each
    transfer of its leadership delays transactions."""
    return shares.is_movable(group) and not has_five_voters(shares.survey.cluster, group.number)


def _move_sort_key(shares: PlanState, source: Worker, group: GroupView, target: Worker) -> tuple[float, ...]:
    """Returns a move's sort key: the emptiest target first, then the fewest new peers, since each peer costs a lane."""
    partners = {node for other in shares.groups_of[target] for node in shares.holders[other.number]}
    new = len(set(shares.holders[group.number]) - partners - {source[0]})
    return (*shares.fullness(target), shares.leaders[group.number] == source[0], new, group.bytes)


def _target_load_stays_low(shares: PlanState, source: Worker, target: Worker, cost: float) -> bool:
    after = shares.load[target] + cost
    return cost <= NEGLIGIBLE * shares.busy or after <= CALM * shares.busy or after < CALM * shares.load[source]


def balance_leaders(shares: PlanState) -> None:
    """Plans all changes of leaders at once; the workers carry them out one after the other."""
    before, counts = list(shares.leaders), shares.led.workers.copy()
    changed = True
    while changed:
        changed = False
        for source, _ in shares.led.workers.most_common():
            for group, target in _find_transfer_chain(shares, source):
                shares.assign_leader(group, target)
                changed = True
    for group, old, new in zip(shares.survey.groups, before, shares.leaders, strict=True):
        if old != new:
            giver, taker = shares.worker_for(old, group), shares.worker_for(new, group)
            detail = (
                f"{shares.worker_name(giver)} leads {counts[giver]} vShards, "
                f"{shares.worker_name(taker)} {counts[taker]}"
            )
            shares.steps.append(TransferLeader(group.number, MoveCause.COUNT, detail, old, new))


def _find_transfer_chain(shares: PlanState, source: Worker) -> list[tuple[GroupView, int]]:
    """Returns the shortest chain of leader transfers that takes one group from the source and evens the counts. A
    worker that leads too little may share no group with the source, so workers in between pass on a group of the same
    size."""
    for size in sorted({group.size for group in _groups_with_transferable_leader(shares, source)}, reverse=True):
        chains: dict[Worker, list[tuple[GroupView, int]]] = {source: []}
        for giver in (reached := [source]):
            for group, taker in _possible_leader_transfers(shares, giver, size):
                if taker in chains or len(chains) > CHAIN_MAX:
                    continue
                chains[taker] = [*chains[giver], (group, taker[0])]
                if taker[0] != source[0] and shares.led.improves_balance(source, taker, size):
                    return chains[taker]
                reached.append(taker)
    return []


def _possible_leader_transfers(shares: PlanState, giver: Worker, size: int) -> list[tuple[GroupView, Worker]]:
    found = []
    for group in _groups_with_transferable_leader(shares, giver):
        if group.size == size:
            cost = shares.costs[group.number]
            for node in shares.possible_leaders(group):
                taker = shares.worker_for(node, group)
                if _target_load_stays_low(shares, giver, taker, cost.lead - cost.follow):
                    found.append((group, taker))
    return sorted(found, key=lambda row: shares.led.workers[row[1]])


def _groups_with_transferable_leader(shares: PlanState, worker: Worker) -> list[GroupView]:
    """Returns the groups whose leadership the worker can transfer. A group with two replicas has only one voter."""
    own = (group for group in shares.groups_of[worker] if shares.leaders[group.number] == worker[0])
    return [group for group in own if _may_rebalance(shares, group) and len(shares.holders[group.number]) != PAIR]
