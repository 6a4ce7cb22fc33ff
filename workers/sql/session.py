"""One client's SQL session: its statements, settings and visible tables. Both the SQL command and the PostgreSQL
protocol use it.

Invariant: a result is complete, reads one snapshot per process, and includes every write that was acknowledged before
the query began. Otherwise SqlError is raised. World file: queries run in threads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Protocol

import pyarrow as pa
from msgspec import structs

from workers.sidecar.manager import MOVED_S, PATIENCE
from workers.sql.cancellation import CANCELLED
from workers.sql.database import PASSING, READ_ONLY
from workers.sql.execute import QUERIES_MAX, Query
from workers.sql.lexer import Pieces, SqlError, names_in, unqualified
from workers.sql.peers import Home
from workers.sql.statement import SEVERAL
from workers.sql.tables import schema_of
from workers.sql.wire import DUCKDB, Visible

__all__ = ["Answer", "Listed", "Node", "Session", "SqlError"]

TRANSACTIONS = {  # without effect: each statement sees one moment, and nothing is written
    "BEGIN": "BEGIN", "START": "START TRANSACTION", "COMMIT": "COMMIT", "END": "COMMIT", "ROLLBACK": "ROLLBACK",
    "ABORT": "ROLLBACK", "SAVEPOINT": "SAVEPOINT", "RELEASE": "RELEASE", "DISCARD": "DISCARD ALL",
}  # fmt: skip
READS = ("SELECT", "WITH", "VALUES", "TABLE", "FROM", "(", "DESCRIBE", "EXPLAIN", "SUMMARIZE")
TIMEOUT = "statement_timeout"
TIMED_OUT = "57014", "canceling statement due to statement timeout", "[clients] deadline_ms is the upper limit"


@dataclass(frozen=True, slots=True)
class Answer:
    """A statement's result."""

    tag: str  # "SELECT 3", "CREATE TABLE", "SET" …
    table: pa.Table | None  # None for statements without rows


@dataclass(frozen=True, slots=True)
class Listed:
    """A table, as this user may see it."""

    name: str
    columns: list[tuple[str, str]]  # name and duckdb's type, the key first
    schema: pa.Schema


class Node(Protocol):
    """The process that sessions are in."""

    home: Home
    timeout_ms: int  # of a statement; a client can only lower it

    async def visible(self, user: bytes, names: frozenset[str] | None) -> Visible: ...
    async def declare(self, user: bytes, text: str) -> None:
        """CREATE TABLE, DROP TABLE; raises SqlError."""


class Session:
    """One client; it asks one thing at a time."""

    def __init__(self, node: Node, user: bytes) -> None:
        self._node, self._user = node, user
        self.settings = dict[str, str]()
        self.dialect = DUCKDB
        self.timeout_max_ms = node.timeout_ms
        self._query: Query | None = None
        self._cancelled = False

    async def answer(self, text: str, parameters: Sequence[str | None] = ()) -> Answer:
        """The answer to one statement, with values for $1, $2 … Raises SqlError."""
        pieces, self._cancelled = Pieces(text), False
        if pieces.several:
            raise SqlError(*SEVERAL)
        word = pieces.peek()
        if word in ("CREATE", "DROP"):
            await self._node.declare(self._user, text)
            return Answer(f"{word} TABLE", None)
        if word in TRANSACTIONS:
            return Answer(TRANSACTIONS[word], None)
        if word in ("SET", "RESET"):
            return self._set(pieces)
        if word == "SHOW":
            found = await self._show(pieces)
        elif word in READS:
            found = await self._rows(text, parameters)
        elif not word:
            return Answer("", None)
        else:
            raise SqlError(READ_ONLY[0], f"{word[:64]} is not supported. {READ_ONLY[1]}")
        return Answer(f"SELECT {found.num_rows}", found)

    async def describe(self, text: str) -> pa.Schema | None:
        """The columns of the answer, without running it; None: it has no rows. A parameter counts as NULL."""
        pieces = Pieces(text)
        if pieces.peek() == "SHOW":
            return (await self._show(pieces)).schema
        if pieces.peek() not in READS:
            return None
        query = Query(
            self._node.home, await self._visible(names_in(text)), unqualified(text), 0, [None] * 0xFFFF, self.dialect
        )
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self._run(query, query.describe)
        except TimeoutError:
            raise SqlError(*TIMED_OUT) from None

    def cancel(self) -> None:
        """The answer that is being made ends with SQLSTATE 57014."""
        self._cancelled = True
        if self._query is not None:
            self._query.stop()

    async def tables(self) -> list[Listed]:
        """Those that this user may read."""
        visible = await self._visible()
        return [
            Listed(table.name, table.shown, schema_of(table))
            for table in sorted(visible.tables, key=lambda table: table.name)
        ]

    async def _visible(self, names: frozenset[str] | None = None) -> Visible:
        """Outside UTC a time without a zone would be taken for local time, so the times of samples get one."""
        found = await self._node.visible(self._user, names)
        if self.dialect.zone == "UTC":
            return found
        return Visible([structs.replace(table, zoned=not table.kept) for table in found.tables], found.hidden)

    # ---- settings ----

    def _set(self, pieces: Pieces) -> Answer:
        """Kept, and shown again; only statement_timeout does something."""
        verb = pieces.word("SET", "RESET")
        pieces.word("SESSION", "LOCAL")
        name, value = pieces.name("a parameter name"), ""
        if verb == "RESET":
            self.settings.pop(name, None)
            return Answer(verb, None)
        pieces.word("=", "TO")
        while pieces:
            value += pieces.any()
        if name == TIMEOUT and not (value.isdecimal() and len(value) < 20):
            raise SqlError("22023", f"{TIMEOUT} must be a number of milliseconds, or 0 for the node's limit")
        self.settings[name] = value
        return Answer(verb, None)

    async def _show(self, pieces: Pieces) -> pa.Table:
        pieces.word("SHOW")
        name = pieces.name("a parameter name")
        if name == "tables":
            return pa.table({"name": pa.array([table.name for table in await self.tables()], pa.string())})
        if name not in self.settings:
            raise SqlError("42704", f'unrecognized configuration parameter "{name}"')
        return pa.table({name: [self.settings[name]]})

    # ---- queries ----

    @property
    def _timeout_s(self) -> float:
        return min(int(self.settings.get(TIMEOUT, "0")) or self.timeout_max_ms, self.timeout_max_ms) / 1000

    async def _rows(self, text: str, parameters: Sequence[str | None]) -> pa.Table:
        """The rows of a question. A change of leaders, and all else that passes by itself, is waited for."""
        text, loop = unqualified(text), asyncio.get_running_loop()
        begun = loop.time()
        while True:
            left = begun + self._timeout_s - loop.time()
            try:
                async with asyncio.timeout(left):
                    visible = await self._visible(names_in(text))
                    query = Query(self._node.home, visible, text, int(left * 1000), parameters, self.dialect)
                    return await self._run(query, query.run)
            except TimeoutError:
                raise SqlError(*TIMED_OUT) from None
            except SqlError as error:
                if error.code not in PASSING or loop.time() > begun + self._timeout_s * PATIENCE:
                    raise
                await asyncio.sleep(MOVED_S)

    async def _run(self, query: Query, work: Callable[[], pa.Table]) -> pa.Table:
        if self._cancelled:
            raise SqlError(*CANCELLED)
        self._query = query
        try:
            return await asyncio.get_running_loop().run_in_executor(THREADS, work)
        except asyncio.CancelledError:
            query.stop()
            raise
        finally:
            self._query = None


THREADS = ThreadPoolExecutor(QUERIES_MAX, "sql")
