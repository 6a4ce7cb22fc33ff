"""The connection to Redis, as one of its replicas. Does I/O: sockets, temporary files and a thread.

A thread writes the stream to a file as fast as it arrives. Otherwise Redis would buffer it while the node is loading
the dump or is slow, and drop the connection at its client-output-buffer-limit.
"""

from __future__ import annotations

import os
import socket
import ssl
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import IO, NamedTuple

from nodedb_node.client import Refused, command
from nodedb_node.follow.stream import CannotFollow

SILENT_S = 60.0  # Redis pings its replicas every ten seconds
CONNECT_S = 5.0
POLL_S, ACK_S, RETRY_S = 0.05, 1.0, 0.5
RECEIVE_BYTES = 1 << 20
LINE_BYTES_MAX = 1 << 16
TRANSIENT_ERRORS = ("LOADING", "NOMASTERLINK", "MASTERDOWN", "BUSY", "ERR max number of clients")
NEW_HISTORY = "Redis cannot continue where the follower stopped: it restarted, or its repl-backlog-size is too small"


class RedisLogin(NamedTuple):
    host: str
    port: int
    user: str
    password: str
    tls: ssl.SSLContext | None = None


class RedisConnection:
    """A connection to Redis. Network and transient errors raise OSError; other error replies raise Refused."""

    def __init__(self, login: RedisLogin) -> None:
        self.socket = socket.create_connection((login.host, login.port), timeout=CONNECT_S)
        if login.tls:
            self.socket = login.tls.wrap_socket(self.socket, server_hostname=login.host)
        self.socket.settimeout(SILENT_S)
        self._pending = b""
        if login.user or login.password:
            self.call("AUTH", *filter(None, [login.user]), login.password)

    def close(self) -> None:
        self.socket.close()

    def send(self, *words: str | int) -> None:
        self.socket.sendall(command(*(str(word).encode() for word in words)))

    def receive(self, count: int = RECEIVE_BYTES) -> bytes:
        """Receives at least one byte, and at most `count`."""
        data, self._pending = self._pending[:count], self._pending[count:]
        if not (data := data or self.socket.recv(count)):
            raise ConnectionResetError("Redis closed the connection")
        return data

    def read_line(self) -> str:
        """The next line that is not empty; Redis sends empty ones while it prepares a dump."""
        data = b""
        while b"\n" not in (data := (data + self.receive()).lstrip(b"\n")):
            if len(data) > LINE_BYTES_MAX:
                raise Refused("the server does not speak the Redis protocol")
        line, _, rest = data.partition(b"\n")
        self._pending = rest + self._pending
        return line.rstrip(b"\r").decode(errors="replace")

    def call(self, *words: str | int) -> str:
        """Sends a command, and returns the first line of the reply without its type byte."""
        self.send(*words)
        line = self.read_line()
        if line[1:].startswith(TRANSIENT_ERRORS):
            raise ConnectionRefusedError(line[1:])
        if not line.startswith(("+", "$")):
            raise Refused(f"{words[0]}: {line.removeprefix('-')[:200]}")
        return line[1:]

    def psync(self, history: str, offset: int) -> tuple[str, int | None]:
        """Requests the stream after `offset`. Returns the replication id, and the start offset if a full resync
        follows."""
        self.call("REPLCONF", "capa", "eof", "capa", "psync2")
        with suppress(Refused):  # only Valkey knows this, and otherwise cannot send hashes with field expiry
            self.call("REPLCONF", "version", "9.0.0")
        match self.call("PSYNC", history, offset + 1 if history != "?" else -1).split():
            case ["FULLRESYNC", new, start]:
                return new, int(start)
            case ["CONTINUE", *new]:
                return new[0] if new else history, None
            case words:
                raise Refused(f"PSYNC: unexpected reply {' '.join(words)[:200]}")

    def receive_dump(self, file: IO[bytes], tell: Callable[[int], None]) -> None:
        """Writes Redis's dump to `file`. The dump has a length prefix or, with diskless sync, ends with a marker. After
        that marker Redis sends nothing until it gets an acknowledgement."""
        head, size, tail = self.read_line(), 0, b""
        if not head.startswith("$"):
            raise Refused(f"PSYNC: {head[:200]}")
        mark = head.removeprefix("$EOF:").encode() if head.startswith("$EOF:") else b""
        length = 0 if mark else int(head[1:])
        while tail != mark if mark else size < length:
            data = self.receive(RECEIVE_BYTES if mark else min(RECEIVE_BYTES, length - size))
            file.write(data)
            size, tail = size + len(data), (tail + data[-len(mark) :])[-len(mark) :] if mark else b""
            tell(size)
        file.truncate(size - len(mark))
        file.flush()


