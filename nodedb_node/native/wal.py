"""csrc/wal/wal.h and wal_index.h: encodes, decodes and indexes the log. Pure: buffers in, views and WAL indexes out.

Invariant: a WalIndex is freed once, and views that C made into a buffer are not used after the buffer is refilled.
"""

import errno
import struct
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node._native import ffi, lib

ENTRY: int = lib.ND_WAL_ENTRY
HARD_STATE: int = lib.ND_WAL_HARD_STATE
TRUNCATE: int = lib.ND_WAL_TRUNCATE
COMPACT: int = lib.ND_WAL_COMPACT
CONFIG: int = lib.ND_WAL_CONFIG
REWRITE: int = lib.ND_WAL_REWRITE
MARK: int = lib.ND_WAL_MARK
PROBE: int = lib.ND_WAL_PROBE
QUARANTINE: int = lib.ND_WAL_QUARANTINE
REPLICA: int = lib.ND_WAL_REPLICA
TYPE_NAMES = {
    ENTRY: "entry",
    HARD_STATE: "hard-state",
    TRUNCATE: "truncate",
    COMPACT: "compact",
    CONFIG: "config",
    REWRITE: "rewrite",
    MARK: "mark",
    PROBE: "probe",
    QUARANTINE: "quarantine",
    REPLICA: "replica",
}
NOOP: int = lib.ND_WAL_NOOP
DATA: int = lib.ND_WAL_DATA
MEMBERS: int = lib.ND_WAL_MEMBERS
KIND_NAMES = {0: "", NOOP: "noop", DATA: "data", MEMBERS: "members"}

VERSION: int = lib.ND_WAL_VERSION
ALIGN: int = lib.ND_WAL_ALIGN
SECTOR_MAX: int = lib.ND_WAL_SECTOR_MAX
HEADER_BYTES: int = lib.ND_WAL_SEGMENT_HEADER_BYTES
RECORD_HEADER_BYTES: int = lib.ND_WAL_RECORD_HEADER_BYTES
APPEND_BYTES_MAX: int = lib.ND_WAL_APPEND_BYTES_MAX
FLAG_AGAIN: int = lib.ND_WAL_FLAG_AGAIN
GROUPS_MAX: int = lib.ND_GROUPS_MAX
READ_BYTES = 1 << 18  # size of one segment read; other groups' entries are interleaved with the wanted ones
READ_ENTRIES = 4096


class Record(Struct, frozen=True):
    """A log record that owns its payload. It serves occasional writes and inspection, not the hot path."""

    type: int
    group: int = 0
    term: int = 0
    index: int = 0
    data: bytes = b""
    kind: int = 0  # the entry's kind, if the record is an entry

    def rewritten(self) -> Record:
        """Returns this record wrapped in a REWRITE record, as compaction copies it forward."""
        return Record(REWRITE, self.group, self.term, self.index, bytes((self.type,)) + self.data, self.kind)


class SegmentHeader(NamedTuple):
    """A segment's header."""

    log_id: int
    number: int
    segment_id: int
    bytes: int
    version: int = VERSION


class AppendHeader(NamedTuple):
    """A checked append's header."""

    sequence: int
    off: int
    bytes: int
    prev_crc: int
    crc: int
    flags: int
    records: int


class RawAppendHeader(NamedTuple):
    """The unvalidated fields of an append's header. They are meaningless unless `segment_id` matches."""

    crc: int
    segment_id: int
    sequence: int
    prev_crc: int


HEAD = struct.Struct("<4xIQQ16xI")  # the fields of RawAppendHeader


class LogEnd(NamedTuple):
    """How far a log's chain of appends reaches, and where reading of the last segment stopped
    (csrc/wal/wal_index.h)."""

    sequence: int
    segment: int
    off: int
    bytes: int
    crc: int
    prev_crc: int
    clean: bool
    type: int
    stop_off: int
    later_off: int
    appends: int
    torn: bool


