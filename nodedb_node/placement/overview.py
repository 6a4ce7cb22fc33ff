"""The reply to GET /placement: the groups, the moves, the plan and the vShards' loads. The command line shows it. Pure.

The fields of `GroupRow` and `PlacementStatus` are those of `group list --json` and `placement status --json`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

from msgspec import Struct

from nodedb_node.membership.cluster import Cluster, ReplicaMove, UndoneMove
from nodedb_node.placement import load
from nodedb_node.placement.planner import Plan, format_numbered
from nodedb_node.placement.shares import GroupCpuCost
from nodedb_node.placement.steps import MoveReplica, Split, Step
from nodedb_node.placement.survey import ClusterView, GroupView, build_cluster_view
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.rpc.reports import NodeReport, PlacementReport


class GroupRow(Struct, frozen=True):
    """A group's current vShards and members. `leader` is 0 while the group has no leader."""

    group: int
    vshards: tuple[int, int]
    leader: int
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    pinned: bool


class PlacementStatus(Struct, frozen=True):
    """The output of `placement status`. `settled` means that all groups match the plan, and no step is pending."""

    paused: bool
    settled: bool
    moves: tuple[MoveProgress, ...]


class PlannedStep(Struct, frozen=True, rename={"source": "from", "target": "to"}):
    """One step of the plan. `kind` is "move" for a copy, "lead" for a leadership, or "split", whose child begins at the
    vShard `at`. A paused step begins after `placement resume`."""

    kind: str
    group: int
    source: int
    target: int
    reason: str
    paused: bool
    at: int = 0


class VShardRow(Struct, frozen=True):
    """A vShard as its leader measured it during the last few seconds; `cores` is an estimate."""

    vshard: int
    group: int
    leader: int
    bytes: int
    commands_per_second: int
    cores: float
    vectors: int = 0


class Overview(Struct, frozen=True, kw_only=True):
    """The reply to GET /placement. `copies` counts the groups that each node holds or is giving up."""

    epoch: int
    groups: tuple[GroupRow, ...]
    status: PlacementStatus = PlacementStatus(False, False, ())
    steps: tuple[PlannedStep, ...] = ()
    waiting: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    moves: tuple[ReplicaMove, ...] = ()
    undone: tuple[UndoneMove, ...] = ()
    copies: dict[int, int] = {}
    draining: tuple[int, ...] = ()
    vshards: tuple[VShardRow, ...] = ()


def group_rows(survey: ClusterView, reports: Mapping[int, NodeReport]) -> tuple[GroupRow, ...]:
    """Returns a row per group from the reports, which are keyed by node number. Without a report of the leader, the
    members are inferred from the replicas."""
    told: dict[int, list[tuple[int, int, int]]] = {}
    for number, report in reports.items():
        for replica in report.replicas:
            told.setdefault(replica.group, []).append((replica.term, replica.leader, number))
    return tuple(_group_row(survey, group, told.get(group.number, [])) for group in survey.groups)


def _group_row(survey: ClusterView, group: GroupView, replicas: list[tuple[int, int, int]]) -> GroupRow:
    voters = group.state.voters if group.state else tuple(sorted(node for _, _, node in replicas))
    learners = group.state.learners if group.state else ()
    pinned = group.number in survey.cluster.pinned
    return GroupRow(group.number, (group.first, group.last), group.leader, voters, learners, pinned)


def build_overview(
    survey: ClusterView, groups: tuple[GroupRow, ...], moves: list[MoveProgress], plan: Plan
) -> Overview:
    cluster = survey.cluster
    waiting = list(plan.waiting)
    if misplaced := [group for group in survey.misplaced_groups() if cluster.find_group_move(group) is None]:
        waiting.append(f"the members or the leader of {format_numbered('group', misplaced)} are not yet as planned")
    copies = dict.fromkeys(survey.hosts, 0)
    for node in (*(n for place in cluster.places for n in place.holders), *(move.source for move in cluster.moves)):
        copies[node] = copies.get(node, 0) + 1
    return Overview(
        epoch=cluster.epoch,
        groups=groups,
        status=PlacementStatus(cluster.paused, not (moves or plan.steps or waiting), tuple(moves)),
        steps=(
            *(_describe_step(step, False) for step in plan.steps),
            *(_describe_step(step, True) for step in plan.paused),
        ),
        waiting=tuple(waiting),
        notes=plan.notes,
        moves=cluster.moves,
        undone=cluster.undone,
        copies=copies,
        draining=tuple(host.number for host in survey.hosts.values() if not host.staying),
        vshards=tuple(vshard_rows(survey)),
    )


def _describe_step(step: Step, paused: bool) -> PlannedStep:
    if isinstance(step, Split):
        return PlannedStep("split", step.group, step.leader, step.leader, step.reason, paused, step.at)
    kind = "move" if isinstance(step, MoveReplica) else "lead"
    return PlannedStep(kind, step.group, step.source, step.target, step.reason, paused, 0)


def vshard_rows(survey: ClusterView, idle: bool = True) -> list[VShardRow]:
    """Returns a row per vShard, in order, omitting leaderless groups. `idle` includes vShards without commands."""
    prices, rows = load.cost_per_command(survey), []
    for group in survey.groups:
        if group.leader and group.state is not None:
            price = prices.get(group.number, GroupCpuCost()).lead
            vectors = group.state.vectors or [0] * len(group.state.bytes)
            measured = zip(group.state.bytes, group.rates, group.cpu_us, vectors, strict=True)
            for vshard, (size, rate, us, count) in zip(range(group.first, group.last + 1), measured, strict=False):
                if rate or us or idle:
                    cores = round(us / 1e6 + rate * price, 6)
                    rows.append(VShardRow(vshard, group.number, group.leader, size, rate, cores, count))
    return sorted(rows, key=lambda row: row.vshard)


def busiest_vshards(rows: Iterable[VShardRow], count: int) -> list[VShardRow]:
    """Returns the top `count` vShards, ordered by load and then by size."""
    return sorted(rows, key=lambda row: (-row.cores, -row.commands_per_second, -row.bytes))[:count]


def single_node_overview(
    cluster: Cluster, applied: Container[int] = (), own: PlacementReport | None = None
) -> Overview:
    """Returns the overview of a single-node cluster. `applied` has the child groups whose splits are complete."""
    number = cluster.nodes[0].number
    leaders = [number if group < cluster.groups or group in applied else 0 for group in range(cluster.count)]
    rows = tuple(GroupRow(at, run, leaders[at], (number,), (), False) for at, run in enumerate(cluster.ranges()))
    notes = ("this node is alone and leads every group",)
    vshards = tuple(vshard_rows(build_cluster_view(cluster, {number: own}))) if own else ()
    return Overview(
        epoch=cluster.epoch, groups=rows, status=PlacementStatus(False, True, ()), notes=notes, vshards=vshards
    )
