"""Reads a store's file into the page cache, in file order, if it fits in memory. Does I/O: a thread that reads.

After a reboot, rows would otherwise arrive one page at a time. The file is read once, as soon as the replay or clients
begin to need its rows. The worker serves meanwhile, but a replay that needs many rows waits for the whole file.
"""

import errno
import os
import threading
from contextlib import suppress

from nodedb_node import log
from nodedb_node.native.store import allocated_bytes, load_into_page_cache

COLD_READS = 100  # more than an idle worker does
REQUEST_BYTES = 128 << 10  # about what one disk request of the preload reads


class Preloader:
    """Preloads the store in the directory `path`, if its file takes at most bytes_max on disk."""

    def __init__(self, path: str, bytes_max: int) -> None:
        self._file, self._bytes_max = os.path.join(path, "data.mdb"), bytes_max
        self._bytes_at_start = os.stat(self._file).st_size
        self.thread: threading.Thread | None = None
        self.fits = False
        self.measure()

    def measure(self) -> None:
        """Updates `fits`, after the file may have changed its size."""
        with suppress(OSError):  # the store reports a failing disk
            self.fits = allocated_bytes(self._file) <= self._bytes_max

    def start_if_needed(self, cold_reads: int) -> None:
        """cold_reads: how many rows the worker has read from the file."""
        if cold_reads >= COLD_READS:
            self.start()

    def start(self) -> None:
        if self.thread is not None or not self.fits:
            return
        self.thread = threading.Thread(target=self._read_file, name="preload", daemon=True)
        try:
            self.thread.start()
        except RuntimeError as error:
            log.warning("store not preloaded", error=error)

    def wait_if_cheaper(self, cold_reads: int) -> None:
        """Waits for the whole file once single rows have cost as many requests as it does. More of them would only take
        the disk from the preload."""
        if self.thread is not None and self.thread.is_alive() and cold_reads * REQUEST_BYTES >= self._bytes_at_start:
            self.thread.join()

    def _read_file(self) -> None:
        try:
            with open(self._file, "rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
                end = 0
                while (at := file.seek(end, os.SEEK_DATA)) < self._bytes_at_start:
                    end = min(file.seek(at, os.SEEK_HOLE), self._bytes_at_start)
                    load_into_page_cache(file.fileno(), at, end)
        except OSError as error:
            if error.errno != errno.ENXIO:  # no data follows
                log.warning("store not preloaded", error=error)
