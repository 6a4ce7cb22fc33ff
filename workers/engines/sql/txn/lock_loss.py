"""Keeps a commit from being applied after its session has lost a lock. Does I/O: it waits.

The lock table writes LOSS_KEY before it grants a lost lock again. So a commit takes that key's mark, and then has the
table confirm its locks. Invariant: a commit under an advisory lock is applied before the next holder has it, or never.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.leases import ANNOUNCE_LOSS, LOSS_KEY
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.schema.table import Command
from workers.engines.sql.txn.marks import CONFLICT, UNKNOWN, KeyClient, Marks

RETRY_S = 0.2


class RowLockLost(SqlError):
    """Another session may have had one of the transaction's locks. Repeating the commit does not help."""

    def __init__(self) -> None:
        super().__init__(*CONFLICT)


async def commit_while_locked(
    keys: KeyClient, locks: SessionLocks | None, marks: Marks, commands: Sequence[Command], needs_row_locks: bool
) -> None:
    """Commits if the marks hold and the session has its advisory locks. Raises SqlError."""
    if not (locks and commands and (needs_row_locks or locks.relies_on_advisory)):
        await keys.commit(marks, commands)
        return
    loss_mark = await keys.watch_key_versions([LOSS_KEY])
    if not await locks.are_still_held() and needs_row_locks:
        raise RowLockLost
    try:
        await keys.commit(marks | loss_mark, commands)
    except SqlError as error:
        if error.code == UNKNOWN[0] and locks.relies_on_advisory:
            await _stop_commit_under_way(keys)
        raise


async def _stop_commit_under_way(keys: KeyClient) -> None:
    """Ends the commit's mark, since a release of its locks would not. While the lock table's vShard cannot be reached,
    the lease runs out, which closes the client's connection."""
    while True:
        try:
            return await keys.commit_without_watch(ANNOUNCE_LOSS)
        except SqlError:
            await asyncio.sleep(RETRY_S)
