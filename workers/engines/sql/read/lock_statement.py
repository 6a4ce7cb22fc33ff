"""The locks that LOCK TABLE takes. Does I/O: it waits.

Invariant: modes that conflict in PostgreSQL conflict here. The four strengths cannot tell all eight modes apart, so the
modes from SHARE UPDATE EXCLUSIVE to EXCLUSIVE all exclude writers and each other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse.postgres import Statement, find_nodes, table_name
from workers.engines.sql.txn.transaction import StatementStep, Transaction

# Indexed by PostgreSQL's lock mode minus 1.
STRENGTHS = (Strength.KEY_SHARE, *[Strength.SHARE] * 2, *[Strength.NO_KEY_UPDATE] * 4, Strength.UPDATE)


async def lock_tables(
    statement: Statement,
    transaction: Transaction,
    locks: SessionLocks,
    permitted: Callable[[str, list[str]], Awaitable[object]],
) -> None:
    """permitted: raises unless the user may run statements with these verbs on a table. Raises SqlError."""
    strength, waits = STRENGTHS[statement.fields["mode"] - 1], "nowait" not in statement.fields
    for relation in find_nodes(statement.fields, "RangeVar"):
        name = table_name(relation)
        await permitted(name, ["UPDATE"] * (strength is not Strength.KEY_SHARE))
        if not await locks.acquire({locks.table_lock(name): strength}, len(transaction.steps), waits):
            raise SqlError("55P03", f'could not obtain lock on relation "{name}"')
    transaction.add_step(StatementStep())
