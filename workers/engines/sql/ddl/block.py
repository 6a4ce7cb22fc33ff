"""Makes changes of definitions part of a session's transaction. Does I/O: it waits.

The block claims a table (claims.py) before it changes the definition or stores any of the table's keys, and logs how to
restore those keys (txn/undo_log.py). So a new kind of change needs no code for its rollback. The block holds a lock
while it is open. Other sessions wait for that lock, and end the block themselves if its claims are still there.

Invariant: the state key alone decides whether a block has committed, and it is written together with the block's last
rows. No other session writes a claimed table, or reads it once its committed columns or indexes may have changed.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import NamedTuple, Protocol

from msgspec import structs

from workers.engines.sql.ddl.batches import retry_transient
from workers.engines.sql.ddl.leases import PUBLICATION
from workers.engines.sql.locks.session_locks import WHOLE_TRANSACTION, SessionLocks
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.schema.owned_keys import fences_prefix, sequence_keys
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.fences import bump_schema_fences
from workers.engines.sql.txn.marks import ConnectionPool, KeyClient
from workers.engines.sql.txn.transaction import StatementStep, Transaction
from workers.engines.sql.txn.undo_log import SET, UndoLog
from workers.engines.sql.wire import CatalogChange, Changes, ClaimTables, Declare, EndClaims, Redefine, RestoreTables

SINGLE_CHANGE = PUBLICATION + 1  # the step for the lock of a block within a publication


class SharedCatalog(Protocol):
    """The definitions that all nodes share. Methods raise SqlError."""

    connections: ConnectionPool  # connections to the worker, exempt from ACLs

    async def latest_definitions(self, names: frozenset[str] | None, block: int | None = None) -> list[Table]: ...
    async def uncommitted_ddl_changes(self, block: int) -> Changes: ...
    async def change_catalog(self, asked: CatalogChange) -> None: ...
    async def apply_level(self) -> int: ...


class RestartStatement(Exception):
    """The statement has locked further tables, so it must begin again with their current definitions."""


class Checkpoint(NamedTuple):
    """The state before a statement that may store keys."""

    steps: list[StatementStep]
    records: int  # the length of the undo log
    definitions: dict[str, Table | None]


class DdlTransactionBlock:
    """One session's view of the catalog, and its uncommitted changes. Methods raise SqlError."""

    def __init__(self, catalog: SharedCatalog, transaction: Transaction, locks: SessionLocks) -> None:
        self._catalog, self._transaction, self._locks = catalog, transaction, locks
        self.log = UndoLog()
        self._exclusive = set[str]()  # claimed names that no other session can still be writing to
        self._readable = set[str]()  # those of them that other sessions may still read
        self._checkpoints = list[Checkpoint]()
        self._has_changed = False  # something was changed since the last checkpoint

    @property
    def transaction_id(self) -> int:
        """The id of the open DDL transaction, or 0."""
        return self.log.block

    async def _run_with_key_client[T](self, work: Callable[[KeyClient], Awaitable[T]]) -> T:
        keys = KeyClient(self._catalog.connections)
        try:
            return await retry_transient(partial(work, keys))
        finally:
            keys.release()

    async def _change_catalog(self, asked: CatalogChange) -> None:
        await retry_transient(partial(self._catalog.change_catalog, asked))

    async def _fetch_uncommitted_ddl(self, block: int) -> Changes:
        return await retry_transient(partial(self._catalog.uncommitted_ddl_changes, block))

    # ---- statements ----

    async def latest_definitions(self, names: frozenset[str] | None) -> list[Table]:
        return await self._catalog.latest_definitions(names, self.transaction_id)

    async def declare(self, asked: Declare) -> None:
        """Creates or drops tables over a prefix."""
        if self.transaction_id:
            await self._catalog.change_catalog(structs.replace(asked, block=self.transaction_id))
        else:
            await self._commit_change(asked)

    async def _commit_change(self, asked: Declare | Redefine) -> None:
        """Changes the catalog outside a block. The catalog checks no marks, so under an advisory lock the change gets
        a block of its own. That ends at once, and the table stays usable while an index is built."""
        if not self._locks.relies_on_advisory:
            await self._catalog.change_catalog(asked)
            return
        log = UndoLog(await self._lock_new_block(SINGLE_CHANGE))
        try:
            await self._run_with_key_client(log.begin)
            await self._catalog.change_catalog(structs.replace(asked, block=log.block))
            await Transaction(self._catalog.connections, self._locks).commit(log)
        finally:
            try:
                await self.finish(log.block)
            finally:
                self._locks.release(SINGLE_CHANGE)

    async def _lock_new_block(self, step: int) -> int:
        number = 1 + secrets.randbits(62)
        await self._locks.acquire({_block_lock_name(number): Strength.UPDATE}, step)
        return number

    async def redefine(self, asked: Redefine, is_cleanup: bool = False) -> None:
        """Publishes new definitions, after claiming their tables if a block is open. A cleanup is right even after the
        loss of a lock. Raises RestartStatement."""
        asked = structs.replace(asked, block=self.transaction_id)
        if asked.is_trial or (is_cleanup and not self.transaction_id):
            await self._catalog.change_catalog(asked)
            return
        if not self.transaction_id:
            await self._commit_change(asked)
            return
        names = {one.name.lower() for one in (*asked.tables, *asked.removed) if one.version > 1}
        await self.claim_tables(names - self._readable)
        self._has_changed, counters = True, await self._sequence_keys(asked.tables)
        await self._catalog.change_catalog(asked)
        self._exclusive.update(table.name.lower() for table in asked.tables)
        if new := await self._sequence_keys(asked.tables) - counters:
            await self._run_with_key_client(partial(self.log.record, commands=[(b"INCR", key.encode()) for key in new]))

    async def _sequence_keys(self, tables: list[Table]) -> set[str]:
        """Returns the tables' sequence keys. Increments are not logged, so a new key's undo record is written with its
        definition."""
        names = {table.name.lower() for table in tables if sequence_keys(table)}
        return {key for table in await self._owned_tables(names) for key in sequence_keys(table)} if names else set()

    async def checkpoint(self) -> None:
        """Opens the block if necessary, and notes the state for `roll_back_to_step`."""
        records, changes = 0, Changes()
        if self.transaction_id:
            records, changes = (
                await self._run_with_key_client(self.log.record_count),
                await self._fetch_uncommitted_ddl(self.transaction_id),
            )
        else:
            self.log.block = await self._lock_new_block(WHOLE_TRANSACTION)
            await self._run_with_key_client(self.log.begin)
        definitions = {name: current for name, (_, current) in changes.items()}
        self._checkpoints.append(Checkpoint([*self._transaction.steps], records, definitions))
        self._has_changed = False

    async def claim_tables(self, names: Iterable[str], allows_reads: bool = False) -> None:
        """Takes these tables for the block, and stores its deferred rows if they depend on them. Raises
        RestartStatement."""
        wanted, transaction = {name.lower() for name in names}, self._transaction
        stores = not wanted.isdisjoint(involved := transaction.involved_tables())
        wanted |= involved if stores else set()
        if await self._lock_out_sessions(wanted, allows_reads and not stores):
            raise RestartStatement
        if wanted and (transaction.has_watched_keys or stores):
            tables = await self._owned_tables(wanted)
            transaction.forget_row_counts(tables)
            await transaction.unwatch_prefixes(
                [prefix for one in tables for prefix in (one.prefix, one.index_entries_prefix)]
            )
        if stores:
            self._has_changed = True
            await transaction.flush_before_commit(self.log)

    async def _owned_tables(self, names: set[str]) -> list[Table]:
        return [
            table
            for table in await retry_transient(partial(self.latest_definitions, frozenset(names)))
            if table.is_owned
        ]

    async def _lock_out_sessions(self, wanted: set[str], allows_reads: bool) -> bool:
        """Waits for the tables' writers. The fences stop those that have lost their locks. Returns whether any claim is
        new or stricter."""
        if not (names := wanted - (self._exclusive if allows_reads else self._exclusive - self._readable)):
            return False
        await self._locks.acquire(dict.fromkeys(map(self._locks.table_lock, names), Strength.UPDATE), WHOLE_TRANSACTION)
        if fenced := [name for name in self._transaction.fenced if name.lower() in names]:
            # The claim gives the tables new versions, after which the marks of their fences cannot be renewed.
            await self._transaction.check_prefixes(
                [*map(fences_prefix, await self._owned_tables({*map(str.lower, fenced)}))]
            )
        await self._change_catalog(ClaimTables(self.transaction_id, sorted(names), allows_reads))
        tables = await self._owned_tables(names)
        await self._transaction.unwatch_prefixes([*map(fences_prefix, tables)])
        for table in tables:
            await self._run_with_key_client(partial(bump_schema_fences, table=table, set_command=SET))
        self._exclusive.update(names)
        self._readable = self._readable | names if allows_reads else self._readable - names
        return True

    def note_stored_rows(self) -> None:
        """Says that the running statement stores rows, which must be undone if it begins again."""
        self._has_changed = True

    # ---- rollbacks and the end ----

    async def raise_if_aborted(self) -> None:
        """Raises Aborted if another session has rolled the open block back, so that its tables may have vanished."""
        if self._checkpoints:
            await self._run_with_key_client(self.log.require_open)

    async def restart_statement(self) -> None:
        if self._has_changed:
            await self._restore_definitions(self._checkpoints[-1])
            self._has_changed = False

    async def roll_back_to_step(self, steps: int) -> None:
        """Undoes the statements after the first steps. Their tables stay claimed."""
        if undone := [one for one in self._checkpoints if len(one.steps) >= steps]:
            await self._restore_definitions(undone[0])
            del self._checkpoints[-len(undone) :]

    async def _restore_definitions(self, checkpoint: Checkpoint) -> None:
        await self._undo_writes(self.log, checkpoint.records)
        await self._change_catalog(RestoreTables(self.transaction_id, checkpoint.definitions))
        self._transaction.replace_steps(checkpoint.steps)

    async def _undo_writes(self, log: UndoLog, kept: int) -> None:
        while await self._run_with_key_client(partial(log.undo_last_record, kept=kept)):
            pass

    def close(self) -> int:
        """Returns the block's number, for `finish`."""
        number, self.log.block = self.transaction_id, 0
        self._exclusive, self._checkpoints, self._has_changed = set(), [], False
        self._readable = set()
        return number

    async def has_ended(self, block: int, waits: bool) -> bool:
        """Whether another session's block has ended, or has lost its session."""
        return await self._locks.is_free(_block_lock_name(block), waits)

    async def finish(self, block: int) -> Changes | None:
        """Ends a block of any session. Returns its changes if it has committed, and rolls it back otherwise."""
        log = UndoLog(block)
        has_committed = await self._run_with_key_client(log.abort_unless_committed)
        changes = await self._fetch_uncommitted_ddl(block)
        if not has_committed:
            await self._undo_writes(log, 0)
        if changes:
            await self._change_catalog(EndClaims(block, has_committed))
        if has_committed:
            await self._run_with_key_client(log.delete_commit_record)
        return changes if has_committed else None


def _block_lock_name(block: int) -> str:
    return f"block {block}"
