"""Checks that nothing grows under steady use. Does I/O: it starts nodes.

    python -m tools.churn [--nodes 3] [--minutes 60] [WORKLOAD ...]

Each workload runs in equal rounds, and every process is measured after each. The first rounds fill the caches. From the
fourth on, a quantity passes as soon as one round leaves it within its allowance (growth.py). One that still grows in
the last round fails the run.

With --minutes, each round mixes all workloads, and the nodes' date advances by a year, or by a day every three seconds
in a short run. Nothing may then grow in the second half. Allow half an hour for the caches to fill.
"""

import argparse
import itertools
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from nodedb_node.client import Connection
from tests.process.clock import Clock
from tools.churn.growth import Sizes, excess_growth
from tools.churn.measuring import measure_cluster
from tools.churn.soak import soak
from tools.churn.workloads import WORKLOADS, Client, Workload
from tools.support.cluster import LocalCluster, down
from tools.support.node import HOST
from tools.support.ports import free_ports

ROUNDS_MIN = 4
SETTINGS = {
    "NODEDB_CLIENTS_DEADLINE_MS": "30000",
    "NODEDB_SUPERVISE_STALL_MS": "120000",
    "NODEDB_STORE_DIRTY_BYTES_MAX": "64KB",
    "NODEDB_STORE_MEMORY_BYTES_MAX": "1MB",
    "NODEDB_STORE_LOG_BYTES_MAX": "1MB",
    "NODEDB_STORE_FETCH_THREADS": "1",  # the pool starts its threads on demand, and must fill early like the caches
    "NODEDB_WAL_SEGMENT_BYTES": "20MB",
    "NODEDB_INDEX_MEMORY_BYTES_MAX": "256MB",
    "NODEDB_GRAPH_CACHE_BYTES_MAX": "1MiB",
    "NODEDB_INDEX_VECTOR_SET_MEMBERS_MIN": "2",
    "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0",  # a thread's cache would count as allocated
}


def find_growth(client: Client, workload: Workload, names: Iterator[str], rounds_max: int) -> tuple[int, Sizes]:
    """Returns the number of rounds, and the last gain of each quantity that has grown in all of the judged ones."""
    client.sql(*workload.prepare)
    before: Sizes = {}
    growing: Sizes = {}
    for number in range(1, rounds_max + 1):
        for name in itertools.islice(names, workload.repetitions):
            workload.repeat(client, name)
        after = measure_cluster(client.cluster)
        grown = excess_growth(before, after, workload.repetitions)
        growing = {name: gain for name, gain in grown.items() if number <= ROUNDS_MIN or name in growing}
        if number >= ROUNDS_MIN and not growing:
            break
        before = after
    return number, growing


def is_steady(client: Client, title: str, names: Iterator[str], rounds_max: int) -> bool:
    """Runs one workload, and prints the result."""
    workload = WORKLOADS[title]
    rounds, growing = find_growth(client, workload, names, rounds_max)
    verdict = "GROWS" if growing else "steady"
    print(f"{title}: {verdict} after {rounds} rounds of {workload.repetitions}", flush=True)
    for (process, quantity), gain in sorted(growing.items()):
        print(f"    {process}: {quantity} +{gain / workload.repetitions:.1f} for each repetition")
    return not growing


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workloads", nargs="*", metavar="WORKLOAD", help=", ".join(WORKLOADS))
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 3))
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=40, help="the most rounds of one workload")
    parser.add_argument("--minutes", type=float, help="mix the workloads for so long")
    options = parser.parse_args()
    possible = [name for name, workload in WORKLOADS.items() if options.nodes > 1 or not workload.needs_cluster]
    if options.rounds < ROUNDS_MIN or not set(options.workloads) <= set(possible):
        parser.error(f"give at least {ROUNDS_MIN} rounds, and workloads among: {', '.join(possible)}")
    titles = options.workloads or possible
    names = (f"name{number:08}" for number in itertools.count())
    with tempfile.TemporaryDirectory(prefix="churn-") as directory:
        base = free_ports(100 * (options.nodes + 1)) - 100
        clock = Clock(Path(directory, "clock")) if options.minutes else None
        settings = SETTINGS | (clock.environment if clock else {})
        cluster = LocalCluster(directory, options.nodes, options.workers, base, "mtls", settings)
        try:
            cluster.up()
            with Connection.to(HOST, cluster.port(1), timeout_s=120) as link:
                client = Client(cluster, link)
                if clock is None:
                    verdicts = [is_steady(client, title, names, options.rounds) for title in titles]
                    return int(not all(verdicts))
                growing = soak(client, [WORKLOADS[title] for title in titles], names, clock, options.minutes)
                for (process, quantity), gain in sorted(growing.items()):
                    print(f"GROWS: {process}: {quantity} +{gain:,}")
                return int(bool(growing))
        finally:
            down(cluster)


if __name__ == "__main__":
    sys.exit(main())
