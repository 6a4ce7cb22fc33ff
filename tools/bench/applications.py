"""Unmodified applications on nodes of several sizes, against a Redis that syncs every write.

A run measures each workload on Redis and on its setups back to back, so that the machine's drift affects both sides of
a ratio. The clients are in workloads/. Does I/O: it starts servers and clients, and installs the clients' libraries.
"""

from __future__ import annotations

import contextlib
import os
import signal
import statistics
import subprocess
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.table import Table

from tools.bench import cluster, proc
from tools.bench.scrape import scrape
from tools.bench.servers import NodeServer, RedisServer, Server
from tools.support import raw
from tools.support.cluster import READY_S, wait_for

CLIENTS = Path(__file__).with_name("workloads")
COUNTERS = 8  # words in the first half of the counters' file, which count completed operations
FIRST_OPERATION_S = 60.0
WARM_UP_S = 0.7
REDIS, ONE_WORKER, FOUR_WORKERS, THREE_NODES = "Redis", "one worker", "four workers", "three nodes"
QUEUES = ("RQ", "Celery", "Dramatiq", "BullMQ")
WORKLOADS = ("SET", "pipeline", "SET-32", "GET-32", "stream", "shared", "MGET", "MSET", "MULTI", "BLMOVE", *QUEUES)


@dataclass(frozen=True)
class SummaryRow:
    """A row of the summary: the geometric mean of the workloads' ratios of `figure`, on `setup` against `base`."""

    title: str
    setup: str
    workloads: tuple[str, ...]
    must: float
    aim: float
    base: str = REDIS
    figure: str = "rate"


ROWS = {
    "one-worker": SummaryRow(
        "one worker: SET, MSET, MULTI, a BLMOVE queue, the four job queues",
        ONE_WORKER,
        ("SET", "MSET", "MULTI", "BLMOVE", *QUEUES),
        1.2,
        1.5,
    ),
    "queues": SummaryRow("four workers: the four job queues", FOUR_WORKERS, QUEUES, 0.7, 0.9),
    "random-keys": SummaryRow(
        "four workers: MGET, MSET, MULTI on random keys", FOUR_WORKERS, ("MGET", "MSET", "MULTI"), 0.55, 0.7
    ),
    "three-nodes": SummaryRow("three nodes: the four job queues", THREE_NODES, QUEUES, 0.5, 0.7),
    "syncs": SummaryRow(
        "syncs per BullMQ job, four workers ÷ one", FOUR_WORKERS, ("BullMQ",), 1.3, 1, ONE_WORKER, "syncs"
    ),
}


@dataclass(frozen=True)
class RunningSetup:
    """Running servers: the clients' port, the first process of each server, and the nodes' HTTP ports."""

    name: str
    port: int
    pids: Sequence[int]
    http_ports: Sequence[int] = ()

    def cpu_seconds(self) -> float:
        stats = proc.all_stats()
        return sum(proc.process_cpu_seconds(pid) for root in self.pids for pid in proc.process_tree(root, stats))

    def syncs(self) -> float:
        return sum(scrape(port).total("wal_appends_total") for port in self.http_ports)

    def has_metrics(self) -> bool:
        """Returns whether all HTTP ports answer. A node serves clients before it opens that port."""
        try:
            self.syncs()
        except OSError:
            return False
        return True


@dataclass(frozen=True)
class Sample:
    """The measurement of one workload on one setup in one run. For a queue, an operation is one completed job."""

    run: int
    setup: str
    workload: str
    rate: float
    cpu_us: float
    """CPU time of all of the servers' processes per operation."""
    syncs: float
    """Appends to the nodes' logs per operation; 0 for Redis, which does not count its syncs."""

    def __str__(self) -> str:
        syncs = "" if self.setup == REDIS else f"  {self.syncs:5.2f} syncs"
        return f"run {self.run}  {self.workload:9}{self.setup:13}{self.rate:8,.0f}/s  {self.cpu_us:6,.0f} µs{syncs}"


# ---- measuring ----


@contextlib.contextmanager
def running_setup(name: str, directory: Path) -> Iterator[RunningSetup]:
    """Starts the setup with default settings."""
    if name == THREE_NODES:
        with cluster.running_nodes(directory) as nodes:
            numbers = nodes.numbers
            yield RunningSetup(
                name, nodes.port(1), [nodes.pid(n) for n in numbers], [nodes.port(n, 1) for n in numbers]
            )
        return
    workers = 1 if name == ONE_WORKER else 4
    server: Server = RedisServer(name, directory) if name == REDIS else NodeServer(name, directory, workers=workers)
    try:
        server.start()
        setup = RunningSetup(
            name, server.port, [server.pid], [server.http_port] if isinstance(server, NodeServer) else []
        )
        wait_for(setup.has_metrics, lambda: f"{name}: no metrics", time.monotonic() + READY_S)
        yield setup
    finally:
        server.erase()


def client_command(workload: str) -> list[str | Path]:
    """Returns the command of the workload's clients, without port and counters. The first call installs libraries."""
    from tests.process import installs

    if workload == "BullMQ":
        return ["env", f"NODE_PATH={installs.javascript_packages(CLIENTS)}", "node", CLIENTS / "bullmq.js"]
    python = installs.python_with(CLIENTS / "requirements.txt")
    return ["env", "C_FORCE_ROOT=1", python, CLIENTS / "clients.py", workload]  # Celery refuses root otherwise


