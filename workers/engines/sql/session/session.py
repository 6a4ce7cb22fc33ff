"""Passes each statement of the SQL command or the PostgreSQL port to the part that runs it. Does I/O: it waits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import pyarrow as pa
from msgspec import msgpack, structs

from nodedb_node.native.clients import PAUSE_ALL, PAUSE_NONE, PAUSE_WRITES
from workers.engines.sql.ddl.index_check import RESULT
from workers.engines.sql.ddl.schema_changes import SchemaChanger
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.advisory import AdvisoryQuery
from workers.engines.sql.locks.session_locks import STATEMENT_TIMEOUT
from workers.engines.sql.parse import databases, dml, owned_ddl, plpgsql, postgres, view_statements
from workers.engines.sql.parse.effect_calls import effect_query
from workers.engines.sql.parse.kinds import Kind, classify, executed_statement
from workers.engines.sql.parse.locking import has_locking_clause
from workers.engines.sql.parse.scanner import identifiers_in_text
from workers.engines.sql.plan.statements import Setbacks
from workers.engines.sql.plan.subqueries import locking_subquery
from workers.engines.sql.read.lock_statement import lock_tables
from workers.engines.sql.read.locking_reads import RowLocker, Views
from workers.engines.sql.schema.claims import TableClaimedError
from workers.engines.sql.session import explain
from workers.engines.sql.session.databases import Databases
from workers.engines.sql.session.definitions import Definitions
from workers.engines.sql.session.do_blocks import Interpreter
from workers.engines.sql.session.effects import SessionEffects
from workers.engines.sql.session.known_settings import NEUTRAL_VALUES, WITHOUT_EFFECT, is_neutral
from workers.engines.sql.session.large_writes import LargeWrites
from workers.engines.sql.session.names import resolve_names, resolve_schemas
from workers.engines.sql.session.queries import Queries
from workers.engines.sql.session.state import (
    CommitMode,
    SessionBackend,
    SessionState,
    SnapshotUse,
    StatementResult,
)
from workers.engines.sql.session.views import ViewStatements
from workers.engines.sql.session.with_writes import WithWrites
from workers.engines.sql.session.writes import Writes
from workers.engines.sql.txn.transaction import Isolation, StatementStep
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.values.result_types import DEFINITION
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.storing import Texts
from workers.engines.sql.wire import UNVERIFIED, Denied, Way
from workers.engines.sql.write.constraints import validate_set_constraints
from workers.engines.sql.write.writes import QueryScope
from workers.sidecar.link import Refused

TRANSACTIONS = {  # command tags; the caller tracks the transaction and sets the CommitMode
    "BEGIN": "BEGIN", "START": "START TRANSACTION", "COMMIT": "COMMIT", "END": "COMMIT", "ROLLBACK": "ROLLBACK",
    "ABORT": "ROLLBACK", "SAVEPOINT": "SAVEPOINT", "RELEASE": "RELEASE", "DISCARD": "DISCARD ALL",
}  # fmt: skip
UNKNOWN_NAME = ("42703", "42P01", "42704")
PAUSE_POLL_S = 0.05
OWN_SESSION = "each SQL command has its own session: use the PostgreSQL port"
MODIFIERS = ("OR", "REPLACE", "TEMP", "TEMPORARY", "CONSTRAINT", "EVENT")
MISSING = dict.fromkeys(("TRIGGER", "RULE", "PROCEDURE", "FUNCTION"), "put the logic into the application")
MISSING |= {"EXTENSION": "gen_random_uuid() needs none"}


class Request(NamedTuple):
    """A statement on its way to its handler."""

    statement: postgres.Statement
    parameters: Sequence[str | None]
    is_locked: bool = False  # its locking clauses have been served, or it is a part of WITH without any


class Session(SessionState):
    """One client's SQL session, which runs one statement at a time."""

    def __init__(self, node: SessionBackend, user: bytes, database: str = "") -> None:
        super().__init__(node, user, database)
        self._queries = Queries(self)
        self._writes = Writes(self, self._queries)
        self._definitions = Definitions(self, self._queries, self._writes)
        self._large_writes = LargeWrites(self, self._queries, self._writes, self._definitions)
        self._databases = Databases(self, self._change_database)
        self.effects = SessionEffects(self, self._writes, self._definitions)
        self._views = ViewStatements(self, self._definitions, self)
        self.run_nested: Callable[[str], Awaitable[StatementResult]] = self.run_statement  # a statement of DO
        self.commit = self.effects.commit

    async def run_statement(self, text: str, parameters: Sequence[str | None] = ()) -> StatementResult:
        """Runs one statement, with values for $1, $2 and so on. Raises SqlError."""
        if query := effect_query(text):
            return await self.effects.run_calls(query, lambda rest: self.run_statement(rest, parameters))
        statement = postgres.parse(text)
        self.cancelled = False
        rows = await self._select_directly(statement, parameters) if statement.kind == "SelectStmt" else None
        if rows is not None:
            self.node.statement_counts[Way.COMPILED] += 1
            return StatementResult(f"SELECT {rows.num_rows}", rows)
        steps = len(self.transaction.steps)
        self.way, self.unverified = Way.COMPILED, {}
        answer = await self._run_as_statement(partial(self._dispatch_with_cut_names, statement, parameters))
        if classify(statement).is_counted:
            self.node.statement_counts[self.way] += 1
            if self.unverified:
                self.node.statement_counts[UNVERIFIED] += 1
                answer.unverified = [*self.unverified]
        answer.deferred = len(self.transaction.steps) - steps
        return answer

    async def _select_directly(
        self, statement: postgres.Statement, parameters: Sequence[str | None]
    ) -> pa.Table | None:
        try:
            return await self._queries.select_directly(await resolve_names(self, statement), parameters)
        except TableClaimedError:
            return None

    async def resolve_text(self, text: str, expands_views: bool = True) -> str:
        """Returns a statement with the names by which `tables` lists its objects. Raises SqlError."""
        resolving = partial(resolve_names if expands_views else resolve_schemas, self, postgres.parse(text))
        return (await self._definitions.retry_after_concurrent_ddl(resolving)).text

    async def resolve_table_name(self, text: str) -> str:
        """Takes a name as a statement has it. Raises SqlError."""
        resolved = postgres.parse(await self.resolve_text(f"TRUNCATE {text}"))
        return postgres.spelled_table_name(resolved.fields["relations"][0]["RangeVar"])

    async def describe_resolved(self, statement: postgres.Statement) -> pa.Schema | None:
        expanded = await resolve_names(self, statement, has_schemas_resolved=True, reads_rows=False)
        return await self._describe(expanded.text)

    async def run_resolved(self, statement: postgres.Statement) -> StatementResult:
        async def run() -> StatementResult:
            return await self._dispatch_statement(await resolve_names(self, statement, has_schemas_resolved=True), ())

        return await self._definitions.retry_after_concurrent_ddl(run)

    async def as_one_transaction(self, work: Callable[[], Awaitable[StatementResult]]) -> StatementResult:
        """Runs a statement that consists of several. Outside a block, it commits them together. Raises SqlError."""
        if self.mode is not CommitMode.AT_ONCE:
            return await work()
        self.mode, self.transaction.outlasts_statement = CommitMode.DEFERRED, True
        try:
            result = await work()
            await self.commit()
            return result
        finally:
            self.mode = CommitMode.AT_ONCE
            await self._definitions.roll_back()

    async def wait_while_paused(self, text: str, holds_reads: bool = True) -> None:
        """Returns when CLIENT PAUSE lets the statement begin. The node's deadline does not apply. Raises SqlError."""
        if self.node.pause_mode() == PAUSE_NONE:
            return
        self.cancelled, kind = False, classify(executed_statement(postgres.parse(text)))
        writes = kind.changes or kind is Kind.NOTIFY or effect_query(text)
        holding = (PAUSE_WRITES, PAUSE_ALL) if writes else (PAUSE_ALL,) if holds_reads else ()
        try:
            async with asyncio.timeout(self.timeout_ms / 1000 or None):
                while self.node.pause_mode() in holding:
                    await asyncio.sleep(PAUSE_POLL_S)
                    self.check_cancelled()
        except TimeoutError:
            raise SqlError(*STATEMENT_TIMEOUT) from None

    async def _run_as_statement[T](self, work: Callable[[], Awaitable[T]]) -> T:
        self.transaction.outlasts_statement |= self.mode is CommitMode.DEFERRED or (
            self.mode is CommitMode.READ_ONLY and self.transaction.is_isolated
        )
        self.locks.begin_statement(self.timeout_ms)
        try:
            return await self._definitions.retry_after_concurrent_ddl(work)
        except SqlError as error:
            if not error.code.startswith(("40", "57")):  # these already ask for a retry, or report a cancellation
                await self.block.raise_if_aborted()
            raise
        finally:
            if self.mode in (CommitMode.AT_ONCE, CommitMode.REFUSED):
                await self.locks.release_everywhere()

    async def _dispatch_with_cut_names(
        self, statement: postgres.Statement, parameters: Sequence[str | None]
    ) -> StatementResult:
        """Only a definition is searched for long names at once, and any other statement when it misses a name."""
        statement = await resolve_names(self, statement)
        if not (defines := classify(statement).defines):
            try:
                return await self._dispatch_statement(statement, parameters)
            except SqlError as error:
                if error.code not in UNKNOWN_NAME or not postgres.with_names_cut(statement.text)[1]:
                    raise
        elif owned_ddl.has_prefix_option(statement):  # a cut column would read another field
            return await self._dispatch_statement(statement, parameters)
        text, notice = postgres.with_names_cut(statement.text)
        found = await self._dispatch_statement(postgres.parse(text), parameters)
        is_told = notice and (self.dialect.postgres or defines)
        if not is_told:
            return found
        return structs.replace(found, notice="; ".join(filter(None, [notice, found.notice])))

    async def _dispatch_statement(
        self, statement: postgres.Statement, parameters: Sequence[str | None], is_locked: bool = False
    ) -> StatementResult:
        handler = HANDLERS.get(classify(statement), Session._refuse)
        return await handler(self, Request(statement, parameters, is_locked))

    async def _refuse(self, request: Request) -> StatementResult:
        _refuse_missing_features(request.statement)
        if verb := request.statement.verb:
            raise SqlError("0A000", f"{verb[:64]} is not supported")
        return StatementResult("", None)

    async def _run_query(self, request: Request) -> StatementResult:
        statement, parameters, is_locked = request
        if not is_locked and has_locking_clause(statement):
            return await self._with_row_locks(statement, parameters)
        return _selected(await self._queries.run_read_statement(statement, parameters, may_compile=not is_locked))

    async def _run_write(self, request: Request) -> StatementResult:
        statement, parameters, is_locked = request
        if not is_locked and has_locking_clause(statement):
            return await self._with_row_locks(statement, parameters)
        step = await (self._writes if is_locked else self._large_writes).run_write_statement(statement, parameters)
        count = len(step.rows) if step.count is None else step.count
        return StatementResult(f"{statement.verb}{' 0' * (statement.verb == 'INSERT')} {count}", step.result, count)

    async def _run_with_writes(self, request: Request) -> StatementResult:
        if not self.dialect.postgres:
            return await self._run_query(request)  # which refuses it

        def run_part(part: postgres.Statement) -> Awaitable[StatementResult]:
            return self._dispatch_statement(part, request.parameters, not has_locking_clause(part))

        return await WithWrites(self, self._queries, run_part).run(request.statement, self._writes)

    async def _run_table_statement(self, request: Request) -> StatementResult:
        if accepted := owned_ddl.parse_without_effect(statement := request.statement):
            return StatementResult(accepted[0], None, notice=accepted[1])
        _refuse_missing_features(statement)
        return await self._definitions.run_table_statement(statement.verb, statement.text)

    async def _define_by_query(self, request: Request) -> StatementResult:
        return await self._views.create(view_statements.parse(request.statement))

    async def _run_do(self, request: Request) -> StatementResult:
        self.use_postgres_dialect()
        program, self.check_result = plpgsql.parse_do(request.statement), None
        return await self.as_one_transaction(Interpreter(self, program, self.run_nested, self.roll_back_to_step).run)

    async def _refresh_view(self, request: Request) -> StatementResult:
        return await self._views.refresh(request.statement.fields)

    async def _create_database(self, request: Request) -> StatementResult:
        return await self._databases.create(databases.parse_create(request.statement.fields))

    async def _drop_database(self, request: Request) -> StatementResult:
        return await self._databases.drop(databases.parse_drop(request.statement.fields))

    async def _change_database(self, database: str, change: Callable[[SchemaChanger], Awaitable[None]]) -> None:
        async def change_without_notice(changer: SchemaChanger) -> str:
            await change(changer)
            return ""

        other = Session(self.node, self.user, database)
        other.timeout_ms, other.locks.timeout_ms = self.timeout_ms, self.locks.timeout_ms
        await other._run_as_statement(partial(other._definitions.change_definitions, "", change_without_notice))

    async def _run_maintenance(self, request: Request) -> StatementResult:
        """Tables have neither dead rows nor statistics."""
        request.statement.raise_if_unparsed()
        return StatementResult(request.statement.verb, None)

    async def _run_transaction_statement(self, request: Request) -> StatementResult:
        if (statement := request.statement).fields.get("kind", "").endswith("PREPARED"):
            raise SqlError("0A000", "prepared transactions are not supported")
        if classify(statement) is Kind.BEGIN and identifiers_in_text(statement.text) & {"repeatable", "serializable"}:
            raise SqlError("0A000", "the SQL command has only the isolation level READ COMMITTED", OWN_SESSION)
        return StatementResult(TRANSACTIONS[statement.verb], None)

    async def _run_explain(self, request: Request) -> StatementResult:
        runner = explain.Explain(self, self._queries, self._writes, request.parameters)
        execute = partial(self._dispatch_statement, parameters=request.parameters)
        return _selected(await runner.run(request.statement, execute))

    async def _run_describe(self, request: Request) -> StatementResult:
        statement, parameters, _ = request
        with self.transaction.unrecorded_reads(), self.sequences.dry_run():
            return _selected(await self._queries.run_read_statement(statement, parameters, False, locks=False))

    async def _run_channel_statement(self, request: Request) -> StatementResult:
        return await self.effects.run_channel_statement(request.statement)

    async def _run_lock(self, request: Request) -> StatementResult:
        if not self.dialect.postgres:
            return await self._refuse(request)
        await lock_tables(request.statement, self.transaction, self.locks, self.require_table_access)
        return StatementResult("LOCK TABLE", None)

    async def _refuse_copy(self, _: Request) -> StatementResult:
        raise SqlError("0A000", "COPY works only on the PostgreSQL port", "or use nodedb-node import and export")

    async def _run_show(self, request: Request) -> StatementResult:
        return _selected(await self._shown_rows(request.statement))

    async def _run_set(self, request: Request) -> StatementResult:
        return _set(request.statement)

    async def describe(self, text: str) -> pa.Schema | None:
        """Returns a statement's result columns, or None, without running it. Parameters count as NULL."""
        return await self._describe(await self.resolve_text(text))

    async def _describe(self, text: str) -> pa.Schema | None:
        kind = classify(statement := postgres.parse(text := dml.returning_query(text) or text))
        if kind is Kind.CHECK:
            return RESULT
        if kind is Kind.EXPLAIN:
            return explain.COLUMNS
        if kind is Kind.SHOW:
            return (await self._shown_rows(statement)).schema
        if not kind.gives_rows:
            return None
        self.locks.begin_statement(self.timeout_ms)
        await self.block.raise_if_aborted()
        visible = await self._definitions.retry_after_concurrent_ddl(
            partial(self.visible_tables, identifiers_in_text(text))
        )
        try:
            return await self._queries.describe_query(visible, text, [None] * 0xFFFF)
        except SqlError as error:
            if error.code not in UNKNOWN_NAME or (short := postgres.with_names_cut(text)[0]) == text:
                raise
        return await self._describe(short)

    def cancel(self) -> None:
        """Cancels the running statement with SQLSTATE 57014."""
        self.cancelled = True
        self.locks.cancel()
        self._queries.stop()

    async def note_failure(self, error: SqlError, client: str) -> None:
        """Puts a refusal for lack of rights into ACL LOG."""
        if error.code == "42501":
            with suppress(Refused):
                await self.node.note_denial(Denied(self.user, client, error.denied, self.database))

    async def tables(self, names: frozenset[str] | None = None) -> dict[str, pa.Schema]:
        """Returns the tables that the user may read. A read-only transaction above READ COMMITTED may be a dump,
        which must not pass for complete, so there the others are listed too, without columns."""
        self.locks.begin_statement(self.timeout_ms)
        visible = await self._definitions.retry_after_concurrent_ddl(partial(self.visible_tables, names))
        tables = sorted(visible.tables, key=lambda table: table.name)
        may_be_dump = self.snapshot_use is not SnapshotUse.NEVER and self.transaction.is_isolated
        others = dict.fromkeys(sorted(visible.hidden), pa.schema([])) if may_be_dump and names is None else {}
        return others | {
            one.name: arrow_schema_for_table(one).with_metadata({DEFINITION: msgpack.encode(one)}) for one in tables
        }

    async def _shown_rows(self, statement: postgres.Statement) -> pa.Table:
        name = statement.fields["name"]
        if name == "tables":
            names = sorted(one.name for one in (await self.visible_tables()).tables if one.is_table)
            return pa.table({"name": pa.array(names, pa.string())})
        raise SqlError("42704", f'unrecognized configuration parameter "{name}"')

    async def _run_set_constraints(self, request: Request) -> StatementResult:
        names, defers = owned_ddl.parse_set_constraints(request.statement.text)
        names = [name.lower() for name in names]
        if names:
            validate_set_constraints((await self.visible_tables()).tables, names, defers)
        if self.mode is CommitMode.DEFERRED:
            await self.transaction.set_constraint_timing(names, defers)
        return StatementResult("SET CONSTRAINTS", None)

    async def insert_copy_batch(self, table: str, columns: list[str], rows: list[Texts], locks_table: bool) -> None:
        """Inserts a batch of COPY. Raises SqlError."""
        values, table = [list(one) for one in zip(*rows, strict=True)], await self.resolve_table_name(table)
        self.cancelled = False
        await self._run_as_statement(partial(self._large_writes.insert_copy_batch, table, columns, values, locks_table))

    async def _with_row_locks(self, statement: postgres.Statement, parameters: Sequence[str | None]) -> StatementResult:
        """Runs a statement that has locking clauses."""
        self.check_writable()
        mode = self.mode
        take, text, plan = self.take, statement.text, partial(self._queries.select_compiled, statement, parameters)

        async def select(query: str, views: Views) -> pa.Table:
            self._queries.views, self.take = views, None
            return await self._queries.query_rows(
                query, parameters, QueryScope(StatementStep() if self.transaction.is_isolated else None)
            )

        async def attempt() -> StatementResult:
            locker = RowLocker(self.transaction, self.locks, select, self.require_table_access)
            locker.commits_at_once = at_once
            if not self.transaction.is_isolated and not isinstance(found := await plan(locker), Setbacks):
                return StatementResult(f"SELECT {found.num_rows}", found)
            if not self.transaction.is_isolated and (inner := locking_subquery(text)):
                locker.commits_at_once = False
                with suppress(UnsupportedByPlan):
                    found = await self._queries.select_compiled(inner.query, parameters, locker)
                    if not isinstance(found, Setbacks):
                        return await self._dispatch_statement(
                            postgres.parse(inner.with_result(found)), parameters, True
                        )
            names = identifiers_in_text(text)
            tables = frozenset(
                one.name.lower() for one in (await self.visible_tables(names)).tables if one.is_kept_in_memory
            )
            plain, self._queries.views = await locker.lock(text, tables)
            self.take = take
            return await self._dispatch_statement(postgres.parse(plain), parameters, is_locked=True)

        async def attempt_in_block() -> StatementResult:
            first_step = len(self.transaction.steps)
            try:
                found = await attempt()
                await self.transaction.verify_locked_rows(first_step)
            except SqlError:
                self.transaction.roll_back_to_step(first_step)
                raise
            return found

        self.mode, at_once = CommitMode.DEFERRED, mode is CommitMode.AT_ONCE and not take
        try:
            if at_once:
                return await self._writes.retry_conflicts(attempt, True)
            if self.transaction.outlasts_statement and not take:
                return await self._writes.retry_conflicts(attempt_in_block, False)
            return await attempt()
        finally:
            self.mode, self.take, self._queries.views = mode, take, {}

    async def call_advisory_lock_function(
        self, query: AdvisoryQuery, evaluate: Callable[[str], Awaitable[pa.Table]]
    ) -> StatementResult:
        """Runs a query with advisory lock functions. Its locks get their own step, even in a read-only transaction.
        Raises SqlError."""
        step = len(self.transaction.steps)
        self.locks.begin_statement(self.timeout_ms)
        try:
            found = await evaluate(await query.run(self.locks, step, evaluate))
        except SqlError:
            self.locks.release(step)
            raise
        self.transaction.add_step(StatementStep())
        return StatementResult(f"SELECT {found.num_rows}", found, deferred=1)

    def set_isolation(self, isolation: Isolation) -> None:
        """Sets the isolation level, which must stay the same until the transaction ends."""
        self.transaction.isolation = isolation

    async def roll_back_to_step(self, steps: int) -> None:
        """Undoes all but the first steps. Raises SqlError if some are committed already."""
        if lost := self.transaction.late_rollback_error(steps):
            raise lost
        self.locks.begin_statement(0)
        await self.block.roll_back_to_step(steps)
        self.transaction.roll_back_to_step(steps)
        await self.locks.release_everywhere(steps)

    async def abort(self) -> None:
        """ROLLBACK. Raises SqlError after it if some writes are committed already."""
        lost = self.transaction.late_rollback_error()
        await self._definitions.roll_back()
        if lost:
            raise lost

    async def close(self) -> None:
        self.effects.stop_listening()
        try:
            await self._definitions.roll_back()
        finally:
            await self.locks.release_all_advisory()


