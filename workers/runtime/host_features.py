"""Finds out which of its faster methods a starting worker cannot use on this host. Does I/O: system calls and /proc."""

import os

from nodedb_node.host import mounts
from nodedb_node.host.boot import BootParams
from nodedb_node.host.fallbacks import Fallback
from nodedb_node.host.syscalls import has_mincore
from nodedb_node.native.store import Store, supports_large_pages
from nodedb_node.native.walio import IoStats
from nodedb_node.system import read_text


def is_on_zfs(path: str) -> bool:
    """ZFS reads requested pages into its own cache, where mincore never sees them."""
    return mounts.file_system_type(read_text("/proc/self/mountinfo") or "", os.path.realpath(path)) == "zfs"


def find_fallbacks(boot: BootParams, wal: IoStats, store: Store) -> int:
    """Returns the bits of Fallback. What the configuration asks for does not count."""
    config, cores = boot.config, set(boot.pins[boot.process])
    applies = {
        Fallback.NO_IO_URING: config.wal.backend == "auto" and wal.backend == "thread",
        Fallback.NO_DIRECT_IO: not wal.direct,
        Fallback.NO_MINCORE: not has_mincore(),
        Fallback.ZFS: is_on_zfs(boot.worker_dir),
        Fallback.OLD_LMDB: config.store.page_bytes == "auto" and not supports_large_pages(),
        Fallback.NOT_PINNED: bool(cores) and os.sched_getaffinity(0) != cores,
        Fallback.UNKNOWN_LMDB: not store.verifies_writes(),
    }
    return sum(fallback for fallback, is_used in applies.items() if is_used)
