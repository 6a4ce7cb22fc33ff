"""One worker with ten times as much data as its memory budget: reads, absent keys, expiry, and bytes written.

Does I/O. The kernel keeps mapped pages in its cache, so the node is stopped whenever the store's pages are dropped.
The slow disk is store.fetch_delay_us. It does not slow the reads that block a worker, so those are counted, and reads
are also measured on the real disk.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import random
import selectors
import socket
import statistics
import time
import urllib.error
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import redis

from nodedb_node.client import command
from tools.bench import proc
from tools.bench.scrape import scrape
from tools.bench.servers import NodeServer, benchmark_key, fill_keys
from tools.support import live

MIB = 1 << 20
TIMES_THE_BUDGET = 10
VALUE_BYTES = 1000
SMALL_BYTES = 48  # a key or field of 16 bytes, and a value of 32
SMALL_ROWS_PER_MIB = 6_000_000 / 256
HASHES = 8
STEPS = 6  # the load is divided into this many parts, and the bytes written are measured for each
CLIENTS = 32
MGET_KEYS = 1000
EXPIRING = 500
ABSENT_BATCH, ABSENT_SHARE_MAX = 2000, 0.03
PATIENCE_S = 60.0  # how long to wait for the deletion of expired keys
FILTERS_S = 900.0  # how long to wait for the Bloom filters, whose build reads the whole store
METRICS_S = 0.6  # a worker publishes the store's counters with each tick
SAMPLES, LEVEL_GROWTH_MAX = 30, 1.05  # a steady load's number of samples, and the growth that still counts as level
PARTS = ("reads", "absent", "expiry", "small", "hashes")


@dataclass(frozen=True)
class RunSize:
    """The size of a run."""

    budget_mib: int
    seconds: float  # the duration of each timed load
    delay_us: int

    @property
    def keys(self) -> int:
        return TIMES_THE_BUDGET * self.budget_mib * MIB // VALUE_BYTES

    @property
    def small_rows(self) -> int:
        return int(SMALL_ROWS_PER_MIB * self.budget_mib)


class NodeUnderTest:
    """The node under test, with access to its metrics and its kernel counters."""

    def __init__(self, directory: Path, plan: RunSize) -> None:
        self.node = NodeServer("node", directory)
        self.node.environment = {
            "NODEDB_STORE_MEMORY_BYTES_MAX": str(plan.budget_mib * MIB),
            "NODEDB_STORE_DIRTY_BYTES_MAX": str(plan.budget_mib * MIB // 4),  # the default's share of 256 MiB
            "NODEDB_CLIENTS_DEADLINE_MS": "120000",
            "NODEDB_SUPERVISE_STALL_MS": "120000",
        }

    def client(self, db: int = 0) -> redis.Redis:
        return redis.Redis(port=self.node.port, db=db, socket_timeout=200)

    def store_files(self) -> list[Path]:
        return list(live.files(self.node.directory, "**/store/data.mdb"))

    def restart_cold(self, delay_us: int = 0) -> None:
        """Starts again with nothing of the store in memory or in the page cache."""
        if self.gauge("store_dirty_rows"):  # a start replays dirty rows into memory, and then writes a checkpoint
            self.node.stop()
            self.node.start()
            deadline = time.monotonic() + 5 * PATIENCE_S
            while self.gauge("store_dirty_rows"):
                if time.monotonic() > deadline:
                    raise RuntimeError("the checkpoint after a restart does not end")
        self.node.stop()
        for path in self.store_files():
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        self.node.environment["NODEDB_STORE_FETCH_DELAY_US"] = str(delay_us)
        self.node.start()

    def io_bytes(self, field: str) -> int:
        """A counter of /proc/PID/io, summed over the node's processes."""
        tables = (Path(f"/proc/{pid}/io").read_text().split() for pid in proc.process_tree(self.node.pid))
        return sum(int(words[words.index(field + ":") + 1]) for words in tables)

    def gauge(self, name: str) -> float:
        time.sleep(METRICS_S)
        while True:
            with contextlib.suppress(ConnectionError, urllib.error.URLError):  # control starts after the workers
                return scrape(self.node.http_port).total(name)
            if self.node.process is None or self.node.process.poll() is not None:
                raise RuntimeError("the node has ended")
            time.sleep(0.1)

    def counter(self, name: str) -> float:
        return self.gauge(name + "_total")

    def disk_bytes(self, files: Iterable[Path] | None = None) -> int:
        found = live.files(self.node.directory, "**/*").values() if files is None else map(Path.stat, files)
        return sum(one.st_blocks * 512 for one in found)


