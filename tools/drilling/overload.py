"""Offers nodes ten times the work that they can take, with default deadlines and without key families. Needs root.

    tools/drill overload                        every cell, in about 40 minutes
    tools/drill overload --setup three-nodes --work large --work scripts --scarce link

A cell is a setup, a kind of work and a scarce resource that the work needs. A disk or link is limited so far that
the work slows down. Runs at the peak alternate with runs of ten times the connections and the offered rate.

All runs begin alike: with logs that reuse their files, and without a checkpoint or other background work. Checkpoints
start early on an imitated disk, so that one falls into every run. Such a disk is slow even without limits, so the data
is in memory where the link or the CPU is scarce.

The speed of a virtual machine's core can halve within seconds. So where the CPU is scarce, the throughputs are compared
at the same time: a second cluster shares the core, and one runs at its peak while the other is overloaded.

A cell fails on any error reply, any election, or memory above the limit that the node was given. Unless --no-timings
is set, it also fails if:

- throughput falls below 0.8 of the peak;
- a light client's p99 exceeds 0.5 s;
- the nodes name a bottleneck when idle, or do not name the scarce resource under overload. Transactions all wait
  for the coordinator's node, so if that one names the CPU, the others may name their replicas.

A small machine may lack the CPU time to exhaust even 4 MB/s, 100 requests a second or 10 Mbit/s. The drill then slows
the resource further, and the bound on the p99 grows by the same factor.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import math
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Coroutine, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mean

from nodedb_node.config import WalSection
from nodedb_node.errors import StartError
from tools.drilling.drill import isolate_network
from tools.drilling.limited_cluster import (
    PATIENCE_S,
    SETUPS,
    LimitedCluster,
    mount_disks,
    running,
)
from tools.drilling.loads import WORKS
from tools.drilling.measurement import TRIAL_S, Outcome, measure, measure_and_diagnose
from tools.drilling.scarcity import (
    DISK_RESOURCES,
    OTHER_RESOURCES,
    RESOURCES,
    describe_limit,
    link_bytes,
    one_core,
    scarce,
)
from tools.support import volume
from tools.support.cluster import MIB
from tools.support.node import Failed, wait_for
from tools.support.resident import resident_free_memory

DIRTY_SETTING, EARLY_DIRTY_BYTES = "NODEDB_STORE_DIRTY_BYTES_MAX", MIB
NEW_SEGMENTS = 5  # a log reuses its files after it has written this many
RESIDENT_MIB = 4096  # about the most that the nodes and their data take
SCARCE_PART = 0.25  # of the unlimited use, but within the next bounds
DISK_BYTES_MIN, REQUESTS_MIN, REQUESTS_MAX = 4e6, 100, 300  # per second
LINK_BYTES_MIN, LINK_BYTES_MAX = 1.25e6, 12.5e6  # shared by all lanes
LIMITS_MIN = {"disk-bytes": DISK_BYTES_MIN, "disk-requests": REQUESTS_MIN, "link": LINK_BYTES_MIN, "cpu": 0}
SCARCE_RATE = 0.5  # that limit is halved while the work keeps this part of its throughput,
SCARCE_USE = 0.9  # or uses less than this part of the limit
HALVINGS_MAX = {"disk-bytes": 4, "disk-requests": 2, "link": 3, "cpu": 0}
SHARED_S = 3.0
THROUGHPUT_MIN, P99_S_MAX = 0.8, 0.5
DISK_NAMES = {"disk_latency", "checkpoint"}
BOTTLENECKS = {"disk-bytes": DISK_NAMES, "disk-requests": DISK_NAMES, "link": {"replicas"}, "cpu": {"cpu"}}


@dataclass
class Cell:
    """One kind of work on a cluster that lacks a resource."""

    cluster: LimitedCluster
    disks: Sequence[volume.LimitedVolume]  # empty if the data is in memory
    work: str
    resource: str
    limit: float  # in `total_use` per second
    twin: LimitedCluster | None = None  # an equal cluster, where the CPU is scarce

    def terms(self) -> int:
        return self.cluster.terms() + (self.twin.terms() if self.twin else 0)

    def prepare(self) -> None:
        work = WORKS[self.work]
        if work.starts_cold or not work.setup:  # the other kinds would need another warm-up
            self.cluster.set_up([("FLUSHALL",), *work.setup])
        self.cluster.wait_for_background_work(self.disks)

    def run(self, measurement: Coroutine[None, None, Outcome]) -> Outcome:
        """Measures under the limit, on nodes that have finished all earlier work."""
        self.prepare()
        with scarce(self.resource, self.cluster, self.disks, self.limit):
            before, began_s = self.total_use(), time.monotonic()
            outcome = asyncio.run(measurement)
            used = (self.total_use() - before) / (time.monotonic() - began_s) / self.limit
            used = outcome.cores if self.resource == "cpu" else used
            return replace(outcome, used=used, idle_names=self.cluster.wait_until_idle())

    def run_at_peak(self, seconds: float, rate_max: float = math.inf) -> Outcome:
        return self.run(measure(self.cluster, {self.work: 0}, seconds, rate_max))

    def run_overloaded(self, seconds: float, peak: Outcome) -> Outcome:
        return self.run(measure_and_diagnose(self.cluster, {self.work: peak.rate or 1}, seconds))

    def total_use(self) -> int:
        """The bytes or requests that the link or the first disk has served so far."""
        if not self.disks:
            sent = link_bytes()
            return self.cluster.lane_bytes() if sent is None else sent
        done = self.disks[0].traffic()
        return done.writes + done.reads if self.resource == "disk-requests" else done.written_bytes + done.read_bytes


def warm_up_logs(cluster: LimitedCluster) -> None:
    """Writes until the logs reuse their files. New ones are filled with zeros, which would slow down only some runs."""
    wanted = cluster.workers * NEW_SEGMENTS * WalSection().segment_bytes
    while min(cluster.node(node).metric("wal_appended_bytes_total") for node in cluster.numbers) < wanted:
        if problems := asyncio.run(measure(cluster, {"large": 0}, TRIAL_S)).problems:
            raise Failed("; ".join(problems))
    cluster.wait_until_idle()


def warm_up_work(cluster: LimitedCluster, disks: Sequence[volume.LimitedVolume], work: str) -> None:
    cluster.set_up([("FLUSHALL",), *WORKS[work].setup])
    if WORKS[work].warm_up_s:
        asyncio.run(measure(cluster, {work: 0}, WORKS[work].warm_up_s))
        cluster.wait_until_idle()
    cluster.wait_for_background_work(disks)


def run_unlimited(
    cluster: LimitedCluster, disks: Sequence[volume.LimitedVolume], work: str, disk_mb: float
) -> tuple[float, dict[str, float]]:
    """Returns the work's rate without limits, and a first limit for each resource."""
    cell = Cell(cluster, disks, work, "disk-bytes" if disks else "link", math.inf)
    before = cell.total_use()
    rate = asyncio.run(measure(cluster, {work: 0}, TRIAL_S)).rate
    scarce_bytes = (cell.total_use() - before) * SCARCE_PART / TRIAL_S
    limits = {
        "disk-bytes": min(disk_mb * 1e6, max(DISK_BYTES_MIN, scarce_bytes)),
        "disk-requests": min(REQUESTS_MAX, max(REQUESTS_MIN, scarce_bytes / volume.REQUEST_BYTES_MAX)),
        "link": min(LINK_BYTES_MAX, max(LINK_BYTES_MIN, scarce_bytes)),
        "cpu": math.inf,
    }
    cluster.wait_until_idle()
    return rate, limits