def fetch_redis_info(login: RedisLogin) -> dict[str, str]:
    """Returns the fields of Redis's INFO reply."""
    with closing(RedisConnection(login)) as link:
        size, text = int(link.call("INFO")), b""
        while len(text) < size:
            text += link.receive()
    lines = text.decode(errors="replace").splitlines()
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


class StreamSpool:
    """Receives the stream after `offset`, connects again when need be, and acknowledges what the node has stored."""

    def __init__(self, login: RedisLogin, link: RedisConnection, history: str, offset: int) -> None:
        self.history, self.received, self.applied = history, offset, offset
        self.trouble = ""  # why Redis is not connected
        self._login, self._failure = login, list[Exception]()
        self._file = tempfile.TemporaryFile(prefix="nodedb-follow-", buffering=0)  # noqa: SIM115 - lives with the process
        self._written = self._taken = 0
        self._changed = threading.Condition()
        threading.Thread(target=self._run, args=(link,), daemon=True).start()

    def read_spooled(self, count: int) -> bytes:
        """Returns up to `count` spooled bytes, waiting briefly. Once drained, it raises the error that ended the
        stream."""
        with self._changed:
            if self._taken == self._written and not self._failure:
                self._changed.wait(POLL_S)
            data = os.pread(self._file.fileno(), min(count, self._written - self._taken), self._taken)
            self._taken += len(data)
            if data and self._taken == self._written:
                self._file.truncate(0)
                self._written = self._taken = 0
            if not data and self._failure:
                raise self._failure[0]
            return data

    def _append_to_file(self, data: bytes) -> None:
        with self._changed:
            try:
                while data:
                    count = os.pwrite(self._file.fileno(), data, self._written)
                    data, self._written, self.received = data[count:], self._written + count, self.received + count
            except OSError as error:
                raise Refused(f"the stream cannot be kept in {tempfile.gettempdir()}: {error.strerror}") from error
            self._changed.notify()

    def _run(self, first: RedisConnection) -> None:
        link: RedisConnection | None = first
        while True:
            try:
                with closing(link or RedisConnection(self._login)) as current:
                    if link is None:
                        self._resume_replication(current)
                    self._receive_stream(current)
            except OSError as error:
                link, self.trouble = None, error.strerror or str(error)
                time.sleep(RETRY_S)
            except Exception as error:  # noqa: BLE001 - the main thread raises it
                self._failure.append(error)
                return

    def _resume_replication(self, link: RedisConnection) -> None:
        history, start = link.psync(self.history, self.received)
        if start is not None:
            raise CannotFollow(NEW_HISTORY)
        self.history, self.trouble = history, ""

    def _receive_stream(self, link: RedisConnection) -> None:
        link.socket.settimeout(POLL_S)
        heard_s, told_s, told = time.monotonic(), 0.0, -1
        while True:
            now_s = time.monotonic()
            if now_s - told_s > (ACK_S if told == self.applied else POLL_S):
                told_s, told = now_s, self.applied
                link.send("REPLCONF", "ACK", told)
            try:
                self._append_to_file(link.receive())
                heard_s = now_s
            except TimeoutError:
                if now_s - heard_s > SILENT_S:
                    raise
