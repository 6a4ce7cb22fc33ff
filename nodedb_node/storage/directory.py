"""A worker's log directory: its lock and its numbered segment files. Does I/O: it reads and removes files.

Invariant: nothing is read without the exclusive lock, which is held until close, so a predecessor that hangs in the
kernel keeps its successor out. Reading also waits for a dead predecessor's last write, which io_uring may still hold.
Only csrc/wal/walprep.c creates, recycles and drops segments. This module removes files that a crash left incomplete,
passes spare files on to a restarted worker, and removes files for the repair command. Segments are read together
with their appends in the node's journal, which are written to them before anything else is.
"""

import errno
import fcntl
import mmap
import os
import re
import threading
import time
from contextlib import suppress
from functools import cached_property
from typing import Any, Protocol

from nodedb_node import log
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.native import wal
from nodedb_node.native.store import load_into_page_cache
from nodedb_node.native.walio import IoConfig, JournalLink, WalDisk, WalWriter
from nodedb_node.storage import journal, unreadable
from nodedb_node.storage.sectors import device_sector_sizes
from nodedb_node.system import read_text

SEGMENT_NAME = re.compile(r"wal-(?!0{16})(\d{16})")  # number 0 is journal.SESSION_FILE
HALF_MADE = "next.tmp"
SPARE_NAME = re.compile(r"spare-(\d+)")
LOOK_S = 0.01
ENDING_S = 10.0  # a killed worker keeps its lock until its last thread has left the kernel


class SegmentFiles(Protocol):
    """Recovery's interface to segment files, which the simulated disk also implements."""

    path: str
    sector_bytes: int  # appends are padded to this size, so that later writes never touch their sectors

    def numbers(self) -> list[int]:
        """Returns the numbers of the segment files in ascending order."""

    def name(self, number: int) -> str:
        """Returns the segment's name for error messages."""

    def read(self, number: int) -> memoryview:
        """All bytes of a segment; valid until the next read."""

    def prefetch(self, number: int) -> None:
        """Begins to bring a segment into the page cache, and does not wait for it."""

    def uncache(self, number: int) -> None:
        """Drops a durable segment from the page cache."""

    def part(self, number: int, off: int, length: int) -> bytes:
        """Reads `length` bytes of a segment at `off`, or fewer at its end."""

    def remove(self, number: int) -> None:
        """Durably removes the newest segment, which must be empty. Its file may be recycled."""

    def release(self) -> None:
        """Frees the buffer of the last read."""

    def open_io(self, config: IoConfig, sync_us: Any) -> WalDisk: ...
    def close(self) -> None: ...


def _load_file(path: str) -> None:
    with suppress(OSError), open(path, "rb", buffering=0) as file:  # the read that follows reports any error
        load_into_page_cache(file.fileno(), 0, os.fstat(file.fileno()).st_size)


