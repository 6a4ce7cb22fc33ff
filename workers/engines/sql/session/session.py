"""One client's SQL session: its statements, settings and visible tables. Both the SQL command and the PostgreSQL
protocol use it.

Invariant: a result is complete, reads one snapshot per process, and includes every write that was acknowledged before
the query began. Otherwise SqlError is raised. Does I/O: queries run in threads.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum, auto
from functools import partial
from typing import Protocol, TypeVar

import pyarrow as pa
from msgspec import msgpack, structs

from nodedb_node.membership import levels
from workers.engines.sql.database import TRANSIENT, NotInMemory
from workers.engines.sql.ddl import table_statements
from workers.engines.sql.ddl.batches import BatchRunner
from workers.engines.sql.ddl.block import DdlTransactionBlock, RestartStatement, SharedCatalog
from workers.engines.sql.ddl.index_check import RESULT
from workers.engines.sql.ddl.schema_changes import SchemaChanger
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.advisory import AdvisoryQuery
from workers.engines.sql.locks.client import LockClient
from workers.engines.sql.locks.session_locks import DEADLOCK, SessionLocks, table_lock_name
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import bare_values, ddl, dml, duckdb_writes, owned_ddl, postgres
from workers.engines.sql.parse.duckdb_text import strip_public_schema
from workers.engines.sql.parse.locking import LockMode, split_locking_clauses, without_locking_clauses
from workers.engines.sql.parse.scanner import WRITES, identifiers_in_text
from workers.engines.sql.plan.by_index import queried_table
from workers.engines.sql.plan.plans import BoundPlan, PlanCache
from workers.engines.sql.read.index_reads import EntriesChanged, IndexReader
from workers.engines.sql.read.lock_statement import lock_tables
from workers.engines.sql.read.locking_reads import RowLocker, Views
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.read.selections import PlannedQueryRunner
from workers.engines.sql.run.exchange import Take
from workers.engines.sql.run.execute import QUERIES_MAX, Query, TableRead
from workers.engines.sql.run.peers import LocalProcess, SnapshotSizes
from workers.engines.sql.run.sequence_functions import SequenceCallBridge
from workers.engines.sql.schema.claims import TableClaimedError
from workers.engines.sql.schema.table import SERIES, UNDO_LOGS, Table
from workers.engines.sql.session.known_settings import WITHOUT_EFFECT
from workers.engines.sql.txn.fences import SchemaFenceCache, TableRedefined
from workers.engines.sql.txn.marks import UNKNOWN, KeyClient
from workers.engines.sql.txn.transaction import (
    TOO_LARGE,
    ForeignKeyChange,
    Isolation,
    ReadsInvalidated,
    StaleRead,
    StatementStep,
    Transaction,
)
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.values.result_types import DEFINITION
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.wire import DUCKDB, Changes, Declare, Denied, Dialect, MayWrite, Visible
from workers.engines.sql.write.constraints import check_foreign_keys, validate_set_constraints
from workers.engines.sql.write.owned_writes import OwnedTableWriter
from workers.engines.sql.write.sequence_calls import SequenceFunctions
from workers.engines.sql.write.writes import PrefixTableWriter, QueryScope, Select
from workers.sidecar.link import Refused
from workers.sidecar.manager import MOVED_S, PATIENCE

__all__ = ["CheckResult", "CommitMode", "ListedTable", "Session", "SessionBackend", "SqlError", "StatementResult"]

TRANSACTIONS = {  # command tags; the caller tracks the transaction and sets the CommitMode
    "BEGIN": "BEGIN", "START": "START TRANSACTION", "COMMIT": "COMMIT", "END": "COMMIT", "ROLLBACK": "ROLLBACK",
    "ABORT": "ROLLBACK", "SAVEPOINT": "SAVEPOINT", "RELEASE": "RELEASE", "DISCARD": "DISCARD ALL",
}  # fmt: skip
READS = ("SELECT", "WITH", "VALUES", "TABLE", "FROM", "(", "DESCRIBE", "EXPLAIN", "SUMMARIZE")
DEFINING = ("CREATE", "DROP", "ALTER", "REINDEX", "COMMENT", "DO")
CONFLICT_S, CONFLICT_S_MAX = 0.02, 0.4  # the longest pause after the first conflict, and after later ones
NO_STATEMENT = postgres.Statement("")  # for writes that have no plan to keep
TIMED_OUT = "57014", "canceling statement due to statement timeout", "[clients] deadline_ms is the upper limit"
OWN_SESSION = "each SQL command has its own session: use the PostgreSQL port"
NOT_UNDONE = "until the upgrade is finished, ROLLBACK cannot undo a change of definitions"
OWNED_KEY = re.compile("sql:(?:table|index):([^:]+):")  # as in csrc/clients/owned_keys.h
MODIFIERS = ("OR", "REPLACE", "TEMP", "TEMPORARY", "RECURSIVE", "MATERIALIZED", "CONSTRAINT", "EVENT")
MISSING = dict.fromkeys(("TRIGGER", "RULE", "PROCEDURE", "FUNCTION"), "put the logic into the application")
MISSING |= {"VIEW": "use WITH in the query", "SCHEMA": "all tables are in the schema public"}
MISSING |= {"DATABASE": "all names lead to the same tables", "EXTENSION": "gen_random_uuid() needs none"}
T = TypeVar("T")
CheckResult = Callable[[pa.Table], object]  # raises SqlError for rows that cannot be sent to the client


class CommitMode(Enum):
    """How the next statement's writes are committed."""

    AT_ONCE = auto()  # autocommit, with retries after a conflict
    DEFERRED = auto()  # writes wait for Session.commit
    READ_ONLY = auto()
    REFUSED = auto()  # the SQL command cannot hold writes until a COMMIT


