"""nodedb-node group: lists, moves and splits the Raft groups, and chooses their leaders. Does I/O: HTTP, the clock."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import click
import msgspec

from nodedb_node.admin.status import StatusDocument, vshard_ranges_by_group
from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.format import format_table, replace_control_characters
from nodedb_node.cli.progress import wait_for_group, wait_for_move
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.partition import worker_of_vshard
from nodedb_node.placement.load import best_split_point
from nodedb_node.placement.overview import GroupRow
from nodedb_node.routing.table import SLOTS_PER_VSHARD
from nodedb_node.rpc.orders import (
    CancelMove,
    MoveGroup,
    MoveStarted,
    SplitGroup,
    SplitStarted,
    SuccessReply,
    TransferLeadership,
    UnpinGroup,
)
from nodedb_node.rpc.reports import ReplicaReport

TRANSFER_S = 15.0  # a report of another node may be five seconds old
POLL_S = 0.2
COLUMNS = ("group", "slots", "worker", "leader", "replicas", "may fail", "state", "")
REPLICA_COLUMNS = ("node", "role", "term", "committed", "applied", "")


class NodeReplica(NamedTuple):
    """A replica and the number of its node."""

    node: int
    replica: ReplicaReport


@click.group("group")
def command() -> None:
    """The groups that the keys are in: each is replicated by itself, and has one leader."""


@command.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print JSON: vShards, leader, voters, learners, pinned.")
@with_node_options
def list_groups(as_json: bool, **asked: str | None) -> int:
    """List the groups. Each has its slots, its leader, its replicas, how many of them may fail, and its state."""
    if as_json:
        click.echo(msgspec.json.encode(AdminClient(**asked).fetch_overview().groups).decode())
        return ExitCode.OK.value
    of = AdminClient(**asked)
    _fetch_cluster_status(of)  # raises for a single node
    rows = {row.group: row for row in of.fetch_overview().groups if row.leader}
    document = _fetch_cluster_status(of)  # fetched again, since the overview refreshed the nodes' reports
    for line in format_table(
        COLUMNS, (_group_table_row(document, group, rows.get(group)) for group in vshard_ranges_by_group(document))
    ):
        click.echo(replace_control_characters(line))
    return ExitCode.OK.value


@command.command("show")
@click.argument("group", type=int)
@with_node_options
def show_group_replicas(group: int, **asked: str | None) -> int:
    """Show the replicas of one group."""
    document = _fetch_cluster_status(AdminClient(**asked))
    if group not in vshard_ranges_by_group(document):
        raise StartError(ExitCode.USAGE, f"there is no group {group}: they are 0 to {document.groups - 1}")
    for line in group_detail_lines(document, group):
        click.echo(replace_control_characters(line))
    return ExitCode.OK.value


@command.command("transfer")
@click.argument("group", type=int)
@click.argument("node", type=int, required=False)
@click.option("--auto", is_flag=True, help="Let the nodes share the leaderships equally again.")
@with_node_options
def transfer_leadership(group: int, node: int | None, auto: bool, **asked: str | None) -> int:
    """Have NODE lead GROUP, from now on and whenever it can."""
    if auto == (node is not None):
        raise StartError(ExitCode.USAGE, "name the node that is to lead, or --auto")
    of = AdminClient(**asked)
    of.send_request(TransferLeadership(group, node or 0), SuccessReply)
    end = time.monotonic() + TRANSFER_S
    while node is not None and (leader := leader_of(replicas_of_group(_fetch_cluster_status(of), group))) != node:
        if time.monotonic() > end:
            now = f"node {leader} leads it still" if leader else "nobody leads it now"
            line = f"it is decided, but {now}: node {node} takes over when it answers and has caught up"
            raise StartError(ExitCode.TEMPORARY, line)
        time.sleep(POLL_S)
    return ExitCode.OK.value


@command.command("move", short_help="Move one replica of a group to another node.")
@click.argument("group", type=int)
@click.option("--from", "source", type=int, metavar="NODE", help="The node that gives up its copy.")
@click.option("--to", "target", type=int, metavar="NODE", help="The node that gets a copy.")
@click.option("--no-wait", is_flag=True, help="Return as soon as the move is recorded.")
@click.option("--cancel", is_flag=True, help="Undo the move that is under way.")
@click.option("--auto", is_flag=True, help="Unpin the group, so that the planner may move it again.")
@with_node_options
def move_replica(
    group: int, source: int | None, target: int | None, no_wait: bool, cancel: bool, auto: bool, **asked: str | None
) -> int:
    """Move one copy of GROUP to another node while clients keep working. The group is then pinned: until --auto, the
    planner moves it only for a repair."""
    of = AdminClient(**asked)
    if source is not None and target is not None and not (cancel or auto):
        moving = of.send_request(MoveGroup(group, source, target), MoveStarted)
        if not no_wait:
            wait_for_move(of, group, target, moving.epoch)
    elif source is None and target is None and cancel != auto and not no_wait:
        of.send_request(CancelMove(group) if cancel else UnpinGroup(group), SuccessReply)
    else:
        raise StartError(ExitCode.USAGE, "give either --from NODE --to NODE [--no-wait], or --cancel, or --auto")
    return ExitCode.OK.value


@command.command("split", short_help="Split a group in two.")
@click.argument("group", type=int)
@click.option("--at", type=int, metavar="VSHARD", help="The first vShard of the new group (default: the middle).")
@click.option("--by", type=click.Choice(["load", "bytes", "vectors"]), help="Split where this measure is halved.")
@with_node_options
def split_group(group: int, at: int | None, by: str | None, **asked: str | None) -> int:
    """Give the upper vShards of GROUP to a new group while clients keep working. No keys are copied: the new group
    begins on the same nodes. Groups cannot be merged again."""
    if at is not None and by:
        raise StartError(ExitCode.USAGE, "give either --at or --by")
    of = AdminClient(**asked)
    child = of.send_request(SplitGroup(group, _balanced_split_point(of, group, by) if by else at), SplitStarted).group
    first, last = wait_for_group(of, child).vshards
    click.echo(f"group {child} has vShards {first} to {last}")
    return ExitCode.OK.value


def _balanced_split_point(of: AdminClient, group: int, by: str) -> int | None:
    """The vShard that comes nearest to halving the group. None if there is no such group, or it has one vShard."""
    found = of.fetch_overview()
    if not 0 <= group < len(found.groups) or len(set(found.groups[group].vshards)) == 1:
        return None
    rows = [row for row in found.vshards if row.group == group]
    weights = [
        {"load": round(row.cores * 1e6) + row.commands_per_second, "bytes": row.bytes, "vectors": row.vectors}[by]
        for row in rows
    ]
    if len(weights) < 2 or not any(weights):
        raise StartError(ExitCode.UNAVAILABLE, f"no {by} measured for group {group}: give --at, or neither option")
    return rows[best_split_point(weights)[0]].vshard


def _fetch_cluster_status(of: AdminClient) -> StatusDocument:
    document = of.fetch_status()
    if not document.nodes:
        raise StartError(ExitCode.UNAVAILABLE, "this node is alone and leads every group: nodedb-node status --groups")
    return document


def replicas_of_group(document: StatusDocument, group: int) -> list[NodeReplica]:
    """The group's replicas, of all nodes that answer."""
    told = [(node.number, node.report) for node in document.nodes if node.report]
    return [NodeReplica(number, one) for number, report in told for one in report.replicas if one.group == group]