@contextlib.contextmanager
def running_node(directory: Path, plan: RunSize) -> Iterator[NodeUnderTest]:
    subject = NodeUnderTest(directory, plan)
    try:
        subject.node.start()
        yield subject
    finally:
        subject.node.erase()


# ---- reads ----


def cold_read_rate(port: int, keys: int, clients: int, keys_each: int, seconds: float) -> float:
    """Each client reads random keys, one command at a time. Returns the keys read per second."""

    def send_read(link: socket.socket) -> None:
        names = (benchmark_key(random.randrange(keys)) for _ in range(keys_each))
        link.sendall(command(b"GET" if keys_each == 1 else b"MGET", *names))
        missing[link] = reply_bytes

    reply_bytes = keys_each * len(b"$%d\r\n\r\n" % VALUE_BYTES) + keys_each * VALUE_BYTES
    reply_bytes += 0 if keys_each == 1 else len(b"*%d\r\n" % keys_each)
    missing: dict[socket.socket, int] = {}
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        for _ in range(clients):
            link = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            selector.register(link, selectors.EVENT_READ, link)
            send_read(link)
        begun, answered = time.monotonic(), 0
        while time.monotonic() < begun + seconds:
            for ready, _ in selector.select(0.1):
                data = ready.data.recv(1 << 20)
                if not data or (missing[ready.data] == reply_bytes and data.startswith((b"-", b"$-"))):
                    raise RuntimeError(f"a read of a cold key got {data[:100]!r}")
                missing[ready.data] -= len(data)
                if missing[ready.data] == 0:
                    answered += keys_each
                    send_read(ready.data)
        return answered / (time.monotonic() - begun)


def hot_p99_ms(port: int, seconds: float) -> float:
    """Returns the p99 latency of one client that reads a cached key about a thousand times a second."""
    took, request = [], command(b"GET", b"hot")
    with socket.create_connection(("127.0.0.1", port)) as link:
        end = time.monotonic() + seconds
        while len(took) < 2 or time.monotonic() < end:
            begun = time.perf_counter()
            link.sendall(request)
            link.recv(100)
            took.append(time.perf_counter() - begun)
            time.sleep(0.001)
    return 1e3 * statistics.quantiles(took, n=100, method="inclusive")[-1]


def hot_p99_during_cold_reads(port: int, seconds: float, keys: int, clients: int, keys_each: int) -> float:
    load = multiprocessing.get_context("fork").Process(
        target=cold_read_rate, args=(port, keys, clients, keys_each, seconds + 0.5)
    )
    load.start()
    try:
        return hot_p99_ms(port, seconds)
    finally:
        load.join()
        if load.exitcode:
            raise RuntimeError("the cold reads have failed")


def measure_reads(subject: NodeUnderTest, plan: RunSize) -> Iterator[str]:
    for disk, delay_us in (("this disk", 0), (f"{plan.delay_us} µs a read", plan.delay_us)):
        subject.restart_cold(delay_us)
        port = subject.node.port
        subject.client().set("hot", 1)
        blocked = subject.counter("store_blocking_reads")
        alone = hot_p99_ms(port, plan.seconds)
        one, many = (cold_read_rate(port, plan.keys, clients, 1, plan.seconds) for clients in (1, CLIENTS))
        yield f"{disk}: cold GETs per second: {one:,.0f} with 1 client, {many:,.0f} with {CLIENTS}: {many / one:.1f} ×"
        for load, clients, keys_each in ((f"MGETs of {MGET_KEYS}", 1, MGET_KEYS), (f"{CLIENTS} clients", CLIENTS, 1)):
            beside = hot_p99_during_cold_reads(port, plan.seconds, plan.keys, clients, keys_each)
            yield f"{disk}: p99 of a hot GET: {alone:.2f} ms alone, {beside:.2f} beside {load}: {beside / alone:.1f} ×"
            cold_read_rate(port, MGET_KEYS, 1, MGET_KEYS, 0.5)  # brings these keys into memory
            warm = hot_p99_during_cold_reads(port, plan.seconds, MGET_KEYS, clients, keys_each)
            yield f"{disk}: beside the same load on keys in memory: {warm:.2f} ms; cold ÷ that: {beside / warm:.1f} ×"
        blocked = subject.counter("store_blocking_reads") - blocked
        yield f"{disk}: {blocked:,.0f} reads blocked the worker, {subject.counter('store_fetches'):,.0f} were fetched"