@dataclass(frozen=True)
class RunningClients:
    process_group: int
    completed: Callable[[], int]
    """Counts their operations, or raises if one has failed."""


@contextlib.contextmanager
def running_clients(workload: str, port: int, directory: Path) -> Iterator[RunningClients]:
    counters, output = directory / "counters", directory / "clients.log"
    counters.write_bytes(bytes(2 * COUNTERS * 8))
    with output.open("wb") as log:
        argv = [*client_command(workload), str(port), counters]
        process = subprocess.Popen(argv, stdout=log, stderr=log, process_group=0)

    def completed_operations() -> int:
        if process.poll() is not None:
            raise RuntimeError(f"a client of {workload} failed:\n{output.read_text(errors='replace')[-2000:]}")
        return sum(memoryview(counters.read_bytes()).cast("q")[:COUNTERS])

    try:
        yield RunningClients(process.pid, completed_operations)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def measure_workload(run: int, setup: RunningSetup, workload: str, seconds: float, directory: Path) -> Sample:
    if (reply := raw.run_command(setup.port, b"FLUSHALL", timeout_s=30)) != b"+OK\r\n":
        raise RuntimeError(f"{setup.name}: FLUSHALL replied {reply!r}")
    with running_clients(workload, setup.port, directory) as clients:
        completed, deadline = clients.completed, time.monotonic() + FIRST_OPERATION_S
        while not completed() and time.monotonic() < deadline:
            time.sleep(0.02)
        time.sleep(WARM_UP_S)
        # Reading the metrics costs the node CPU time, so syncs are counted over a slightly longer period.
        first, syncs = completed(), setup.syncs()
        cpu_s, before, began = setup.cpu_seconds(), completed(), time.monotonic()
        time.sleep(seconds)
        operations, elapsed_s = completed() - before, time.monotonic() - began
        cpu_s, last, syncs = setup.cpu_seconds() - cpu_s, completed(), setup.syncs() - syncs
    if not operations:
        raise RuntimeError(f"{setup.name}: {workload} completed nothing in {seconds} s")
    return Sample(run, setup.name, workload, operations / elapsed_s, 1e6 * cpu_s / operations, syncs / (last - first))


def required_measurements(rows: Sequence[SummaryRow]) -> list[tuple[str, str]]:
    """Returns the (workload, setup) pairs that the rows need, each once, with a workload's pairs together."""
    pairs = dict.fromkeys((load, setup) for row in rows for load in row.workloads for setup in (row.base, row.setup))
    return sorted(pairs, key=lambda pair: WORKLOADS.index(pair[0]))


def measure(directory: Path, rows: Sequence[SummaryRow], runs: int, seconds: float) -> Generator[Sample]:
    pairs = required_measurements(rows)
    for workload, _ in pairs:
        client_command(workload)  # a failed installation ends the benchmark before any server starts
    with contextlib.ExitStack() as stack:
        names = dict.fromkeys(name for _, name in pairs)
        setups = {name: stack.enter_context(running_setup(name, directory / name.replace(" ", "-"))) for name in names}
        for run in range(1, runs + 1):
            for workload, name in pairs:
                yield measure_workload(run, setups[name], workload, seconds, directory)


# ---- the tables ----


def ratios_by_run(samples: Sequence[Sample], workload: str, setup: str, base: str, figure: str) -> list[float]:
    """Returns the figure on `setup` divided by that on `base`, for each run."""
    ours, theirs = (
        [getattr(one, figure) for one in samples if (one.workload, one.setup) == (workload, name)]
        for name in (setup, base)
    )
    return [a / b for a, b in zip(ours, theirs, strict=True)]


def mean_ratio_by_run(row: SummaryRow, samples: Sequence[Sample]) -> list[float]:
    by_workload = [ratios_by_run(samples, workload, row.setup, row.base, row.figure) for workload in row.workloads]
    return [statistics.geometric_mean(run) for run in zip(*by_workload, strict=True)]


def summary_table(rows: Sequence[SummaryRow], samples: Sequence[Sample]) -> Table:
    table = Table("throughput against Redis", "median", "range of runs", "must", "aim")
    for row in rows:
        runs = mean_ratio_by_run(row, samples)
        spread = f"{min(runs):.2f}–{max(runs):.2f}"
        table.add_row(row.title, f"{statistics.median(runs):.2f}", spread, f"{row.must:g}", f"{row.aim:g}")
    return table


def details_table(rows: Sequence[SummaryRow], samples: Sequence[Sample]) -> Table:
    """Returns each workload's medians, and the range of its ratio."""
    table = Table("workload", "setup", "per s", "against Redis", "CPU µs", "syncs")
    pairs = required_measurements(rows)
    for workload, setup in pairs:
        own = [one for one in samples if (one.workload, one.setup) == (workload, setup)]
        rate, cpu_us, syncs = (
            statistics.median(getattr(one, name) for one in own) for name in ("rate", "cpu_us", "syncs")
        )
        ratio = ""
        if setup != REDIS and (workload, REDIS) in pairs:
            runs = ratios_by_run(samples, workload, setup, REDIS, "rate")
            ratio = f"{statistics.median(runs):.2f} ({min(runs):.2f}–{max(runs):.2f})"
        table.add_row(
            workload, setup, f"{rate:,.0f}", ratio, f"{cpu_us:,.0f}", "" if setup == REDIS else f"{syncs:.2f}"
        )
    return table
