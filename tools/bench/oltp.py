"""The servers' CPU time under unmodified pgbench and sysbench, beside PostgreSQL's. Does I/O: processes and /proc.

The servers take turns, so a drift of the machine's speed affects both sides of a ratio. All sync every commit.
"""

from __future__ import annotations

import re
import shutil
import statistics
import subprocess
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import psycopg

from tools.bench import proc
from tools.bench.servers import NodeServer, repository_root
from tools.support.node import wait_for
from tools.support.ports import free_ports
from tools.support.postgresql import HOME, installed_versions, running_postgresql

ITEMS = 20_000
POSTGRES_FACTOR = 10  # PostgreSQL does so many times the work, since its ended processes report only whole ticks
SETTLE_S = 0.3  # for the end of a program's sessions
FAILURE = re.compile(r"FATAL|ERROR|aborted|failed transactions: [1-9]")

CONNECTION = "-h 127.0.0.1 -p {port} -U test"
PGBENCH = f"pgbench {CONNECTION} -n -c {{clients}} -t {{each}}"
SYSBENCH = "sysbench oltp_read_write --db-driver=pgsql --pgsql-host=127.0.0.1 --pgsql-port={port} --pgsql-user=test"
SYSBENCH += " --pgsql-db=postgres"
PSQL = f"psql {CONNECTION} -qX -v ON_ERROR_STOP=1 postgres"


def _copy_command(table: str, rows: str) -> str:
    create = f"CREATE TABLE {table} (id bigint PRIMARY KEY, n int, note text)"
    return f"seq -f '%.0f,0,a few words of text' {rows} | {PSQL} -c '{create}' -c 'COPY {table} FROM STDIN CSV'"


def _script_command(variable_range: str, statement: str) -> str:
    return f"""printf '%s\\n' '\\set id random({variable_range})' "{statement}" | {PGBENCH} -M prepared -f - postgres"""


class Workload(NamedTuple):
    program: str
    preparation: str  # a shell command; workloads with the same one share their tables
    command: str
    units: int  # transactions or rows in a round


LOAD_ITEMS, LOAD_ACCOUNTS = _copy_command("items", str(ITEMS)), f"pgbench {CONNECTION} -i -q postgres"
INSERT = _script_command("1000000, 1000000000000000", "INSERT INTO items VALUES (:id, 0, 'a few words of text')")
UPDATE = _script_command(f"1, {ITEMS}", "UPDATE items SET n = n + 1 WHERE id = :id")
WORKLOADS = {
    "insert": Workload("pgbench", LOAD_ITEMS, INSERT, 1_000),
    "update": Workload("pgbench", LOAD_ITEMS, UPDATE, 1_000),
    "tpcb-like": Workload("pgbench", LOAD_ACCOUNTS, f"{PGBENCH} -b tpcb-like postgres", 200),
    "select-only": Workload("pgbench", LOAD_ACCOUNTS, f"{PGBENCH} -b select-only postgres", 2_000),
    "oltp_read_write": Workload(
        "sysbench", f"{SYSBENCH} prepare", f"{SYSBENCH} --threads={{clients}} --events={{units}} --time=0 run", 60
    ),
    "copy": Workload("psql", "true", _copy_command("copied_{round}", "{units}"), ITEMS),
}


class BenchFailed(Exception):
    """A program is missing, or has reported an error."""


class Result(NamedTuple):
    """The medians of one workload's rounds."""

    workload: str
    cpu_ms: dict[str, float]  # for one unit, by server
    ratios: dict[str, float]  # this checkout's CPU time divided by that of each other server


