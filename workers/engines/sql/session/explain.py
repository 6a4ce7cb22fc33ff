"""EXPLAIN, which lets a statement find its rows in its usual way and prints the plans. Does I/O: it waits.

Invariant: without ANALYZE it writes and locks nothing, draws from no sequence, and is no read of its transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import pyarrow as pa

from workers.engines.sql.database import NotInMemory
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import dml, postgres
from workers.engines.sql.parse.duckdb_text import is_only_planned, split_explain
from workers.engines.sql.parse.kinds import Kind, classify
from workers.engines.sql.parse.locking import has_locking_clause, split_locking_clauses
from workers.engines.sql.parse.scanner import QUERY_STARTS, WRITES, identifiers_in_text
from workers.engines.sql.plan.statements import Setbacks
from workers.engines.sql.plan.subqueries import locking_subquery
from workers.engines.sql.session.queries import Queries
from workers.engines.sql.session.state import Explanation, SessionState, StatementResult
from workers.engines.sql.session.writes import Writes
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.write.writes import QueryScope

COLUMNS = pa.schema([("explain_key", pa.string()), ("explain_value", pa.string())])
OWN_WORDS = {"explain", "analyze", "analyse", "true", "on"}  # other options are those of duckdb's plans


class _QueryExplained(Exception):
    """Ends a write at the query for its rows."""


class Explain:
    """One such statement. Methods raise SqlError."""

    def __init__(self, state: SessionState, queries: Queries, writes: Writes, parameters: Sequence[str | None]) -> None:
        self._state = state
        self._queries = queries
        self._writes = writes
        self._parameters = parameters

    async def run(
        self, explain: postgres.Statement, execute: Callable[[postgres.Statement], Awaitable[StatementResult]]
    ) -> pa.Table:
        prefix, text = split_explain(explain.text)
        statement = postgres.parse(text)
        is_write = classify(statement) in (Kind.WRITE, Kind.WITH_WRITES)
        has_options = not identifiers_in_text(prefix) <= OWN_WORDS
        if not is_write and statement.verb not in (*QUERY_STARTS, "DESCRIBE", "SUMMARIZE", "PIVOT", "UNPIVOT"):
            raise SqlError("0A000" if statement.tree else "42601", "EXPLAIN needs a query, INSERT, UPDATE or DELETE")
        if is_write and has_options:
            raise SqlError("0A000", "EXPLAIN of a write has only the option ANALYZE")
        self._state.explanation = explanation = Explanation("" if is_write else prefix, has_options, [])
        now = asyncio.get_running_loop().time
        began_s = now()
        try:
            if is_only_planned(explain):
                await self._find_rows(statement, explanation)
            elif is_write and not self._state.dialect.postgres:
                raise SqlError("0A000", "EXPLAIN ANALYZE of a write works only on the PostgreSQL port")
            else:
                result = await execute(statement)
                if is_write or not self._state.way:  # duckdb's plans have their own figures
                    explanation.rows.append(("analyzed", f"{result.tag} in {(now() - began_s) * 1000:.1f} ms"))
        finally:
            self._state.explanation = None
        explanation.rows.extend(("unverified", operation) for operation in self._state.unverified)
        if statement.verb in WRITES:
            explanation.rows.append(("write", f"{statement.verb.title()} on {dml.parse(text).write.table}"))
        if has_locking_clause(statement):
            explanation.rows.append(("locks", split_locking_clauses(text)[1].name.lower()))
        return pa.table([*zip(*dict.fromkeys(explanation.rows), strict=True)], schema=COLUMNS)

    async def _find_rows(self, statement: postgres.Statement, explanation: Explanation) -> None:
        if classify(statement) is Kind.WITH_WRITES:
            raise SqlError("0A000", "EXPLAIN of a write with WITH needs ANALYZE", "its parts depend on each other")
        state = self._state
        may_compile = not (state.transaction.is_isolated and has_locking_clause(statement))
        try:
            with state.transaction.unrecorded_reads(), state.sequences.dry_run(), suppress(_QueryExplained):
                if statement.verb not in WRITES:
                    await self._queries.run_read_statement(statement, self._parameters, may_compile, locks=False)
                    return
                if may_compile and has_locking_clause(statement) and (inner := locking_subquery(statement.text)):
                    rows = await self._queries.select_compiled(inner.query, self._parameters)
                    if not isinstance(rows, Setbacks):
                        with suppress(UnsupportedByPlan):
                            statement = postgres.parse(inner.with_result(rows))
                await self._writes.find_rows(statement, self._parameters, self._explain_query)
        except NotInMemory as error:
            explanation.rows.append(("memory", error.message))

    async def _explain_query(self, text: str, scope: QueryScope) -> pa.Table:
        await self._queries.query_rows(f"EXPLAIN {text}", self._parameters, scope._replace(step=None))
        raise _QueryExplained
