"""The rows and unique values that decide a statement's outcome, even if it writes none. Does I/O: it waits.

Other sessions' writes are invisible until they commit, and show only as locks. Invariant: a statement skips a row or
reports a violation only after the transactions that were writing its dependencies have ended.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from workers.engines.sql.locks.session_locks import SessionLocks, change_lock_name, key_lock_name
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.schema.table import Command
from workers.engines.sql.txn.marks import KeyClient

READS_MAX = 256  # in one pipeline


@dataclass(eq=False, slots=True)
class Dependencies:
    """All steps of a statement share one."""

    tables: set[str] = field(default_factory=set)  # other tables whose rows violate a foreign key
    rows: dict[str, Strength] = field(default_factory=dict)  # the existing rows to lock, by key
    # For the entry of each wanted unique value, the key of the committed row that has it, or None.
    holders: dict[str, str | None] = field(default_factory=dict)
    has_skipped_row: bool = False  # by ON CONFLICT DO NOTHING

    def add_row(self, key: str, strength: Strength) -> None:
        self.rows[key] = max(strength, self.rows.get(key, strength))

    async def confirm_holders(self, locks: SessionLocks, keys: KeyClient) -> bool:
        """Waits for the writers of the unique values, and returns whether the same rows still have them. As in
        PostgreSQL, it keeps no lock, and does not wait for a row that is only locked. Raises SqlError."""
        holders = [*self.holders.items()]
        await locks.wait_until_free([change_lock_name(row) if row else key_lock_name(entry) for entry, row in holders])
        for at in range(0, len(holders), READS_MAX):
            batch = holders[at : at + READS_MAX]
            replies = await keys.call([_presence_command(entry, row) for entry, row in batch])
            if [*map(bool, replies)] != [bool(row) for _, row in batch]:
                return False
        return True


def _presence_command(entry: str, row: str | None) -> Command:
    if row is None or row == entry:
        return b"EXISTS", entry.encode()
    return b"SISMEMBER", entry.encode(), row.encode()
