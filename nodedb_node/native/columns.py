"""csrc/search/columns.h: converts changed rows to columns of text. Pure: no call does I/O.

Invariant: a batch owns a copy of its data, so reading the next batch does not change it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib

RECORD_HEAD = struct.Struct("<I12xI")  # csrc/search/record.h: the sizes of the record and of its key, in place 0


class StringColumn(NamedTuple):
    """A string column in Arrow's layout: validity bitmap, offsets and bytes."""

    valid: bytes
    offsets: bytes
    data: bytes


class ChangeBatch(NamedTuple):
    """A batch of changes. `hashes` and `has_row` have an item per changed key; the other arrays, one per
    current row."""

    changes: int
    rows: int
    emptied: int  # a vShard whose rows were all deleted after these changes; -1 = none
    hashes: bytes  # each changed key's hash, as u64
    has_row: bytes
    vshards: bytes  # each row's vShard, as u16
    expires: bytes  # each row's expiry time in ms, as i64; 0 = never
    refused: bytes  # u8: how many values are NULL because they are not UTF-8
    columns: list[StringColumn]  # the first column holds the keys


class ColumnReader:
    """Owner of an nd_columns: reads the records of one table."""

    def __init__(self, fields: int, secret: bytes) -> None:
        self._handle: Any = ffi.gc(lib.nd_columns_new(fields, secret), lib.nd_columns_free)
        self._columns = fields + 1
        self._batch, self._texts = ffi.new("nd_batch *"), ffi.new("nd_texts *")

    def read(self, place: int, records: bytes) -> Iterator[ChangeBatch]:
        """Yields, in order, the changes of the table that has this place in the feed."""
        at, data = 0, ffi.from_buffer(records)
        while at < len(records):
            passed = lib.nd_columns_read_records(self._handle, place, data + at, len(records) - at, self._batch)
            if not passed:
                raise ValueError("bad records")
            at += passed
            yield self._copy_batch()

    def hashes(self, keys: Iterable[bytes]) -> list[int]:
        """Returns the hashes by which batches identify these keys."""
        records = b"".join([RECORD_HEAD.pack(RECORD_HEAD.size + len(key), len(key)) + key for key in keys])
        lib.nd_columns_read_records(self._handle, 0, records, len(records), self._batch)
        return list(ffi.unpack(self._batch.hashes, self._batch.changes))

    def _copy_batch(self) -> ChangeBatch:
        b = self._batch
        columns = [self._copy_string_column(column, b.rows) for column in range(self._columns)]
        return ChangeBatch(
            b.changes,
            b.rows,
            b.emptied,
            _copy_bytes(b.hashes, 8 * b.changes),
            _copy_bytes(b.has_row, b.changes),
            _copy_bytes(b.vshards, 2 * b.rows),
            _copy_bytes(b.expires, 8 * b.rows),
            _copy_bytes(b.refused, b.rows),
            columns,
        )

    def _copy_string_column(self, column: int, rows: int) -> StringColumn:
        t = self._texts
        lib.nd_columns_get_text_column(self._handle, column, t)
        return StringColumn(
            _copy_bytes(t.valid, (rows + 7) // 8),
            _copy_bytes(t.offsets, 4 * (rows + 1)),
            _copy_bytes(t.bytes, t.bytes_n),
        )


def changed_tables(records: bytes) -> tuple[list[int], bool]:
    """The places of the tables that these records change, and whether a record empties a vShard in all tables."""
    places, empties = ffi.new("uint16_t[]", len(records) // 20 + 1), ffi.new("bool *")
    count = lib.nd_columns_list_tables(records, len(records), places, empties)
    return ffi.unpack(places, count), bool(empties[0])


def _copy_bytes(pointer: Any, size: int) -> bytes:
    return bytes(ffi.buffer(pointer, size)) if size else b""
