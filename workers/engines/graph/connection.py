"""The Store of a graph process: a blocking connection to its worker, for one thread. Does I/O: a socket and a clock.

Invariant: a transaction is sent only on the connection that holds its WATCH.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence
from typing import Any

from nodedb_node.client import Connection, ErrorReply
from nodedb_node.errors import NOT_APPLIED
from nodedb_node.native.timeouts import derive_timeouts
from workers.engines.graph.storage.layout import Command
from workers.engines.graph.storage.store import CommitOutcome, StoreError

PASSING = (*NOT_APPLIED, "MOVED")  # Error codes after which a command can be retried, because it had no effect.
BROKEN = ErrorReply(b"-TRYAGAIN the graph process has lost its connection to the worker: try again in a moment")
PAUSE_S = 0.05
SILENCE = 10  # The connection is closed if the worker sends nothing for this many command deadlines.


def _first_error(replies: Sequence[Any]) -> StoreError | None:
    return next((StoreError(str(reply)) for reply in replies if type(reply) is ErrorReply), None)


class WorkerStore:
    def __init__(self, connect: Callable[[], socket.socket], deadline_ms: int) -> None:
        self._connect, self._timeouts = connect, derive_timeouts(deadline_ms)
        self._open: Connection | None = None
        self._watching = False

    def _round_trip(self, commands: Sequence[Command]) -> list[Any]:
        """Sends the commands and returns their replies. After an OSError, the next call reconnects."""
        if self._open is None:
            opened = self._connect()
            # Use the kernel's socket timeouts, because Python's own would cost a poll for each call.
            seconds = max(1, SILENCE * self._timeouts.command_ms // 1000).to_bytes(16, "little")
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, seconds)
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, seconds)
            self._open = Connection(opened, timeout_s=None)
        connection = self._open
        try:
            return connection.values(commands)
        except BaseException:
            self._open, self._watching = None, False
            connection.close()
            raise

    def execute(self, commands: Sequence[Command]) -> list[Any]:
        give_up_at = time.monotonic() + self._timeouts.forget_ms / 1000
        while True:
            try:
                replies = self._round_trip(commands)
            except OSError:
                replies = [BROKEN]
            error = _first_error(replies)
            if error is None:
                self._watching |= len(commands) > 1 and commands[1][0] == b"WATCH"
                return replies
            if not str(error).startswith((*PASSING, "UNKNOWN")) or time.monotonic() > give_up_at:
                raise error
            self.pause()

    def pause(self) -> None:
        time.sleep(PAUSE_S)

    def transact(self, commands: Sequence[Command]) -> CommitOutcome:
        if not self._watching:
            return CommitOutcome.CONFLICT
        self._watching = False
        try:
            replies = self._round_trip([(b"MULTI",), *commands, (b"EXEC",)])
        except OSError:
            return CommitOutcome.UNKNOWN
        error = _first_error(replies)
        if error is None and replies[-1] is None:
            return CommitOutcome.CONFLICT
        if error is None and (error := _first_error(replies[-1])) is None:
            return CommitOutcome.COMMITTED
        if str(error).startswith("UNKNOWN"):
            return CommitOutcome.UNKNOWN
        if type(replies[-1]) is list and not str(error).startswith("READONLY"):  # a mirror refuses every write in it
            raise StoreError(f"UNKNOWN a part of the graph's commit has failed: {error}")
        if not str(error).startswith(PASSING):
            raise error
        self.pause()
        return CommitOutcome.CONFLICT
