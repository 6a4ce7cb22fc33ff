"""The kinds of work that `tools/drill overload` offers, and the clients that send them. Does I/O: loopback sockets."""

from __future__ import annotations

import asyncio
import itertools
import random
import re
import socket
import struct
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import hiredis

from tools.support.node import HOST
from tools.support.wire import encode

Command = tuple[bytes | str | int, ...]

OVERLOAD = 10
CONSUMERS = 4
PEAK_BATCHES = 8  # unanswered on each connection while the peak is measured; enough to saturate a node
LOGIN_CLIENTS, USERS = 32, 8
QUEUES = [f"jobs:{number}" for number in range(4)]
BATCH = "########"  # stands for the batch's number, so that a batch is encoded only once
LIGHT_PAUSE_S = 0.02
INCOMPLETE = object()  # what the parser returns instead of a reply
SEND_BUFFER_BYTES = 64 << 10  # by default, a gigabyte of unsent commands would fill the memory of the nodes' host
UNREAD_BYTES_MAX = 16 << 20  # below the lag at which a node, like Redis, disconnects a subscriber
SMALL, LARGE = "v" * 100, random.Random(1).randbytes(100_000)
TEXT = LARGE[:9000].hex()  # with short rows, SQL runs out of CPU time before any disk or link is busy
SCRIPT = "redis.call('HSET', KEYS[1], 'data', ARGV[1]) return redis.call('RPUSH', KEYS[2], KEYS[1])"
LIGHT_COMMANDS: list[Callable[[str], Command]] = [
    lambda key: ("INCR", key),
    lambda key: ("GET", key),
    lambda key: ("EVAL", "return redis.call('INCR', KEYS[1])", 1, key),
    lambda key: ("SET", f"{key}:page", LARGE[:8192]),  # too large to be exempt from admission
]


@dataclass(frozen=True)
class Work:
    operation: Callable[[str, int], list[Command]]  # takes a unique name, and the position in the batch
    batch: int  # operations that a connection sends together
    batches_max: int = 10**8  # after so many batches the names repeat, which bounds the data
    setup: Sequence[Command] = ()
    consumer: Command = ()  # what further connections wait in
    connections: int = 8  # enough to reach the peak
    warm_up_s: float = 0  # before the peak is measured
    starts_cold: bool = False  # each run repeats the setup, so that all fill a new index
    needs: tuple[str, ...] = ("disk-bytes", "disk-requests", "link", "cpu")
    has_engine: bool = False  # a sidecar does much of the work
    has_coordinator: bool = False  # its operations are distributed transactions


WORKS = {
    "small": Work(lambda name, _: [("SET", f"small:{name}", SMALL)], 256, 4000),
    "large": Work(lambda name, _: [("SET", f"large:{name}", LARGE)], 1, 3000),
    "multi": Work(
        lambda name, _: [("MULTI",), ("SET", f"a:{name}", SMALL), ("INCR", f"b:{name}"), ("EXEC",)],
        32,
        connections=16,
        has_coordinator=True,
    ),
    "scripts": Work(
        lambda name, n: [("EVAL", SCRIPT, 2, f"job:{name}", f"wait:{n % 4}", SMALL)], 32, has_coordinator=True
    ),
    "pops": Work(lambda _, n: [("RPUSH", QUEUES[n % len(QUEUES)], SMALL)], 64, consumer=("BLPOP", *QUEUES, 0)),
    "publishing": Work(
        lambda *_: [("PUBLISH", "news", SMALL)], 128, consumer=("SUBSCRIBE", "news"), needs=("link", "cpu")
    ),
    "logins": Work(
        lambda _, n: [("AUTH", f"user{n % USERS}", f"password{n % USERS}")],
        USERS,  # with one login for each connection, the drill would run out of CPU time before the node
        setup=[("ACL", "SETUSER", f"user{n}", "on", f">password{n}") for n in range(USERS)],
        warm_up_s=2,
        needs=("cpu",),
    ),
    "documents": Work(
        lambda name, n: [("HSET", f"doc:{name}", "title", f"report {n} of the quick brown fox", "size", n)],
        64,
        1000,
        [
            ("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "title", "TEXT", "size", "NUMERIC"),
            ("FT.SEARCH", "docs", "fox"),
        ],
        starts_cold=True,
        has_engine=True,
    ),
    "sql": Work(
        lambda name, _: [("SQL", f"INSERT INTO events (name, body) VALUES ('{name}', '{TEXT}')")],
        1,
        setup=[
            ("SQL", "CREATE TABLE events (id bigserial PRIMARY KEY, name text, body text)"),
            ("SQL", "SELECT count(*) FROM events"),
        ],
        warm_up_s=0.5,
        has_engine=True,
    ),
}


@dataclass
class Tally:
    """What clients have seen."""

    errors: Counter[str] = field(default_factory=Counter)
    offered: float = 0
    done: float = 0
    began_s: float = field(default_factory=time.monotonic)

    @property
    def rate(self) -> float:
        return self.done / (time.monotonic() - self.began_s)

    def note_error(self, error: object) -> None:
        self.errors[re.sub(r"\d+", "N", str(error))[:100]] += 1


class Link:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, tally: Tally) -> None:
        self.writer, self._reader = writer, reader
        # The parser reports the errors. A loop over the replies in Python would be slower than the node.
        self._parser = hiredis.Reader(replyError=tally.note_error, notEnoughData=INCOMPLETE)

    async def receive(self) -> bytes:
        if not (data := await self._reader.read(1 << 20)):
            raise ConnectionResetError("the node closed a connection")
        return data

    async def read_replies(self) -> int:
        """Waits for replies, notes their errors, and returns their number."""
        count = 0
        while not count:
            self._parser.feed(await self.receive())
            count = len([*iter(self._parser.gets, INCOMPLETE)])
        return count

    async def call(self, command: Command) -> None:
        self.writer.write(encode(*command))
        await self.read_replies()


