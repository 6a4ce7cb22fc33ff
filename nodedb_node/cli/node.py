"""nodedb-node node: the nodes of the cluster, and how they leave it. Does I/O: the terminal and the clock."""

from __future__ import annotations

import sys
import time

import click

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.progress import wait_for_drain, wait_for_workers
from nodedb_node.cli.status import format_cluster_section
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.rpc.orders import CheckNodeCanStop, DrainNode, RemoveNode, SetWorkers, SuccessReply

AGAIN_S = 1.0


@click.group("node")
def command() -> None:
    """The nodes of the cluster that a running node belongs to."""


@command.command("list")
@with_node_options
def list_nodes(**asked: str | None) -> int:
    """List the nodes and their states."""
    document = AdminClient(**asked).fetch_status()
    if not document.nodes:
        click.echo("this node is alone: nodedb-node token create")
        return ExitCode.OK.value
    for line in (*format_cluster_section(document), *document.damage):
        click.echo(line)
    return ExitCode.OK.value


@command.command("can-stop", short_help="Check that the cluster can do without this node.")
@click.option("--wait", "wait_s", type=click.IntRange(min=0), default=0, metavar="SECONDS", help="Retry for this long.")
@with_node_options
def check_safe_to_stop(wait_s: int, **asked: str | None) -> int:
    """Succeed if every group has a majority without the node that is asked, as /stopz does."""
    of = AdminClient(**asked)
    end = time.monotonic() + (wait_s if of.fetch_status().nodes else 0)  # a node that is alone would wait in vain
    while True:
        try:
            of.send_request(CheckNodeCanStop(), SuccessReply)
            return ExitCode.OK.value
        except StartError as error:
            if error.code is not ExitCode.UNAVAILABLE or time.monotonic() >= end:
                raise
        time.sleep(AGAIN_S)


@command.command("drain")
@click.argument("number", type=int)
@click.option("--cancel", is_flag=True, help="Stop the drain.")
@click.option("--wait/--no-wait", default=None, help="Wait until it holds no groups (default: only on a terminal).")
@with_node_options
def drain_node(number: int, cancel: bool, wait: bool | None, **asked: str | None) -> int:
    """Take a running node out of the cluster. It hands over its groups, and exits when none depends on it."""
    if cancel and wait:
        raise click.UsageError("--wait applies to a drain, not to --cancel")
    of = AdminClient(**asked)
    of.send_request(DrainNode(number, stay=cancel), SuccessReply)
    if not cancel and (sys.stdout.isatty() if wait is None else wait):
        wait_for_drain(of, number)
    return ExitCode.OK.value


@command.command("workers")
@click.argument("number", type=int)
@click.argument("count", type=int)
@with_node_options
def set_worker_count(number: int, count: int, **asked: str | None) -> int:
    """Restart a node with COUNT workers. It copies its rows for that, while the other nodes serve."""
    of = AdminClient(**asked)
    of.send_request(SetWorkers(number, count), SuccessReply)
    wait_for_workers(of, number, count)
    return ExitCode.OK.value


@command.command("remove")
@click.argument("number", type=int)
@click.option("--force", is_flag=True, help="Remove it even if groups lose their majority, perhaps for good.")
@with_node_options
def remove_lost_node(number: int, force: bool, **asked: str | None) -> int:
    """Take a lost node out of the cluster for good. The others rebuild its replicas.

    It is refused unless every group has a majority of running voters without that node."""
    AdminClient(**asked).send_request(RemoveNode(number, force), SuccessReply)
    return ExitCode.OK.value
