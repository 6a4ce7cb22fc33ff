"""An SQL process holds one worker's table rows, and serves clients and other SQL processes.

Invariant: changes and requests arrive in order on one stream, so a reply reflects all earlier changes. The process
exits with its worker. Does I/O: sockets and clocks.
"""

from __future__ import annotations

import asyncio
import gc
import os
import resource
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from nodedb_node.async_client import AsyncConnection
from nodedb_node.clocks.system import wall_ms
from workers import resp
from workers.engines.sql import paging, reply
from workers.engines.sql.client_pause import SharedPause
from workers.engines.sql.database import to_redis_error, to_sql_error
from workers.engines.sql.deadlines import Watchdog
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.client import LockClient
from workers.engines.sql.locks.shortcut import LockRoute
from workers.engines.sql.memory.tables import TableCache
from workers.engines.sql.parse.postgres import parse
from workers.engines.sql.parse.scanner import SHORT_CHARS, identifiers_in_text
from workers.engines.sql.plan.plans import PlanCache
from workers.engines.sql.rights_cache import RightsCache
from workers.engines.sql.run import fragments
from workers.engines.sql.run.cancellation import exit_for_restart
from workers.engines.sql.run.execute import open_database
from workers.engines.sql.run.peers import LocalProcess
from workers.engines.sql.schema.claims import TableClaimedError
from workers.engines.sql.schema.namespaces import NameDirectory
from workers.engines.sql.schema.table import Table
from workers.engines.sql.session.listeners import NotificationFeed
from workers.engines.sql.session.session import Session
from workers.engines.sql.session.state import CommitMode, StatementResult
from workers.engines.sql.statement_counts import map_statement_counts
from workers.engines.sql.txn.fences import SchemaFenceCache
from workers.engines.sql.txn.marks import ConnectionPool
from workers.engines.sql.wire import (
    CatalogChange,
    Changes,
    DatabaseListing,
    Denied,
    Disconnect,
    DrainSessions,
    GetApplyLevel,
    GetDefinitions,
    GetPortConfig,
    GetTableStats,
    ListChanges,
    ListDatabases,
    ListNames,
    ListSessions,
    ListVisible,
    MayRun,
    MayWrite,
    OpenTables,
    PeerRequest,
    PortConfig,
    PortOpened,
    ReclaimLocks,
    Reload,
    RunCommand,
    SessionInfo,
    SessionListing,
    SignalOutcome,
    SignalSession,
    ToSql,
    Unload,
    Visible,
)
from workers.sidecar import client
from workers.sidecar.allowance import DataAllowance
from workers.sidecar.link import Link, Refused, decode
from workers.sidecar.wire import Begin

if TYPE_CHECKING:
    from workers.engines.sql.pgwire.server import Server

SPARE_BYTES = 1 << 30
FEW_ROWS, FEW_BYTES = 16, 1 << 16  # a smaller reply is encoded on the event loop instead of in a thread
CHANGE_REPLY: Any = list[str] | int


def _exit_on_memory_error(work: Callable[..., Any], *messages: Any) -> Any:
    """Runs work that may apply buffered rows. The process exits if memory runs out, since rows could be lost."""
    try:
        return work(*messages)
    except MemoryError:
        exit_for_restart("memory ran out: rows that came may be missing")


