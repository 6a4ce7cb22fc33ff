"""Runs a session's queries, by a plan or in duckdb. Does I/O: queries run in threads.

Invariant: a result is complete, reads one snapshot per process, and includes every write that was acknowledged before
the query began. Otherwise SqlError is raised.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import TypeVar

import pyarrow as pa

from nodedb_node.native.timeouts import RETRY_SHARE
from workers.engines.sql.database import TRANSIENT, NotInMemory
from workers.engines.sql.deadlines import Deadline
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.session_locks import UNREACHABLE
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.locking import LockMode, split_locking_clauses
from workers.engines.sql.parse.scanner import identifiers_in_text
from workers.engines.sql.plan.by_index import Row
from workers.engines.sql.plan.expressions import EvaluationInputs
from workers.engines.sql.plan.finders import Source
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.plan.searches import IndexSearch
from workers.engines.sql.plan.selects import PlannedSelect, plan_select, queried_tables
from workers.engines.sql.read.direct import direct_query
from workers.engines.sql.read.index_reads import EntriesChanged, IndexReader
from workers.engines.sql.read.locking_reads import RowLocker, Views, skipping_strength
from workers.engines.sql.read.selections import NeedsSnapshot
from workers.engines.sql.run.execute import QUERIES_MAX, Query, TableRead
from workers.engines.sql.run.peers import SnapshotSizes
from workers.engines.sql.run.sequence_functions import SequenceCallBridge
from workers.engines.sql.session.narrowed import find_rows, with_index_scans
from workers.engines.sql.session.state import CommitMode, SessionState
from workers.engines.sql.session.time_limit import TimeLimit
from workers.engines.sql.txn.fences import TableRedefined
from workers.engines.sql.txn.marks import KeyClient
from workers.engines.sql.txn.transaction import ROWS_MAX, Isolation, ReadsInvalidated, StatementStep
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.wire import Dialect, Visible
from workers.engines.sql.write.writes import QueryScope, Select
from workers.sidecar.manager import MOVED_S

TIMED_OUT = "57014", "canceling statement due to statement timeout", "[clients] deadline_ms is the upper limit"
AFTER_FROM = ("WHERE", "ORDER", "LIMIT", "OFFSET", "FETCH", "FOR")
THREADS = ThreadPoolExecutor(QUERIES_MAX, "sql")
STREAM_THREADS = ThreadPoolExecutor(4 * QUERIES_MAX, "sql-stream")  # these wait for their clients
T = TypeVar("T")


class SelectionLimit(Deadline):
    """Lets a part of a plan time out or be cancelled. Its other errors become UnsupportedByPlan."""

    def __init__(self, state: SessionState, late: tuple[str, ...]) -> None:
        state.check_cancelled()
        super().__init__(state.node.watchdog, state.timeout_s)
        self._state, self._late = state, late

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            super().__exit__(kind)
        except TimeoutError:
            raise SqlError(*CANCELLED if self._state.cancelled else self._late) from None
        if kind is not None and issubclass(kind, SqlError):
            raise UnsupportedByPlan from None


class Queries:
    """The queries of one session."""

    def __init__(self, state: SessionState) -> None:
        self._state, self._keys = state, KeyClient(state.node.connections)
        self.views = Views()  # the views of the running statement's locking clauses
        self.common = dict[str, pa.Table]()  # the results of its WITH entries, if it writes
        self._query: Query | None = None
        self._loading_s = 0.0  # how long its queries have waited for tables to be loaded
        self._unindexed = ""  # the running statement, if its plan has found that it needs a snapshot
        self._selection_limit: Deadline | None = None

    def stop(self) -> None:
        if self._query is not None:
            self._query.stop()
        elif self._selection_limit is not None:  # without effect if that part is over
            self._selection_limit.expire()

    async def describe_query(self, visible: Visible, text: str, parameters: Sequence[str | None]) -> pa.Schema:
        query = Query(self._state.node.home, visible, text, 0, parameters, self._state.dialect)
        try:
            async with asyncio.timeout(self._state.timeout_s):
                return await self._describe(query)
        except TimeoutError:
            raise SqlError(*TIMED_OUT) from None
        except SqlError as error:
            if error.code != "42P01" or not (
                local := await self._state.sequences.sequences_as_tables(identifiers_in_text(text))
            ):
                raise
            query.local = local
            return await self._describe(query)

    async def _describe(self, query: Query) -> pa.Schema:
        with self._state.sequences.dry_run():
            return await self._run_query(query, query.describe)

    async def select_by_plan(
        self, statement: postgres.Statement, parameters: Sequence[str | None], locker: RowLocker | None = None
    ) -> pa.Table | None:
        """The rows of a query by index. None for other statements, and after errors, which `query_rows` handles."""
        state, self._unindexed = self._state, ""
        sources, names = queried_tables(statement)
        if not sources or (not locker and "lockingClause" in statement.fields):
            return None
        bound = state.bind_plan(statement, parameters)
        frame, found = bound.frame, None
        try:
            with self._limit_selection():
                visible, known = await state.visible_tables(names), bound.plan.query
                selection: PlannedSelect = (
                    known[1] if known and known[0] is visible else await self._plan(statement, sources, bound, visible)
                )
                if not (locker or state.transaction.is_isolated or state.transaction.has_written):
                    found = await direct_query(selection).run(self._keys, state.node.fences, frame)
                if found is None and not locker:
                    (matching,) = await state.query_runner(frame).read([selection.lookup(frame)])
                    found, _ = selection.result(frame, matching)
            if locker and (found := await self._select_locked(statement, selection, frame, locker)) is None:
                return None
        except UnsupportedByPlan as why:
            self._unindexed = statement.text if isinstance(why, NeedsSnapshot) else ""
            return None
        # A block may have claimed a table, and stored uncommitted rows.
        return found if await state.visible_tables(names) == visible else None

    async def _select_locked(
        self, statement: postgres.Statement, selection: PlannedSelect, frame: EvaluationInputs, locker: RowLocker
    ) -> pa.Table | None:
        """Returns None if the rows could not be locked as they were read. Raises UnsupportedByPlan."""
        lookup, table, runner = selection.lookup(frame), selection.tables[0], self._state.query_runner(frame)
        if (strength := skipping_strength(statement)) and table.is_owned:
            wanted = ROWS_MAX if lookup.wanted is None else lookup.wanted
            claimed = await locker.claim_rows(table, strength, wanted, partial(self._first_rows, selection, frame))
            return selection.result(frame, claimed)[0]
        name, locks = table.name.lower(), True
        if isinstance(search := lookup.searches[0], IndexSearch) and search.names_rows:
            with self._limit_selection(TIMED_OUT if self._state.timeout_ms else UNREACHABLE):
                locks = not await locker.can_read_unlocked(statement, name, search.index_entry_keys(frame))
        with self._limit_selection():
            (matching,) = await runner.read([lookup], locks)
        found, rows = selection.result(frame, matching)
        if locks and not await locker.lock_read_rows(statement, name, [key for key, _ in rows], runner.marks):
            return None
        return found

    def _limit_selection(self, late: tuple[str, ...] = TIMED_OUT) -> SelectionLimit:
        self._selection_limit = SelectionLimit(self._state, late)
        return self._selection_limit

    async def _first_rows(self, selection: PlannedSelect, frame: EvaluationInputs, count: int) -> list[Row]:
        with self._limit_selection():
            (rows,) = await self._state.query_runner(frame).read([selection.lookup(frame)._replace(wanted=count)])
        return selection.sorted_rows(frame, rows)[:count]

    async def _plan(
        self, statement: postgres.Statement, sources: list[Source], bound: BoundPlan, visible: Visible
    ) -> PlannedSelect:
        known = {one.name.lower(): one for one in visible.tables if one.is_kept_in_memory}
        if len(tables := [known[one.name] for one in sources if one.name in known]) < len(sources):
            raise UnsupportedByPlan
        build = partial(plan_select, statement.fields, sources, tables, bound.frame)
        selection = bound.compiled_query(tables, ("SELECT", *visible.adding), build)
        if selection.tables != tables:
            raise UnsupportedByPlan
        if selection.schema is None and selection.lookup(bound.frame).searches:
            # It does not depend on WHERE, which may have thousands of values.
            ends = (
                at
                for at, one in enumerate(statement.tokens)
                if not one.depth and statement.keyword_at(at) in AFTER_FROM
            )
            end = next(ends, len(statement.tokens))
            selection.schema = await self.describe_query(
                visible, statement.text_between_tokens(0, end), bound.frame.parameters
            )
        if selection.schema is not None:
            bound.plan.query = visible, selection
        return selection

    async def run_read_statement(self, text: str, parameters: Sequence[str | None], begun: float) -> pa.Table:
        """The rows of a client's query. With FOR UPDATE it is a step of the transaction, like a write."""
        plain, locks = split_locking_clauses(text)
        step = StatementStep(locks=locks if self._state.mode is CommitMode.DEFERRED else LockMode.NONE)
        scope = QueryScope(step if step.locks or self._state.transaction.is_isolated else None)
        found = await self.query_rows(plain, parameters, scope, begun)
        if self._state.mode is CommitMode.DEFERRED:
            self._state.transaction.add_step(step)
        return found

    async def plan_without_running(self, text: str, parameters: Sequence[str | None], begun: float) -> pa.Table:
        """EXPLAIN or DESCRIBE. It locks no rows, draws from no sequence, and is no read of an isolated transaction."""
        transaction = self._state.transaction
        isolation = transaction.isolation
        transaction.isolation = Isolation.READ_COMMITTED
        try:
            with self._state.sequences.dry_run():
                return await self.query_rows(split_locking_clauses(text)[0], parameters, QueryScope(), begun)
        finally:
            transaction.isolation = isolation

    def select_with_timeout(self, parameters: Sequence[str | None]) -> Select:
        def working_time() -> float:
            return asyncio.get_running_loop().time() - self._loading_s

        until = working_time() + self._state.timeout_s

        async def select(text: str, scope: QueryScope) -> pa.Table:
            nonlocal until
            if scope.is_batch and not self._state.timeout_ms:
                until = working_time() + self._state.timeout_s
            if working_time() > until:
                raise SqlError(*TIMED_OUT)
            return await self.query_rows(text, () if scope.is_definition else parameters, scope)

        return select

    async def query_rows(
        self, text: str, parameters: Sequence[str | None], scope: QueryScope, begun: float | None = None
    ) -> pa.Table:
        """Runs a query in duckdb, and retries after transient errors such as a change of leader."""
        begun, uses_indexes, reads_store = asyncio.get_running_loop().time() if begun is None else begun, True, False
        limit = TimeLimit(begun, self._state.timeout_s, counts_waits=bool(self._state.timeout_ms))
        dialect = Dialect(True, self._state.dialect.zone) if scope.is_definition else self._state.dialect
        names = (identifiers_in_text(text) - {scope.without.lower()}) | (
            {scope.target.name.lower()} if scope.target else set()
        )
        if common := {name: rows for name, rows in self.common.items() if name in names and not scope.is_definition}:
            scope = scope._replace(local={**common, **scope.local})
        views = {name: view for name, view in self.views.items() if name in names}
        names |= {view.table for view in views.values()}
        while True:
            try:
                async with limit.enforce():
                    visible = await self._state.visible_tables(names)
                    query = Query(self._state.node.home, visible, text, int(limit.left_s * 1000), parameters, dialect)
                    query.take, query.now, query.views = self._state.take, self._state.now, views
                    query.target, query.is_strict, query.local = scope.target, not scope.is_definition, scope.local
                    if scope.target is not None and scope.target not in query.tables():
                        raise TableRedefined(scope.target)
                    with suppress(UnsupportedByPlan):
                        if reads_store or (uses_indexes and text != self._unindexed):
                            scans = await find_rows(self._state, query, text, parameters, scope)
                            if await self._state.visible_tables(names) != visible:
                                continue  # a block may have claimed a table, and stored uncommitted rows
                            return with_index_scans(await self._run_query(query, query.run), scans)
                    if uses_indexes or reads_store:
                        query.reads_store = reads_store
                        query.indexes = IndexReader(KeyClient(self._state.node.connections), self._state.node.fences)
                    return await self._run_in_scope(scope, query, visible.level, limit)
            except TimeoutError:
                raise SqlError(*TIMED_OUT) from None
            except EntriesChanged:
                uses_indexes = False
            except SqlError as error:
                if isinstance(error, NotInMemory) and not reads_store:
                    reads_store = True
                    continue
                if isinstance(error, NotInMemory) and any(one.is_owned for one in visible.tables):
                    self._loading_s += limit.note_progress(error.message)  # it counts the vShards that are left
                if error.code == "42P01" and await self._state.has_new_table(names, visible):
                    continue
                if (
                    error.code == "42P01"
                    and not scope.local
                    and (local := await self._state.sequences.sequences_as_tables(names))
                ):
                    return await self.query_rows(text, parameters, scope._replace(local=local), limit.begun_s)
                if isinstance(error, TableRedefined) and scope.target is not None:
                    raise
                if error.code not in TRANSIENT or isinstance(error, ReadsInvalidated) or limit.has_used(RETRY_SHARE):
                    raise
                await asyncio.sleep(MOVED_S)

    async def _run_in_scope(self, scope: QueryScope, query: Query, level: int, limit: TimeLimit) -> pa.Table:
        transaction, tables = self._state.transaction, query.tables()
        query.overlays, query.keys = transaction.uncommitted_overlays(tables), scope.keys

        async def take_query_snapshot(
            reads: list[TableRead], hold: Callable[[], Awaitable[SnapshotSizes]]
        ) -> SnapshotSizes:
            hold = partial(limit.exclude, hold)  # it waits for the transactions that are under way
            held = await (hold() if scope.step is None else transaction.snapshot(scope.step, level, reads, hold))
            for table in tables:  # a DDL transaction may have stored uncommitted rows
                if (
                    table.is_owned
                    and table.is_kept_in_memory
                    and self._state.node.versions.get(table.number) != table.version
                ):
                    raise TableRedefined(table)
            return held

        query.guard = take_query_snapshot
        found = await self._run_query(query, query.run)
        if transaction.is_isolated and not all(table.is_kept_in_memory for table in tables):
            await transaction.verify_reads()
        return found

    async def _run_query(self, query: Query, work: Callable[[], T]) -> T:
        self._state.check_cancelled()
        self._query, caller = query, SequenceCallBridge(self._state.sequences.call, self._state.timeout_s)
        threads = THREADS if query.take is None else STREAM_THREADS
        try:
            return await asyncio.get_running_loop().run_in_executor(threads, caller.run, work)
        except asyncio.CancelledError:
            query.stop()
            raise
        finally:
            self._query = None
