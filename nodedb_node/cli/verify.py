"""nodedb-node verify DIR|-: whether a backup can be restored, and its keys are whole. Does I/O: a scratch copy."""

from __future__ import annotations

import os
import tempfile
import time
from functools import partial

import click
from msgspec.structs import replace

from nodedb_node.backup.members import BackupDamaged, BackupHeader, Manifest
from nodedb_node.backup.restore import restore, verify_backup
from nodedb_node.cli.check import check_offline_data_dir
from nodedb_node.cli.format import format_bytes
from nodedb_node.cli.load import load_config
from nodedb_node.cli.restore import detach_from_cluster, open_backup
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import read_cluster_file, read_current_layout, read_node_identity, workers_parent_dir
from nodedb_node.storage.audit import audit


@click.command("verify")
@click.argument("source", metavar="DIR|-")
@click.option("--scratch", metavar="DIR", help="Where to restore it for the key check (default: $TMPDIR or /tmp).")
@click.option("--checksums-only", is_flag=True, help="Skip the key check, which needs disk space.")
def command(source: str, scratch: str | None, checksums_only: bool) -> int:
    """Read the whole backup in DIR, or the tar stream on standard input, and compare every checksum. Then restore it to
    a temporary directory and read its rows as `nodedb-node check` does.

    Exit code 65 when the backup or a key in it is damaged."""
    try:
        if checksums_only:
            click.echo(f"ok: {_describe_backup(*verify_backup(open_backup(source)))}")
            return ExitCode.OK.value
        with tempfile.TemporaryDirectory(prefix="nodedb-verify-", dir=scratch) as directory:
            return _restore_and_walk(source, os.path.join(os.path.abspath(directory), "data"))
    except OSError as error:
        line = f"{error.filename or source} cannot be used: {error.strerror or error}"
        raise StartError(ExitCode.IO, f"{line}; if space is short, see --scratch and --checksums-only") from error


def _restore_and_walk(source: str, path: str) -> int:
    config = load_config(None, {})
    config = replace(config, log=replace(config.log, level="error"))
    head, contents = restore(open_backup(source), path, partial(_audit_and_detach, config))
    code = check_offline_data_dir(config, path, is_copy=True)
    if code == ExitCode.OK.value:
        click.echo(f"ok: {_describe_backup(head, contents)}")
    elif code == ExitCode.DATA.value:
        click.echo(
            f"the checksums are right ({_describe_backup(head, contents)}), "
            f"so the node had this damage before the backup"
        )
    return code


def _audit_and_detach(config: Config, directory: str, head: BackupHeader) -> None:
    """Audits the stores of a cluster's backup before detaching the node rewrites them."""
    layout = read_current_layout(directory)
    if read_cluster_file(directory, read_node_identity(directory), layout) is not None:
        stored = audit(workers_parent_dir(directory, layout), layout.workers)
        if stored.damage:
            raise BackupDamaged(f"its node's disk was damaged: {'; '.join(stored.damage)}")
    detach_from_cluster(config, directory, head)


def _describe_backup(head: BackupHeader, contents: Manifest) -> str:
    size = sum(part.size for file in contents.files for part in file.parts)
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(head.moment_ms / 1000))
    return f"node {head.node_id[:16]} as of {moment}, {len(contents.files)} files, {format_bytes(size)}"
