"""nodedb-node mirror: a read-only copy in another cluster. Does I/O: HTTP requests, the clock and the terminal."""

from __future__ import annotations

import math
import time
from contextlib import suppress

import click
import msgspec

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.format import replace_control_characters
from nodedb_node.cli.progress import StatusLine, run_store_audit_and_wait
from nodedb_node.config import host_and_port
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.membership.mirrors import NEED_OPERATOR, MirroringStatus, MirrorStatus
from nodedb_node.mirror.texts import format_iso_time, mirror_lines
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc import orders

POLL_S = 0.05
REQUEST_S = 1.0
SILENT_S = 30.0  # how long the node may fail to reply during a wait
CATCH_UP_S = 30.0
HANDOVER_S = 60.0
SHOWN = 20  # the most differing vShards that are listed
EQUAL = "are equal in the source and the mirror"
COPY_AGAIN = "nodedb-node mirror follow with --discard copies it again"
ANEW = "nodedb-node mirror follow with --discard makes it a mirror again"


@click.group("mirror")
def command() -> None:
    """Keep a read-only copy of a cluster in another place, and take over there."""


def _fetch_mirror_status(asked: AdminClient) -> MirrorStatus:
    return asked.send_request(orders.GetMirroringStatus(), MirroringStatus).mirror


def _wait_for_status(asked: AdminClient, progress: StatusLine, end_s: float) -> MirrorStatus:
    """Fetches the mirror's status from a node that may still be starting. Raises the last error after `end_s`."""
    while True:
        try:
            return _fetch_mirror_status(asked)
        except StartError as error:
            if time.monotonic() >= end_s:
                raise
            progress.update(replace_control_characters(f"waiting for the node: {error}"))
            time.sleep(REQUEST_S)


@command.command("token")
@with_node_options
def create_mirror_token(**where: str | None) -> int:
    """At the source: print the line that starts a new mirror. It admits one mirror, within a day."""
    made = AdminClient(**where).send_request(orders.CreateMirrorToken(), orders.MirrorToken)
    host = f"[{made.host}]" if ":" in made.host else made.host
    click.echo(f"nodedb-node start --mirror {host}:{made.port} --token {made.token}")
    return ExitCode.OK.value


