"""Runs the parts of a statement that has WITH and writes, one after the other. Does I/O: it waits.

Invariant: all its writes take effect or none, and no part reads what another has written, except through RETURNING.
Queries run without the statement's steps. A write needs them for its constraints, so it may not name their tables.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, walk_nodes
from workers.engines.sql.parse.with_writes import Part, split_parts
from workers.engines.sql.session.queries import Queries
from workers.engines.sql.session.state import CommitMode, SessionState, StatementResult
from workers.engines.sql.session.writes import Writes
from workers.engines.sql.values.result_types import as_input_table

Run = Callable[[Statement], Awaitable[StatementResult]]


class WithWrites:
    """One such statement. Methods raise SqlError."""

    def __init__(self, state: SessionState, queries: Queries, run: Run) -> None:
        self._state, self._queries, self._run = state, queries, run
        self._first_step, self._check_result = len(state.transaction.steps), state.check_result

    async def run(self, statement: Statement, writes: Writes) -> StatementResult:
        state, mode, parts = self._state, self._state.mode, split_parts(statement)
        if state.take:
            raise SqlError("0A000", "the query of a cursor cannot write")
        state.check_writable()
        names = frozenset(one.name for one in parts[:-1])
        for table in (one for one in (await state.visible_tables(names)).tables if one.name.lower() in names):
            raise SqlError(
                "0A000", f'an entry of WITH cannot have the name of "{table.name}" in a statement that writes'
            )
        state.mode = CommitMode.DEFERRED
        try:
            return await writes.retry_conflicts(partial(self._attempt, parts), mode is CommitMode.AT_ONCE)
        finally:
            state.mode, state.check_result, self._queries.common = mode, self._check_result, {}

    async def _attempt(self, parts: list[Part]) -> StatementResult:
        self._state.check_result, self._queries.common = None, {}
        try:
            for part in parts:
                found = await (self._write if part.writes else self._read)(part.statement)
                if part.name and (rows := found.table) is not None:
                    if len(part.columns) > rows.num_columns:
                        raise SqlError("42P10", f'WITH query "{part.name}" has fewer columns than names')
                    self._queries.common[part.name] = as_input_table(
                        rows, [*part.columns, *rows.column_names[len(part.columns) :]]
                    )
            if self._check_result and found.table is not None:
                self._check_result(found.table)
        except SqlError:
            self._state.transaction.roll_back_to_step(self._first_step)
            raise
        return found

    async def _write(self, statement: Statement) -> StatementResult:
        written = {
            step.table.name.lower()
            for step in self._state.transaction.steps[self._first_step :]
            if step.table and step.rows
        }
        for name in written & {one["relname"].lower() for one in walk_nodes(statement.tree) if "relname" in one}:
            raise SqlError(
                "0A000", f'a write cannot use "{name}" after an entry of WITH has changed it', "send two statements"
            )
        return await self._run(statement)

    async def _read(self, statement: Statement) -> StatementResult:
        transaction, steps = self._state.transaction, [*self._state.transaction.steps]
        if not any(step.rows for step in steps[self._first_step :]):
            return await self._run(statement)
        transaction.replace_steps(steps[: self._first_step])
        found = await self._run(statement)
        transaction.replace_steps([*steps, *transaction.steps[self._first_step :]])
        return found
