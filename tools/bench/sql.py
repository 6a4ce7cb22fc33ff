"""SQL over two tables of a million hashes, a small one, and time series: how long statements take, and what other
clients notice of them. Does I/O: processes and sockets."""

from __future__ import annotations

import itertools
import random
import statistics
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.bench import proc
from tools.bench.cells import BenchCommand, LoadSettings, run_redis_benchmark
from tools.bench.servers import Server
from tools.support.cluster import LocalCluster, down, wait_for
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply

CITIES, HOSTS, SAMPLES_AT_ONCE, STEP_MS = 10_000, 1_000, 1_000, 15_000
GETS = 100_000
LATE_S = 120.0
TABLES = (
    "users (name text, plan text, city bigint, age bigint, mail text) WITH (prefix = 'user:')",
    "orders (buyer text, price double precision) WITH (prefix = 'order:')",
    "cities (id bigint, country text) WITH (prefix = 'city:')",
    "hosts (host text, region text) WITH (prefix = 'host:')",
    "cpu (host text) WITH (prefix = 'cpu:', type = 'series')",
)
STATEMENTS = {
    "group by": "SELECT plan, count(*) FROM users GROUP BY plan",
    "broadcast": "SELECT country, avg(age) FROM cities JOIN users ON city = id GROUP BY country",
    "shuffle": "SELECT plan, sum(price) FROM users u JOIN orders ON u.key = buyer GROUP BY plan",
    "first rows": "SELECT * FROM users ORDER BY mail DESC LIMIT 10",
    "all samples": "SELECT region, avg(value) FROM cpu JOIN hosts USING (host) GROUP BY region",
    "last hour": "SELECT host, max(value) FROM cpu WHERE ts > now() - INTERVAL 1 HOUR GROUP BY host",
    "two series": "SELECT host, avg(value) FROM cpu WHERE host IN ('h1', 'h2') GROUP BY host",
}


class StatementTimings(NamedTuple):
    """The medians of one statement."""

    name: str
    ms: float
    cpu_ms: float  # of all processes of all nodes
    p99: float  # of GET beside it, against without
    error: str


def fill_commands(rows: int, samples: int) -> Iterator[tuple[str | int, ...]]:
    rng, first_ms = random.Random(1), time.time_ns() // 1_000_000 - samples // HOSTS * STEP_MS
    for n in range(rows):
        fields = ("name", f"name {n}", "plan", f"p{n % 4}", "city", rng.randrange(CITIES), "age", rng.randrange(90))
        yield ("HSET", f"user:{n}", *fields, "mail", f"{rng.getrandbits(40):x}@example.org")
        yield ("HSET", f"order:{n}", "buyer", f"user:{rng.randrange(rows)}", "price", f"{rng.random() * 100:.2f}")
    yield from (("HSET", f"city:{n}", "id", n, "country", f"c{n % 50}") for n in range(CITIES))
    for n in range(HOSTS):
        yield ("HSET", f"host:{n}", "host", f"h{n}", "region", f"r{n % 5}")
        yield ("TS.CREATE", f"cpu:{n}", "LABELS", "host", f"h{n}")
    for n, at in itertools.product(range(HOSTS), range(0, samples // HOSTS, SAMPLES_AT_ONCE)):
        steps = range(at, min(at + SAMPLES_AT_ONCE, samples // HOSTS))
        added = ((f"cpu:{n}", first_ms + step * STEP_MS, f"{rng.randrange(999) / 10}") for step in steps)
        yield ("TS.MADD", *itertools.chain(*added))


def fill_tables(link: Connection, rows: int, samples: int) -> None:
    """Returns when all tables have their rows."""
    left = fill_commands(rows, samples)
    for first in left:
        some = [first, *itertools.islice(left, 5 if first[0] == "TS.MADD" else 200)]
        if refused := [one for one in link.pipeline(some) if isinstance(one, ErrorReply)]:
            raise refused[0]
    every = ", ".join(f"(SELECT count(*) FROM {table.split()[0]})" for table in TABLES[:-1])
    for text in (*(f"CREATE TABLE IF NOT EXISTS {table}" for table in TABLES), f"SELECT {every}"):
        wait_for(partial(query_succeeds, link, text), partial(str, f"no answer to {text}"), time.monotonic() + LATE_S)


def query_succeeds(link: Connection, text: str) -> bool:
    return not isinstance(link.call("SQL", text), ErrorReply)


def p99_ms(cluster: LocalCluster) -> float:
    """Of the GETs of 20 clients at the first node."""
    node = Server("node", cluster.data_dir(1), cluster.port(1))
    return run_redis_benchmark(node, BenchCommand("get", 1), LoadSettings(connections=20), GETS)["p99_latency_ms"]


def measure_statement(cluster: LocalCluster, link: Connection, name: str, rounds: int) -> StatementTimings:
    text, roots = STATEMENTS[name], [cluster.pid(node) for node in cluster.numbers]
    if isinstance(found := link.call("SQL", text), ErrorReply):
        return StatementTimings(name, 0, 0, 0, str(found))
    took, before = list[float](), proc.sample_cpu(*roots)
    for _ in range(rounds):
        begun = time.monotonic()
        link.call("SQL", text)
        took.append(time.monotonic() - begun)
    cpu_s = proc.cpu_use_between(before, proc.sample_cpu(*roots)).server
    quiet, stopping = p99_ms(cluster), threading.Event()

    def ask() -> None:
        while not stopping.is_set():
            link.call("SQL", text)

    asking = threading.Thread(target=ask)
    asking.start()
    try:
        beside = p99_ms(cluster)
    finally:
        stopping.set()
        asking.join()
    return StatementTimings(name, statistics.median(took) * 1000, cpu_s / rounds * 1000, beside / quiet, "")


def measure(
    directory: Path, nodes: int, workers: int, rows: int, samples: int, rounds: int
) -> Iterator[StatementTimings]:
    settings = {"NODEDB_CLIENTS_DEADLINE_MS": "30000", "NODEDB_CPU_PIN": "auto" if nodes == 1 else "false"}
    cluster = LocalCluster(str(directory), nodes, workers, free_ports(100 * (nodes + 1)) - 100, "mtls", settings)
    try:
        cluster.up()
        if nodes > 1:
            wait_for(
                cluster.leaders_are_balanced, lambda: "a node leads more than its share", time.monotonic() + LATE_S
            )
        with Connection(cluster.port(1), LATE_S) as link:
            fill_tables(link, rows, samples)
            yield from (measure_statement(cluster, link, name, rounds) for name in STATEMENTS)
    finally:
        down(cluster)
