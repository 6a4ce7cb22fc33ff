"""One client's connections to one server, with its errors and pauses. Does I/O: sockets and the clock."""

import time
from collections import Counter
from typing import Any

from nodedb_node.client import PATIENCE_S, Connection, ErrorReply, encode_pipeline
from nodedb_node.loadtest.check.outcomes import NO_REPLY, Words, has_failed, reject_unexpected_error
from nodedb_node.loadtest.crew import LoadError
from nodedb_node.loadtest.server import Door


class Session:
    """It never repeats a command. After the end of a connection, every reply is NO_REPLY until `connect`."""

    def __init__(self, door: Door) -> None:
        self.door = door
        self.successes = 0
        self.errors = Counter[str]()
        self.longest_pause_s = 0.0  # the longest time without a success
        self._last_success_s = time.monotonic()
        self._link: Connection | None = None

    @property
    def is_connected(self) -> bool:
        return self._link is not None

    def connect(self) -> bool:
        """Connects if necessary, and returns whether there is a connection."""
        if self._link is None:
            try:
                self._link = self.door.open()
            except LoadError:
                self.errors["failed connects"] += 1
                return False
            self._link.set_timeout(PATIENCE_S)
        return True

    def close(self) -> None:
        self._measure_pause()
        if self._link is not None:
            self._link.close()
            self._link = None

    def call(self, commands: list[Words]) -> Any:
        """Runs a command or a transaction, and returns its last reply. Raises UnexpectedError."""
        self.send(commands)
        for _ in commands[1:]:
            self.receive(ends_operation=False)
        return self.receive(ends_operation=True)

    def pipeline(self, commands: list[Words]) -> list[Any]:
        """Returns all replies, including unexpected errors."""
        self.send(commands)
        return [self.receive(ends_operation=True, accepts_errors=True) for _ in commands]

    def send(self, commands: list[Words]) -> None:
        if self._link is not None:
            try:
                self._link.send(encode_pipeline(commands))
            except OSError:
                self._drop_connection()

    def receive(self, ends_operation: bool, accepts_errors: bool = False) -> Any:
        """Returns the next reply. Raises UnexpectedError."""
        if self._link is None:
            return NO_REPLY
        try:
            (reply,) = self._link.receive(1)
        except OSError:
            self._drop_connection()
            return NO_REPLY
        if not accepts_errors:
            reject_unexpected_error(reply)
        if has_failed(reply):
            self.errors[reply.kind if isinstance(reply, ErrorReply) else "UNKNOWN"] += 1
        elif ends_operation:
            self.successes += 1
            self._measure_pause()
            self._last_success_s = time.monotonic()
        return reply

    def has_reply(self) -> bool:
        return self._link is not None and self._link.has_input()

    def _measure_pause(self) -> None:
        self.longest_pause_s = max(self.longest_pause_s, time.monotonic() - self._last_success_s)

    def _drop_connection(self) -> None:
        self.errors["lost connections"] += 1
        self.close()
