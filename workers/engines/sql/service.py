"""The worker's side of SQL: forwards requests to its SQL process, and serves that process. Does I/O: it waits."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, ClassVar, Protocol, get_args

import msgspec
from msgspec import structs

from nodedb_node import log
from nodedb_node._native import lib
from nodedb_node.clocks.system import now_us
from nodedb_node.membership import levels
from nodedb_node.native.engine import AdoptedKind
from nodedb_node.native.feed import ChangeFeed
from nodedb_node.native.metrics import IndexRow, publish_table_metrics
from nodedb_node.partition import VSHARDS, worker_of_vshard
from workers.acl.user import READ, WRITE, User
from workers.engines.sql.client_pause import SharedPause
from workers.engines.sql.errors import SqlError
from workers.engines.sql.idle_tables import IdleTables
from workers.engines.sql.lock_placement import LockPlacement, may_locks_outlive_table, workers_by_node
from workers.engines.sql.locks.leases import LockCall
from workers.engines.sql.locks.shortcut import ShortcutServer
from workers.engines.sql.port_gate import PortGate
from workers.engines.sql.rights_cache import ChangeCounter
from workers.engines.sql.schema.claims import Claims, TableClaimedError, tables_by_name, visible_tables
from workers.engines.sql.schema.namespaces import (
    MAIN_NAMES,
    NameDirectory,
    created_databases,
    missing_database_error,
    name_directories,
    name_directory,
)
from workers.engines.sql.schema.table import UNDO_LOGS, Table
from workers.engines.sql.session_directory import SessionDirectory
from workers.engines.sql.statement_counts import map_statement_counts
from workers.engines.sql.wire import (
    AnnounceLockTable,
    AnswerQuery,
    AskTables,
    Authenticate,
    AuthResult,
    CallLockTable,
    CatalogChange,
    Changes,
    ClaimTables,
    DatabaseListing,
    Declare,
    Denied,
    Disconnect,
    EndClaims,
    EndSqlClients,
    Gather,
    GetApplyLevel,
    GetDefinitions,
    GetNodeState,
    GetPortConfig,
    GetRights,
    GetTableStats,
    ListChanges,
    ListDatabases,
    ListNames,
    ListSessions,
    ListVisible,
    MayRun,
    MayWrite,
    NodeState,
    OpenTables,
    PeerReply,
    PeerRequest,
    PortActivity,
    PortConfig,
    PortOpened,
    Redefine,
    RefreshCatalog,
    Reload,
    RestoreTables,
    Rights,
    RunCommand,
    Series,
    SignalSession,
    TableStats,
    ToWorker,
    Unload,
    Visible,
)
from workers.resp import ReplyError
from workers.sidecar.copies import checked_reply, has_other_copies, other_nodes, require_live_workers
from workers.sidecar.dependencies import SQL, missing_package_error
from workers.sidecar.link import ENDED, Link, ProcessExited, Refused, decode
from workers.sidecar.manager import OwningWorker, Sidecar, SidecarSpec
from workers.sidecar.metrics import MetricsPoller, index_state, metrics_row_or_down
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

UNKNOWN = "TRYAGAIN the table was just created or dropped: try again in a moment"
LOST = "UNKNOWN the SQL process has ended: the statement was applied completely or not at all"
TERM_BYTES = 24  # the part of the sequencer's position that identifies its term

WorkerRequest = AnnounceLockTable | AnswerQuery | AskTables | CallLockTable | EndSqlClients | RefreshCatalog

TABLES = SidecarSpec(
    "workers.engines.sql", "sql", "table", UNKNOWN, base_bytes=72 << 20, connects_as=AdoptedKind.TABLES
)


class TableCatalog(Protocol):
    """The SQL engine's part of the catalog (workers/engines/registry.py)."""

    @property
    def tables(self) -> list[Table]: ...
    @property
    def claims(self) -> Claims: ...


