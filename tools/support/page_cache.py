"""Takes a server's files out of the page cache: once, as after a reboot, or all the time, as with little memory."""

from __future__ import annotations

import ctypes
import mmap
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from nodedb_node.lmdb_format import read_page_bytes
from nodedb_node.system import read_text

PERIOD_S = 0.1  # so the cache holds what the disk can move in this time
SYS_PROCESS_MADVISE, MADV_PAGEOUT = 440, 21
FLAGS_AT, BRANCH = 10, b"\1\0"  # in a page of LMDB
LIBC = ctypes.CDLL(None, use_errno=True)


def drop_directory(directory: Path) -> None:
    """No process may have the files mapped."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def kept_cold(files: Callable[[], Iterable[Path]], pids: Sequence[int]) -> Iterator[None]:
    """Keeps dropping the files, which the processes may have mapped. LMDB's branch pages stay, as they would in a real
    cache. It needs root."""
    stop = threading.Event()

    def drop_repeatedly() -> None:
        while not stop.wait(PERIOD_S):
            for path in files():
                with suppress(FileNotFoundError):
                    _drop_file(path, pids)

    with ThreadPoolExecutor(1) as pool:
        dropping = pool.submit(drop_repeatedly)
        try:
            yield
        finally:
            stop.set()
        dropping.result()


def _drop_file(path: Path, pids: Sequence[int]) -> None:
    with path.open("rb") as file:
        page_bytes = read_page_bytes(str(path.parent)) if path.name == "data.mdb" else None
        ranges = list(_between_branches(file.fileno(), page_bytes)) if page_bytes else [(0, 0)]
        for pid in pids if page_bytes else ():
            _unmap(pid, path, ranges)
        for at, size in ranges:
            os.posix_fadvise(file.fileno(), at, size, os.POSIX_FADV_DONTNEED)


def _between_branches(fd: int, page_bytes: int) -> Iterator[tuple[int, int]]:
    """Yields the offsets and sizes of all but the header pages and the cached branch pages."""
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
    with mmap.mmap(fd, 0, access=mmap.ACCESS_COPY) as mapped:
        size, cached = len(mapped), ctypes.create_string_buffer(len(mapped) // mmap.PAGESIZE + 1)
        LIBC.mincore(ctypes.byref(ctypes.c_char.from_buffer(mapped)), ctypes.c_size_t(size), cached)
    pages, page, start = cached.raw[:: page_bytes // mmap.PAGESIZE], 1, 2 * page_bytes
    while (page := pages.find(1, page + 1)) > 0:
        if os.pread(fd, len(BRANCH), page * page_bytes + FLAGS_AT) == BRANCH:
            if page * page_bytes > start:
                yield start, page * page_bytes - start
            start = (page + 1) * page_bytes
    yield start, size - start


def _unmap(pid: int, path: Path, ranges: Sequence[tuple[int, int]]) -> None:
    name = f" {path.resolve()}"
    for line in (read_text(f"/proc/{pid}/maps") or "").splitlines():
        if not line.endswith(name):
            continue
        address, process = int(line.partition("-")[0], 16), os.pidfd_open(pid)
        try:
            for at, size in ranges:
                vector = (ctypes.c_size_t * 2)(address + at, size)
                if LIBC.syscall(SYS_PROCESS_MADVISE, process, vector, ctypes.c_size_t(1), MADV_PAGEOUT, 0) < 0:
                    raise OSError(ctypes.get_errno(), f"process_madvise: {os.strerror(ctypes.get_errno())}")
        finally:
            os.close(process)
