"""nodedb-node vshard: the 1024 vShards that the keys are divided into."""

from __future__ import annotations

import click

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.format import format_bytes, format_table
from nodedb_node.cli.progress import wait_for_group, wait_for_move
from nodedb_node.errors import ExitCode
from nodedb_node.partition import VSHARDS
from nodedb_node.placement.overview import VShardRow, busiest_vshards
from nodedb_node.routing.table import SLOTS_PER_VSHARD
from nodedb_node.rpc.orders import MoveVShard, SplitStarted

COLUMNS = ("vshard", "slots", "group", "leader", "size", "cmd/s", "cores")


@click.group("vshard")
def command() -> None:
    """The vShards: 16 hash slots each, and the smallest unit that a group can have."""


@command.command("list")
@click.option("--top", type=click.IntRange(min=1), metavar="N", help="Show only the N busiest, in order.")
@with_node_options
def list_vshards(top: int | None, **asked: str | None) -> int:
    """Show each vShard's group, size and load during the last few seconds. Size and cores are estimates."""
    found = AdminClient(**asked).fetch_overview()
    for line in format_table(COLUMNS, map(_format_row, busiest_vshards(found.vshards, top) if top else found.vshards)):
        click.echo(line)
    if missing := VSHARDS - len(found.vshards):
        click.echo(f"{missing} vShards are not shown because no leader reports them: see nodedb-node group list")
    return ExitCode.OK.value


@command.command("move")
@click.argument("vshard", type=int)
@click.option("--to", "target", type=int, required=True, metavar="NODE", help="The node that is to hold and lead it.")
@click.option("--no-wait", is_flag=True, help="Return as soon as the move is recorded.")
@with_node_options
def move_vshard_to_node(vshard: int, target: int, no_wait: bool, **asked: str | None) -> int:
    """Make VSHARD a pinned group of its own, which NODE holds and leads."""
    of = AdminClient(**asked)
    moving = of.send_request(MoveVShard(vshard, target), SplitStarted)
    if moving.epoch and not no_wait:
        wait_for_move(of, moving.group, target, moving.epoch)
    if not no_wait:
        wait_for_group(of, moving.group, target)
    click.echo(f"vShard {vshard} is group {moving.group}")
    return ExitCode.OK.value


def _format_row(row: VShardRow) -> tuple[str, ...]:
    slots = f"{row.vshard * SLOTS_PER_VSHARD}-{(row.vshard + 1) * SLOTS_PER_VSHARD - 1}"
    load = str(row.commands_per_second), f"{row.cores:.3f}"
    return (str(row.vshard), slots, str(row.group), str(row.leader), format_bytes(row.bytes), *load)
