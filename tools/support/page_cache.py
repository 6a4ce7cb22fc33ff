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

import numpy as np
from numpy.typing import NDArray

from nodedb_node.host import syscalls
from nodedb_node.lmdb_format import read_page_bytes
from nodedb_node.system import read_text

PERIOD_S = 0.05  # a page stays for one to two periods, so that it is not dropped between its read and its use
HEADER_PAGES = 2
Flags = NDArray[np.bool_]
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
        cached = dict[Path, Flags]()
        while not stop.wait(PERIOD_S):
            for path in files():
                with suppress(FileNotFoundError, ValueError):  # it was deleted or truncated
                    cached[path] = _drop_old_pages(path, pids, cached.get(path, np.zeros(0, bool)))

    with ThreadPoolExecutor(1) as pool:
        dropping = pool.submit(drop_repeatedly)
        try:
            yield
        finally:
            stop.set()
        dropping.result()


def _drop_old_pages(path: Path, pids: Sequence[int], cached_before: Flags) -> Flags:
    """Drops the pages that were cached a period ago already. Returns which are cached now, and were not dropped."""
    lmdb_page_bytes = read_page_bytes(str(path.parent)) if path.name == "data.mdb" else None
    page_bytes = lmdb_page_bytes or mmap.PAGESIZE
    with path.open("rb") as file:
        fd = file.fileno()
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
        cached = _cached_pages(fd, page_bytes)
        old = cached[: len(cached_before)] & cached_before[: len(cached)]
        for page in np.flatnonzero(old).tolist() if lmdb_page_bytes else ():
            old[page] = page >= HEADER_PAGES and os.pread(fd, len(BRANCH), page * page_bytes + FLAGS_AT) != BRANCH
        bounds = np.flatnonzero(np.diff(old, prepend=False, append=False)).reshape(-1, 2) * page_bytes
        ranges = [(at, end - at) for at, end in bounds.tolist()]
        for pid in pids if lmdb_page_bytes else ():
            _unmap(pid, path, ranges)
        for at, size in ranges:
            os.posix_fadvise(fd, at, size, os.POSIX_FADV_DONTNEED)
    cached[: len(old)] &= ~old
    return cached


def _cached_pages(fd: int, page_bytes: int) -> Flags:
    """Returns for each page of the file whether any part of it is in the page cache."""
    size = os.fstat(fd).st_size // page_bytes * page_bytes
    parts = np.zeros(size // mmap.PAGESIZE, np.uint8)
    if size:
        with mmap.mmap(fd, size, access=mmap.ACCESS_COPY) as mapped:
            result = ctypes.c_void_p(parts.ctypes.data)
            LIBC.mincore(ctypes.byref(ctypes.c_char.from_buffer(mapped)), ctypes.c_size_t(size), result)
    return np.asarray((parts & 1).reshape(-1, page_bytes // mmap.PAGESIZE).any(axis=1))


def _unmap(pid: int, path: Path, ranges: Sequence[tuple[int, int]]) -> None:
    name = f" {path.resolve()}"
    for line in (read_text(f"/proc/{pid}/maps") or "").splitlines():
        if not line.endswith(name):
            continue
        address, process = int(line.partition("-")[0], 16), syscalls.pidfd_open(pid)
        try:
            for at, size in ranges:
                vector = (ctypes.c_size_t * 2)(address + at, size)
                if LIBC.syscall(SYS_PROCESS_MADVISE, process, vector, ctypes.c_size_t(1), MADV_PAGEOUT, 0) < 0:
                    raise OSError(ctypes.get_errno(), f"process_madvise: {os.strerror(ctypes.get_errno())}")
        finally:
            os.close(process)
