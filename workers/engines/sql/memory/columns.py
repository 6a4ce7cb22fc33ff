"""The rows of one table as Arrow columns: a changed row reaches SQL without a copy of what did not change.

Rows are only appended, and a mask says which are alive. They gather in a tail, which becomes a segment when it is long
enough: so no step takes long, however many rows there are. Invariant: what a query has been given never changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from nodedb_node.native.columns import ChangeBatch
from workers.engines.sql.memory.unfit_values import check_values_fit

SEGMENT_ROWS = 1 << 16
CHUNKS_MAX = 256  # the tail's chunks are merged above this number
TAIL_SLACK_BYTES = 1 << 20  # a smaller tail keeps its dead rows


class MaskedRows(NamedTuple):
    """A slice of a snapshot's rows."""

    rows: pa.Table
    alive: Any  # the mask of live rows, or None if all are live

    @property
    def size(self) -> int:
        return int(self.rows.num_rows if self.alive is None else self.alive.true_count)


class Segment:
    """An immutable batch of rows, indexed by the hashes of their keys."""

    def __init__(self, rows: pa.Table, hashes: Any, vshards: Any, expires: Any, refused: Any) -> None:
        """refused: how many values of each row did not fit their types."""
        self.rows, self.vshards, self.expires, self.refused = rows, vshards, expires, refused
        self.order = np.argsort(hashes)
        self.hashes = hashes[self.order]
        self.alive = np.ones(len(hashes), np.bool_)

    def find(self, hashes: Any) -> Any:
        """Returns the positions of the rows with these key hashes."""
        at = np.searchsorted(self.hashes, hashes)
        found = at < len(self.hashes)
        found[found] = self.hashes[at[found]] == hashes[found]
        return self.order[at[found]]

    def live_rows_mask(self, hashes: Any, excludes: bool) -> Any:
        """The mask of the live rows with these hashes, or without them; None stands for all."""
        if hashes is None:
            return self.alive
        wanted = np.zeros(len(self.alive), np.bool_)
        wanted[self.find(hashes)] = True
        return (wanted ^ excludes) & self.alive

    def live_row(self, wanted: Any) -> int | None:
        """The number of the live row with this hash, which must be an np.uint64."""
        at = self.hashes.searchsorted(wanted)
        if at == len(self.hashes) or self.hashes[at] != wanted:
            return None
        return int(self.order[at]) if self.alive[self.order[at]] else None