def to_c_record_array(records: list[Record]) -> tuple[Any, list[Any]]:
    """Returns an nd_wal_rec array, and the payload buffers that must stay referenced while it is used."""
    array = ffi.new("nd_wal_rec[]", max(1, len(records)))
    keep = [ffi.from_buffer(record.data) for record in records]
    for row, record, view in zip(array, records, keep, strict=False):
        row.type, row.kind = record.type, record.kind
        row.group, row.term, row.index = record.group, record.term, record.index
        row.data, row.len = ffi.cast("const uint8_t *", view), len(record.data)
    return array, keep


def record_from_c_struct(row: Any) -> Record:
    data = bytes(ffi.buffer(row.data, row.len)) if row.len else b""
    return Record(row.type, row.group, row.term, row.index, data, row.kind)


def to_c_array_by_group(values: Mapping[int, int] | None = None) -> Any:
    """A uint64_t array by group, zero where there is no value."""
    array = ffi.new("uint64_t[]", GROUPS_MAX)
    for group, value in (values or {}).items():
        array[group] = value
    return array


def nonzero_values_by_group(array: Any) -> dict[int, int]:
    """Returns the non-zero values of a `to_c_array_by_group`, by group number."""
    return {group: value for group, value in enumerate(ffi.unpack(array, GROUPS_MAX)) if value}


def encode_segment_header(segment: SegmentHeader) -> bytes:
    buf = ffi.new("uint8_t[]", HEADER_BYTES)
    lib.nd_wal_segment_encode(buf, _segment_to_c(segment))
    return bytes(ffi.buffer(buf))


def decode_segment_header(view: Any) -> SegmentHeader | int:
    """Decodes a segment's header. Returns 0 if it is damaged or missing, or its version if that is unsupported."""
    out = ffi.new("nd_wal_segment *")
    code = lib.nd_wal_segment_read(_buffer_pointer(view), len(view), out)
    if code == 0:
        return SegmentHeader(out.log_id, out.number, out.segment_id, out.bytes, out.version)
    return int(out.version)


def encode_append(
    records: list[Record], segment_id: int, sequence: int, prev_crc: int, off: int, flags: int = 0, sector: int = 0
) -> tuple[bytes, int]:
    """Encodes one append, for tests, and returns its bytes and CRC."""
    array, keep = to_c_record_array(records)
    encoded = encode_append_from_array(array, len(records), segment_id, sequence, prev_crc, off, flags, sector)
    del keep
    return encoded


def encode_append_from_array(
    array: Any, n: int, segment_id: int, sequence: int, prev_crc: int, off: int, flags: int = 0, sector: int = 0
) -> tuple[bytes, int]:
    """Encodes one append from an nd_wal_rec array of n records, and returns its bytes and CRC."""
    at = ffi.new("nd_wal_append *", {"segment_id": segment_id, "sequence": sequence, "off": off, "prev_crc": prev_crc})
    at.flags, at.sector = flags, sector
    size = lib.nd_wal_append_bytes(at, array, n)
    buf = ffi.new("uint8_t[]", size)
    written = lib.nd_wal_append_encode(buf, size, at, array, n)
    assert written == size
    return bytes(ffi.buffer(buf)), int(at.crc)


def valid_append_at(view: Any, off: int, segment_id: int) -> AppendHeader | None:
    """The valid append at off, or None."""
    at = ffi.new("nd_wal_append *")
    return (
        _append_from_c(at)
        if lib.nd_wal_append_check(_buffer_pointer(view), len(view), off, segment_id, at) == 1
        else None
    )


def declared_append_size(view: Any, off: int, segment_id: int) -> int:
    """The size that the append at off says it has, unchecked but bounded; 0 if none of this segment begins there."""
    if len(view) - off < ALIGN or read_append_header(view, off).segment_id != segment_id:
        return 0
    return min(APPEND_BYTES_MAX, int.from_bytes(view[off + 32 : off + 40], "little")) + ALIGN