def _user_loses_access(before: User, after: User, table: Table) -> bool:
    writes = {"sql", *table.required_acl_commands(("INSERT", "UPDATE", "DELETE"))}
    rights, prefix = [(READ, "sql"), *((WRITE, command) for command in writes)], table.prefix.encode()
    return any(
        before.may_access_prefix(prefix, *right) and not after.may_access_prefix(prefix, *right) for right in rights
    )


@lru_cache(64)
def _warn_of_unknown_database(name: str) -> None:
    log.warning("add this name to [sql] database_aliases, or it is refused after the upgrade", database=name)


class SqlService:
    """The worker's SQL service, which delegates to its SQL process."""

    FEED: ClassVar[int] = lib.ND_FEED_SQL
    REQUESTS: ClassVar[tuple[type, ...]] = get_args(WorkerRequest)

    def __init__(self, host: OwningWorker, feed: ChangeFeed, peers: ClusterClient) -> None:
        self._host, self._call, self._ask, self._shares = host, peers.call, peers.ask, peers.shares
        self._peers = peers
        self.has_port = bool(host.boot.ports.sql)
        self._turns = itertools.count()
        self.protected_names: list[str] = []  # the names in the keys that only SQL may write or delete
        host.engine.protect_tables(None)
        self.sidecar = Sidecar[Table](host, feed, TABLES, self._handle_request, OpenTables)
        self._change_counter = ChangeCounter()
        self.sidecar.shared = self._change_counter.fd
        lock_inboxes = host.boot.inboxes.get("locks", [])
        if inboxes := host.boot.inboxes.get("sql"):
            self.sidecar.more_fds = [host.boot.sql_counts_fd, *itertools.chain(*inboxes, *lock_inboxes)]
        if lock_inboxes and not host.boot.worker:
            ShortcutServer(host.loop, lock_inboxes[0], self._call_lock_table)
        self._accepts_clients = asyncio.Event()
        self.gate = PortGate(host, self.sidecar)
        self.pause = SharedPause(self._change_counter.fd)
        self._statement_counts = map_statement_counts(self._change_counter.fd)
        self.declared = list[Table]()  # all tables, including those over time series
        self._tables = list[Table]()  # the tables whose rows the process holds
        self._idle = IdleTables(host.boot.config.sql.unload_after_s)
        self._poller = MetricsPoller(self.sidecar.spawn, self._metric_rows, publish_table_metrics)
        self.claims = Claims()
        self.locks = LockPlacement(host, peers, self.sidecar, lambda: peers.moments.sequencer.position()[:TERM_BYTES])
        self.directory = SessionDirectory(host, peers, self.gate, self.locks.server)
        self.rights: Callable[[bytes, str], Rights]
        self.is_mirror: Callable[[], bool]
        # Returns the tables that a user may read.
        self.visible: Callable[[bytes, frozenset[str] | None, int], Awaitable[Visible]]
        self.change: Callable[[CatalogChange], Awaitable[None]]  # raises SqlError
        self.catch_up: Callable[[], Awaitable[None]]  # fetches the leader's catalog; raises ReplyError
        self.refresh: Callable[[], Awaitable[None]]  # the same, unless the leader does not reply in a moment
        self.wait_for_catalog: Callable[[], Awaitable[None]]  # after the start; raises ReplyError
        self.may_write: Callable[[MayWrite], Awaitable[Visible]]
        self.first_denial: Callable[[MayRun], list[str]]
        self.note_activity: Callable[[PortActivity], None]
        self.note_denial: Callable[[Denied], None]
        # Authenticates a client of the PostgreSQL protocol; raises SqlError.
        self.enter: Callable[[Authenticate], Awaitable[AuthResult]]

    def adopt(self, catalog: TableCatalog) -> None:
        """Applies a new version of the cluster's table definitions."""
        self._change_counter.increase()
        self.declared, self.claims = catalog.tables, catalog.claims
        committed = (claim.committed for claim in catalog.claims.values())
        owned = [table.catalog_name for table in (*catalog.tables, *committed) if table and table.is_owned]
        self.protected_names = owned + [UNDO_LOGS] * bool(owned or catalog.claims)
        self._host.engine.protect_tables(self.protected_names)
        self._tables = [table for table in catalog.tables if table.is_kept_in_memory]
        self._idle.keep_only([table.number for table in self._tables], self._host.loop.time())
        # Redis commands can write a table over a prefix so fast that a tick's changes would delay queries.
        self.sidecar.gathers_changes = all(table.is_owned for table in self._tables)
        self.sidecar.set_declarations(self._tables)
        if len(self._tables) < len(catalog.tables):  # queries on series need a process on every worker
            self.sidecar.spawn(self.sidecar.ensure_started())

    def owned_table_under_prefixes(self, prefixes: Sequence[str]) -> Table | None:
        """An owned table that has keys under one of these prefixes. No prefix stands for all keys."""
        owned = [(one, own) for one in self.declared if one.is_owned for own in (one.prefix, one.index_entries_prefix)]
        pairs = ((table, own, other) for table, own in owned for other in prefixes or [""])
        return next((table for table, own, other in pairs if own.startswith(other) or other.startswith(own)), None)

    async def command(self, asked: RunCommand, may_write: bool) -> bytes:
        """The reply to a client's statement; raises Refused."""
        link = await self.sidecar.ensure_started()
        try:
            return bytes(await link.call(asked, bytes))
        except ProcessExited:
            if may_write:
                raise Refused(LOST) from None
            raise

    async def query(self, asked: RunCommand) -> bytes:
        """Like `command`, for a short statement without effects. Another node answers it while the process hangs."""
        if not has_other_copies(self._host.boot):
            return await self.command(asked, may_write=False)
        try:
            return await self._query_unless_stalled(asked)
        except Refused:
            if not self.sidecar.is_stalled:  # a query that has ended one process must not end the others
                raise
        return await self._query_other_nodes(asked)

    async def _query_other_nodes(self, asked: RunCommand) -> bytes:
        *first, last = other_nodes(self._host.boot, self._peers, next(self._turns))
        for share in first:
            try:
                return await self._query_node(asked, share)
            except ReplyError as error:
                if str(error) == ENDED or not str(error).startswith("TRYAGAIN"):
                    raise
        return await self._query_node(asked, last)

    async def _query_node(self, asked: RunCommand, share: Share) -> bytes:
        return bytes(decode(await self._ask(share.worker, AnswerQuery(asked, share)), bytes))

    async def _query_unless_stalled(self, asked: RunCommand) -> bytes:
        link = await self.sidecar.ensure_started()
        self.sidecar.require_responsive()
        return bytes(await link.call(asked, bytes, is_repeatable=True))

    async def kill_clients(self, wanted: Disconnect) -> int:
        """Ends connections to this node's SQL port, and returns their number. Any worker may call it."""
        if not self._host.boot.ports.sql:
            return 0
        return sum(await asyncio.gather(*(self._interrupt_clients(n, wanted) for n in range(self._host.boot.workers))))

    async def _interrupt_clients(self, worker: int, wanted: Disconnect) -> int:
        request = EndSqlClients(wanted, Share(self._host.boot.node_number, worker, b""))
        return msgspec.msgpack.decode(await self._ask(worker, request), type=int)

    def user_deleted(self, user: bytes) -> None:
        self._change_counter.increase()
        self._disconnect_clients(Disconnect(user))

    def user_changed(self, before: User, after: User) -> None:
        """If the user has lost a right to a table or to SQL, ends those of its connections that could still use it."""
        self._change_counter.increase()
        if self._host.boot.ports.sql and (
            self.first_denial(MayRun(after.name, []))
            or any(_user_loses_access(before, after, table) for table in self.declared)
        ):
            self._disconnect_clients(Disconnect(after.name, only_unfinished=True))

    def _disconnect_clients(self, wanted: Disconnect) -> None:
        """Asks the SQL process to close connections. The request precedes any later reply of this worker."""
        if self._host.boot.ports.sql:
            with suppress(Refused):  # without a process there are no connections
                self.sidecar.spawn(self.sidecar.require_link().call(wanted, int))

    async def answer(self, request: WorkerRequest) -> Any:
        """The reply to another worker's request; raises Refused."""
        if isinstance(request, AnswerQuery):
            require_live_workers(self._host.boot, self._host.shm, now_us())
            return checked_reply(await self._query_unless_stalled(request.command))
        if isinstance(request, CallLockTable):
            return await self.locks.server.handle_request(request.call)
        if isinstance(request, AnnounceLockTable):
            return await self.locks.follow(request)
        if isinstance(request, RefreshCatalog):
            return await self.refresh()
        if isinstance(request, EndSqlClients):
            with suppress(Refused):  # without a process there are no connections
                return await self.sidecar.require_link().call(request.wanted, int)
            return 0
        if request.about_sessions is not None:
            return await self.directory.answer(request.about_sessions)
        vshards = request.share.vshards
        for number in self.sidecar.suspended.intersection(request.tables):
            self.sidecar.rescan(number)
        with self._idle.scanning(request.tables, self._host.loop.time()):
            link = await self._flush_changes(request.tables, vshards) if request.tables else self.sidecar.require_link()
        asked = PeerRequest(request.question, vshards)
        return msgspec.Raw(bytes(await link.call(asked, msgspec.Raw, is_repeatable=has_other_copies(self._host.boot))))

    async def _flush_changes(self, tables: list[int], vshards: bytes) -> Link:
        """Returns when the process has been sent every change so far. The caller must ask it without awaiting anything
        first: then it sees the rows of one instant, although a transaction's rows may have been sent in several pieces.

        Tables that are still loading are refused at once, since distributed transactions wait meanwhile."""
        sidecar = self.sidecar
        since_us = now_us() if has_other_copies(self._host.boot) else 0
        while sidecar.is_scanned(tables, vshards):
            if since_us:  # a group that has got another leader since the query began is read from its replica here
                await self._peers.replicas.wait(vshards, since_us)
            link = await sidecar.wait_caught_up(tables, vshards, since_us)
            behind = -1
            while sidecar.unsent_changes not in (0, behind):  # no progress: the stream is full
                behind = sidecar.unsent_changes
                sidecar.send_changes()
            if not sidecar.unsent_changes and sidecar.is_scanned(tables, vshards):
                return link
        sidecar.send_changes()  # the scan may be waiting for a tick
        left = sum(map(sidecar.vshards_left_to_scan, tables))
        raise Refused(f"TRYAGAIN the table is still loading, with {left} vShards to go: try again in a moment")

    def copy_metrics(self, metrics: Any) -> None:
        """Copies the SQL metrics into the worker's nd_metrics."""
        metrics.tables_behind, metrics.tables_starts = self.sidecar.unsent_changes, self.sidecar.starts
        metrics.sql_compiled, metrics.sql_duckdb, metrics.sql_scans, metrics.sql_unverified = self._statement_counts
        self._poller.poll(metrics, bool(self._tables))

    async def _metric_rows(self) -> list[IndexRow]:
        return [await metrics_row_or_down(table.catalog_name, self._metric_row(table)) for table in self._tables]

    async def _metric_row(self, table: Table) -> IndexRow:
        left, parts = self.sidecar.vshards_left_to_scan(table.number), VSHARDS // self._host.boot.workers
        found = await self.sidecar.require_link().call(GetTableStats(table.number, not left), TableStats)
        if found.wants_reload and table in self._tables:  # no query can run between the reload and the rescan
            self.sidecar.spawn(self.sidecar.require_link().call(Reload(table.number), None))
            self.sidecar.rescan(table.number)
        elif (
            table in self._tables
            and any(index.is_ordered for index in table.indexes)
            and self._idle.should_unload(table.number, found.bytes, left > 0, self._host.loop.time())
        ):
            self.sidecar.spawn(self.sidecar.require_link().call(Unload(table.number), None))
            self.sidecar.suspend(table.number)
        state = index_state(found.full, left)
        return IndexRow(table.catalog_name, state, found.rows, found.refused, found.bytes, left, parts)

    def _handle_request(self, body: bytes) -> Any:
        match decode(body, ToWorker):
            case LockCall() as call:
                return self._call_lock_table(call)
            case ListVisible(user, names, block):
                return self.visible(user, names, block)
            case Declare() | Redefine() | ClaimTables() | RestoreTables() | EndClaims() as asked:
                return self._change_catalog(asked)
            case GetDefinitions(names, block):
                return self._newest_tables(names, block)
            case ListNames() as asked:
                return self._list_names(asked)
            case GetApplyLevel():
                return self.sidecar.cluster_apply_level
            case ListChanges(block):
                return self._list_uncommitted_ddl(block)
            case MayWrite() as asked:
                return self.may_write(asked)
            case MayRun() as asked:
                return self.first_denial(asked)
            case PortActivity() as report:
                return self.note_activity(report)
            case Denied() as denied:
                return self.note_denial(denied)
            case Gather(tables, question, []) if tables:
                return self._take_snapshots(tables, question)
            case Gather(tables, question, shares):
                return self._gather_replies(tables, question, shares or self._shares())
            case Series(vshard, words):
                worker = worker_of_vshard(vshard, self._host.boot.groups, self._host.boot.workers)
                return self._call(worker, vshard, [b"nd.series", b"0", b"2", *words])
            case request:
                return self._handle_port_request(request)

    def _handle_port_request(self, request: ToWorker) -> Any:
        match request:
            case SignalSession():
                return self.directory.signal(request)
            case ListSessions():
                return self.directory.list_sessions(request)
            case GetRights(user, database):
                return self.rights(user, database)
            case ListDatabases():
                return self._list_databases()
            case GetNodeState():
                return NodeState(self._host.boot.started_wall_ms, self.is_mirror())
            case GetPortConfig():
                return self._port_config()
            case PortOpened():
                return self.gate.set_opening(False)
            case Authenticate() as client:
                return self._authenticate(client)

    def start_postgres_port(self) -> None:
        """Starts serving the PostgreSQL port. Only worker 0 starts its SQL process for that; the others have one from
        the first table on."""
        boot = self._host.boot
        self._accepts_clients.set()
        if boot.worker or not boot.ports.sql:
            return
        if why := missing_package_error(always=SQL):
            log.error("PostgreSQL's clients are not served", reason=why.removeprefix("ERR "))
        else:
            self.gate.set_opening(True)
            self.sidecar.spawn(self.sidecar.ensure_started())
            if boot.cluster is not None or may_locks_outlive_table(boot):
                self.locks.server.start()

    async def _port_config(self) -> PortConfig | None:
        boot = self._host.boot
        if not boot.ports.sql:
            return None
        await self._accepts_clients.wait()
        is_restart = boot.generation > 1 or self.sidecar.starts > 1
        return PortConfig(
            host=boot.ports.sql_host,
            port=boot.ports.sql,
            connections_max=boot.config.sql.connections_max,
            clients=boot.config.clients,
            node=boot.node_number,
            worker=boot.worker,
            inboxes=boot.inboxes["sql"],
            counts_fd=boot.sql_counts_fd,
            is_restart=is_restart,
            starts_with_others=bool(self.declared) and not is_restart,
            lock_inbox=boot.inboxes["locks"][0] if boot.worker else None,
        )

    async def _authenticate(self, client: Authenticate) -> AuthResult:
        try:
            self.gate.admit_login()
            result = await self.enter(client)
            return msgspec.structs.replace(result, database=await self._find_database(client) if result.user else "")
        except SqlError as error:
            return AuthResult("", [error.code, error.message, error.hint])

    @property
    def _main_names(self) -> list[str]:
        return [*MAIN_NAMES, *self._host.boot.config.sql.database_aliases]

    async def _list_databases(self) -> DatabaseListing:
        await self.refresh()
        return DatabaseListing(self._main_names, created_databases(visible_tables(0, self.declared, self.claims)))

    async def _find_database(self, client: Authenticate) -> str:
        """The database that a client has named, or nothing for the main one. Raises SqlError."""
        name = client.database
        if name in MAIN_NAMES:
            return ""
        if name in (await self._list_databases()).created:
            return name
        if name in (*self._main_names, client.user):
            return ""
        if self.sidecar.cluster_apply_level >= levels.SQL_OBJECTS:
            raise missing_database_error(name)
        _warn_of_unknown_database(name[:128])
        return ""

    def _call_lock_table(self, call: LockCall) -> Any:
        """Returns the reply, or an awaitable for it."""
        if self.is_mirror():
            return None
        return self.locks.call(call)

    async def _newest_tables(self, names: frozenset[str] | None, block: int | None) -> list[Table]:
        await self.catch_up()
        tables = self.declared if block is None else visible_tables(block, self.declared, self.claims)
        return [table for table in tables if names is None or table.catalog_name.lower() in names]

    async def _list_uncommitted_ddl(self, block: int) -> Changes:
        await self.catch_up()
        current = tables_by_name(self.declared)
        return {name: (one.committed, current.get(name)) for name, one in self.claims.items() if one.block == block}

    async def _change_catalog(self, asked: CatalogChange) -> list[str] | int:
        before = self._committed_names()
        try:
            await self.change(asked)
        except TableClaimedError as claimed:
            return claimed.block
        except SqlError as error:
            return [error.code, error.message, error.hint, *error.denied]
        if self._committed_names() != before:
            await self._refresh_other_nodes()
        return []

    async def _list_names(self, asked: ListNames) -> NameDirectory:
        await self.wait_for_catalog()
        found = name_directory(
            visible_tables(asked.block, self.declared, self.claims), asked.database, asked.is_complete
        )
        claims = (claim for name, claim in self.claims.items() if name.endswith(".") and claim.block != asked.block)
        return structs.replace(found, blocks=frozenset(claim.block for claim in claims))

    def _committed_names(self) -> dict[str, NameDirectory]:
        return name_directories(visible_tables(0, self.declared, self.claims))

    async def _refresh_other_nodes(self) -> None:
        """A fence protects a table's definition, but nothing protects the choice of a table by its name. So a change
        of names is acknowledged only when all nodes that answer have it."""
        boot = self._host.boot
        others = ((node, workers) for node, workers in workers_by_node(boot).items() if node != boot.node_number)
        requests = [RefreshCatalog(Share(node, worker, b"")) for node, workers in others for worker in range(workers)]
        with suppress(TimeoutError):
            async with asyncio.timeout(self._host.engine.timeouts.command_ms / 2000):
                await asyncio.gather(*(self._ask(one.share.worker, one) for one in requests), return_exceptions=True)

    async def _take_snapshots(self, tables: list[int], question: bytes) -> list[PeerReply]:
        shares = await self._peers.recent_shares()
        return await self._peers.moments.in_pause(partial(self._gather_replies, tables, question, shares), shares)

    async def _gather_replies(self, tables: list[int], question: bytes, shares: list[Share]) -> list[PeerReply]:
        asked = (self._ask(share.worker, AskTables(tables, question, share)) for share in shares)
        answers = await asyncio.gather(*asked)
        return [PeerReply(share.node, share.worker, answer) for share, answer in zip(shares, answers, strict=True)]