REFUSALS = {
    CommitMode.READ_ONLY: ("25006", "cannot write in a read-only transaction"),
    CommitMode.REFUSED: ("0A000", "the SQL command cannot write between BEGIN and COMMIT", "use the PostgreSQL port"),
}


@dataclass(frozen=True, slots=True)
class StatementResult:
    """A statement's result."""

    tag: str  # "SELECT 3", "CREATE TABLE", "SET" …
    table: pa.Table | None  # None for statements without rows
    written: int | None = None  # the number of rows of a write
    deferred: int = 0  # the number of steps that the statement has added to the transaction
    warning: str = ""


@dataclass(frozen=True, slots=True)
class ListedTable:
    """A table, as this user may see it."""

    name: str
    columns: list[tuple[str, str]]  # name and duckdb's type, the key first
    schema: pa.Schema


class SessionBackend(SharedCatalog, Protocol):
    """What a session needs from its SQL process."""

    home: LocalProcess
    locks: LockClient
    versions: dict[int, int]  # the versions of the tables whose rows it holds, by number
    fences: SchemaFenceCache
    plans: PlanCache
    timeout_ms: int  # the time limit of a statement; a client can only lower it

    async def visible_tables(self, user: bytes, names: frozenset[str] | None, block: int) -> Visible: ...
    async def may_write(self, asked: MayWrite) -> Visible: ...
    async def note_denial(self, denied: Denied) -> None:
        """Raises Refused."""


