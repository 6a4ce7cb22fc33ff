"""Continues a transaction that has outgrown one of the node's as a block with an undo log. Does I/O: it waits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import pyarrow as pa

from workers.engines.sql.ddl.large_writes import LargeWrite, tables_to_claim
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import dml, postgres
from workers.engines.sql.plan.plans import BoundPlan
from workers.engines.sql.schema.names import check_target_names
from workers.engines.sql.session.definitions import Definitions
from workers.engines.sql.session.queries import TIMED_OUT, Queries
from workers.engines.sql.session.state import CommitMode, SessionState
from workers.engines.sql.session.writes import NO_STATEMENT, Writes, required_verbs
from workers.engines.sql.txn.transaction import TOO_LARGE, StatementStep, Transaction
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.write.owned_writes import OwnedTableWriter, PendingRows
from workers.engines.sql.write.writes import QueryScope


class LargeWrites:
    """Runs one session's writes, and repeats in batches those that were too large. Methods raise SqlError."""

    def __init__(self, state: SessionState, queries: Queries, writes: Writes, definitions: Definitions) -> None:
        self._state, self._queries, self._writes, self._definitions = state, queries, writes, definitions

    async def run_write_statement(self, given: postgres.Statement, parameters: Sequence[str | None]) -> StatementStep:
        try:
            return await self._writes.run_write_statement(given, parameters)
        except SqlError as error:
            if error.code != TOO_LARGE[0] or not _allows_batches(given):
                raise
            statement, _, source, _, _ = dml.parse(given.text)
            if not await self._can_spill(statement.table):
                raise

        async def select(writer: OwnedTableWriter) -> PendingRows:
            if isinstance(statement, dml.Update):
                return await writer.rows_to_update(statement, StatementStep(writer.table))
            return await writer.rows_to_insert(statement, StatementStep(writer.table))

        return await self._run_in_block(statement.table, select, statement, self._state.bind_plan(source, parameters))

    async def insert_copy_batch(self, table: str, columns: list[str], values: list[Texts], locks_table: bool) -> None:
        """The names have their capitals."""
        target = await self._state.require_table_access(table.lower(), ["INSERT"])
        check_target_names(target, table, columns)
        if locks_table and target.is_owned:
            names = tables_to_claim(table, await self._state.block.latest_definitions(None))
            await self._state.lock_tables(names, Strength.UPDATE)
        table = table.lower()
        columns = [column.lower() for column in columns]
        try:
            await self._writes.insert_copy_batch(table, columns, values)
            return
        except SqlError as error:
            if error.code != TOO_LARGE[0] or not await self._can_spill(table):
                raise

        async def select(writer: OwnedTableWriter) -> PendingRows:
            return writer.rows_to_copy(columns, values)

        await self._run_in_block(table, select, None, self._state.bind_plan(NO_STATEMENT, ()))

    async def _can_spill(self, table: str) -> bool:
        """The SQL command must reply within its deadline, and other commands may write a table over a prefix."""
        state = self._state
        if not state.dialect.postgres:
            return False
        return (await state.require_table_access(table, [])).is_owned

    async def _run_in_block(
        self,
        name: str,
        select: Callable[[OwnedTableWriter], Awaitable[PendingRows]],
        statement: dml.Insert | dml.Update | None,
        bound: BoundPlan,
    ) -> StatementStep:
        state, outcome, transaction = self._state, StatementStep(), Transaction(self._state.node.connections)
        transaction.last_values = state.transaction.last_values
        check_cancelled = partial(self._check_cancelled, asyncio.get_running_loop().time())

        async def query(text: str, scope: QueryScope) -> pa.Table:  # each has the whole time limit
            return await self._queries.select_with_timeout(bound.frame.parameters)(text, scope)

        async def attempt(_: object) -> str:
            table = await state.require_table_access(name, required_verbs(statement) if statement else ["INSERT"])
            names = tables_to_claim(table.name, await state.block.latest_definitions(None))
            await self._definitions.prepare_for_ddl([*names, *state.transaction.involved_tables()], True)
            writer = self._writes.statement_writer(table, transaction, query, bound)
            pending = await select(writer)
            await state.block.claim_tables(names)  # an isolated transaction has watched the tables again
            state.block.note_stored_rows()
            write = LargeWrite(writer, transaction, state.node.fences, state.block.log, check_cancelled)
            outcome.count, outcome.result = await write.run(pending, statement)
            if state.check_result is not None and outcome.result is not None:
                state.check_result(outcome.result)
            return ""

        if state.mode is CommitMode.AT_ONCE:
            state.locks.release()  # two statements that raise their locks on a table would deadlock
        await self._definitions.change_definitions("", attempt)
        return outcome

    def _check_cancelled(self, begun: float) -> None:
        self._state.check_cancelled()
        if 0 < self._state.timeout_ms / 1000 < asyncio.get_running_loop().time() - begun:
            raise SqlError(*TIMED_OUT)


def _allows_batches(statement: postgres.Statement) -> bool:
    """A subquery in RETURNING or ON CONFLICT would see the earlier batches."""
    if not statement.tree:
        return False
    clauses = [value for name, value in statement.fields.items() if name.startswith(("returning", "onConflict"))]
    return not postgres.find_nodes(clauses, "SubLink")
