"""Replaces a worker's damaged store by a copy of what is readable. Does I/O: the worker's directory.

Invariant: the old store is moved away only when the copy is complete and synced. After a crash at any moment,
`store_path` finds one of the two.
"""

import errno
import os
import shutil

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import set_aside
from nodedb_node.host.datadir import sync_dir
from nodedb_node.native.salvage import SalvageResult, salvage
from nodedb_node.native.store import allocated_bytes

NEW, OLD = ".new", ".old"


def store_path(worker_dir: str) -> str:
    """Returns the directory of the worker's store, after ending a replacement that was interrupted."""
    path = os.path.join(worker_dir, "store")
    if os.path.isdir(path + NEW) and not os.path.isdir(path):
        os.rename(path + NEW, path)
        sync_dir(worker_dir)
    for leftover in (path + NEW, path + OLD):
        shutil.rmtree(leftover, ignore_errors=True)
    return path


def has_space_to_rebuild(worker_dir: str, margin: float = 1) -> bool:
    """Whether the disk has room for a copy of the store, which may be somewhat larger than the original."""
    used = allocated_bytes(os.path.join(worker_dir, "store", "data.mdb"))
    return shutil.disk_usage(worker_dir).free > margin * (used + used // 4)


def rebuild_store(
    worker_dir: str, accepts_loss: bool, only_whole: bool = False, keep_in: str = ""
) -> list[SalvageResult]:
    """Returns what became of the damaged vShards. If it raises, the old store is still in place. only_whole:
    it raises if any vShard is damaged. keep_in: the data directory in which the old store is then set aside."""
    path = store_path(worker_dir)
    try:
        os.mkdir(path + NEW)
        damaged = salvage(path, path + NEW, accepts_loss)
        if damaged and only_whole:
            raise StartError(ExitCode.DATA, f"{len(damaged)} vShards of the store {path} are damaged")
        sync_dir(worker_dir)
        if damaged and keep_in:
            set_aside.move(keep_in, path)
        else:
            os.rename(path, path + OLD)
    except OSError as error:
        if error.errno != errno.EUCLEAN:
            raise
        line = f"the headers of the store {path} are damaged, so nothing in it can be saved: restore a backup"
        raise StartError(ExitCode.DATA, line) from error
    finally:
        store_path(worker_dir)
    return damaged
