"""Turns the copy of a vShard into records, and its locks and commit records into the merge's bookmark. Pure.

The pages that describe the source cluster and its transactions never reach a mirror's rows.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from msgspec import Struct

from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.merge import MergeBookmark, VShardLock, vshards_of_commit_record
from nodedb_node.mirror.stream.records import PAGE, ROW, InternalCommandId, Record, Tx

LOCK = struct.Struct("<QQqQ")  # layout of a stored transaction lock (csrc/commands/txn_records.h)
ORDER_NAME = struct.Struct("<6xQQI")
STATE, ORDER = b"state/", b"order/"
VERSION_BYTES = 8


class RowBatch(Struct, frozen=True, array_like=True):
    """Some rows of a vShard as of the entry at `index`. The vShard's last piece has none."""

    vshard: int
    index: int
    rows: bytes = b""


class RowCopier:
    """Converts copied rows to records, in vShard order. `mark.copied` grows with each vShard that is complete."""

    def __init__(self, mark: MergeBookmark) -> None:
        self._mark = mark
        self.begun = False  # the current vShard is partly converted
        self._orders: dict[Tx, dict[int, bytes]] = {}
        self._documents: dict[int, bytes] = {}

    def restart_vshard(self) -> None:
        """Resets the conversion, so that the next piece counts as the first of its vShard."""
        self.begun, self._orders, self._documents = False, {}, {}

    def convert_piece(self, piece: RowBatch) -> Iterator[Record]:
        vshard = piece.vshard
        assert vshard == len(self._mark.copied)
        if not self.begun:
            self.begun = True
            self._mark.locks.pop(vshard, None)
            yield records.internal_command_record(InternalCommandId.FLUSH, vshard)
        if piece.rows:
            yield records.internal_command_record(
                InternalCommandId.MIRROR_ROWS, vshard, self._strip_metadata_rows(vshard, piece.rows)
            )
            return
        if vshard == 0:
            yield from self._finish_vshard_zero()
        self._mark.copied.append(piece.index)
        self.restart_vshard()

    def _finish_vshard_zero(self) -> Iterator[Record]:
        for tx, parts in self._orders.items():
            self._mark.commit_records[tx] = vshards_of_commit_record(
                b"".join(part for _, part in sorted(parts.items()))
            )
        for number, empty in records.DATA_DOCUMENTS.items():
            page = self._documents.get(number, bytes(VERSION_BYTES) + empty)
            self._mark.versions[number] = int.from_bytes(page[:VERSION_BYTES], "little")
            yield records.replace_document_record(number, page[VERSION_BYTES:])

    def _strip_metadata_rows(self, vshard: int, rows: bytes) -> bytes:
        kept, begin, at, size, head = [], 0, 0, len(rows), ROW.unpack_from
        while at < size:
            key_bytes, value_bytes, kind = head(rows, at)
            value = at + ROW.size + key_bytes
            end = value + value_bytes
            if kind == PAGE and self._record_metadata_page(vshard, rows[at + ROW.size : value], rows[value:end]):
                kept.append(rows[begin:at])
                begin = end
            at = end
        return b"".join([*kept, rows[begin:]])

    def _record_metadata_page(self, vshard: int, name: bytes, value: bytes) -> bool:
        """Records a page of locks, commit records or cluster metadata. Returns False for a page of user data."""
        if name == b"claim":
            epoch, count, time_ms, is_open = LOCK.unpack_from(value)
            self._mark.locks[vshard] = VShardLock((epoch, count), time_ms if is_open else 0)
        elif name == b"fence":
            self._mark.fenced.add(vshard)
        elif vshard == 0 and name.startswith(ORDER) and len(name) == ORDER_NAME.size:
            epoch, count, number = ORDER_NAME.unpack(name)
            self._orders.setdefault((epoch, count), {})[number] = value
        elif vshard == 0 and name.startswith(STATE) and len(name) == len(STATE) + 1:
            self._documents[name[-1] - ord("0")] = value
        else:
            return vshard == 0 and name == b"orders"
        return True