HANDLERS: dict[Kind, Callable[[Session, Request], Awaitable[StatementResult]]] = {
    Kind.QUERY: Session._run_query,
    Kind.SET_CONFIG: Session._run_query,
    Kind.SUMMARIZE: Session._run_query,
    Kind.DESCRIBE: Session._run_describe,
    Kind.EXPLAIN: Session._run_explain,
    Kind.WRITE: Session._run_write,
    Kind.WITH_WRITES: Session._run_with_writes,
    Kind.COPY: Session._refuse_copy,
    Kind.TRUNCATE: Session._run_table_statement,
    Kind.CREATE_OR_ALTER: Session._run_table_statement,
    Kind.OTHER_DEFINITION: Session._run_table_statement,
    Kind.CREATE_DATABASE: Session._create_database,
    Kind.DROP_DATABASE: Session._drop_database,
    Kind.DEFINITION_BY_QUERY: Session._define_by_query,
    Kind.DO: Session._run_do,
    Kind.REFRESH: Session._refresh_view,
    Kind.CHECK: Session._run_table_statement,
    Kind.MAINTENANCE: Session._run_maintenance,
    Kind.LOCK: Session._run_lock,
    Kind.LISTEN: Session._run_channel_statement,
    Kind.NOTIFY: Session._run_channel_statement,
    Kind.BEGIN: Session._run_transaction_statement,
    Kind.END: Session._run_transaction_statement,
    Kind.SAVEPOINT: Session._run_transaction_statement,
    Kind.RELEASE: Session._run_transaction_statement,
    Kind.DISCARD: Session._run_transaction_statement,
    Kind.SET: Session._run_set,
    Kind.SET_CONSTRAINTS: Session._run_set_constraints,
    Kind.SHOW: Session._run_show,
}


