"""Serves the requests of queries: takes snapshots, sends rows and runs fragments.

Invariant: a fragment ends soon after its query, even if the query's process has died, and replies to polls while it
runs. Does I/O: fragments have their own threads, so they cannot deadlock with the queries that wait for them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pyarrow as pa

from workers.engines.sql.database import BATCH_ROWS, bind_read_only, connect, fetch_all, to_redis_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.memory.columns import scan_parts
from workers.engines.sql.memory.snapshot import Snapshot, deserialize_scan_filter
from workers.engines.sql.run import shuffle
from workers.engines.sql.run.cancellation import silence_errors
from workers.engines.sql.run.exchange import RowExchange
from workers.engines.sql.run.peers import LocalProcess, QueryParticipants
from workers.engines.sql.wire import Bucket, Fragment, Piece, Question, Scan
from workers.sidecar.link import Refused, decode

THREADS = ThreadPoolExecutor(16, "fragment")  # enough threads that long fragments do not delay short ones
WAIT_S = 0.5  # a poll for rows returns after this long, well before the caller's timeout
FORGOTTEN_S = 5.0  # a fragment that is not polled for this long is cancelled


def handle_peer_request(home: LocalProcess, raw: bytes, vshards: bytes) -> Any:
    """Handles a query's request, and returns the reply or an awaitable for it. Raises Refused."""
    asked = decode(raw, Question)
    if not isinstance(asked, Scan | Fragment):
        return home.shelf.handle_request(asked, vshards)
    moment = home.shelf.snapshot_rows(asked.moment)
    if isinstance(asked, Fragment):
        moment.working[asked.scan] = _start_fragment(home, moment, asked)
    elif asked.bucket is not None:
        moment.working[asked.scan] = PendingRows(_scan_shuffle_bucket(home, moment, asked, asked.bucket), lambda: None)
    elif asked.scan not in moment.working:
        return moment.scan(asked)
    return _first_result_piece(moment, asked.scan)


class PendingRows:
    """A computation of rows, which is cancelled when nobody polls it."""

    def __init__(self, rows: Awaitable[Iterable[pa.Table]], stop: Callable[[], None]) -> None:
        self.rows, self._stop = silence_errors(asyncio.ensure_future(rows)), stop
        self._forgotten: asyncio.TimerHandle | None = None

    async def is_done(self) -> bool:
        """Waits up to WAIT_S, and returns whether the rows are ready."""
        if self._forgotten is not None:
            self._forgotten.cancel()
        done, _ = await asyncio.wait([self.rows], timeout=WAIT_S)
        if not done:
            self._forgotten = asyncio.get_running_loop().call_later(FORGOTTEN_S, self._stop)
        return bool(done)


async def _first_result_piece(moment: Snapshot, scan: int) -> Piece:
    """Returns the first piece, or an empty one with `more` if the rows are not ready. Raises Refused."""
    work = moment.working[scan]
    if not await work.is_done():
        return Piece(b"", True)
    del moment.working[scan]
    try:
        moment.begin_scan(scan, work.rows.result())
    except SqlError as error:
        raise Refused(to_redis_error(error)) from None
    return moment.next_piece(scan)


async def _scan_shuffle_bucket(home: LocalProcess, moment: Snapshot, asked: Scan, bucket: Bucket) -> Iterable[pa.Table]:
    parts = await shuffle.bucket_rows(home.db, moment, asked.table, bucket, False)
    return scan_parts(parts, asked.columns, deserialize_scan_filter(asked))


def _start_fragment(home: LocalProcess, moment: Snapshot, asked: Fragment) -> PendingRows:
    exchange = RowExchange(QueryParticipants(home, asked.moment, asked.places), 1 + asked.places.index(home.place))

    def run() -> Iterable[pa.Table]:
        try:
            with exchange.running(connect(home.db, moment.dialect)) as cursor:
                exchange.register_inputs(cursor, asked.inputs)
                return [fetch_all(bind_read_only(cursor, asked.text).to_arrow_reader(BATCH_ROWS))]
        except Exception as error:  # noqa: BLE001 - the query gets it, whatever it is
            raise exchange.failure_reason(error) from None

    moment.stops.append(exchange.stop)
    return PendingRows(asyncio.get_running_loop().run_in_executor(THREADS, run), exchange.stop)