# ---- absent keys and expiry ----


def measure_absent_keys(subject: NodeUnderTest, plan: RunSize) -> Iterator[str]:
    subject.restart_cold()
    client, rng = subject.client(), random.Random(1)

    def send_batch(*words: str) -> tuple[float, float]:
        """Returns the share of the commands that read from disk, and the bytes read per command."""
        asked, read = subject.counter("store_cold_reads"), subject.io_bytes("read_bytes")
        pipe = client.pipeline(transaction=False)
        for _ in range(ABSENT_BATCH):
            pipe.execute_command(words[0], f"new:{rng.getrandbits(64)}", *words[1:])
        pipe.execute()
        read = subject.io_bytes("read_bytes") - read
        return (subject.counter("store_cold_reads") - asked) / ABSENT_BATCH, read / ABSENT_BATCH

    begun = time.monotonic()
    while send_batch("GET")[0] > ABSENT_SHARE_MAX and time.monotonic() < begun + FILTERS_S:
        pass
    yield f"absent keys: measured {time.monotonic() - begun:.0f} s after a restart, when the filters were ready"
    for what, words in (("GET of a missing key", ("GET",)), ("SET of a new key", ("SET", "1"))):
        share, read = send_batch(*words)
        yield f"{what}: {share:.1%} ask the disk, {read:,.0f} bytes read for each"


def measure_expiry(subject: NodeUnderTest, plan: RunSize) -> Iterator[str]:
    """Measures how soon expired keys and hash fields on disk are deleted, by the DBSIZE of databases 1 and 2."""
    begun = time.monotonic()
    subject.restart_cold()
    due = time.time() + 3 * (time.monotonic() - begun) + 5
    keys, hashes = subject.client(1).pipeline(transaction=False), subject.client(2).pipeline(transaction=False)
    for i in range(EXPIRING):
        keys.set(f"session:{i}", b"v" * VALUE_BYTES, pxat=int(due * 1000))
        hashes.hset(f"cart:{i}", "item", 1)
        hashes.execute_command("HPEXPIREAT", f"cart:{i}", int(due * 1000), "FIELDS", 1, "item")
    keys.execute()
    hashes.execute()
    subject.restart_cold()
    read, late = subject.io_bytes("read_bytes"), {}
    clients = {"keys": subject.client(1), "hash fields": subject.client(2)}
    while len(late) < len(clients) and time.time() < due + PATIENCE_S:
        time.sleep(0.1)
        late |= {what: time.time() - due for what, one in clients.items() if what not in late and not one.dbsize()}
    read = subject.io_bytes("read_bytes") - read
    yield f"expiring {EXPIRING} cold keys of 1 KB and {EXPIRING} hash fields: {read / MIB:.1f} MiB read"
    for what in clients:
        yield f"cold {what} deleted: " + (f"after {late[what]:.1f} s" if what in late else f"not in {PATIENCE_S:.0f} s")


# ---- bytes written ----


def small_key_writes(numbers: range) -> list[tuple[bytes, ...]]:
    return [(b"SET", b"counter:%08d" % i, b"%032d" % i) for i in numbers]


def hash_field_writes(numbers: range) -> list[tuple[bytes, ...]]:
    parts = ((n, numbers[n::HASHES]) for n in range(HASHES))
    pairs = {n: [word for i in part for word in (b"counter:%08d" % i, b"%032d" % i)] for n, part in parts if part}
    return [(b"HSET", b"hash:%d" % n, *words) for n, words in pairs.items()]


