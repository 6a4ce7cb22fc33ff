"""Writes a snapshot's file back to the disk in turns with the node's other background work. Does I/O: a thread.

The file is never synced. Left alone, the kernel writes all of it at once when it is half a minute old, and the logs'
appends wait behind that. Most files are deleted before DELAY_S, and cost no writes at all.
"""

import os
import threading
from contextlib import suppress

from nodedb_node.host.syscalls import write_back_range
from nodedb_node.native import background

DELAY_S = 10.0
IDLE_S = 0.1


class PacedWriteBack:
    """Follows the end of a growing file until close()."""

    def __init__(self, fd: int) -> None:
        self._fd, self._end = fd, 0
        self._closed = threading.Event()

    def on_written(self, end: int) -> None:
        """Notes that the file has data up to this offset."""
        if self._end <= background.TURN_BYTES < end:
            threading.Thread(target=self._run, args=(os.dup(self._fd),), name="write-back", daemon=True).start()
        self._end = max(self._end, end)

    def close(self) -> None:
        """Call it after closing and unlinking the file. The thread then frees its blocks, which may take seconds."""
        self._closed.set()

    def _run(self, fd: int) -> None:
        offset, pause_s = 0, DELAY_S
        with suppress(OSError):  # the chunks' checksums detect what a failed write has lost
            while not self._closed.wait(pause_s):
                pause_s = IDLE_S
                if offset + background.TURN_BYTES <= self._end:
                    with background.turn():
                        write_back_range(fd, offset, background.TURN_BYTES)
                    offset, pause_s = offset + background.TURN_BYTES, 0
        os.close(fd)
