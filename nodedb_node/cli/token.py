"""nodedb-node token: permissions to join the cluster."""

from __future__ import annotations

import datetime
import ipaddress
import re

import click

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.format import format_table, replace_control_characters
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.membership import levels
from nodedb_node.rpc.orders import (
    CreateToken,
    JoinTokenInfo,
    ListJoins,
    ListJoinsReply,
    ListTokens,
    ListTokensReply,
    RevokeToken,
    SuccessReply,
)

UNITS = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}


@click.group("token")
def command() -> None:
    """Manage the tokens that let nodes join a running cluster."""


@command.command("create")
@click.option("--uses", type=int, default=1, show_default=True, help="How many nodes may join with it.")
@click.option(
    "--valid", default="1h", show_default=True, metavar="TIME", help="How long it is valid, such as 30min, 2h or 1d."
)
@with_node_options
def create_join_token(uses: int, valid: str, **asked: str | None) -> int:
    """Create a token and print the command to run on each joining host."""
    made = AdminClient(**asked).send_request(CreateToken(uses, parse_duration(valid)), JoinTokenInfo)
    host = made.host or "THIS-HOST"
    click.echo(f"nodedb-node start --join {f'[{host}]' if ':' in host else host}:{made.port} --token {made.token}")
    if made.host and _is_loopback(made.host):
        line = f"this node listens on {made.host}: only nodes on this machine can join; start it with --bind ADDRESS"
        click.echo(f"nodedb-node: {line}", err=True)
    return ExitCode.OK.value


@command.command("list")
@with_node_options
def list_join_tokens(**asked: str | None) -> int:
    """List the valid tokens, without their secrets."""
    rows = [
        (token.id, str(token.uses), f"{datetime.datetime.fromtimestamp(token.expires_s).astimezone():%Y-%m-%d %H:%M}")
        for token in AdminClient(**asked).send_request(ListTokens(), ListTokensReply).tokens
    ]
    for line in format_table(("token", "uses left", "valid until"), rows):
        click.echo(line)
    return ExitCode.OK.value


@command.command("revoke")
@click.argument("token")
@with_node_options
def revoke_join_token(token: str, **asked: str | None) -> int:
    """Revoke a token, given its id or the whole token."""
    AdminClient(**asked).send_request(RevokeToken(token.partition(".")[0]), SuccessReply)
    return ExitCode.OK.value


@command.command("audit", short_help="List the join requests that the nodes have recorded.")
@with_node_options
def list_join_requests(**asked: str | None) -> int:
    """List the join requests that the nodes have recorded, oldest first. Exits with 69 if some are missing."""
    joins = AdminClient(**asked).send_request(ListJoins(), ListJoinsReply)
    records = [(record, number) for number, records in joins.records.items() for record in records]
    rows = []
    for record, number in sorted(records, key=lambda row: row[0].last_s):
        result = f" as node {record.number}" if record.number else f": {record.reason}" if record.reason else ""
        count = f"{record.count} since {_format_time(record.first_s)}" if record.count > 1 else "1"
        who = (record.token or "-", record.address, record.node_id[:8] or "-")
        cells = (_format_time(record.last_s), f"node {number}", *who, count, record.outcome + result)
        rows.append([replace_control_characters(cell) for cell in cells])
    for line in format_table(("time", "answered by", "token", "address", "node id", "requests", "outcome"), rows):
        click.echo(line)
    if joins.missing:
        line = (
            f"the records of {levels.format_nodes(joins.missing)} are missing: "
            f"no answer, or a version without this command"
        )
        raise StartError(ExitCode.UNAVAILABLE, line)
    return ExitCode.OK.value


def _format_time(at_s: int) -> str:
    return f"{datetime.datetime.fromtimestamp(at_s).astimezone():%Y-%m-%d %H:%M:%S}"


def parse_duration(text: str) -> int:
    match = re.fullmatch(r"(\d{1,9})\s*([a-z]+)", text.strip().lower())
    if match is None or match[2] not in UNITS:
        raise StartError(ExitCode.USAGE, f"--valid {text}: expected a number followed by s, min, h or d")
    return int(match[1]) * UNITS[match[2]]


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
