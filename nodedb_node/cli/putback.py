"""nodedb-node putback: returns files that a node has set aside to their place. Does I/O: the data directory."""

import os
from contextlib import closing
from pathlib import Path

import click

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import set_aside
from nodedb_node.host.datadir import locked, mark_node_outdated, read_current_layout, workers_parent_dir
from nodedb_node.native.wal import GROUPS_MAX
from nodedb_node.storage.directory import LogDirectory
from nodedb_node.storage.recovery import LogDamaged, recover


@click.command("putback")
@click.argument("paths", nargs=-1, required=True)
def command(paths: tuple[str, ...]) -> int:
    """Put back damaged files that a stopped node has set aside, when no other node can refill it.

    Each of PATHS is an entry of DATA_DIR/set-aside. Nothing is deleted: the files that took its place are set aside in
    turn."""
    for data_dir, entry in [_find_entry(Path(path)) for path in dict.fromkeys(map(os.path.abspath, paths))]:
        try:
            with locked(data_dir):
                _put_back(data_dir, entry)
        except OSError as error:
            raise StartError(ExitCode.IO, f"{entry.path} cannot be put back: {error}") from error
    click.echo(
        "next: repair the files, or a start sets them aside again; see docs/runbook.md, Files that were set aside"
    )
    return ExitCode.OK.value


def _find_entry(path: Path) -> tuple[str, set_aside.Entry]:
    data_dir = str(path.parent.parent)
    entry = next((entry for entry in set_aside.list_entries(data_dir) if entry.path == path), None)
    if entry is None:
        raise StartError(ExitCode.NO_INPUT, f"{path} is not an entry of a node's directory {set_aside.DIRECTORY}")
    if not entry.origin.is_relative_to(workers_parent_dir(data_dir, read_current_layout(data_dir))):
        raise StartError(ExitCode.USAGE, f"{path} does not belong to one of the node's present workers")
    return data_dir, entry


def _put_back(data_dir: str, entry: set_aside.Entry) -> None:
    later = [one.path for one in set_aside.list_entries(data_dir) if one.origin == entry.origin and one > entry]
    if any(_may_have_voted(path / "wal") for path in (*later, entry.origin)):
        mark_node_outdated(data_dir)
        click.echo(f"{data_dir} has voted since, so with these files it can only go on through nodedb-node recover")
    if (entry.origin / "wal").is_dir():
        with closing(LogDirectory(str(entry.origin / "wal"))) as directory:
            directory.replay_journal()  # this log moves away from the journal
    replaced = set_aside.put_back(data_dir, entry)
    click.echo(f"{entry.origin} is back" + (f"; what had replaced it is in {replaced}" if replaced else ""))


def _may_have_voted(log: Path) -> bool:
    """Whether a replica in this log has left quarantine. Raft is unsafe if it then returns to an earlier log."""
    if not log.is_dir():
        return False
    try:
        with closing(LogDirectory(str(log))) as directory, closing(recover(directory)) as recovered:
            groups = map(recovered.wal_index.group, range(GROUPS_MAX))
            return any(group.known and not group.quarantined for group in groups)
    except LogDamaged:
        return True
