"""nodedb-node clone: turns copied data directories into a cluster of their own. Does I/O: the directories."""

from __future__ import annotations

import os
from contextlib import ExitStack

import click
from msgspec.structs import replace

from nodedb_node.cli.load import load_config
from nodedb_node.cli.recover import groups_without_full_copy, newest_member_list
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import locked, read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.placement.planner import format_numbered
from nodedb_node.supervisor.alone import add_own_storage_folder, convert_to_single_node


@click.command("clone")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="The copy that becomes the new cluster's first node.")
@click.option("--also", multiple=True, metavar="DIR", help="A copy of another member's directory. Repeat it for each.")
@click.option("--yes", is_flag=True, help="Confirm that these directories are copies, and may be changed.")
def command(config_file: str | None, data_dir: str | None, also: tuple[str, ...], yes: bool) -> int:
    """Turn copies of data directories, such as disk snapshots, into a cluster of their own.

    The result is one node with all keys, which new nodes can join. It cannot talk to the original cluster, which may
    keep running, and does not write to its archive or its samples in object storage. Each group of keys is taken from
    its most recent copy. The directories that --also names can never start again."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))
    path, others = os.path.abspath(config.node.data_dir), [os.path.abspath(one) for one in also]
    cluster = read_cluster_file(path, read_node_identity(path), read_current_layout(path))
    if cluster is None and others:
        raise StartError(ExitCode.USAGE, f"{path} is a copy of a single node, which has all keys: leave out --also")
    if cluster is not None:
        cluster, numbers = newest_member_list([path, *others])
        if gone := groups_without_full_copy(cluster, numbers):
            line = (
                f"these directories lack {len(gone)} of {cluster.count} "
                f"groups of keys ({format_numbered('group', gone)})"
            )
            raise StartError(ExitCode.USAGE, f"{line}: name copies of more members with --also")
    if not yes:
        click.echo(f"{path} will become a cluster of its own, and can never return to the original")
        click.echo("nothing was changed: if these directories are copies, run this again with --yes")
        return ExitCode.OK.value
    with ExitStack() as stack:
        for other in others:
            stack.enter_context(locked(other))
        with locked(path):
            folders = add_own_storage_folder(path, cluster)
        if cluster is not None:
            convert_to_single_node(config, path, replace(cluster, folders=folders), survivors=others)
    click.echo(f"next: nodedb-node start --data-dir {path}, then nodedb-node token create, and let new nodes join")
    return ExitCode.OK.value
