"""Sends a client's query either to the system catalog or to the tables. Does I/O: the catalog runs in threads.

Invariant: a query never mixes the two, because each has only its own rows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
from msgspec import msgpack, structs

from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.advisory import AdvisoryQuery, may_call_advisory
from workers.engines.sql.parse.effect_calls import effect_query
from workers.engines.sql.parse.locking import has_locking_clause
from workers.engines.sql.parse.postgres import Statement, parse
from workers.engines.sql.parse.scanner import cached_by_text, identifiers_in_text
from workers.engines.sql.pgwire.catalog import CatalogCache, CatalogView
from workers.engines.sql.pgwire.dialect import as_catalog_query, may_query_catalog, needs_definitions
from workers.engines.sql.pgwire.live_facts import NAMES, Facts, FactSource
from workers.engines.sql.pgwire.parameter_types import infer_types
from workers.engines.sql.pgwire.settings import SessionSettings
from workers.engines.sql.pgwire.signals import SignalQuery, may_signal
from workers.engines.sql.pgwire.statements import PARAMETERS_MAX
from workers.engines.sql.run.exchange import STREAM_LIFE_MS, Take
from workers.engines.sql.schema.table import Table
from workers.engines.sql.session.queries import TIMED_OUT
from workers.engines.sql.session.session import Session
from workers.engines.sql.session.state import CommitMode, StatementResult
from workers.engines.sql.txn.transaction import Isolation
from workers.engines.sql.values.result_types import DEFINITION

AGAIN_S = 0.05  # a cancellation is repeated at this interval, since the query may not have started
SETTING_NAMES = {"pg_settings", "current_setting"}


@cached_by_text
def _concerns_only_tables(text: str) -> bool:
    return not (effect_query(text) or may_call_advisory(text) or may_signal(text) or may_query_catalog(text))


class Dispatcher:
    """Routes one client's statements to the catalog or to its session."""

    def __init__(self, user: str, database: str, session: Session, catalogs: CatalogCache, facts: FactSource) -> None:
        self.user, self.database, self.session, self._catalogs = user, database, session, catalogs
        self._facts = facts
        session.run_nested, session.database_name = self._run_any_statement, database
        self._cluster_call: asyncio.Task[Any] | None = None
        self._view: CatalogView | None = None
        self._settings = SessionSettings(user, {})
        self.settings_version = 0  # of the settings that the session has
        self._ping: tuple[str, StatementResult] | None = None  # a query such as SELECT 1, and its result
        self._asked, self._busy = 0, False
        self._transaction = -1  # the transaction for which `session.now` was set

    def use_settings(self, settings: SessionSettings) -> None:
        """Sets the settings of the next statements."""
        self._settings, self.session.dialect = settings, settings.dialect
        self.settings_version = settings.version
        self.session.is_read_write = not settings.read_only
        self.session.snapshot_use = settings.snapshot_use
        self.session.locks.timeout_ms = settings.lock_timeout_ms
        self.session.find_setting = settings.find
        self.session.search_path = settings.search_path
        self.session.uses_indexes = settings.uses_indexes
        self.session.skips_foreign_keys = settings.skips_foreign_keys

    def prepare(self, timeout_ms: int, mode: CommitMode, isolation: Isolation) -> None:
        """Sets how the next statement runs. A timeout of 0 selects the node's limit."""
        self.session.timeout_ms, self.session.mode = timeout_ms, mode
        self.session.set_isolation(isolation)
        if self._transaction != self._settings.transactions:
            self._transaction, self.session.now = self._settings.transactions, datetime.now(UTC)

    async def run_statement(self, text: str, parameters: Sequence[str | None]) -> StatementResult:
        """Raises SqlError."""
        self._asked, self._busy = self._asked + 1, True
        try:
            await self.session.wait_while_paused(text)
            return await self._run_any_statement(text, parameters)
        finally:
            self._busy = False

    async def _run_any_statement(self, text: str, parameters: Sequence[str | None] = ()) -> StatementResult:
        if _concerns_only_tables(text):
            return await self.session.run_statement(text, parameters)
        if query := effect_query(text):
            return await self.session.effects.run_calls(query, lambda rest: self._route_statement(rest, parameters))
        if (advisory := AdvisoryQuery(text)).calls:
            if advisory.setting:
                self._settings.put(*advisory.setting)
                self.use_settings(self._settings)
            return await self.session.call_advisory_lock_function(
                advisory, lambda query: self._query_rows(query, parameters)
            )
        if (signals := SignalQuery(text)).calls:
            return await self._signal_sessions(signals, parameters)
        return await self._route_statement(text, parameters)

    async def stream_query(self, text: str, take: Take) -> StatementResult:
        """Passes rows to `take` while they are computed, as a cursor does, and returns the others. A query that takes
        locks may run several times, and calls may replace a column, so these return all rows. Raises SqlError."""
        if effect_query(text) or may_call_advisory(text) or may_signal(text) or has_locking_clause(parse(text)):
            return await self.run_statement(text, ())
        session = self.session
        usual_limit_ms = session.timeout_max_ms
        session.timeout_max_ms = STREAM_LIFE_MS
        session.take = take
        try:
            return await self.run_statement(text, ())
        finally:
            session.timeout_max_ms = usual_limit_ms
            session.take = None

    async def _signal_sessions(self, query: SignalQuery, parameters: Sequence[str | None]) -> StatementResult:
        self.session.check_result = None  # the pids are not the client's result
        result = await self._route_statement(query.text, parameters)
        signalling = query.signal_sessions(result.table, self._facts.connection.pid, self._facts.signal)
        rows = await self._call_cluster(signalling, self.session.timeout_ms)
        return structs.replace(result, table=rows, warning="; ".join(filter(None, [result.warning, *query.warnings])))

    async def _call_cluster[T](self, work: Coroutine[Any, Any, T], timeout_ms: int) -> T:
        """Awaits work that a cancellation ends at once. A timeout of 0 is none."""
        task = asyncio.create_task(work)
        self._cluster_call = task
        try:
            await asyncio.wait([task], timeout=timeout_ms / 1000 or None)
            if not task.done():
                raise SqlError(*TIMED_OUT)
            if task.cancelled():
                raise SqlError(*CANCELLED)
            return task.result()
        finally:
            task.cancel()
            self._cluster_call = None

    async def _route_statement(self, text: str, parameters: Sequence[str | None]) -> StatementResult:
        question, tables = await self._classify_query(text)
        if question is not None:
            if self._ping is not None and self._ping[0] == text:
                return self._ping[1]
            facts = Facts()
            if names := identifiers_in_text(text) & NAMES:
                fetching = self._facts.fetch(names, tables, self._settings.transactions)
                facts = await self._call_cluster(fetching, self.session.timeout_ms)
            if not SETTING_NAMES.isdisjoint(identifiers_in_text(text)):
                self._settings.is_mirror = await self.is_mirror()
                facts.variables["pg_settings"] = self._settings.catalog_rows()
            found = await self._query_catalog(question, tables, parameters, self.session.timeout_ms, facts)
            if [one.kind for one in question.tokens] == ["word", "number"]:
                self._ping = text, found
            return found
        return await self.session.run_statement(text, parameters)

    async def is_mirror(self) -> bool:
        """Raises SqlError."""
        return await self._facts.is_mirror()

    async def _query_rows(self, text: str, parameters: Sequence[str | None]) -> pa.Table:
        return (await self._route_statement(text, parameters)).table

    async def describe(self, text: str) -> pa.Schema | None:
        """Raises SqlError."""
        if query := effect_query(text):
            return query.result_schema(await self.describe(query.text))
        if (advisory := AdvisoryQuery(text)).calls:
            text = advisory.without_calls()
        elif (signals := SignalQuery(text)).calls:
            return signals.result_schema(await self.describe(signals.text))
        question, tables = await self._classify_query(text)
        if question is None:
            return await self.session.describe(text)
        # A catalog query is cheap enough to run.
        answer = await self._query_catalog(question, tables, [None] * PARAMETERS_MAX, 0, Facts())
        return None if answer.table is None else answer.table.schema

    async def copied_columns(self, table: str) -> list[str]:
        """The table's other columns, if it has generated ones."""
        table = (await self.session.resolve_table_name(table)).lower()
        tables = await self.session.tables(frozenset([table])) or await self.session.tables()
        stored = ((schema.metadata or {}).get(DEFINITION) for name, schema in tables.items() if name.lower() == table)
        columns = [column for data in stored if data for column in msgpack.decode(data, type=Table).columns]
        return [one.name for one in columns if not one.expression] * any(one.expression for one in columns)

    async def infer_parameter_types(self, text: str, count: int) -> list[int]:
        """The types that the parameters should have."""
        if query := effect_query(text):
            text = query.text
        elif (advisory := AdvisoryQuery(text)).calls:
            text = advisory.with_typed_keys()
        text = await self.session.resolve_text(SignalQuery(text).text)
        # Only the list of all tables is sure to have one that another node has just created.
        tables = await self.session.tables(identifiers_in_text(text)) or await self.session.tables()
        return await asyncio.to_thread(infer_types, text, count, tables)

    def cancel(self) -> None:
        """Cancels the running statement with SQLSTATE 57014."""
        self.session.locks.cancel()  # COMMIT and COPY can wait too
        self._cancel(self._asked)

    def _cancel(self, number: int) -> None:
        if self._busy and number == self._asked:
            if self._view is not None:
                self._view.stop()
            if self._cluster_call is not None:
                self._cluster_call.cancel()
            self.session.cancel()
            asyncio.get_running_loop().call_later(AGAIN_S, self._cancel, number)

    async def _classify_query(self, text: str) -> tuple[Statement | None, dict[str, pa.Schema]]:
        """Returns a catalog query and the visible tables. The query is None if the statement is not for the catalog."""
        if not may_query_catalog(text):
            return None, {}
        # Even an empty list checks the right to use SQL.
        tables = await self.session.tables(None if needs_definitions(parse(text)) else frozenset())
        return as_catalog_query(
            await self.session.resolve_text(text, expands_views=False) if tables else text, tables
        ), tables

    async def _query_catalog(
        self,
        question: Statement,
        tables: dict[str, pa.Schema],
        parameters: Sequence[str | None],
        timeout_ms: int,
        facts: Facts,
    ) -> StatementResult:
        self._view = view = self._catalogs.view_for_user(tables, self.user, self.database, self._settings)
        if not timeout_ms and not view.catalog.is_built:  # the node's deadline limits only the query's own work
            await asyncio.to_thread(view.catalog.build)
        timeout_ms = min(timeout_ms or self.session.timeout_max_ms, STREAM_LIFE_MS)
        expired = asyncio.Event()

        def expire() -> None:
            expired.set()
            view.stop()

        timer = asyncio.get_running_loop().call_later(timeout_ms / 1000, expire)
        try:
            table = await asyncio.to_thread(view.run_query, question, parameters, self.session.now, facts.variables)
        except SqlError as error:
            if expired.is_set() and error.code == CANCELLED[0]:
                raise SqlError(*TIMED_OUT) from None
            raise
        finally:
            timer.cancel()
            self._view = None
        return StatementResult(f"SELECT {table.num_rows}", table, notice=facts.notice, warning=facts.warning)