def find_limit(cell: Cell, unlimited_rate: float, seconds: float) -> Outcome:
    """Halves the cell's limit until it is what slows the work down. Returns a run at the peak under it."""
    for halvings in itertools.count():
        rate_max = SCARCE_RATE * unlimited_rate if halvings < HALVINGS_MAX[cell.resource] else math.inf
        peak = cell.run_at_peak(seconds, rate_max)
        if peak.problems or rate_max == math.inf or (peak.rate <= rate_max and peak.used >= SCARCE_USE):
            break
        cell.limit /= 2
    return peak


def alternate(cell: Cell, peak: Outcome, options: argparse.Namespace) -> tuple[list[Outcome], list[Outcome]]:
    """Returns the runs at the peak, the first of which is given, and those under overload."""
    peaks, loaded = [peak], [cell.run_overloaded(options.seconds, peak)]
    for pair in range(1, 1 if cell.twin else options.pairs):  # the order alternates, so that a drift affects both alike
        peaks += [] if pair % 2 else [cell.run_at_peak(options.seconds)]
        loaded.append(cell.run_overloaded(options.seconds, peaks[-1]))
        peaks += [cell.run_at_peak(options.seconds)] if pair % 2 else []
    return peaks, loaded


def share_core(cells: Sequence[Cell], peak: Outcome) -> tuple[Outcome, Outcome]:
    """Runs the first cell at its peak and the second under overload, at the same time."""

    async def measure_both() -> tuple[Outcome, Outcome]:
        return await asyncio.gather(
            measure(cells[0].cluster, {cells[0].work: 0}, SHARED_S),
            measure(cells[1].cluster, {cells[1].work: peak.rate or 1}, SHARED_S),
        )

    for cell in cells:
        cell.prepare()
    with one_core([cell.cluster for cell in cells]):
        at_peak, loaded = asyncio.run(measure_both())
    at_peak.idle_names, loaded.idle_names = (cell.cluster.wait_until_idle() for cell in cells)
    return at_peak, loaded


