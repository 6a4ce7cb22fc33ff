"""Runs a session's writes, and computes them again after conflicts. Does I/O: it waits."""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence

from nodedb_node.native.timeouts import RETRY_SHARE
from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.session_locks import DEADLOCK
from workers.engines.sql.parse import bare_values, dml, duckdb_writes, postgres
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.plan.statements import StatementPlan
from workers.engines.sql.schema.claims import TableClaimedError
from workers.engines.sql.schema.names import check_target_names
from workers.engines.sql.schema.table import UNDO_LOGS, Table
from workers.engines.sql.session.queries import Queries
from workers.engines.sql.session.state import CommitMode, SessionState
from workers.engines.sql.txn.fences import TableRedefined
from workers.engines.sql.txn.lock_loss import LockLost
from workers.engines.sql.txn.marks import CONFLICT
from workers.engines.sql.txn.transaction import StaleRead, StatementStep, Transaction
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.write.owned_writes import OwnedTableWriter
from workers.engines.sql.write.writes import PrefixTableWriter, Select

CONFLICT_S, CONFLICT_S_MAX = 0.02, 0.4  # the longest pause after the first conflict, and after later ones
ATTEMPTS_MIN = 3  # after conflicts, however long they took
NO_STATEMENT = postgres.Statement("")  # for writes that have no plan to keep
OWNED_KEY = re.compile("sql:(?:table|index):([^:]+):")  # as in csrc/clients/owned_keys.h


