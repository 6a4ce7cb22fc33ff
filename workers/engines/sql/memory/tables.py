"""The tables that one SQL process holds. It applies changed rows, and gives each query a snapshot.

Invariant: records are applied in order, and all that arrived before a request are applied before its reply.

When the tables outgrow their memory, the snapshots of transactions go first. Then one table loses its rows and refuses
queries. It is loaded again, after a pause that doubles each time, once there is a reason: a query has asked for it, it
has lost rows, or a table was dropped.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nodedb_node.native.columns import ChangeBatch, ColumnReader, changed_tables
from nodedb_node.partition import VSHARDS
from workers.engines.sql.database import ENGINE
from workers.engines.sql.memory.columns import ColumnStore, MaskedRows
from workers.engines.sql.memory.kept_snapshots import KeptSnapshots
from workers.engines.sql.memory.snapshot import (
    GONE,
    PIECE_BYTES,
    Snapshot,
    TableRows,
    deserialize_table,
    serialize_table,
)
from workers.engines.sql.memory.unfit_values import with_unfit_marks
from workers.engines.sql.plan.index_choice import KEYS_MAX
from workers.engines.sql.schema.table import Table
from workers.engines.sql.values.conversion import arrow_schema_for_table, convert_texts
from workers.engines.sql.wire import (
    AddRows,
    FetchByKey,
    Piece,
    Release,
    RenewSnapshot,
    RowCounts,
    ShareSnapshot,
    TableStats,
    TakeSnapshot,
)
from workers.sidecar.link import Refused

WAITING_BYTES = 1 << 18  # buffered changes are applied at this size, even without a query
MOMENTS_MAX = 256
UNKNOWN = "TRYAGAIN the table was just created or dropped: try again in a moment"
FULL = "OVERLOAD the table {} is out of memory: delete rows, drop a table, or raise [index] memory_bytes_max"
# The share of the limit, for live rows: with less room, dead rows would be freed after every few changes.
HEADROOM = 0.97
RELOAD_MS, RELOAD_MS_MAX = 1_000, 30_000


class CachedTable:
    """One table and its rows."""

    def __init__(self, table: Table, secret: bytes) -> None:
        self.table = table
        self.columns = ColumnStore(arrow_schema_for_table(table.with_key_column))
        self.reader = ColumnReader(len(table.field_paths), secret)
        self.is_full = False  # the table was evicted for lack of memory
        self.is_reloading = False
        self.has_reason = False  # reloading the table is worth a try
        self.pause_ms = self.reload_at_ms = 0

    def matches_definition(self, table: Table | None) -> bool:
        """Whether the held rows are valid for this definition. Changes of constraints and indexes keep them valid."""
        if table is None or not table.is_owned:
            return table == self.table
        return (table.number, table.layout) == (self.table.number, self.table.layout)

    def evict(self, now_ms: int) -> None:
        """Evicts the table's rows, and sets the earliest time to reload them."""
        self.pause_ms = min(2 * self.pause_ms, RELOAD_MS_MAX) if self.is_reloading else RELOAD_MS
        self.columns, self.reload_at_ms = ColumnStore(self.columns.schema), now_ms + self.pause_ms
        self.is_full, self.is_reloading, self.has_reason = True, False, False

    def apply_changes(self, place: int, records: bytes) -> None:
        for batch in self.reader.read(place, records):
            if self.is_full:
                self.has_reason |= batch.rows < batch.changes or batch.emptied >= 0
            elif batch.changes or batch.emptied >= 0:
                # FLUSHALL sends a batch without rows for each vShard.
                self.columns.apply_changes(batch, *(self._convert_batch(batch) if batch.rows else (None, None)))

    def rows_for_keys(self, keys: list[str], vshards: bytes, now_ms: int) -> list[pa.Table]:
        """The rows of these keys in one table, or no table if there are none."""
        rows = self.columns.rows_by_key_hash(self.reader.hashes(map(str.encode, keys)), vshards, now_ms)
        return rows if len(rows) < 2 else [pa.concat_tables(rows).combine_chunks()]

    def snapshot_rows(
        self, keys: list[str] | None, vshards: bytes, now_ms: int, excludes: bool = False
    ) -> list[MaskedRows]:
        """The rows of these keys, of all others, or all rows, as they are now."""
        if keys is not None and len(keys) <= KEYS_MAX and not excludes:
            return [MaskedRows(rows, None) for rows in self.rows_for_keys(keys, vshards, now_ms)]
        served = np.unpackbits(np.frombuffer(vshards, np.uint8), bitorder="little").astype(np.bool_)
        assert len(served) == VSHARDS
        hashes = None if keys is None else np.array(self.reader.hashes(map(str.encode, keys)), np.uint64)
        return self.columns.snapshot_rows(served, now_ms, hashes, excludes)

    def _convert_batch(self, batch: ChangeBatch) -> tuple[pa.Table, Any]:
        """The rows with the table's types, and how many values of each did not fit."""
        texts = [_string_array(batch.rows, *buffers) for buffers in batch.columns]
        found, typed = [texts[0]], iter(texts[1 + len(self.table.columns) :])
        refused = np.frombuffer(batch.refused, np.uint8).copy()
        has_binary_values, masks = refused.any(), dict[str, Any]()
        for column, stored in zip(self.table.columns, texts[1:], strict=False):
            spellings = [next(typed), stored] if column.typed_path else [stored]
            stored = pc.coalesce(*spellings) if column.typed_path else stored
            found.append(convert_texts(stored, column.type, column.unit))
            if found[-1].null_count > stored.null_count:
                masks[column.name] = pc.and_not(found[-1].is_null(), stored.is_null()).to_numpy(zero_copy_only=False)
                refused += masks[column.name]
            for mask in map(_binary_values_mask, spellings if has_binary_values else ()):
                masks[column.name] = masks.get(column.name, False) | mask
        rows = pa.table(found, schema=self.columns.schema)
        return rows if self.table.is_owned else with_unfit_marks(rows, masks), refused


