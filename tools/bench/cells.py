"""Runs redis-benchmark for one "cell", a command at one pipeline depth, and records the machine's other load.

Invariant: a cell lasts about the requested time at any rate, because a short trial run determines the number of
requests. If other processes used the machine, the cell is repeated a few times, and the least disturbed attempt is
kept.
"""

from __future__ import annotations

import csv
import itertools
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from tools.bench import proc
from tools.bench.servers import Server

FOREIGN_PERCENT_MAX = 15.0
SETTLE_SECONDS_MAX = 5.0
CALIBRATION_REQUESTS = 10_000
THREADED_CALIBRATION_S = 0.9
COMMAND_SECONDS_MAX = 60.0


@dataclass(frozen=True)
class BenchCommand:
    command: str
    pipeline: int
    cluster: bool = False
    words: tuple[str, ...] = ()
    """The command and its arguments. If empty, redis-benchmark runs its built-in test for `command`."""

    @property
    def name(self) -> str:
        return f"{self.command.upper()} P{self.pipeline}" + (" cluster" if self.cluster else "")


@dataclass(frozen=True)
class LoadSettings:
    """The settings of redis-benchmark that all measurements of a run share."""

    connections: int = 50
    value_bytes: int = 64
    keys: int = 1_000_000
    seconds: float = 4.0
    threads: int = 0
    tries: int = 4
    """The maximum number of attempts at a measurement that other processes disturb."""


@dataclass(frozen=True)
class Measurement:
    server: str
    cell: str
    round: int
    requests: int
    rate: float
    """Requests per second, as the client counted."""
    p50_ms: float
    p99_ms: float
    server_cpu_us: float
    """CPU time of the server's process tree per command."""
    client_cpu_us: float
    foreign_percent: float
    tries: int


class Disturbable(Protocol):
    @property
    def foreign_percent(self) -> float: ...


def measure_command(
    server: Server, cell: BenchCommand, load: LoadSettings, round_number: int, rates: dict[tuple[str, str], float]
) -> Measurement:
    """Measures one command on a server. `rates` keeps the last rate of each (server, cell), to size the next run."""
    known = (server.name, cell.name)
    if known not in rates:
        rates[known] = estimate_rate(server, cell, load, CALIBRATION_REQUESTS * cell.pipeline)
    attempts = itertools.count(1)

    def measure() -> Measurement:
        measured = measure_once(server, cell, load, round_number, rates[known], next(attempts))
        rates[known] = measured.rate
        return measured

    return least_disturbed(measure, load.tries)


def least_disturbed[Measured: Disturbable](measure: Callable[[], Measured], tries: int) -> Measured:
    """Repeats a measurement while other processes disturb it, and returns the best attempt."""
    attempts = []
    for _ in range(tries):
        if tries > 1:
            wait_for_idle_machine()
        attempts.append(measure())
        if attempts[-1].foreign_percent <= FOREIGN_PERCENT_MAX:
            break
    return min(attempts, key=lambda attempt: attempt.foreign_percent)


def measure_once(
    server: Server, cell: BenchCommand, load: LoadSettings, round_number: int, rate: float, attempt: int
) -> Measurement:
    requests = max(1000, int(rate * load.seconds))
    before = proc.sample_cpu(server.pid)
    figures = run_redis_benchmark(server, cell, load, requests)
    after = proc.sample_cpu(server.pid)
    used = proc.cpu_use_between(before, after)
    return Measurement(
        server=server.name,
        cell=cell.name,
        round=round_number,
        requests=requests,
        rate=figures["rps"],
        p50_ms=figures["p50_latency_ms"],
        p99_ms=figures["p99_latency_ms"],
        server_cpu_us=1e6 * used.server / requests,
        client_cpu_us=1e6 * used.client / requests,
        foreign_percent=used.foreign_percent,
        tries=attempt,
    )


def wait_for_idle_machine() -> None:
    """Waits until the machine has been nearly idle for a quarter of a second, or SETTLE_SECONDS_MAX have passed."""
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while time.monotonic() < deadline:
        before = proc.sample_cpu()
        time.sleep(0.25)
        if proc.cpu_use_between(before, proc.sample_cpu()).foreign_percent <= FOREIGN_PERCENT_MAX:
            return


def estimate_rate(server: Server, cell: BenchCommand, load: LoadSettings, requests: int) -> float:
    """Returns the rate of a short run. With threads, which a cluster implies, redis-benchmark rounds its time up to a
    quarter of a second. Such a run is therefore lengthened."""
    while True:
        rate = run_redis_benchmark(server, cell, load, requests)["rps"]
        if not (cell.cluster or load.threads) or requests / rate >= min(load.seconds, THREADED_CALIBRATION_S):
            return rate
        requests *= 3


def run_redis_benchmark(server: Server, cell: BenchCommand, load: LoadSettings, requests: int) -> dict[str, float]:
    """Runs redis-benchmark once, and returns the numeric columns of its CSV output."""
    port = server.cluster_port if cell.cluster else server.port
    words = ["redis-benchmark", "-h", "127.0.0.1", "-p", port, "-P", cell.pipeline, "--csv"]
    words += ["-c", load.connections, "-d", load.value_bytes, "-r", load.keys, "-n", requests]
    words += ["--threads", load.threads] if load.threads else []
    words += ["--cluster"] if cell.cluster else []
    words += cell.words or ["-t", cell.command]
    limit = load.seconds * 4 + COMMAND_SECONDS_MAX
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=limit, check=False)
    lines = [line for line in done.stdout.splitlines() if line.startswith('"')]
    if done.returncode != 0 or len(lines) < 2:
        raise RuntimeError(f"{' '.join(map(str, words))} failed: {(done.stderr or done.stdout)[-1000:]}")
    header, row = csv.reader(lines[-2:])
    return {name: float(value) for name, value in zip(header[1:], row[1:], strict=True)}
