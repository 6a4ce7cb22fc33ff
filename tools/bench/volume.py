"""Writes per second on an imitated cloud volume, for Redis and for nodes with different numbers of workers. Does I/O.

The volume runs in slow motion, so that it is the limit even where many workers share a few cores. Rates and times are
scaled back: they are what the volume allows.
"""

from __future__ import annotations

import random
import statistics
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


def _multi_with_hot_key() -> Commands:
    return [*_multi()[:-2], ("INCR", "hot"), ("EXEC",)]


class Load(NamedTuple):
    name: str
    commands: Callable[[], Commands]
    clients: int
    slowdown: float


LOADS = {
    "set-1": Load("SET, 1 client", _set, 1, 30),
    "set": Load("SET, 50 clients", _set, 50, 100),
    "set-500": Load("SET, 500 clients", _set, 500, 300),
    "multi": Load("MULTI of 5, 50 clients", _multi, 50, 100),
    "hot": Load("the same with a hot key", _multi_with_hot_key, 50, 100),
}


class Result(NamedTuple):
    load: str
    server: str
    per_s: float
    requests_each: float
    longest_ms: float
    errors: int


def measure(
    base: Path, worker_counts: Sequence[int], loads: Sequence[Load], runs: int, seconds: float
) -> Iterator[Result]:
    """Gives each server a volume of its own. Each run measures every load on one server after the other."""
    names = {f"{n} worker" + "s" * (n > 1): n for n in worker_counts}
    nodes = [NodeServer(name, base / f"volume-{n}", workers=n, environment=SETTINGS) for name, n in names.items()]
    with ExitStack() as stack:
        running = []
        for server in (RedisServer("Redis", base / "volume"), *nodes):
            volume = stack.enter_context(LimitedVolume(server.directory))
            volume.callback(server.stop)
            volume.callback(volume.limit, UNLIMITED)
            server.start()
            if isinstance(server, NodeServer):
                wait_for(lambda log=server.log: "msg=ready" in log.read_text(), "all workers", REPLY_S)
            running.append((server, volume))
        for load in [*loads] * runs:
            for server, volume in running:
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


def _format_ratio(runs: Sequence[Result], base: Sequence[Result]) -> str:
    ratios = [one.per_s / other.per_s for one, other in zip(runs, base, strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})"


def results_table(found: Sequence[Result]) -> Table:
    """Returns the medians of the runs, with the ratios' ranges."""
    table = Table("load", "server", "per s", "÷ Redis", "÷ fewest workers", "requests each", "longest ms", "errors")
    by_load: dict[str, dict[str, list[Result]]] = {}
    for one in found:
        by_load.setdefault(one.load, {}).setdefault(one.server, []).append(one)
    for load, by_server in by_load.items():
        for server, runs in by_server.items():
            table.add_row(
                load,
                server,
                f"{statistics.median(one.per_s for one in runs):,.0f}",
                *(_format_ratio(runs, base) for base in [*by_server.values()][:2]),
                f"{statistics.median(one.requests_each for one in runs):.2f}",
                f"{max(one.longest_ms for one in runs):.1f}",
                str(sum(one.errors for one in runs)),
            )
        table.add_section()
    return table