def _binary_values_mask(texts: pa.Array) -> Any:
    """Finds the values that are not UTF-8. csrc/search/columns.h gives them as NULLs that take a byte."""
    offsets = np.frombuffer(texts.buffers()[1], np.int32, len(texts) + 1)
    return (np.diff(offsets) > 0) & texts.is_null().to_numpy(zero_copy_only=False)


def _string_array(rows: int, valid: bytes, offsets: bytes, data: bytes) -> pa.Array:
    return pa.StringArray.from_buffers(rows, pa.py_buffer(offsets), pa.py_buffer(data), pa.py_buffer(valid))


def _count_rows(tables: list[TableRows]) -> RowCounts:
    rows = [sum(part.size for part in table.parts) for table in tables]
    return RowCounts(rows, ENGINE, sum(count * table.row_bytes for table, count in zip(tables, rows, strict=True)))


class TableCache:
    """The tables of one process."""

    def __init__(self, limit: Callable[[int], int], secret: bytes, now_ms: Callable[[], int]) -> None:
        """limit: is told the size of the tables, and returns how large they may be. secret: 16 random bytes."""
        self._limit, self._secret, self._now_ms = limit, secret, now_ms
        self._held = dict[int, CachedTable]()  # by position in the change feed
        self._by_number = dict[int, CachedTable]()
        self._waiting, self._waiting_bytes = list[bytes](), 0
        self._moments = dict[int, Snapshot]()
        self._kept = KeptSnapshots()

    def open(self, wanted: dict[int, Table]) -> None:
        """Replaces the set of tables. Unchanged tables keep their rows."""
        self._apply_buffered_changes()
        gone = [place for place, held in self._held.items() if not held.matches_definition(wanted.get(place))]
        for place in gone:
            del self._held[place]
        for place, table in wanted.items():
            if place not in self._held:
                self._held[place] = CachedTable(table, self._secret)
        self._by_number = {held.table.number: held for held in self._held.values()}
        for held in self._held.values():
            held.has_reason |= held.is_full and bool(gone)
        self._limit(self._used_bytes())

    def buffer_changes(self, records: bytes) -> None:
        """Buffers changed rows until a query needs them or the buffer is full, since batches are cheaper."""
        self._waiting.append(records)
        self._waiting_bytes += len(records)
        if self._waiting_bytes > WAITING_BYTES:
            self._apply_buffered_changes()

    def _apply_buffered_changes(self) -> None:
        if not self._waiting:
            return
        records, self._waiting, self._waiting_bytes = b"".join(self._waiting), [], 0
        if not records:
            return
        places, empties = changed_tables(records)
        if empties:
            places = [*{*places, *(place for place, held in self._held.items() if held.columns.bytes or held.is_full)}]
        for place in places:
            if place in self._held:
                self._held[place].apply_changes(place, records)
        self._kept.release_expired(self._now_ms())
        while (used := self._used_bytes()) > self._limit(used):
            if not self._kept.give_up_oldest():
                self._evict_to_fit()
                break

    def _used_bytes(self) -> int:
        batches = (batch for held in self._held.values() for batch in held.columns.batches)
        return sum(held.columns.bytes for held in self._held.values()) + self._kept.extra_bytes(batches)

    def _evict_to_fit(self) -> None:
        """Compacts the tables, and evicts some until the rest fit: first those that are reloading, then the largest."""
        for held in self._held.values():
            held.columns.compact()
        while (used := self._used_bytes()) > self._limit(used) * HEADROOM:
            holding = (held for held in self._held.values() if held.columns.bytes)
            max(holding, key=lambda held: (held.is_reloading, held.columns.bytes)).evict(self._now_ms())

    def unload(self, table: int) -> None:
        """Frees the rows of a table that the worker has stopped sending. Raises Refused."""
        held = self._find_table(table)
        held.columns = ColumnStore(held.columns.schema)
        self._limit(self._used_bytes())

    def reload(self, table: int) -> None:
        """Prepares for the worker to resend all rows of a table. No query arrives meanwhile. Raises Refused."""
        held = self._find_table(table)
        held.is_full, held.is_reloading = False, True

    def handle_request(
        self, question: TakeSnapshot | ShareSnapshot | RenewSnapshot | AddRows | Release | FetchByKey, vshards: bytes
    ) -> RowCounts | list[int] | Piece | None:
        """Raises Refused."""
        match question:
            case TakeSnapshot():
                counted = self._take_snapshot(question, vshards)
                return counted if question.engine == ENGINE else counted.rows
            case ShareSnapshot(moment, kept_moment, numbers, keep_ms, dialect):
                kept = self._kept.find(kept_moment)
                tables = {number: kept.tables[number] for number in numbers}
                self._add_snapshot(moment, Snapshot(tables, kept.vshards, self._now_ms() + keep_ms, dialect))
                return _count_rows([tables[number] for number in numbers])
            case RenewSnapshot(moment, keep_ms):
                self._kept.renew(moment, self._now_ms() + keep_ms)
                return None
            case AddRows(moment, table, data):
                added = self.snapshot_rows(moment).tables.setdefault(table.number, TableRows(table, []))
                added.parts.extend([MaskedRows(deserialize_table(data), None)] if data else [])
                return None
            case Release(moment):
                self._kept.release(moment)
                if held := self._moments.pop(moment, None):
                    held.cancel_all()
                return None
            case FetchByKey():
                rows = self.rows_for_keys(question, vshards)
                data = serialize_table(rows[0]) if rows else b""
                return Piece(b"", True) if rows is None or len(data) > PIECE_BYTES else Piece(data, False)

    def _find_table(self, table: int) -> CachedTable:
        """A table with all changes so far. Raises Refused."""
        self._apply_buffered_changes()
        if table not in self._by_number:
            raise Refused(UNKNOWN)
        return self._by_number[table]

    def _require_loaded(self, table: int) -> CachedTable:
        """Returns an up-to-date table for a query. Raises Refused if it was evicted."""
        held = self._find_table(table)
        if held.is_full:
            held.has_reason = True
            raise Refused(FULL.format(json.dumps(held.table.name, ensure_ascii=False)))
        return held

    def rows_for_keys(self, asked: FetchByKey, vshards: bytes) -> list[pa.Table] | None:
        """As CachedTable.rows_for_keys, or None if several rows are too large for one Piece. Raises Refused."""
        whole = self._require_loaded(asked.table).rows_for_keys(asked.keys, vshards, self._now_ms())
        rows = [one.select(asked.columns) for one in whole]
        return None if rows and rows[0].num_rows > 1 and rows[0].nbytes > PIECE_BYTES else rows

    def _take_snapshot(self, asked: TakeSnapshot, vshards: bytes) -> RowCounts:
        tables, now_ms = {number: self._require_loaded(number) for number in asked.tables}, self._now_ms()
        found = {
            n: TableRows(held.table, held.snapshot_rows(asked.keys.get(n), vshards, now_ms), held.columns.row_bytes)
            for n, held in tables.items()
        }
        snapshot = Snapshot(found, vshards, now_ms + asked.keep_ms, asked.dialect)
        self._kept.release_expired(now_ms)
        if asked.is_kept:
            batches = (batch for held in tables.values() for batch in held.columns.batches)
            self._kept.add(asked.moment, snapshot, batches)
        else:
            self._add_snapshot(asked.moment, snapshot)
        counts = _count_rows([found[number] for number in asked.tables])
        for number, (keys, data) in asked.written.items():  # the leader of vShard 0 has the new rows
            new = [MaskedRows(deserialize_table(data), None)] * (vshards[0] & 1)
            found[number].parts[:] = tables[number].snapshot_rows(keys, vshards, now_ms, excludes=True) + new
        return counts

    def _add_snapshot(self, moment: int, snapshot: Snapshot) -> None:
        now_ms = self._now_ms()
        for old in [number for number, one in self._moments.items() if one.until_ms < now_ms]:
            self._moments.pop(old).cancel_all()
        if len(self._moments) >= MOMENTS_MAX:
            raise Refused("OVERLOAD too many queries at once: try again later")
        self._moments[moment] = snapshot

    def table_statistics(self, table: int, is_filled: bool = True) -> TableStats:
        """Returns a table's statistics. `is_filled` says that the worker has sent all rows. Raises Refused."""
        held = self._find_table(table)
        held.is_reloading &= not is_filled
        columns, wants_reload = held.columns, held.is_full and held.has_reason and self._now_ms() >= held.reload_at_ms
        return TableStats(columns.rows, columns.invalid_value_count, columns.bytes, held.is_full, wants_reload)

    def snapshot_rows(self, number: int) -> Snapshot:
        """The rows that a query sees; raises Refused."""
        held = self._moments.get(number)
        if held is None:
            raise Refused(GONE)
        return held
