"""csrc/store/copy.h: a point-in-time copy of a worker's data, even while it runs. Does I/O: a reader process."""

from __future__ import annotations

from typing import Any, BinaryIO, Self, cast

from nodedb_node._native import ffi, lib
from nodedb_node.native import reader
from nodedb_node.native.shm import check

LATER: int = lib.ND_LOG_LATER
TORN: int = lib.ND_LOG_TORN


def segment_offset_before_timestamp(view: Any, segment_id: int, stamp: int, future: int) -> tuple[int, int]:
    """Returns the end offset of a segment's appends with timestamps before `stamp`, and what follows them: LATER, TORN,
    or 0 for nothing. Timestamps from `future` on come from a clock that was ahead, and count as earlier."""
    why = ffi.new("uint32_t *")
    return int(lib.nd_log_offset_at_timestamp(ffi.from_buffer(view), len(view), segment_id, stamp, future, why)), int(
        why[0]
    )


class StoreCopy:
    """A context manager that provides a snapshot of a directory's LMDB environment in `stream`.

    Entering takes the snapshot, and leaving early aborts the copy. Raises OSError if the environment cannot be read.
    """

    def __init__(self, path: str) -> None:
        self._path = path

    def __enter__(self) -> Self:
        self._reader = reader.start("copy", self._path)
        self.stream = cast(BinaryIO, self._reader.stdout)
        if self._reader.returncode:
            self.stream.close()
            self.end()
        return self

    def abort(self) -> None:
        """Releases the snapshot at once, and makes `end` fail. Any thread may call it."""
        self._reader.kill()

    def end(self) -> None:
        """Call it at the end of the stream. Raises OSError if the copy is incomplete."""
        check(reader.wait_for_result(self._reader), f"copy of {self._path}")

    def __exit__(self, *_: object) -> None:
        self.stream.close()
        self._reader.wait()
