"""What all statements of a session share: its settings, transaction and rights. Does I/O: it asks the worker."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from enum import Enum, auto
from typing import NamedTuple, Protocol

import pyarrow as pa
from msgspec import Struct, structs

from workers.engines.sql.ddl.batches import BatchRunner
from workers.engines.sql.ddl.block import DdlTransactionBlock
from workers.engines.sql.deadlines import Watchdog
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.client import LockClient
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.parse.scanner import WRITES
from workers.engines.sql.plan.expressions import EvaluationInputs
from workers.engines.sql.plan.plans import BoundPlan, PlanCache
from workers.engines.sql.plan.searches import Search
from workers.engines.sql.plan.statements import StatementPlan
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.read.selections import PlanReader
from workers.engines.sql.run.exchange import STREAM_LIFE_MS, Take
from workers.engines.sql.run.peers import LocalProcess
from workers.engines.sql.schema.claims import TableClaimedError
from workers.engines.sql.schema.namespaces import MAIN_DATABASE, PUBLIC, NameDirectory
from workers.engines.sql.schema.table import SERIES, Table
from workers.engines.sql.session.database_scope import DatabaseScope, WholeCatalog
from workers.engines.sql.session.listeners import Listener, NotificationFeed
from workers.engines.sql.txn.fences import SchemaFenceCache, TableRedefined
from workers.engines.sql.txn.marks import KeyClient
from workers.engines.sql.txn.transaction import ForeignKeyChange, StatementStep, Transaction
from workers.engines.sql.wire import (
    DUCKDB,
    DatabaseListing,
    Denied,
    ListNames,
    MayRun,
    MayWrite,
    SessionInfo,
    SignalOutcome,
    SignalSession,
    Visible,
    Way,
)
from workers.engines.sql.write.constraints import check_foreign_keys
from workers.engines.sql.write.sequence_calls import SequenceFunctions

CheckResult = Callable[[pa.Table], object]  # raises SqlError for rows that cannot be sent to the client


class CommitMode(Enum):
    """How the next statement's writes are committed."""

    AT_ONCE = auto()  # autocommit, with retries after a conflict
    DEFERRED = auto()  # writes wait for Session.commit
    READ_ONLY = auto()
    REFUSED = auto()  # the SQL command cannot hold writes until a COMMIT


class SnapshotUse(Enum):
    """When a transaction takes a snapshot for all its queries (read_only_snapshot.py)."""

    NEVER = auto()
    AT_FIRST_SCAN = auto()  # READ ONLY
    AT_FIRST_READ = auto()  # READ ONLY, DEFERRABLE


REFUSALS = {
    CommitMode.READ_ONLY: ("25006", "cannot write in a read-only transaction"),
    CommitMode.REFUSED: ("0A000", "the SQL command cannot write between BEGIN and COMMIT", "use the PostgreSQL port"),
}


class StatementResult(Struct):
    """A statement's result."""

    tag: str  # "SELECT 3", "CREATE TABLE", "SET" …
    table: pa.Table | None  # None for statements without rows
    written: int | None = None  # the number of rows of a write
    deferred: int = 0  # the number of steps that the statement has added to the transaction
    warning: str = ""
    notice: str = ""  # says what was accepted without an effect
    unverified: Sequence[str] = ()


class Explanation(NamedTuple):
    """A running EXPLAIN."""

    prefix: str  # makes duckdb explain the client's query; empty for a write
    needs_duckdb: bool  # for the options in the prefix
    rows: list[tuple[str, str]]


class SessionBackend(WholeCatalog, Protocol):
    """What a session needs from its SQL process."""

    home: LocalProcess
    locks: LockClient
    versions: dict[int, int]  # the versions of the tables whose rows it holds, by number
    fences: SchemaFenceCache
    notifications: NotificationFeed
    plans: PlanCache
    statement_counts: memoryview  # see statement_counts.py
    watchdog: Watchdog
    timeout_ms: int  # the time limit of a statement, unless the client sets one

    def pause_mode(self) -> int: ...
    async def list_names(self, asked: ListNames) -> NameDirectory: ...
    async def list_databases(self) -> DatabaseListing: ...
    async def list_sessions(self, user: bytes) -> list[SessionInfo]: ...
    async def signal_session(self, request: SignalSession) -> SignalOutcome: ...
    async def may_run(self, asked: MayRun) -> list[str]: ...
    async def note_denial(self, denied: Denied) -> None:
        """Raises Refused."""


