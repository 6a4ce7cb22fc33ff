"""Reserved disk space: a file in the data directory that is deleted when the disk is full. Does I/O.

Startup must write before it can serve reads, and deleted rows free their space only after a checkpoint. Neither would
be possible if other programs filled the disk. Invariant: the file holds no data. Any process that finds the disk full
deletes it, and only the supervisor recreates it, once there is space. A start on a full disk also deletes the log's
preallocated segments.
"""

import glob
import os
from contextlib import closing, suppress

from nodedb_node import log
from nodedb_node.config import MIB
from nodedb_node.storage.directory import LogDirectory

NAME = "reserve"
NODE_BYTES = 4 * MIB
WORKER_BYTES = 12 * MIB  # space per worker for its first log segment and some pages of its store


def reserve_file_size(workers: int) -> int:
    return NODE_BYTES + workers * WORKER_BYTES


def delete_reserve_file(data_dir: str) -> bool:
    """Deletes the reserve file. Returns False if it was already gone."""
    try:
        os.unlink(os.path.join(data_dir, NAME))
    except FileNotFoundError:
        return False
    log.warning("the disk is full: releasing the node's reserved space", path=data_dir)
    return True


def free_space_if_disk_full(data_dir: str, workers: int) -> None:
    """Frees all dispensable space before a start, if the disk is full."""
    wanted = reserve_file_size(workers)
    if free_bytes(data_dir) >= wanted:
        return
    delete_reserve_file(data_dir)
    for directory in glob.glob(os.path.join(glob.escape(data_dir), "layout-*", "worker-*", "wal")):
        if free_bytes(data_dir) < wanted:
            with closing(LogDirectory(directory)) as log_directory:
                log_directory.remove_unused()


def ensure_reserve_file(data_dir: str, workers: int) -> None:
    """Creates the reserve file if it is missing and the disk has space."""
    path, size = os.path.join(data_dir, NAME), reserve_file_size(workers)
    if os.path.exists(path) or free_bytes(data_dir) < size + MIB:
        return
    with suppress(OSError):
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.posix_fallocate(fd, 0, size)
        finally:
            os.close(fd)


def free_bytes(path: str) -> int:
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize
