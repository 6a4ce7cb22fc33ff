"""nodedb-node restore DIR|-|URL: a data directory from a backup or an archive. Does I/O: standard input."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import click
from msgspec.structs import replace

from nodedb_node.backup.members import BackupHeader
from nodedb_node.backup.restore import restore, with_head_checked
from nodedb_node.backup.targets import Member, members_of_directory, members_of_stream
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.mirror.fill import check_key_families_match_source
from nodedb_node.supervisor.alone import add_own_storage_folder, convert_to_single_node


@click.command("restore")
@click.argument("source", metavar="DIR|-|URL")
@click.option(
    "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
)
@click.option("--data-dir", metavar="DIR", help="The new data directory (default ./nodedb-data).")
@click.option("--at", metavar="TIME", help="Restore an archive to this time, such as 2026-12-25T14:03:00.250Z.")
@click.option("--before", metavar="COMMAND", help="Restore an archive to just before its last such write.")
def command(source: str, config_file: str | None, data_dir: str | None, at: str | None, before: str | None) -> int:
    """Create a data directory from the backup in DIR, from a tar stream on standard input, or from the archive at URL.

    The directory must be new or empty, and may be a mounted volume. A node can start on it only after every byte has
    been verified. A single node's backup can be started with a different number of workers. A cluster node's backup
    becomes a one-node cluster with the same number, which new nodes can join. An archive becomes a new single node, as
    of its end unless --at or --before is given."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))
    path = config.node.data_dir
    is_archive = re.match(r"[a-z][a-z0-9]*://", source) and not os.path.isdir(source)
    if (at is not None and before is not None) or ((at is not None or before is not None) and not is_archive):
        raise StartError(ExitCode.USAGE, "give one of --at and --before, and an archive's URL such as file:///backups")
    try:
        if is_archive:
            from nodedb_node.cli.restore_archive import restore_archive

            return restore_archive(config, source, at, before)
        members = with_head_checked(
            open_backup(source), lambda head: check_key_families_match_source(config, "the backup", head.families)
        )
        head, _ = restore(members, path, partial(detach_from_cluster, config))
    except OSError as error:
        line = f"nothing was restored: {error.strerror or error} ({error.filename or path})"
        raise StartError(ExitCode.CANT_CREATE, line) from error
    click.echo(f"restored node {head.node_id[:16]} to {path}; next: nodedb-node start --data-dir {path}", err=True)
    return ExitCode.OK.value


def detach_from_cluster(config: Config, directory: str, head: BackupHeader) -> None:
    """Makes the restored directory a cluster of its own, with its own folder for samples in object storage."""
    cluster = read_cluster_file(directory, read_node_identity(directory), read_current_layout(directory))
    folders = add_own_storage_folder(directory, cluster)
    if cluster is not None:
        convert_to_single_node(config, directory, replace(cluster, folders=folders), head.places)
    else:
        with Catalog.open(Path(directory) / "catalog") as catalog:
            catalog.put_documents({})  # the catalog was copied after the rows, so its documents may be newer


def open_backup(source: str) -> Iterator[Member]:
    """Returns the members of the backup in a directory, or on standard input for "-"."""
    return members_of_stream(sys.stdin.buffer) if source == "-" else members_of_directory(source)