def measure_write_amplification(
    subject: NodeUnderTest, plan: RunSize, what: str, make: Callable[[range], list[tuple[bytes, ...]]]
) -> Iterator[str]:
    """Measures write amplification, including the log. It uses wchar, because write_bytes counts whole folios."""
    step, ratios = plan.small_rows // STEPS, []
    with (
        socket.create_connection(("127.0.0.1", subject.node.port), timeout=200) as link,
        link.makefile("rb") as replies,
    ):
        for first in range(0, STEPS * step, step):
            before = subject.io_bytes("wchar")
            for at in range(first, first + step, 2000):
                commands = make(range(at, min(at + 2000, first + step)))
                link.sendall(b"".join(command(*words) for words in commands))
                if refused := [line for line in (replies.readline() for _ in commands) if line[:1] not in (b"+", b":")]:
                    raise RuntimeError(f"a write got {refused[0]!r}")
            ratios.append((subject.io_bytes("wchar") - before) / (step * SMALL_BYTES))
    subject.restart_cold()
    size = subject.disk_bytes(subject.store_files()) / (STEPS * step * SMALL_BYTES)
    shown = ", ".join(f"{ratio:.1f}" for ratio in ratios)
    yield f"{what}, {STEPS} × {step:,}: bytes written per byte: {shown}; on disk {size:.1f} × the data"


def measure(base: Path, plan: RunSize, parts: Iterable[str]) -> Iterator[str]:
    """Yields one line for each figure."""
    runs = {"reads": measure_reads, "absent": measure_absent_keys, "expiry": measure_expiry}
    on_large = [run for part, run in runs.items() if part in parts]
    if on_large:
        with running_node(base / "large", plan) as subject:
            fill_keys(subject.node.port, plan.keys, VALUE_BYTES)
            yield f"{plan.keys:,} keys of {VALUE_BYTES} bytes, one worker, a budget of {plan.budget_mib} MiB"
            for run in on_large:
                yield from run(subject, plan)
    for part, what, make in (
        ("small", "48-byte rows", small_key_writes),
        ("hashes", f"{HASHES} hashes", hash_field_writes),
    ):
        if part in parts:
            with running_node(base / part, plan) as subject:
                yield from measure_write_amplification(subject, plan, what, make)


# ---- a steady load ----


def send_churn_writes(client: redis.Redis, rng: random.Random, keys: int, turn: int) -> None:
    """Sends a pipeline of overwrites, deletes and expiring keys that keeps the amount of live data constant."""
    pipe, value = client.pipeline(transaction=False), rng.randbytes(VALUE_BYTES)
    for i in range(50 * turn, 50 * turn + 50):
        pipe.set(benchmark_key(rng.randrange(keys)), value).get(benchmark_key(rng.randrange(keys)))
        pipe.set(f"moving:{i}", value).delete(f"moving:{i - keys // 100}")
        pipe.hset("window", f"field:{i}", "v" * 32).hdel("window", f"field:{i - keys // 100}")
    pipe.set(f"session:{turn}", value, px=5000).rpush("queue", *[value] * 10).ltrim("queue", -1000, -1)
    pipe.execute()


def growth_ratio(samples: list[int]) -> float:
    """Returns the peak of the last third of the samples divided by that of the middle third. The first is warm-up."""
    third = len(samples) // 3
    return max(samples[-third:]) / max(samples[-2 * third : -third])


def run_steady_load(base: Path, plan: RunSize, minutes: float, say: Callable[[str], None]) -> bool:
    """Returns whether memory and disk stayed level."""
    samples: dict[str, list[int]] = {"memory": [], "disk": []}
    with running_node(base / "steady", plan) as subject:
        fill_keys(subject.node.port, plan.keys, VALUE_BYTES)
        client, rng, turn, begun = subject.client(), random.Random(1), 0, time.monotonic()
        for sample in range(1, SAMPLES + 1):
            while time.monotonic() < begun + 60 * minutes * sample / SAMPLES:
                send_churn_writes(client, rng, plan.keys, turn)
                turn += 1
            memory, disk = proc.tree_pss_bytes(subject.node.pid), subject.disk_bytes()
            samples["memory"].append(memory)
            samples["disk"].append(disk)
            passed = sample * minutes / SAMPLES
            say(f"{passed:5.1f} min  {turn:,} pipelines  memory {memory >> 20} MiB  disk {disk >> 20} MiB")
    for what, found in samples.items():
        verdict = "level" if growth_ratio(found) <= LEVEL_GROWTH_MAX else "GROWS"
        say(f"{what}: {verdict}, {growth_ratio(found):.3f} × in the last third")
    return all(growth_ratio(found) <= LEVEL_GROWTH_MAX for found in samples.values())
