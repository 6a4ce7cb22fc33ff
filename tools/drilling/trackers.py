"""Clients of a drill that cache what they read, with CLIENT TRACKING.

Invariant, under any fault: after a write to a key that a client has read, that client gets an invalidation for the key
or for its whole cache, or loses its connection.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Sequence
from functools import partial

from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.readers import THINK_S_MAX, WAKE_S_MAX, Words
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply

CACHED = 40  # the number of keys cached at a time, so each is cached for about a second before it is written
SCRIPT = "return redis.call('get', KEYS[1])"


class CachingConnection(Connection):
    """A RESP3 connection. `keys` maps each key that is read and not yet invalidated to the command that read it."""

    def __init__(self, port: int) -> None:
        super().__init__(port, WAKE_S_MAX)
        self.keys: dict[bytes, str] = {}

    def read(self) -> Reply:
        while self._peek_reply_type() == b">":
            self.read_invalidation()
        kind = self._peek_reply_type()
        if kind == b"%":
            return [self.read() for _ in range(2 * int(self.line()[1:]))]
        if kind == b"_":
            self.line()
            return None
        return super().read()

    def read_invalidation(self) -> None:
        _, keys = (self.read() for _ in range(int(self.line()[1:])))
        self.keys = {key: way for key, way in self.keys.items() if isinstance(keys, list) and key not in keys}

    def _peek_reply_type(self) -> bytes:
        if not self.pending:
            self.more()
        return bytes(self.pending[:1])


class TrackingClients(ClientThreads):
    """One client that tracks the keys that it reads, and one that tracks a prefix."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = Counter[str]()
        self._ports, self._serials = ports, itertools.count(1)
        super().__init__(partial(self._run_client, i, random.Random(seed * 1000 + i)) for i in range(count))

    def _run_client(self, number: int, rng: random.Random) -> None:
        prefix = b"cached-%d-" % number
        while not self._stopping.is_set():
            try:
                with (
                    CachingConnection(rng.choice(self._ports)) as cache,
                    Connection(rng.choice(self._ports), REPLY_S_MAX) as writer,
                ):
                    mode = ("BCAST", "PREFIX", prefix) if number % 2 else ()
                    if _pipeline_succeeds(cache, ("HELLO", 3), ("CLIENT", "TRACKING", "ON", *mode)):
                        self._read_and_write_keys(cache, writer, prefix, rng)
            except OSError:
                pass
            self._stopping.wait(RECONNECT_S)

    def _read_and_write_keys(
        self, cache: CachingConnection, writer: Connection, prefix: bytes, rng: random.Random
    ) -> None:
        """Reads new keys and later writes each once, so that no invalidation can be mistaken for another write's."""
        unwritten: list[bytes] = []
        while not self._stopping.wait(rng.uniform(0, THINK_S_MAX)):
            key = prefix + b"%d" % next(self._serials)
            reads: list[Words] = rng.choice(
                [
                    [("GET", key)],
                    [("MGET", key, key + b"-a", key + b"-b")],
                    [("MULTI",), ("GET", key), ("GET", key + b"-a"), ("EXEC",)],
                    [("EVAL_RO", SCRIPT, 1, key)],
                ]
            )
            cache.keys[key] = str(reads[0][0])
            unwritten.append(key)
            if not _pipeline_succeeds(cache, *reads):
                del unwritten[-1]
            if len(unwritten) > CACHED:
                self._write_and_await_invalidation(cache, writer, unwritten.pop(0))

    def _write_and_await_invalidation(self, cache: CachingConnection, writer: Connection, key: bytes) -> None:
        if key not in cache.keys or not _pipeline_succeeds(writer, ("SET", key, 1)):
            cache.keys.pop(key, None)
            return
        try:
            while key in cache.keys:
                cache.read_invalidation()
        except TimeoutError:
            where = f"by {cache.keys[key]} at port {cache.socket.getpeername()[1]}"
            self.strange.append(f"{key.decode()}, read {where}, is still cached {WAKE_S_MAX:.0f} s after a write")
            raise
        self.done["invalidations"] += 1
        writer.call("DEL", key)


def _pipeline_succeeds(link: Connection, *commands: Words) -> bool:
    return not any(isinstance(reply, ErrorReply) for reply in link.pipeline(commands))
