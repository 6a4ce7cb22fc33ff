"""Runs a session's statements on whole tables, and ends the transactions that may contain them. Does I/O: it waits."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import pyarrow as pa

from workers.engines.sql.ddl import table_statements
from workers.engines.sql.ddl.batches import BatchRunner
from workers.engines.sql.ddl.block import DdlTransactionBlock, RestartStatement
from workers.engines.sql.ddl.definitions import DraftContext
from workers.engines.sql.ddl.leases import LeaseDrain, locks_for_change
from workers.engines.sql.ddl.schema_changes import SchemaChanger
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import ddl, owned_ddl, postgres
from workers.engines.sql.rewrite.former_rules import describe_former_parts
from workers.engines.sql.schema.claims import TableClaimedError
from workers.engines.sql.schema.table import Table
from workers.engines.sql.session.queries import Queries
from workers.engines.sql.session.state import CommitMode, SessionState, StatementResult
from workers.engines.sql.session.writes import Writes
from workers.engines.sql.txn.marks import UNKNOWN
from workers.engines.sql.txn.transaction import TOO_LARGE, StatementStep, Transaction
from workers.engines.sql.wire import Changes, Declare
from workers.engines.sql.write.owned_writes import OwnedTableWriter
from workers.engines.sql.write.writes import QueryScope


class Definitions:
    """The DDL of one session. Methods raise SqlError."""

    def __init__(self, state: SessionState, queries: Queries, writes: Writes) -> None:
        self._state, self._queries, self._writes = state, queries, writes

    async def require_table_access(self, name: str, verbs: list[str]) -> Table:
        return await self._state.require_table_access(name, verbs)

    def owned_writer(self, table: Table, transaction: Transaction) -> OwnedTableWriter:
        return self._writes.owned_writer(table, transaction)

    async def run_table_statement(self, word: str, text: str) -> StatementResult:
        if self._state.mode is CommitMode.READ_ONLY and word != "CHECK":
            self._state.check_writable()
        if (statement := owned_ddl.parse(text)) is None:
            return await self.change_definitions("CREATE TABLE", partial(self._declare_table, text))
        batches = self._state.batch_runner()
        if isinstance(statement, owned_ddl.NamedObjectsStatement) and word == "TRUNCATE":
            return await self._truncate(statement, batches)
        if isinstance(statement, owned_ddl.NamedObjectsStatement) and word in ("CHECK", "REINDEX"):
            problems = await table_statements.check_or_reindex(self, batches, statement)
            if problems is not None:
                table = await self.require_table_access(statement.names[0].lower(), [])
                return StatementResult(f"SELECT {problems.num_rows}", problems, notice=describe_former_parts(table))
            table = await self.require_table_access(statement.names[0].lower(), ["UPDATE"])
            if not any(one.lacks_order for one in table.indexes):
                return StatementResult(statement.tag, None)
            return await self.change_definitions(statement.tag, lambda changer: changer.order_indexes(table.name))
        if (
            isinstance(statement, owned_ddl.Alter)
            and (await self._state.visible_tables(frozenset([statement.table.lower()]))).hidden
        ):
            raise SqlError("42501", f"permission denied for table {statement.table}", "", statement.table)
        if self._state.mode is CommitMode.REFUSED and (
            statement.tag == "DROP TABLE" or (isinstance(statement, owned_ddl.Alter) and statement.destroys_values)
        ):
            self._state.check_writable()
        is_concurrent = any("concurrent" in fields for fields in postgres.parse(text).tree.values())
        return await self.change_definitions(
            statement.tag, lambda changer: table_statements.run_ddl(self, changer, statement), is_concurrent
        )

    async def retry_after_concurrent_ddl[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs the work, and retries it after waiting for any transaction that is changing one of its tables."""
        while True:
            try:
                return await work()
            except TableClaimedError as claimed:
                if not await self._state.block.has_ended(claimed.block, waits=True):
                    raise
                await self._delete_obsolete_keys(await self._state.block.finish(claimed.block))

    async def change_definitions(
        self, tag: str, change: Callable[[SchemaChanger], Awaitable[str]], is_concurrent: bool = False
    ) -> StatementResult:
        """Runs DDL through `change`, which may return a notice. In autocommit, a block is opened only on demand."""
        block = self._state.block
        if self._state.mode is not CommitMode.DEFERRED:
            try:
                notice = await self._retry_until_tables_claimed(change, is_concurrent)
                await self.commit()
            finally:
                await self.roll_back()
            return StatementResult(tag, None, notice=notice)
        await block.checkpoint()
        notice = await self._retry_until_tables_claimed(change, is_concurrent)
        self._state.transaction.add_step(StatementStep())
        return StatementResult(tag, None, notice=notice)

    async def _retry_until_tables_claimed(
        self, change: Callable[[SchemaChanger], Awaitable[str]], is_concurrent: bool
    ) -> str:
        async def attempt() -> str:
            await self._state.block.restart_statement()
            return await change(
                await self._schema_changer(self._state.block, self._state.check_cancelled, is_concurrent)
            )

        while True:
            with suppress(RestartStatement):
                return await self.retry_after_concurrent_ddl(attempt)

    async def _schema_changer(
        self, block: DdlTransactionBlock, check_cancelled: Callable[[], None], is_concurrent: bool = False
    ) -> SchemaChanger:
        batches = BatchRunner(self._state.node.connections, self._state.node.fences, check_cancelled, block.log)
        return SchemaChanger(
            block,
            self._state.user,
            batches,
            self._select_without_parameters,
            self._state.dialect,
            DraftContext(await self._state.node.apply_level(), self._state.dialect.zone, self._state.database),
            self.prepare_for_ddl,
            LeaseDrain(self._state.locks, check_cancelled, is_concurrent),
            self._state.mode is not CommitMode.DEFERRED,
        )

    async def _delete_obsolete_keys(self, changes: Changes | None) -> None:
        """Deletes obsolete keys. After a failure they stay unread, until the table's name is dropped or reused."""
        with suppress(SqlError):
            block = DdlTransactionBlock(self._state.catalog, self._state.transaction, self._state.locks)
            await (await self._schema_changer(block, lambda: None)).clean_up(changes or {})

    async def _declare_table(self, text: str, changer: SchemaChanger) -> str:
        if self._state.block.transaction_id and isinstance(wanted := ddl.parse(text), ddl.Create):
            await changer.purge_dropped_table(wanted.table.name)
        await self.run_declaration(text)
        return ""

    async def run_declaration(self, text: str) -> None:
        await self._state.block.declare(Declare(self._state.user, text))

    async def _select_without_parameters(self, text: str, scope: QueryScope) -> pa.Table:
        return await self._queries.query_rows(text, (), scope)

    async def prepare_for_ddl(self, tables: list[str], needs_block: bool, allows_reads: bool = False) -> None:
        """Prepares a change of these tables, by claims in a block, and otherwise by locks. Raises RestartStatement."""
        if needs_block and not self._state.block.transaction_id and self._state.mode is not CommitMode.DEFERRED:
            await self._state.block.checkpoint()
        if self._state.block.transaction_id:
            await self._state.block.claim_tables(tables, allows_reads)
            return
        if self._state.locks.not_yet_held(wanted := locks_for_change(self._state.locks, tables)):
            await self._state.locks.acquire(wanted, len(self._state.transaction.steps))
            raise RestartStatement  # an earlier change may have ended since the statement read the definitions
        if not self._state.transaction.fenced.isdisjoint(tables) or (
            needs_block and self._state.transaction.has_written
        ):
            await self._state.transaction.commit_early()

    async def _truncate(self, statement: owned_ddl.NamedObjectsStatement, batches: BatchRunner) -> StatementResult:
        self._state.check_writable()

        async def compute_write_steps() -> list[StatementStep]:
            found, tables = list[StatementStep](), await table_statements.tables_to_truncate(self, statement)
            await self._state.lock_tables((table.name for table in tables), Strength.UPDATE)
            for table in tables:
                found.append(step := StatementStep(table))
                writer = self._writes.owned_writer(table, self._state.transaction)
                await writer.truncate(table_statements.sequences_to_restart(table, statement), step)
            return found

        try:
            await self._writes.apply_write_steps(compute_write_steps)
            return StatementResult(statement.tag, None)
        except SqlError as error:
            if error.code != TOO_LARGE[0]:
                raise
            if self._state.mode is CommitMode.DEFERRED:
                raise SqlError(*TOO_LARGE[:2], "TRUNCATE has no limit outside a transaction block") from None
        await table_statements.truncate_in_batches(self, batches, statement)
        return StatementResult(statement.tag, None)

    async def commit(self) -> None:
        """Commits the deferred writes together with the changes of definitions. Raises SqlError."""
        transaction, log = self._state.transaction, self._state.block.log
        lost = transaction.late_rollback_error()
        self._state.locks.begin_statement(0)
        try:
            await transaction.commit(log if log.block else None)
        except SqlError as error:
            if lost is None or error.code == UNKNOWN[0]:
                raise
            # The client must not retry.
            raise SqlError(lost.code, f"{error.message}; {lost.message}", lost.hint) from None
        finally:
            await self.roll_back()

    async def roll_back(self) -> None:
        """Ends the transaction, and undoes what it has not committed. If its block cannot be finished now, the next
        session that needs one of the tables does that."""
        self._state.transaction.roll_back()
        self._state.locks.begin_statement(0)
        changes = None
        try:
            if block := self._state.block.close():
                with suppress(SqlError):
                    changes = await self._state.block.finish(block)
        finally:
            await self._state.locks.release_everywhere()
        if changes:
            await self._delete_obsolete_keys(changes)
