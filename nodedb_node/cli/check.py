"""nodedb-node check: finds damaged keys and repairs them. Does I/O: HTTP requests, or the data directory."""

from __future__ import annotations

import os

import click
from msgspec.structs import replace

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.load import load_config
from nodedb_node.cli.progress import run_store_audit_and_wait
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import lock_holder, open_data_dir, read_current_layout, read_node_identity
from nodedb_node.rpc.orders import (
    AuditStoredRows,
    CheckCollections,
    CheckCursor,
    CheckReply,
    ResumeHaltedGroups,
    Scrub,
    SuccessReply,
)
from nodedb_node.storage import check
from nodedb_node.supervisor.run import run_offline_module

EACH_NODE = "this was the copy of one node: run the check on each node of the cluster"


@click.command("check")
@with_node_options
@click.option(
    "--repair",
    is_flag=True,
    help="Rebuild what can be derived, and resume halted groups. On a stopped node, also give up unreadable rows.",
)
def command(repair: bool, **options: str | None) -> int:
    """Read every stored row and walk every collection of a running node or a stopped data directory, and name what is
    damaged.

    A running node keeps serving. In a cluster, run this on each node; a repair goes through the log to all replicas.
    Exit code 0 when nothing is damaged, 65 when something is."""
    asked = AdminClient(**options)
    config = load_config(asked.config_file, settings_from_flags({"data_dir": asked.data_dir}))
    path = os.path.abspath(config.node.data_dir)
    if not asked.address and os.path.exists(os.path.join(path, "node.json")) and lock_holder(path) is None:
        return check_offline_data_dir(config, path, repair)

    def check_next_slice(cursor: CheckCursor, repairs: bool) -> CheckReply:
        return asked.send_request(CheckCollections(cursor, repairs), CheckReply)

    def resume_groups() -> None:
        asked.send_request(ResumeHaltedGroups(), SuccessReply)

    stored = run_store_audit_and_wait(asked, AuditStoredRows)
    if stored.damage:  # a scrub makes the node find the damage too, and stop serving those rows
        asked.send_request(Scrub(start=True, fast=True), CheckReply)
    code = (
        check.check_all_vshards(stored, check_next_slice, repair, resume_groups)
        if stored.readable
        else check.print_audit_findings(stored)
    )
    status = asked.fetch_status()
    for group in () if repair else status.replicas:
        if group.reason.startswith("halted"):
            click.echo(f"group {group.group} is {group.reason}", err=True)
    if len(status.nodes) > 1:
        click.echo(EACH_NODE, err=True)
    return code


def check_offline_data_dir(config: Config, path: str, repair: bool = False, is_copy: bool = False) -> int:
    """Checks a directory on which no node runs. is_copy: it is a restored backup, whose store holds all of its log."""
    read_node_identity(path)
    data = open_data_dir(path, read_current_layout(path).workers)
    try:
        if data.cluster is not None and len(data.cluster.nodes) > 1 and repair:
            raise StartError(
                ExitCode.USAGE, "a node of a cluster is repaired through the log: start it and run this again"
            )
        quiet = replace(config, log=replace(config.log, level="error"))
        code = run_offline_module("check", quiet, data, cluster=data.cluster, repairs=repair)
    finally:
        data.close()
    if code < 0:
        raise StartError(ExitCode.SOFTWARE, f"the check of {path} ended with signal {-code}")
    if data.cluster is not None and len(data.cluster.nodes) > 1 and not is_copy:
        click.echo(f"{EACH_NODE}; of a stopped one it sees the last checkpoint, not the log after it", err=True)
    return code
