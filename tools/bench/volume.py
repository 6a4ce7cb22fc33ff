"""Writes per second on an imitated cloud volume, for Redis and for nodes with different numbers of workers. Does I/O.

The volume runs in slow motion, so that it is the limit even where many workers share a few cores. Rates and times are
scaled back: they are what the volume allows.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from rich.table import Table

from tools.bench.servers import NodeServer, RedisServer, Server
from tools.support.node import wait_for
from tools.support.volume import CLOUD, UNLIMITED, LimitedVolume
from tools.support.wire import Connection, ErrorReply

Commands = list[tuple[str, ...]]
REPLY_S = 90.0
WARM_UP_SHARE = 0.25
SETTINGS = {"NODEDB_CLIENTS_DEADLINE_MS": "60000", "NODEDB_SUPERVISE_STALL_MS": "120000", "NODEDB_CPU_PIN": "false"}


def _set() -> Commands:
    return [("SET", f"key:{random.getrandbits(17)}", f"{random.getrandbits(64):100}")]


def _multi() -> Commands:
    return [("MULTI",), *[("INCR", f"count:{random.getrandbits(17)}") for _ in range(5)], ("EXEC",)]


class Load(NamedTuple):
    name: str
    commands: Callable[[], Commands]
    clients: int
    slowdown: float


LOADS = (
    Load("SET, 1 client", _set, 1, 30),
    Load("SET, 50 clients", _set, 50, 100),
    Load("SET, 500 clients", _set, 500, 300),
    Load("MULTI of 5, 50 clients", _multi, 50, 100),
)


class Result(NamedTuple):
    load: str
    server: str
    per_s: float
    requests_each: float
    longest_ms: float
    errors: int


def measure(base: Path, worker_counts: Sequence[int], seconds: float) -> Iterator[Result]:
    """Runs one server at a time, each on a new volume."""
    path = base / "volume"
    nodes = [NodeServer(f"{n} worker" + "s" * (n > 1), path, workers=n, environment=SETTINGS) for n in worker_counts]
    for server in (RedisServer("Redis", path), *nodes):
        with LimitedVolume(path) as volume:
            volume.callback(server.stop)
            volume.callback(volume.limit, UNLIMITED)
            server.start()
            if isinstance(server, NodeServer):
                wait_for(lambda log=server.log: "msg=ready" in log.read_text(), "all workers", REPLY_S)
            for load in LOADS:
                yield _run_load(server, volume, load, seconds)


def _run_load(server: Server, volume: LimitedVolume, load: Load, seconds: float) -> Result:
    def repeat(link: Connection) -> list[tuple[float, bool]]:
        """Returns the duration and the success of each operation that began after the warm-up."""
        seen = []
        while (began_s := time.monotonic()) < first_s + seconds or not seen:
            failed = any(isinstance(reply, ErrorReply) for reply in link.pipeline(load.commands()))
            if began_s >= first_s:
                seen.append((time.monotonic() - began_s, not failed))
        return seen

    with ExitStack() as stack:
        links = [stack.enter_context(Connection(server.port, REPLY_S)) for _ in range(load.clients)]
        volume.limit(CLOUD.slowed(load.slowdown))
        first_s = time.monotonic() + WARM_UP_SHARE * seconds
        running = stack.enter_context(ThreadPoolExecutor(load.clients)).map(repeat, links)
        time.sleep(max(0.0, first_s - time.monotonic()))
        before = volume.traffic()
        operations = [one for seen in running for one in seen]
        requests = volume.traffic().since(before).writes
    durations, done = [took for took, _ in operations], sum(succeeded for _, succeeded in operations)
    per_s = load.slowdown * load.clients * done / sum(durations)
    longest_ms = 1000 * max(durations) / load.slowdown
    return Result(load.name, server.name, per_s, requests / len(operations), longest_ms, len(operations) - done)


def results_table(found: Sequence[Result]) -> Table:
    table = Table("load", "server", "per s", "÷ Redis", "÷ fewest workers", "requests each", "longest ms", "errors")
    for load in LOADS:
        rows = [one for one in found if one.load == load.name]
        for one in rows:
            ratios = [f"{one.per_s / other.per_s:.2f}" for other in rows[:2]]
            figures = f"{one.requests_each:.2f}", f"{one.longest_ms:.1f}", str(one.errors)
            table.add_row(one.load, one.server, f"{one.per_s:,.0f}", *ratios, *figures)
        table.add_section()
    return table
