"""nodedb-node compact: rewrites the stores of a stopped node without their free pages. Does I/O: the data directory.

Invariant: a store's file is replaced by one rename, after its copy is on disk. So an interruption loses nothing.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress

import click

from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import locked, read_current_layout, read_node_identity, sync_dir
from nodedb_node.native.copy import StoreCopy

MIB = 1 << 20


@click.command("compact")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="Data directory of a stopped node.")
def command(config_file: str | None, data_dir: str | None) -> int:
    """Shrink the files of a stopped node to the size of its data.

    The disk needs room for a copy of one worker's data. In a cluster, compact one node at a time."""
    path = os.path.abspath(load_config(config_file, settings_from_flags({"data_dir": data_dir})).node.data_dir)
    read_node_identity(path)
    with locked(path):
        layout = read_current_layout(path)
        for worker in range(layout.workers):
            store = os.path.join(path, f"layout-{layout.number}", f"worker-{worker}", "store")
            try:
                before, after = _compact_store(store)
            except OSError as error:
                raise StartError(ExitCode.IO, f"{store} stays as it was: {error.strerror or error}") from error
            click.echo(f"worker {worker}: {before / MIB:.1f} MiB -> {after / MIB:.1f} MiB")
    return ExitCode.OK.value


def _compact_store(store: str) -> tuple[int, int]:
    """Rewrites a store's file, and returns its size before and after."""
    data, copied = os.path.join(store, "data.mdb"), os.path.join(store, "data.mdb.compact")
    before = os.stat(data)
    try:
        with open(copied, "wb") as file, StoreCopy(store) as copy:
            os.fchmod(file.fileno(), before.st_mode)
            os.fchown(file.fileno(), before.st_uid, before.st_gid)
            shutil.copyfileobj(copy.stream, file, MIB)
            copy.end()
            file.flush()
            os.fsync(file.fileno())
        os.remove(os.path.join(store, "lock.mdb"))  # the lock file describes the old file, which a backup may have open
        os.replace(copied, data)
    finally:
        with suppress(FileNotFoundError):
            os.remove(copied)
    sync_dir(store)
    return before.st_size, os.stat(data).st_size