def _selected(rows: pa.Table) -> StatementResult:
    return StatementResult(f"SELECT {rows.num_rows}", rows)


def _refuse_missing_features(statement: postgres.Statement) -> None:
    verb = statement.verb
    kind = "PROCEDURE" if verb == "CALL" else ""
    if verb in ("CREATE", "DROP", "ALTER"):
        kind = next((one.text.upper() for one in statement.tokens[1:] if one.text.upper() not in MODIFIERS), "")
    if kind in MISSING:
        raise SqlError("0A000", f"{kind.lower()}s are not supported", MISSING[kind])


def _set(statement: postgres.Statement) -> StatementResult:
    """SET and RESET of the SQL command, whose session ends with them."""
    verb, name = statement.verb, statement.fields.get("name", "")
    if name in NEUTRAL_VALUES:
        constants = postgres.find_nodes(statement.fields, "A_Const")
        is_harmless = all(is_neutral(name, postgres.constant_kind_and_text(one)[1] or "") for one in constants)
    else:
        is_harmless = name == "application_name" or bool(WITHOUT_EFFECT.fullmatch(name))
    if verb == "SET" and not is_harmless:
        raise SqlError("0A000", f"SET {name[:64]} would have no effect", OWN_SESSION)
    return StatementResult(verb, None)
