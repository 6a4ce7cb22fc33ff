"""nodedb-node wal dump|verify|cut: look into a stopped worker's write-ahead log. Does I/O: it opens log
directories.

Invariant: dump and verify change nothing. cut needs --yes, cuts at the first damage, and saves what it removes.
"""

import os
from collections.abc import Iterator
from pathlib import Path

import click

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import set_aside
from nodedb_node.host.datadir import lock_holder, read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.native import wal
from nodedb_node.storage import inspect
from nodedb_node.storage.directory import ENDING_S, SEGMENT_NAME, LogDirectory

SHOWN_BYTES = 48


@click.group("wal")
def command() -> None:
    """Inspect a stopped node's write-ahead logs. PATH is a log directory or a data directory."""


@command.command("verify")
@click.argument("path")
def verify_logs(path: str) -> int:
    """Verify every byte, as a start would. Exits with 65 if a node would refuse the log."""
    worst = ExitCode.OK
    for directory in _open_log_directories(path):
        found = inspect.summarize_log(directory)
        for line in (*found.segments, *found.groups, f"{directory.path}: ends with {found.end}"):
            click.echo(line)
        if found.damage:
            click.echo(f"DAMAGED {found.damage}")
            worst = ExitCode.DATA
    click.echo("ok" if worst is ExitCode.OK else "damaged")
    return worst.value


@command.command("dump")
@click.argument("path")
@click.option("--payload", is_flag=True, help=f"Show the first {SHOWN_BYTES} bytes of each record.")
def dump_log_records(path: str, payload: bool) -> int:
    """Print one line per append and record."""
    for directory in _open_log_directories(path):
        for file, _, append, records in inspect.dump_log(directory):
            again = " again" if append.flags & wal.FLAG_AGAIN else ""
            click.echo(f"{file} offset={append.off} sequence={append.sequence} bytes={append.bytes}{again}")
            for record in records:
                click.echo(_format_record(record, payload))
    return ExitCode.OK.value


@command.command("cut")
@click.argument("path")
@click.option("--yes", is_flag=True, help="Confirm that acknowledged writes after the damage will be lost.")
@click.option("--force", is_flag=True, help="Also cut the log of a cluster's member, before `nodedb-node recover`.")
def truncate_logs_at_damage(path: str, yes: bool, force: bool) -> int:
    """Truncate each log at its first damage. The removed bytes are kept in cut-* files."""
    for directory in _open_log_directories(path):
        damage = inspect.summarize_log(directory).damage
        if damage is None:
            click.echo(f"{directory.path}: nothing to cut")
            continue
        if not force:
            _refuse_cluster_member(Path(directory.path))
        if not yes:
            raise StartError(
                ExitCode.USAGE, f"would cut at {damage.file} offset {damage.offset}: {damage.what}; add --yes"
            )
        for line in inspect.truncate_log_at_damage(directory, damage):
            click.echo(line)
    return ExitCode.OK.value


def _refuse_cluster_member(log: Path) -> None:
    """Raises StartError for a cluster member's log: losing entries and votes could lose acknowledged writes."""
    data_dir = next((str(one) for one in log.resolve().parents if (one / "node.json").exists()), None)
    cluster = (
        read_cluster_file(data_dir, read_node_identity(data_dir), read_current_layout(data_dir)) if data_dir else None
    )
    if cluster is not None and len(cluster.nodes) > 1:
        line = "this node is a member of a cluster, and all its groups could lose acknowledged writes by a cut"
        advice = f"move the contents of {log.resolve().parent} away and start it, and the other nodes refill it"
        raise StartError(
            ExitCode.UNAVAILABLE, f"{line}: {advice}; if they are lost, add --force, then nodedb-node recover"
        )


def _format_record(record: wal.Record, payload: bool) -> str:
    kind = wal.TYPE_NAMES.get(record.type, f"type-{record.type}")
    data = record.data
    if record.type == wal.REWRITE and data:
        kind, data = f"rewrite:{wal.TYPE_NAMES.get(data[0], data[0])}", data[1:]
    if record.kind:
        kind += f":{wal.KIND_NAMES.get(record.kind, record.kind)}"
    shown = f" {data[:SHOWN_BYTES]!r}" if payload and data else ""
    return f"  {kind} group={record.group} term={record.term} index={record.index} bytes={len(data)}{shown}"


def _open_log_directories(path: str) -> Iterator[LogDirectory]:
    """Yields each log directory at or below `path`, and locks it while the caller uses it."""
    if not os.path.isdir(path):
        raise StartError(ExitCode.NO_INPUT, f"{path} is not a directory")
    found = False
    for base, names, files in sorted(os.walk(path)):
        names.sort()
        if any(map(SEGMENT_NAME.fullmatch, files)) and not os.path.relpath(base, path).startswith(set_aside.DIRECTORY):
            found = True
            is_running = any(lock_holder(str(parent)) for parent in Path(base).resolve().parents[:3])
            directory = LogDirectory(base, patience_s=0 if is_running else ENDING_S)
            try:
                yield directory
            finally:
                directory.close()
    if not found:
        raise StartError(ExitCode.NO_INPUT, f"no log below {path}: no file is named wal-NUMBER")