def count_right_diagnoses(names: Sequence[str], expected: set[str], has_coordinator: bool) -> int:
    """Takes one run's names. `replicas` is also right while the coordinator's node lacks CPU time, and says so."""
    if has_coordinator and "cpu" in expected and "cpu" in names:
        expected = expected | {"replicas"}
    return sum(name in expected for name in names)


def run_cell(cell: Cell, unlimited_rate: float, options: argparse.Namespace) -> tuple[str, list[str]]:
    """Returns the cell's figures and its problems."""
    cluster, work, resource, terms = cell.cluster, cell.work, cell.resource, cell.terms()
    peaks, loaded = alternate(cell, find_limit(cell, unlimited_rate, options.seconds), options)
    runs = [*peaks, *loaded]
    peak, rate = mean(one.rate for one in peaks), mean(one.rate for one in loaded)
    if cell.twin:
        cells = cell, replace(cell, cluster=cell.twin)
        shared = [share_core(cells, peaks[0]), share_core(cells[::-1], peaks[0])]
        runs += itertools.chain(*shared)
        # Sharing hides a node's idle time, so the runs alone tell how much of the core it uses.
        peak = mean(one.rate / one.cores for one, _ in shared) * peaks[0].cores
        rate = mean(one.rate / one.cores for _, one in shared) * loaded[0].cores
    names = Counter(name for one in loaded for name in one.names)
    problems = [problem for one in runs for problem in one.problems]
    idle_names = {name for one in runs for name in one.idle_names}
    latencies_s = sorted(seconds for one in loaded for seconds in one.latencies_s)
    p99_s, memory = latencies_s[len(latencies_s) * 99 // 100], max(one.memory_mib for one in loaded)
    used, expected = mean(one.used for one in loaded), BOTTLENECKS[resource]
    if resource == "cpu" and WORKS[work].has_engine:  # the engine's process is what lacks CPU time
        expected = expected | {"engine"}
    right = sum(count_right_diagnoses(one.names, expected, WORKS[work].has_coordinator) for one in loaded)
    p99_s_max = P99_S_MAX * max(1, LIMITS_MIN[resource] / cell.limit)
    timings = {
        f"throughput is below {THROUGHPUT_MIN} of the peak": rate < THROUGHPUT_MIN * peak,
        f"the light client's p99 is above {p99_s_max:.2g} s": p99_s > p99_s_max,
        f"most diagnoses are not {' or '.join(sorted(expected))}": 2 * right <= names.total(),
        f"idle nodes name {', '.join(sorted(idle_names))}": bool(idle_names),
    }
    problems += [problem for problem, applies in timings.items() if applies and options.timings]
    if elections := cell.terms() - terms:
        problems.append(f"{elections} elections")
    rates = f"{describe_limit(resource, cell.limit):>12}{peak:9,.0f} {rate:9,.0f} {rate / (peak or 1):6.2f}"
    named_text = ", ".join(name for name, _ in names.most_common())
    return f"{rates} {p99_s:6.2f} {memory:5}/{cluster.limit_mib:<4} {used:4.0%} {named_text}", problems


def run_setup(directory: Path, setup: str, kinds: Sequence[str], options: argparse.Namespace) -> int:
    """Runs and prints the setup's cells for DISK_RESOURCES or OTHER_RESOURCES, and returns how many have failed."""
    nodes, failed = SETUPS[setup][0], 0
    resources = [one for one in options.scarce or RESOURCES if one in kinds and (one != "link" or nodes > 1)]
    cells = {work: [one for one in resources if one in WORKS[work].needs] for work in options.work or WORKS}
    if not any(cells.values()):
        return 0
    with ExitStack() as stack:
        stack.enter_context(resident_free_memory(RESIDENT_MIB * MIB))
        disks = mount_disks(stack, directory, nodes, kinds == DISK_RESOURCES)
        settings = {DIRTY_SETTING: str(EARLY_DIRTY_BYTES)} if disks else {}
        settings |= {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
        cluster = stack.enter_context(running(directory, setup, settings))
        twin = None
        if "cpu" in resources:
            mount_disks(stack, directory / "twin", nodes, False)
            twin = stack.enter_context(running(directory / "twin", setup, settings))
        for one in filter(None, (cluster, twin)):
            warm_up_logs(one)
        for work in filter(cells.get, cells):
            for one in filter(None, (cluster, twin)):
                warm_up_work(one, disks, work)
            rate, limits = run_unlimited(cluster, disks, work, options.disk_mb)
            for resource in cells[work]:
                cell = Cell(cluster, disks, work, resource, limits[resource], twin if resource == "cpu" else None)
                figures, problems = run_cell(cell, rate, options)
                print(f"{setup:13}{work:11}{resource:14}{figures}", *problems, sep="\n    FAILED: ", flush=True)
                failed += bool(problems)
                if problems and nodes > 1:  # so that the next cell is not blamed for leaders that move back
                    wait_for(cluster.leaders_are_balanced, "leaders on all nodes", PATIENCE_S)
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/drill overload", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    for name, choices in (("--setup", SETUPS), ("--work", WORKS), ("--scarce", RESOURCES)):
        parser.add_argument(name, action="append", choices=choices, help="may be repeated; the default is all")
    parser.add_argument("--seconds", type=float, default=5, help="of each run; the default outlasts deadline_ms")
    parser.add_argument("--disk-mb", type=float, default=125, help="the most per second, where bytes are scarce")
    parser.add_argument(
        "--pairs", type=int, default=2, help="of runs at the peak and under overload, where a disk or link is scarce"
    )
    parser.add_argument("--no-timings", dest="timings", action="store_false", help="for a busy machine")
    options = parser.parse_args()
    if why := volume.unavailable():
        parser.error(why)
    isolate_network()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes and volumes are removed
    directory, failed = Path(tempfile.mkdtemp(prefix="overload-")), 0
    print(
        f"{'setup':13}{'work':11}{'scarce':14}{'limit':>12}{'peak/s':>9} {'loaded/s':>9} {'ratio':>6} {'p99 s':>6}",
        "  MiB      used limited by",
    )
    for setup, kinds in itertools.product(options.setup or SETUPS, (DISK_RESOURCES, OTHER_RESOURCES)):
        try:
            failed += run_setup(directory / f"{setup}-{kinds[-1]}", setup, kinds, options)
        except (Failed, StartError, AssertionError, OSError) as error:
            print(f"{setup} FAILED: {error}", flush=True)
            failed += 1
    if failed:
        print(f"{failed} cells failed; the nodes' logs are in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