def read_append_in_window(window: bytes, base: int, off: int, segment_id: int) -> tuple[int, list[Record]] | None:
    """The size and the records of the valid append at off, or None. The window has the segment's bytes from base on."""
    at, segment = ffi.new("nd_wal_append *"), _buffer_pointer(window) - base
    if lib.nd_wal_append_check(segment, base + len(window), off, segment_id, at) != 1:
        return None
    array = ffi.new("nd_wal_rec[]", max(1, at.records))
    return at.bytes, [
        record_from_c_struct(array[i]) for i in range(lib.nd_wal_append_raw(segment, at, array, at.records))
    ]


def read_append_header(view: Any, off: int) -> RawAppendHeader:
    """The header at off, unchecked: perhaps zeros, or of an earlier use of the file."""
    return RawAppendHeader(*HEAD.unpack_from(view, off))


def find_next_valid_append(view: Any, off: int, segment_id: int) -> AppendHeader | None:
    """The first valid append at or after off."""
    at = ffi.new("nd_wal_append *")
    return (
        _append_from_c(at)
        if lib.nd_wal_append_find(_buffer_pointer(view), len(view), off, segment_id, at) == 1
        else None
    )


def records_of_append(view: Any, append: AppendHeader) -> list[Record]:
    """Returns the records of a validated append, without unwrapping REWRITE records."""
    at = ffi.new("nd_wal_append *", {"off": append.off})
    array = ffi.new("nd_wal_rec[]", max(1, append.records))
    n = lib.nd_wal_append_raw(_buffer_pointer(view), at, array, append.records)
    assert n == append.records
    return [record_from_c_struct(array[i]) for i in range(n)]


def read_record_at_offset(view: Any, header: SegmentHeader, off: int) -> Record:
    """Returns the record whose header is at `off`, unwrapped if it is a REWRITE record."""
    row = ffi.new("nd_wal_rec *")
    if lib.nd_wal_record_at(_buffer_pointer(view), len(view), off, row) != 0:
        raise OSError(errno.EIO, f"segment {header.number} reads differently than a moment ago at offset {off}")
    record = record_from_c_struct(row)
    return replace(record, type=record.data[0], data=record.data[1:]) if record.type == REWRITE else record


class ConfigRow(Struct, frozen=True):
    """A Raft configuration, with the index and term of its entry."""

    index: int
    term: int
    data: bytes


class EntryRow(NamedTuple):
    """The WAL index's row for an entry; segment and off say where its record header is."""

    term: int
    kind: int
    size: int
    segment: int
    off: int


class GroupIndex(NamedTuple):
    """The WAL index's row for a group; last = first - 1: no live entry."""

    first: int
    last: int
    last_term: int
    compact_index: int
    compact_term: int
    hard_state: tuple[int, int, int] | None  # the term, and the node and replica id that got the vote
    replica: int | None  # id of the most recent local replica
    removed: bool  # the replica was removed, and this row is its tombstone
    configs: list[ConfigRow]  # the base configuration, and those in live entries
    quarantined: bool
    reordered: bool

    @property
    def known(self) -> bool:
        """Whether the log has any state for the group."""
        return bool(self.hard_state or self.replica is not None or self.compact_index or self.last >= self.first)


