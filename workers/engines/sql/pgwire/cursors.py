"""Results that clients fetch incrementally: portals, and cursors made by DECLARE. Pure.

Invariant: a cursor ends with its transaction, unless it was declared WITH HOLD or outside a block. A rollback closes
the cursors of the part that it undoes.
"""

from __future__ import annotations

import pyarrow as pa
from msgspec import Struct

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.around_queries import parse_fetch
from workers.engines.sql.parse.postgres import Statement

CURSORS_MAX = 100


class Portal(Struct):
    """A statement's result, and how much of it the client has fetched."""

    tag: str
    table: pa.Table | None = None
    at: int = 0
    holds: bool = False

    @property
    def rows_left(self) -> int:
        return 0 if self.table is None else self.table.num_rows - self.at

    def next_rows(self, most: int) -> pa.Table:
        """Returns up to `most` further rows."""
        assert self.table is not None, "a statement without rows has no next ones"
        is_whole = not self.at and most >= self.table.num_rows
        part = self.table if is_whole else self.table.slice(self.at, min(most, self.rows_left))
        self.at += part.num_rows
        return part


class ClientCursors:
    """The cursors of one client."""

    def __init__(self) -> None:
        self._open: dict[str, Portal] = {}
        self._uncommitted = dict[str, int]()  # the transaction's own cursors, with the number of savepoints before each

    @property
    def has_rows(self) -> bool:
        return any(portal.rows_left for portal in self._open.values())

    def open(self, name: str, portal: Portal, holds: bool, savepoints: int) -> None:
        if name in self._open:
            raise SqlError("42P03", f'cursor "{name}" already exists')
        if len(self._open) >= CURSORS_MAX:
            raise SqlError("53400", f"{CURSORS_MAX} cursors are open: close some")
        portal.holds = holds
        self._open[name] = portal
        self._uncommitted[name] = savepoints

    def find(self, name: str) -> Portal:
        """Raises SqlError."""
        if name not in self._open:
            raise SqlError("34000", f'portal "{name}" does not exist')
        return self._open[name]

    def close(self, name: str | None = None) -> None:
        """Closes one cursor, or all."""
        if name is None:
            self._open.clear()
            self._uncommitted.clear()
        elif self._open.pop(name, None) is None:
            raise SqlError("34000", f'cursor "{name}" does not exist')
        else:
            self._uncommitted.pop(name, None)

    def roll_back_to(self, savepoint: int) -> None:
        """Savepoints count from 1."""
        for name in [name for name, before in self._uncommitted.items() if before >= savepoint]:
            self.close(name)

    def release_savepoints(self, kept: int) -> None:
        self._uncommitted = {name: min(before, kept) for name, before in self._uncommitted.items()}

    def end_transaction(self, has_committed: bool) -> None:
        for name in [*self._uncommitted]:
            if not (has_committed and self._open[name].holds):
                self.close(name)
        self._uncommitted.clear()

    def fetch(self, statement: Statement) -> Portal:
        """FETCH or MOVE; raises SqlError."""
        name, count = parse_fetch(statement)
        part = self.find(name).next_rows(count)
        return Portal(f"{statement.verb} {part.num_rows}", part if statement.verb == "FETCH" else None)