class SessionState:
    """The state of one session. Methods raise SqlError."""

    def __init__(self, node: SessionBackend, user: bytes, database: str = "") -> None:
        """database: empty for the main one."""
        self.node, self.user, self.database = node, user, database
        self.catalog = DatabaseScope(node, database)
        self.pid = 0  # of a client of the PostgreSQL port
        self.listener = Listener(database)
        self.dialect = DUCKDB
        self.database_name = database or MAIN_DATABASE  # as the client has given it
        self.find_setting: Callable[[str], str | None] | None = None  # the SQL command has no settings
        self.search_path: tuple[str, ...] = (PUBLIC,)
        self.timeout_max_ms = node.timeout_ms
        self.timeout_ms = 0  # the client's statement timeout, or 0 for the node's
        self.mode = CommitMode.AT_ONCE
        self.is_read_write = False  # the transaction may write, even while a query runs in CommitMode.READ_ONLY
        self.snapshot_use = SnapshotUse.NEVER
        self.skips_foreign_keys = False  # session_replication_role = replica
        self.uses_indexes = True  # enable_indexscan
        self.way = Way.COMPILED  # the most costly one of the running statement
        self.unverified = dict[str, None]()  # its operations that may have another meaning in PostgreSQL
        self.explanation: Explanation | None = None
        self.now = datetime.now(UTC)  # when the transaction began
        self.take: Take | None = None  # receives a cursor's rows as they are computed
        self.check_result: CheckResult | None = None  # validates the rows of RETURNING before the write is committed
        self.locks = SessionLocks(node.locks, node.timeout_ms / 1000, database)
        self.transaction = Transaction(node.connections, self.locks, node.latest_definitions)
        self.block = DdlTransactionBlock(self.catalog, self.transaction, self.locks)
        self.transaction.check_references = self._check_foreign_keys
        self.sequences = SequenceFunctions(
            self.transaction, node.fences, self.visible_tables, self._require_sequence_access
        )
        self.cancelled = False
        self.refreshed_view = ""  # the materialized view that the running statement may write, in lower case

    @property
    def timeout_s(self) -> float:
        return min(self.timeout_ms or self.timeout_max_ms, STREAM_LIFE_MS) / 1000

    def use_postgres_dialect(self) -> None:
        """A view means the same on both ports. The session of the SQL command ends with its statement."""
        if not self.dialect.postgres:
            self.dialect = structs.replace(self.dialect, postgres=True)

    def check_cancelled(self) -> None:
        if self.cancelled:
            raise SqlError(*CANCELLED)

    def check_writable(self) -> None:
        if self.mode in REFUSALS:
            raise SqlError(*REFUSALS[self.mode])

    def batch_runner(self) -> BatchRunner:
        return BatchRunner(self.node.connections, self.node.fences, self.check_cancelled, locks=self.locks)

    def plan_reader(self, frame: EvaluationInputs) -> PlanReader:
        return PlanReader(self.transaction, self.node.fences, KeyClient(self.node.connections), frame)

    def bind_plan(self, statement: Statement, parameters: Sequence[str | None]) -> BoundPlan:
        bound = self.node.plans.bind(statement, parameters, self.dialect, self.now)
        bound.uses_indexes = self.uses_indexes
        return bound

    def note_plan(self, plan: StatementPlan, searches: Iterable[Search]) -> None:
        """Records a plan that has run, for the metrics and EXPLAIN."""
        if plan.reason:
            self.way = max(self.way, Way.SCAN if plan.has_scan else Way.DUCKDB)
        if self.explanation:
            self.explanation.rows.extend(plan.describe(searches))

    async def visible_tables(self, names: frozenset[str] | None = None) -> Visible:
        """Returns the readable tables with these names. Outside UTC, the times of samples become timestamptz."""
        found = await self.catalog.visible_tables(self.user, names, self.block.transaction_id)
        if found.blocks:
            await self.check_tables_unclaimed(found, not self.transaction.is_isolated)
        if self.dialect.zone == "UTC":
            return found
        return structs.replace(found, tables=[structs.replace(one, zoned=one.kind == SERIES) for one in found.tables])

    async def check_tables_unclaimed(self, visible: Visible, is_plain_read: bool = False) -> Visible:
        """Raises TableClaimedError for a block that the statement must wait for, or whose session has not finished
        it. An isolated transaction waits like a writer, because a backfill would invalidate its reads."""
        for block, must_wait in visible.blocks.items():
            if (
                must_wait
                or (block in visible.adding and not is_plain_read)
                or await self.block.has_ended(block, waits=False)
            ):
                raise TableClaimedError(block)
        return visible

    def check_definitions_held(self, tables: Iterable[Table]) -> None:
        """Raises TableRedefined if a DDL transaction may have stored uncommitted rows before a snapshot."""
        for table in tables:
            if table.is_owned and table.is_kept_in_memory and self.node.versions.get(table.number) != table.version:
                raise TableRedefined(table)

    async def has_new_table(self, names: frozenset[str], before: Visible) -> bool:
        """Whether the cluster has a table with one of these names that this node had not heard of."""
        known = {table.name for table in before.tables}
        return any(one.name.lower() in names and one.name not in known for one in (await self.visible_tables()).tables)

    async def require_table_access(self, name: str, verbs: list[str], needs_rows: bool = True) -> Table:
        """The table, if the user may run statements with these verbs on it. Raises SqlError."""
        asked = MayWrite(self.user, name, verbs, self.block.transaction_id)
        if (visible := await self.catalog.may_write(asked)).blocks:
            await self.check_tables_unclaimed(visible)
        if not visible.tables and not visible.hidden and await self.has_new_table(frozenset([name]), visible):
            visible = await self.check_tables_unclaimed(await self.catalog.may_write(asked))
        if visible.hidden:
            raise SqlError("42501", f"permission denied for table {name}", "", name, *verbs)
        if not visible.tables:
            raise SqlError("42P01", f'relation "{name}" does not exist')
        if not (table := visible.tables[0]).is_table and needs_rows:
            raise SqlError("42809", f'"{name}" is a {table.object_kind_name}, not a table')
        if table.query and verbs and needs_rows and name != self.refreshed_view:
            raise SqlError("42809", f'cannot change materialized view "{name}"')
        if table.kind == SERIES:
            raise SqlError("0A000", "SQL cannot write to a table of time series", "use TS.ADD")
        return table

    async def _require_sequence_access(self, name: str) -> Table:
        if not self.is_read_write:
            self.check_writable()
        return await self.require_table_access(name, ["INSERT"], needs_rows=False)

    async def lock_tables(self, names: Iterable[str], strength: Strength) -> None:
        await self.locks.acquire(
            dict.fromkeys(sorted(map(self.locks.table_lock, names)), strength), len(self.transaction.steps)
        )

    async def references_to_enforce(self, references: list[ForeignKeyChange]) -> list[ForeignKeyChange]:
        """Skipping a foreign key needs the rights to drop it, which are all rights on both its tables."""
        if not self.skips_foreign_keys:
            return references
        for name in sorted({name for one in references for name in (one.key.child, one.key.parent)}):
            try:
                await self.require_table_access(name.lower(), [*WRITES])
            except SqlError as error:
                if error.code == "42501":
                    error.hint = "session_replication_role = replica needs all rights on both tables of a foreign key"
                raise
        return []

    async def _check_foreign_keys(self, step: StatementStep, references: list[ForeignKeyChange]) -> None:
        await check_foreign_keys(CachingRowReader(self.transaction, self.node.fences, step), references)
