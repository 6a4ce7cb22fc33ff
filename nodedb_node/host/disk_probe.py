"""Measures the latency of a small synced write, without ever blocking the caller. Does I/O: a thread and a file.

Unlike the log's own syncs, the probe is the same on every node, and works on an idle one.
"""

import os
import tempfile
import threading
from typing import IO

from nodedb_node.clocks.system import now_us

BLOCK = bytes(4096)
VALID_US = 5_000_000


class DiskProbe:
    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._started_us = 0  # when the running write began; 0 if none is running
        self._latency_us: int | None = None
        self._valid_until_us = 0

    def measure(self) -> int | None:
        """Starts a write unless one is running. Returns the latest latency, or None if there is no recent one."""
        now, started_us = now_us(), self._started_us
        latency_us = self._latency_us if now < self._valid_until_us else None
        if started_us:
            return max(now - started_us, latency_us or 0)
        self._started_us = now
        threading.Thread(target=self._write, daemon=True).start()  # a hung disk must not delay the exit
        return latency_us

    def _write(self) -> None:
        try:
            self._file = self._file or tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115 - reused until the exit
            os.pwrite(self._file.fileno(), BLOCK, 0)
            os.fdatasync(self._file.fileno())
            self._latency_us = now_us() - self._started_us
        except OSError:  # the log reports a full or failed disk
            self._latency_us = None
        self._valid_until_us, self._started_us = now_us() + VALID_US, 0