@command.command("status", short_help="Show the cluster's role and its mirrors.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@with_node_options
def show_mirror_status(as_json: bool, **where: str | None) -> int:
    """Show the cluster's role, and the state and the lag of each mirror."""
    found = _fetch_mirror_status(AdminClient(**where))
    click.echo(
        msgspec.json.encode(found) if as_json else "\n".join(map(replace_control_characters, mirror_lines(found)))
    )
    return ExitCode.OK.value


@command.command("wait", short_help="Wait until a mirror has caught up.")
@click.option(
    "--timeout", type=click.FloatRange(0), metavar="SECONDS", help="Give up with exit code 75 (default: never)."
)
@with_node_options
def wait_for_mirror_catch_up(timeout: float | None, **where: str | None) -> int:
    """At the mirror: wait until everything that the source has acknowledged so far is visible."""
    asked, progress, answered_s = AdminClient(**where), StatusLine(), time.monotonic()
    end_s = math.inf if timeout is None else answered_s + timeout
    try:
        status = _wait_for_status(asked, progress, min(end_s, answered_s + SILENT_S))
        last, answered_s = orders.MirrorWaitResult(False, "", 0.0, status), time.monotonic()
        while not last.done:
            line = replace_control_characters(next(mirror_lines(last.status)))
            if last.status.role != "mirror":
                raise StartError(ExitCode.UNAVAILABLE, "this cluster is not a mirror: run this at the mirror")
            if last.status.state in NEED_OPERATOR:
                raise StartError(ExitCode.DATA, line)
            if time.monotonic() > end_s:
                raise StartError(ExitCode.TEMPORARY, f"the time is up; {line}")
            progress.update(line)
            try:
                seconds = max(0.0, min(REQUEST_S, end_s - time.monotonic()))
                last = asked.send_request(
                    orders.WaitForMirror(seconds, last.run, last.since_s), orders.MirrorWaitResult
                )
                answered_s = time.monotonic()
            except StartError:
                if time.monotonic() > answered_s + SILENT_S:
                    raise
                time.sleep(REQUEST_S)
    finally:
        progress.clear()
    return ExitCode.OK.value


@command.command("verify", short_help="Compare a mirror with its source.")
@click.option(
    "--timeout",
    type=click.FloatRange(0),
    default=120,
    show_default=True,
    metavar="SECONDS",
    help="Begin no further attempt after this time.",
)
@with_node_options
def compare_mirror_with_source(timeout: float, **where: str | None) -> int:
    """At the mirror: compare its data with the source's by hashes at the same log indexes, while both keep serving.
    The nodes of both also read all their stored rows.

    Exit code 65 when they differ or a disk is damaged, and 75 when some vShards could not be compared."""
    asked, progress, end_s = AdminClient(**where), StatusLine(), time.monotonic() + timeout
    left, suspects, different = set(range(VSHARDS)), set[int](), set[int]()
    try:
        while True:
            found = asked.send_request(orders.VerifyMirror(sorted(left)), orders.VerifyMirrorReply)
            line = replace_control_characters(found.problem or next(mirror_lines(found.status)))
            if found.status.state in NEED_OPERATOR:
                raise StartError(ExitCode.DATA, line)
            different |= suspects.intersection(found.different)  # a difference counts when it is seen twice
            suspects.update(found.different)
            left -= {*found.equal, *different}
            if not left or (time.monotonic() > end_s and not found.different):
                break
            progress.update(f"compared {VSHARDS - len(left)} of {VSHARDS} vShards; {line}")
            time.sleep(REQUEST_S if found.problem else 4 * POLL_S)
    finally:
        progress.clear()
    if different:
        shown = ", ".join(map(str, sorted(different)[:SHOWN])) + (" and more" if len(different) > SHOWN else "")
        click.echo(f"the mirror DIFFERS from its source in vShard {shown}: {COPY_AGAIN}")
    if left:
        click.echo(f"{len(left)} vShards could not be compared; {line}")
    stored = run_store_audit_and_wait(asked, orders.AuditMirror)
    for damage in stored.damage:
        click.echo(f"DAMAGED on disk: {replace_control_characters(damage)}")
    if stored.problem:
        click.echo(f"some stored rows were not read: {replace_control_characters(stored.problem)}", err=True)
    verdict = "were written alike, but a damaged node now holds other rows" if stored.damage else EQUAL
    click.echo(f"{VSHARDS - len(left) - len(different)} of {VSHARDS} vShards {verdict}")
    code: ExitCode = ExitCode.DATA if different or stored.damage else ExitCode.TEMPORARY if left else ExitCode.OK
    return code.value


@command.command("promote")
@click.option("--force", is_flag=True, help="Promote even if the source still answers.")
@with_node_options
def promote_mirror(force: bool, **where: str | None) -> int:
    """At the mirror, after a disaster: stop following, and take writes.

    This does not stop the old source. If it still runs, the two clusters diverge, so that needs --force."""
    moment_ms, undid_switch = msgspec.structs.astuple(
        AdminClient(**where).send_request(orders.PromoteMirror(force), orders.PromoteMirrorReply)
    )
    reach = (
        f", and has every write that the source acknowledged before {format_iso_time(moment_ms)}" if moment_ms else ""
    )
    click.echo(f"promoted: this cluster takes writes{reach}")
    if undid_switch:
        click.echo(f"the switch is undone, but the mirror may have taken over too: keep clients away from it; {ANEW}")
    return ExitCode.OK.value


@command.command("switch")
@click.argument("name", default="")
@with_node_options
def swap_source_and_mirror(name: str, **where: str | None) -> int:
    """At the source: swap the roles with the mirror. Nothing is lost or copied.

    Writes are refused from the moment that the source is fenced until the mirror has applied the last one."""
    asked, progress, end_s = AdminClient(**where), StatusLine(), time.monotonic() + CATCH_UP_S
    try:
        while not (found := asked.send_request(orders.SwitchMirrorRoles(name), orders.RoleSwitch)).begun:
            if time.monotonic() > end_s:
                line = f"nothing was changed, because mirror {found.name} does not follow within a second"
                raise StartError(ExitCode.TEMPORARY, f"{line}: see nodedb-node mirror status")
            progress.update(f"waiting for mirror {found.name} to catch up")
            time.sleep(4 * POLL_S)
        progress.update(f"handing over to mirror {found.name}")
        problem = _await_mirror_takeover(asked)
    finally:
        progress.clear()
    click.echo(f"switched: {found.name} takes writes, and this cluster is its mirror")
    if problem:
        click.echo(f"this cluster cannot follow yet: {replace_control_characters(problem)}")
    return ExitCode.OK.value


def _await_mirror_takeover(asked: AdminClient) -> str:
    """Waits until the mirror has taken over. Returns why this cluster cannot follow, if it cannot."""
    end_s, now, is_noted = time.monotonic() + HANDOVER_S, MirrorStatus(), False
    while time.monotonic() < end_s:
        with suppress(StartError):  # the switch continues even if this node is down
            now = _fetch_mirror_status(asked)
        if now.role == "mirror" and (now.handed_over or not now.switching):
            return now.problem if now.handed_over else ""
        if now.role == "source" and is_noted:
            raise StartError(ExitCode.UNAVAILABLE, "the switch was undone by a promotion: this cluster takes writes")
        is_noted |= now.switching
        time.sleep(POLL_S)
    line = (
        "this cluster is fenced, but the mirror has not confirmed "
        f"that it took over ({replace_control_characters(now.problem)})"
    )
    advice = "the switch goes on when it is back; if it is lost, nodedb-node mirror promote reopens this cluster"
    raise StartError(ExitCode.TEMPORARY, f"{line}: {advice}; if it was promoted, this cluster needs mirror follow")


@command.command("remove")
@click.argument("name")
@with_node_options
def remove_mirror(name: str, **where: str | None) -> int:
    """At the source: stop serving a mirror, or revoke its token. The mirror keeps its data."""
    AdminClient(**where).send_request(orders.RemoveMirror(name), orders.SuccessReply)
    click.echo(f"removed mirror {name}")
    return ExitCode.OK.value


@command.command("follow")
@click.argument("source", metavar="HOST:PORT")
@click.option("--token", "written", required=True, metavar="TOKEN", help="From nodedb-node mirror token at the source.")
@click.option("--discard", is_flag=True, help="Replace all data of this cluster by the source's.")
@with_node_options
def become_mirror(source: str, written: str, discard: bool, **where: str | None) -> int:
    """Make this cluster a mirror of another one.

    It refuses writes at once, and serves its old data until it has fetched a complete copy. A mirror that only needs
    another address or token of the same source keeps its data, and needs no --discard."""
    try:
        host, port = host_and_port(source)
    except ValueError as error:
        raise StartError(
            ExitCode.USAGE, f"{source}: expected HOST:PORT, as nodedb-node mirror token prints it"
        ) from error
    AdminClient(**where).send_request(orders.FollowSource(host, port, written, discard), orders.SuccessReply)
    click.echo(f"this cluster is a mirror of {source}; next: nodedb-node mirror wait")
    return ExitCode.OK.value
