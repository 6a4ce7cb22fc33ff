"""Measures replicated writes and reads on three local nodes of one worker each, against three etcd members.

Invariant: each node leads its share of the groups, and clients connect to the leaders in both systems. Both clusters
sync to the same disk, and are measured back to back. Nodes use mutual TLS between them, and etcd plain text. Without
etcd or Go, the nodes are measured alone. Does I/O: processes and sockets.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import statistics
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tools.bench import proc
from tools.bench.cells import BenchCommand, LoadSettings, estimate_rate, run_redis_benchmark
from tools.bench.servers import Server, repository_root
from tools.support.cluster import READY_S, ROOT, LocalCluster, down, wait_for
from tools.support.ports import free_ports

NODES = 3
DRIVER = Path(__file__).with_name("etcd")
CLIENTS = 64
LONE = "SET, one client"


@dataclass(frozen=True)
class WorkloadTarget:
    """A workload with its required (`must`) and desired (`aim`) ratio to etcd: of latencies if `latency`, else of
    rates."""

    cell: BenchCommand
    clients: int
    operation: str
    must: float
    aim: float
    latency: bool = False


TARGETS = {
    "SET P1": WorkloadTarget(BenchCommand("set", 1, cluster=True), CLIENTS, "put", 3, 5),
    "SET P32": WorkloadTarget(BenchCommand("set", 32, cluster=True), CLIENTS, "put", 40, 60),
    "GET P1": WorkloadTarget(BenchCommand("get", 1, cluster=True), CLIENTS, "get", 8, 12),
    LONE: WorkloadTarget(BenchCommand("set", 1, cluster=True), 1, "put", 0.9, 0.4, latency=True),
}


@dataclass(frozen=True)
class RoundResult:
    """The measurements of one workload on both clusters in one round."""

    cell: str
    round: int
    rate: float
    p50_ms: float
    worker_us: float
    """CPU time of the three workers together per command."""
    etcd_rate: float
    etcd_p50_ms: float
    foreign_percent: float


@dataclass(frozen=True)
class MedianResult:
    """One workload's median results over all rounds."""

    cell: str
    rate: float
    p50_ms: float
    worker_us: float
    etcd_rate: float
    etcd_p50_ms: float
    ratio: float
    """The ratio of the rates, or of the latencies of one client; 0 without etcd."""
    must: float
    aim: float
    foreign_percent_max: float


# ---- the nodes ----


@contextlib.contextmanager
def running_nodes(
    directory: Path, workers: int = 1, checkout: Path = ROOT, settings: dict[str, str] | None = None
) -> Iterator[LocalCluster]:
    """Runs a local cluster, and yields it once each node leads its share of the groups."""
    directory.mkdir(parents=True)
    cluster = LocalCluster(str(directory), NODES, workers, free_ports(100 * (NODES + 1)) - 100, "mtls")
    cluster.checkout = str(checkout)
    cluster.settings |= settings or {}
    try:
        cluster.up()
        deadline = time.monotonic() + READY_S
        wait_for(cluster.leaders_are_balanced, lambda: "a node leads more than its share", deadline)
        yield cluster
    finally:
        down(cluster)


def worker_pid(cluster: LocalCluster, node: int) -> int:
    return next(process.pid for process in cluster.document(node).processes if process.name == "worker-0")


# ---- etcd ----


@dataclass
class Etcd:
    """Three etcd members with default settings."""

    directory: Path
    driver: Path | None  # the load generator, which only `run_load` needs
    base_port: int
    members: list[subprocess.Popen[bytes]]
    endpoint: str = ""

    def run_load(self, mark: WorkloadTarget, load: LoadSettings) -> tuple[float, float]:
        """Runs the workload against etcd's leader. Returns the requests per second and the median latency in ms."""
        words = [self.driver, "-endpoint", self.endpoint, "-op", mark.operation, "-clients", mark.clients]
        words += ["-seconds", load.seconds, "-keys", load.keys, "-bytes", load.value_bytes]
        done = subprocess.run([str(word) for word in words], capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"the load on etcd failed: {done.stderr[-500:]}")
        found = json.loads(done.stdout)
        return found["rate"], found["p50_ms"]


