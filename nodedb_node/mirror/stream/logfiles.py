"""Reads the committed entries of one worker from its log files, beside the worker that writes them. Does I/O.

Invariant: the worker never waits for this reader. A segment may be renamed, recycled or deleted at any moment; its
appends then fail their check, and the entries count as missing. Reads bypass the page cache where they can, as the
worker's writes do.
"""

from __future__ import annotations

import errno
import mmap
import os
from collections import OrderedDict, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress

from nodedb_node.mirror.stream import retention
from nodedb_node.mirror.stream.logindex import OFFSET_BITS, GroupIndex
from nodedb_node.mirror.stream.merge import ENTRY_COST, CommittedEntry
from nodedb_node.mirror.stream.records import ENTRY, MASK
from nodedb_node.native import wal

BLOCK = 4096
WINDOW_MIN, WINDOW_MAX = 64 << 10, 2 << 20
CACHE_BYTES = 16 << 20
SCAN_BYTES = 16 << 20  # most bytes that one scan reads, so that the process stays responsive


class LogFiles:
    """Indexes and reads the write-ahead log in one worker's directory."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.groups = defaultdict[int, GroupIndex](GroupIndex)
        self._segment, self._offset = 0, wal.HEADER_BYTES  # where the next append is expected
        self._ids: dict[int, int] = {}  # segment number → the id in its header
        self._highest: dict[int, dict[int, int]] = {}  # segment number → group → highest log index in the segment
        self._cache = OrderedDict[int, tuple[int, list[wal.Record]]]()  # an append's position → (size, entries)
        self._cached_bytes = 0
        self._window = WINDOW_MIN

    def scan(self) -> bool:
        """Indexes the appends that were written since the last call. Returns False if more remain."""
        numbers = retention.list_segment_numbers(self._path)
        if numbers and self._ids and min(self._ids) < numbers[0]:
            self._forget_before(numbers[0])
        done = 0
        while done < SCAN_BYTES:
            if read := self._scan_window():
                done += read
                continue
            later = next((n for n in numbers if n > self._segment and self._has_appends(n)), None)
            if later is None:
                return True
            if not self._scan_window():  # the worker may have appended again before it changed segments
                if not set(range(self._segment, later)) <= set(retention.list_segment_numbers(self._path)):
                    for index in self.groups.values():
                        index.drop_uncommitted()
                self._segment, self._offset = later, wal.HEADER_BYTES
        return False

    def entries(self, group: int, after: int, bytes_max: int) -> list[CommittedEntry]:
        """Returns the group's committed entries after index `after`. The last one may exceed bytes_max."""
        found, index = list[CommittedEntry](), self.groups[group]
        while bytes_max > 0 and (known := index.find(after + 1)) is not None:
            term, place = known
            beside = self._entries_at_file_position(place)
            record = next((one for one in beside if (one.group, one.index, one.term) == (group, after + 1, term)), None)
            if record is None:
                self._forget_before((place >> OFFSET_BITS) + 1)
                break
            after += 1
            data = record.data if record.kind == wal.DATA else b""
            found.append(CommittedEntry(after, data, self._entries_of_same_transaction(record, beside)))
            bytes_max -= len(data) + ENTRY_COST
        return found

    def first_needed_segment(self, positions: Mapping[int, int]) -> int:
        """Returns the first segment that may have an entry after its group's index in `positions`."""
        for number, highest in sorted(self._highest.items()):
            if any(index > positions.get(group, 0) for group, index in highest.items()):
                return number
        return self._segment

    def _entries_of_same_transaction(self, record: wal.Record, beside: list[wal.Record]) -> tuple[tuple[int, int], ...]:
        """Returns (group, index) of the entries that may form one transaction with `record`. On a single node, a
        transaction has one entry per group; these come first in the append and have consecutive seeds."""
        sealed: dict[int, wal.Record] = {}
        for one in beside:
            if (
                one.kind != wal.DATA
                or one.group in sealed
                or _entry_random_seed(one) != (_entry_random_seed(beside[0]) + len(sealed)) & MASK
            ):
                break
            sealed[one.group] = one
        if len(sealed) < 2 or sealed.get(record.group) is not record:
            return ()
        known = ((one, self.groups[one.group].find(one.index)) for one in sealed.values())
        return tuple((one.group, one.index) for one, found in known if found is not None and found[0] == one.term)

    def _forget_before(self, segment: int) -> None:
        for index in self.groups.values():
            index.forget_before(segment)
        self._ids = {number: known for number, known in self._ids.items() if number >= min(segment, self._segment)}
        self._highest = {number: highest for number, highest in self._highest.items() if number >= segment}

    def _scan_window(self) -> int:
        begin = self._offset
        for offset, size, found in self._read_appends(self._segment, begin, self._window):
            highest = self._highest.setdefault(self._segment, {})
            for record in found:
                if record.type in (wal.ENTRY, wal.TRUNCATE, wal.REPLICA, wal.COMPACT):
                    self.groups[record.group].add_record(record, self._segment << OFFSET_BITS | offset)
                elif record.type == wal.REWRITE and record.data[0] == wal.COMPACT:
                    self.groups[record.group].add_record(
                        wal.Record(wal.COMPACT, record.group, record.term, record.index), 0
                    )
                if record.type == wal.ENTRY:
                    highest[record.group] = max(record.index, highest.get(record.group, 0))
            self._offset = offset + size
        self._window = min(WINDOW_MAX, max(WINDOW_MIN, 2 * (self._offset - begin)))
        return self._offset - begin

    def _has_appends(self, segment: int) -> bool:
        return next(self._read_appends(segment, wal.HEADER_BYTES, BLOCK), None) is not None

    def _entries_at_file_position(self, place: int) -> list[wal.Record]:
        """Returns the entries of the append at this file position, or none if its segment was deleted."""
        if place not in self._cache:
            for _ in self._read_appends(place >> OFFSET_BITS, place & ((1 << OFFSET_BITS) - 1), WINDOW_MAX):
                continue
        return self._cache.get(place, (0, []))[1]

    def _read_appends(self, segment: int, offset: int, size: int) -> Iterator[tuple[int, int, list[wal.Record]]]:
        """Yields (offset, size, records) for the valid appends that one read from this offset covers."""
        if segment not in self._ids:
            header = wal.decode_segment_header(
                self._read_segment(segment, 0, wal.HEADER_BYTES) or bytes(wal.HEADER_BYTES)
            )
            if not isinstance(header, wal.SegmentHeader) or header.number != segment:
                return
            segment_id = header.segment_id
        else:
            segment_id = self._ids[segment]
        base = offset - offset % BLOCK
        window = self._read_segment(segment, base, size + BLOCK)
        needed = offset - base + wal.declared_append_size(window, offset - base, segment_id)
        if needed > len(window):
            window = self._read_segment(segment, base, needed)
        while (found := wal.read_append_in_window(window, base, offset, segment_id)) is not None:
            length, found_records = found
            self._ids[segment] = segment_id
            self._cache_append(segment << OFFSET_BITS | offset, length, found_records)
            yield offset, length, found_records
            offset += length

    def _cache_append(self, place: int, size: int, found: list[wal.Record]) -> None:
        if place in self._cache:
            return
        while self._cache and self._cached_bytes > CACHE_BYTES:
            self._cached_bytes -= self._cache.popitem(last=False)[1][0]
        self._cache[place] = size, [record for record in found if record.type == wal.ENTRY]
        self._cached_bytes += size

    def _read_segment(self, segment: int, offset: int, size: int) -> bytes:
        """Reads bytes from a segment file. Returns b"" if the segment was deleted."""
        for name in retention.segment_paths(self._path, segment):
            with suppress(FileNotFoundError):
                return _read_blocks(name, offset, size + -size % BLOCK)
        return b""


def _read_blocks(name: str, offset: int, size: int, direct: int = os.O_DIRECT) -> bytes:
    try:
        fd = os.open(name, os.O_RDONLY | os.O_CLOEXEC | direct)
        try:
            with mmap.mmap(-1, size) as aligned:
                return aligned[: os.preadv(fd, [aligned], offset)]
        finally:
            os.close(fd)
    except OSError as error:
        if error.errno != errno.EINVAL or not direct:
            raise
        return _read_blocks(name, offset, size, 0)


def _entry_random_seed(record: wal.Record) -> int:
    return int(ENTRY.unpack_from(record.data)[4])
