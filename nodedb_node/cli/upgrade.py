"""nodedb-node upgrade: finishes a rolling upgrade, after which the cluster cannot be rolled back."""

from __future__ import annotations

import click

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.errors import ExitCode
from nodedb_node.rpc.orders import FinishUpgrade, SuccessReply


@click.group("upgrade")
def command() -> None:
    """Manage a rolling upgrade. nodedb-node status shows its progress."""


@command.command("finish")
@with_node_options
def finish_rolling_upgrade(**asked: str | None) -> int:
    """Enable the new version's features once every node runs it. After this, no node can be rolled back."""
    AdminClient(**asked).send_request(FinishUpgrade(), SuccessReply)
    click.echo("the upgrade is finished: no node can go back")
    return ExitCode.OK.value