class Process:
    """The state of an SQL process, which its sessions share."""

    def __init__(self, begin: Begin) -> None:
        db = open_database(begin.bytes_max // 4)
        self.timeout_ms = begin.deadline_ms
        self.connections = ConnectionPool(
            lambda: AsyncConnection.from_socket(client.connect(begin)), range(*begin.vshards)
        )
        self.shelf = TableCache(DataAllowance(begin).limit, os.urandom(16), wall_ms)
        self.port: Server | None = None  # for PostgreSQL's clients
        self.ended = asyncio.Event()
        self.link = Link(
            partial(_exit_on_memory_error, self._handle_request), self.shelf.buffer_changes, self.ended.set
        )
        self.home = LocalProcess((begin.node, begin.worker), db, self.shelf, self.link)
        self.plans, self._rights = PlanCache(), RightsCache[Visible](begin.shared)
        self._names = RightsCache[NameDirectory](begin.shared)
        self.watchdog = Watchdog()
        self._pause = SharedPause(begin.shared)
        self.statement_counts = map_statement_counts(begin.shared)
        self.fences = SchemaFenceCache(self.latest_definitions, self.connections)
        self.notifications = NotificationFeed(self.connections)
        self.lock_route = LockRoute(self.link)
        self.locks = LockClient(self.home.place, self.lock_route.call)
        self.versions = dict[int, int]()
        self._cursors = paging.CursorRegistry()

    def _handle_request(self, body: bytes) -> Any:
        match decode(body, ToSql):
            case OpenTables(tables):
                self.versions = {table.number: table.version for table in tables.values()}
                return self.shelf.open(tables)
            case RunCommand() as asked:
                return self._run_sql_command(asked)
            case Disconnect() as wanted:
                return 0 if self.port is None else self.port.disconnect(wanted)
            case SignalSession() as request:
                return SignalOutcome.NOT_FOUND if self.port is None else self.port.signal(request)
            case ListSessions():
                return [] if self.port is None else self.port.list_sessions(self.home.place[0])
            case DrainSessions() as order:
                return self._drain_sessions(order)
            case ReclaimLocks(term):
                return self.locks.reclaim_locks(term)
            case GetTableStats(table, is_filled):
                return self.shelf.table_statistics(table, is_filled)
            case Reload(table):
                return self.shelf.reload(table)
            case Unload(table):
                return self.shelf.unload(table)
            case PeerRequest(raw, vshards):
                return fragments.handle_peer_request(self.home, raw, vshards)

    async def _drain_sessions(self, order: DrainSessions) -> None:
        if self.port is not None:
            await self.port.drain(order)
        await self.locks.flush_releases()

    async def _run_sql_command(self, asked: RunCommand) -> bytes:
        """The reply to the command SQL."""
        session = Session(self, asked.user)
        if asked.begun:
            session.mode = CommitMode.READ_ONLY if "only" in identifiers_in_text(asked.begun) else CommitMode.REFUSED
        session.locks.timeout_ms = self.timeout_ms  # the SQL command can neither set a timeout nor cancel
        session.locks.progress_restarts_timeout = True
        encode = partial(reply.encode_result, version=asked.resp, bytes_max=asked.bytes_max)
        session.check_result = lambda result: encode(StatementResult("", result))
        try:
            await session.wait_while_paused(asked.text, holds_reads=False)  # the client's own node has held those
            if parse(asked.text).verb in paging.VERBS:
                return await self._cursors.run_statement(session, asked.user, asked.text, encode)
            answer = await session.run_statement(asked.text)
            if (rows := answer.table) is None or (
                rows.num_rows <= FEW_ROWS and rows.get_total_buffer_size() < FEW_BYTES
            ):
                return encode(answer)
            return await asyncio.to_thread(encode, answer)
        except SqlError as error:
            await session.note_failure(error, asked.client)
            return resp.error(to_redis_error(error))

    # ---- what sessions ask ----

    def pause_mode(self) -> int:
        return self._pause.mode

    async def visible_tables(self, user: bytes, names: frozenset[str] | None, block: int) -> Visible:
        if kept := self._rights.find((user, names, block)):
            return kept
        request = partial(self._call_worker, ListVisible(user, names, block), Visible)
        return await (
            self._rights.fetch((user, names, block), request)
            if names is not None and sum(map(len, names)) < SHORT_CHARS
            else request()
        )

    async def may_write(self, asked: MayWrite) -> Visible:
        key = asked.user, asked.table, asked.block, *asked.verbs
        return self._rights.find(key) or await self._rights.fetch(key, partial(self._call_worker, asked, Visible))

    async def may_run(self, asked: MayRun) -> list[str]:
        return await self._call_worker(asked, list[str])

    async def note_denial(self, denied: Denied) -> None:
        await self.link.call(denied, None)

    async def latest_definitions(self, names: frozenset[str] | None, block: int | None = None) -> list[Table]:
        return await self._call_worker(GetDefinitions(names, block), list[Table])

    async def apply_level(self) -> int:
        return await self._call_worker(GetApplyLevel(), int)

    async def list_names(self, asked: ListNames) -> NameDirectory:
        return self._names.find(asked) or await self._names.fetch(
            asked, partial(self._call_worker, asked, NameDirectory)
        )

    async def list_databases(self) -> DatabaseListing:
        return await self._call_worker(ListDatabases(), DatabaseListing)

    async def list_sessions(self, user: bytes) -> list[SessionInfo]:
        return (await self._call_worker(ListSessions(user), SessionListing)).sessions

    async def signal_session(self, request: SignalSession) -> SignalOutcome:
        return await self._call_worker(request, SignalOutcome)

    async def uncommitted_ddl_changes(self, block: int) -> Changes:
        return await self._call_worker(ListChanges(block), Changes)

    async def change_catalog(self, asked: CatalogChange) -> None:
        if why := await self._call_worker(asked, CHANGE_REPLY):
            raise TableClaimedError(why) if isinstance(why, int) else SqlError(*why)

    async def _call_worker[T](self, question: Any, answer: type[T]) -> T:
        """Sends a request to the worker, and returns the reply. Raises SqlError."""
        try:
            return cast(T, await self.link.call(question, answer))
        except Refused as error:
            raise to_sql_error(error) from None


def set_memory_limit(bytes_max: int) -> None:
    """Sets a kernel memory limit, because duckdb's own limit misses the strings that functions build. Also makes the
    OOM killer prefer this process."""
    with open("/proc/self/status") as status:
        taken = next(int(line.split()[1]) << 10 for line in status if line.startswith("VmData:"))
    most = taken + 2 * bytes_max + SPARE_BYTES
    own = resource.getrlimit(resource.RLIMIT_DATA)[1]  # the hard limit cannot be raised
    most = most if own == resource.RLIM_INFINITY else min(most, own)
    resource.setrlimit(resource.RLIMIT_DATA, (most, most))
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
        score.write("500")


async def serve(fd: int, begin: Begin) -> None:
    process = Process(begin)
    set_memory_limit(begin.bytes_max)
    gc.set_threshold(20_000)  # the tree of a batch has many objects, and no cycles
    gc.freeze()  # the libraries' objects stay, so collections need not visit them
    await asyncio.get_running_loop().create_unix_connection(lambda: process.link, sock=socket.socket(fileno=fd))
    if (port := await process.link.call(GetPortConfig(), PortConfig | None)) is None:
        await process.ended.wait()
        return
    from workers.engines.sql.pgwire.service import serve_port  # imported late: only the port needs its 4 MiB

    process.lock_route.inbox = port.lock_inbox
    async with serve_port(process, process.link, port) as process.port:
        if port.is_restart:
            process.locks.register()
        with suppress(Refused):  # the worker has ended
            await process.link.call(PortOpened(), None)
        await process.ended.wait()
