"""A small blocking Redis client, for verbs, load tests and sidecar processes. Does I/O: one connection."""

from __future__ import annotations

import math
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any, Self, TypeVar

from nodedb_node.errors import NOT_APPLIED

PATIENCE_S = 30.0  # the timeout of each socket operation, not of a whole request
SEND_BYTES = 1 << 18
PAUSE_S, PAUSE_S_MAX = 0.05, 1.0  # the first and the longest pause between retries

T = TypeVar("T")


class Refused(Exception):
    """The node refused a command; the message is one line."""


class Busy(Refused):
    """A transient refusal, after which `retry_while_busy` tries again."""


class TooLong(Exception):
    """The replies exceed the limit of their connection, which is of no further use."""


@dataclass(frozen=True, slots=True)
class ErrorReply:
    """An error among the replies of a pipeline."""

    line: bytes  # the error line, including its minus sign

    def __str__(self) -> str:
        return self.line[1:].decode(errors="replace")

    @property
    def not_applied(self) -> bool:
        """Whether the command had no effect, and may succeed in a moment."""
        return str(self).startswith(NOT_APPLIED)

    @property
    def unknown(self) -> bool:
        """Whether the command may have been applied."""
        return self.line.startswith(b"-UNKNOWN")


def command(*arguments: bytes) -> bytes:
    return b"*%d\r\n" % len(arguments) + b"".join([b"$%d\r\n%s\r\n" % (len(part), part) for part in arguments])


def retry_while_busy(work: Callable[[], T], patience_s: float = PATIENCE_S) -> T:
    """Repeats the work while it raises Busy. After `patience_s` the last Busy is raised, which is a Refused."""
    until, pause_s = time.monotonic() + patience_s, PAUSE_S
    while True:
        try:
            return work()
        except Busy:
            if time.monotonic() > until:
                raise
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_S_MAX)


def tls_context(ca: str, cert: str, key: str) -> ssl.SSLContext:
    """Returns a TLS context that trusts the system's CAs if `ca` is empty; the client's certificate is optional. Raises
    OSError."""
    context = ssl.create_default_context(cafile=ca or None)
    if cert:
        context.load_cert_chain(cert, key or None)
    return context


class Connection:
    """A connection that speaks RESP2."""

    def __init__(self, connected: socket.socket, bytes_max: float = math.inf, timeout_s: float = PATIENCE_S) -> None:
        """`bytes_max` limits the total size of all replies."""
        self._socket, self._bytes_left, self._timeout_s = connected, bytes_max, timeout_s
        self._is_limited = bytes_max < math.inf
        self._socket.settimeout(timeout_s)
        self._file = self._socket.makefile("rb")

    @classmethod
    def to(cls, host: str, port: int, tls: ssl.SSLContext | None = None, timeout_s: float = PATIENCE_S) -> Connection:
        plain = socket.create_connection((host, port), timeout=timeout_s)
        return cls(tls.wrap_socket(plain, server_hostname=host) if tls else plain, timeout_s=timeout_s)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. A thread that waits for a reply gets an error."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._file.close()
        self._socket.close()

    def run(self, commands: bytes, count: int) -> list[bytes]:
        """Sends encoded commands, and returns the first line of each reply."""
        self._send(commands)
        lines = []
        for _ in range(count):
            lines.append(line := self._read_line())
            self._read_value(line)
        return lines

    def run_integer_commands(self, commands: bytes, count: int) -> list[bytes]:
        """As `run`, but faster, for commands whose replies are integers or errors. Each line keeps its end."""
        self._send(commands)
        lines = list(islice(self._file, count))
        if len(lines) < count or (lines and not lines[-1].endswith(b"\n")):
            raise ConnectionResetError("the node closed the connection")
        return lines

    def call_or_raise(self, *arguments: bytes) -> bytes:
        (reply,) = self.run(command(*arguments), 1)
        if reply.startswith(b"-"):
            raise Refused(str(ErrorReply(reply)))
        return reply

    def call(self, *arguments: bytes) -> Any:
        """Returns the reply as `values` does, but raises Refused for an error."""
        (reply,) = self.values([arguments])
        if isinstance(reply, ErrorReply):
            raise Refused(str(reply))
        return reply

    def values(self, commands: Sequence[Sequence[bytes]]) -> list[Any]:
        """Sends a pipeline. Each reply is bytes, an integer, None, an ErrorReply or a list of these."""
        return self.replies(b"".join(command(*one) for one in commands), len(commands))

    def replies(self, commands: bytes, count: int) -> list[Any]:
        """Sends `count` encoded commands, and returns their decoded replies."""
        self._send(commands)
        return [self._read_value(self._read_line()) for _ in range(count)]

    def call_without_timeout(self, *arguments: bytes) -> Any:
        """Returns one reply as `values` does. Only the node's own deadline limits the wait for it."""
        self._send(command(*arguments))
        self._socket.settimeout(None)
        line = self._read_line()
        self._socket.settimeout(self._timeout_s)
        return self._read_value(line)

    def _send(self, data: bytes) -> None:
        view, at = memoryview(data), 0
        while at < len(view):
            at += self._socket.send(view[at : at + SEND_BYTES])

    def _read_line(self) -> bytes:
        line = self._file.readline()
        if line[-1:] != b"\n":
            raise ConnectionResetError("the node closed the connection")
        if self._is_limited:
            self._count_reply_bytes(len(line))
        return line[:-2]

    def _count_reply_bytes(self, size: int) -> None:
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise TooLong

    def _read_value(self, line: bytes) -> Any:
        """Reads the rest of the reply that begins with this line."""
        kind = line[:1]
        if kind not in (b"$", b":", b"*"):
            if kind not in (b"+", b"-"):
                raise ConnectionError("the server does not speak the Redis protocol")
            return ErrorReply(line) if kind == b"-" else line[1:]
        number = int(line[1:])
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"*":
            return [self._read_value(self._read_line()) for _ in range(number)]
        self._count_reply_bytes(number)
        data = self._file.read(number + 2)
        if len(data) < number + 2:
            raise ConnectionResetError("the node closed the connection")
        return data[:-2]
