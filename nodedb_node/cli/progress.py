"""Waits for moves, with a progress bar on a terminal. Does I/O: HTTP requests, the clock, the terminal.

Invariant: waiting changes nothing. If it ends early, the exit code is 75 and the move goes on.
"""

from __future__ import annotations

import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

import click

from nodedb_node.admin.status import NodeStatus
from nodedb_node.cli.ask import AdminClient
from nodedb_node.cli.format import format_bytes, replace_control_characters
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.placement.overview import GroupRow, Overview
from nodedb_node.placement.tracker import MoveProgress
from nodedb_node.rpc.orders import AuditMirror, AuditReply, AuditStoredRows

POLL_S = 0.2
SILENT_S = 15.0  # how long the node may fail to reply, as while its control process restarts
BLOCKED_S = 90.0  # longer than it takes to undo a move whose target is silent
RESTART_S = 600.0
STEPS = 1000
GOES_ON = "the cluster goes on with it: see nodedb-node placement status"


class StatusLine:
    """A progress line that is rewritten in place. It is shown only on a terminal."""

    def __init__(self) -> None:
        self._began = self._told = time.monotonic()

    def __call__(self, done: int, expected: int) -> None:
        now = time.monotonic()
        if sys.stderr.isatty() and now - self._told > POLL_S:
            self._told = now
            rate = format_bytes(int(done / (now - self._began)))
            self.update(f"{format_bytes(done)} of about {format_bytes(expected)}, {rate}/s")

    def show_object_count(self, done: int, expected: int) -> None:
        self.update(f"read {done} of at most {expected} objects")

    def update(self, line: str) -> None:
        """Replaces the line."""
        if sys.stderr.isatty():
            click.echo(f"\r\x1b[K{line}", err=True, nl=False)

    def clear(self) -> None:
        if sys.stderr.isatty():
            click.echo("\r\x1b[K", err=True, nl=False)


def run_store_audit_and_wait(asked: AdminClient, kind: type[AuditStoredRows | AuditMirror]) -> AuditReply:
    """Makes the node verify its stored rows, and waits for the result."""
    order, line = kind(secrets.token_hex(8)), StatusLine()
    try:
        while not (found := asked.send_request(order, AuditReply)).done:
            line.update(f"reading the stored rows: {found.share:.0%}")
            time.sleep(POLL_S)
        return found
    finally:
        line.clear()


class ProgressCallback(Protocol):
    """Shows the completed fraction and a text."""

    def __call__(self, share: float, text: str = "", /) -> None: ...


@contextmanager
def progress_bar(label: str) -> Iterator[ProgressCallback]:
    """Shows a progress bar if stderr is a terminal."""
    hidden = not sys.stderr.isatty()
    options = {"show_eta": False, "width": 20, "update_min_steps": 0, "item_show_func": lambda text: text}
    with click.progressbar(length=STEPS, label=label, file=sys.stderr, hidden=hidden, **options) as shown:  # type: ignore[call-overload]
        yield lambda share, text="": shown.update(
            max(0, int(share * STEPS) - shown.pos), replace_control_characters(text)
        )


@contextmanager
def _interruptible_progress_bar(label: str) -> Iterator[ProgressCallback]:
    try:
        with progress_bar(label) as show:
            yield show
    except KeyboardInterrupt:
        raise StartError(ExitCode.TEMPORARY, f"the wait was interrupted; {GOES_ON}") from None


def _poll_placement_overviews(of: AdminClient) -> Iterator[Overview]:
    answered_s = time.monotonic()
    while True:
        try:
            found = of.fetch_overview()
        except StartError as error:
            if time.monotonic() > answered_s + SILENT_S:
                raise StartError(
                    ExitCode.TEMPORARY, f"the node stopped answering; {GOES_ON}, at another node"
                ) from error
        else:
            answered_s = time.monotonic()
            yield found
        time.sleep(POLL_S)


class _BlockedTimer:
    """Ends a wait that has been blocked for too long."""

    def __init__(self) -> None:
        self._free_s = time.monotonic()

    def check(self, blocked: str) -> None:
        if not blocked:
            self._free_s = time.monotonic()
        elif time.monotonic() > self._free_s + BLOCKED_S:
            raise StartError(ExitCode.TEMPORARY, f"{blocked}; {GOES_ON}")


