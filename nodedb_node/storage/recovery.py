"""From segment files to what a log holds: checks every byte, cuts a torn tail, and stops at anything it cannot
explain.

The chain of appends (sequence, CRC of the one before) runs through all segments. A bad append with nothing valid after
it is a torn tail: it was never acknowledged, and is passed over. A bad one with a valid one after it is damage, as n +
1 is written only after n is durable. Invariant: entries given out form, per group, one run without a hole. It changes
no byte: a writer first makes the last append durable again (`last_append_records`), as only the page cache may hold it.
"""

import errno
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, NoReturn

from nodedb_node import log
from nodedb_node._native import ffi
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.native import wal
from nodedb_node.native.wal import LogEnd, RawAppendHeader, Record, SegmentHeader, WalIndex
from nodedb_node.storage.directory import LogDirectory, SegmentFiles
from nodedb_node.storage.journal import SESSION_VERSION, JournaledAppends

BATCH_RECORDS = 4096
SHORT_LOG_SEGMENTS = 4  # so many are read without hints to the page cache; the newest ones may not be durable

Progress = Callable[[int, int], None]  # is called with the number of finished segments, and the number of all


def ignore_progress(done: int, total: int) -> None:
    pass


class LogDamaged(StartError):
    """The write-ahead log is corrupt. The message names the file and offset, and says what to do."""

    def __init__(self, file: str, offset: int, what: str) -> None:
        super().__init__(
            ExitCode.DATA,
            f"{file}: offset {offset}: {what}; restore the data directory from a backup, or see what is readable with "
            "`nodedb-node wal verify DIR` and docs/runbook.md, Repair a damaged log",
        )
        self.file = file
        self.offset = offset
        self.what = what


class LogTooNew(StartError):
    """The log was written by a newer version of the program."""

    def __init__(self, file: str, what: str) -> None:
        super().__init__(
            ExitCode.DATA, f"{file}: {what}; start the version of nodedb-node that wrote it, or a later one"
        )


class KnownSegment(NamedTuple):
    """A segment as recovery read it."""

    header: SegmentHeader
    stop_off: int  # where its valid appends end
    appends: int
    last: dict[int, int]  # highest entry index by group that has one
    head: RawAppendHeader  # the header of the segment's first append, valid or not


class RecoveredLog:
    """The contents of a log, as recovery found them. Owns the WAL index; the segments are borrowed."""

    def __init__(self, source: SegmentFiles) -> None:
        self.source = source
        self.wal_index = WalIndex()
        self.segments: list[KnownSegment] = []
        self.end: LogEnd | None = None

    @property
    def log_id(self) -> int:
        return self.segments[0].header.log_id if self.segments else 0

    @property
    def sequence(self) -> int:
        """The number of the last valid append; 0 = none."""
        return self.end.sequence if self.end else 0

    def last_append_records(self) -> list[Record]:
        """Returns the last append's records, including a clean-shutdown marker. They may be only in the page cache."""
        end = self.end
        if end is None or end.sequence == 0:
            return []
        header = next(s.header for s in self.segments if s.header.number == end.segment)
        view = self.source.read(end.segment)
        append = wal.valid_append_at(view, end.off, header.segment_id)
        if append is None:
            raise OSError(errno.EIO, "its contents changed between two reads", self.source.name(end.segment))
        return wal.records_of_append(view, append)

    def drop_unused(self) -> None:
        """Removes trailing empty segments, which an earlier process prepared but never used."""
        while self.segments and not self.segments[-1].appends:
            self.source.remove(self.segments.pop().header.number)

    def entries(self, after: dict[int, int], on_progress: Progress = ignore_progress) -> Iterator[tuple[Any, int]]:
        """(nd_wal_rec array, count): live entries with index > after[group], a group's in order, many at a time.

        The array and the payloads it points to are valid until the next step.
        """
        floor = wal.to_c_array_by_group(after)
        cap = max(BATCH_RECORDS, self.wal_index.records_max())
        array = ffi.new("nd_wal_rec[]", cap)
        off = ffi.new("uint64_t *")
        needed = [
            known
            for known in self.segments
            if known.appends and any(index > floor[g] for g, index in known.last.items())
        ]
        for done, known in enumerate(needed):
            on_progress(done, len(needed))
            view = self.source.read(known.header.number)
            if len(needed) - done > SHORT_LOG_SEGMENTS:
                self.source.uncache(known.header.number)  # or the replayed rows would push out the unread segments
                self.source.prefetch(needed[done + 1].header.number)
            off[0] = 0
            while off[0] < known.stop_off:
                n = self.wal_index.entries(known.header, view, known.stop_off, floor, off, array, cap)
                if n:
                    yield array, n
        yield from self._read_out_of_order_entries(floor)

    def _read_out_of_order_entries(self, floor: Any) -> Iterator[tuple[Any, int]]:
        """Yields the entries of groups that compaction rewrote out of order, reading each by its position."""
        headers = {known.header.number: known.header for known in self.segments}
        named = {group for known in self.segments for group in known.last}
        for group in sorted(named):
            indexed = self.wal_index.group(group)
            if not indexed.reordered:
                continue
            for index in range(max(indexed.first, floor[group] + 1), indexed.last + 1):
                row = self.wal_index.entry(group, index)
                record = wal.read_record_at_offset(self.source.read(row.segment), headers[row.segment], row.off)
                array, keep = wal.to_c_record_array([record])
                yield array, 1
                del keep

    def close(self) -> None:
        self.wal_index.close()


