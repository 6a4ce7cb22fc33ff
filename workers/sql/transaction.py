"""The writes of a session that are not committed yet. World file: it is a client of the worker, in threads.

Invariant: each key is watched before the read that its write depends on, and all writes go into one MULTI. So a commit
applies all of them to unchanged keys, or none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from nodedb_node.client import Connection, ErrorReply
from workers.sidecar.link import Refused
from workers.sql.database import explained
from workers.sql.execute import Overlay
from workers.sql.lexer import SqlError
from workers.sql.storing import Command, Texts, typed
from workers.sql.table import Table

ROWS_MAX = 50_000  # fewer than the keys that a worker can watch
BYTES_MAX = 16 << 20  # a transaction of the node takes 17 MiB, with its own framing
FRAME_BYTES = 16  # for each argument of a command
WATCH_KEYS = 1_000  # in one command
TOO_LARGE = (
    "54000",
    f"a transaction can write at most {ROWS_MAX} rows and {BYTES_MAX >> 20} MiB",
    "write fewer rows at a time, or use COPY outside a transaction block",
)
CONFLICT = "40001", "could not serialize access due to concurrent update", "nothing was written: try again"
UNKNOWN = "40003", "the outcome of the commit is unknown", "it is applied completely or not at all: read the rows"


@dataclass
class Step:
    """What one statement writes."""

    table: Table
    rows: dict[str, Texts | None] = field(default_factory=dict)  # by key; None: deleted
    commands: list[Command] = field(default_factory=list)

    @property
    def size(self) -> int:
        return sum(len(word) + FRAME_BYTES for command in self.commands for word in command)


class Transaction:
    """The steps of one session since its last commit."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self._connect = connect
        self._connection: Connection | None = None
        self._watched: set[str] = set()
        self._steps: list[Step] = []
        self._rows: dict[int, dict[str, Texts | None]] = {}  # by table number
        self._tables: dict[int, Table] = {}
        self._size = 0

    @property
    def has_written(self) -> bool:
        return bool(self._rows)

    async def call(self, commands: Sequence[Command]) -> list[Any]:
        """The replies of commands that write nothing. Raises SqlError."""
        try:
            replies = await self._send(commands) if commands else []
        except OSError:
            self._close()
            raise SqlError("40001", "the worker did not answer", CONFLICT[2]) from None
        return _checked(replies)

    async def _send(self, commands: Sequence[Command]) -> list[Any]:
        if self._connection is None:
            if self._watched:
                raise ConnectionResetError("the watches have ended with their connection")
            self._connection = self._connect()
        return await asyncio.to_thread(self._connection.values, commands)

    async def watch(self, keys: Iterable[str]) -> bool:
        """Returns whether any of the keys was not watched before. Raises SqlError."""
        new = [key for key in keys if key not in self._watched]
        if len(self._watched) + len(new) > ROWS_MAX:
            raise SqlError(*TOO_LARGE)
        parts = (new[at : at + WATCH_KEYS] for at in range(0, len(new), WATCH_KEYS))
        await self.call([(b"WATCH", *map(str.encode, part)) for part in parts])
        self._watched.update(new)
        return bool(new)

    def add(self, step: Step) -> None:
        """Raises SqlError."""
        if self._size + (size := step.size) > BYTES_MAX:
            raise SqlError(*TOO_LARGE)
        self._steps.append(step)
        self._size += size
        if step.rows:
            self._tables[step.table.number] = step.table
            self._rows.setdefault(step.table.number, {}).update(step.rows)

    def pending(self, table: Table) -> dict[str, Texts | None]:
        """The rows that were written to a table. Raises SqlError if its keys were written through another one."""
        for other in self._tables.values():
            overlaps = table.prefix.startswith(other.prefix) or other.prefix.startswith(table.prefix)
            if overlaps and other.number != table.number:
                message = f'this transaction has written the keys of "{table.name}" through "{other.name}"'
                raise SqlError("0A000", message, "commit first")
        return self._rows.get(table.number, {})

    def overlays(self, tables: list[Table]) -> dict[str, Overlay]:
        """What the session's queries see in place of the stored rows. Raises SqlError."""
        return {
            table.name: Overlay(list(rows), typed(table, {key: row for key, row in rows.items() if row is not None}))
            for table in tables
            if table.kept and (rows := self.pending(table))
        }

    def rewind(self, steps: int = 0) -> None:
        """Keeps only the first steps."""
        kept, self._steps, self._rows, self._tables, self._size = self._steps[:steps], [], {}, {}, 0
        for step in kept:
            self.add(step)
        if not kept:
            self._watched = set()
            self._close()

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def commit(self) -> None:
        """Ends the transaction in any case. Raises SqlError; after 40001 nothing was written."""
        commands = [command for step in self._steps for command in step.commands]
        try:
            if not commands:
                return
            *queued, replies = await self._send([(b"MULTI",), *commands, (b"EXEC",)])
        except OSError:
            raise SqlError(*UNKNOWN if self._connection else CONFLICT) from None
        finally:
            self.rewind()
        if replies is None:
            raise SqlError(*CONFLICT)
        if isinstance(replies, ErrorReply) and replies.line.startswith((b"-UNKNOWN", b"-DEADLINE")):
            raise SqlError(*UNKNOWN)
        _checked([*queued, replies])
        if failed := [reply for reply in replies if isinstance(reply, ErrorReply)]:
            message = f"{len(failed)} of {len(replies)} commands of the commit failed, and the others were applied"
            raise SqlError("58000", message, str(failed[0]))


def _checked(replies: list[Any]) -> list[Any]:
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise explained(Refused(str(reply)))
    return replies
