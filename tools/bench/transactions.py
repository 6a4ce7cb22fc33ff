"""Compares distributed transactions on three nodes with those of another version, in short alternating turns.

Each client has one transaction in flight at a node's shared port, and costs little CPU time. The nodes run in slow
motion (tools/support/slow_motion.py), and delays are in their time. The rates are real. Does I/O, and needs gcc.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import select
import signal
import socket
import statistics
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from redis.crc import key_slot

from tools.bench import proc
from tools.bench.scrape import scrape
from tools.support.cluster import HOST, READY_S, ROOT, LocalCluster, wait_for
from tools.support.delays import InjectedDelays
from tools.support.ports import free_ports
from tools.support.raw import encode
from tools.support.slow_motion import SlowMotion

NODES = 3
KEYS = 20_000
REQUESTS = 5_000  # different ones, which the clients send again and again
SLOTS_PER_VSHARD = 16
VALUE = b"x" * 64
RESUMING_S, TURN_S = 0.15, 0.6
WARM_UP_S = 0.5  # of the nodes' time, so that the coordinator notices the load
REPLY_S = 60
SLOW_CLIENTS_SHARE = 6  # beside a slow node, one client in so many also writes to its keys


class Request(NamedTuple):
    text: bytes
    reply_lines: int


def multi(keys: Sequence[bytes]) -> Request:
    increments = [encode([b"INCR", key]) for key in random.sample(keys, 5)]
    return Request(b"".join([encode([b"MULTI"]), *increments, encode([b"EXEC"])]), 2 + 2 * len(increments))


def mset(keys: Sequence[bytes]) -> Request:
    return Request(encode([b"MSET", *(word for key in random.sample(keys, 10) for word in (key, VALUE))]), 1)


class Workload(NamedTuple):
    request: Callable[[Sequence[bytes]], Request]
    clients: int = 0  # 0: as many as the command line says
    slow_sync_ms: float = 0


WORKLOADS = {
    "MULTI": Workload(multi),
    "MSET": Workload(mset),
    "lone": Workload(multi, 1),
    "beside-slow": Workload(multi, 0, 3),
    "beside-very-slow": Workload(multi, 0, 15),
}


class Options(NamedTuple):
    workers: int
    clients: int
    turns: int
    slowdown: int


class Turn(NamedTuple):
    """The times are per transaction."""

    rate: float
    cpu_us: float  # of all processes
    busiest_us: float  # of the process that spent the most


class Result(NamedTuple):
    turns: list[Turn]
    appends: float

    def mean(self, figure: str) -> float:
        """Unlike a median, it shows a loss in a few turns."""
        return statistics.fmean(getattr(turn, figure) for turn in self.turns)


class Comparison(NamedTuple):
    workload: str
    baseline: Result
    checkout: Result

    def quartiles(self, figure: str) -> list[float]:
        """Returns the quartiles of the checkout's figure divided by the baseline's."""
        pairs = zip(self.checkout.turns, self.baseline.turns, strict=True)
        return statistics.quantiles(getattr(ours, figure) / getattr(theirs, figure) for ours, theirs in pairs)


@dataclass
class Client:
    connection: socket.socket
    requests: Iterator[Request]
    is_measured: bool
    awaited_lines: int = 0

    def send(self) -> None:
        text, self.awaited_lines = next(self.requests)
        self.connection.sendall(text)

    def receive(self) -> bool:
        """Returns whether the reply is complete."""
        data = self.connection.recv(1 << 16)
        if not data or b"-" in data:
            raise RuntimeError(f"a transaction failed: {data!r}")
        self.awaited_lines -= data.count(b"\n")
        return not self.awaited_lines


class Load(contextlib.ExitStack):
    """Clients that send only during `run`."""

    def __init__(self) -> None:
        super().__init__()
        self._poller = self.enter_context(select.epoll())
        self._clients: dict[int, Client] = {}
        self.completed = 0
        self.measured = 0

    def add_clients(
        self,
        count: int,
        ports: Sequence[int],
        requests: Sequence[Request],
        is_measured: bool,
        greeting: Request | None = None,
    ) -> None:
        shared = itertools.cycle(requests)
        for port in itertools.islice(itertools.cycle(ports), count):
            connection = self.enter_context(socket.create_connection((HOST, port)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._poller.register(connection, select.EPOLLIN)
            own = itertools.chain([greeting], shared) if greeting else shared
            self._clients[connection.fileno()] = Client(connection, own, is_measured)

    def send_all(self) -> None:
        """Makes every idle client send a request."""
        for client in self._clients.values():
            if not client.awaited_lines:
                client.send()

    def run(self, seconds: float) -> None:
        """Lasts longer if no measured transaction has ended by then. The last transactions stay in flight."""
        self.send_all()
        end, measured = time.monotonic() + seconds, self.measured
        while time.monotonic() < end or self.measured == measured:
            for client in self._answered_clients():
                client.send()

    def run_count(self, count: int) -> None:
        """Completes so many transactions, and leaves none in flight."""
        idle = [*self._clients.values()]
        while count > 0:
            for client in idle[:count]:
                client.send()
            count -= len(idle)
            idle = self._answered_clients()
        self.finish()

    def finish(self) -> None:
        while any(client.awaited_lines for client in self._clients.values()):
            self._answered_clients()

    def _answered_clients(self) -> list[Client]:
        events = self._poller.poll(REPLY_S)
        if not events:
            raise RuntimeError(f"no reply within {REPLY_S} s")
        answered = [self._clients[descriptor] for descriptor, _ in events if self._clients[descriptor].receive()]
        self.completed += len(answered)
        self.measured += sum(client.is_measured for client in answered)
        return answered


@dataclass
class SlowableCluster(LocalCluster):
    """If `delays` has an entry for each node, their syncs can be delayed one by one."""

    delays: dict[int, InjectedDelays] = field(default_factory=dict, kw_only=True)

    def environment(self, node: int) -> dict[str, str]:
        environment = super().environment(node)
        if node not in self.delays:
            return environment
        settings = self.delays[node].settings
        return environment | settings | {"LD_PRELOAD": f"{settings['LD_PRELOAD']} {environment['LD_PRELOAD']}"}

    def leaders_by_vshard(self) -> dict[int, int]:
        groups = self.overview(1).groups
        return {vshard: row.leader for row in groups for vshard in range(row.vshards[0], row.vshards[1] + 1)}

    def appends(self) -> float:
        return sum(scrape(self.port(node, 1)).total("wal_appends_total") for node in self.numbers)


@contextlib.contextmanager
def running_cluster(directory: Path, checkout: Path, options: Options, has_delays: bool) -> Iterator[SlowableCluster]:
    directory.mkdir()
    pace = SlowMotion(directory)
    settings = pace.settings | {"NODEDB_PLACEMENT_BUSY_PERCENT": "100"}  # leaders stay where they are
    base_port = free_ports(100 * (NODES + 1)) - 100
    cluster = SlowableCluster(str(directory), NODES, options.workers, base_port, "mtls", settings, str(checkout))
    for node in cluster.numbers if has_delays else ():
        (own := directory / f"delays-{node}").mkdir()
        cluster.delays[node] = InjectedDelays(own)
    try:
        cluster.up()
        wait_for(cluster.leaders_are_balanced, lambda: "the leaders are not spread", time.monotonic() + READY_S)
        pace.begin(options.slowdown)
        yield cluster
    finally:
        for node in filter(cluster.pid, cluster.numbers):
            cluster.signal(node, signal.SIGKILL)


@contextlib.contextmanager
def running_load(cluster: SlowableCluster, workload: Workload, clients: int) -> Iterator[Load]:
    """Beside a slow node, which is not the coordinator's, only the clients that do not need it are measured."""
    leaders = cluster.leaders_by_vshard()
    slow = max(set(cluster.numbers) - {leaders[0]}) if workload.slow_sync_ms else 0
    ports = [cluster.port(node) for node in cluster.numbers if node != slow]
    keys = [b"%b:%d" % (workload.request.__name__.encode(), number) for number in range(KEYS)]
    fast_keys = [key for key in keys if leaders[key_slot(key) // SLOTS_PER_VSHARD] != slow]
    unmeasured = clients // SLOW_CLIENTS_SHARE if slow else 0
    with Load() as load:
        load.add_clients(clients - unmeasured, ports, [workload.request(fast_keys) for _ in range(REQUESTS)], True)
        load.add_clients(unmeasured, ports, [workload.request(keys) for _ in range(REQUESTS)], False)
        for node, delays in cluster.delays.items():
            delays.set(workload.slow_sync_ms if node == slow else 0)
        yield load


def run_turn(load: Load, pids: Sequence[int]) -> Turn:
    load.run(RESUMING_S)
    before = [*map(proc.process_cpu_seconds, pids)]
    completed, measured, began = load.completed, load.measured, time.monotonic()
    load.run(TURN_S)
    rate = (load.measured - measured) / (time.monotonic() - began)
    spent = [proc.process_cpu_seconds(pid) - seconds for pid, seconds in zip(pids, before, strict=True)]
    count = load.completed - completed
    load.finish()
    return Turn(rate, 1e6 * sum(spent) / count, 1e6 * max(spent) / count)


def measure(clusters: Sequence[SlowableCluster], workload: Workload, options: Options) -> list[Result]:
    """Returns each cluster's result."""
    with contextlib.ExitStack() as stack:
        sides = []
        for cluster in clusters:
            load = stack.enter_context(running_load(cluster, workload, workload.clients or options.clients))
            load.run(WARM_UP_S * options.slowdown)
            load.finish()
            load.completed = 0
            pids = [pid for node in cluster.numbers for pid in proc.process_tree(cluster.pid(node))]
            sides.append((load, pids, list[Turn]()))
        before = [cluster.appends() for cluster in clusters]
        for number in range(options.turns):
            for load, pids, turns in reversed(sides) if number % 2 else sides:
                turns.append(run_turn(load, pids))
        return [
            Result(turns, (cluster.appends() - appends) / load.completed)
            for cluster, appends, (load, _, turns) in zip(clusters, before, sides, strict=True)
        ]


def compare(directory: Path, baseline: Path, names: Sequence[str], options: Options) -> Generator[Comparison]:
    """The library that delays syncs changes how the log is written, so its rows get clusters of their own."""
    for has_delays in (False, True):
        if not (chosen := [name for name in names if bool(WORKLOADS[name].slow_sync_ms) == has_delays]):
            continue
        with contextlib.ExitStack() as stack:
            clusters = [
                stack.enter_context(running_cluster(directory / f"{side}-{has_delays:d}", tree, options, has_delays))
                for side, tree in (("baseline", baseline), ("checkout", ROOT))
            ]
            for name in chosen:
                yield Comparison(name, *measure(clusters, WORKLOADS[name], options))


def describe(comparison: Comparison) -> Iterator[str]:
    ratios = (("CPU time", comparison.quartiles("cpu_us")), ("rate", comparison.quartiles("rate")))
    cells = (f"{title} {median:.2f} ({low:.2f}–{high:.2f})" for title, (low, median, high) in ratios)
    yield f"{comparison.workload} ÷ baseline: {', '.join(cells)}"
    for side, result in (("baseline", comparison.baseline), ("checkout", comparison.checkout)):
        rate, cpu_us, busiest_us = map(result.mean, Turn._fields)
        yield (
            f"  {side}: {rate:,.0f}/s, {cpu_us:,.0f} µs, {result.appends:.2f} appends;"
            f" the busiest worker takes {busiest_us:,.0f} µs, which allows {1e6 / busiest_us:,.0f}/s"
        )
