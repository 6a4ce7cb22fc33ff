"""Passes the cluster's notifications to the sessions that listen. Does I/O: it waits for the stream that has them.

The stream loses entries only at its old end, or all at once. So a process has missed nothing while the last entry that
it has read is still there. Invariant: a listener gets each notification of its channels once and in order, or is lost.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from workers.engines.sql.ddl.batches import retry_transient
from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Command
from workers.engines.sql.txn.effects import NOTIFICATIONS_KEY, Notification, append_entry_command, decode_entry
from workers.engines.sql.txn.marks import ConnectionPool, KeyClient

PENDING_BYTES_MAX = 32 << 20  # twice as much as one transaction can send
READ_ENTRIES = 128
BLOCK_MS = 1_000  # a stream that was replaced is noticed after this time
RETRY_S = 0.1
UNREACHABLE_S = 30.0
AGAIN = "connect again, LISTEN, and then read what has changed"
MISSED = SqlError("08006", "terminating connection because it may have missed notifications", AGAIN)
TOO_SLOW = SqlError("08006", "terminating connection because too many notifications wait for it", AGAIN)
UNREACHABLE = SqlError("08006", "terminating connection because notifications cannot reach this node", AGAIN)


class Listener:
    """A session's channels, and the notifications that its client has yet to get. Pure."""

    def __init__(self, database: str = "") -> None:
        self._database = database
        self.channels = frozenset[str]()
        self.on_arrival: Callable[[], None] = lambda: None
        self.on_loss: Callable[[SqlError], None] = lambda _: None
        self.is_lost = False  # it gets no further notification, so that none follows a gap
        self._pending = deque[Notification]()
        self._pending_bytes = 0

    def set_channels(self, channels: frozenset[str]) -> None:
        if not channels >= self.channels:
            self._pending = deque(one for one in self._pending if one.channel in channels)
            self._pending_bytes = sum(one.size for one in self._pending)
        self.channels = channels

    def receive(self, notifications: list[Notification]) -> None:
        wanted = [one for one in notifications if one.channel in self.channels and one.database == self._database]
        if self.is_lost or not wanted:
            return
        self._pending += wanted
        self._pending_bytes += sum(one.size for one in wanted)
        self.on_arrival()
        if self._pending_bytes > PENDING_BYTES_MAX:
            self.lose(TOO_SLOW)

    def lose(self, why: SqlError) -> None:
        if not self.is_lost:
            self.is_lost = True
            self.on_loss(why)

    def take(self, bytes_max: int) -> list[Notification]:
        """Removes the oldest notifications."""
        taken, until = list[Notification](), self._pending_bytes - bytes_max
        while self._pending and self._pending_bytes > until:
            taken.append(self._pending.popleft())
            self._pending_bytes -= taken[-1].size
        return taken


class NotificationFeed:
    """Follows the stream while the process has listeners."""

    def __init__(self, connections: ConnectionPool) -> None:
        self._connections = connections
        self._listeners = set[Listener]()
        self._last_entry: Any = None  # its id and its fields
        self._reading = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def add(self, listener: Listener, channels: frozenset[str]) -> None:
        """Lets the listener also get what is committed to these channels from now on. Raises SqlError."""
        async with self._reading:
            await retry_transient(self._read_new_entries)
            if not self._listeners:
                self._last_entry = await retry_transient(self._newest_entry)
            listener.set_channels(listener.channels | channels)
            self._listeners.add(listener)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._follow())

    def restrict(self, listener: Listener, channels: frozenset[str]) -> None:
        """Leaves the listener only these of its channels."""
        listener.set_channels(channels)
        if not channels:
            self._listeners.discard(listener)

    async def catch_up(self) -> None:
        """Passes on all that is committed by now. Raises SqlError."""
        async with self._reading:
            await self._read_new_entries()

    async def _follow(self) -> None:
        now = asyncio.get_running_loop().time
        read_s = now()
        while self._listeners:
            wait = b"XREAD", b"COUNT", b"1", b"BLOCK", b"%d" % BLOCK_MS, b"STREAMS", NOTIFICATIONS_KEY
            try:
                await self._call((*wait, self._last_entry[0]))
                await self.catch_up()
                read_s = now()
            except SqlError:
                if now() > read_s + UNREACHABLE_S:
                    self._lose_all(UNREACHABLE)
                    return
                await asyncio.sleep(RETRY_S)

    async def _read_new_entries(self) -> None:
        while self._listeners:
            read = b"XRANGE", NOTIFICATIONS_KEY, self._last_entry[0], b"+", b"COUNT", b"%d" % READ_ENTRIES
            entries = await self._call(read) or [None]
            if entries[0] != self._last_entry:
                self._lose_all(MISSED)
                return
            try:
                notifications = [one for _, fields in entries[1:] for one in decode_entry(fields)]
            except msgspec.DecodeError:
                self._lose_all(MISSED)
                return
            self._last_entry = entries[-1]
            for listener in [*self._listeners]:
                listener.receive(notifications)
            if len(entries) < READ_ENTRIES:
                return

    async def _newest_entry(self) -> Any:
        """Adds an empty entry if there is none. While the cluster has no owned table, any client can replace the
        stream."""
        while not (entries := await self._call((b"XREVRANGE", NOTIFICATIONS_KEY, b"+", b"-", b"COUNT", b"1"))):
            await self._call((b"DEL", NOTIFICATIONS_KEY) if entries is None else append_entry_command([]))
        return entries[0]

    async def _call(self, command: Command) -> Any:
        keys = KeyClient(self._connections)
        try:
            return (await keys.call([command]))[0]
        finally:
            keys.release()

    def _lose_all(self, why: SqlError) -> None:
        lost, self._listeners = self._listeners, set()
        for listener in lost:
            listener.lose(why)