def _move_fraction_copied(move: MoveProgress) -> float:
    return move.bytes / move.bytes_total if move.bytes_total else 0.0


def describe_move_progress(move: MoveProgress) -> str:
    return f"{move.phase}, {format_bytes(move.bytes)} of {format_bytes(move.bytes_total)}"


def wait_for_move(of: AdminClient, group: int, target: int, epoch: int) -> None:
    """Returns when the move that began at this epoch has finished; StartError if it was undone."""
    timer = _BlockedTimer()
    with _interruptible_progress_bar(f"group {group} to node {target}") as show:
        for found in _poll_placement_overviews(of):
            if undone := next((one for one in found.undone if (one.group, one.epoch) == (group, epoch)), None):
                raise StartError(
                    ExitCode.UNAVAILABLE, f"the move was undone because {undone.why}: see nodedb-node status"
                )
            if any((move.group, move.epoch) == (group, epoch) for move in found.moves):
                move = next(move for move in found.status.moves if move.group == group)
                show(_move_fraction_copied(move), move.blocked or describe_move_progress(move))
                timer.check(move.blocked)
            elif found.epoch > epoch and group < len(found.groups) and target in found.groups[group].voters:
                show(1.0, "done")
                return
            else:
                timer.check(f"group {group} is not reported at node {target}")


def wait_for_group(of: AdminClient, group: int, leader: int = 0) -> GroupRow:
    """Waits until the group exists and is led by `leader` (0: by any node), and returns it."""
    timer = _BlockedTimer()
    with _interruptible_progress_bar(f"group {group}") as show:
        for found in _poll_placement_overviews(of):
            row = found.groups[group] if group < len(found.groups) else None
            if row is not None and row.leader and leader in (0, row.leader):
                show(1.0, "done")
                return row
            timer.check(f"node {leader} does not lead group {group}" if leader else f"group {group} has no leader")
    raise AssertionError("overviews never end")


def wait_for_workers(of: AdminClient, number: int, count: int) -> None:
    """Returns when the node is ready with this many workers. The node that is asked may be the one that restarts."""
    end_s, began = time.monotonic() + RESTART_S, False
    with _interruptible_progress_bar(f"node {number}") as show:
        while time.monotonic() < end_s:
            try:
                node = next((one for one in of.fetch_status().nodes if one.number == number), None)
            except StartError:
                node = None
            began = began or node is None or node.wanted_workers == count
            if node is not None and node.workers == count and _is_ready_after_restart(node):
                show(1.0, "done")
                return
            if node is not None and began and count not in (node.workers, node.wanted_workers):
                line = f"node {number} could not start with {count} workers, and keeps {node.workers}: its log says why"
                raise StartError(ExitCode.UNAVAILABLE, line)
            show(0.5, "catching up") if node is not None and node.workers == count else show(0.0, "restarting")
            time.sleep(POLL_S)
    raise StartError(ExitCode.TEMPORARY, f"node {number} is not ready yet; it goes on: see nodedb-node node list")


def _is_ready_after_restart(node: NodeStatus) -> bool:
    """Whether the node is ready, and the report is from after its restart."""
    told = node.report
    return told is not None and told.ready and node.reached == node.workers and not any(r.reason for r in told.replicas)


def wait_for_drain(of: AdminClient, node: int) -> None:
    """Returns when the node holds no groups any more."""
    timer, total = _BlockedTimer(), 0
    with _interruptible_progress_bar(f"draining node {node}") as show:
        for found in _poll_placement_overviews(of):
            left = found.copies.get(node, 0)
            total = max(total, left)
            if not left:
                show(1.0, "done")
                return
            if node not in found.draining:
                raise StartError(ExitCode.UNAVAILABLE, f"the drain of node {node} was cancelled")
            moves = [move for move in found.status.moves if move.source == node]
            blocked = next(iter([move.blocked for move in moves] or found.waiting), "")
            show(
                (total - left + sum(map(_move_fraction_copied, moves))) / total,
                blocked or f"{left} of {total} groups left",
            )
            timer.check(blocked)
