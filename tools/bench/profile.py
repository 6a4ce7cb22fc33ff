"""Profiles workers with perf during a benchmark, by shared object and by function.

It needs perf and the right to use it. Sampling slows the server, so the rates here are not benchmark results.
"""

from __future__ import annotations

import collections
import subprocess
import tempfile
import threading
from dataclasses import dataclass
from pathlib import Path

from tools.bench.cells import BenchCommand, LoadSettings, run_redis_benchmark
from tools.bench.servers import Server

PERF_HZ = 997
PERF_SECONDS_SLACK = 30


@dataclass(frozen=True)
class Profile:
    cell: str
    rate: float
    by_part: dict[str, float]
    """The percentage of samples in each shared object, such as the kernel or libpython."""
    by_function: dict[str, float]


def measure(server: Server, pids: list[int], cell: BenchCommand, load: LoadSettings, top: int) -> Profile:
    """Profiles the processes `pids` while redis-benchmark runs."""
    rate = run_redis_benchmark(server, cell, load, 10_000 * cell.pipeline)["rps"]
    results: list[float] = []
    requests = int(rate * (load.seconds + 1))
    client = threading.Thread(target=lambda: results.append(run_redis_benchmark(server, cell, load, requests)["rps"]))
    with tempfile.TemporaryDirectory(prefix="perf-") as directory:
        data = Path(directory) / "perf.data"
        client.start()
        words = ["perf", "record", "-q", "-g", "-F", str(PERF_HZ), "-o", str(data), "-p", ",".join(map(str, pids))]
        run_perf([*words, "--", "sleep", str(load.seconds * 0.8)])
        client.join()
        parts = parse_perf_report(
            run_perf(["perf", "report", "-q", "-i", str(data), "--no-children", "-g", "none", "--sort", "dso"])
        )
        functions = parse_perf_report(
            run_perf(["perf", "report", "-q", "-i", str(data), "--no-children", "-g", "none", "--sort", "dso,symbol"])
        )
    return Profile(cell.name, results[0], top_entries(parts, 8), top_entries(functions, top))


def run_perf(words: list[str]) -> str:
    done = subprocess.run(words, capture_output=True, text=True, timeout=PERF_SECONDS_SLACK * 4, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()[-500:]}")
    return done.stdout


def parse_perf_report(report: str) -> dict[str, float]:
    """Parses perf's report into percentages by name, largest first."""
    found: dict[str, float] = collections.defaultdict(float)
    for line in report.splitlines():
        percent, _, what = line.strip().partition("%")
        if what:
            found[" ".join(what.split())] += float(percent)
    return dict(sorted(found.items(), key=lambda item: -item[1]))


def top_entries(shares_found: dict[str, float], count: int) -> dict[str, float]:
    return dict(list(shares_found.items())[:count])
