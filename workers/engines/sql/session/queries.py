"""Runs a session's queries, by a plan or in duckdb. Does I/O: queries run in threads.

Invariant: a result is complete, reads one snapshot per process, and includes every write that was acknowledged before
the query began. Otherwise SqlError is raised.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pyarrow as pa

from nodedb_node.native.timeouts import RETRY_SHARE
from workers.engines.sql.database import TRANSIENT, NotInMemory
from workers.engines.sql.deadlines import Deadline
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.session_locks import UNREACHABLE
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.duckdb_text import split_explain
from workers.engines.sql.parse.locking import LockMode, has_locking_clause, split_locking_clauses
from workers.engines.sql.parse.scanner import identifiers_in_text
from workers.engines.sql.plan.aggregates import GROUPING_CLAUSES
from workers.engines.sql.plan.by_index import Row
from workers.engines.sql.plan.folding import BoundFolding
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.plan.searches import IndexSearch, Search
from workers.engines.sql.plan.selects import PlannedSelect, queried_tables
from workers.engines.sql.plan.statements import (
    NO_SETBACKS,
    ONE_SNAPSHOT,
    BoundsFolded,
    RowsChanged,
    Setbacks,
    StatementPlan,
    TableRead,
    plan_compiled_select,
    plan_query,
    plan_scans,
)
from workers.engines.sql.read.direct import direct_query, is_direct
from workers.engines.sql.read.locking_reads import RowLocker, Views, skipping_strength
from workers.engines.sql.read.selections import PlanReader
from workers.engines.sql.rewrite.session_values import SessionValues, may_use_session, with_session_values
from workers.engines.sql.run.execute import QUERIES_MAX, Hold, Query, QueryInputs, QueryRows
from workers.engines.sql.run.peers import SnapshotSizes
from workers.engines.sql.run.sequence_functions import SequenceCallBridge
from workers.engines.sql.schema.table import CURRENT_RULES
from workers.engines.sql.session.names import fetch_directory
from workers.engines.sql.session.read_only_snapshot import ReadOnlySnapshot
from workers.engines.sql.session.state import CommitMode, SessionState
from workers.engines.sql.session.time_limit import TimeLimit
from workers.engines.sql.txn.fences import TableRedefined
from workers.engines.sql.txn.marks import KeyClient
from workers.engines.sql.txn.transaction import ROWS_MAX, ReadsInvalidated, StatementStep
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.wire import Dialect, Visible
from workers.engines.sql.write.writes import QueryScope, Select
from workers.sidecar.manager import MOVED_S

TIMED_OUT = "57014", "canceling statement due to statement timeout", "SET statement_timeout allows up to an hour"
ADD_CASTS = "its meaning may differ from PostgreSQL's: cast its operands"
AFTER_FROM = ("WHERE", "ORDER", "LIMIT", "OFFSET", "FETCH", "FOR")
THREADS = ThreadPoolExecutor(QUERIES_MAX, "sql")
REPORT_THREADS = ThreadPoolExecutor(QUERIES_MAX, "sql-report")  # queries with more time must not hold up the others
STREAM_THREADS = ThreadPoolExecutor(4 * QUERIES_MAX, "sql-stream")  # these wait for their clients


class SelectionLimit(Deadline):
    """Lets a part of a plan time out or be cancelled. After other errors `query_rows` retries or reports them."""

    def __init__(self, state: SessionState, late: tuple[str, ...]) -> None:
        state.check_cancelled()
        super().__init__(state.node.watchdog, state.timeout_s)
        self._state, self._late = state, late

    def __exit__(self, kind: type[BaseException] | None, *details: object) -> None:
        try:
            super().__exit__(kind)
        except TimeoutError:
            raise SqlError(*CANCELLED if self._state.cancelled else self._late) from None
        if kind is not None and issubclass(kind, SqlError) and kind is not RowsChanged:
            raise UnsupportedByPlan(str(details[0])) from None


class Queries:
    """The queries of one session."""

    def __init__(self, state: SessionState) -> None:
        self._state, self._keys = state, KeyClient(state.node.connections)
        self.views = Views()  # the views of the running statement's locking clauses
        self.common = dict[str, pa.Table]()  # the results of its WITH entries, if it writes
        self._query: Query | None = None
        self._loading_s = 0.0  # how long its queries have waited for tables to be loaded
        self._selection_limit: Deadline | None = None
        self._snapshot = ReadOnlySnapshot(state)

    def stop(self) -> None:
        if self._query is not None:
            self._query.stop()
        elif self._selection_limit is not None:  # without effect if that part is over
            self._selection_limit.expire()

    async def describe_query(self, visible: Visible, text: str, parameters: Sequence[str | None]) -> pa.Schema:
        inputs = QueryInputs(parameters, self._state.dialect)
        text = await self._with_session_values(text, visible, is_run=False)
        query = Query(self._state.node.home, visible, text, 0, inputs)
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
            return await self._describe(Query(self._state.node.home, visible, text, 0, inputs._replace(local=local)))

    async def _with_session_values(self, text: str, visible: Visible, is_run: bool = True) -> str:
        if not may_use_session(text):
            return text
        state, columns = self._state, {name for table in visible.tables for name in table.column_names}
        schemas = (await fetch_directory(state)).existing_schemas(state.search_path)
        values = SessionValues(state.user.decode(), state.database_name, next(iter(schemas), None), state.find_setting)
        return with_session_values(text, values, columns, is_run)

    async def _describe(self, query: Query) -> pa.Schema:
        with self._state.sequences.dry_run():
            return await self._run_query(query, query.describe)

    async def select_directly(self, statement: postgres.Statement, parameters: Sequence[str | None]) -> pa.Table | None:
        """The first attempt at a query whose shape has a plan. Returns None unless one atomic read gives its rows."""
        state = self._state
        transaction = state.transaction
        names = queried_tables(statement)[1]
        if not names or transaction.is_isolated or transaction.has_written or not state.uses_indexes:
            return None
        plan, frame = state.node.plans.find(statement, parameters, state.dialect, state.now)
        if plan.direct is None:
            return None
        planned_for, query = plan.direct
        asked = state.user, names, state.block.transaction_id
        try:
            with self._limit_selection():
                if (visible := await state.catalog.visible_tables(*asked)) is not planned_for:
                    if visible != planned_for:
                        return None
                    plan.direct = visible, query
                result = await query.run(self._keys, state.node.fences, frame)
        except UnsupportedByPlan, RowsChanged:
            return None
        # A block may have claimed the table, and stored uncommitted rows.
        return result if await state.catalog.visible_tables(*asked) == visible else None

    async def select_compiled(
        self, statement: postgres.Statement, parameters: Sequence[str | None], locker: RowLocker | None = None
    ) -> pa.Table | Setbacks:
        """The rows of a query that needs no duckdb, or else what `query_rows` should know."""
        state = self._state
        sources, names = queried_tables(statement)
        if not sources or not state.uses_indexes or (locker and "lockingClause" not in statement.fields):
            return NO_SETBACKS
        if self._snapshot.replaces_indexes:
            return NO_SETBACKS
        if state.explanation and state.explanation.needs_duckdb:
            return Setbacks("the options of EXPLAIN ask for its plan")
        bound = state.bind_plan(statement, parameters)
        try:
            with self._limit_selection():
                visible, known = await state.visible_tables(names), bound.plan.query
                plan = known[1] if known and known[0] is visible else await self._compile(statement, bound, visible)
            assert plan.selection is not None
            reader = state.plan_reader(bound.frame)
            result = await self._read_selection(statement, plan.selection, reader, locker)
            state.note_plan(plan, reader.searches)
        except (UnsupportedByPlan, RowsChanged) as error:
            return NO_SETBACKS.after(error, was_compiled=True)
        # A block may have claimed a table, and stored uncommitted rows.
        return result if await state.visible_tables(names) == visible else NO_SETBACKS

    async def _read_selection(
        self, statement: postgres.Statement, selection: PlannedSelect, reader: PlanReader, locker: RowLocker | None
    ) -> pa.Table:
        """Raises RowsChanged if the rows could not be locked as they were read, and UnsupportedByPlan."""
        frame = reader.frame
        lookup, table = selection.lookup(frame), selection.tables[0]
        if locker and (strength := skipping_strength(statement)):
            wanted = ROWS_MAX if lookup.wanted is None else lookup.wanted
            claimed = await locker.claim_rows(table, strength, wanted, partial(self._first_rows, selection, reader))
            return selection.result(frame, claimed)[0]
        name = table.name.lower()
        if locker and isinstance(search := lookup.searches[0], IndexSearch) and search.names_rows:
            with self._limit_selection(TIMED_OUT if self._state.timeout_ms else UNREACHABLE):
                if await locker.can_read_unlocked(statement, name, search.index_entry_keys(frame)):
                    locker = None
        for _ in range(2):  # rows that have changed during the wait for their locks are read again
            with self._limit_selection():
                (matching,) = await reader.read([lookup], locker is not None)
                result, rows = selection.result(frame, matching)
            if not locker or await locker.lock_read_rows(statement, name, [key for key, _ in rows], reader.marks):
                return result
        raise RowsChanged

    def _limit_selection(self, late: tuple[str, ...] = TIMED_OUT) -> SelectionLimit:
        self._selection_limit = SelectionLimit(self._state, late)
        return self._selection_limit

    async def _first_rows(self, selection: PlannedSelect, reader: PlanReader, count: int) -> list[Row]:
        with self._limit_selection():
            (rows,) = await reader.read([selection.lookup(reader.frame)._replace(wanted=count)])
        return selection.sorted_rows(reader.frame, rows)[:count]

    async def _compile(self, statement: postgres.Statement, bound: BoundPlan, visible: Visible) -> StatementPlan:
        plan = plan_compiled_select(statement, bound, visible)
        selection = plan.selection
        assert selection is not None
        if selection.schema is None and selection.lookup(bound.frame).searches:
            # It does not depend on WHERE, which may have thousands of values.
            ends = (
                at
                for at, one in enumerate(statement.tokens)
                if not one.depth and statement.keyword_at(at) in AFTER_FROM
            )
            end = (
                len(statement.tokens)
                if statement.fields.keys() & GROUPING_CLAUSES
                else next(ends, len(statement.tokens))
            )
            selection.schema = await self.describe_query(
                visible, statement.text_between_tokens(0, end), bound.frame.parameters
            )
        bound.plan.query = visible, plan
        if is_direct(selection) and not (visible.blocks or has_locking_clause(statement)):
            bound.plan.direct = visible, direct_query(selection)
        return plan

    async def run_read_statement(
        self, statement: postgres.Statement, parameters: Sequence[str | None], may_compile: bool, locks: bool = True
    ) -> pa.Table:
        """The rows of a client's query. With `locks`, a remaining FOR UPDATE makes it a step of the transaction."""
        state = self._state
        begun = asyncio.get_running_loop().time()
        outcome = await self.select_compiled(statement, parameters) if may_compile else NO_SETBACKS
        if not isinstance(outcome, Setbacks):
            return outcome
        text, lock_mode = split_locking_clauses(statement.text)
        is_step = locks and state.mode is CommitMode.DEFERRED
        step = StatementStep(locks=lock_mode if is_step else LockMode.NONE)
        scope = QueryScope(step if step.locks or state.transaction.is_isolated else None, setbacks=outcome)
        if state.explanation:
            text = f"{state.explanation.prefix} {text}"
        result = await self.query_rows(text, parameters, scope, begun)
        if is_step:
            state.transaction.add_step(step)
        return result

    def select_with_timeout(self, parameters: Sequence[str | None]) -> Select:
        def working_time() -> float:
            return self._state.node.watchdog.loop.time() - self._loading_s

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
        self,
        text: str,
        parameters: Sequence[str | None],
        scope: QueryScope,
        begun: float | None = None,
    ) -> pa.Table:
        """Runs a query in duckdb. Plans it again after setbacks, and after transient errors such as a new leader."""
        begun = asyncio.get_running_loop().time() if begun is None else begun
        limit = TimeLimit(begun, self._state.timeout_s, counts_waits=bool(self._state.timeout_ms))
        names, inputs = self._names_and_inputs(text, parameters, scope)
        reads_sequences, setbacks = False, scope.setbacks
        while True:
            try:
                async with limit.enforce():
                    visible = await self._state.visible_tables(names)
                    if reads_sequences and self._snapshot.is_due(has_scan=True):
                        await self._snapshot.take([], limit)
                    if scope.rules == CURRENT_RULES:
                        text = await self._with_session_values(text, visible)
                    query = Query(self._state.node.home, visible, text, int(limit.left_s * 1000), inputs)
                    if scope.target is not None and scope.target not in query.tables():
                        raise TableRedefined(scope.target)
                    plan, reader = await self._plan_query(query, scope, setbacks)
                    if await self._reads_one_snapshot(query, plan, limit):
                        return await self._run_in_snapshot(query)
                    guards_snapshot = setbacks.conflicts > 0
                    found = await reader.fetch(plan, bool(scope.step and scope.step.locks), guards_snapshot)
                    if found and await self._state.visible_tables(names) != visible:
                        continue  # a block may have claimed a table, and stored uncommitted rows
                    guard = partial(self._take_snapshot, plan, reader, scope.step, limit)
                    overlays = self._state.transaction.uncommitted_overlays([read.table for read in plan.snapshot])
                    rows = QueryRows(plan.snapshot, overlays, found, guard)
                    result = await self._run_plan(query, plan, reader.searches, rows)
                    if scope.must_be_verified and query.unverified:
                        raise SqlError("0A000", f"{query.unverified[0]} is not supported in a definition", ADD_CASTS)
                    await self._record_reads(plan, reader, scope.step)
                    return result
            except TimeoutError:
                raise SqlError(*TIMED_OUT) from None
            except (UnsupportedByPlan, RowsChanged) as error:
                setbacks = setbacks.after(error)
            except SqlError as error:
                if isinstance(error, NotInMemory) and setbacks.conflicts and not limit.has_used(RETRY_SHARE):
                    setbacks = setbacks._replace(conflicts=0)  # the indexes may yet find a quiet moment
                    self._loading_s += limit.note_progress(error.message)
                    continue
                if isinstance(error, NotInMemory) and (
                    any(one.is_owned for one in visible.tables) or self._snapshot.is_due(has_scan=True)
                ):
                    self._loading_s += limit.note_progress(error.message)  # it counts the vShards that are left
                if error.code == "42P01" and await self._state.has_new_table(names, visible):
                    continue
                if (
                    error.code == "42P01"
                    and not inputs.local
                    and (local := await self._state.sequences.sequences_as_tables(names))
                ):
                    if reads_sequences or not self._snapshot.is_due(has_scan=True):
                        if self._snapshot.is_missing:
                            local = await self._state.sequences.sequences_as_tables(names, is_recorded=True)
                        return await self.query_rows(text, parameters, scope._replace(local=local), limit.begun_s)
                    reads_sequences = True  # pg_dump reads them first, and they must not lag behind the rows
                    continue
                if isinstance(error, TableRedefined) and scope.target is not None:
                    raise
                if error.code not in TRANSIENT or isinstance(error, ReadsInvalidated) or limit.has_used(RETRY_SHARE):
                    raise
                await asyncio.sleep(MOVED_S)

    def _names_and_inputs(
        self, text: str, parameters: Sequence[str | None], scope: QueryScope
    ) -> tuple[frozenset[str], QueryInputs]:
        """The names are those that may be the query's tables."""
        state = self._state
        dialect = Dialect(True, state.dialect.zone) if scope.is_definition else state.dialect
        if scope.is_for_storage:
            dialect = Dialect(dialect.postgres, dialect.zone)
        names = identifiers_in_text(text) - {scope.without.lower()}
        names |= {scope.target.name.lower()} if scope.target else set()
        common = {name: rows for name, rows in self.common.items() if name in names and not scope.is_definition}
        views = {name: view for name, view in self.views.items() if name in names}
        local = {**common, **scope.local}
        inputs = QueryInputs(parameters, dialect, state.now, local, views, scope.target, scope.rules)
        return names | {view.table for view in views.values()}, inputs

    async def _plan_query(
        self, query: Query, scope: QueryScope, setbacks: Setbacks
    ) -> tuple[StatementPlan, PlanReader]:
        tables = query.tables_by_name()
        is_planned = tables and not (scope.is_definition or scope.keys or self._snapshot.holders)
        statement = postgres.parse(split_explain(query.text)[1] if is_planned else "")
        bound = self._state.bind_plan(statement, query.inputs.parameters)
        if is_planned:
            listed = {name: view.keys for name, view in self.views.items() if name in tables and view.keys is not None}
            plan = plan_query(statement, bound, tables, listed, setbacks)
            if plan.has_scan and not setbacks.folded and (folded := await self._fold_bounds(query, statement, bound)):
                raise BoundsFolded(folded, tables)
        else:
            reason = "the rows of a write depend on it"
            reads = [TableRead(table, scope.keys.get(table.number), reason) for table in query.tables()]
            plan = StatementPlan(snapshot=reads, reason=setbacks.reason)
        return plan, self._state.plan_reader(bound.frame)

    async def _reads_one_snapshot(self, query: Query, plan: StatementPlan, limit: TimeLimit) -> bool:
        """Whether the query must read the snapshot of its transaction, which is taken now if it is due."""
        has_scan = any(read.keys is None and read.table.is_kept_in_memory for read in plan.snapshot)
        if self._snapshot.is_due(has_scan) and query.tables():
            await self._snapshot.take(query.tables(), limit)
        return self._snapshot.holders is not None

    async def _run_in_snapshot(self, query: Query) -> pa.Table:
        tables = query.tables()
        self._snapshot.require_tables(tables)
        plan = plan_scans(tables, ONE_SNAPSHOT)
        result = await self._run_plan(query, plan, [], QueryRows(plan.snapshot, holders=self._snapshot.holders))
        await self._snapshot.verify_series(tables)
        return result

    async def _fold_bounds(
        self, query: Query, statement: postgres.Statement, bound: BoundPlan
    ) -> postgres.Statement | None:
        if not (bound.dialect.postgres and bound.uses_indexes and any(table.indexes for table in query.tables())):
            return None
        with suppress(SqlError, RecursionError):  # the query itself reports an invalid bound
            if (folding := BoundFolding(statement, bound, query.tables())).operands:
                inputs = QueryInputs(query.inputs.parameters, bound.dialect, query.inputs.now)
                bounds = Query(self._state.node.home, Visible([], []), folding.query(), 0, inputs)
                return folding.folded(await self._run_query(bounds, partial(bounds.run, QueryRows([]))))
        return None

    async def _take_snapshot(
        self,
        plan: StatementPlan,
        reader: PlanReader,
        step: StatementStep | None,
        limit: TimeLimit,
        hold: Hold,
    ) -> SnapshotSizes:
        async def hold_and_verify() -> SnapshotSizes:
            held = await limit.exclude(hold)  # it waits for the transactions that are under way
            await reader.verify_after_snapshot()
            return held

        transaction = self._state.transaction
        held = await (transaction.snapshot(step, [*plan.snapshot], hold_and_verify) if step else hold_and_verify())
        self._state.check_definitions_held(read.table for read in plan.snapshot)
        if transaction.is_isolated and reader.reads:
            await reader.add_to_transaction(verifies=step is None)
        return held

    async def _run_plan(self, query: Query, plan: StatementPlan, searches: list[Search], rows: QueryRows) -> pa.Table:
        state = self._state
        try:
            result = await self._run_query(query, partial(query.run, rows, None if state.explanation else state.take))
        except NotInMemory:
            state.note_plan(plan, searches)
            raise
        if state.explanation and split_explain(query.text)[0]:
            state.explanation.rows[:0] = zip(*result.to_pydict().values(), strict=True)
        state.note_plan(plan, searches)
        state.unverified |= dict.fromkeys(query.unverified)
        return result

    async def _record_reads(self, plan: StatementPlan, reader: PlanReader, step: StatementStep | None) -> None:
        state = self._state
        if step and step.locks:
            step.locked |= reader.marks
            state.transaction.rely_on_definitions(table for table, _, _ in reader.reads)
        if state.transaction.is_isolated and not all(read.table.is_kept_in_memory for read in plan.snapshot):
            await state.transaction.verify_reads()

    async def _run_query[T](self, query: Query, work: Callable[[], T]) -> T:
        self._state.check_cancelled()
        self._query, caller = query, SequenceCallBridge(self._state.sequences.call, self._state.timeout_s)
        is_report = self._state.timeout_ms > self._state.timeout_max_ms
        threads = STREAM_THREADS if self._state.take else REPORT_THREADS if is_report else THREADS
        try:
            return await asyncio.get_running_loop().run_in_executor(threads, caller.run, work)
        except asyncio.CancelledError:
            query.stop()
            raise
        finally:
            self._query = None
