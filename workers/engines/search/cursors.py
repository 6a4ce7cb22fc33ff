"""Cursors, through which clients read an aggregation's rows in batches. Pure: time and randomness are arguments.

Invariant: a cursor expires after its idle time, at most CURSORS_MAX exist, and reading one requires naming its index.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from workers.engines.search.expression import Value
from workers.engines.search.schema import SchemaError

CURSORS_MAX = 128
ROWS_MAX = 2_000_000  # the limit for all cursors together; a row takes a few hundred bytes
# A cursor's id has 53 bits, so that a double holds it: a 1, random bits, and the node and worker that have the cursor.
RANDOM_BITS, NODE_BITS, WORKER_BITS = 26, 16, 10

Rows = list[dict[str, Value]]


@dataclass
class Cursor:
    rows: Rows
    count: int
    idle_ms: int
    until_ms: int


def cursor_owner(number: int) -> tuple[int, int] | None:
    """Returns the node and the worker of a cursor, or None if this is no cursor's id."""
    is_valid = number >> RANDOM_BITS + NODE_BITS + WORKER_BITS == 1
    return divmod(number % (1 << NODE_BITS + WORKER_BITS), 1 << WORKER_BITS) if is_valid else None


class CursorRegistry:
    """The cursors of one index process."""

    def __init__(self, node: int, worker: int, random_bits: Callable[[int], int]) -> None:
        self._owner, self._random_bits = node << WORKER_BITS | worker, random_bits
        self._open = dict[tuple[str, int], Cursor]()  # by index and cursor id

    def drop_expired(self, now_ms: int) -> None:
        """Deletes the expired cursors."""
        for name in [name for name, cursor in self._open.items() if cursor.until_ms <= now_ms]:
            del self._open[name]

    def open(self, index: str, rows: Rows, count: int, idle_ms: int, now_ms: int) -> tuple[Rows, int]:
        """Returns the first `count` rows, and the id of a cursor for the rest, or 0 if none remain."""
        self.drop_expired(now_ms)
        if len(rows) <= count:
            return rows, 0
        if len(rows) + sum(len(cursor.rows) for cursor in self._open.values()) > ROWS_MAX:
            raise SchemaError(f"ERR open cursors may hold at most {ROWS_MAX} rows in total: read or delete some")
        if len(self._open) == CURSORS_MAX:
            raise SchemaError(f"ERR {CURSORS_MAX} cursors are open, which is the limit: read or delete some")
        number = 0
        while not number or (index, number) in self._open:
            number = (1 << RANDOM_BITS | self._random_bits(RANDOM_BITS)) << NODE_BITS + WORKER_BITS | self._owner
        self._open[index, number] = Cursor(rows[count:], count, idle_ms, now_ms + idle_ms)
        return rows[:count], number

    def read(self, index: str, number: int, count: int, now_ms: int) -> tuple[Rows, int]:
        """Returns the next rows and the cursor id, or 0 at the end. Count 0 uses the cursor's own. Raises
        SchemaError."""
        cursor = self._open.get((index, number))
        if cursor is None or cursor.until_ms <= now_ms:
            raise SchemaError(f"Cursor not found, id: {number}")
        count = count or cursor.count
        rows, cursor.rows = cursor.rows[:count], cursor.rows[count:]
        cursor.until_ms = now_ms + cursor.idle_ms
        if not cursor.rows:
            del self._open[index, number]
        return rows, number if cursor.rows else 0

    def drop(self, index: str, number: int) -> None:
        """Deletes a cursor. Raises SchemaError if it does not exist."""
        if self._open.pop((index, number), None) is None:
            raise SchemaError(f"Cursor not found, id: {number}")
