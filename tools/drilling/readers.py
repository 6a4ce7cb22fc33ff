"""Clients of a drill that check blocking reads, scans, follower reads and a Bloom filter.

Each client has keys of its own, so it knows what it must find. A key whose last write may or may not have happened is
given up. Invariants, whatever happens to the nodes:

- A blocked client gets the element that was written for it, exactly once, or an error, or loses its connection.
- SCAN, KEYS and DBSIZE find every key that was there all the time.
- A follower read is no older than its connection allows.
- A Bloom filter has every item whose addition was acknowledged.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from nodedb_node.errors import RETRYABLE
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply

THINK_S_MAX = 0.05
WAITERS = 12  # the number of clients blocked at a time, so each waits for about half a second
WAKE_S_MAX = 60.0  # longer than any fault lasts
SCANNED, SCANNED_DATABASE = 400, 1
COUNTERS = 24
FILTER_ITEMS = 10  # the items in one Bloom filter command
STALE_S, CLOCKS_S = 1.0, 0.1

Words = tuple[bytes | str | int, ...]


class InterruptedByFault(Exception):
    """A command got an error that a fault explains."""


class BlockedClient(NamedTuple):
    """A blocked client. `write` gives it the reply `wanted`, after which `probe` replies 0."""

    link: Connection
    key: str
    blocks: Words
    write: Words
    wanted: Reply
    probe: Words


class ReadCheckClients(ClientThreads):
    """Four client threads: for blocking reads, scans, follower reads and a Bloom filter."""

    def __init__(self, ports: Sequence[int], seed: int) -> None:
        self.done = Counter[str]()  # answers that were checked, by kind
        self._ports, self._serials = ports, itertools.count(1)
        self._filled, self._cursor, self._scanned = False, b"0", set[Reply]()
        self._counts = [deque([(0.0, 0)]) for _ in range(COUNTERS)]  # acknowledged values with their times
        self._in_filter: list[int] = []
        works = (self._check_blocking_reads, self._check_scans, self._check_follower_reads, self._check_bloom_filter)
        super().__init__(
            partial(self._run_client, work, random.Random(seed * 1000 + i)) for i, work in enumerate(works)
        )

    def _run_client(self, work: Callable[[random.Random], None], rng: random.Random) -> None:
        while not self._stopping.is_set():
            try:
                work(rng)
            except OSError, InterruptedByFault:
                self._stopping.wait(RECONNECT_S)

    def _connect(self, rng: random.Random, timeout_s: float = REPLY_S_MAX) -> Connection:
        return Connection(rng.choice(self._ports), timeout_s)

    def _pause_unless_stopped(self, rng: random.Random) -> bool:
        return not self._stopping.wait(rng.uniform(0, THINK_S_MAX))

    def _raise_if_error(self, words: Words, reply: Reply) -> Reply:
        """Returns the reply. Errors raise InterruptedByFault, and are recorded unless a fault explains them."""
        if not isinstance(reply, ErrorReply):
            return reply
        if reply.kind not in RETRYABLE and reply.kind != "UNKNOWN":
            self.strange.append(f"{format_command(words)}: {reply}")
        raise InterruptedByFault

    def _call(self, link: Connection, *words: bytes | str | int) -> Reply:
        return self._raise_if_error(words, link.call(*words))

    def _expect(self, words: Words, reply: Reply, wanted: Reply) -> None:
        if self._raise_if_error(words, reply) != wanted:
            self.strange.append(f"{format_command(words)} got {str(reply)[:300]}, not {str(wanted)[:300]}")

    # ---- blocked clients ----

    def _check_blocking_reads(self, rng: random.Random) -> None:
        with ExitStack() as links:
            writer, waiters = links.enter_context(self._connect(rng)), deque[BlockedClient]()
            idle = [links.enter_context(self._connect(rng, WAKE_S_MAX)) for _ in range(WAITERS)]
            while self._pause_unless_stopped(rng):
                waiters.append(self._random_waiter(rng, writer, idle.pop()))
                waiters[-1].link.send(waiters[-1].blocks)
                if not idle:
                    self._wake_and_check(writer, waiters[0])
                    idle.append(waiters.popleft().link)

    def _random_waiter(self, rng: random.Random, writer: Connection, link: Connection) -> BlockedClient:
        key, value = f"awaited-{next(self._serials)}", b"%d" % rng.getrandbits(30)
        kind = rng.choice(("BLPOP", "BLMOVE", "XREAD", "XREADGROUP"))
        if kind == "BLPOP":
            blocks: Words = (kind, f"{key}-never", key, 0)
            return BlockedClient(link, key, blocks, ("RPUSH", key, value), [key.encode(), value], ("LLEN", key))
        if kind == "BLMOVE":
            blocks = (kind, key, f"{key}-to", "LEFT", "LEFT", 0)
            return BlockedClient(link, key, blocks, ("RPUSH", key, value), value, ("LLEN", key))
        write = ("XADD", key, "1-1", "value", value)
        wanted: Reply = [[key.encode(), [[b"1-1", [b"value", value]]]]]
        if kind == "XREAD":
            return BlockedClient(
                link, key, (kind, "BLOCK", 0, "STREAMS", key, 0), write, wanted, ("XTRIM", key, "MAXLEN", 1)
            )
        self._call(writer, "XGROUP", "CREATE", key, "all", 0, "MKSTREAM")
        blocks = (kind, "GROUP", "all", "one", "BLOCK", 0, "STREAMS", key, ">")
        return BlockedClient(link, key, blocks, write, wanted, ("XTRIM", key, "MAXLEN", 1))

    def _wake_and_check(self, writer: Connection, waiter: BlockedClient) -> None:
        self._call(writer, *waiter.write)
        try:
            self._expect(waiter.blocks, waiter.link.read(), waiter.wanted)
        except TimeoutError:
            self.strange.append(f"{format_command(waiter.blocks)} still blocks {WAKE_S_MAX:.0f} s after a write")
            raise
        self._expect(waiter.probe, writer.call(*waiter.probe), 0)
        removal = ("DEL", waiter.key, f"{waiter.key}-to")
        self._expect(removal, writer.call(*removal), int(waiter.blocks[0] != "BLPOP"))
        self.done["blocked reads"] += 1

    # ---- all keys ----

    def _check_scans(self, rng: random.Random) -> None:
        """Checks SCAN, KEYS and DBSIZE. After a reconnect, the scan resumes with its cursor on any node."""
        keys = {b"%s-%d" % (b"{crowd}" if i % 4 == 0 else b"kept", i) for i in range(SCANNED)}
        with self._connect(rng) as link:
            self._call(link, "SELECT", SCANNED_DATABASE)
            if not self._filled:
                self._call(link, "MSET", *(word for key in keys for word in (key, 1)))
                self._filled = True
            while self._pause_unless_stopped(rng):
                reply = self._call(link, "SCAN", self._cursor, "COUNT", rng.choice((5, 40)))
                assert isinstance(reply, list) and isinstance(reply[0], bytes) and isinstance(reply[1], list)
                self._cursor = reply[0]
                self._scanned.update(reply[1])
                if self._cursor == b"0":
                    if wrong := self._scanned ^ keys:
                        self.strange.append(f"a SCAN is wrong about {len(wrong)} keys, such as {wrong.pop()!r}")
                    self._scanned = set()
                    self.done["scans"] += 1
                if rng.random() < 0.5:
                    self._expect(("DBSIZE",), link.call("DBSIZE"), SCANNED)
                elif isinstance(found := self._call(link, "KEYS", "*"), list) and Counter(found) != Counter(keys):
                    self.strange.append(f"KEYS finds {len(found)} keys, not {SCANNED}")

    # ---- follower reads ----

    def _check_follower_reads(self, rng: random.Random) -> None:
        with self._connect(rng) as writer, self._connect(rng) as reader:
            self._call(reader, "READONLY", int(STALE_S * 1000))
            while self._pause_unless_stopped(rng):
                number = rng.randrange(COUNTERS)
                value = self._call(writer, "INCR", f"rising-{number}")
                assert isinstance(value, int)
                self._counts[number].append((time.monotonic(), value))
                for number in rng.sample(range(COUNTERS), 4):
                    self._read_counter(reader, number)

    def _read_counter(self, reader: Connection, number: int) -> None:
        counts, oldest_s = self._counts[number], time.monotonic() - STALE_S - CLOCKS_S
        while len(counts) > 1 and counts[1][0] < oldest_s:
            counts.popleft()
        found = self._call(reader, "GET", f"rising-{number}") or b"0"
        assert isinstance(found, bytes)
        if int(found) < counts[0][1]:
            age_s = oldest_s + STALE_S + CLOCKS_S - counts[0][0]
            self.strange.append(f"a follower reads {int(found)} in a counter that was {counts[0][1]} {age_s:.1f} s ago")
        self.done["follower reads"] += 1

    # ---- a Bloom filter ----

    def _check_bloom_filter(self, rng: random.Random) -> None:
        with self._connect(rng) as link:
            while self._pause_unless_stopped(rng):
                items = [rng.getrandbits(60) for _ in range(FILTER_ITEMS)]
                self._call(link, "BF.MADD", "filter", *items)
                self._in_filter += items
                asked = ("BF.MEXISTS", "filter", *rng.sample(self._in_filter, FILTER_ITEMS))
                self._expect(asked, link.call(*asked), [1] * FILTER_ITEMS)
                self.done["filter lookups"] += 1


def format_command(words: Words) -> str:
    return " ".join(word.decode() if isinstance(word, bytes) else str(word) for word in words[:12])
