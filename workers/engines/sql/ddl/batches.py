"""Goes through all keys under a prefix of an owned table, in transactions of their own. Does I/O: it waits.

Invariant: each key that exists throughout is in a batch that committed. A key may be in several.
"""

from __future__ import annotations

import asyncio
import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import TypeVar

from workers.engines.sql.database import TRANSIENT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.read.owned_reads import CachingRowReader
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.fences import SchemaFenceCache, TableRedefined
from workers.engines.sql.txn.marks import UNKNOWN, ConnectionPool
from workers.engines.sql.txn.transaction import TOO_LARGE, StatementStep, Transaction
from workers.engines.sql.txn.undo_log import Aborted, UndoLog

Work = Callable[[CachingRowReader, list[str]], Awaitable[None]]  # fills the reader's step; it must be safe to repeat
T = TypeVar("T")

KEYS_MAX = 1_000  # keys per batch
SCAN_KEYS = b"8192"
PAUSE_S = 0.05
PATIENCE_S = 30.0  # retries stop after this long without progress
GLOB_SIGNS = re.compile(r"[\\*?\[\]]")


def is_transient_error(error: SqlError) -> bool:
    """Whether work that is safe to repeat should be tried again."""
    return error.code in (*TRANSIENT, UNKNOWN[0]) and not isinstance(error, TableRedefined | Aborted)


async def retry_transient(attempt: Callable[[], Awaitable[T]]) -> T:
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
    ) -> None:
        """`log` is the undo log of the transaction that the batches belong to."""
        self.transaction, self.fences, self._check_cancelled = Transaction(connections), fences, check_cancelled
        self._connections, self._size, self.log = connections, KEYS_MAX, log or UndoLog()

    def nested_runner(self, ignores_cancel: bool = False) -> BatchRunner:
        """Returns another runner, whose batches can run while one of this runner's is open."""
        return BatchRunner(
            self._connections, self.fences, (lambda: None) if ignores_cancel else self._check_cancelled, self.log
        )

    async def scan_keys(self, prefix: str) -> AsyncIterator[list[bytes]]:
        """Yields batches of the keys under a prefix."""
        keys, cursor, pattern = self.transaction.keys, b"0", GLOB_SIGNS.sub(r"\\\g<0>", prefix).encode() + b"*"
        while True:
            self._check_cancelled()
            command = b"SCAN", cursor, b"MATCH", pattern, b"COUNT", SCAN_KEYS
            ((cursor, found),) = await retry_transient(partial(keys.call, [command]))
            keys.release()
            if found:
                yield found
            if cursor == b"0":
                return

    async def run_over_prefix(self, table: Table, prefix: str, work: Work) -> None:
        waiting = list[str]()
        async for found in self.scan_keys(prefix):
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
            await (transaction.commit_undoably(self.log) if self.log.block else transaction.commit())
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

    async def delete_keys(self, table: Table, keys: list[str]) -> None:
        await self.run(table, keys, _delete_batch)


async def _delete_batch(reader: CachingRowReader, keys: list[str]) -> None:
    reader.step.commands += [(b"DEL", key.encode()) for key in keys]
