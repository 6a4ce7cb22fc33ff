"""Counts statements by the way in which they ran. Does I/O: an SQL process shares the counters with its worker."""

from __future__ import annotations

import mmap

from workers.engines.sql.wire import UNVERIFIED

OFFSET = 64  # in the page of rights_cache.py and client_pause.py


def map_statement_counts(fd: int) -> memoryview:
    """The counters, in the order of `Way`, and then UNVERIFIED. They outlive a restart of the SQL process."""
    return memoryview(mmap.mmap(fd, OFFSET + 8 * (UNVERIFIED + 1)))[OFFSET:].cast("Q")
