"""nodedb-node recover: one node goes on alone when the others are lost for good. Does I/O: the data directory."""

from __future__ import annotations

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import click

from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import set_aside
from nodedb_node.host.datadir import locked, read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.membership import levels, placement
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.placement.planner import format_numbered
from nodedb_node.supervisor.alone import convert_to_single_node

CONNECT_S = 2.0


@click.command("recover")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="Data directory of the surviving node, which must be stopped.")
@click.option(
    "--also",
    multiple=True,
    metavar="DIR",
    help="Data directory of another stopped survivor, copied or mounted here. Repeat it for each one.",
)
@click.option("--yes", is_flag=True, help="Confirm that the other nodes are removed permanently.")
@click.option("--force", is_flag=True, help="Go on although something answers at another node's address.")
@click.option(
    "--repair", is_flag=True, help="Give up and list the damaged rows and logs that no other directory replaces."
)
def command(
    config_file: str | None, data_dir: str | None, also: tuple[str, ...], yes: bool, force: bool, repair: bool
) -> int:
    """Continue with this node alone after a majority of the cluster is PERMANENTLY LOST.

    Each group of keys is taken from its most recent copy, in this node's directory or in one that --also names. Recent
    writes that only other nodes had are lost, and some unacknowledged writes may appear. Then start this node and let
    new nodes join. Never start the other nodes' directories again."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))
    path, survivors = os.path.abspath(config.node.data_dir), [os.path.abspath(one) for one in also]
    cluster, numbers = newest_member_list([path, *survivors])
    own = numbers[0]
    others = [f"{node.number} ({node.host}:{node.clients})" for node in cluster.nodes if node.number != own]
    click.echo(f"node {own} will be the only one; removed permanently: {', '.join(others) or 'none'}")
    if gone := groups_without_full_copy(cluster, numbers):
        line = f"there is no copy of {len(gone)} of {cluster.count} groups of keys ({format_numbered('group', gone)})"
        click.echo(f"{line}: THESE KEYS ARE LOST with the others, unless --also names a survivor that has them")
    for directory in (path, *survivors):
        if entries := set_aside.list_entries(directory):
            line = f"the files in {entries[0].path.parent} are kept, but NOT USED"
            click.echo(f"{line}: if they have the only copy of some keys, run nodedb-node putback first")
    if not force and (running := _reachable_nodes([node for node in cluster.nodes if node.number != own])):
        line = (
            f"a connection to {levels.format_nodes(running)} succeeded, "
            f"so the cluster may be alive and have later writes"
        )
        advice = "start this node again, or stop the others for good; add --force if another program has that port"
        if yes:
            raise StartError(ExitCode.UNAVAILABLE, f"{line}: {advice}")
        click.echo(f"{line}: {advice}")
    if not yes:
        click.echo(
            "nothing was changed: start one of those nodes if you still can; otherwise run this again with --yes"
        )
        return ExitCode.OK.value
    with ExitStack() as stack:
        for other in survivors:
            stack.enter_context(locked(other))
        convert_to_single_node(config, path, cluster, survivors=survivors, repairs=repair)
    click.echo(f"next: nodedb-node start --data-dir {path}, then nodedb-node token create, and let new nodes join")
    return ExitCode.OK.value


def newest_member_list(paths: list[str]) -> tuple[Cluster, list[int]]:
    """Returns the newest list of nodes that these directories know, and their nodes' numbers. Raises StartError unless
    they are different members of one cluster."""
    lists: list[Cluster] = []
    numbers: list[int] = []
    for path in paths:
        ids = read_node_identity(path)
        cluster = read_cluster_file(path, ids, read_current_layout(path))
        if cluster is None and not lists:
            raise StartError(ExitCode.UNAVAILABLE, f"{path} belongs to a single node: just start it")
        first = lists[0] if lists else cluster
        if cluster is None or first is None or _log_history_id(cluster) != _log_history_id(first):
            raise StartError(
                ExitCode.USAGE, f"--also {path}: it belongs to another cluster, or to one that was recovered"
            )
        if (number := cluster.node_number_for_id(ids.node_id)) in numbers:
            raise StartError(ExitCode.USAGE, f"--also {path}: node {number} is named twice")
        lists.append(cluster)
        numbers.append(number)
    newest = max(lists, key=lambda cluster: cluster.epoch)
    if newest.has_removed(numbers[0]):
        line = f"the node of {paths[0]} was removed from the cluster: name it with --also, and recover a member"
        raise StartError(ExitCode.USAGE, line)
    return newest, numbers


def _log_history_id(cluster: Cluster) -> tuple[object, ...]:
    """Identifies the history of a cluster's logs. Only logs with the same history can be compared."""
    return cluster.cluster_id, cluster.recoveries, cluster.folders


def groups_without_full_copy(cluster: Cluster, numbers: list[int]) -> list[int]:
    """Returns the groups of which none of these nodes has a whole copy."""
    return [group for group in range(cluster.count) if _nodes_with_full_copy(cluster, group).isdisjoint(numbers)]


def _nodes_with_full_copy(cluster: Cluster, group: int) -> set[int]:
    """The nodes that have a copy of the group, without one that is still receiving it."""
    move = cluster.find_group_move(group)
    return set(placement.planned_replica_nodes(cluster, group)) - ({move.target} if move else set())


def _reachable_nodes(nodes: list[Node]) -> list[int]:
    """Returns the numbers of the nodes whose client port accepts a connection."""

    def accepts_connection(node: Node) -> bool:
        try:
            socket.create_connection((node.host, node.clients), CONNECT_S).close()
        except OSError:
            return False
        return True

    with ThreadPoolExecutor(max(1, len(nodes))) as threads:
        return [node.number for node, runs in zip(nodes, threads.map(accepts_connection, nodes), strict=True) if runs]
