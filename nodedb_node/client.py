"""A small blocking Redis client, for verbs and sidecar processes. World file: one connection."""

from __future__ import annotations

import math
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

PATIENCE_S = 30.0  # the most that the node may take for any part of a request, not for all of it
SEND_BYTES = 1 << 18
AGAIN = (b"-TRYAGAIN", b"-OVERLOAD", b"-CLUSTERDOWN", b"-DEADLINE", b"-UNKNOWN")


class Refused(Exception):
    """The node refused a command; the message is one line."""


class TooLong(Exception):
    """The replies exceed the limit of their connection, which is of no further use."""


@dataclass(frozen=True, slots=True)
class ErrorReply:
    """An error among the replies of a pipeline."""

    line: bytes  # with its minus sign

    def __str__(self) -> str:
        return self.line[1:].decode(errors="replace")


def command(*arguments: bytes) -> bytes:
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in arguments)


class Connection:
    """A connection that speaks RESP2."""

    def __init__(self, connected: socket.socket, bytes_max: float = math.inf) -> None:
        """bytes_max: of all replies together."""
        self._socket, self._bytes_left = connected, bytes_max
        self._socket.settimeout(PATIENCE_S)
        self._file = self._socket.makefile("rb")

    @classmethod
    def to(cls, host: str, port: int) -> Connection:
        return cls(socket.create_connection((host, port), timeout=PATIENCE_S))

    def close(self) -> None:
        """A thread that waits for a reply gets an error."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._file.close()
        self._socket.close()

    def run(self, commands: bytes, count: int) -> list[bytes]:
        """Sends encoded commands, and returns the first line of each reply."""
        self._send(commands)
        lines = []
        for _ in range(count):
            lines.append(self._line())
            self._value(lines[-1])
        return lines

    def must(self, *arguments: bytes) -> bytes:
        (reply,) = self.run(command(*arguments), 1)
        if reply.startswith(b"-"):
            raise Refused(str(ErrorReply(reply)))
        return reply

    def values(self, commands: Sequence[Sequence[bytes]]) -> list[Any]:
        """Sends a pipeline. Each reply is bytes, an integer, None, an ErrorReply or a list of these."""
        self._send(b"".join(command(*one) for one in commands))
        return [self._value(self._line()) for _ in commands]

    def elements(self, *arguments: bytes) -> Iterator[Any]:
        """Yields the elements of a long array as they arrive. The node's own deadline limits the wait for it."""
        self._send(command(*arguments))
        self._socket.settimeout(None)
        line = self._line()
        self._socket.settimeout(PATIENCE_S)
        if not line.startswith(b"*"):
            raise Refused(str(ErrorReply(line)))
        for _ in range(int(line[1:])):
            yield self._value(self._line())

    def _send(self, data: bytes) -> None:
        view, at = memoryview(data), 0
        while at < len(view):
            at += self._socket.send(view[at : at + SEND_BYTES])

    def _line(self) -> bytes:
        line = self._file.readline()
        if not line.endswith(b"\n"):
            raise ConnectionResetError("the node closed the connection")
        self._count(len(line))
        return line[:-2]

    def _count(self, size: int) -> None:
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise TooLong

    def _value(self, line: bytes) -> Any:
        """Reads the rest of the reply that begins with this line."""
        kind = line[:1]
        if kind not in b":$*":
            return ErrorReply(line) if kind == b"-" else line[1:]
        number = int(line[1:])
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self._value(self._line()) for _ in range(number)]
        self._count(number)
        data = self._file.read(number + 2)
        if len(data) < number + 2:
            raise ConnectionResetError("the node closed the connection")
        return data[:-2]