class ColumnStore:
    """All rows of one table in one process."""

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        self._segments = list[Segment]()
        self._begin_tail_segment()
        self.bytes = 0

    def _begin_tail_segment(self) -> None:
        none = np.empty(0, np.uint64)
        self._chunks = list[pa.Table]()
        self._places = dict[int, int]()  # positions in the tail, by key hash
        self._hashes, self._vshards, self._expires = [none], [none.astype(np.uint16)], [none.astype(np.int64)]
        self._refused = [none.astype(np.uint8)]
        self._alive = none.astype(np.bool_)
        self._tail_bytes = 0
        self._tail_live_bytes = 0  # its size when it last had no dead row

    @property
    def invalid_value_count(self) -> int:
        """Values that did not fit their types."""
        tail = int(np.concatenate(self._refused)[self._alive].sum(dtype=np.int64))
        return tail + sum(int(segment.refused[segment.alive].sum(dtype=np.int64)) for segment in self._segments)

    @property
    def rows(self) -> int:
        return int(self._alive.sum()) + sum(int(segment.alive.sum()) for segment in self._segments)

    @property
    def row_bytes(self) -> int:
        """The average size of a row."""
        return self.bytes // max(1, len(self._alive) + sum(len(segment.alive) for segment in self._segments))

    def apply_changes(self, batch: ChangeBatch, rows: pa.Table, refused: Any) -> None:
        """Applies a batch of changes. `rows` are its typed rows, and `refused` counts each row's invalid values."""
        hashes = np.frombuffer(batch.hashes, np.uint64)
        has_row = np.frombuffer(batch.has_row, np.bool_)
        for segment in self._segments:
            segment.alive[segment.find(hashes)] = False
        gone = [row for one in hashes.tolist() if (row := self._places.pop(one, None)) is not None]
        self._alive[gone] = False
        if batch.rows:
            self._append_rows(rows, hashes, has_row, batch)
            self._refused.append(refused)
        if batch.emptied >= 0:
            self._drop_vshard(batch.emptied)
        if len(self._alive) >= SEGMENT_ROWS:
            self._seal_tail_segment()
        elif self._is_tail_sparse():
            self._compact_tail()
        elif len(self._chunks) > CHUNKS_MAX:
            self._merge_newest_chunks()
        self._compact_sparse_segment()

    def _is_tail_sparse(self) -> bool:
        """Whether half of the tail's rows are dead, or half of its bytes may be."""
        live_rows = int(np.count_nonzero(self._alive))
        if live_rows == len(self._alive):
            self._tail_live_bytes = self._tail_bytes
            return False
        has_doubled = self._tail_bytes >= 2 * self._tail_live_bytes
        return self._tail_bytes > TAIL_SLACK_BYTES and (has_doubled or 2 * live_rows <= len(self._alive))

    def _compact_tail(self) -> None:
        self._seal_tail_segment()
        self._move_to_tail(self._segments[-1])
        self._tail_live_bytes = self._tail_bytes

    def _merge_newest_chunks(self) -> None:
        """Leaves each older chunk alone that outweighs all newer ones, so that a row is seldom copied."""
        kept, newer_rows = 0, len(self._alive)
        while kept < CHUNKS_MAX // 2 and 2 * self._chunks[kept].num_rows > newer_rows:
            newer_rows -= self._chunks[kept].num_rows
            kept += 1
        self._chunks[kept:] = [pa.concat_tables(self._chunks[kept:]).combine_chunks()]
        for arrays in self._hashes, self._vshards, self._expires, self._refused:
            arrays[:] = [np.concatenate(arrays)]

    def _append_rows(self, rows: pa.Table, hashes: Any, has_row: Any, batch: ChangeBatch) -> None:
        first, present = len(self._alive), hashes[has_row]
        alive = np.ones(batch.rows, np.bool_)
        if len(np.unique(hashes)) < len(hashes):  # if a key is repeated, its last change wins
            last = {one: number for number, one in enumerate(hashes.tolist())}
            alive = np.fromiter((last[one] == n for n, one in enumerate(hashes.tolist())), np.bool_)[has_row]
        places = np.arange(first, first + batch.rows)
        self._places.update(zip(present[alive].tolist(), places[alive].tolist(), strict=True))
        self._alive = np.append(self._alive, alive)
        self._chunks.append(rows)
        self._hashes.append(present)
        self._vshards.append(np.frombuffer(batch.vshards, np.uint16))
        self._expires.append(np.frombuffer(batch.expires, np.int64))
        added_bytes = rows.nbytes
        self.bytes += added_bytes
        self._tail_bytes += added_bytes

    def _drop_vshard(self, vshard: int) -> None:
        for segment in self._segments:
            segment.alive &= segment.vshards != vshard
        self._alive &= np.concatenate(self._vshards) != vshard

    def _seal_tail_segment(self) -> None:
        """Turns the tail into a segment."""
        alive = self._alive
        rows = pa.concat_tables(self._chunks).filter(pa.array(alive)).combine_chunks()
        vshards, expires = np.concatenate(self._vshards)[alive], np.concatenate(self._expires)[alive]
        refused = np.concatenate(self._refused)[alive]
        self._segments.append(Segment(rows, np.concatenate(self._hashes)[alive], vshards, expires, refused))
        self._begin_tail_segment()
        self._recount_bytes()

    def _compact_sparse_segment(self) -> None:
        """Moves the live rows of one mostly dead segment to the tail."""
        thin = next((one for one in self._segments if 2 * np.count_nonzero(one.alive) <= len(one.alive)), None)
        if thin is not None:
            self._move_to_tail(thin)

    def compact(self) -> None:
        """Frees the memory of all dead rows."""
        if not self._alive.all():
            self._compact_tail()
        for segment in [one for one in self._segments if not one.alive.all()]:
            self._move_to_tail(segment)
            if len(self._alive) >= SEGMENT_ROWS:
                self._seal_tail_segment()

    def _move_to_tail(self, thin: Segment) -> None:
        self._segments.remove(thin)
        alive, hashes = thin.alive, np.empty(len(thin.hashes), np.uint64)
        hashes[thin.order] = thin.hashes
        if alive.any():
            first, left = len(self._alive), hashes[alive]
            self._places.update(zip(left.tolist(), range(first, first + len(left)), strict=True))
            self._alive = np.append(self._alive, np.ones(len(left), np.bool_))
            self._chunks.append(thin.rows.filter(pa.array(alive)))
            self._tail_bytes += self._chunks[-1].nbytes
            self._hashes.append(left)
            self._vshards.append(thin.vshards[alive])
            self._expires.append(thin.expires[alive])
            self._refused.append(thin.refused[alive])
        self._recount_bytes()

    def _recount_bytes(self) -> None:
        self.bytes = sum(batch.nbytes for batch in self.batches)

    @property
    def batches(self) -> list[pa.Table]:
        """The immutable tables that hold the rows, including dead ones."""
        return [*self._chunks, *(segment.rows for segment in self._segments)]

    def snapshot_rows(self, served: Any, now_ms: int, hashes: Any = None, excludes: bool = False) -> list[MaskedRows]:
        """Returns a snapshot of the rows in the vShards of the mask `served`, optionally only those with these key
        hashes, or without them."""
        parts = [(one.rows, one.live_rows_mask(hashes, excludes), one.vshards, one.expires) for one in self._segments]
        if self._chunks:
            wanted = self._alive & (hashes is None or np.isin(np.concatenate(self._hashes), hashes, invert=excludes))
            parts.append((pa.concat_tables(self._chunks), wanted, *self._tail_vshards_and_expiries()))
        found = list[MaskedRows]()
        for rows, alive, vshards, expires in parts:
            shown = alive & served.take(vshards) & ((expires == 0) | (expires > now_ms))
            if shown.all():
                found.append(MaskedRows(rows, None))
            elif shown.any():
                found.append(MaskedRows(rows, pa.array(shown)))
        return found

    def _tail_vshards_and_expiries(self) -> tuple[Any, Any]:
        if len(self._vshards) > 1:
            self._vshards, self._expires = [np.concatenate(self._vshards)], [np.concatenate(self._expires)]
        return self._vshards[0], self._expires[0]

    def rows_by_key_hash(self, hashes: Iterable[int], vshards: bytes, now_ms: int) -> list[pa.Table]:
        """The snapshot's rows whose keys have these hashes, each as a table. vshards: the served ones, as bits."""
        found = list[pa.Table]()
        for row, vshard, expires in filter(None, map(self._live_row, hashes)):
            if vshards[vshard // 8] >> vshard % 8 & 1 and not 0 < expires <= now_ms:
                found.append(row)
        return found

    def _live_row(self, wanted: int) -> tuple[pa.Table, int, int] | None:
        """The row with this hash, its vShard and its expiry."""
        if (row := self._places.get(wanted)) is not None and self._alive[row]:
            vshards, expires = self._tail_vshards_and_expiries()
            first = len(self._alive)
            for chunk in reversed(self._chunks):
                if (first := first - chunk.num_rows) <= row:
                    return chunk.slice(row - first, 1), int(vshards[row]), int(expires[row])
        number = np.uint64(wanted)
        for segment in self._segments:
            if (row := segment.live_row(number)) is not None:
                return segment.rows.slice(row, 1), int(segment.vshards[row]), int(segment.expires[row])
        return None


def scan_parts(parts: Iterable[MaskedRows], columns: list[str] | None, condition: Any) -> Iterator[pa.Table]:
    """Yields the wanted columns of the matching rows. Unused columns are dropped before rows are filtered. Raises
    Refused."""
    asked = str(condition)  # contains the name of every column in the filter
    for part in parts:
        check_values_fit(part.rows, part.alive, columns, condition)
        names = [name for name in part.rows.column_names if columns is None or name in columns or name in asked]
        rows = part.rows.select(names)
        rows = rows if part.alive is None else rows.filter(part.alive)
        rows = rows if condition is None else rows.filter(condition)
        yield rows if columns is None else rows.select(columns)
