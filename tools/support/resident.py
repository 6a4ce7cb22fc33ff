"""Keeps a virtual machine's free memory resident on its host during a measurement. Does I/O: maps memory.

A guest returns large blocks of free memory to its host. The next use of such a page then costs a fault on the host,
which can take half of a run's CPU time, and none of the next run's. Linux returns no block of which a page is in use,
and allocates from such blocks first.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from contextlib import contextmanager

STRIDE_BYTES = 64 * mmap.PAGESIZE  # an eighth of the smallest block that is returned


@contextmanager
def resident_free_memory(size: int) -> Iterator[None]:
    """Touches `size` bytes and frees them again, except for one page in every STRIDE_BYTES."""
    with mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as memory:
        memory.madvise(mmap.MADV_NOHUGEPAGE)
        memory[:: mmap.PAGESIZE] = bytes(size // mmap.PAGESIZE)
        for start in range(0, size, STRIDE_BYTES):
            memory.madvise(mmap.MADV_DONTNEED, start + mmap.PAGESIZE, STRIDE_BYTES - mmap.PAGESIZE)
        yield
