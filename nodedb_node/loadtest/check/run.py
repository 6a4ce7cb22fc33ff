"""A check from its first connection to its report. Does I/O: signals and the terminal."""

import signal
import time
from collections import Counter
from contextlib import suppress

import click

from nodedb_node.loadtest.check.clients import CheckingClients, CheckPlan
from nodedb_node.loadtest.check.outcomes import Fault
from nodedb_node.loadtest.check.session import Session
from nodedb_node.loadtest.crew import LoadError

POLL_S = 0.2


def run_check(plan: CheckPlan, seconds: float, keep: bool) -> bool:
    """Returns whether the cluster passed. Raises LoadError if the check is incomplete and has found no violation."""
    for door in plan.doors:
        door.open().close()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    clients = CheckingClients(plan)
    examples_shown = 0
    try:
        examples_shown = _run_clients(clients, seconds)
        _require_writes(clients)
        clients.check_final_state()
    except LoadError as error:
        if not clients.faults:
            raise
        click.echo(f"the check is incomplete: {error}")
    finally:
        _show_examples(clients, examples_shown)
        click.echo("\n".join(format_nodes(clients.sessions)))
        _clean_up(clients, keep)
    counts = ", ".join(f"{clients.faults[fault]:,} {fault}" for fault in Fault)
    click.echo(f"{'FAILED' if clients.faults else 'passed'}: {counts}")
    return not clients.faults


def _run_clients(clients: CheckingClients, seconds: float) -> int:
    """Returns how many examples of violations it has shown."""
    end_s = time.monotonic() + seconds
    examples_shown = 0
    with suppress(KeyboardInterrupt):
        click.echo(
            f"checking for {seconds:g} s, or until Ctrl-C; keys {clients.plan.prefix}*, seed {clients.plan.seed}"
        )
        clients.start()
        while time.monotonic() < end_s and not clients.stopping.wait(POLL_S):
            examples_shown = _show_examples(clients, examples_shown)
    clients.stop()
    return examples_shown


def _require_writes(clients: CheckingClients) -> None:
    if not (clients.transfers.confirmed or clients.failure):
        raise LoadError("no transfer was applied, so the check proves nothing")


def _show_examples(clients: CheckingClients, start: int) -> int:
    examples = clients.examples[start:]
    for example in examples:
        click.echo(example)
    return start + len(examples)


def _clean_up(clients: CheckingClients, keep: bool) -> None:
    if keep:
        return
    try:
        clients.delete_keys()
    except LoadError:
        click.echo(f"the keys {clients.plan.prefix}* could not be deleted")


def format_nodes(sessions: list[Session]) -> list[str]:
    """A table with a row for each address."""
    addresses = dict.fromkeys(session.door.address for session in sessions)
    width = max(map(len, addresses), default=0)
    lines = [f"{'node':{width}}  operations  longest pause  errors"]
    for address in addresses:
        at_node = [session for session in sessions if session.door.address == address]
        operations = sum(session.successes for session in at_node)
        pause_s = max(session.longest_pause_s for session in at_node)
        errors = sum((session.errors for session in at_node), Counter[str]())
        error_text = ", ".join(f"{count:,} {kind}" for kind, count in errors.most_common()) or "none"
        lines.append(f"{address:{width}}  {operations:10,}  {pause_s:11.2f} s  {error_text}")
    return lines