class Writes:
    """The writes of one session. Methods raise SqlError."""

    def __init__(self, state: SessionState, queries: Queries) -> None:
        self._state, self._queries = state, queries

    async def run_write_statement(self, given: postgres.Statement, parameters: Sequence[str | None]) -> StatementStep:
        text, is_quick = given.text, given.tree  # without a tree, duckdb's slower parser is needed
        parsed = dml.parse(text) if is_quick else await asyncio.to_thread(dml.parse, text)
        statement, locks, source, table_spelling, column_spellings = parsed
        if not self._state.dialect.postgres:
            bare_values.refuse_literal_or_operands(source)
        elif not source.tree:
            duckdb_writes.refuse_lax_syntax(source)

        async def compute_write_steps() -> list[StatementStep]:
            table = await self._writable_table(statement.table, required_verbs(statement))
            check_target_names(table, table_spelling, column_spellings)
            writer = self._writer_for_table(table, self._state.bind_plan(source, parameters))
            step = StatementStep(table, locks, locks_early=True)
            await self._state.transaction.compute_step(
                step,
                writer.update(statement, step) if isinstance(statement, dml.Update) else writer.insert(statement, step),
            )
            if self._state.check_result is not None and step.result is not None:
                self._state.check_result(step.result)
            self._note_compiled_insert(statement)
            return [step, *step.followers]

        return (await self.apply_write_steps(compute_write_steps))[0]

    async def find_rows(self, given: postgres.Statement, parameters: Sequence[str | None], select: Select) -> None:
        """Runs a write only until it has found its rows, and notes the plans of its other clauses, for EXPLAIN."""
        statement, locks, source, _, _ = dml.parse(given.text)

        async def attempt() -> None:
            table = await self._state.require_table_access(statement.table, required_verbs(statement))
            writer = self._writer_for_table(table, self._state.bind_plan(source, parameters), select)
            later = [*writer.later_queries(statement, StatementStep(table, locks))]
            try:
                await writer.find_rows(statement, StatementStep(table, locks))
            finally:  # the query for its rows ends it
                for plan in later:
                    self._state.note_plan(plan, ())
            self._note_compiled_insert(statement)

        await self.retry_conflicts(attempt, False)

    def _note_compiled_insert(self, statement: dml.Insert | dml.Update) -> None:
        if self._state.explanation and isinstance(statement, dml.Insert) and not self._state.way:
            self._state.note_plan(StatementPlan(), ())

    async def insert_copy_batch(self, name: str, columns: list[str], values: list[Texts]) -> None:
        async def compute_write_steps() -> list[StatementStep]:
            table, bound = await self._writable_table(name, ["INSERT"]), self._state.bind_plan(NO_STATEMENT, ())
            step = StatementStep(table)
            writer = self._writer_for_table(table, bound)
            await self._state.transaction.compute_step(step, writer.insert_values(columns, values, None, step))
            return [step]

        await self.apply_write_steps(compute_write_steps)

    async def _writable_table(self, name: str, verbs: list[str]) -> Table:
        self._state.check_writable()
        return await self._state.require_table_access(name, verbs)

    def _writer_for_table(
        self, table: Table, bound: BoundPlan, select: Select | None = None
    ) -> PrefixTableWriter | OwnedTableWriter:
        transaction, select = (
            self._state.transaction,
            select or self._queries.select_with_timeout(bound.frame.parameters),
        )
        if table.is_owned:
            return self.statement_writer(table, transaction, select, bound)
        return PrefixTableWriter(transaction, table, select, bound, self._state.note_plan)

    def statement_writer(
        self, table: Table, transaction: Transaction, select: Select, bound: BoundPlan
    ) -> OwnedTableWriter:
        def scan(prefix: str) -> AsyncIterator[list[bytes]]:
            return self._state.batch_runner().scan_keys(prefix)

        writer = OwnedTableWriter(
            transaction,
            self._state.node.fences,
            table,
            select,
            bound,
            scan,
            self._state.references_to_enforce,
            self._state.note_plan,
        )
        writer.children = self._child_table_writer
        return writer

    def owned_writer(self, table: Table, transaction: Transaction) -> OwnedTableWriter:
        """A writer without a statement, which starts no actions of foreign keys."""
        select, bound = self._queries.select_with_timeout(()), self._state.bind_plan(NO_STATEMENT, ())
        writer = self.statement_writer(table, transaction, select, bound)
        writer.children = None
        return writer

    async def _child_table_writer(self, name: str, verb: str) -> OwnedTableWriter:
        self._state.check_cancelled()
        return self.owned_writer(await self._state.require_table_access(name, [verb]), self._state.transaction)

    async def apply_write_steps(self, compute: Callable[[], Awaitable[list[StatementStep]]]) -> list[StatementStep]:
        """Adds a statement's steps to the transaction, or commits them. They are computed again after a conflict."""
        transaction, at_once = self._state.transaction, self._state.mode is CommitMode.AT_ONCE

        async def attempt() -> list[StatementStep]:
            transaction.is_one_statement = at_once
            try:
                steps = await compute()
            except StaleRead as stale:
                await transaction.lock([StatementStep(stale.table, rows={key: [] for key in stale.keys})])
                raise
            finally:
                transaction.is_one_statement = False
            if (table := steps[0].table) is not None and not table.is_owned:
                await self._refuse_owned_table_keys(steps[0].rows)
            self._state.check_cancelled()
            await transaction.lock_and_verify(steps, at_once)
            transaction.add_steps(steps)
            return steps

        return await self.retry_conflicts(attempt, at_once)

    async def retry_conflicts[T](self, attempt: Callable[[], Awaitable[T]], commits: bool) -> T:
        """Retries after conflicts. An attempt keeps the locks of the earlier ones. Waits for locks do not count towards
        the time limit, and a change of leader that has used it up is followed by another attempt."""
        loop, locks = self._state.node.watchdog.loop, self._state.locks
        until, pause_s = loop.time() + self._state.timeout_s * RETRY_SHARE - locks.waited_s, CONFLICT_S
        attempts = 0
        while True:
            waited_s, attempts = locks.waited_s, attempts + 1
            must_roll_back = commits
            try:
                found = await attempt()
                if commits:
                    must_roll_back = False  # a commit ends the transaction even if it fails
                    await self._state.transaction.commit()
                return found
            except SqlError as error:
                is_passing = (
                    error.code in (*TRANSIENT, DEADLOCK[0])
                    if commits
                    else isinstance(error, StaleRead | TableRedefined) or _is_refusal(error)
                )
                is_owed = attempts < ATTEMPTS_MIN and error.message == CONFLICT[1] and not self._state.timeout_ms
                if not is_passing or (loop.time() - locks.waited_s > until and not is_owed):
                    raise
                if error.code == DEADLOCK[0] or isinstance(error, LockLost):
                    locks.release()
            finally:
                locks.drop_early()
                if must_roll_back:
                    self._state.transaction.roll_back()
            if locks.waited_s == waited_s:  # back off unless the attempt gained a lock
                await asyncio.sleep(random.uniform(0, pause_s))
                pause_s = min(2 * pause_s, CONFLICT_S_MAX)

    async def _refuse_owned_table_keys(self, keys: Iterable[str]) -> None:
        """Refuses writes to an owned table's keys through a table over a prefix, which the worker would allow."""
        if names := {found[1] for key in keys if (found := OWNED_KEY.match(key))}:
            visible = await self._state.node.visible_tables(self._state.user, frozenset(map(str.lower, names)), 0)
            if visible.blocks:
                raise (
                    TableClaimedError(min(visible.blocks))
                    if self._state.block.transaction_id not in visible.blocks
                    else _owned_key_error(names)
                )
            if owners := names & {
                *(one.catalog_name for one in visible.tables if one.is_owned),
                *visible.hidden,
                UNDO_LOGS,
            }:
                raise _owned_key_error(owners)


def _is_refusal(error: SqlError) -> bool:
    """Whether the cluster could not serve a command for the moment."""
    return type(error) is SqlError and error.code in TRANSIENT and error.message != CONFLICT[1]


def required_verbs(statement: dml.Insert | dml.Update) -> list[str]:
    if isinstance(statement, dml.Update):
        return ["UPDATE" if statement.assignments else "DELETE"]
    return ["INSERT", *["UPDATE"] * bool(statement.on_conflict and statement.on_conflict.assignments)]


def _owned_key_error(tables: set[str]) -> SqlError:
    return SqlError("42809", f'a key belongs to the SQL table "{min(tables)}": write to that table')