@asynccontextmanager
async def connect(port: int, tally: Tally) -> AsyncIterator[Link]:
    """The connection ends with a reset, which discards the commands that it has not sent yet."""
    reader, writer = await asyncio.open_connection(HOST, port, limit=1 << 20)
    own = writer.get_extra_info("socket")
    own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    own.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
    try:
        yield Link(reader, writer, tally)
    finally:
        writer.transport.abort()


class Load:
    """One kind of work. Without `peak`, the connections wait for replies. With it, OVERLOAD times as many offer
    OVERLOAD times that rate, or the achieved one if that is higher, as far as their sockets take it."""

    def __init__(self, work: Work, ports: Sequence[int], peak: float = 0) -> None:
        self.tally = Tally()
        self._work, self._ports, self._peak = work, itertools.cycle(ports), peak
        self._unread: dict[Link, int] = {}  # by subscriber; a message has the size of its PUBLISH
        self._has_read = asyncio.Event()
        self._numbers = itertools.count()
        self._commands = [one for n in range(work.batch) for one in work.operation(f"{BATCH}:{n}", n)]
        self._batch = b"".join(encode(*command) for command in self._commands)

    def clients(self) -> list[Awaitable[None]]:
        """Returns coroutines that run until they are cancelled."""
        if self._commands[0][0] == "AUTH":
            return [self._log_in() for _ in range(LOGIN_CLIENTS * (OVERLOAD if self._peak else 1))]
        consumers = [self._consume() for _ in range(CONSUMERS if self._work.consumer else 0)]
        return consumers + [self._produce() for _ in range(self._work.connections * (OVERLOAD if self._peak else 1))]

    async def _produce(self) -> None:
        while "SUBSCRIBE" in self._work.consumer and len(self._unread) < CONSUMERS:
            await asyncio.sleep(LIGHT_PAUSE_S)
        async with connect(next(self._ports), self.tally) as link, asyncio.TaskGroup() as tasks:
            if self._peak:
                tasks.create_task(self._offer(link))
            batches = replies = 0
            while True:
                while not self._peak and batches < replies // len(self._commands) + PEAK_BATCHES:
                    await self._send_batch(link)
                    batches += 1
                count = await link.read_replies()
                replies += count
                self.tally.done += count * self._work.batch / len(self._commands)

    async def _offer(self, link: Link) -> None:
        tally = self.tally
        while True:
            await self._send_batch(link)
            await link.writer.drain()
            due_s = tally.began_s + tally.offered / (OVERLOAD * max(self._peak, tally.rate))
            await asyncio.sleep(max(0, due_s - time.monotonic()))

    async def _send_batch(self, link: Link) -> None:
        while max(self._unread.values(), default=0) > UNREAD_BYTES_MAX:
            self._has_read.clear()
            await self._has_read.wait()
        link.writer.write(self._batch.replace(BATCH.encode(), b"%08d" % (next(self._numbers) % self._work.batches_max)))
        self.tally.offered += self._work.batch
        for subscriber in self._unread:
            self._unread[subscriber] += len(self._batch)

    async def _consume(self) -> None:
        async with connect(next(self._ports), self.tally) as link:
            while True:
                await link.call(self._work.consumer)
                while self._work.consumer[0] == "SUBSCRIBE":
                    self._unread.setdefault(link, 0)
                    size = len(await link.receive())
                    self._unread[link] = max(0, self._unread[link] - size)  # an earlier load's messages come too
                    self._has_read.set()

    async def _log_in(self) -> None:
        while True:
            async with connect(next(self._ports), self.tally) as link:
                link.writer.write(self._batch)
                replies = 0
                while replies < len(self._commands):
                    replies += (count := await link.read_replies())
                    self.tally.done += count


async def use_lightly(port: int, tally: Tally, latencies_s: list[float]) -> None:
    """Sends the LIGHT_COMMANDS, one at a time, until cancelled. An unanswered command counts with its age."""
    async with connect(port, tally) as link:
        for number in itertools.count():
            began_s = time.monotonic()
            try:
                await link.call(LIGHT_COMMANDS[number % len(LIGHT_COMMANDS)](f"light:{number % 101}"))
            finally:
                latencies_s.append(time.monotonic() - began_s)
            tally.done += 1
            await asyncio.sleep(LIGHT_PAUSE_S)
