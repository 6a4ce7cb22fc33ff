"""The snapshot of one process's rows that a query reads, and its transfer to other processes as chunked Arrow streams.

Invariant: a snapshot never changes, whatever is written meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.memory.columns import MaskedRows, scan_parts
from workers.engines.sql.schema.table import Table
from workers.engines.sql.wire import Dialect, Piece, Scan

PIECE_BYTES = 1 << 18
GONE = "TRYAGAIN the snapshot of this query is gone: try again"


class TableRows(NamedTuple):
    """The rows of one table."""

    table: Table
    parts: list[MaskedRows]
    row_bytes: int = 0  # the average size of a row


class Snapshot:
    """The rows that one query sees in this process."""

    def __init__(self, tables: dict[int, TableRows], vshards: bytes, until_ms: int, dialect: Dialect) -> None:
        """`vshards` is the bit mask of the served vShards. The snapshot expires at `until_ms` if it is not released."""
        self.tables, self.vshards, self.until_ms = tables, vshards, until_ms
        self.dialect = dialect
        self.stops = list[Callable[[], None]]()  # callbacks that cancel work on the snapshot
        self.working = dict[int, Any]()  # the work of scans that have no rows yet: fragments.py
        self.buckets = dict[str, Any]()  # the futures of inputs that are shuffled: shuffle.py
        self._scans = dict[int, Iterator[Piece]]()

    def scan(self, asked: Scan) -> Piece:
        """Returns the next rows of a scan, and starts the scan if it is new."""
        if asked.scan not in self._scans:
            self.begin_scan(
                asked.scan, scan_parts(self.tables[asked.table].parts, asked.columns, deserialize_scan_filter(asked))
            )
        return self.next_piece(asked.scan)

    def begin_scan(self, scan: int, tables: Iterable[pa.Table]) -> None:
        """Starts a scan that returns these rows."""
        self._scans[scan] = split_into_pieces(tables)

    def next_piece(self, scan: int) -> Piece:
        return next(self._scans[scan])

    def cancel_all(self) -> None:
        """Cancels all work on the snapshot."""
        for stop in self.stops:
            stop()


def deserialize_scan_filter(asked: Scan) -> Any:
    return pc.Expression._deserialize(pa.py_buffer(asked.condition)) if asked.condition else None


def split_into_pieces(tables: Iterable[pa.Table]) -> Iterator[Piece]:
    """Splits and merges tables into pieces that fit into messages."""
    waiting, size = list[pa.Table](), 0
    for table in tables:
        rows = max(1, PIECE_BYTES * table.num_rows // (table.nbytes + 1))
        for some in (table.slice(at, rows) for at in range(0, table.num_rows, rows)):
            if waiting and size + some.nbytes > PIECE_BYTES:
                yield Piece(serialize_table(pa.concat_tables(waiting)), True)
                waiting, size = [], 0
            waiting.append(some)
            size += some.nbytes
    yield Piece(serialize_table(pa.concat_tables(waiting)) if waiting else b"", False)


def serialize_table(table: pa.Table) -> bytes:
    """Serializes a table as an Arrow IPC stream."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return bytes(sink.getvalue().to_pybytes())


def deserialize_table(data: bytes) -> pa.Table:
    return pa.ipc.open_stream(data).read_all()
