"""Queues records for the write-ahead log, and submits them as appends. Does I/O.

Invariants: at most one append is in flight, and records that arrive meanwhile wait for the next. The WAL index is
updated as each append is submitted, so it matches what a restart will find.
"""

import errno
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.multiraft.parts import LogComponents
from nodedb_node.multiraft.rows import RecordArray
from nodedb_node.native import wal
from nodedb_node.native.wal import Record


class AppendQueue:
    def __init__(self, parts: LogComponents) -> None:
        self._io, self._wal_index, self._segments = parts.io, parts.wal_index, parts.segments
        self._path = parts.source.path
        self.busy = False  # an append is in flight
        self.last = wal.to_c_array_by_group(parts.last)  # by group: the highest index ever appended
        self.turn = self.flying = self.durable = 0  # sequence numbers of the newest queued, submitted, durable writes
        self.segment, self._segment_bytes = parts.io.segment(), parts.io.stats().segment_bytes
        self.rest: RecordArray | None = None  # records that did not fit in the append in flight
        self._waiting: list[RecordArray] = []
        self._lent_payloads: Any = None  # keeps alive what the records that C has taken over point to

    @property
    def pending(self) -> bool:
        """Whether some records have not been submitted yet."""
        return bool(self._waiting or self.rest)

    @property
    def is_durable(self) -> bool:
        """Whether all records queued so far are on disk."""
        return self.durable >= self.turn

    @property
    def can_lend(self) -> bool:
        """Whether the C event loop can go on from here. It submits waiting records when the append in flight ends."""
        return not self.rest and (self.busy or not self._waiting)

    def copy_state_to_c(self, state: Any) -> None:
        """Hands the log over to the C event loop (csrc/turn/wake.h): copies the sequence numbers of the queued,
        submitted and durable writes, the current segment's number and the waiting records to the C struct `state`."""
        state.turn, state.flying, state.durable = self.turn, self.flying, self.durable
        state.segment, state.busy, state.n = self.segment, self.busy, 0
        self._lent_payloads = rows = self._take_waiting()
        if rows is not None:
            state.recs, state.n = rows.array, rows.n

    def copy_state_from_c(self, state: Any) -> None:
        """Copies the log's state back from the C event loop: write sequence numbers and unsubmitted records."""
        payloads = self._lent_payloads if state.flying == self.flying else None  # otherwise C has submitted them
        self._lent_payloads = None
        self.turn, self.flying, self.durable = int(state.turn), int(state.flying), int(state.durable)
        if state.n:
            self.add(RecordArray(state.recs, state.n, payloads))

    def add(self, rows: RecordArray) -> None:
        self._waiting.append(rows)

    def add_records(self, records: list[Record]) -> None:
        array, keep = wal.to_c_record_array(records)
        self.add(RecordArray(array, len(records), keep))

    def take_next_batch(self) -> RecordArray | None:
        """Returns the records for the next append, which the caller must submit. Records queued after this call belong
        to a later append."""
        if self.rest:
            return self.rest
        self.flying = self.turn
        return self._take_waiting()

    def submit(self, rows: RecordArray) -> None:
        """Appends as many of the records as fit, and keeps the others as `rest`."""
        fit = lib.nd_wal_count_fitting_records(rows.array, rows.n, self._io.append_bytes_max())
        self.rest = RecordArray(rows.array + fit, rows.n - fit, rows) if fit < rows.n else None
        self._submit(rows.array, fit)

    def _take_waiting(self) -> RecordArray | None:
        """Returns all waiting records as one array."""
        waiting, self._waiting = self._waiting, []
        if len(waiting) < 2:
            return waiting[0] if waiting else None
        total = sum(rows.n for rows in waiting)
        array, at = ffi.new("nd_wal_rec[]", total), 0
        for rows in waiting:
            ffi.memmove(array + at, rows.array, rows.n * ffi.sizeof("nd_wal_rec"))
            at += rows.n
        return RecordArray(array, total, [rows.keep for rows in waiting])

    def _submit(self, array: Any, n: int) -> None:
        if not self._io.append(array, n, True):
            raise OSError(errno.ENOSPC, "no room even for the reserve", self._path)
        self.busy = True
        self.track_segment_change()
        self._wal_index.write(array, n, self.segment, self._io.append_off(), self.last)

    def track_segment_change(self) -> None:
        """Notes when the log has moved on to a new segment."""
        segment = self._io.segment()
        if segment != self.segment:
            # Record the closed segment's highest index for each group. These may include entries that went into the new
            # segment, which can only delay the closed segment's deletion.
            self._segments.close_segment(self.segment, wal.nonzero_values_by_group(self.last), self._segment_bytes)
            self.segment, self._segment_bytes = segment, self._io.stats().segment_bytes
