"""Cursors of the SQL command: results of any size, which are computed while they are fetched. Does I/O: it waits.

Invariant: the pages of a cursor are one result of one snapshot, and only the next page waits in memory. Any error
but NOT_READY closes the cursor, so no row is skipped unnoticed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.around_queries import parse_declare, parse_fetch
from workers.engines.sql.parse.postgres import parse
from workers.engines.sql.parse.scanner import QUERY_STARTS
from workers.engines.sql.run.cancellation import silence_errors
from workers.engines.sql.run.exchange import STREAM_LIFE_MS
from workers.engines.sql.run.execute import QUERIES_MAX
from workers.engines.sql.session.queries import TIMED_OUT
from workers.engines.sql.session.session import Session
from workers.engines.sql.session.state import StatementResult

CURSORS_MAX = QUERIES_MAX // 2  # per process; each cursor occupies a thread and a snapshot
IDLE_S = 60
PAGE_BYTES = 4 << 20
COUNT_MAX = 999_999_999  # FETCH ALL is refused, because one page may not hold all rows
LATE_MAX = 4  # consecutive FETCH timeouts that a cursor survives
NOT_READY = "40001", "the next page is not ready", "FETCH again"
VERBS = ("DECLARE", "FETCH", "CLOSE")


class _Cursor:
    """A running query, which waits until its last batch has been taken."""

    def __init__(self, session: Session, query: str, expire: Callable[[], object]) -> None:
        self._expire, self._idle = expire, asyncio.get_running_loop().call_later(IDLE_S, expire)
        self._batches = asyncio.Queue[pa.Table | Exception | None](1)  # None marks the end
        self._names: list[str] = []
        self._left = pa.table({})
        self._ended = False
        self.late = 0
        self.lock = asyncio.Lock()
        session.timeout_max_ms, session.take = STREAM_LIFE_MS, self._batches.put
        self._work = silence_errors(asyncio.create_task(self._run(session, query)))

    async def _run(self, session: Session, query: str) -> None:
        try:
            schema = await session.describe(query)
            self._names = schema.names if schema is not None else []
            await self._batches.put((await session.run_statement(query)).table)
            await self._batches.put(None)
        except Exception as error:  # noqa: BLE001 - the next FETCH raises it
            await self._batches.put(error)

    async def wait_for_rows(self, timeout_s: float) -> None:
        """Returns when there are rows to take, or none will come. Raises the query's error."""
        self._idle.cancel()
        self._idle = asyncio.get_running_loop().call_later(timeout_s + IDLE_S, self._expire)
        while not self._left.num_rows and not self._ended:
            batch = await self._batches.get()
            if isinstance(batch, Exception):
                raise batch
            self._ended = batch is None
            self._left = self._left if batch is None else batch.rename_columns(self._names)
        self.late = 0

    def take_page(self, count: int) -> pa.Table:
        page = self._left.slice(0, min(count, self._left.num_rows))
        while page.num_rows > 1 and page.nbytes > PAGE_BYTES:
            page = page.slice(0, page.num_rows // 2)
        self._left = self._left.slice(page.num_rows)
        return page

    def close(self) -> None:
        self._idle.cancel()
        self._work.cancel()


class CursorRegistry:
    """The cursors of one SQL process, by user and name."""

    def __init__(self) -> None:
        self._open = dict[tuple[bytes, str], _Cursor]()

    async def run_statement(
        self, session: Session, user: bytes, text: str, encode: Callable[[StatementResult], bytes]
    ) -> bytes:
        """The reply to a statement that begins with one of VERBS. Raises SqlError."""
        timeout_s, count = session.timeout_max_ms / 1000, 0
        statement = parse(text)
        if statement.verb == "DECLARE":
            name, query, _ = parse_declare(statement)
            self._declare(key := (user, name), session, query)
        elif statement.verb == "FETCH" and 0 < (fetch := parse_fetch(statement))[1] <= COUNT_MAX:
            key, count = (user, fetch[0]), fetch[1]
        elif statement.verb == "CLOSE" and "portalname" in statement.fields:
            self._find(key := (user, statement.fields["portalname"]))
            self._close(key)
            return encode(StatementResult("CLOSE CURSOR", None))
        else:
            raise SqlError("42601", "use DECLARE name CURSOR FOR query, FETCH count FROM name, or CLOSE name")
        cursor, stays_open = self._find(key), False
        try:
            async with asyncio.timeout(timeout_s), cursor.lock:
                self._find(key)  # an earlier FETCH may have failed meanwhile
                await cursor.wait_for_rows(timeout_s)
                page = cursor.take_page(count) if count else None
            reply = await asyncio.to_thread(encode, StatementResult("", page))
            stays_open = page is None or page.num_rows > 0
            return reply
        except TimeoutError:
            cursor.late += 1
            stays_open = count > 0 and cursor.late <= LATE_MAX
            raise SqlError(*NOT_READY if stays_open else TIMED_OUT) from None
        finally:
            if not stays_open:
                cursor.close()
                self._close(key)

    def _declare(self, key: tuple[bytes, str], session: Session, query: str) -> None:
        if parse(query).verb not in (*QUERY_STARTS, "DESCRIBE", "SUMMARIZE"):
            raise SqlError("42601", "a cursor needs a query")
        if key in self._open:
            raise SqlError("42P03", f'cursor "{key[1]}" already exists')
        if len(self._open) >= CURSORS_MAX:
            raise SqlError("53200", f"{CURSORS_MAX} cursors are open in this SQL process", "try again later")
        self._open[key] = _Cursor(session, query, lambda: self._close(key))

    def _find(self, key: tuple[bytes, str]) -> _Cursor:
        if key not in self._open:
            hint = f"it ends after its last row, an error or {IDLE_S} s without a FETCH"
            raise SqlError("34000", f'cursor "{key[1][:63]}" does not exist', hint)
        return self._open[key]

    def _close(self, key: tuple[bytes, str]) -> None:
        if cursor := self._open.pop(key, None):
            cursor.close()