def leader_of(replicas: Iterable[NodeReplica]) -> int:
    """Returns the leader according to the replicas with the newest term, or 0 if there is none."""
    return max(((one.replica.term, one.replica.leader) for one in replicas), default=(0, 0))[1]


def _group_table_row(document: StatusDocument, group: int, led: GroupRow | None) -> tuple[str, ...]:
    """Returns a group's table row. `led`, the leader's view, overrides replicas that do not know of their removal
    yet."""
    replicas = [
        one for one in replicas_of_group(document, group) if led is None or one.node in (*led.voters, *led.learners)
    ]
    leader = led.leader if led else leader_of(replicas)
    answering = [node.number for node in document.nodes if node.report]
    nodes = [node for node in answering if node in (*led.voters, *led.learners)] if led else [r.node for r in replicas]
    founding = document.groups - len(document.splits)
    spare = next((one.replica.can_lose for one in replicas if one.node == leader), None)
    return (
        str(group),
        _format_slot_range(document, group),
        str(worker_of_vshard(vshard_ranges_by_group(document)[group].start, founding, len(document.workers))),
        str(leader or "NONE"),
        " ".join(map(str, nodes)) or "NONE ANSWERS",
        "-" if spare is None else str(spare),
        _describe_states(replicas),
        "; ".join(_group_remarks(document, group, replicas, leader)),
    )


def _describe_states(replicas: list[NodeReplica]) -> str:
    unusual = [f"{one.replica.state} on {one.node}" for one in replicas if one.replica.state != "live"]
    return ", ".join(unusual) or ("live" if replicas else "-")


def _format_slot_range(document: StatusDocument, group: int) -> str:
    vshards = vshard_ranges_by_group(document)[group]
    return f"{vshards[0] * SLOTS_PER_VSHARD}-{(vshards[-1] + 1) * SLOTS_PER_VSHARD - 1}"


def _group_remarks(document: StatusDocument, group: int, replicas: Iterable[NodeReplica], leader: int) -> Iterator[str]:
    if wanted := document.leaders.get(group):
        yield "led as asked for" if wanted == leader else f"node {wanted} is to lead"
    if group in document.pinned:
        yield "pinned"
    yield from (f"moving from node {m.source} to node {m.target}" for m in document.moves if m.group == group)
    yield from (f"node {one.node}: {one.replica.reason}" for one in replicas if one.replica.reason)


def group_detail_lines(document: StatusDocument, group: int) -> Iterator[str]:
    """Yields the output of `group show`, with a line for each replica."""
    replicas = replicas_of_group(document, group)
    leader = leader_of(replicas)
    yield f"group {group}, slots {_format_slot_range(document, group)}"
    yield from _group_remarks(document, group, (), leader)
    yield from format_table(REPLICA_COLUMNS, (_replica_table_row(one, leader) for one in replicas))
    silent = [node.number for node in document.nodes if node.report is None]
    if silent:
        yield f"no answer from node {' and '.join(map(str, silent))}: a replica there is not shown"


def _replica_table_row(one: NodeReplica, leader: int) -> tuple[str, ...]:
    """A replica's row. One that said it was leader is shown as a follower if another one leads by now."""
    replica = one.replica
    role = "follower" if replica.role == "leader" and one.node != leader else replica.role
    return (str(one.node), role, str(replica.term), str(replica.commit), str(replica.applied), replica.reason)
