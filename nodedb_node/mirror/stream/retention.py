"""The log segments that a node keeps for its receivers. Does I/O: directories.

While a log has the directory `kept`, its worker moves dead segments there (csrc/wal/walprep.c). A start does not read
them. Invariant: the source never waits for a receiver, and never fills its disk for one.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from nodedb_node.host.boot import BootParams
from nodedb_node.storage.directory import SEGMENT_NAME

KEPT = "kept"
DISK_SHARE = 10  # by default, [mirror] log_bytes_max is the disk's size divided by this


class KeptSegment(NamedTuple):
    """A log segment that is kept for mirrors or the archive. Segments sort by age."""

    written_ns: int
    path: str
    size: int


def log_directories(boot: BootParams) -> list[str]:
    """Returns the log directory of each worker."""
    return [os.path.join(boot.layout_dir, f"worker-{worker}", "wal") for worker in range(boot.workers)]


def segment_paths(log: str, number: int) -> tuple[str, str]:
    """Returns a segment's path while the worker needs it, and its path once it is kept only for receivers."""
    name = f"wal-{number:016d}"
    return os.path.join(log, name), os.path.join(log, KEPT, name)


def list_segment_numbers(log: str) -> list[int]:
    """Returns the numbers of the live and the kept segments, in ascending order."""
    return sorted({*_segment_numbers(log), *_segment_numbers(os.path.join(log, KEPT))})


def _segment_numbers(directory: str) -> list[int]:
    with suppress(FileNotFoundError):
        return [int(match[1]) for match in map(SEGMENT_NAME.fullmatch, os.listdir(directory)) if match]
    return []


def start_keeping_segments(logs: Iterable[str]) -> None:
    for log in logs:
        os.makedirs(os.path.join(log, KEPT), exist_ok=True)


def stop_keeping_segments(logs: Iterable[str]) -> None:
    for log in logs:
        shutil.rmtree(os.path.join(log, KEPT), ignore_errors=True)


def delete_segments_before(log: str, before: int) -> None:
    """Deletes the kept segments numbered below `before`, which all receivers have read."""
    for number in sorted(_segment_numbers(os.path.join(log, KEPT))):
        if number < before:
            with suppress(FileNotFoundError):
                os.unlink(segment_paths(log, number)[1])


def segments_over_limit(
    kept: Sequence[KeptSegment], bytes_max: int, free_bytes: int, floor_bytes: int
) -> list[KeptSegment]:
    """Returns the segments to delete even if a receiver needs them: the oldest, or all if the disk is nearly full."""
    left, found = sum(one.size for one in kept), []
    for one in sorted(kept):
        if left > bytes_max or free_bytes < 2 * floor_bytes:
            found.append(one)
            left -= one.size
    return found


def enforce_size_limit(logs: Sequence[str], bytes_max: int, floor_bytes: int) -> int:
    """Deletes kept segments beyond bytes_max (0: a share of the disk), and returns the remaining size."""
    kept, disk = [], os.statvfs(logs[0])
    for log in logs:
        for number in _segment_numbers(os.path.join(log, KEPT)):
            with suppress(FileNotFoundError):
                found = os.stat(path := segment_paths(log, number)[1])
                kept.append(KeptSegment(found.st_mtime_ns, path, found.st_size))
    bytes_max = bytes_max or disk.f_blocks * disk.f_frsize // DISK_SHARE
    gone = segments_over_limit(kept, bytes_max, disk.f_bavail * disk.f_frsize, floor_bytes)
    for one in gone:
        with suppress(FileNotFoundError):
            os.unlink(one.path)
    return sum(one.size for one in kept) - sum(one.size for one in gone)
