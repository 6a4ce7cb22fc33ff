"""nodedb-node compact: rewrites the stores of a stopped node in full pages. Does I/O: the data directory.

Invariant: a store's file is replaced by one rename, after its copy is on disk. So an interruption loses nothing.
"""

from __future__ import annotations

import errno
import os
import shutil
from functools import partial

import click

from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import locked, read_current_layout, read_node_identity, sync_dir
from nodedb_node.lmdb_format import read_page_bytes
from nodedb_node.native.copy import StoreCopy
from nodedb_node.native.salvage import copy_repacked, scratch_directory
from nodedb_node.native.store import require_page_size

MIB = 1 << 20


@click.command("compact")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="Data directory of a stopped node.")
def command(config_file: str | None, data_dir: str | None) -> int:
    """Shrink the files of a stopped node to the size of its data.

    It also converts them to [store] page_bytes, if that is set. The disk needs room for a copy of one worker's data. In
    a cluster, compact one node at a time."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))
    path = os.path.abspath(config.node.data_dir)
    page_bytes = 0 if config.store.page_bytes == "auto" else config.store.page_bytes
    if page_bytes:
        require_page_size(page_bytes)
    read_node_identity(path)
    with locked(path):
        layout = read_current_layout(path)
        for worker in range(layout.workers):
            store = os.path.join(path, f"layout-{layout.number}", f"worker-{worker}", "store")
            try:
                before, after = _compact_store(store, page_bytes)
            except OSError as error:
                raise StartError(ExitCode.IO, f"{store} stays as it was: {error.strerror or error}") from error
            click.echo(f"worker {worker}: {before / MIB:.1f} MiB -> {after / MIB:.1f} MiB")
    return ExitCode.OK.value


def _copy_store(store: str, copied: str, page_bytes: int) -> None:
    """Repacks the rows. A damaged store only loses its free pages, so that all evidence of the damage stays."""
    try:
        copy_repacked(store, os.path.dirname(copied), page_bytes)
    except OSError as error:
        if error.errno != errno.EUCLEAN or page_bytes not in (0, read_page_bytes(store)):
            raise
        click.echo(f"{store} is damaged, so only its free pages are dropped", err=True)
        with open(copied, "wb", opener=partial(os.open, mode=0o600)) as target, StoreCopy(store) as copy:
            shutil.copyfileobj(copy.stream, target, MIB)
            copy.end()


def _compact_store(store: str, page_bytes: int) -> tuple[int, int]:
    """Rewrites a store's file, and returns its size before and after. With page_bytes 0, its page size stays."""
    data = os.path.join(store, "data.mdb")
    before = os.stat(data)
    with scratch_directory(store) as scratch:
        copied = os.path.join(scratch, "data.mdb")
        _copy_store(store, copied, page_bytes)
        with open(copied, "rb") as file:
            os.fchmod(file.fileno(), before.st_mode)
            os.fchown(file.fileno(), before.st_uid, before.st_gid)
            os.fsync(file.fileno())
        os.remove(os.path.join(store, "lock.mdb"))  # the lock file describes the old file, which a backup may have open
        os.replace(copied, data)
    sync_dir(store)
    return before.st_size, os.stat(data).st_size
