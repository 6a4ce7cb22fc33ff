"""nodedb-node hash: whether all replicas hold the same rows. Does I/O: event loop, data directory."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing

import click
import uvloop

from nodedb_node.cli.load import load_config
from nodedb_node.cli.peer import load_node_credentials
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.cli.survey import ReplicaComparer
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.rpc.hashes import ReplicaComparison
from nodedb_node.rpc.orders import AuditReply


@click.group("hash")
def command() -> None:
    """Check that all replicas hold the same rows."""


@command.command("compare", short_help="Compare the replicas of each group.")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="Data directory of one of the cluster's nodes (default ./nodedb-data).")
@click.option("--peers", metavar="HOW", help='mtls (default), or "insecure" for no authentication.')
@click.option(
    "--timeout", default=10.0, show_default=True, help="Seconds to wait for the replicas to reach the same log index."
)
def compare_replica_hashes(config_file: str | None, data_dir: str | None, peers: str | None, timeout: float) -> int:
    """Compare all replicas of each group at the same log index, while the cluster keeps serving. Each node also reads
    all its stored rows.

    Exits with 65 if some differ or are damaged, and with 69 if some could not be compared."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir, "peers": peers}))
    path = os.path.abspath(config.node.data_dir)
    ids = read_node_identity(path)
    cluster = read_cluster_file(path, ids, read_current_layout(path))
    if cluster is None:
        raise StartError(ExitCode.UNAVAILABLE, f"{path} belongs to a single node: it has no other replicas")
    us = NodeId(ids.node_id)
    credentials = load_node_credentials(path, config.peers.security == "insecure", ClusterId(ids.cluster_id), us)

    async def compare_and_audit() -> tuple[dict[int, ReplicaComparison], dict[int, str], dict[int, AuditReply]]:
        with closing(ReplicaComparer(cluster, us, credentials)) as survey:
            return await survey.compare(timeout), survey.silent, await survey.check_stored_rows(timeout)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        found, silent, stored = runner.run(compare_and_audit())
    for line in format_replica_comparison(found, silent, cluster.count, stored):
        click.echo(line)
    if any(not verdict.equal for verdict in found.values()) or any(one.damage for one in stored.values()):
        return ExitCode.DATA.value
    is_complete = len(found) == cluster.count and not any(one.problem for one in stored.values())
    return ExitCode.OK.value if is_complete else ExitCode.UNAVAILABLE.value


def format_replica_comparison(
    found: Mapping[int, ReplicaComparison], silent: Mapping[int, str], groups: int, stored: Mapping[int, AuditReply]
) -> Iterator[str]:
    """Yields the comparison's results for the terminal, differences first."""
    for group, verdict in sorted(found.items()):
        if not verdict.equal:
            sides = ", ".join(f"{value:016x} on node {_join_numbers(nodes)}" for value, nodes in verdict.nodes.items())
            yield f"group {group} DIFFERS at entry {verdict.index}: {sides}"
    for node, one in sorted(stored.items()):
        yield from (f"node {node} is DAMAGED on disk: {line}" for line in one.damage)
        if one.problem:
            yield f"node {node} has not read its stored rows: {one.problem}"
    for node, why in sorted(silent.items()):
        yield f"node {node} does not answer: {why or 'no session'}"
    missing = [group for group in range(groups) if group not in found]
    if missing and not silent:
        yield f"group {_join_numbers(missing)}: a replica is too far behind to be compared; try again later"
    equal = sum(verdict.equal for verdict in found.values())
    if any(one.damage for one in stored.values()):
        yield f"{equal} of {groups} groups were written alike, but a damaged node now holds other rows: refill it"
    else:
        yield f"{equal} of {groups} groups are equal on all replicas"


def _join_numbers(numbers: Iterable[int]) -> str:
    return " and ".join(str(number) for number in numbers)
