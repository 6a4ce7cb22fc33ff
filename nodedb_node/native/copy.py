"""csrc/store/copy.h: one moment of a worker's data, also while it runs. Does I/O: a thread and a pipe."""

from __future__ import annotations

import fcntl
import os
import threading
from typing import Any, BinaryIO, Self

from nodedb_node._native import ffi, lib
from nodedb_node.native.shm import check

PIPE_BYTES = 1 << 20
LATER: int = lib.ND_LOG_LATER
TORN: int = lib.ND_LOG_TORN


def log_until(view: Any, segment_id: int, stamp: int, future: int) -> tuple[int, int]:
    """Where a segment's appends end that were stamped before `stamp`, and what follows: LATER, TORN, or 0 for
    nothing. Stamps from `future` on are of a clock that was ahead, and count as before."""
    why = ffi.new("uint32_t *")
    return int(lib.nd_log_until(ffi.from_buffer(view), len(view), segment_id, stamp, future, why)), int(why[0])


class StoreCopy:
    """One moment of the environment in a directory, for who reads `stream`; a context manager.

    When it is entered the moment is fixed; leaving it early ends the copy. OSError where the environment cannot be
    read.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._code = 0

    def __enter__(self) -> Self:
        readable, writable = os.pipe()
        fcntl.fcntl(readable, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        self.stream: BinaryIO = open(readable, "rb", buffering=PIPE_BYTES)
        self._thread = threading.Thread(target=self._copy, args=(writable,), daemon=True)
        self._thread.start()
        if not self.stream.peek(1):  # type: ignore[attr-defined]
            self.end()
        return self

    def _copy(self, writable: int) -> None:
        self._code = lib.nd_store_copy(self._path.encode(), writable)
        os.close(writable)

    def end(self) -> None:
        """After the last byte: whether it was the last indeed."""
        self._thread.join()
        check(self._code, f"copy of {self._path}")

    def __exit__(self, *_: object) -> None:
        self.stream.close()
        self._thread.join()
