"""A connection that returns each reply's bytes, in RESP2 or RESP3, for comparing servers. wire.py decodes them."""

import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Self

from nodedb_node import client

ARRAY, MAP, SET, BULK, ERROR = b"*%~$-"
LINES, STRINGS, AGGREGATES = frozenset(b"+-:_,#("), frozenset(b"$=!"), frozenset(b"*%~>")


def encode(command: Sequence[bytes]) -> bytes:
    return client.command(*command)


def _skip_values(data: bytes | bytearray, at: int, remaining: int) -> tuple[int, int]:
    """Skips up to `remaining` whole RESP values. Returns the offset reached, and how many values are still missing."""
    find, size = data.find, len(data)
    while remaining and (line := find(b"\r\n", at)) >= 0:
        kind, end = data[at], line + 2
        if kind in STRINGS:
            length = int(data[at + 1 : line])
            end += length + 2 if length >= 0 else 0
            if end > size:
                break
        elif kind in AGGREGATES:
            remaining += max(0, int(data[at + 1 : line])) * (2 if kind == MAP else 1)
        elif kind not in LINES:
            raise ValueError(f"not a reply: {bytes(data[at : at + 60])!r}")
        at, remaining = end, remaining - 1
    return at, remaining


def elements(reply: bytes) -> list[bytes]:
    """Splits an encoded array, set or map into its encoded elements."""
    found, at = [], reply.find(b"\r\n") + 2
    while at < len(reply):
        end = _skip_values(reply, at, 1)[0]
        found.append(reply[at:end])
        at = end
    return found


def text(reply: bytes) -> bytes | None:
    """Returns the payload of an encoded string, status or number, or None for nil."""
    if reply[0] != BULK:
        return reply[1:-2]
    return None if reply == b"$-1\r\n" else reply[reply.find(b"\r\n") + 2 : -2]


def texts(reply: bytes) -> list[bytes]:
    """Returns the payloads of an encoded array's elements, with empty bytes for nil."""
    return [text(one) or b"" for one in elements(reply)]


class RawConnection:
    """A connection that returns undecoded replies. It raises OSError if it breaks or times out, and ValueError for
    invalid RESP."""

    def __init__(self, port: int, host: str = "127.0.0.1", timeout_s: float = 30.0) -> None:
        self.socket = socket.create_connection((host, port), timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._data = bytearray()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def send(self, encoded: Iterable[bytes]) -> None:
        self.socket.sendall(b"".join(encoded))

    def next(self) -> bytes:
        """The next reply or push message."""
        at, remaining = _skip_values(self._data, 0, 1)
        while remaining:
            more = self.socket.recv(1 << 18)
            if not more:
                raise ConnectionResetError("the server closed the connection")
            self._data += more
            at, remaining = _skip_values(self._data, at, remaining)
        reply = bytes(self._data[:at])
        del self._data[:at]
        return reply

    def run(self, *argv: bytes) -> bytes:
        return self.pipeline([argv])[0]

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[bytes]:
        self.send(map(encode, commands))
        return [self.next() for _ in commands]

    def answers(self, commands: Sequence[Sequence[bytes]]) -> list[bytes]:
        """Like `pipeline`, but returns empty bytes for the missing replies if the server closes the connection."""
        replies: list[bytes] = []
        with suppress(ConnectionError):
            self.send(map(encode, commands))
            while len(replies) < len(commands):
                replies.append(self.next())
        return replies + [b""] * (len(commands) - len(replies))


def run_command(port: int, *argv: bytes, timeout_s: float) -> bytes:
    """Runs one command on a new connection."""
    with RawConnection(port, timeout_s=timeout_s) as link:
        return link.run(*argv)


def set_all(port: int, keys: Iterable[bytes], value: bytes, timeout_s: float = 60.0) -> None:
    """Sets all keys to `value`, in pipelines of a thousand commands."""
    commands = ((b"SET", key, value) for key in keys)
    with RawConnection(port, timeout_s=timeout_s) as link, link.socket.makefile("rb") as replies:
        link.run(*client.SLOT_ORDER)
        while batch := list(islice(commands, 1000)):
            link.send(map(encode, batch))
            if (read := replies.read(5 * len(batch))) != b"+OK\r\n" * len(batch):
                raise ConnectionError(f"the server refused a write while filling: {read[read.find(b'-') :][:200]!r}")