def build_etcd_load_generator() -> Path:
    """Builds etcd's load generator and returns its path. Raises FileNotFoundError, which names what is missing."""
    for program, where in {"etcd": "Debian's package etcd-server", "go": "Debian's package golang"}.items():
        if not shutil.which(program):
            raise FileNotFoundError(f"etcd is left out: `{program}` is not installed ({where})")
    path = repository_root() / "build" / "etcdload"
    done = subprocess.run(
        ["go", "build", "-o", str(path), "."], cwd=DRIVER, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise FileNotFoundError(f"etcd is left out: its load does not build: {done.stderr.strip()[-500:]}")
    return path


@contextlib.contextmanager
def running_etcd(directory: Path, program: Path | None = None) -> Iterator[Etcd]:
    """Runs an etcd cluster, and yields it once it has a leader."""
    directory.mkdir(parents=True)
    found = Etcd(directory, program, free_ports(2 * NODES), [])
    peers = [f"http://127.0.0.1:{found.base_port + 2 * i + 1}" for i in range(NODES)]
    clients = [f"http://127.0.0.1:{found.base_port + 2 * i}" for i in range(NODES)]
    everyone = ",".join(f"m{i}={peer}" for i, peer in enumerate(peers))
    try:
        for i, (peer, client) in enumerate(zip(peers, clients, strict=True)):
            words = ["etcd", "--name", f"m{i}", "--data-dir", str(directory / f"m{i}"), "--initial-cluster", everyone]
            words += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            words += ["--listen-client-urls", client, "--advertise-client-urls", client, "--log-level", "error"]
            environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
            with (directory / f"log-{i}").open("wb") as log:
                found.members.append(subprocess.Popen(words, stdout=log, stderr=log, env=environment))
        wait_for(
            lambda: bool(_find_etcd_leader(found, clients)), lambda: "etcd has no leader", time.monotonic() + READY_S
        )
        yield found
    finally:
        for member in found.members:
            member.kill()
            member.wait()


def _find_etcd_leader(found: Etcd, clients: list[str]) -> str:
    """Stores and returns the client address of etcd's leader, which is empty while there is none."""
    for client in clients:
        with contextlib.suppress(OSError, KeyError):
            asked = urllib.request.Request(f"{client}/v3/maintenance/status", data=b"{}")
            with urllib.request.urlopen(asked, timeout=2) as answer:
                said = json.load(answer)
            if said["leader"] == said["header"]["member_id"]:
                found.endpoint = client.removeprefix("http://")
    return found.endpoint


# ---- the run ----


def measure(
    cluster: LocalCluster, other: Etcd | None, load: LoadSettings, rounds: int, report: Callable[[RoundResult], None]
) -> list[MedianResult]:
    """Measures every workload on both clusters back to back in each round, and returns the medians."""
    rows = []
    for number in range(1, rounds + 1):
        for name, mark in TARGETS.items():
            rows.append(_measure_workload(cluster, other, load, number, name, mark))
            report(rows[-1])
    return [_median_result(name, mark, [row for row in rows if row.cell == name]) for name, mark in TARGETS.items()]


def _measure_workload(
    cluster: LocalCluster, other: Etcd | None, load: LoadSettings, number: int, name: str, mark: WorkloadTarget
) -> RoundResult:
    etcd_rate, etcd_p50_ms = other.run_load(mark, load) if other else (0.0, 0.0)
    server = Server("cluster", Path(cluster.directory), cluster.port(1, 10))
    asked = LoadSettings(connections=mark.clients, value_bytes=load.value_bytes, keys=load.keys, seconds=load.seconds)
    rate = estimate_rate(server, mark.cell, asked, 1000 * mark.cell.pipeline)
    requests = max(1000, int(rate * load.seconds))
    workers = {node: worker_pid(cluster, node) for node in cluster.numbers}
    roots = [cluster.pid(node) for node in cluster.numbers]
    roots += [member.pid for member in other.members] if other else []
    before, spent = proc.sample_cpu(*roots), {node: proc.process_cpu_seconds(pid) for node, pid in workers.items()}
    figures = run_redis_benchmark(server, mark.cell, asked, requests)
    used = proc.cpu_use_between(before, proc.sample_cpu(*roots))
    spent = {node: 1e6 * (proc.process_cpu_seconds(pid) - spent[node]) / requests for node, pid in workers.items()}
    return RoundResult(
        cell=name,
        round=number,
        rate=figures["rps"],
        p50_ms=figures["p50_latency_ms"],
        worker_us=sum(spent.values()),
        etcd_rate=etcd_rate,
        etcd_p50_ms=etcd_p50_ms,
        foreign_percent=used.foreign_percent,
    )


def _median_result(name: str, mark: WorkloadTarget, rows: list[RoundResult]) -> MedianResult:
    def median(value: Callable[[RoundResult], float]) -> float:
        return statistics.median(map(value, rows))

    ratio = 0.0
    if rows[0].etcd_rate:
        ratio = median(lambda row: row.p50_ms / row.etcd_p50_ms if mark.latency else row.rate / row.etcd_rate)
    return MedianResult(
        cell=name,
        rate=median(lambda row: row.rate),
        p50_ms=median(lambda row: row.p50_ms),
        worker_us=median(lambda row: row.worker_us),
        etcd_rate=median(lambda row: row.etcd_rate),
        etcd_p50_ms=median(lambda row: row.etcd_p50_ms),
        ratio=ratio,
        must=mark.must,
        aim=mark.aim,
        foreign_percent_max=max(row.foreign_percent for row in rows),
    )
