"""Clients of a drill that cache what they read, with CLIENT TRACKING.

Invariant, whatever happens to the nodes: after a key that a client has read is written, the client is told of that key,
or told to flush its cache, or loses its connection.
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

CACHED = 40  # keys at a time, so each one is cached for about a second before it is written
SCRIPT = "return redis.call('get', KEYS[1])"


class Cache(Connection):
    """A RESP3 connection. `keys` has those that it has read and not been told of, each with the way it was read."""

    def __init__(self, port: int) -> None:
        super().__init__(port, WAKE_S_MAX)
        self.keys: dict[bytes, str] = {}

    def read(self) -> Reply:
        while self._next_kind() == b">":
            self.take_push()
        kind = self._next_kind()
        if kind == b"%":
            return [self.read() for _ in range(2 * int(self.line()[1:]))]
        if kind == b"_":
            self.line()
            return None
        return super().read()

    def take_push(self) -> None:
        _, keys = (self.read() for _ in range(int(self.line()[1:])))
        self.keys = {key: way for key, way in self.keys.items() if isinstance(keys, list) and key not in keys}

    def _next_kind(self) -> bytes:
        if not self.pending:
            self.more()
        return bytes(self.pending[:1])


class Trackers(ClientThreads):
    """One client that tracks the keys that it reads, and one that tracks a prefix."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = Counter[str]()
        self._ports, self._serials = ports, itertools.count(1)
        super().__init__(partial(self._client, i, random.Random(seed * 1000 + i)) for i in range(count))

    def _client(self, number: int, rng: random.Random) -> None:
        prefix = b"cached-%d-" % number
        while not self._stopping.is_set():
            try:
                with (
                    Cache(rng.choice(self._ports)) as cache,
                    Connection(rng.choice(self._ports), REPLY_S_MAX) as writer,
                ):
                    mode = ("BCAST", "PREFIX", prefix) if number % 2 else ()
                    if _succeeds(cache, ("HELLO", 3), ("CLIENT", "TRACKING", "ON", *mode)):
                        self._work(cache, writer, prefix, rng)
            except OSError:
                pass
            self._stopping.wait(RECONNECT_S)

    def _work(self, cache: Cache, writer: Connection, prefix: bytes, rng: random.Random) -> None:
        """Each key is new and written once, so no invalidation can be mistaken for that of another write."""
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
            if not _succeeds(cache, *reads):
                del unwritten[-1]
            if len(unwritten) > CACHED:
                self._write(cache, writer, unwritten.pop(0))

    def _write(self, cache: Cache, writer: Connection, key: bytes) -> None:
        if key not in cache.keys or not _succeeds(writer, ("SET", key, 1)):
            cache.keys.pop(key, None)
            return
        try:
            while key in cache.keys:
                cache.take_push()
        except TimeoutError:
            where = f"by {cache.keys[key]} at port {cache.socket.getpeername()[1]}"
            self.strange.append(f"{key.decode()}, read {where}, is still cached {WAKE_S_MAX:.0f} s after a write")
            raise
        self.done["invalidations"] += 1
        writer.call("DEL", key)


def _succeeds(link: Connection, *commands: Words) -> bool:
    return not any(isinstance(reply, ErrorReply) for reply in link.pipeline(commands))
