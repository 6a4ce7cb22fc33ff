"""csrc/wal/walio.h: one durable append at a time into a worker's segment files. Does I/O: it writes them.

Invariant: an open C object is closed exactly once. A failed disk becomes an OSError here and nowhere else; after one,
every call raises the same.
"""

import errno
import mmap
import os
from typing import Any, NamedTuple, Protocol

from nodedb_node._native import ffi, lib

BACKENDS = {"auto": lib.ND_WALIO_AUTO, "thread": lib.ND_WALIO_THREAD, "uring": lib.ND_WALIO_URING}
BACKEND_NAMES = {lib.ND_WALIO_THREAD: "thread", lib.ND_WALIO_URING: "uring"}


class IoConfig(NamedTuple):
    """The position at which a log continues, and its write settings (csrc/wal/walio.h has the units)."""

    dir: str
    backend: str
    direct: bool
    log_id: int
    oldest_segment: int
    next_segment: int
    next_sequence: int
    prev_crc: int
    flags_first: int
    sector_bytes: int
    first_segment_bytes: int
    segment_bytes: int
    buffer_bytes: int
    free_floor_bytes: int
    spares_max: int


class IoStats(NamedTuple):
    appends: int
    bytes: int
    segment: int
    oldest_segment: int
    segments: int
    segment_bytes: int
    last_us: int
    waits: int
    backend: str
    direct: bool
    uring_errno: int
    nospace: bool


class JournalLink(NamedTuple):
    """What a worker needs to use the node's journal, apart from the files (nd_journal_cfg)."""

    shared: mmap.mmap
    bells: list[int]
    timer: int
    worker: int
    always: bool
    metrics: Any


def journal_shared_bytes(workers: int) -> int:
    return int(lib.nd_journal_shared_bytes(workers))


def journal_file_bytes(workers: int) -> int:
    return int(lib.nd_journal_file_bytes(workers))


def create_journal_timer() -> int:
    return _raise_if_errno(lib.nd_journal_create_timer(), "the journal's timer")


class WalDisk(Protocol):
    """The log's interface to the disk, which the simulated disk also implements."""

    fd: int

    def append(self, records: Any, n: int, reserve: bool) -> int:
        """Starts an append and returns its sequence number. Returns 0, writing nothing, below the free-space floor."""

    def reap(self) -> int:
        """Returns the sequence number of the append that has become durable, or 0 if none has yet."""

    def wait(self, timeout_ms: int) -> int:
        """Blocks until the append in flight is durable. Returns its sequence number, or 0 on timeout."""

    def append_bytes_max(self) -> int: ...
    def segment(self) -> int: ...
    def append_off(self) -> int:
        """Returns the offset of the last append in its segment."""

    def inflight_us(self) -> int: ...
    def nospace(self) -> bool: ...
    def spare_bytes(self) -> int:
        """Returns the free space above the floor, as `nospace` last measured it."""

    def drop_before(self, number: int) -> None: ...
    def stats(self) -> IoStats: ...
    def close(self) -> None: ...


class WalWriter:
    """Writes durable appends to the log's segment files. It owns an nd_walio."""

    def __init__(self, config: IoConfig, sync_us: Any = None, fault: Any = None) -> None:
        """`sync_us` (nd_hist *) gets sync latencies, and `fault` injects faults in tests. Both are borrowed."""
        name = ffi.new("char[]", os.fsencode(config.dir))
        cfg = ffi.new("nd_walio_cfg *")
        cfg.dir, cfg.backend, cfg.direct = name, BACKENDS[config.backend], config.direct
        for field in config._fields[3:]:
            setattr(cfg, field, getattr(config, field))
        cfg.sync_us = sync_us or ffi.NULL
        cfg.fault = fault or ffi.NULL
        out = ffi.new("nd_walio **")
        _raise_if_errno(lib.nd_walio_open(cfg, out), config.dir)
        self.handle: Any = out[0]
        self._dir = config.dir
        self._borrowed = [sync_us, fault]
        self.closed_synced = False  # it is closed, and the segments are durable without the journal
        self._sequence = ffi.new("uint64_t *")
        self._stats = ffi.new("nd_walio_stats *")
        self.fd = int(lib.nd_walio_fd(self.handle))

    def join_journal(self, link: JournalLink, fd: int, session: int) -> None:
        """Lets later appends use the journal, whose descriptor is borrowed."""
        pointers = {"shared": ffi.from_buffer(link.shared), "bells": ffi.new("int[]", link.bells)}
        fields = link._asdict() | pointers | {"fd": fd, "session": session, "workers": len(link.bells)}
        self._borrowed.append(fields)
        _raise_if_errno(lib.nd_walio_join_journal(self.handle, ffi.new("nd_journal_cfg *", fields)), self._dir)

    def append(self, records: Any, n: int, reserve: bool) -> int:
        code = lib.nd_walio_append(self.handle, records, n, reserve)
        if code == -errno.ENOSPC:  # the append was refused; a write that fails for lack of space gives EIO
            return 0
        return _raise_if_errno(code, self._dir)

    def reap(self) -> int:
        return self._sequence[0] if _raise_if_errno(lib.nd_walio_reap(self.handle, self._sequence), self._dir) else 0

    def wait(self, timeout_ms: int) -> int:
        code = lib.nd_walio_wait(self.handle, self._sequence, timeout_ms)
        return self._sequence[0] if _raise_if_errno(code, self._dir) else 0

    def append_bytes_max(self) -> int:
        return int(lib.nd_walio_append_bytes_max(self.handle))

    def segment(self) -> int:
        return int(lib.nd_walio_segment(self.handle))

    def append_off(self) -> int:
        return int(lib.nd_walio_append_off(self.handle))

    def inflight_us(self) -> int:
        return int(lib.nd_walio_inflight_us(self.handle))

    def nospace(self) -> bool:
        return bool(lib.nd_walio_nospace(self.handle))

    def spare_bytes(self) -> int:
        return int(lib.nd_walio_spare_bytes(self.handle))

    def drop_before(self, number: int) -> None:
        lib.nd_walio_drop_before(self.handle, number)

    def stats(self) -> IoStats:
        s = self._stats
        lib.nd_walio_stats_get(self.handle, s)
        files = (s.segment, s.oldest_segment, s.segments, s.segment_bytes, s.last_us, s.waits)
        kind = (BACKEND_NAMES[s.backend], bool(s.direct), s.uring_error, bool(s.nospace))
        return IoStats(s.appends, s.bytes, *files, *kind)

    def close(self) -> None:
        if self.handle is not None:
            lib.nd_walio_stats_get(self.handle, self._stats)
            self.closed_synced = self._stats.unsynced_bytes == 0
            lib.nd_walio_close(self.handle)
            self.handle = None


def _raise_if_errno(code: int, what: str) -> int:
    if code < 0:
        raise OSError(-code, os.strerror(-code), what)
    return int(code)
