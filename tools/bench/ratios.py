"""Measures the same commands on two servers in interleaved rounds, and computes the median ratios.

The ratios to redis-server have required (`must`) and desired (`aim`) targets. A run reports them, but never fails
because of them. Nodes from two checkouts are compared in the same way, without targets.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from tools.bench.cells import FOREIGN_PERCENT_MAX, BenchCommand, LoadSettings, Measurement, measure_command
from tools.bench.servers import Server

PLAIN_CELLS = (BenchCommand("set", 1), BenchCommand("get", 1), BenchCommand("set", 32), BenchCommand("get", 32))
CLUSTER_CELLS = (
    BenchCommand("set", 1, True),
    BenchCommand("get", 1, True),
    BenchCommand("set", 32, True),
    BenchCommand("get", 32, True),
)

TARGETS: dict[tuple[int, str], tuple[float, float]] = {
    (1, "SET P1"): (1.0, 1.25),
    (1, "GET P1"): (1.0, 1.25),
    (1, "SET P32"): (2.0, 3.5),
    (1, "GET P32"): (1.3, 2.0),
    (2, "SET P1"): (0.6, 0.8),
    (2, "GET P1"): (0.6, 0.8),
    (2, "SET P32"): (1.8, 2.8),
    (2, "GET P32"): (1.0, 1.6),
}
"""Maps (workers, command) to the required and the desired ratio to redis-server's rate."""


@dataclass(frozen=True)
class Comparison:
    """One command's results on a server and on the baseline server, from the same rounds."""

    cell: str
    rate: float
    base_rate: float
    ratio: float
    """The median of each round's rate divided by the baseline's rate. The next two fields are the extremes."""
    ratio_low: float
    ratio_high: float
    cpu_ratio: float
    """The ratio of the CPU time per command: below 1 is cheaper than the base."""
    cpu_us: float
    base_cpu_us: float
    p99_ms: float
    base_p99_ms: float
    foreign_percent_max: float
    loud_rounds: int
    must: float | None
    aim: float | None

    @property
    def verdict(self) -> str:
        if self.must is None or self.aim is None:
            return "no mark"
        return "aim" if self.ratio >= self.aim else "must" if self.ratio >= self.must else "MISSES"


def measure(
    ours: Server,
    base: Server,
    cells: Sequence[BenchCommand],
    load: LoadSettings,
    rounds: int,
    report: Callable[[Measurement], None],
    keep: Callable[[list[Measurement]], None],
) -> list[Measurement]:
    """Measures each command on both servers in every round, in alternating order. Only `ours` gets cluster clients.

    `keep` receives all measurements after each round, so that an interrupted run leaves its results.
    """
    rates: dict[tuple[str, str], float] = {}
    found = []
    for round_number in range(1, rounds + 1):
        pair = (ours, base) if round_number % 2 else (base, ours)
        for cell in cells:
            for server in pair:
                clustered = cell.cluster and server is ours
                measured = measure_command(server, replace(cell, cluster=clustered), load, round_number, rates)
                found.append(Measurement(**{**asdict(measured), "cell": cell.name}))
                report(found[-1])
        keep(found)
    return found


def merge_runs(runs: Iterable[list[Measurement]]) -> list[Measurement]:
    """Concatenates runs and renumbers their rounds, so that only measurements of the same round are compared."""
    found: list[Measurement] = []
    for one in runs:
        before = max((measured.round for measured in found), default=0)
        found += [replace(measured, round=before + measured.round) for measured in one]
    return found


def compare_commands(
    found: list[Measurement], ours: str, base: str, marks: dict[str, tuple[float, float]] | None = None
) -> list[Comparison]:
    """Returns a comparison for each command, in the order of their first measurements."""
    return [
        compare_command(found, cell, ours, base, (marks or {}).get(cell))
        for cell in dict.fromkeys(one.cell for one in found)
    ]


def targets_for_workers(workers: int) -> dict[str, tuple[float, float]]:
    return {cell: marks for (number, cell), marks in TARGETS.items() if number == workers}


def compare_command(
    found: list[Measurement], cell: str, ours: str, base: str, mark: tuple[float, float] | None
) -> Comparison:
    mine = [one for one in found if one.cell == cell and one.server == ours]
    theirs = {one.round: one for one in found if one.cell == cell and one.server == base}
    ratios = [one.rate / theirs[one.round].rate for one in mine]
    both = [*mine, *theirs.values()]

    def median(measurements: Iterable[Measurement], name: str) -> float:
        return float(statistics.median(getattr(one, name) for one in measurements))

    return Comparison(
        cell=cell,
        rate=median(mine, "rate"),
        base_rate=median(theirs.values(), "rate"),
        ratio=statistics.median(ratios),
        ratio_low=min(ratios),
        ratio_high=max(ratios),
        cpu_ratio=statistics.median(one.server_cpu_us / theirs[one.round].server_cpu_us for one in mine),
        cpu_us=median(mine, "server_cpu_us"),
        base_cpu_us=median(theirs.values(), "server_cpu_us"),
        p99_ms=median(mine, "p99_ms"),
        base_p99_ms=median(theirs.values(), "p99_ms"),
        foreign_percent_max=max(one.foreign_percent for one in both),
        loud_rounds=sum(one.foreign_percent > FOREIGN_PERCENT_MAX for one in both),
        must=mark[0] if mark else None,
        aim=mark[1] if mark else None,
    )


def as_json(rows: list[Comparison], found: list[Measurement], facts: dict[str, Any], workers: int) -> dict[str, Any]:
    rows_out = [{**asdict(one), "verdict": one.verdict} for one in rows]
    return {"facts": facts, "workers": workers, "rows": rows_out, "measurements": [asdict(one) for one in found]}
