"""Throughput and CPU time per command by the number of workers and nodes, at the shared ports and the SQL ports.

Every round measures each workload on all setups back to back, so that the machine's drift affects them alike. The
clients get priority over the nodes: a client that lacks CPU time leaves the nodes small batches. Does I/O.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psycopg
from rich.table import Table

from tools.bench import cells, proc
from tools.bench.cells import LoadSettings
from tools.bench.cluster import running_nodes
from tools.bench.scaling_clients import SQL_ROWS, WORKLOADS, Share, run_client
from tools.bench.servers import NodeServer, fill_keys
from tools.support.cluster import SQL_PORT_OFFSET, SQL_PORTS
from tools.support.node import wait_for
from tools.support.ports import free_ports

NODES_NICENESS = 10
SQL_CONNECTIONS_MAX = 90
TRIAL_REQUESTS = 10  # of each connection, in the run that sizes the first measurement
SATURATED = 0.9  # of a core; such a client limits the rate


@dataclass(frozen=True)
class Setup:
    name: str
    pids: Sequence[int]  # these three have an entry for each node
    ports: Sequence[int]
    sql_ports: Sequence[int]

    def cpu_seconds(self) -> dict[int, float]:
        """Returns the CPU time of each process."""
        return {pid: proc.process_cpu_seconds(pid) for root in self.pids for pid in proc.process_tree(root)}


@dataclass(frozen=True)
class Sample:
    """The CPU times are per command."""

    server: str
    cell: str
    round: int
    rate: float
    server_cpu_us: float
    busiest_cpu_us: float
    client_cores: float  # what each client process has used
    foreign_percent: float

    def __str__(self) -> str:
        return f"round {self.round} {self.server:>4} {self.cell:<12} {self.rate:>10,.0f}/s {self.server_cpu_us:8.1f} µs"


def worker_counts(cores: int) -> list[int]:
    """Returns the powers of two below the number of cores, and that number."""
    return [1 << power for power in range((cores - 1).bit_length())] + [cores]


@contextlib.contextmanager
def running_node(directory: Path, workers: int) -> Iterator[Setup]:
    sql_port = free_ports(1)
    environment = {"NODEDB_SQL_PORT": str(sql_port)}
    node = NodeServer(str(workers), directory / str(workers), workers=workers, environment=environment)
    try:
        node.start()
        yield Setup(node.name, [node.pid], [node.port], [sql_port])
    finally:
        node.erase()


@contextlib.contextmanager
def running_cluster(directory: Path, workers: int) -> Iterator[Setup]:
    with running_nodes(directory / f"cluster-{workers}", workers, settings=SQL_PORTS) as cluster:
        nodes = cluster.numbers
        sql_ports = [cluster.port(node, SQL_PORT_OFFSET) for node in nodes]
        yield Setup(f"{len(nodes)}×{workers}", [*map(cluster.pid, nodes)], [*map(cluster.port, nodes)], sql_ports)


def fill_table(port: int) -> None:
    def connect() -> psycopg.Connection[tuple[object, ...]] | None:
        with contextlib.suppress(psycopg.OperationalError):
            return psycopg.connect(f"host=127.0.0.1 port={port} user=test", autocommit=True)
        return None

    with wait_for(connect, "the SQL port", 120) as connection:
        connection.execute("CREATE TABLE items (id int PRIMARY KEY, n int)")
        with connection.cursor().copy("COPY items FROM STDIN") as copy:
            copy.write("".join(f"{number}\t0\n" for number in range(1, SQL_ROWS + 1)))


def prepare(setup: Setup, names: Sequence[str], load: LoadSettings) -> None:
    fill_keys(setup.ports[0], load.keys, load.value_bytes)
    if any(WORKLOADS[name].sql for name in names):
        fill_table(setup.sql_ports[0])
    for pid in setup.cpu_seconds():
        for thread in map(int, os.listdir(f"/proc/{pid}/task")):
            with contextlib.suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, thread, os.getpriority(os.PRIO_PROCESS, thread) + NODES_NICENESS)


def divide_load(setup: Setup, name: str, load: LoadSettings, rate: float) -> list[Share]:
    """Gives each node equally many client processes."""
    workload = WORKLOADS[name]
    ports = [*(setup.sql_ports if workload.sql else setup.ports)] * max(1, load.threads)
    total = min(load.connections, SQL_CONNECTIONS_MAX) if workload.sql else load.connections
    connections = max(1, total // len(ports))
    each = max(TRIAL_REQUESTS, round(rate * load.seconds / (len(ports) * connections * workload.depth)))
    return [Share(port, connections, connections * each * workload.depth, load.keys) for port in ports]


def measure_once(setup: Setup, name: str, round_number: int, shares: Sequence[Share]) -> Sample:
    machine_before = proc.sample_cpu(*setup.pids)
    before = setup.cpu_seconds()
    began = time.monotonic()
    with ThreadPoolExecutor(len(shares)) as pool:
        rate = sum(pool.map(functools.partial(run_client, WORKLOADS[name]), shares))
    elapsed_s = time.monotonic() - began
    requests = sum(share.requests for share in shares)
    spent_us = [1e6 * (seconds - before.get(pid, 0)) / requests for pid, seconds in setup.cpu_seconds().items()]
    used = proc.cpu_use_between(machine_before, proc.sample_cpu(*setup.pids))
    client_cores = used.client / elapsed_s / len(shares)
    return Sample(
        setup.name, name, round_number, rate, sum(spent_us), max(spent_us), client_cores, used.foreign_percent
    )


def measure(setups: Sequence[Setup], names: Sequence[str], load: LoadSettings, rounds: int) -> Iterator[Sample]:
    rates: dict[tuple[str, str], float] = {}
    for number, name, setup in itertools.product(range(1, rounds + 1), names, setups):
        if number == 1:
            rates[name, setup.name] = measure_once(setup, name, 0, divide_load(setup, name, load, 0)).rate
        shares = divide_load(setup, name, load, rates[name, setup.name])
        sample = cells.least_disturbed(functools.partial(measure_once, setup, name, number, shares), load.tries)
        rates[name, setup.name] = sample.rate
        yield sample


def format_row(own: Sequence[Sample], first: Sequence[Sample]) -> list[str]:
    """With a core for each process, the busiest one bounds the throughput. That is the predicted gain."""
    pairs = [*zip(own, first, strict=True)]
    client_cores = statistics.median(sample.client_cores for sample in own)
    return [
        f"{statistics.median(sample.rate for sample in own):,.0f}",
        f"{statistics.median(ours.rate / base.rate for ours, base in pairs):.2f}",
        f"{statistics.median(base.busiest_cpu_us / ours.busiest_cpu_us for ours, base in pairs):.2f}",
        f"{statistics.median(sample.server_cpu_us for sample in own):.2f}",
        f"{client_cores:.0%}" + " (the limit: raise --threads)" * (client_cores > SATURATED),
        f"≤ {max(sample.foreign_percent for sample in own):.0f} %",
    ]


def results_table(samples: Sequence[Sample]) -> Table:
    """Returns the medians of the rounds, and each setup's gain over the first one."""
    table = Table("workload", "workers", "per s", "gain", "predicted", "CPU µs", "a client's core", "foreign")
    for name in dict.fromkeys(sample.cell for sample in samples):
        rounds: dict[str, list[Sample]] = {}
        for sample in samples:
            if sample.cell == name:
                rounds.setdefault(sample.server, []).append(sample)
        first = next(iter(rounds.values()))
        for setup, own in rounds.items():
            table.add_row(name, setup, *format_row(own, first))
        table.add_section()
    return table
