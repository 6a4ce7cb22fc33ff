"""Measures the memory of a process that the kernel cannot drop. Does I/O: reads /proc."""

import mmap
import os
from functools import cache


def open_statm(pid: int) -> int:
    """Returns a descriptor for `anonymous_bytes`. It never refers to a later process with the same pid."""
    return os.open(f"/proc/{pid}/statm", os.O_RDONLY)


def anonymous_bytes(statm: int) -> int:
    """Raises ProcessLookupError if the process has been reaped."""
    _, resident, shared, *_ = map(int, os.pread(statm, 256, 0).split())
    return (resident - shared) * mmap.PAGESIZE


def own_anonymous_bytes() -> int:
    """Returns 0 without /proc. Only the first call needs a free descriptor."""
    statm = _own_statm(os.getpid())
    return 0 if statm is None else anonymous_bytes(statm)


@cache
def _own_statm(pid: int) -> int | None:
    try:
        return open_statm(pid)
    except OSError:
        return None
