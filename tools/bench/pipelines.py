"""Compares pipelines of SETs in strict order with the same pipelines in slot order, in short alternating turns.

Both orders use the same server, since each connection chooses its own. Does I/O.
"""

from __future__ import annotations

import contextlib
import random
import statistics
from collections.abc import Generator, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tools.bench import proc
from tools.bench.cluster import running_nodes
from tools.bench.scrape import ScrapedMetrics, scrape
from tools.bench.servers import NodeServer
from tools.bench.transactions import Load, Request, Turn, run_turn
from tools.support.node import wait_for
from tools.support.raw import encode

KEYS = 100_000
COMMANDS = 160_000  # different ones, which the clients send again and again
VALUE = b"x" * 100
SLOT_ORDER = Request(encode([b"CLIENT", b"ORDER", b"SLOT"]), 1)
WARM_UP_S = 2


class Shape(NamedTuple):
    connections: int
    depth: int


class Server(NamedTuple):
    ports: Sequence[int]
    http_ports: Sequence[int]
    pids: Sequence[int]


class Counts(NamedTuple):
    """Of all nodes together."""

    steps: float
    log_bytes: float
    appends: float

    def per_command_since(self, before: Counts, commands: int) -> Counts:
        return Counts(*((new - old) / commands for new, old in zip(self, before, strict=True)))


class Result(NamedTuple):
    turns: list[Turn]  # their figures are per pipeline
    counts: list[Counts]  # per SET, in each turn


def read_counts(http_ports: Sequence[int]) -> Counts:
    """The workers publish the log's counters at their next tick, so this waits until those have all appends."""

    def scrape_if_current(port: int) -> ScrapedMetrics | None:
        metrics = scrape(port)
        return metrics if metrics.total("wal_appends_total") >= metrics.total("wal_sync_seconds_count") else None

    found = [wait_for(partial(scrape_if_current, port), "the log's counters") for port in http_ports]
    names = "orders_steps_total", "wal_appended_bytes_total", "wal_appends_total"
    return Counts(*(sum(metrics.total(name) for metrics in found if metrics) for name in names))


def random_pipelines(rng: random.Random, count: int, depth: int) -> list[Request]:
    def draw() -> bytes:
        return encode([b"SET", b"key:%06d" % rng.randrange(KEYS), VALUE])

    return [Request(b"".join(draw() for _ in range(depth)), depth) for _ in range(count)]


@contextlib.contextmanager
def running_server(directory: Path, workers: int, replicated: bool) -> Iterator[Server]:
    if replicated:
        with running_nodes(directory, workers) as nodes:
            ports, http_ports = ([nodes.port(node, offset) for node in nodes.numbers] for offset in (0, 1))
            yield Server(
                ports, http_ports, [pid for node in nodes.numbers for pid in proc.process_tree(nodes.pid(node))]
            )
        return
    node = NodeServer("node", directory, workers=workers)
    try:
        node.start()
        yield Server([node.port], [node.http_port], [*proc.process_tree(node.pid)])
    finally:
        node.erase()


def measure(server: Server, shape: Shape, turns: int) -> tuple[Result, Result]:
    """Returns the results of slot order and of strict order."""
    requests = random_pipelines(random.Random(1), COMMANDS // shape.depth, shape.depth)
    with Load() as by_slot, Load() as strict:
        by_slot.add_clients(shape.connections, server.ports, requests, True, SLOT_ORDER)
        strict.add_clients(shape.connections, server.ports, requests, True)
        sides = [(by_slot, Result([], [])), (strict, Result([], []))]
        for load, _ in sides:
            load.run(WARM_UP_S)
            load.finish()
        for number in range(turns):
            for load, result in reversed(sides) if number % 2 else sides:
                before, completed = read_counts(server.http_ports), load.completed
                result.turns.append(run_turn(load, server.pids))
                commands = (load.completed - completed) * shape.depth
                result.counts.append(read_counts(server.http_ports).per_command_since(before, commands))
        return sides[0][1], sides[1][1]


def describe(shape: Shape, by_slot: Result, strict: Result) -> Iterator[str]:
    cells = []
    for title, figure in (("CPU time", "cpu_us"), ("busiest process", "busiest_us"), ("rate", "rate")):
        pairs = zip(strict.turns, by_slot.turns, strict=True)
        low, median, high = statistics.quantiles(getattr(a, figure) / getattr(b, figure) for a, b in pairs)
        cells.append(f"{title} {median:.2f} ({low:.2f}–{high:.2f})")
    yield f"{shape.connections}×{shape.depth}, strict ÷ slot order: {', '.join(cells)}"
    for name, result in (("slot", by_slot), ("strict", strict)):
        rate, cpu_us, _ = map(statistics.median, zip(*result.turns, strict=True))
        steps, log_bytes, appends = map(statistics.median, zip(*result.counts, strict=True))
        yield (
            f"  {name}: {rate * shape.depth:,.0f} SETs/s; each takes {cpu_us / shape.depth:.1f} µs, {steps:.3f} steps,"
            f" {log_bytes:.0f} log bytes and {appends:.4f} appends"
        )


def compare(directory: Path, shapes: Sequence[Shape], workers: int, replicated: bool, turns: int) -> Generator[str]:
    with running_server(directory / "pipelines", workers, replicated) as server:
        for shape in shapes:
            yield from describe(shape, *measure(server, shape, turns))
