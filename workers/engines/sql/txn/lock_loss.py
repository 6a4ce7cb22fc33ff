"""Keeps a commit from being applied after its session has lost a lock. Does I/O: it waits.

The marks of a single step prove that it is still right, whatever became of its locks. But a later step may rely on a
lock in ways that no mark shows, and so may anything under an advisory lock. All those commits check the mark of
LOSS_KEY, which the lock table writes before it grants a lost lock again.

Invariant: such a commit is applied before the next holder has one of the session's locks, or never.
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


class LockLost(SqlError):
    """Another session may have had one of the transaction's locks. Repeating the commit does not help."""

    def __init__(self) -> None:
        super().__init__(*CONFLICT)


async def commit_while_locked(
    keys: KeyClient, locks: SessionLocks | None, marks: Marks, commands: Sequence[Command], is_one_step: bool
) -> None:
    """Commits if the marks hold and the session has its locks. Raises SqlError."""
    if not (locks and commands) or (is_one_step and not locks.relies_on_advisory):
        await (keys.commit_without_watch(commands) if commands and not marks else keys.commit(marks, commands))
        return
    loss_mark = (await keys.watch_key_versions([*marks, LOSS_KEY]))[LOSS_KEY]
    if not await locks.are_still_held(loss_mark):
        raise LockLost
    try:
        await keys.commit(marks | {LOSS_KEY: loss_mark}, commands)
    except (SqlError, asyncio.CancelledError) as error:
        if not isinstance(error, SqlError) or error.code == UNKNOWN[0]:
            locks.keep_until(_stop_commit_under_way(keys.separate_client()))
        raise


async def _stop_commit_under_way(keys: KeyClient) -> None:
    """Ends the commit's mark, since a release of its locks would not."""
    while True:
        try:
            await keys.commit_without_watch(ANNOUNCE_LOSS)
            return
        except SqlError:
            await asyncio.sleep(RETRY_S)
        finally:
            keys.release()
