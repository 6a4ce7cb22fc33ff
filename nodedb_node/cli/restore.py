"""nodedb-node restore DIR|-: a data directory from a backup. World file: standard input."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial

import click

from nodedb_node.backup.members import Head
from nodedb_node.backup.restore import restore
from nodedb_node.backup.targets import Member, members_of_directory, members_of_stream
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import flags
from nodedb_node.config import Config
from nodedb_node.errors import Exit, StartError
from nodedb_node.host.datadir import cluster_of, identity_of, layout_of
from nodedb_node.supervisor.alone import go_alone


@click.command("restore")
@click.argument("source", metavar="DIR|-")
@click.option(
    "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
)
@click.option("--data-dir", metavar="DIR", help="The new data directory (default ./nodedb-data).")
def command(source: str, config_file: str | None, data_dir: str | None) -> int:
    """Create a data directory from the backup in DIR, or from a tar stream on standard input.

    The directory appears only after every byte has been verified. It can be started with a different number of workers.
    A cluster node's backup becomes a one-node cluster, which new nodes can join."""
    config = load_config(config_file, flags({"data_dir": data_dir}))
    path = config.node.data_dir

    try:
        head, _ = restore(opened(source), path, partial(leave_others, config))
    except OSError as error:
        line = f"nothing was restored: {error.strerror or error} ({error.filename or path})"
        raise StartError(Exit.CANT_CREATE, line) from error
    click.echo(f"restored node {head.node_id[:16]} to {path}; next: nodedb-node start --data-dir {path}", err=True)
    return Exit.OK.value


def leave_others(config: Config, directory: str, head: Head) -> None:
    """Makes the restored directory of a cluster's node a cluster of its own."""
    cluster = cluster_of(directory, identity_of(directory), layout_of(directory))
    if cluster is not None:
        go_alone(config, directory, cluster, head.places)


def opened(source: str) -> Iterator[Member]:
    """The members of a backup where the command line says it is."""
    return members_of_stream(sys.stdin.buffer) if source == "-" else members_of_directory(source)
