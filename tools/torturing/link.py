"""A connection that sends pipelines and returns the bytes of each reply, in time that is linear in their size."""

import socket
from collections.abc import Iterable

from tools.torturing.events import Command

ARRAY, MAP, SET, BULK, ERROR = b"*%~$-"
LINES = frozenset(b"+-:_,#")


def encode(command: Command) -> bytes:
    return b"*%d\r\n" % len(command) + b"".join([b"$%d\r\n%s\r\n" % (len(word), word) for word in command])


def _scan(data: bytes | bytearray, at: int, owed: int) -> tuple[int, int]:
    """Pass over up to `owed` whole values; returns where that ended and how many are still owed."""
    find, size = data.find, len(data)
    while owed and (line := find(b"\r\n", at)) >= 0:
        kind, end = data[at], line + 2
        if kind == BULK:
            length = int(data[at + 1 : line])
            end += length + 2 if length >= 0 else 0
            if end > size:
                break
        elif kind in (ARRAY, MAP, SET):
            owed += max(0, int(data[at + 1 : line])) * (2 if kind == MAP else 1)
        elif kind not in LINES:
            raise ValueError(f"not a reply: {bytes(data[at : at + 60])!r}")
        at, owed = end, owed - 1
    return at, owed


def elements(reply: bytes) -> list[bytes]:
    """The replies in an array."""
    found, at = [], reply.find(b"\r\n") + 2
    while at < len(reply):
        end = _scan(reply, at, 1)[0]
        found.append(reply[at:end])
        at = end
    return found


def text(reply: bytes) -> bytes | None:
    """The content of a string, a status or a number; None for nil."""
    if reply[0] != BULK:
        return reply[1:-2]
    return None if reply == b"$-1\r\n" else reply[reply.find(b"\r\n") + 2 : -2]


def texts(reply: bytes) -> list[bytes]:
    """The contents of the strings in an array; empty for nil."""
    return [text(one) or b"" for one in elements(reply)]


class Link:
    """Raises OSError when the connection breaks or is silent, and ValueError for what is no reply."""

    def __init__(self, port: int, timeout_s: float) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._data = bytearray()

    def send(self, encoded: Iterable[bytes]) -> None:
        self._socket.sendall(b"".join(encoded))

    def reply(self) -> bytes:
        at, owed = _scan(self._data, 0, 1)
        while owed:
            more = self._socket.recv(1 << 18)
            if not more:
                raise ConnectionResetError("the server closed the connection")
            self._data += more
            at, owed = _scan(self._data, at, owed)
        reply = bytes(self._data[:at])
        del self._data[:at]
        return reply

    def close(self) -> None:
        self._socket.close()