@dataclass
class Server:
    name: str
    port: int
    pid: int
    factor: int = 1
    idle_share: float = 0.0  # of a core

    def cpu_s(self) -> float:
        stats = proc.all_stats()
        processes = proc.process_tree(self.pid, stats)
        reaped_ticks = sum(stats[pid].reaped_ticks for pid in processes)
        return sum(map(proc.process_cpu_seconds, processes)) + reaped_ticks / proc.TICKS_PER_S

    def run(self, command: str, **values: int) -> None:
        text = command.format(port=self.port, **values)
        done = subprocess.run(text, shell=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if done.returncode or FAILURE.search(done.stdout):
            raise BenchFailed(f"{self.name}: {text}\n{done.stdout[-2000:]}")

    def measure_ms(self, command: str, units: int, clients: int, round_number: int) -> float:
        each = max(1, units * self.factor // clients)
        before_s, began_s = self.cpu_s(), time.monotonic()
        self.run(command, units=each * clients, each=each, clients=clients, round=round_number)
        time.sleep(SETTLE_S)
        used_s = self.cpu_s() - before_s - self.idle_share * (time.monotonic() - began_s)
        return 1000 * used_s / (each * clients)


def _measure_idle_shares(servers: Sequence[Server]) -> None:
    """The least of three samples counts, since a checkpoint may still be running."""
    samples = list[list[float]]()
    for _ in range(3):
        before, began_s = [server.cpu_s() for server in servers], time.monotonic()
        time.sleep(1)
        used = [server.cpu_s() - before_s for server, before_s in zip(servers, before, strict=True)]
        samples.append([used_s / (time.monotonic() - began_s) for used_s in used])
    for server, shares in zip(servers, zip(*samples, strict=True), strict=True):
        server.idle_share = min(shares)


@contextmanager
def _running_node(directory: Path, checkout: Path, workers: int) -> Iterator[Server]:
    port = free_ports(1)
    environment = {"NODEDB_SQL_PORT": str(port), "NODEDB_CPU_PIN": "false"}
    node = NodeServer(directory.name, directory, environment=environment, tree=checkout, workers=workers)

    def has_table() -> bool:
        """The first table starts all SQL processes."""
        address = f"host=127.0.0.1 port={port} user=test"
        with suppress(psycopg.Error), psycopg.connect(address, autocommit=True) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS first (n int)").execute("TABLE first")
            return True
        return False

    try:
        node.start()
        wait_for(has_table, "the SQL port", 120)
        yield Server(node.name, port, node.pid)
    finally:
        node.erase()


def compare(
    directory: Path, baseline: Path | None, names: Sequence[str], workers: int, clients: int, rounds: int, scale: float
) -> Generator[Result]:
    """Raises BenchFailed."""
    missing = {WORKLOADS[name].program for name in names if not shutil.which(WORKLOADS[name].program)}
    if missing := missing | (set() if installed_versions() else {"postgresql"}):
        raise BenchFailed(f"install {' and '.join(sorted(missing))} first")
    with ExitStack() as stack:
        postgres = stack.enter_context(running_postgresql(HOME / installed_versions()[-1] / "bin"))
        checkouts = {"checkout": repository_root()} | ({"baseline": baseline} if baseline else {})
        servers = [
            stack.enter_context(_running_node(directory / name, path, workers)) for name, path in checkouts.items()
        ]
        servers.append(Server("PostgreSQL", postgres.port, postgres.pid, POSTGRES_FACTOR))
        prepared = set[str]()
        for name in names:
            workload = WORKLOADS[name]
            if workload.preparation not in prepared:
                prepared.add(workload.preparation)
                for server in servers:
                    server.run(workload.preparation)
                _measure_idle_shares(servers)
            yield _compare_workload(name, servers, clients, rounds, round(workload.units * scale))


def _compare_workload(name: str, servers: Sequence[Server], clients: int, rounds: int, units: int) -> Result:
    command = WORKLOADS[name].command
    for server in servers:  # compiles the plans
        server.measure_ms(command, 2 * clients, clients, 0)
    costs = {server.name: list[float]() for server in servers}
    for number in range(1, rounds + 1):
        for server in servers if number % 2 else reversed(servers):
            costs[server.name].append(server.measure_ms(command, units, clients, number))
    own, *others = costs
    ratios = {
        other: statistics.median(ours / theirs for ours, theirs in zip(costs[own], costs[other], strict=True))
        for other in others
    }
    return Result(name, {server: statistics.median(values) for server, values in costs.items()}, ratios)