def recover(source: SegmentFiles, on_progress: Progress = ignore_progress) -> RecoveredLog:
    """Reads every segment, oldest first. Raises LogDamaged or LogTooNew if the log cannot be used."""
    recovered = RecoveredLog(source)
    try:
        index_all_segments(recovered, on_progress)
    except BaseException:
        recovered.close()
        raise
    return recovered


def index_all_segments(recovered: RecoveredLog, on_progress: Progress = ignore_progress) -> None:
    """Indexes every segment. After an error, everything before the damage remains available."""
    source = recovered.source
    numbers = source.numbers()
    for at, number in enumerate(numbers):
        if number != numbers[0] + at:
            raise LogDamaged(source.name(numbers[0] + at), 0, "the file is missing, but later segments exist")
        if len(numbers) - at > SHORT_LOG_SEGMENTS:
            source.prefetch(numbers[at + 1])
        _index_segment(recovered, number)
        on_progress(at + 1, len(numbers))
    if isinstance(source, LogDirectory):
        check_journal(source.journaled, source.path)


def check_journal(journaled: JournaledAppends, log_dir: str) -> None:
    """Raises LogDamaged if the journal may have lost acknowledged appends. All segments must have been read."""
    if not journaled.damage:
        return
    version = wal.decode_segment_header(journaled.session_file)
    if isinstance(version, int) and version > SESSION_VERSION:
        raise LogTooNew(log_dir, f"its session file has format version {version}, this program knows {SESSION_VERSION}")
    raise LogDamaged(journaled.path, 0, f"{journaled.damage} ({log_dir})")


def _index_segment(recovered: RecoveredLog, number: int) -> None:
    source = recovered.source
    view = source.read(number)
    header = read_segment_header(source.name(number), view, number)
    if recovered.segments and header.log_id != recovered.log_id:
        raise LogDamaged(source.name(number), 16, "the file belongs to another log")
    before, head = recovered.end, wal.read_append_header(view, wal.HEADER_BYTES)
    if recovered.segments and not recovered.sequence:
        _check_no_earlier_append_lost(recovered, header, view)
    code, end, last = recovered.wal_index.take(header, view)
    if code != 0:
        _raise_segment_error(recovered, number, code, end, before)
    if isinstance(source, LogDirectory) and (first_bad := source.bad_sectors[number]) is not None:
        raise LogDamaged(source.name(number), end.stop_off, f"the disk cannot read offset {first_bad}")
    if end.torn:
        log.warning("torn append cut", file=source.name(number), offset=end.stop_off, sequence=end.sequence + 1)
    recovered.end = end
    recovered.segments.append(KnownSegment(header, end.stop_off, end.appends, last, head))


def _check_no_earlier_append_lost(recovered: RecoveredLog, header: SegmentHeader, view: memoryview) -> None:
    """Checks that no durable append was lost before this segment, when no older segment has a valid one.

    Older segments can be legitimately empty: a start's first append was too long for one, or a power cut destroyed the
    first copy of an append that a start rewrote. But a flipped bit in a segment's only append looks the same, and no
    chain reveals it. The header does, since a sector is written atomically. It has the CRC that the next append refers
    to or, if the bit is in that field, the preceding sequence number. A first copy of `first` has neither: one bit may
    change its sequence number, but not also its predecessor's CRC.
    """
    first = wal.valid_append_at(view, wal.HEADER_BYTES, header.segment_id)
    if first is None:
        return
    for known in recovered.segments:
        head = known.head
        named = head.crc == first.prev_crc != 0
        counted = head.segment_id == known.header.segment_id and head.sequence == first.sequence - 1
        if named or (counted and head.prev_crc != first.prev_crc):
            _raise_missing_append(recovered.source, known, first.sequence - 1, header.number)


def _raise_missing_append(source: SegmentFiles, known: KnownSegment, sequence: int, number: int) -> NoReturn:
    what = f"append {sequence} is damaged or missing, and the log continues in {source.name(number)}"
    raise LogDamaged(source.name(known.header.number), known.stop_off, what)


def read_segment_header(file: str, view: memoryview, number: int) -> SegmentHeader:
    """The checked header of a segment file."""
    header = wal.decode_segment_header(view)
    if isinstance(header, int):
        if header:
            raise LogTooNew(file, f"format version {header}, this program knows {wal.VERSION}")
        raise LogDamaged(file, 0, "the segment header is damaged")
    if header.number != number or header.bytes != len(view):
        raise LogDamaged(file, 0, f"the header says segment {header.number} of {header.bytes} bytes")
    return header


def _raise_segment_error(recovered: RecoveredLog, number: int, code: int, end: LogEnd, before: LogEnd | None) -> None:
    source = recovered.source
    if code == -errno.ENOTSUP:
        raise LogTooNew(source.name(number), f"record type {end.type} at offset {end.stop_off} is not known here")
    if code == -errno.ENOMEM:
        raise MemoryError
    if code == -errno.ENOENT:
        raise LogDamaged(source.name(number), end.stop_off, "an entry's predecessor is missing")
    if end.later_off:
        raise LogDamaged(
            source.name(number), end.stop_off, f"a damaged append, and a valid one after it at offset {end.later_off}"
        )
    if end.appends == 0 and before is not None:
        _raise_missing_append(source, recovered.segments[-1], before.sequence + 1, number)
    raise LogDamaged(source.name(number), end.stop_off, "an append does not follow the one before it")


def replay(
    recovered: RecoveredLog,
    after: dict[int, int],
    apply: Callable[[Any, int], None],
    on_progress: Progress = ignore_progress,
) -> int:
    """Calls apply(records, n) for all live entries after the indexes in `after`, and returns their number."""
    total = 0
    for array, n in recovered.entries(after, on_progress):
        apply(array, n)
        total += n
    return total
