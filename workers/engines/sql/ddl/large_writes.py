"""Runs a write that exceeds one transaction of the node, in batches. Does I/O: it waits.

A block (block.py) has claimed the tables, so no other session sees the batches, and its undo log takes them back after
a failure. Invariant: the statement selects its rows before the first batch, and its foreign keys act and are checked
after the last. Unique values are checked with each batch.
"""

from __future__ import annotations

import pickle
import zlib
from collections.abc import Awaitable, Callable
from functools import partial

import pyarrow as pa

from workers.engines.sql.database import ANSWER_BYTES_MAX
from workers.engines.sql.ddl.batches import KEYS_MAX, retry_transient
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.dml import Insert, Update
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.fences import SchemaFenceCache
from workers.engines.sql.txn.marks import UNKNOWN
from workers.engines.sql.txn.transaction import TOO_LARGE, ForeignKeyChange, StatementStep, Transaction
from workers.engines.sql.txn.undo_log import Aborted, UndoLog
from workers.engines.sql.write import constraints
from workers.engines.sql.write.owned_writes import OwnedTableWriter, PendingRows
from workers.engines.sql.write.referential_actions import run_actions

References = list[ForeignKeyChange]


def tables_to_claim(name: str, tables: list[Table]) -> list[str]:
    """The tables that a write to this one may change, and those that share a foreign key with them."""
    keys, written = [key for table in tables for key in table.foreign_keys], [name]
    for parent in written:
        written += {key.child for key in keys if key.parent == parent and (key.on_delete or key.on_update)} - {*written}
    pairs = [{key.child, key.parent} for key in keys]
    return sorted({name}.union(*(pair for pair in pairs if not pair.isdisjoint(written))))


class LargeWrite:
    """One statement. Methods raise SqlError."""

    def __init__(
        self,
        writer: OwnedTableWriter,
        transaction: Transaction,
        fences: SchemaFenceCache,
        log: UndoLog,
        check_cancelled: Callable[[], None],
    ) -> None:
        """The transaction is the writer's, and not the session's: each batch commits it."""
        self._writer, self._transaction, self._fences, self._log = writer, transaction, fences, log
        self._check_cancelled = check_cancelled

    async def run(self, pending: PendingRows, statement: Insert | Update | None) -> tuple[int, pa.Table | None]:
        """Returns the number of changed rows, and the rows of RETURNING. COPY has no statement."""
        count, results, result_bytes, upserted = 0, list[pa.Table](), 0, set[str]()
        unchecked = list[bytes]()
        is_upsert = isinstance(statement, Insert) and bool(statement.on_conflict and statement.on_conflict.assignments)

        async def write(reader: CachingRowReader, part: range) -> tuple[StatementStep, References]:
            changes, step = await pending.changes(reader, part), reader.step
            if not upserted.isdisjoint(change.key for change in changes):
                raise SqlError("21000", "ON CONFLICT DO UPDATE command cannot affect row a second time")
            step.count = len(changes)
            references = await self._writer.stage_changes(reader, changes)
            if statement and statement.returning:
                step.result = await self._writer.compute_returning(changes, statement.alias, statement.returning, step)
            return step, references

        for start in range(0, max(pending.total, 1), KEYS_MAX):
            for step, references in await self._store(write, range(start, min(start + KEYS_MAX, pending.total))):
                count += step.count or 0
                upserted.update(step.rows if is_upsert else ())
                unchecked += [_pack(references)] if references else []
                if step.result is not None:
                    results.append(step.result.combine_chunks())
                    result_bytes += step.result.nbytes
            if result_bytes > ANSWER_BYTES_MAX:
                raise SqlError("54000", f"RETURNING can give at most {ANSWER_BYTES_MAX >> 20} MiB")
        await self._enforce_foreign_keys(unchecked)
        return count, pa.concat_tables(results) if results else None

    async def _enforce_foreign_keys(self, batches: list[bytes]) -> None:
        async def act(references: References, reader: CachingRowReader, part: range) -> bytes:
            assert self._writer.children is not None
            return _pack((await run_actions(reader, references[part.start : part.stop], self._writer.children))[1])

        async def check(references: References, reader: CachingRowReader, part: range) -> None:
            await constraints.check_foreign_keys(reader, references[part.start : part.stop])

        unchecked = list[bytes]()
        for references in map(_unpack, batches):
            unchecked += await self._store(partial(act, references), range(len(references)))
        for references in map(_unpack, unchecked):
            await self._store(partial(check, references), range(len(references)))

    async def _store[T](self, work: Callable[[CachingRowReader, range], Awaitable[T]], part: range) -> list[T]:
        """Commits the step that `work` fills, in halves if it is too large. Returns the results of `work`."""
        try:
            return [await retry_transient(partial(self._attempt, work, part))]
        except SqlError as error:
            if error.code != TOO_LARGE[0] or len(part) < 2:
                raise
        middle = len(part) // 2
        return await self._store(work, part[:middle]) + await self._store(work, part[middle:])

    async def _attempt[T](self, work: Callable[[CachingRowReader, range], Awaitable[T]], part: range) -> T:
        self._check_cancelled()
        transaction, step = self._transaction, StatementStep(self._writer.table)
        try:
            found = await work(CachingRowReader(transaction, self._fences, step), part)
            if step.commands or step.followers:
                transaction.add_steps([step, *step.followers])
                await transaction.commit_undoably(self._log)
            return found
        except SqlError as error:
            if error.code == UNKNOWN[0]:  # a batch must not be applied twice
                raise Aborted from None
            raise
        finally:
            transaction.roll_back()


def _pack(references: References) -> bytes:
    """A million references would take hundreds of megabytes as objects."""
    return zlib.compress(pickle.dumps(references), 1)


def _unpack(data: bytes) -> References:
    return list(pickle.loads(zlib.decompress(data)))
