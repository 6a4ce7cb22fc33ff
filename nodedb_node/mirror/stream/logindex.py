"""Which committed entries of a group a worker's log files hold, and in which appends. Pure.

Invariant: an entry is given out only after it is known to be committed. The files also hold entries that a later leader
replaced, and entries from before a snapshot that was installed. An entry is confirmed by a later or equal one whose
index and term the worker has applied or checkpointed.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left

from nodedb_node.mirror.stream.records import ENTRY
from nodedb_node.mirror.stream.witness import LogFingerprint
from nodedb_node.native import wal

OFFSET_BITS = 32


class _EntryRange:
    """The terms, file positions and fingerprints of consecutive log entries."""

    def __init__(self, first: int) -> None:
        self.first = first
        self.confirmed = first - 1
        self.terms = array("Q")
        self.places = array("Q")  # segment << OFFSET_BITS | offset of the append
        self.fingerprints = array("Q")  # 0 for an entry without commands

    @property
    def last(self) -> int:
        return self.first + len(self.terms) - 1

    def truncate_after(self, last: int) -> None:
        del self.terms[last + 1 - self.first :]
        del self.places[last + 1 - self.first :]
        del self.fingerprints[last + 1 - self.first :]


class GroupIndex:
    """Locates one group's entries in the log files. Only the newest range may end with uncommitted entries."""

    def __init__(self) -> None:
        self._runs = [_EntryRange(0)]

    def add_record(self, record: wal.Record, place: int) -> None:
        """Updates the index with the log's next record, which is at file position `place`."""
        run = self._runs[-1]
        if record.type == wal.ENTRY and record.index > run.confirmed:
            if record.index > run.last + 1:
                run.truncate_after(run.confirmed)
                run = _EntryRange(record.index)
                self._runs = [*(old for old in self._runs if old.terms), run]
            run.truncate_after(record.index - 1)
            run.terms.append(record.term)
            run.places.append(place)
            run.fingerprints.append(_entry_fingerprint(record))
        elif record.type == wal.ENTRY and record.index < run.first and run.confirmed < run.first:
            self._runs[-1] = _EntryRange(record.index)  # the entry overwrites a range whose start was deleted
            self.add_record(record, place)
        elif record.type == wal.TRUNCATE:
            run.truncate_after(max(run.confirmed, record.index - 1))
        elif record.type == wal.COMPACT and record.index > run.confirmed:
            if record.index <= run.last and run.terms[record.index - run.first] == record.term:
                run.confirmed = record.index
            else:  # a snapshot was installed
                run.truncate_after(run.confirmed)
        elif record.type == wal.REPLICA:
            run.truncate_after(run.confirmed)

    def mark_committed(self, index: int, term: int) -> None:
        """Marks entries as committed, because the worker has applied (index, term). The files may lack that entry, but
        their entries of the same term come from the same leader."""
        run = self._runs[-1]
        last = min(index, run.last)
        if last > run.confirmed and run.terms[last - run.first] == term:
            run.confirmed = last

    def find(self, index: int) -> tuple[int, int] | None:
        """Returns the term and file position of a committed entry, or None if the files lack it."""
        for run in reversed(self._runs):
            if run.first <= index <= run.confirmed:
                return run.terms[index - run.first], run.places[index - run.first]
        return None

    @property
    def last_committed_index(self) -> int:
        """The index of the last committed entry in the files; 0 if they have none."""
        return max((run.confirmed for run in self._runs if run.confirmed >= run.first), default=0)

    def fingerprint_at(self, index: int) -> LogFingerprint | None:
        """Returns the log's fingerprint at this index, or None if the files have no committed entry there."""
        for run in reversed(self._runs):
            if run.first <= index <= run.confirmed:
                anchor = index
                while anchor >= run.first and not run.fingerprints[anchor - run.first]:
                    anchor -= 1
                return LogFingerprint(index, anchor, run.fingerprints[anchor - run.first] if anchor >= run.first else 0)
        return None

    def drop_uncommitted(self) -> None:
        """Drops the entries not known to be committed, because lost log records may have replaced them."""
        self._runs[-1].truncate_after(self._runs[-1].confirmed)

    def forget_before(self, segment: int) -> None:
        """Forgets the entries in earlier segments, whose files were deleted."""
        for run in self._runs:
            gone = bisect_left(run.places, segment << OFFSET_BITS)
            del run.terms[:gone]
            del run.places[:gone]
            del run.fingerprints[:gone]
            run.first += gone
            run.confirmed = max(run.confirmed, run.first - 1)


def _entry_fingerprint(record: wal.Record) -> int:
    if record.kind != wal.DATA:
        return 0
    *_, stamp, seed = ENTRY.unpack_from(record.data)
    return int(stamp ^ seed) or 1
