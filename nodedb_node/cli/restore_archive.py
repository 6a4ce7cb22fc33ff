"""nodedb-node restore URL: a data directory from an archive. Does I/O: storage and the terminal."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from nodedb_node.backup.newdir import require_empty_dir
from nodedb_node.cli.archive import open_archive
from nodedb_node.cli.progress import StatusLine
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive.layout import ArchiveDamaged, ArchiveOwner
from nodedb_node.mirror.fill import check_key_families_match_source, create_restored_directory
from nodedb_node.mirror.stream import records
from nodedb_node.mirror.texts import format_iso_time, parse_time

if TYPE_CHECKING:
    from nodedb_node.mirror.archive.replay import ArchiveReplay


def restore_archive(config: Config, url: str, at: str | None, before: str | None) -> int:
    """Restores a data directory from an archive. If the newest base is damaged, it tries older ones."""
    try:
        at_ms = None if at is None else parse_time(at)
    except Refused as error:
        raise StartError(ExitCode.USAGE, f"--at: {error}") from error
    path, progress = config.node.data_dir, StatusLine()
    require_empty_dir(path)
    with open_archive(url) as shelf:
        from nodedb_node.mirror.archive import replay

        try:
            owner = replay.read_archive_owner(shelf)
            check_key_families_match_source(config, "the archive", owner.families)
            plans = replay.plan_restore(
                shelf, at_ms, None if before is None else before.upper(), progress.show_object_count
            )
            for planned in plans:
                one = replay.ArchiveReplay(shelf, planned)
                try:
                    fill_from_replay(config, one, owner, progress)
                    break
                except ArchiveDamaged as error:
                    if planned is plans[-1] or planned.folder not in str(error):
                        raise ArchiveDamaged(f"nothing was restored: {error}") from error
                    click.echo(f"{error}; using an older base", err=True)
        finally:
            progress.clear()
        is_superseded = not shelf.histories()[-1].bases
    moment = f"as of {format_iso_time(one.reached_ms)}"
    if before is not None:
        moment = f"from before the {before.upper()} of {format_iso_time(one.reached_ms)}"
    if at_ms is None and is_superseded:
        click.echo("a newer range has no complete base yet, so later writes are not restored", err=True)
    click.echo(f"restored the data {moment} to {path}; next: nodedb-node start --data-dir {path}", err=True)
    return ExitCode.OK.value


def fill_from_replay(config: Config, replay: ArchiveReplay, owner: ArchiveOwner, progress: StatusLine) -> None:
    def commands(_: str) -> Iterator[bytes]:
        for batch in replay.batches(progress.show_object_count):
            for vshard, some in records.group_records_by_vshard(batch).items():
                yield records.encode_mirror_command(vshard, 0, some)

    create_restored_directory(config, commands, lambda: replay.users, owner)
