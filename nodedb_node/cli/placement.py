"""nodedb-node placement: what the planner is doing and why, and a switch to pause it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import click
import msgspec

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.format import format_table, replace_control_characters
from nodedb_node.cli.progress import describe_move_progress
from nodedb_node.errors import ExitCode
from nodedb_node.placement.overview import Overview, PlannedStep
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.rpc.orders import PauseBalancing, SuccessReply

MOVE_COLUMNS = ("group", "from", "to", "progress", "carrier", "reason", "blocked")
STEP_COLUMNS = ("step", "group", "from", "to", "reason")
UNDONE_SHOWN = 3


@click.group("placement")
def command() -> None:
    """How the cluster spreads its groups over the nodes."""


@command.command("status")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@with_node_options
def show_placement_status(as_json: bool, **asked: str | None) -> int:
    """Show the moves under way, and whether the cluster is settled."""
    found = AdminClient(**asked).fetch_overview()
    return _print_lines([msgspec.json.encode(found.status).decode()] if as_json else format_placement_status(found))


@command.command("plan")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@with_node_options
def show_placement_plan(as_json: bool, **asked: str | None) -> int:
    """Show the planner's next steps with their reasons. This changes nothing."""
    found = AdminClient(**asked).fetch_overview()
    parts = {"steps": found.steps, "waiting": found.waiting, "notes": found.notes}
    return _print_lines([msgspec.json.encode(parts).decode()] if as_json else format_placement_plan(found))


@command.command("pause")
@with_node_options
def pause_balancing(**asked: str | None) -> int:
    """Stop balancing the cluster. Repairs, drains and moves that have begun continue."""
    AdminClient(**asked).send_request(PauseBalancing(True), SuccessReply)
    return ExitCode.OK.value


@command.command("resume")
@with_node_options
def resume_balancing(**asked: str | None) -> int:
    """Balance by count and load again."""
    AdminClient(**asked).send_request(PauseBalancing(False), SuccessReply)
    return ExitCode.OK.value


def _print_lines(lines: Iterable[str]) -> int:
    for line in lines:
        click.echo(replace_control_characters(line))
    return ExitCode.OK.value


def _replica_move_table_row(move: MoveProgress) -> tuple[str, ...]:
    carrier = f"{move.carrier} ({move.carrier_reason})" if move.carrier_reason else move.carrier
    return (
        str(move.group),
        str(move.source),
        str(move.target),
        describe_move_progress(move),
        carrier,
        move.reason,
        move.blocked,
    )


def format_placement_status(found: Overview) -> Iterator[str]:
    status = found.status
    yield ("settled" if status.settled else "not settled") + ("; balancing is paused" if status.paused else "")
    if status.moves:
        yield from format_table(MOVE_COLUMNS, map(_replica_move_table_row, status.moves))
    if any(not step.paused for step in found.steps):
        yield "more steps are about to begin: nodedb-node placement plan lists them"
    yield from found.waiting
    for undone in found.undone[-UNDONE_SHOWN:]:
        yield f"an earlier move of group {undone.group} to node {undone.target} was undone because {undone.why}"


def _planned_step_table_row(step: PlannedStep) -> tuple[str, ...]:
    if step.at:
        return f"split at {step.at}", str(step.group), "-", "-", step.reason
    return step.kind, str(step.group), str(step.source), str(step.target), step.reason


def format_placement_plan(found: Overview) -> Iterator[str]:
    if found.steps:
        yield from format_table(STEP_COLUMNS, map(_planned_step_table_row, found.steps))
    else:
        yield "nothing to begin" + (" until the moves under way have finished" if found.status.moves else "")
    if any(step.paused for step in found.steps):
        yield "balancing is paused: these steps begin after nodedb-node placement resume"
    yield from found.waiting
    yield from found.notes