class WalIndex:
    """The in-memory index of the log (nd_wal_index); a context manager. Segments are handed over oldest first."""

    def __init__(self) -> None:
        self.handle: Any = lib.nd_wal_index_new()
        if self.handle == ffi.NULL:
            raise MemoryError
        self._end = ffi.new("nd_wal_index_end *")

    def __enter__(self) -> WalIndex:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.handle is not None:
            lib.nd_wal_index_free(self.handle)
            self.handle = None

    def take(self, segment: SegmentHeader, view: Any) -> tuple[int, LogEnd, dict[int, int]]:
        """Indexes the next segment. Returns (0 or -errno, where reading stopped, the last entry index by group)."""
        last, end = to_c_array_by_group(), self._end
        code = lib.nd_wal_index_segment(
            self.handle, _segment_to_c(segment), _buffer_pointer(view), len(view), last, end
        )
        shape = (end.sequence, end.segment, end.off, end.bytes, end.crc, end.prev_crc, bool(end.clean), end.type)
        return (
            code,
            LogEnd(*shape, end.stop_off, end.later_off, end.appends, bool(end.torn)),
            nonzero_values_by_group(last),
        )

    def write(self, records: Any, n: int, segment: int, off: int, last: Any) -> None:
        """Indexes an append that is being written, and raises last[group] (a uint64_t array) to its highest indexes.

        A rejected record is a bug, because recovery could not read the append.
        """
        code = lib.nd_wal_index_add_append(self.handle, records, n, segment, off, last)
        if code == -errno.ENOMEM:
            raise MemoryError
        assert code == 0, f"the WAL index refuses a record of this program: {errno.errorcode.get(-code)}"

    def group(self, group: int) -> GroupIndex:
        g = lib.nd_wal_index_group_get(self.handle, group)
        run = (g.first, g.last, g.last_term, g.compact_index, g.compact_term)
        hard = (g.hard_term, g.hard_vote[0], g.hard_vote[1]) if g.has_hard else None
        replica = g.replica if g.has_replica else None
        configs = [self._config_row(group, i) for i in range(g.configs)]
        return GroupIndex(*run, hard, replica, bool(g.removed), configs, bool(g.quarantined), bool(g.reordered))

    def _config_row(self, group: int, i: int) -> ConfigRow:
        row = lib.nd_wal_index_config(self.handle, group, i)
        return ConfigRow(row.index, row.term, bytes(ffi.buffer(row.bytes, row.len)))

    def entry(self, group: int, index: int) -> EntryRow:
        """Returns the index row of a live entry."""
        row = lib.nd_wal_index_entry(self.handle, group, index)
        return EntryRow(row.term, row.kind, row.len, row.at >> 32, row.at & 0xFFFFFFFF)

    def read(self, group: int, first: int, last: int, part: Callable[[int, int, int], bytes]) -> tuple[Any, int, Any]:
        """Reads live entries from `first` on, as many as one read of their segment yields.

        Returns (nd_wal_rec array, count, the buffer that holds the payloads). `part(segment, offset, length)` reads the
        bytes. Raises OSError if they have changed since they were indexed.
        """
        row = self.entry(group, first)
        view = part(row.segment, row.off, max(READ_BYTES, RECORD_HEADER_BYTES + 1 + row.size))
        array, place = ffi.new("nd_wal_rec[]", READ_ENTRIES), (row.segment, row.off)
        n = lib.nd_wal_index_read(
            self.handle, group, first, last, *place, _buffer_pointer(view), len(view), array, READ_ENTRIES
        )
        if n <= 0:
            raise OSError(errno.EIO, f"segment {row.segment} reads differently than a moment ago at offset {row.off}")
        return array, int(n), view

    def entry_rows(self, group: int, first: int, last: int) -> list[tuple[int, int, int]]:
        """Returns the term, kind and size of each live entry from `first` to `last`."""
        if last < first:
            return []
        rows = lib.nd_wal_index_entry(self.handle, group, first)
        return [(rows[i].term, rows[i].kind, rows[i].len) for i in range(last - first + 1)]

    def records_max(self) -> int:
        return int(lib.nd_wal_index_records_max(self.handle))

    def entries(self, segment: SegmentHeader, view: Any, stop: int, after: Any, off: Any, array: Any, cap: int) -> int:
        """Fills `array` with live entries (nd_wal_index_entries). Raises OSError if the bytes changed after
        indexing."""
        n = lib.nd_wal_index_entries(
            self.handle, _segment_to_c(segment), _buffer_pointer(view), stop, after, off, array, cap
        )
        if n < 0:
            raise OSError(-n, f"segment {segment.number} reads differently than a moment ago: the disk is failing")
        return int(n)


def _buffer_pointer(view: Any) -> Any:
    return ffi.cast("const uint8_t *", ffi.from_buffer(view))


def _segment_to_c(segment: SegmentHeader) -> Any:
    out = ffi.new("nd_wal_segment *")
    out.log_id, out.number, out.segment_id, out.bytes, out.version = segment
    return out


def _append_from_c(at: Any) -> AppendHeader:
    return AppendHeader(at.sequence, at.off, at.bytes, at.prev_crc, at.crc, at.flags, at.records)
