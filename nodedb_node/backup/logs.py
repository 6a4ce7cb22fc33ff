"""Copies a live worker's log up to a point in time. Does I/O: reads segments, keeps the copy in unnamed files.

Invariant: the copy is a log that recovery accepts: one chain of appends from the oldest segment on, with no append
stamped after that time. It includes every write that had been acknowledged by then.
"""

from __future__ import annotations

import os
import tempfile
import time
from typing import BinaryIO, NamedTuple

from nodedb_node.clocks.hlc import LOGICAL_BITS, SKEW_MS_MAX
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.native import copy, wal
from nodedb_node.storage.directory import SEGMENT_NAME
from nodedb_node.storage.journal import JournaledAppends, read_session_file
from nodedb_node.storage.recovery import check_journal, read_segment_header

TRIES = 10


class LogChanged(Exception):
    """The log changed in a way that invalidates this copy, which must start over."""


class LogFile(NamedTuple):
    """A segment's bytes up to the backup's point in time; zeros follow them up to `length`."""

    name: str
    length: int
    size: int
    file: BinaryIO


def oldest_segment_header(path: str) -> bytes | None:
    """Returns the header of the oldest segment, which changes when segments are dropped, or None without a log."""
    numbers = _segment_numbers(path)
    return _read_segment_header(path, numbers[0]) if numbers else None


def copy_log(path: str, moment_ms: int, begin: bytes | None) -> list[LogFile]:
    """Copies a log that may be in use. `begin` is the result of `oldest_segment_header` from before the store was
    copied. Raises Moved if segments were dropped since, because the store's copy lacks their entries."""
    files = _copy_segments(path, _segment_numbers(path), moment_ms)
    if begin is not None and oldest_segment_header(path) != begin:
        raise LogChanged
    return files


def _segment_numbers(path: str) -> list[int]:
    return sorted(int(match[1]) for match in map(SEGMENT_NAME.fullmatch, os.listdir(path)) if match)


def _segment_name(number: int) -> str:
    return f"wal-{number:016d}"


def _read_segment_header(path: str, number: int) -> bytes:
    try:
        with open(os.path.join(path, _segment_name(number)), "rb", buffering=0) as file:
            return file.read(wal.HEADER_BYTES)
    except FileNotFoundError as error:
        raise LogChanged from error


def _copy_segments(path: str, numbers: list[int], moment_ms: int) -> list[LogFile]:
    """Copies the segments, newest first. Older ones are complete by then, so the copy has no gap."""
    files, journaled = list[LogFile](), JournaledAppends(path)
    for number in reversed(numbers):
        name = os.path.join(path, _segment_name(number))
        view, stop, why = _read_stable_segment(name, number, moment_ms, journaled)
        file = tempfile.TemporaryFile()  # noqa: SIM115 - who gets it closes it
        file.write(view[:stop])
        file.seek(0)
        if why == copy.LATER:
            files.clear()
        files.insert(0, LogFile(_segment_name(number), len(view), stop, file))
    if read_session_file(path) != journaled.session_file:
        raise LogChanged
    check_journal(journaled, path)
    return files


def _read_stable_segment(
    name: str, number: int, moment_ms: int, journaled: JournaledAppends
) -> tuple[memoryview, int, int]:
    """Returns a segment, the offset where its copy ends, and what follows. It retries if an append is being written."""
    for attempt in range(TRIES):
        view = _read_segment(name)
        header = read_segment_header(name, view, number)
        journaled.restore(number, view)
        future_ms = time.time_ns() // 1_000_000 + SKEW_MS_MAX
        stop, why = copy.segment_offset_before_timestamp(
            view, header.segment_id, (moment_ms + 1) << LOGICAL_BITS, future_ms << LOGICAL_BITS
        )
        if why != copy.TORN:
            return view, stop, why
        time.sleep(0.001 * attempt)
    line = f"{name}: offset {stop}: damaged, with valid data after it; see nodedb-node wal verify"
    raise StartError(ExitCode.DATA, line)


def _read_segment(name: str) -> memoryview:
    try:
        with open(name, "rb", buffering=0) as file:
            data = bytearray(os.fstat(file.fileno()).st_size)
            if file.readinto(data) != len(data):
                raise LogChanged
            return memoryview(data)
    except FileNotFoundError as error:
        raise LogChanged from error
