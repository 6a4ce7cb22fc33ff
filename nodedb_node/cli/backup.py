"""nodedb-node backup DIR|-: the data of a node, running or not, as of one moment. Does I/O: terminal, priorities."""

from __future__ import annotations

import os
import sys
import time

import click

from nodedb_node.backup.take import take_backup
from nodedb_node.backup.targets import BackupDestination, DirectoryTarget, TarTarget
from nodedb_node.cli.format import format_bytes
from nodedb_node.cli.load import load_config
from nodedb_node.cli.moment import BackupPointFinder
from nodedb_node.cli.progress import StatusLine
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import read_current_layout, workers_parent_dir
from nodedb_node.storage.audit import audit


@click.command("backup")
@click.argument("target", metavar="DIR|-")
@click.option(
    "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
)
@click.option("--data-dir", metavar="DIR", help="The node's data directory (default ./nodedb-data).")
@click.option(
    "--rate", metavar="MIB", type=click.IntRange(0), default=200, show_default=True, help="MiB/s; 0 means no limit."
)
@click.option(
    "--allow-stale",
    is_flag=True,
    help="Back up a cluster node that is stopped or has no majority, although it may lack acknowledged writes.",
)
def command(target: str, config_file: str | None, data_dir: str | None, rate: int, allow_stale: bool) -> int:
    """Back up a node to the new directory DIR, or as a tar stream to standard output.

    Run this on the node's machine, as its user; the node may be running. The backup contains every write acknowledged
    before it began, whole transactions only, and also the node's private keys and password hashes. A cluster node must
    be running and have a majority. If it holds only some of the keys, it first fetches the rest.

    Exit code 65 when the backup was written but the stored rows are damaged."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))
    path = os.path.abspath(config.node.data_dir)
    if target == "-" and sys.stdout.isatty():
        raise StartError(ExitCode.USAGE, "a backup is binary: redirect it to a file or program, as in `backup - >FILE`")
    progress = StatusLine()
    try:
        place: BackupDestination = TarTarget(sys.stdout.buffer) if target == "-" else DirectoryTarget(target)
        others = BackupPointFinder(path, config_file, progress.update, allow_stale)
        taken = take_backup(path, place, rate << 20, progress, others, config.wal.floor_bytes)
    except OSError as error:
        reason = error.strerror or str(error)
        raise StartError(ExitCode.CANT_CREATE, f"no backup was made: {reason} ({error.filename or target})") from error
    finally:
        progress.clear()
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(taken.head.moment_ms / 1000))
    size, speed = format_bytes(taken.size), format_bytes(int(taken.size / max(taken.seconds, 1e-3)))
    click.echo(f"backup as of {moment}: {size}, {taken.seconds:.1f} s, {speed}/s", err=True)
    return _check_stores_for_damage(path, rate << 20)


def _check_stores_for_damage(path: str, bytes_per_second: int) -> int:
    """Checks the node's stores for damage. The backup is kept even then, since it may be the best copy there is."""
    layout, progress = read_current_layout(path), StatusLine()
    try:
        stored = audit(
            workers_parent_dir(path, layout),
            layout.workers,
            bytes_per_second,
            lambda share: progress.update(f"reading the stored rows: {share:.0%}"),
        )
    finally:
        progress.clear()
    if stored.damage:
        line = (
            f"the backup was written, but the node's disk is damaged, and so is the backup: {'; '.join(stored.damage)}"
        )
        raise StartError(ExitCode.DATA, f"{line}; keep your earlier backups, and see docs/runbook.md, Damage on a disk")
    if stored.problem:
        raise StartError(ExitCode.IO, f"the backup was written, but {stored.problem}: run nodedb-node verify on it")
    return ExitCode.OK.value
