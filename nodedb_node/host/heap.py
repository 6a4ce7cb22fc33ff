"""Logs the size of a process's heaps on SIGUSR2, which shows a leak long before the resident memory does. Does I/O: a
signal and the log.

These are not metrics, because measuring them walks the heaps, and so pauses the process.
"""

from __future__ import annotations

import asyncio
import gc
import signal
import sys
from contextlib import suppress
from types import FrameType

from nodedb_node import log

MAPPED, ALLOCATED = 4, 7  # fields of glibc's struct mallinfo2


def report_on_signal() -> None:
    signal.signal(signal.SIGUSR2, _schedule_report)
    signal.siginterrupt(signal.SIGUSR2, False)


def _schedule_report(number: int, frame: FrameType | None) -> None:
    with suppress(RuntimeError):  # no loop runs while the process starts or ends
        asyncio.get_running_loop().call_soon_threadsafe(_report)


def _report() -> None:
    gc.collect()
    log.info("heaps", malloc_bytes=_malloc_bytes(), python_blocks=sys.getallocatedblocks())


def _malloc_bytes() -> int | str:
    """Returns the bytes that malloc has given out, or "unknown" with a C library that does not tell."""
    import ctypes  # imported late: most processes never need it

    class Statistics(ctypes.Structure):
        _fields_ = (("sizes", ctypes.c_size_t * 10),)

    mallinfo2 = getattr(ctypes.CDLL(None), "mallinfo2", None)
    if mallinfo2 is None:
        return "unknown"
    mallinfo2.restype = Statistics
    sizes = mallinfo2().sizes
    return int(sizes[MAPPED] + sizes[ALLOCATED])
