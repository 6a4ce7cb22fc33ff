"""nodedb-node scrub: has a running node verify its stored rows now. Does I/O: HTTP requests and the clock."""

from __future__ import annotations

import time

import click

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.progress import POLL_S, StatusLine
from nodedb_node.errors import ExitCode
from nodedb_node.rpc.orders import AuditReply, CheckReply, Scrub, ScrubState
from nodedb_node.storage.audit import describe_store_damage
from nodedb_node.storage.check import print_audit_findings


@click.command("scrub")
@with_node_options
@click.option("--fast", is_flag=True, help="Ignore [store] scrub_bytes_per_s.")
@click.option("--no-wait", is_flag=True, help="Return once the scrub has begun.")
def command(fast: bool, no_wait: bool, **options: str | None) -> int:
    """Verify every stored row of a running node, which stops serving the vShards that are damaged.

    The scrub continues if this command is interrupted. Exit code 0 when nothing is damaged, 65 when something is."""
    asked, line = AdminClient(**options), StatusLine()
    workers = asked.send_request(Scrub(start=True, fast=fast), CheckReply).scrubs
    if no_wait:
        click.echo("the scrub has begun")
        return ExitCode.OK.value
    try:
        while not all(one.done for one in workers):
            line.update(f"scrubbing: {sum(one.share for one in workers) / len(workers):.0%}")
            time.sleep(POLL_S)
            workers = asked.send_request(Scrub(), CheckReply).scrubs
    finally:
        line.clear()
    return _print_scrub_result(workers)


def _print_scrub_result(workers: list[ScrubState]) -> int:
    damage = [
        line
        for worker, one in enumerate(workers)
        for line in describe_store_damage(worker, one.damaged, one.file_damaged)
    ]
    code = print_audit_findings(
        AuditReply(damage=damage, problem="; ".join(one.problem for one in workers if one.problem))
    )
    if not code:
        click.echo("ok: all stored rows are intact")
    return code
