"""Feeds local and remote rows to a query that runs in a thread. Does I/O: it waits for the event loop.

Invariant: a statement receives at most MOVED_BYTES_MAX from other processes for each streamed batch, or for its whole
result. A cancelled statement stops waiting.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import itertools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from functools import partial
from typing import Any

import duckdb
import pyarrow as pa

from nodedb_node.partition import VSHARDS
from workers.engines.sql.database import to_sql_error
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.memory import series
from workers.engines.sql.memory.columns import MaskedRows, scan_parts
from workers.engines.sql.memory.filters import serialize_filter
from workers.engines.sql.memory.snapshot import deserialize_table
from workers.engines.sql.run import shuffle
from workers.engines.sql.run.cancellation import CancellableTask
from workers.engines.sql.run.dataset import Dataset, Scanner, with_row_estimate
from workers.engines.sql.run.peers import QueryParticipants
from workers.engines.sql.schema.table import Table
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.values.result_types import empty_table
from workers.engines.sql.wire import Bucket, Fragment, Input, Piece, Scan
from workers.sidecar.link import Refused

MOVED_BYTES_MAX = 256 << 20
STREAM_LIFE_MS = 3_600_000  # the time limit of a query whose client sets the pace
SCANS_MAX = 1 << 32  # the size of each statement's range of scan numbers
Take = Callable[[pa.Table], Coroutine[Any, Any, None]]


class RowExchange(CancellableTask):
    """One statement over the rows of several processes. It runs in a thread, and may be stopped from the loop."""

    def __init__(self, peers: QueryParticipants, number: int) -> None:
        """`number` must be unique among the query's fragments."""
        super().__init__()
        self.peers = peers
        self.moved = 0  # bytes received from other processes
        self.has_streamed = False
        self.scans = itertools.count(number * SCANS_MAX)
        self._loop = asyncio.get_running_loop()
        self._waits = set[concurrent.futures.Future[Any]]()
        self._failed: SqlError | None = None  # a scan's original error, which duckdb does not pass on

    def stop(self) -> None:
        """Cancels the statement and its waits."""
        super().stop()
        with self.lock:
            for waits in self._waits:
                waits.cancel()

    def failure_reason(self, error: Exception) -> SqlError:
        """The reason for which the statement has failed with this error."""
        return SqlError(*CANCELLED) if self.stopped else self._failed or to_sql_error(error)

    def schedule_coroutine[T](self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        """Schedules a coroutine on the event loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def wait_for_result[T](self, waits: concurrent.futures.Future[T]) -> T:
        """Blocks until a scheduled coroutine has finished or the statement is cancelled."""
        with self.lock:
            if self.stopped:
                waits.cancel()
            self._waits.add(waits)
        try:
            return waits.result()
        except concurrent.futures.CancelledError:
            raise SqlError(*CANCELLED) from None
        finally:
            with self.lock:
                self._waits.discard(waits)

    def stream_batches(self, reader: Any, take: Take) -> pa.Table:
        """Hands each batch to the loop, and waits until it is taken. Returns a table without rows."""
        for batch in reader:
            self.has_streamed, self.moved = True, 0
            self.wait_for_result(self.schedule_coroutine(take(pa.Table.from_batches([batch]))))
        return empty_table(reader.schema)

    def register_inputs(self, cursor: duckdb.DuckDBPyConnection, inputs: Sequence[Input]) -> None:
        """Registers the inputs as tables of the cursor."""
        for one in inputs:
            scan = self._scan_rows if one.table.is_kept_in_memory else self._scan_time_series
            rows = Dataset(arrow_schema_for_table(one.table), partial(self._scan_noting_failure, partial(scan, one)))
            cursor.register(one.name, with_row_estimate(cursor, rows, one.table, one.rows) if len(inputs) > 1 else rows)

    def register_rows(self, cursor: duckdb.DuckDBPyConnection, name: str, table: Table, rows: pa.Table) -> None:
        """Registers rows of `to_marked_arrow` with the columns of this table."""
        schema = arrow_schema_for_table(table)
        if table.is_owned:
            cursor.register(name, rows.select(schema.names))
        else:
            scan = partial(scan_parts, [MaskedRows(rows, None)])
            cursor.register(name, Dataset(schema, partial(self._scan_noting_failure, scan)))

    def _scan_noting_failure(self, scan: Scanner, columns: list[str] | None, condition: Any) -> Iterator[pa.Table]:
        try:
            yield from scan(columns, condition)
        except (SqlError, Refused) as error:
            self._failed = to_sql_error(error)
            raise

    def _scan_rows(self, wanted: Input, columns: list[str] | None, condition: Any) -> Iterator[pa.Table]:
        """Yields the local rows of hashes or documents, and then the remote ones, which are fetched meanwhile."""
        peers, table, own = self.peers, wanted.table.number, self.peers.local_snapshot()
        bucket = None
        if wanted.key:
            bucket = Bucket(wanted.name, wanted.key, len(peers.places), peers.places.index(peers.home.place))
        asked = Scan(peers.moment, next(self.scans), table, columns, serialize_filter(condition), bucket)
        others = self.remote_rows(
            asked,
            self.schedule_coroutine(peers.fetch_first_rows(asked, [] if wanted.stays else peers.remote_processes)),
        )
        if own is not None:
            parts = own.tables[table].parts
            if bucket is not None:
                parts = self.wait_for_result(
                    self.schedule_coroutine(shuffle.bucket_rows(peers.home.db, own, table, bucket, True))
                )
            yield from scan_parts(parts, columns, condition)
        yield from others

    def remote_rows(self, asked: Scan | Fragment, waits: concurrent.futures.Future[list[Piece]]) -> Iterator[pa.Table]:
        """Yields the rows from other processes. `waits` is the pending request for their first pieces."""
        while pieces := self.wait_for_result(waits):
            self._count_received_bytes(sum(len(piece.rows) for piece in pieces))
            waits = self.schedule_coroutine(self.peers.fetch_more_rows(Scan(asked.moment, asked.scan)))
            yield from (deserialize_table(piece.rows) for piece in pieces)

    def _count_received_bytes(self, size: int) -> None:
        self.moved += size
        if self.moved > MOVED_BYTES_MAX:
            raise SqlError(
                "54000",
                f"the query needs more than {MOVED_BYTES_MAX >> 20} MiB of rows from other processes",
                "read fewer columns, or add conditions that compare a column with a value",
            )

    def _scan_time_series(self, wanted: Input, columns: list[str] | None, condition: Any) -> Iterator[pa.Table]:
        """The samples of time series."""
        own = self.peers.local_snapshot()
        here = 0 if own is None else int.from_bytes(own.vshards, "little")

        def ask(vshard: int, words: list[bytes]) -> bytes:
            reply = self.wait_for_result(self.schedule_coroutine(self.peers.query_time_series(vshard, words)))
            self._count_received_bytes(0 if here >> vshard & 1 else len(reply))
            return reply

        vshards = here if wanted.stays else (1 << VSHARDS) - 1
        return series.scan_samples(ask, wanted.table, arrow_schema_for_table(wanted.table), vshards, columns, condition)
