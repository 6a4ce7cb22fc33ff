"""Runs TPC-C's transactions on three nodes, while the one with the lock table is killed and restarted again and again.

    tools/drill tpcc                    ten minutes, with two warehouses of the specification's size
    tools/drill tpcc --minutes 1 --scale 0.01 --kills 1

In the end, TPC-C's consistency conditions must hold, and the indexes must match their tables. Each acknowledged order
and payment must be stored once, and no refused one. It is a test, and its rate is no TPC-C result.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg

from nodedb_node.errors import StartError
from tools.drilling.tpcc_schema import CONDITIONS, LOADED_AT, SCHEMA, Row, Size, first_rows
from tools.drilling.tpcc_terminal import MIX, Terminal, UnusedItem
from tools.support.cluster import SQL_PORT_OFFSET, SQL_PORTS, LocalCluster, down, wait_for
from tools.support.node import HOST, Failed
from tools.support.ports import free_ports

NODES = 3
TIMEOUT_S = 180
DOWN_S = 15  # longer than a lock's lease
SHOWN_MAX = 5
COMMITTED, ROLLED_BACK, LOST_CONNECTION, UNKNOWN = "committed", "rolled back", "lost its connection", "40003"
PASSING_ERRORS = "40", "57"  # the classes of SQLSTATEs after which a client tries again
STAMPS = {"new_order": "SELECT o_entry_d AS t FROM orders", "payment": "SELECT h_date AS t FROM history"}


def connect(cluster: LocalCluster, node: int) -> psycopg.Connection[Any]:
    port = cluster.port(node, SQL_PORT_OFFSET)
    return psycopg.connect(host=HOST, port=port, user="default", autocommit=True, connect_timeout=TIMEOUT_S)


def load(connection: psycopg.Connection[Any], size: Size, rng: random.Random) -> None:
    for statement in SCHEMA:
        connection.execute(statement.encode())
    rows_by_table = defaultdict[str, list[Row]](list)
    for table, row in first_rows(size, rng):
        rows_by_table[table].append(row)
    for table, rows in rows_by_table.items():
        with connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
            for row in rows:
                copy.write_row(row)
    print(f"loaded {sum(map(len, rows_by_table.values()))} rows", flush=True)


class Terminals:
    """The clients. Each prefers one node, and uses the next while that one is down."""

    def __init__(self, cluster: LocalCluster, size: Size, pause_s: float) -> None:
        self._cluster = cluster
        self._size = size
        self._pause_s = pause_s
        self._microseconds = itertools.count(1)
        self.should_stop = threading.Event()
        self.outcomes = dict[datetime, tuple[str, str]]()  # by stamp: the kind of transaction, and its outcome

    def count_commits(self) -> int:
        return sum(outcome == COMMITTED for _, outcome in [*self.outcomes.values()])

    def run(self, number: int, rng: random.Random) -> None:
        terminal = Terminal(self._size, number % self._size.warehouses + 1, rng)
        while not self.should_stop.is_set():
            for node in (1 + (number + offset) % NODES for offset in range(NODES)):
                try:
                    terminal.connection = connect(self._cluster, node)
                except psycopg.OperationalError:
                    continue
                with terminal.connection:
                    self._run_some(terminal, rng)
                break
            self.should_stop.wait(self._pause_s)

    def _run_some(self, terminal: Terminal, rng: random.Random) -> None:
        for kind in rng.choices([*MIX], [*MIX.values()], k=50):
            stamp = LOADED_AT + timedelta(microseconds=next(self._microseconds))
            self.outcomes[stamp] = kind, _run_transaction(terminal, kind, stamp)
            if terminal.connection.closed or self.should_stop.wait(rng.uniform(0, 2 * self._pause_s)):
                return


def _run_transaction(terminal: Terminal, kind: str, stamp: datetime) -> str:
    try:
        with terminal.connection.transaction():
            getattr(terminal, kind)(stamp)
    except UnusedItem:
        return ROLLED_BACK
    except psycopg.Error as error:
        if terminal.connection.closed:
            return LOST_CONNECTION
        if not (error.sqlstate and error.sqlstate.startswith(PASSING_ERRORS)):
            raise Failed(f"{kind} failed with {error.sqlstate}: {error}") from None
        return error.sqlstate
    return COMMITTED


def kill_and_restart(cluster: LocalCluster) -> None:
    document = cluster.document(1)
    leaders = [cluster.places(document).get(replica.leader) for replica in document.replicas if replica.group == 0]
    node = next(filter(None, leaders), 1)
    cluster.signal(node, signal.SIGKILL)
    print(f"killed node {node}", flush=True)
    time.sleep(DOWN_S)
    cluster.spawn(node)
    cluster.wait_until_serving(node, time.monotonic() + TIMEOUT_S)
    wait_for(lambda: not cluster.missing(), lambda: "; ".join(cluster.missing()), time.monotonic() + TIMEOUT_S)


def find_violations(connection: psycopg.Connection[Any], outcomes: dict[datetime, tuple[str, str]]) -> Iterator[str]:
    for name, queries in CONDITIONS.items():
        first, second = (Counter(connection.execute(query.encode()).fetchall()) for query in queries)
        if first != second:
            yield f"condition {name}: {[*first - second][:SHOWN_MAX]} against {[*second - first][:SHOWN_MAX]}"
    for kind, query in STAMPS.items():
        stored = Counter(stamp for (stamp,) in connection.execute(query.encode()))
        for stamp, (own_kind, outcome) in outcomes.items():
            allowed = {COMMITTED: [1], LOST_CONNECTION: [0, 1], UNKNOWN: [0, 1]}.get(outcome, [0])
            if own_kind == kind and stored[stamp] not in allowed:
                yield f"the {kind} of {stamp} had the outcome {outcome}, and is stored {stored[stamp]} times"
    for table in ("customer", "orders", "new_order", "order_line"):
        for problem in connection.execute(f"CHECK TABLE {table}".encode()).fetchall()[:SHOWN_MAX]:
            yield f"CHECK TABLE {table}: {problem}"


def drill(cluster: LocalCluster, options: argparse.Namespace) -> list[str]:
    """Returns the violations."""
    rng, size = random.Random(options.seed), Size.scaled(options.warehouses, options.scale)
    with connect(cluster, 1) as connection:
        load(connection, size, rng)
    terminals = Terminals(cluster, size, options.pause_s)
    began_s = time.monotonic()
    with ThreadPoolExecutor(options.terminals) as pool:
        running = [pool.submit(terminals.run, n, random.Random(rng.random())) for n in range(options.terminals)]
        try:
            for part in range(1, options.kills + 2):
                commits = terminals.count_commits()
                time.sleep(max(0, began_s + 60 * options.minutes * part / (options.kills + 1) - time.monotonic()))
                _wait_for_commit(terminals, commits)
                print(f"{time.monotonic() - began_s:.0f} s: {terminals.count_commits()} commits", flush=True)
                if any(future.done() for future in running):
                    break
                if part <= options.kills:
                    kill_and_restart(cluster)
        finally:
            terminals.should_stop.set()
    for (kind, outcome), count in sorted(Counter(terminals.outcomes.values()).items()):
        print(f"{count:8} {kind}: {outcome}")
    failures = [f"a terminal has stopped: {future.exception()!r}" for future in running if future.exception()]
    with connect(cluster, 1) as connection:
        return [*failures, *find_violations(connection, terminals.outcomes)]


def _wait_for_commit(terminals: Terminals, before: int) -> None:
    wait_for(lambda: terminals.count_commits() > before, lambda: "nothing commits", time.monotonic() + TIMEOUT_S)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="tools/drill tpcc", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--kills", type=int, default=4)
    parser.add_argument("--warehouses", type=int, default=2)
    parser.add_argument("--scale", type=float, default=1, help="of the numbers of items, customers and first orders")
    parser.add_argument("--terminals", type=int, default=6)
    parser.add_argument("--pause-s", type=float, default=0.05, help="the mean pause after a transaction")
    parser.add_argument("--workers", type=int, default=2, help="of each node")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args(arguments)
    directory = Path(tempfile.mkdtemp(prefix="drill-"))
    settings = SQL_PORTS | {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
    cluster = LocalCluster(str(directory), NODES, options.workers, free_ports(100 * (NODES + 1)), "mtls", settings)
    try:
        try:
            cluster.up()
            violations = drill(cluster, options)
        finally:
            down(cluster)
    except (Failed, StartError, psycopg.Error) as error:
        violations = [str(error)]
    if violations:
        print(*violations, f"the logs and the nodes' data are in {directory}", sep="\n", file=sys.stderr)
        return 1
    print(f"all {len(CONDITIONS)} conditions hold")
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
