"""nodedb-node archive verify: whether every range of an archive restores. Does I/O: storage and a scratch copy."""

from __future__ import annotations

import os
import tempfile

import click
from msgspec.structs import replace

from nodedb_node.cli.check import check_offline_data_dir
from nodedb_node.cli.load import load_config
from nodedb_node.cli.progress import StatusLine
from nodedb_node.cli.restore_archive import fill_from_replay
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.mirror.archive import integrity, replay
from nodedb_node.mirror.archive.layout import ArchiveDamaged
from nodedb_node.mirror.archive.shelf import ArchiveHistory, ArchiveStorage
from nodedb_node.mirror.texts import format_iso_time


def verify_archive(shelf: ArchiveStorage, scratch: str | None, checksums_only: bool) -> int:
    """Prints one verdict for each range, and returns the exit code."""
    code = ExitCode.OK.value
    for history in replay.list_histories(shelf):
        damage = _find_damage(shelf, history, scratch, checksums_only)
        while damage and history.bases and _oldest_base_was_pruned(history, now := shelf.history(history.name)):
            history, damage = now, _find_damage(shelf, now, scratch, checksums_only)
        reach = f"the range {history.name}"
        if history.bases:
            reach = f"from {format_iso_time(history.from_ms)} to {format_iso_time(history.head.until_ms)}"
        if damage:
            click.echo("\n  ".join([f"DAMAGED: {reach}", *damage]))
            code = ExitCode.DATA.value
        else:
            click.echo(f"ok: {reach}" if history.bases else f"skipped: {reach} has no complete base")
    return code


def _oldest_base_was_pruned(before: ArchiveHistory, now: ArchiveHistory) -> bool:
    """Whether a running cluster has deleted the oldest base during the verification."""
    return before.bases[0] not in now.bases


def _find_damage(
    shelf: ArchiveStorage, history: ArchiveHistory, scratch: str | None, checksums_only: bool
) -> list[str]:
    progress = StatusLine()
    try:
        found = list(integrity.find_all_damage(shelf, history, progress.show_object_count))
        if history.bases and not (found or checksums_only):
            _restore_and_check(shelf, history, scratch, progress)
        return found
    except ArchiveDamaged as error:
        return [str(error)]
    except OSError as error:
        line = f"{error.filename or 'the scratch directory'} cannot be used: {error.strerror or error}"
        raise StartError(ExitCode.IO, f"{line}; if space is short, see --scratch and --checksums-only") from error
    finally:
        progress.clear()


def _restore_and_check(
    shelf: ArchiveStorage, history: ArchiveHistory, scratch: str | None, progress: StatusLine
) -> None:
    """Restores the end from the oldest base, so that every record of the log is run. Raises ArchiveDamaged."""
    with tempfile.TemporaryDirectory(prefix="nodedb-verify-", dir=scratch) as directory:
        config, path = load_config(None, {}), os.path.join(os.path.abspath(directory), "data")
        config = replace(config, log=replace(config.log, level="error"), node=replace(config.node, data_dir=path))
        whole = replay.ArchiveReplay(shelf, replay.RestorePlan(history, *history.bases[0]))
        fill_from_replay(config, whole, replay.read_archive_owner(shelf), progress)
        progress.clear()
        if check_offline_data_dir(config, path, is_copy=True) != ExitCode.OK.value:
            raise ArchiveDamaged(
                "the objects are whole, but the restored keys are not: restore it, then check the directory"
            )