class LogDirectory:
    """Implements SegmentFiles on a real directory."""

    def __init__(self, path: str, fault: Any = None, patience_s: float = ENDING_S) -> None:
        """Takes the lock. Raises StartError if another process still holds it after `patience_s`."""
        self.path = path
        self.bad_sectors: dict[int, int | None] = {}  # the first unreadable offset of each segment that was read
        self._fault = fault
        self._writer: WalWriter | None = None
        self._journal_fd: int | None = None
        self._buffer: mmap.mmap | None = None
        self._part: tuple[int, int] | None = None  # number and descriptor of the segment open for partial reads
        os.makedirs(path, exist_ok=True)
        device = os.stat(path).st_dev
        self.sector_bytes = device_sector_sizes(read_text, os.major(device), os.minor(device)).append_bytes
        self._lock_fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        end = time.monotonic() + patience_s
        while not self._try_lock():
            if time.monotonic() >= end:
                os.close(self._lock_fd)
                raise StartError(ExitCode.TEMPORARY, f"{path} is in use by another process; stop it first")
            time.sleep(LOOK_S)
        for number in self.numbers():  # a write in flight has the lock of its segment (csrc/wal/walprep.h)
            with open(self.name(number), "rb") as segment:
                fcntl.flock(segment, fcntl.LOCK_SH)
                fcntl.lockf(segment, fcntl.LOCK_SH)

    def _try_lock(self) -> bool:
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def numbers(self) -> list[int]:
        return sorted(int(match[1]) for match in map(SEGMENT_NAME.fullmatch, os.listdir(self.path)) if match)

    def name(self, number: int) -> str:
        return os.path.join(self.path, f"wal-{number:016d}")

    def read(self, number: int) -> memoryview:
        """Reads a whole segment, without mapping it. A bad sector reads as zeros and is noted in `bad_sectors`. It
        raises OSError if the segment was readable before, since recovery may have accepted it."""
        with open(self.name(number), "rb", buffering=0) as file:
            view = self._read_buffer(os.fstat(file.fileno()).st_size)
            first_bad = unreadable.read_into(file.fileno(), view)
        if self.bad_sectors.setdefault(number, first_bad) is None and first_bad is not None:
            raise OSError(errno.EIO, f"the disk cannot read offset {first_bad}", self.name(number))
        self.journaled.restore(number, view)
        return view

    def prefetch(self, number: int) -> None:
        with suppress(RuntimeError):  # no thread is available, and `read` works without
            threading.Thread(target=_load_file, args=(self.name(number),), name="log-prefetch", daemon=True).start()

    def uncache(self, number: int) -> None:
        with open(self.name(number), "rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    @cached_property
    def journaled(self) -> journal.JournaledAppends:
        return journal.JournaledAppends(self.path)

    def replay_journal(self, accepts_loss: bool = False) -> None:
        """Makes the segments durable with their appends from the journal. The log is then independent of the journal,
        unless that is damaged and the loss is not accepted."""
        journaled = self.journaled
        if journaled.session_file is None:
            return
        for number in self.numbers():
            with open(self.name(number), "r+b") as file:
                if number == journaled.segment:
                    self.read(number)  # checks the file, and spares each write a read
                    # Even bytes that look right are written: after a failed sync, only the page cache has them.
                    for offset, append in sorted(journaled.appends.items()):
                        file.seek(offset)
                        file.write(append)
                file.flush()
                os.fdatasync(file.fileno())
        if accepts_loss or not journaled.damage:
            self._end_session()
            self.journaled = journal.JournaledAppends(self.path)

    def join_journal(self, link: JournalLink) -> None:
        """Begins a session, in which the open log may use the journal. After an OSError, it works without."""
        assert self._writer is not None and self._journal_fd is None
        path, session = journal.path_for_log(self.path), journal.random_id()
        if not (journal_id := journal.read_id(path)):
            raise OSError(errno.EUCLEAN, "the file is missing or damaged", path)
        self._journal_fd = journal.open_for_writing(path, link.worker)
        if os.fstat(self._journal_fd).st_dev != os.fstat(self._lock_fd).st_dev:
            raise OSError(errno.EXDEV, "the log is on another file system", self.path)
        with open(os.path.join(self.path, "session.tmp"), "wb") as file:
            file.write(journal.encode_session(journal_id, session))
            file.flush()
            os.fsync(file.fileno())
        os.rename(file.name, os.path.join(self.path, journal.SESSION_FILE))
        os.fsync(self._lock_fd)
        self._writer.join_journal(link, self._journal_fd, session)

    def _end_session(self) -> None:
        with suppress(FileNotFoundError):
            os.unlink(os.path.join(self.path, journal.SESSION_FILE))
        os.fsync(self._lock_fd)

    def part(self, number: int, off: int, length: int) -> bytes:
        if self._part is None or self._part[0] != number:
            self._close_part()
            self._part = number, os.open(self.name(number), os.O_RDONLY | os.O_CLOEXEC)
        return os.pread(self._part[1], length, off)

    def _close_part(self) -> None:
        if self._part is not None:
            os.close(self._part[1])
            self._part = None

    def remove(self, number: int) -> None:
        free = max((spare for spare, _ in self._spare_files()), default=-1) + 1
        os.rename(self.name(number), os.path.join(self.path, f"spare-{free}"))
        os.fsync(self._lock_fd)

    def keep_spares(self, bytes_each: int, count_max: int) -> None:
        """Renumbers the usable spare files from 0, and removes the others and any incomplete segment.

        Spare files are fully written, so reusing them saves zero-filling new segments after a crash.
        """
        half_made = os.path.join(self.path, HALF_MADE)
        if os.path.exists(half_made):
            os.unlink(half_made)
        kept = 0
        for _, path in self._spare_files():
            if kept == count_max or os.path.getsize(path) != bytes_each:
                os.unlink(path)
            else:
                os.rename(path, os.path.join(self.path, f"spare-{kept}"))
                kept += 1

    def _spare_files(self) -> list[tuple[int, str]]:
        """Returns the spare files as (number, path), in ascending order."""
        found = ((SPARE_NAME.fullmatch(name), name) for name in os.listdir(self.path))
        return sorted((int(match[1]), os.path.join(self.path, name)) for match, name in found if match)

    def open_io(self, config: IoConfig, sync_us: Any) -> WalDisk:
        self.replay_journal()
        disk = os.statvfs(self.path)
        short = disk.f_bavail * disk.f_frsize < config.free_floor_bytes
        self.keep_spares(config.segment_bytes, 0 if short else config.spares_max)
        try:
            io = self._writer = WalWriter(config, sync_us, self._fault)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise StartError(
                    ExitCode.TEMPORARY, f"{self.path}: no disk space for the log; free some space"
                ) from None
            raise
        stats = io.stats()
        if stats.uring_errno:
            log.warning("io_uring refused, the log is written by a thread", errno=os.strerror(stats.uring_errno))
        return io

    def release(self) -> None:
        self._buffer = None

    def close(self) -> None:
        self.release()
        self._close_part()
        try:
            if self._journal_fd is not None and self._writer is not None:
                self._writer.close()
                os.close(self._journal_fd)
                if self._writer.closed_synced:
                    self._end_session()
        finally:
            os.close(self._lock_fd)

    def remove_unused(self) -> None:
        """Removes the preallocated files: spares, an incomplete segment, and trailing segments without an append."""
        self.keep_spares(0, 0)
        for number in reversed(self.numbers()[1:]):
            view = self.read(number)
            header = wal.decode_segment_header(view)
            if not isinstance(header, wal.SegmentHeader) or wal.find_next_valid_append(
                view, wal.HEADER_BYTES, header.segment_id
            ):
                return
            os.unlink(self.name(number))
            os.fsync(self._lock_fd)

    def _read_buffer(self, size: int) -> memoryview:
        if self._buffer is None or len(self._buffer) < size:
            self.release()
            self._buffer = mmap.mmap(-1, max(size, mmap.PAGESIZE))
        return memoryview(self._buffer)[:size]
