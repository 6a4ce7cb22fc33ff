"""Goes through all keys under a prefix of an owned table, in transactions of their own. Does I/O: it waits.

Invariant: each key that exists throughout is in a batch that committed. A key may be in several.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.schema.owned_keys import buckets_prefix
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.fences import SchemaFenceCache, TableRedefined
from workers.engines.sql.txn.marks import UNKNOWN, ConnectionPool
from workers.engines.sql.txn.transaction import TOO_LARGE, StatementStep, Transaction
from workers.engines.sql.txn.undo_log import Aborted, UndoLog
from workers.engines.sql.values.ordered_keys import OrderedIndex, row_key_of_member

Work = Callable[[CachingRowReader, list[str]], Awaitable[None]]  # fills the reader's step; it must be safe to repeat

KEYS_MAX = 1_000  # keys per batch
SCAN_KEYS = b"8192"
PAUSE_S = 0.05
PATIENCE_S = 30.0  # retries stop after this long without progress
GLOB_SIGNS = re.compile(r"[\\*?\[\]]")


def is_transient_error(error: SqlError) -> bool:
    """Whether work that is safe to repeat should be tried again."""
    return error.code in (*TRANSIENT, UNKNOWN[0]) and not isinstance(error, TableRedefined | Aborted)


async def retry_transient[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """Retries the attempt during leader changes and conflicts. Raises SqlError."""
    until = asyncio.get_running_loop().time() + PATIENCE_S
    while True:
        try:
            return await attempt()
        except SqlError as error:
            if not is_transient_error(error) or asyncio.get_running_loop().time() > until:
                raise
        await asyncio.sleep(random.uniform(0, PAUSE_S))


class BatchRunner:
    """Processes a table's keys in batches, each in its own transaction. Methods raise SqlError."""

    def __init__(
        self,
        connections: ConnectionPool,
        fences: SchemaFenceCache,
        check_cancelled: Callable[[], None],
        log: UndoLog | None = None,
        locks: SessionLocks | None = None,
    ) -> None:
        """`log` is the undo log of the transaction that the batches belong to. With `locks`, each batch is a commit of
        that session."""
        self.transaction = Transaction(connections, locks)
        self.fences = fences
        self._check_cancelled = check_cancelled
        self._locks = locks
        self.is_undoable = True  # otherwise a rollback of the log's transaction only stops further batches
        self._connections, self._size, self.log = connections, KEYS_MAX, log or UndoLog()

    def nested_runner(self, ignores_cancel: bool = False) -> BatchRunner:
        """Returns another runner, whose batches can run while one of this runner's is open."""
        return BatchRunner(
            self._connections,
            self.fences,
            (lambda: None) if ignores_cancel else self._check_cancelled,
            self.log,
            self._locks,
        )

    @property
    def _keeps_undo_log(self) -> bool:
        return bool(self.log.block) and self.is_undoable

    async def scan_keys(self, *prefixes: str) -> AsyncIterator[list[bytes]]:
        """Yields batches of the keys under prefixes of equal length, in one walk over all keys."""
        signs = (GLOB_SIGNS.sub(r"\\\g<0>", own[0]) if len({*own}) == 1 else "?" for own in zip(*prefixes, strict=True))
        keys, cursor, pattern = self.transaction.keys, b"0", "".join(signs).encode() + b"*"
        starts = tuple(map(str.encode, prefixes))
        while True:
            self._check_cancelled()
            command = b"SCAN", cursor, b"MATCH", pattern, b"COUNT", SCAN_KEYS
            ((cursor, found),) = await retry_transient(partial(keys.call, [command]))
            keys.release()
            if found := [key for key in found if key.startswith(starts)]:
                yield found
            if cursor == b"0":
                return

    async def scan_members(self, bucket: bytes) -> AsyncIterator[list[bytes]]:
        """Yields batches of the members in one bucket of an ordered index."""
        keys, start = self.transaction.keys, b"-"
        while True:
            self._check_cancelled()
            command = b"ZRANGEBYLEX", bucket, start, b"+", b"LIMIT", b"0", b"%d" % KEYS_MAX
            (found,) = await retry_transient(partial(keys.call, [command]))
            keys.release()
            if found:
                yield found
            if len(found or ()) < KEYS_MAX:
                return
            start = b"(" + found[-1]

    async def scan_rows(self, table: Table) -> AsyncIterator[list[bytes]]:
        """Yields batches of the rows' keys. An ordered primary key that names the rows lists them without a walk over
        other keys. In any other index, a row could move behind the scan."""
        primary = next((one for one in table.indexes if one.is_ordered and not one.number), None)
        if primary is None:
            async for keys in self.scan_keys(table.prefix):
                yield keys
            return
        for bucket in OrderedIndex(table, primary).buckets:
            async for members in self.scan_members(bucket):
                yield [row_key_of_member(table, member).encode() for member in members]

    async def run_over_rows(self, table: Table, work: Work) -> None:
        await self._run_over(table, self.scan_rows(table), work)

    async def run_over_prefix(self, table: Table, prefix: str, work: Work) -> None:
        await self._run_over(table, self.scan_keys(prefix), work)

    async def _run_over(self, table: Table, batches: AsyncIterator[list[bytes]], work: Work) -> None:
        waiting = list[str]()
        async for found in batches:
            waiting += [key.decode(errors="replace") for key in found]
            while len(waiting) >= KEYS_MAX:
                await self.run(table, waiting[:KEYS_MAX], work)
                del waiting[:KEYS_MAX]
        await self.run(table, waiting, work)

    async def run(self, table: Table, keys: list[str], work: Work) -> None:
        while keys:
            self._check_cancelled()
            keys = keys[await retry_transient(partial(self._commit_next_batch, table, keys, work)) :]

    async def _commit_next_batch(self, table: Table, keys: list[str], work: Work) -> int:
        """Batches shrink after a conflict, so that they get through among other writes. Returns the number of keys."""
        transaction, some = self.transaction, keys[: self._size]
        try:
            reader = CachingRowReader(transaction, self.fences, StatementStep(table))
            await work(reader, some)
            await reader.watch_table_definition(some[0])
            transaction.add_step(reader.step)
            if self.log.block and not self.is_undoable:
                transaction.add_step(StatementStep(locked=await self.log.watch_for_rollback(transaction.keys)))
            await (transaction.commit_undoably(self.log) if self._keeps_undo_log else transaction.commit())
        except SqlError as error:
            self._size = max(1, len(some) // 4)
            if error.code == TOO_LARGE[0] and len(some) > 1:
                return 0
            raise
        finally:
            transaction.roll_back()
        self._size = min(2 * self._size, KEYS_MAX)
        return len(some)

    async def delete_prefix(self, table: Table, prefix: str) -> None:
        await self.run_over_prefix(table, prefix, _delete_batch)

    async def delete_index_entries(self, table: Table) -> None:
        if self._keeps_undo_log:
            buckets = [key async for keys in self.scan_keys(buckets_prefix(table)) for key in keys]
            await self._empty_buckets(table, buckets)
        await self.delete_prefix(table, table.index_entries_prefix)

    async def delete_buckets(self, table: Table, buckets: list[str]) -> None:
        if self._keeps_undo_log:
            await self._empty_buckets(table, [*map(str.encode, buckets)])
        else:
            await self.delete_keys(table, buckets)

    async def _empty_buckets(self, table: Table, buckets: list[bytes]) -> None:
        """An undo log cannot keep a whole bucket, so it loses its members in batches."""
        for bucket in buckets:
            async for members in self.scan_members(bucket):
                await self.run(table, [bucket.decode()], partial(_remove_members, members))

    async def delete_keys(self, table: Table, keys: list[str]) -> None:
        await self.run(table, keys, _delete_batch)


async def _delete_batch(reader: CachingRowReader, keys: list[str]) -> None:
    reader.step.commands += [(b"DEL", key.encode()) for key in keys]


async def _remove_members(members: list[bytes], reader: CachingRowReader, buckets: list[str]) -> None:
    reader.step.commands += [(b"ZREM", bucket.encode(), *members) for bucket in buckets]
