"""Combines log records, made in Python or by the C engine, into one array for the log to append. Pure.

Invariant: a RecordArray keeps alive the Python payloads that its records point to.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from nodedb_node._native import ffi
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.messages import RaftOutput
from nodedb_node.native import wal
from nodedb_node.native.wal import Record
from nodedb_node.raft.messages import Append


class RecordArray(NamedTuple):
    """The records for one append: an nd_wal_rec array, its length, and references that keep Python payloads alive."""

    array: Any
    n: int
    keep: Any


def select_records(records: Any, numbers: Sequence[int]) -> RecordArray:
    """Returns a copy of the engine's records at the given positions."""
    array = ffi.new("nd_wal_rec[]", len(numbers))
    for i, number in enumerate(numbers):
        array[i] = records[number]
    return RecordArray(array, len(numbers), None)


def prepend_records(rows: RecordArray | None, extra: list[Record]) -> RecordArray:
    """Returns one array with `extra` (compaction's copies of Raft metadata) first, then `rows`. The copies predate
    `rows`, so if they came last, an old vote would override a newer one at the next start."""
    array, keep = wal.to_c_record_array(extra)
    if rows is None:
        return RecordArray(array, len(extra), keep)
    joined = ffi.new("nd_wal_rec[]", rows.n + len(extra))
    size = ffi.sizeof("nd_wal_rec")
    ffi.memmove(joined, array, len(extra) * size)
    ffi.memmove(joined + len(extra), rows.array, rows.n * size)
    return RecordArray(joined, rows.n + len(extra), (rows, keep))


def combine_records(rows: list[Record | int], own: RecordArray | None) -> RecordArray:
    """Returns one array of the given records, in order. An int stands for the record at that position in `own`."""
    made, keep = wal.to_c_record_array([row for row in rows if isinstance(row, Record)])
    array, at = ffi.new("nd_wal_rec[]", max(1, len(rows))), 0
    for i, row in enumerate(rows):
        if isinstance(row, Record):
            array[i], at = made[at], at + 1
        else:
            assert own is not None
            array[i] = own.array[row]
    return RecordArray(array, len(rows), keep)


def raft_output_to_log_records(turn: RaftOutput, own: RecordArray | None) -> RecordArray:
    """Converts a round of Raft output to log records. own: the records that the C engine proposed, which are returned
    without a copy if the output consists of exactly those."""
    if own is not None and all(type(row.record) is Append for row in turn.records):
        entries = [entry for row in turn.records if type(row.record) is Append for entry in row.record.entries]
        if len(entries) == own.n and all(type(entry.data) is int for entry in entries):
            return own
    rows: list[Record | int] = []
    for row in turn.records:
        if type(row.record) is Append and any(type(entry.data) is int for entry in row.record.entries):
            rows += [
                entry.data if type(entry.data) is int else wal_records.entry_record(row.group, index, entry)
                for index, entry in enumerate(row.record.entries, row.record.first)
            ]
        else:
            rows += wal_records.to_wal_records(row.group, row.record)
    return combine_records(rows, own)
