"""The slower methods that a host can force on a worker, which the status document lists. Pure."""

from enum import IntFlag, auto


class Fallback(IntFlag):
    NO_IO_URING = auto()
    NO_DIRECT_IO = auto()
    NO_MINCORE = auto()
    ZFS = auto()
    OLD_LMDB = auto()
    NOT_PINNED = auto()
    NO_NGTCP2 = auto()
    UNKNOWN_LMDB = auto()


TEXTS = {
    Fallback.NO_IO_URING: "io_uring is not available, so a thread writes the log",
    Fallback.NO_DIRECT_IO: "the disk refuses direct writes, so the log passes through the page cache",
    Fallback.NO_MINCORE: "the system call mincore is forbidden, so scans cost more: add it to SystemCallFilter",
    Fallback.ZFS: "ZFS does not report what it has cached, so index builds and snapshots may block on the disk",
    Fallback.OLD_LMDB: "LMDB is older than 0.9.30, so the stores have small pages: see docs/deploy.md, Large pages",
    Fallback.NOT_PINNED: "a worker could not be pinned to its core",
    Fallback.NO_NGTCP2: "ngtcp2 or GnuTLS is missing, so the slower aioquic carries the traffic between nodes",
    Fallback.UNKNOWN_LMDB: "this LMDB has an unknown layout, so pages are not checked for damage before a write",
}


def describe(fallbacks: int) -> tuple[str, ...]:
    return tuple(text for fallback, text in TEXTS.items() if fallbacks & fallback)
