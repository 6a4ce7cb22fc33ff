"""nodedb-node archive: the continuous backup of a cluster. Does I/O: HTTP requests, storage and the terminal."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING

import click
import msgspec

from nodedb_node.cli.ask import AdminClient, with_node_options
from nodedb_node.cli.format import format_bytes, replace_control_characters
from nodedb_node.cli.progress import StatusLine
from nodedb_node.config import STORAGE
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import extras
from nodedb_node.membership.mirrors import ArchiveStatus, MirroringStatus
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive.layout import ArchiveDamaged
from nodedb_node.mirror.texts import format_archive_status, format_iso_time
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc import orders

if TYPE_CHECKING:
    from nodedb_node.mirror.archive.shelf import ArchiveStorage

UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
KEEP_S = 7 * UNITS["d"]
POLL_S = 0.1
FAILING_S = 10.0


@click.group("archive")
def command() -> None:
    """Keep a continuous backup in a folder or bucket, from which `restore` brings back any moment."""


def parse_retention(text: str) -> int:
    match = re.fullmatch(r"([1-9]\d{0,9})([smhd])", text)
    if match is None:
        raise StartError(ExitCode.USAGE, f"--keep {text}: expected a number with s, m, h or d, such as 7d")
    return int(match[1]) * UNITS[match[2]]


def check_url(url: str) -> None:
    if not STORAGE.fullmatch(url):
        raise StartError(ExitCode.USAGE, f"{url}: expected file:///directory or s3://bucket/prefix")


@contextmanager
def open_archive(url: str) -> Iterator[ArchiveStorage]:
    """Opens an archive for reading. Within the block, its refusals become the command's error."""
    check_url(url)
    if find_spec("obstore") is None:
        raise StartError(ExitCode.CONFIG, f"an archive needs the package obstore: {extras.STORAGE.advice}")
    from nodedb_node.mirror.archive.shelf import ArchiveStorage

    try:
        yield ArchiveStorage(url, create=False)
    except Refused as error:
        raise StartError(
            ExitCode.DATA if isinstance(error, ArchiveDamaged) else ExitCode.NO_INPUT, str(error)
        ) from error


@command.command("start", short_help="Start archiving the cluster.")
@click.argument("url")
@click.option("--keep", metavar="TIME", help="How far back a restore can reach (default: unchanged, at first 7d).")
@click.option("--discard", is_flag=True, help="Give up the moments that are older than --keep, or have vanished.")
@click.option("--force", is_flag=True, help="Accept a store that ignores conditional writes.")
@with_node_options
def start_archiving(url: str, keep: str | None, discard: bool, force: bool, **where: str | None) -> int:
    """Archive the cluster to URL: s3://bucket/prefix, or a file:///directory that all nodes share.

    The command returns when the first copy is complete. If you interrupt it, the cluster goes on."""
    check_url(url)
    asked, progress, good_s = AdminClient(**where), StatusLine(), time.monotonic()
    keep_s = (
        parse_retention(keep)
        if keep is not None
        else asked.send_request(orders.GetMirroringStatus(), MirroringStatus).archive.keep_s or KEEP_S
    )
    asked.send_request(orders.StartArchive(url.rstrip("/"), keep_s, discard, force), orders.SuccessReply)
    found = asked.send_request(orders.GetMirroringStatus(), MirroringStatus).archive
    try:
        while found.state == "failing" or not found.until_ms >= found.from_ms > 0:
            good_s = time.monotonic() if found.state in ("copying", "following") else good_s
            if time.monotonic() > good_s + FAILING_S:
                line = f"the archive is {found.state}: {replace_control_characters(found.problem)}"
                raise StartError(ExitCode.TEMPORARY, f"{line}; the cluster keeps trying until nodedb-node archive stop")
            progress.update(f"copied {found.copied_vshards} of {VSHARDS} vShards")
            time.sleep(POLL_S)
            found = asked.send_request(orders.GetMirroringStatus(), MirroringStatus).archive
    finally:
        progress.clear()
    click.echo(replace_control_characters(format_archive_status(found)))
    return ExitCode.OK.value


@command.command("stop")
@click.option("--force", is_flag=True, help="Stop even if the latest writes cannot be archived.")
@with_node_options
def stop_archiving(force: bool, **where: str | None) -> int:
    """Write what was acknowledged so far, and stop. The objects stay."""
    last = AdminClient(**where).send_request(orders.StopArchive(force), ArchiveStatus)
    reach = f"it ends at {format_iso_time(last.until_ms)}" if last.until_ms else "see nodedb-node archive list"
    click.echo(replace_control_characters(f"stopped the archive at {last.url}: {reach}"))
    return ExitCode.OK.value


@command.command("status")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@with_node_options
def show_archive_status(as_json: bool, **where: str | None) -> int:
    """Show which times a restore can reach."""
    found = AdminClient(**where).send_request(orders.GetMirroringStatus(), MirroringStatus).archive
    click.echo(msgspec.json.encode(found) if as_json else replace_control_characters(format_archive_status(found)))
    return ExitCode.OK.value


@command.command("list")
@click.argument("url")
@click.option("--command", "name", metavar="NAME", help="List the times of this write command, such as FLUSHALL.")
def list_archive_contents(url: str, name: str | None) -> int:
    """Show what the archive at URL holds. This needs no node."""
    progress = StatusLine()
    with open_archive(url) as shelf:
        from nodedb_node.mirror.archive import replay

        for history in replay.list_histories(shelf):
            if not history.bases:
                for line in history.damage:
                    click.echo(f"a range cannot be read: {line}", err=name is not None)
                continue
            if name is not None:
                found = replay.find_command_uses(shelf, history, name.upper(), progress.show_object_count)
                progress.clear()
                for one in found:
                    click.echo(f"{format_iso_time(one.time_ms)}  {replace_control_characters(name.upper())}")
                continue
            click.echo(f"from {format_iso_time(history.from_ms)} to {format_iso_time(history.head.until_ms)}")
            for _, base in history.bases:
                click.echo(f"  base of {format_iso_time(base.ready_ms)}, {format_bytes(base.size)}")
            for line in history.damage:
                click.echo(f"  {line}")
    return ExitCode.OK.value


@command.command("verify", short_help="Check that an archive can be restored.")
@click.argument("url")
@click.option("--scratch", metavar="DIR", help="Where to restore each range (default: $TMPDIR or /tmp).")
@click.option("--checksums-only", is_flag=True, help="Skip the restores, which need disk space.")
def verify_archive_objects(url: str, scratch: str | None, checksums_only: bool) -> int:
    """Read every object of the archive at URL, and check that each continues the last. Then restore each range to a
    temporary directory, and walk its keys as `nodedb-node check` does. This needs no node.

    Exit code 65 when something is damaged."""
    with open_archive(url) as shelf:
        from nodedb_node.cli.verify_archive import verify_archive

        return verify_archive(shelf, scratch, checksums_only)
