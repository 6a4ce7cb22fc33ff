"""A connection to a node or a Redis that outlasts restarts and elections. Does I/O: it waits."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from nodedb_node.client import Busy, Connection, ErrorReply, Refused, retry_while_busy
from nodedb_node.errors import StartError
from nodedb_node.follow.stream import Command

PATIENCE_S = 120.0
SCAN_COUNT = b"1000"
ABOUT_DATA = (b"-ERR", b"-WRONGTYPE", b"-NOGROUP")


class Server:
    """Repeats requests after transient failures. Methods raise Refused for other errors, and after PATIENCE_S."""

    def __init__(self, connect: Callable[[], Connection], name: str = "the node") -> None:
        self._connect, self._name = connect, name
        self._connection: Connection | None = connect()

    def _raise_if_error(self, reply: Any) -> Any:
        if not isinstance(reply, ErrorReply):
            return reply
        raise Busy(str(reply)) if reply.not_applied or reply.unknown else Refused(f"{self._name} replied: {reply}")

    def _with_retries[T](self, work: Callable[[Connection], T]) -> T:
        def attempt() -> T:
            try:
                self._connection = self._connection or self._connect()
                return work(self._connection)
            except (Busy, OSError, StartError) as error:
                self._connection = None
                raise Busy(f"{self._name} does not answer: {error}") from error

        return retry_while_busy(attempt, PATIENCE_S)

    def run_idempotent(self, commands: Sequence[Command], db: int = 0) -> list[Any]:
        """Runs commands that are safe to repeat, and returns their replies."""
        return [*map(self._raise_if_error, self.try_idempotent(commands, db))]

    def try_idempotent(self, commands: Sequence[Command], db: int) -> list[Any]:
        """Like `run_idempotent`, but returns the errors that the data causes, such as WRONGTYPE."""

        def read_replies(connection: Connection) -> list[Any]:
            selected, *replies = connection.values([[b"SELECT", b"%d" % db], *commands])
            self._raise_if_error(selected)
            for reply in replies:
                if isinstance(reply, ErrorReply) and not reply.line.startswith(ABOUT_DATA):
                    self._raise_if_error(reply)
            return replies

        return self._with_retries(read_replies)

    def scan(self, db: int, *options: bytes) -> Iterator[list[bytes]]:
        cursor = b""
        while cursor != b"0":
            ((cursor, keys),) = self.run_idempotent([[b"SCAN", cursor or b"0", b"COUNT", SCAN_COUNT, *options]], db)
            yield keys

    def info(self, *sections: bytes) -> dict[str, str]:
        lines = self.run_idempotent([[b"INFO", *sections]])[0].decode(errors="replace").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def used_databases(self) -> set[int]:
        """The databases that have keys. During an election, a node may leave some out."""
        return {int(name.removeprefix("db")) for name in self.info(b"keyspace")}

    def libraries(self) -> set[bytes]:
        """The code of each function library."""
        (found,) = self.run_idempotent([[b"FUNCTION", b"LIST", b"WITHCODE"]])
        return {dict(zip(one[::2], one[1::2], strict=True))[b"library_code"] for one in found}
