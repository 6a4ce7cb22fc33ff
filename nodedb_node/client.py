"""A small blocking Redis client, for verbs, load tests and sidecar processes. Does I/O: one connection."""

from __future__ import annotations

import math
import select
import socket
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

import hiredis

from nodedb_node.errors import NOT_APPLIED

PATIENCE_S = 30.0  # the timeout of each socket operation, not of a whole request
SEND_BYTES, RECEIVE_BYTES = 1 << 18, 1 << 16
PAUSE_S, PAUSE_S_MAX = 0.05, 1.0  # the first and the longest pause between retries
TLS_FILES = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")  # as redis-py names them in a URL
TLS_OPTIONS = (*TLS_FILES, "ssl_check_hostname")
SLOT_ORDER = (b"CLIENT", b"ORDER", b"SLOT")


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
    def kind(self) -> str:
        """The first word, such as TRYAGAIN."""
        return str(self).partition(" ")[0]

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


def encode_pipeline(commands: Sequence[Sequence[Any]]) -> bytes:
    """Encodes commands whose arguments are bytes, memory views, texts or numbers."""
    return b"".join(map(hiredis.pack_command, map(tuple, commands)))


def _error_reply(message: str) -> Any:
    return ErrorReply(b"-" + message.encode())


class ReplyParser:
    """Collects RESP2 replies from pieces of any size."""

    def __init__(self) -> None:
        self._reader, self._replies = hiredis.Reader(replyError=_error_reply), list[Any]()

    def feed(self, data: bytes) -> None:
        """Parses more data. Raises ConnectionError if it is not RESP."""
        self._reader.feed(data)
        try:
            while (reply := self._reader.gets()) is not False:
                self._replies.append(reply)
        except hiredis.ProtocolError:
            raise ConnectionError("the server does not speak the Redis protocol") from None

    @property
    def has_replies(self) -> bool:
        return bool(self._replies)

    def take(self, count: int) -> list[Any] | None:
        """Removes and returns the first `count` replies, or returns None if some have not arrived."""
        if len(self._replies) < count:
            return None
        taken = self._replies[:count]
        del self._replies[:count]
        return taken


def retry_while_busy[T](work: Callable[[], T], patience_s: float = PATIENCE_S) -> T:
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
    # This default flag refuses CAs that redis-cli accepts, such as those of plain `openssl req -x509`.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if cert:
        context.load_cert_chain(cert, key or None)
    return context


def tls_context_of_url(options: Mapping[str, str]) -> ssl.SSLContext:
    """Returns the context for a rediss:// URL's options. Raises ValueError, or OSError for a file."""
    checks_name = options.get("ssl_check_hostname", "true").lower()
    if checks_name not in ("true", "false"):
        raise ValueError("ssl_check_hostname must be true or false")
    if options.get("ssl_keyfile") and not options.get("ssl_certfile"):
        raise ValueError("ssl_keyfile needs ssl_certfile")
    context = tls_context(*(options.get(name, "") for name in TLS_FILES))
    context.check_hostname = checks_name == "true"
    return context


class Connection:
    """A connection that speaks RESP2."""

    def __init__(
        self, connected: socket.socket, bytes_max: float = math.inf, timeout_s: float | None = PATIENCE_S
    ) -> None:
        """`bytes_max` limits the total size of all replies."""
        self._socket, self._bytes_left, self._timeout_s = connected, bytes_max, timeout_s
        self._socket.settimeout(timeout_s)
        self._parser = ReplyParser()

    @classmethod
    def to(cls, host: str, port: int, tls: ssl.SSLContext | None = None, timeout_s: float = PATIENCE_S) -> Connection:
        plain = socket.create_connection((host, port), timeout=timeout_s)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return cls(tls.wrap_socket(plain, server_hostname=host) if tls else plain, timeout_s=timeout_s)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. A thread that waits for a reply gets an error."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def call(self, *arguments: bytes) -> Any:
        """Returns the reply as `values` does, but raises Refused for an error."""
        (reply,) = self.values([arguments])
        if isinstance(reply, ErrorReply):
            raise Refused(str(reply))
        return reply

    def use_slot_order(self) -> None:
        """Lets writes to different slots overtake each other, and keeps the connection when one fails. A server that
        lacks the command refuses it, which does no harm."""
        self.values([SLOT_ORDER])

    def values(self, commands: Sequence[Sequence[Any]]) -> list[Any]:
        """Sends a pipeline. Each reply is bytes, an integer, None, an ErrorReply or a list of these."""
        return self.replies(encode_pipeline(commands), len(commands))

    def replies(self, commands: bytes, count: int) -> list[Any]:
        """Sends `count` encoded commands, and returns their decoded replies."""
        self.send(commands)
        return self.receive(count)

    def call_without_timeout(self, *arguments: bytes) -> Any:
        """Returns one reply as `values` does. Only the node's own deadline limits the wait for it."""
        self.send(command(*arguments))
        self._socket.settimeout(None)
        (reply,) = self.receive(1)
        self._socket.settimeout(self._timeout_s)
        return reply

    def set_timeout(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._socket.settimeout(timeout_s)

    def has_input(self) -> bool:
        """Whether at least the beginning of a reply has arrived."""
        if self._parser.has_replies:
            return True
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        return bool(poller.poll(0))

    def send(self, data: bytes) -> None:
        view, at = memoryview(data), 0
        while at < len(view):
            at += self._socket.send(view[at : at + SEND_BYTES])

    def receive(self, count: int) -> list[Any]:
        while (replies := self._parser.take(count)) is None:
            if not (data := self._socket.recv(RECEIVE_BYTES)):
                raise ConnectionResetError("the node closed the connection")
            self._bytes_left -= len(data)
            if self._bytes_left < 0:
                raise TooLong
            self._parser.feed(data)
        return replies