class Session:
    """One client's SQL session, which runs one statement at a time."""

    def __init__(self, node: SessionBackend, user: bytes) -> None:
        self._node, self._user = node, user
        self.dialect = DUCKDB
        self.timeout_max_ms = node.timeout_ms
        self.timeout_ms = 0  # the client's statement timeout, or 0 for the node's
        self.mode = CommitMode.AT_ONCE
        self.is_read_write = False  # the transaction may write, even while a query runs in CommitMode.READ_ONLY
        self.now = datetime.now(UTC)  # when the transaction began
        self.take: Take | None = None  # receives a cursor's rows as they are computed
        self.check_result: CheckResult | None = None  # validates the rows of RETURNING before the write is committed
        self.locks = SessionLocks(node.locks, node.timeout_ms / 1000)
        self._transaction = Transaction(node.connections, self.locks)
        self._block = DdlTransactionBlock(node, self._transaction, self.locks)
        self._views = Views()  # the views of the running statement's locking clauses
        self._transaction.check_references = self._check_foreign_keys
        self._sequences = SequenceFunctions(
            self._transaction, node.fences, self._visible_tables, self._require_sequence_access
        )
        self._query: Query | None = None
        self._selection_limit: asyncio.Timeout | None = None
        self._cancelled = False

    async def run_statement(self, text: str, parameters: Sequence[str | None] = ()) -> StatementResult:
        """Runs one statement, with values for $1, $2 and so on. Raises SqlError."""
        steps = len(self._transaction.steps)
        answer = await self._run_as_statement(partial(self._dispatch_statement, text, parameters))
        return replace(answer, deferred=added) if (added := len(self._transaction.steps) - steps) else answer

    async def _run_as_statement(self, work: Callable[[], Awaitable[T]]) -> T:
        self._cancelled = False
        self.locks.begin_statement(self.timeout_ms)
        try:
            return await self._retry_after_concurrent_ddl(work)
        except SqlError as error:
            if not error.code.startswith(("40", "57")):  # these already ask for a retry, or report a cancellation
                await self._block.raise_if_aborted()
            raise
        finally:
            if self.mode in (CommitMode.AT_ONCE, CommitMode.REFUSED):
                self.locks.release()

    async def _retry_after_concurrent_ddl(self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs the work, and retries it after waiting for any transaction that is changing one of its tables."""
        while True:
            try:
                return await work()
            except TableClaimedError as claimed:
                if not await self._block.has_ended(claimed.block, waits=True):
                    raise
                await self._delete_obsolete_keys(await self._block.finish(claimed.block))

    async def _dispatch_statement(
        self, text: str, parameters: Sequence[str | None], is_locked: bool = False
    ) -> StatementResult:
        begun = asyncio.get_running_loop().time()
        statement = postgres.parse(text)
        if not is_locked and (found := await self._select_by_plan(statement, parameters)) is not None:
            return StatementResult(f"SELECT {found.num_rows}", found)
        text, word = statement.text, statement.verb
        _refuse_missing_features(statement)
        if word in ("VACUUM", "ANALYZE"):  # tables have neither dead rows nor statistics
            return StatementResult(word, None)
        if word in (*DEFINING, "TRUNCATE", "CHECK"):
            return await self._run_table_statement(word, text)
        if word in TRANSACTIONS:
            if word in ("BEGIN", "START") and not identifiers_in_text(text).isdisjoint(("repeatable", "serializable")):
                raise SqlError("0A000", "the SQL command has only the isolation level READ COMMITTED", OWN_SESSION)
            return StatementResult(TRANSACTIONS[word], None)
        if word in ("SET", "RESET"):
            return await self._run_set_statement(text)
        if word in (*WRITES, *READS) and not is_locked and split_locking_clauses(text)[1]:
            return await self._with_row_locks(text, parameters)
        if word in WRITES:
            step = await self._run_write_statement(text, parameters)
            count = len(step.rows) if step.count is None else step.count
            return StatementResult(
                f"{word}{' 0' * (word == 'INSERT')} {count}", step.result, count, warning=step.warning
            )
        if word == "LOCK" and self.dialect.postgres and await self._has_transactional_ddl():
            await lock_tables(statement, self._transaction, self.locks, self.require_table_access)
            return StatementResult("LOCK TABLE", None)
        if word == "COPY":
            raise SqlError("0A000", "COPY works only on the PostgreSQL port", "or use nodedb-node import and export")
        if word == "SHOW":
            found = await self._run_show_statement(statement)
            return StatementResult(f"SELECT {found.num_rows}", found)
        if word in READS:
            found = await self._run_read_statement(text, parameters, begun)
            return StatementResult(f"SELECT {found.num_rows}", found)
        if word:
            raise SqlError("0A000", f"{word[:64]} is not supported")
        return StatementResult("", None)

    async def describe(self, text: str) -> pa.Schema | None:
        """Returns a statement's result columns, or None, without running it. Parameters count as NULL."""
        statement = postgres.parse(text := dml.returning_query(text) or text)
        if statement.verb == "CHECK":
            return RESULT
        if statement.verb == "SHOW":
            return (await self._run_show_statement(statement)).schema
        if statement.verb not in READS:
            return None
        self.locks.begin_statement(self.timeout_ms)
        await self._block.raise_if_aborted()
        visible = await self._retry_after_concurrent_ddl(partial(self._visible_tables, identifiers_in_text(text)))
        return await self._describe_query(visible, without_locking_clauses(text), [None] * 0xFFFF)

    async def _describe_query(self, visible: Visible, text: str, parameters: Sequence[str | None]) -> pa.Schema:
        query = Query(self._node.home, visible, strip_public_schema(text), 0, parameters, self.dialect)
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self._run_query(query, query.describe)
        except TimeoutError:
            raise SqlError(*TIMED_OUT) from None
        except SqlError as error:
            if error.code != "42P01" or not (
                local := await self._sequences.sequences_as_tables(identifiers_in_text(text))
            ):
                raise
            query.local = local
            return await self._run_query(query, query.describe)

    def cancel(self) -> None:
        """Cancels the running statement with SQLSTATE 57014."""
        self._cancelled = True
        self.locks.cancel()
        if self._query is not None:
            self._query.stop()
        elif self._selection_limit is not None and not self._selection_limit.expired():
            self._selection_limit.reschedule(0)

    async def note_failure(self, error: SqlError, client: str) -> None:
        """Puts a refusal for lack of rights into ACL LOG."""
        if error.code == "42501":
            with suppress(Refused):
                await self._node.note_denial(Denied(self._user, client, error.denied))

    async def tables(self) -> list[ListedTable]:
        """Returns the tables that the user may read."""
        self.locks.begin_statement(self.timeout_ms)
        visible = await self._retry_after_concurrent_ddl(self._visible_tables)
        return [
            ListedTable(
                one.name,
                one.column_names_and_types,
                arrow_schema_for_table(one).with_metadata({DEFINITION: msgpack.encode(one)}),
            )
            for one in sorted(visible.tables, key=lambda table: table.name)
        ]

    async def _visible_tables(self, names: frozenset[str] | None = None) -> Visible:
        """Returns the readable tables with these names. Outside UTC, the times of samples become timestamptz."""
        found = await self._check_tables_unclaimed(
            await self._node.visible_tables(self._user, names, self._block.transaction_id)
        )
        if self.dialect.zone == "UTC":
            return found
        return structs.replace(found, tables=[structs.replace(one, zoned=one.kind == SERIES) for one in found.tables])

    async def _check_tables_unclaimed(self, visible: Visible) -> Visible:
        """Raises TableClaimedError for a block that the statement must wait for, or whose session has not finished
        it."""
        for block, must_wait in visible.blocks.items():
            if must_wait or await self._block.has_ended(block, waits=False):
                raise TableClaimedError(block)
        return visible

    async def _has_new_table(self, names: frozenset[str], before: Visible) -> bool:
        """Whether the cluster has a table with one of these names that this node had not heard of."""
        known = {table.name for table in before.tables}
        return any(one.name.lower() in names and one.name not in known for one in (await self._visible_tables()).tables)

    async def _run_show_statement(self, statement: postgres.Statement) -> pa.Table:
        name = statement.fields["name"]
        if name == "tables":
            return pa.table(
                {
                    "name": pa.array(
                        sorted(one.name for one in (await self._visible_tables()).tables if one.is_table), pa.string()
                    )
                }
            )
        raise SqlError("42704", f'unrecognized configuration parameter "{name}"')

    async def _run_set_statement(self, text: str) -> StatementResult:
        if (statement := postgres.parse(text)).kind != "ConstraintsSetStmt":
            return _set(statement)
        names, defers = owned_ddl.parse_set_constraints(text)
        names = [name.lower() for name in names]
        if names:
            validate_set_constraints((await self._visible_tables()).tables, names, defers)
        if self.mode is CommitMode.DEFERRED:
            await self._transaction.set_constraint_timing(names, defers)
        return StatementResult("SET CONSTRAINTS", None)

    # ---- statements on whole tables (table_statements.py) ----

    async def _run_table_statement(self, word: str, text: str) -> StatementResult:
        if self.mode is CommitMode.READ_ONLY and word != "CHECK":
            raise SqlError(*REFUSALS[self.mode])
        if (statement := owned_ddl.parse(text)) is None:
            return await self._change_definitions(partial(self._declare_table, text))
        batches = BatchRunner(self._node.connections, self._node.fences, self._check_cancelled)
        if isinstance(statement, owned_ddl.NamedObjectsStatement) and word == "TRUNCATE":
            return await self._truncate(statement, batches)
        if isinstance(statement, owned_ddl.NamedObjectsStatement) and word in ("CHECK", "REINDEX"):
            problems = await table_statements.check_or_reindex(self, batches, statement)
            return StatementResult(statement.tag if problems is None else f"SELECT {problems.num_rows}", problems)
        if (
            isinstance(statement, owned_ddl.Alter)
            and (await self._visible_tables(frozenset([statement.table.lower()]))).hidden
        ):
            raise SqlError("42501", f"permission denied for table {statement.table}", "", statement.table)
        if self.mode is CommitMode.REFUSED and (
            statement.tag == "DROP TABLE" or (isinstance(statement, owned_ddl.Alter) and statement.destroys_values)
        ):
            raise SqlError(*REFUSALS[self.mode])
        return await self._change_definitions(lambda changer: table_statements.run_ddl(self, changer, statement))

    async def _has_transactional_ddl(self) -> bool:
        return bool(self._block.transaction_id) or (await self._visible_tables(frozenset())).level >= levels.SQL_LOCKS

    async def _change_definitions(self, change: Callable[[SchemaChanger], Awaitable[str]]) -> StatementResult:
        """Runs DDL through `change`, which returns the command tag. In autocommit, a block is opened only on demand."""
        block = self._block
        if self.mode is not CommitMode.DEFERRED:
            try:
                tag = await self._retry_until_tables_claimed(change)
                await self.commit()
            finally:
                await self.roll_back()
            return StatementResult(tag, None)
        if await self._has_transactional_ddl():
            await block.checkpoint()
        tag = await self._retry_until_tables_claimed(change)
        self._transaction.add_step(StatementStep())
        return StatementResult(tag, None, warning="" if block.transaction_id else NOT_UNDONE)

    async def _retry_until_tables_claimed(self, change: Callable[[SchemaChanger], Awaitable[str]]) -> str:
        async def attempt() -> str:
            await self._block.restart_statement()
            return await change(self._schema_changer(self._block, self._check_cancelled))

        while True:
            with suppress(RestartStatement):
                return await self._retry_after_concurrent_ddl(attempt)

    def _schema_changer(self, block: DdlTransactionBlock, check_cancelled: Callable[[], None]) -> SchemaChanger:
        batches = BatchRunner(self._node.connections, self._node.fences, check_cancelled, block.log)
        return SchemaChanger(
            block, self._user, batches, self._select_without_parameters, self.dialect, self._prepare_for_ddl
        )

    async def _delete_obsolete_keys(self, changes: Changes | None) -> None:
        """Deletes obsolete keys. After a failure they stay unread, until the table's name is dropped or reused."""
        with suppress(SqlError):
            await self._schema_changer(
                DdlTransactionBlock(self._node, self._transaction, self.locks), lambda: None
            ).clean_up(changes or {})

    async def _declare_table(self, text: str, changer: SchemaChanger) -> str:
        if self._block.transaction_id and isinstance(wanted := ddl.parse(text), ddl.Create):
            await changer.purge_dropped_table(wanted.table.name)
        await self.run_declaration(text)
        return "CREATE TABLE"

    async def run_declaration(self, text: str) -> None:
        await self._node.change_catalog(Declare(self._user, text, self._block.transaction_id))

    async def _select_without_parameters(self, text: str, scope: QueryScope) -> pa.Table:
        return await self._query_rows(text, (), scope)

    async def _prepare_for_ddl(self, tables: list[str], needs_block: bool) -> None:
        """Prepares a change of these tables. Beside older nodes the deferred writes are committed if they depend on the
        old definitions, or may hold the only other copy of values that the change destroys. Raises RestartStatement."""
        if (
            needs_block
            and not self._block.transaction_id
            and self.mode is not CommitMode.DEFERRED
            and await self._has_transactional_ddl()
        ):
            await self._block.checkpoint()
        if self._block.transaction_id:
            await self._block.claim_tables(tables)
            return
        await self._lock_tables(tables, Strength.SHARE)
        if not self._transaction.fenced.isdisjoint(tables) or (needs_block and self._transaction.has_written):
            await self._transaction.commit_early()

    async def _lock_tables(self, names: Iterable[str], strength: Strength) -> None:
        await self.locks.acquire(
            dict.fromkeys(sorted(map(table_lock_name, names)), strength), len(self._transaction.steps)
        )

    async def _truncate(self, statement: owned_ddl.NamedObjectsStatement, batches: BatchRunner) -> StatementResult:
        if self.mode in REFUSALS:
            raise SqlError(*REFUSALS[self.mode])

        async def compute_write_steps() -> list[StatementStep]:
            found, tables = list[StatementStep](), await table_statements.tables_to_truncate(self, statement)
            await self._lock_tables((table.name for table in tables), Strength.UPDATE)
            for table in tables:
                found.append(step := StatementStep(table))
                writer = self.owned_writer(table, self._transaction)
                await writer.truncate(table_statements.sequences_to_restart(table, statement), step)
            return found

        try:
            await self._apply_write_steps(compute_write_steps)
            return StatementResult(statement.tag, None)
        except SqlError as error:
            if error.code != TOO_LARGE[0]:
                raise
            if self.mode is CommitMode.DEFERRED:
                raise SqlError(*TOO_LARGE[:2], "TRUNCATE has no limit outside a transaction block") from None
        await table_statements.truncate_in_batches(self, batches, statement)
        return StatementResult(statement.tag, None)

    # ---- writes ----

    async def _run_write_statement(self, text: str, parameters: Sequence[str | None]) -> StatementStep:
        is_quick = postgres.parse(text).tree  # without a tree, duckdb's slower parser is needed
        statement, locks, source = dml.parse(text) if is_quick else await asyncio.to_thread(dml.parse, text)
        if not self.dialect.postgres:
            bare_values.refuse_literal_or_operands(source)
        elif not source.tree:
            duckdb_writes.refuse_lax_syntax(source)
        if isinstance(statement, dml.Update):
            verbs = ["UPDATE" if statement.assignments else "DELETE"]
        else:
            verbs = ["INSERT", *["UPDATE"] * bool(statement.on_conflict and statement.on_conflict.assignments)]

        async def compute_write_steps(table: Table) -> list[StatementStep]:
            writer, step = self._writer_for_table(table, source, parameters), StatementStep(table, locks)
            if isinstance(writer, OwnedTableWriter) and self.dialect.postgres:
                writer.warn = step.warn
            await (
                writer.update(statement, step) if isinstance(statement, dml.Update) else writer.insert(statement, step)
            )
            if self.check_result is not None and step.result is not None:
                self.check_result(step.result)
            return [step, *step.followers]

        return (
            await self._apply_write_steps(
                partial(self._write_if_permitted, statement.table, verbs, compute_write_steps)
            )
        )[0]

    async def insert_copy_batch(self, table: str, columns: list[str], rows: list[Texts]) -> None:
        """Inserts a batch of COPY. Raises SqlError."""
        values = [list(one) for one in zip(*rows, strict=True)]

        async def compute_write_steps(found: Table) -> list[StatementStep]:
            await self._writer_for_table(found, NO_STATEMENT, ()).insert_values(
                columns, values, None, step := StatementStep(found)
            )
            return [step]

        await self._run_as_statement(
            partial(self._apply_write_steps, partial(self._write_if_permitted, table, ["INSERT"], compute_write_steps))
        )

    async def _write_if_permitted(self, name: str, verbs: list[str], compute: Callable[[Table], Awaitable[T]]) -> T:
        if self.mode in REFUSALS:
            raise SqlError(*REFUSALS[self.mode])
        return await compute(await self.require_table_access(name, verbs))

    def _writer_for_table(
        self, table: Table, source: postgres.Statement, parameters: Sequence[str | None]
    ) -> PrefixTableWriter | OwnedTableWriter:
        bound = self._node.plans.bind(source, parameters, self.dialect, self.now)
        if table.is_owned:
            writer = self.owned_writer(table, self._transaction, bound)
            writer.children = self._child_table_writer
            return writer
        return PrefixTableWriter(self._transaction, table, self._select_with_timeout(parameters), bound)

    def owned_writer(self, table: Table, transaction: Transaction, bound: BoundPlan | None = None) -> OwnedTableWriter:
        bound = bound or self._node.plans.bind(NO_STATEMENT, (), self.dialect, self.now)
        select = self._select_with_timeout(bound.frame.parameters)
        return OwnedTableWriter(transaction, self._node.fences, table, select, bound, self._scan_keys)

    def _scan_keys(self, prefix: str) -> AsyncIterator[list[bytes]]:
        return BatchRunner(self._node.connections, self._node.fences, self._check_cancelled).scan_keys(prefix)

    async def _child_table_writer(self, name: str, verb: str) -> OwnedTableWriter:
        self._check_cancelled()
        return self.owned_writer(await self.require_table_access(name, [verb]), self._transaction)

    async def _require_sequence_access(self, name: str) -> Table:
        if self.mode in REFUSALS and not self.is_read_write:
            raise SqlError(*REFUSALS[self.mode])
        return await self.require_table_access(name, ["INSERT"], needs_rows=False)

    async def require_table_access(self, name: str, verbs: list[str], needs_rows: bool = True) -> Table:
        """The table, if the user may run statements with these verbs on it. Raises SqlError."""
        asked = MayWrite(self._user, name, verbs, self._block.transaction_id)
        visible = await self._check_tables_unclaimed(await self._node.may_write(asked))
        if not visible.tables and not visible.hidden and await self._has_new_table(frozenset([name]), visible):
            visible = await self._check_tables_unclaimed(await self._node.may_write(asked))
        if visible.hidden:
            raise SqlError("42501", f"permission denied for table {name}", "", name, *verbs)
        if not visible.tables:
            raise SqlError("42P01", f'relation "{name}" does not exist')
        if not (table := visible.tables[0]).is_table and needs_rows:
            raise SqlError("42809", f'"{name}" is a {table.object_kind_name}, not a table')
        if table.kind == SERIES:
            raise SqlError("0A000", "SQL cannot write to a table of time series", "use TS.ADD")
        return table

    def _select_with_timeout(self, parameters: Sequence[str | None]) -> Select:
        until = asyncio.get_running_loop().time() + self._timeout_s

        async def select(text: str, scope: QueryScope) -> pa.Table:
            nonlocal until
            if scope.is_batch and not self.timeout_ms:
                until = asyncio.get_running_loop().time() + self._timeout_s
            if asyncio.get_running_loop().time() > until:
                raise SqlError(*TIMED_OUT)
            return await self._query_rows(text, () if scope.is_definition else parameters, scope)

        return select

    def _check_cancelled(self) -> None:
        if self._cancelled:
            raise SqlError(*CANCELLED)

    async def _check_foreign_keys(self, step: StatementStep, references: list[ForeignKeyChange]) -> None:
        await check_foreign_keys(CachingRowReader(self._transaction, self._node.fences, step), references)

    async def _apply_write_steps(self, compute: Callable[[], Awaitable[list[StatementStep]]]) -> list[StatementStep]:
        """Adds a statement's steps to the transaction, or commits them. They are computed again after a conflict."""
        transaction, at_once = self._transaction, self.mode is CommitMode.AT_ONCE

        async def attempt() -> list[StatementStep]:
            transaction.is_one_statement = at_once
            try:
                steps = await compute()
            except StaleRead as stale:
                await transaction.lock([StatementStep(stale.table, rows={key: [] for key in stale.keys})])
                raise
            finally:
                transaction.is_one_statement = False
            await self._refuse_owned_table_keys(steps[0].table, steps[0].rows)
            self._check_cancelled()
            if await transaction.lock(steps) and not at_once:
                await transaction.verify_reads_after_locking(steps)
            for step in steps:
                transaction.add_step(step)
            return steps

        return await self._retry_conflicts(attempt, at_once)

    async def _retry_conflicts(self, attempt: Callable[[], Awaitable[T]], commits: bool) -> T:
        """Retries after conflicts. An attempt keeps the locks of the earlier ones. Waits for locks do not count towards
        the time limit."""
        loop, locks = asyncio.get_running_loop(), self.locks
        until, pause_s = loop.time() + self._timeout_s * PATIENCE - locks.waited_s, CONFLICT_S
        while True:
            waited_s = locks.waited_s
            try:
                found = await attempt()
                if commits:
                    await self._transaction.commit()
                return found
            except SqlError as error:
                is_passing = (
                    error.code in (*TRANSIENT, DEADLOCK[0])
                    if commits
                    else isinstance(error, StaleRead | TableRedefined)
                )
                if not is_passing or loop.time() - locks.waited_s > until:
                    raise
                if error.code == DEADLOCK[0]:
                    locks.release()
            finally:
                if commits:
                    self._transaction.roll_back()
            if locks.waited_s == waited_s:  # back off unless the attempt gained a lock
                await asyncio.sleep(random.uniform(0, pause_s))
                pause_s = min(2 * pause_s, CONFLICT_S_MAX)

    async def _refuse_owned_table_keys(self, table: Table | None, keys: Iterable[str]) -> None:
        """Refuses writes to an owned table's keys through a table over a prefix, which the worker would allow."""
        if table is None or table.is_owned:
            return
        if names := {found[1] for key in keys if (found := OWNED_KEY.match(key))}:
            visible = await self._node.visible_tables(self._user, frozenset(map(str.lower, names)), 0)
            if visible.blocks:
                raise (
                    TableClaimedError(min(visible.blocks))
                    if self._block.transaction_id not in visible.blocks
                    else _owned_key_error(names)
                )
            if owners := names & {*(one.name for one in visible.tables if one.is_owned), *visible.hidden, UNDO_LOGS}:
                raise _owned_key_error(owners)

    # ---- explicit locks ----

    async def _with_row_locks(self, text: str, parameters: Sequence[str | None]) -> StatementResult:
        """Runs a statement that has locking clauses."""
        if (mode := self.mode) in REFUSALS:
            raise SqlError(*REFUSALS[mode])
        take = self.take

        async def select(query: str, views: Views) -> pa.Table:
            self._views, self.take = views, None
            return await self._query_rows(
                query, parameters, QueryScope(StatementStep() if self._transaction.is_isolated else None)
            )

        async def attempt() -> StatementResult:
            names = identifiers_in_text(text)
            tables = frozenset(
                one.name.lower() for one in (await self._visible_tables(names)).tables if one.is_kept_in_memory
            )
            locker = RowLocker(self._transaction, self.locks, select, self.require_table_access)
            plain, self._views = await locker.lock(text, tables)
            self.take = take
            return await self._dispatch_statement(plain, parameters, is_locked=True)

        self.mode = CommitMode.DEFERRED
        try:
            return await (
                self._retry_conflicts(attempt, True) if mode is CommitMode.AT_ONCE and not take else attempt()
            )
        finally:
            self.mode, self.take, self._views = mode, take, {}

    async def call_advisory_lock_function(
        self, query: AdvisoryQuery, evaluate: Callable[[str], Awaitable[pa.Table]]
    ) -> StatementResult:
        """Runs a query with advisory lock functions. Its locks get their own step, even in a read-only transaction.
        Raises SqlError."""
        step = len(self._transaction.steps)
        self.locks.begin_statement(self.timeout_ms)
        try:
            found = await evaluate(await query.run(self.locks, step, evaluate))
        except SqlError:
            self.locks.release(step)
            raise
        self._transaction.add_step(StatementStep())
        return StatementResult(f"SELECT {found.num_rows}", found, deferred=1)

    # ---- transactions of several statements ----

    def set_isolation(self, isolation: Isolation) -> None:
        """Sets the isolation level, which must stay the same until the transaction ends."""
        self._transaction.isolation = isolation

    async def commit(self) -> None:
        """Commits the deferred writes together with the changes of definitions. Raises SqlError."""
        transaction, log, lost = self._transaction, self._block.log, self._transaction.late_rollback_error()
        self.locks.begin_statement(0)
        try:
            if log.block:
                transaction.add_step(
                    StatementStep(
                        locked=await log.watch_for_rollback(transaction.keys), commands=log.build_commit_commands
                    )
                )
            await transaction.commit()
        except SqlError as error:
            if lost is None or error.code == UNKNOWN[0]:
                raise
            # The client must not retry.
            raise SqlError(lost.code, f"{error.message}; {lost.message}", lost.hint) from None
        finally:
            await self.roll_back()

    async def commit_early(self) -> bool:
        """Stores the deferred writes, and lets the transaction go on. Returns whether a rollback can still undo them.
        Raises SqlError."""
        transaction = self._transaction
        await self._lock_tables({step.table.name for step in transaction.steps if step.table}, Strength.UPDATE)
        if self._block.transaction_id:
            await self._retry_after_concurrent_ddl(self._block.spill_deferred_rows)
            if not transaction.has_written:
                return True
        await transaction.commit_early()
        return False

    async def roll_back_to_step(self, steps: int) -> None:
        """Undoes all but the first steps. Raises SqlError if some are committed already."""
        if lost := self._transaction.late_rollback_error(steps):
            raise lost
        self.locks.begin_statement(0)
        await self._block.roll_back_to_step(steps)
        self._transaction.roll_back_to_step(steps)
        await self.locks.release_everywhere(steps)

    async def abort(self) -> None:
        """ROLLBACK. Raises SqlError after it if some writes are committed already."""
        lost = self._transaction.late_rollback_error()
        await self.roll_back()
        if lost:
            raise lost

    async def roll_back(self) -> None:
        """Ends the transaction, and undoes what it has not committed. If its block cannot be finished now, the next
        session that needs one of the tables does that."""
        self._transaction.roll_back()
        self.locks.begin_statement(0)
        changes = None
        try:
            if block := self._block.close():
                with suppress(SqlError):
                    changes = await self._block.finish(block)
        finally:
            await self.locks.release_everywhere()
        if changes:
            await self._delete_obsolete_keys(changes)

    async def close(self) -> None:
        try:
            await self.roll_back()
        finally:
            await self.locks.release_all_advisory()

    # ---- queries ----

    @property
    def _timeout_s(self) -> float:
        return min(self.timeout_ms or self.timeout_max_ms, self.timeout_max_ms) / 1000

    async def _select_by_plan(self, statement: postgres.Statement, parameters: Sequence[str | None]) -> pa.Table | None:
        """The rows of a query by index. None for other statements, and after errors, which `_query_rows` handles."""
        node, names = self._node, queried_table(statement)
        if names is None or not (bound := node.plans.bind(statement, parameters, self.dialect, self.now)).plan.is_kept:
            return None
        selector = PlannedQueryRunner(
            self._transaction, node.fences, KeyClient(node.connections), self._visible_tables, self._describe_query
        )
        try:
            async with asyncio.timeout(self._timeout_s) as self._selection_limit:
                return await selector.run(statement, *names, bound)
        except TimeoutError:
            raise SqlError(*CANCELLED if self._cancelled else TIMED_OUT) from None
        except (UnsupportedByPlan, SqlError):
            return None
        finally:
            self._selection_limit = None

    async def _run_read_statement(self, text: str, parameters: Sequence[str | None], begun: float) -> pa.Table:
        """The rows of a client's query. With FOR UPDATE it is a step of the transaction, like a write."""
        plain, locks = split_locking_clauses(text)
        if locks and self.mode in REFUSALS:
            raise SqlError(*REFUSALS[self.mode])
        step = StatementStep(locks=locks if self.mode is CommitMode.DEFERRED else LockMode.NONE)
        scope = QueryScope(step if step.locks or self._transaction.is_isolated else None)
        found = await self._query_rows(plain, parameters, scope, begun)
        if self.mode is CommitMode.DEFERRED:
            self._transaction.add_step(step)
        return found

    async def _query_rows(
        self, text: str, parameters: Sequence[str | None], scope: QueryScope, begun: float | None = None
    ) -> pa.Table:
        """Runs a query in duckdb, and retries after transient errors such as a change of leader."""
        text, loop = strip_public_schema(text), asyncio.get_running_loop()
        begun, uses_indexes, reads_store = loop.time() if begun is None else begun, True, False
        dialect = Dialect(True, self.dialect.zone) if scope.is_definition else self.dialect
        names = (identifiers_in_text(text) - {scope.without.lower()}) | (
            {scope.target.name.lower()} if scope.target else set()
        )
        views = {name: view for name, view in self._views.items() if name in names}
        names |= {view.table for view in views.values()}
        while True:
            left = begun + self._timeout_s - loop.time()
            try:
                async with asyncio.timeout(left):
                    visible = await self._visible_tables(names)
                    query = Query(self._node.home, visible, text, int(left * 1000), parameters, dialect)
                    query.take, query.now, query.views = self.take, self.now, views
                    if uses_indexes or reads_store:
                        query.reads_store = reads_store
                        query.indexes = IndexReader(KeyClient(self._node.connections), self._node.fences)
                    return await self._run_in_scope(scope, query, visible.level)
            except TimeoutError:
                raise SqlError(*TIMED_OUT) from None
            except EntriesChanged:
                uses_indexes = False
            except SqlError as error:
                if isinstance(error, NotInMemory) and not reads_store:
                    reads_store = True
                    continue
                if error.code == "42P01" and await self._has_new_table(names, visible):
                    continue
                if (
                    error.code == "42P01"
                    and not scope.local
                    and (local := await self._sequences.sequences_as_tables(names))
                ):
                    return await self._query_rows(text, parameters, scope._replace(local=local), begun)
                if isinstance(error, TableRedefined) and scope.target is not None:
                    raise
                is_late = loop.time() > begun + self._timeout_s * PATIENCE
                if error.code not in TRANSIENT or isinstance(error, ReadsInvalidated) or is_late:
                    raise
                await asyncio.sleep(MOVED_S)

    async def _run_in_scope(self, scope: QueryScope, query: Query, level: int) -> pa.Table:
        query.target, query.is_strict = scope.target, not scope.is_definition
        transaction, tables = self._transaction, query.tables()
        if scope.target is not None and scope.target not in tables:
            raise TableRedefined(scope.target)
        query.overlays, query.local, query.keys = transaction.uncommitted_overlays(tables), scope.local, scope.keys

        async def take_query_snapshot(
            reads: list[TableRead], hold: Callable[[], Awaitable[SnapshotSizes]]
        ) -> SnapshotSizes:
            held = await (hold() if scope.step is None else transaction.snapshot(scope.step, level, reads, hold))
            for table in tables:  # a DDL transaction may have stored uncommitted rows
                if (
                    table.is_owned
                    and table.is_kept_in_memory
                    and self._node.versions.get(table.number) != table.version
                ):
                    raise TableRedefined(table)
            return held

        query.guard = take_query_snapshot
        found = await self._run_query(query, query.run)
        if transaction.is_isolated and not all(table.is_kept_in_memory for table in tables):
            await transaction.verify_reads()
        return found

    async def _run_query(self, query: Query, work: Callable[[], T]) -> T:
        self._check_cancelled()
        self._query, caller = query, SequenceCallBridge(self._sequences.call, self._timeout_s)
        try:
            return await asyncio.get_running_loop().run_in_executor(THREADS, caller.run, work)
        except asyncio.CancelledError:
            query.stop()
            raise
        finally:
            self._query = None


def _owned_key_error(tables: set[str]) -> SqlError:
    return SqlError("42809", f'a key belongs to the SQL table "{min(tables)}": write to that table')


def _refuse_missing_features(statement: postgres.Statement) -> None:
    verb = statement.verb
    kind = {"CALL": "PROCEDURE", "REFRESH": "VIEW"}.get(verb, "")
    if verb in ("CREATE", "DROP", "ALTER"):
        kind = next((one.text.upper() for one in statement.tokens[1:] if one.text.upper() not in MODIFIERS), "")
    if kind in MISSING:
        raise SqlError("0A000", f"{kind.lower()}s are not supported", MISSING[kind])


def _set(statement: postgres.Statement) -> StatementResult:
    """SET and RESET of the SQL command, whose session ends with them."""
    verb, name = statement.verb, statement.fields.get("name", "")
    if verb == "SET" and name != "application_name" and not WITHOUT_EFFECT.fullmatch(name):
        raise SqlError("0A000", f"SET {name[:64]} would have no effect", OWN_SESSION)
    return StatementResult(verb, None)


THREADS = ThreadPoolExecutor(QUERIES_MAX, "sql")
