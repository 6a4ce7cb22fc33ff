"""Measures what checkpoints cost clients: the p99 of SET and the event loop's delay, during and between checkpoints.

Invariant: both figures come from one run of one process under one schedule; a request counts as disturbed when it was
answered while a checkpoint ran. When checkpoints ran is taken from the node's counters: each ends between two scrapes
and lasted what the node says, so a window is at most one scrape interval too long.
"""

from __future__ import annotations

import itertools
import time
from dataclasses import dataclass

from nodedb_node.loadtest.latency import quantile_ms, sum_histograms
from nodedb_node.native.load import IntervalCounts
from tools.bench.cells import BenchCommand, LoadSettings, run_redis_benchmark, wait_for_idle_machine
from tools.bench.scrape import ScrapedMetrics, bound_of_percentile, scrape
from tools.bench.servers import SLICE_S, NodeServer, send_paced_sets

SCRAPE_EVERY_S = 0.1
WARM_UP_SECONDS = 2.0


@dataclass(frozen=True)
class CheckpointCost:
    rate: float
    checkpoints: int
    checkpoint_seconds: float
    disturbed_share: float
    undisturbed_p50_ms: float
    undisturbed_p99_ms: float
    disturbed_p50_ms: float
    disturbed_p99_ms: float
    ratio_p99: float
    lateness_p99_ms: dict[str, float]
    """For each worker, the histogram bound of its event loop's p99 delay over the whole run."""
    generator_lateness_max_ms: float
    unanswered: int
    errors: int


def measure(node: NodeServer, fraction: float, seconds: float, load: LoadSettings) -> CheckpointCost:
    """Sends SETs at a fraction of the node's peak rate, and compares their latencies. The node must be running and
    filled."""
    wait_for_idle_machine()  # lets the checkpoints of the initial load finish
    full = run_redis_benchmark(node, BenchCommand("set", 1), load, 20_000)["rps"]
    full = run_redis_benchmark(node, BenchCommand("set", 1), load, int(full * load.seconds))["rps"]
    wait_for_idle_machine()
    scrapes: list[ScrapedMetrics] = []
    slices: list[IntervalCounts] = []
    started = 0.0

    def scrape_periodically(begun: float) -> None:
        nonlocal started
        started = begun
        while time.monotonic() < begun + seconds:
            scrapes.append(scrape(node.http_port))
            time.sleep(SCRAPE_EVERY_S)

    load_run = send_paced_sets(node.port, full * fraction, seconds, scrape_periodically, slices.append, load.keys)
    scrapes.append(scrape(node.http_port))
    busy = checkpoint_periods(scrapes)
    begun = scrapes[0].moment + WARM_UP_SECONDS
    quiet = periods_between(busy, begun, scrapes[-1].moment)
    disturbed = latencies_during([one for one in busy if one[0] >= begun], slices, started)
    undisturbed = latencies_during(quiet, slices, started)
    (sets,) = load_run.counts
    return CheckpointCost(
        rate=full * fraction,
        checkpoints=len(busy),
        checkpoint_seconds=sum(ended - started for started, ended in busy),
        disturbed_share=sum(disturbed) / max(1, sets.done),
        undisturbed_p50_ms=percentile_ms(undisturbed, 50),
        undisturbed_p99_ms=percentile_ms(undisturbed, 99),
        disturbed_p50_ms=percentile_ms(disturbed, 50),
        disturbed_p99_ms=percentile_ms(disturbed, 99),
        ratio_p99=percentile_ms(disturbed, 99) / percentile_ms(undisturbed, 99),
        lateness_p99_ms={
            core: 1e3 * bound
            for core, bound in bound_of_percentile(scrapes[0], scrapes[-1], "loop_stall_seconds", 99).items()
        },
        generator_lateness_max_ms=load_run.late_seconds_max * 1e3,
        unanswered=sets.lost + sets.unsent,
        errors=sets.failed,
    )


def latencies_during(periods: list[tuple[float, float]], slices: list[IntervalCounts], started: float) -> list[int]:
    """Returns the histogram of the time slices that began in these periods."""
    timed = zip(itertools.count(started, SLICE_S), slices, strict=False)
    return sum_histograms([one.latency for at, one in timed if any(first <= at < last for first, last in periods)])


def percentile_ms(histogram: list[int], percent: float) -> float:
    return quantile_ms(histogram, percent / 100) or float("nan")


def checkpoint_periods(scrapes: list[ScrapedMetrics]) -> list[tuple[float, float]]:
    """Returns the (start, end) of each checkpoint that ended between two scrapes. Overlapping periods are merged."""
    found: list[tuple[float, float]] = []
    for before, after in itertools.pairwise(scrapes):
        if after.total("checkpoint_seconds_count") > before.total("checkpoint_seconds_count"):
            lasted = after.total("checkpoint_seconds_sum") - before.total("checkpoint_seconds_sum")
            begun = before.moment - lasted
            if found and begun <= found[-1][1]:
                found[-1] = (found[-1][0], after.moment)
            else:
                found.append((begun, after.moment))
    return found


def periods_between(busy: list[tuple[float, float]], begun: float, ended: float) -> list[tuple[float, float]]:
    """Returns the periods from `begun` to `ended` that are not in `busy`."""
    edges = [begun, *(moment for window in busy for moment in window), ended]
    return [(first, last) for first, last in zip(edges[::2], edges[1::2], strict=True) if first < last]
