"""Measures what the failure of one of three nodes costs the clients of the other two. Does I/O.

Invariant: each fault begins when all nodes lead their share, and the clients go on until they do so again. The nodes
fail in turn, so the coordinator of transactions fails too. Their timers are the defaults.
"""

from __future__ import annotations

import base64
import http.client
import itertools
import json
import os
import shutil
import signal
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psycopg
from rich.table import Table

from tools.bench.cluster import running_etcd
from tools.drilling.drill import RECOVERY_S, Drill, isolate_network
from tools.drilling.exact_clients import PLAIN, REPLY_S, REQUESTS, Client, NodeClient, RunningClients, hash_tag_in
from tools.support.cluster import SQL_PORT_OFFSET, SQL_PORTS, LocalCluster, down, run_verb
from tools.support.delays import InjectedDelays
from tools.support.node import HOST, wait_for
from tools.support.ports import free_ports

NODES = 3
LEAD_IN_S = 0.5
ONSET_S = 1.0  # a wait that begins later than this after a fault is not its pause
OUTAGE_S = 5.0  # of a link or disk; longer than a command's deadline
TRANSACTIONS = 20
ETCD = "etcd's leader killed"
SILENT = ("killed", "paused-2s", "paused-10s", "cut-off")
QUICK = ("killed", "paused-2s", "worker")  # these are repeated three times as often as the others


class Outcome(NamedTuple):
    """What the clients saw of one fault."""

    row: str
    clients: int  # connections, or open transactions
    failed: int
    errors: dict[str, int]
    pause_s: float | None = None  # the longest wait of a plain write as the fault began
    longest_s: float | None = None  # of any request


class Failures:
    """Breaks one cluster. The faults return when the node runs again."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster, self._drill = cluster, Drill(cluster, 0)
        self._victims = itertools.cycle(cluster.numbers)
        self._delays: InjectedDelays | None = None
        self._wait_until_balanced()
        self._tags = [hash_tag_in(row.vshards[0]) for row in cluster.overview(1).groups]

    def measure(self, row: str) -> Outcome:
        node = next(self._victims)
        others = [other for other in range(1, NODES + 1) if other != node]
        if row in SQL_EVENTS:
            return self._count_failed_transactions(row, node, others)
        if row == "disk":
            self._restart_with_delays(node)

        def fail_and_recover() -> None:
            FAULTS[row](self, node)
            self._wait_until_balanced()

        ports = [self._cluster.port(other) for other in others]
        clients = [NodeClient(kind, port, self._tags) for kind in REQUESTS for port in ports]
        return _observe(row, clients, fail_and_recover)

    def _wait_until_balanced(self) -> None:
        self._drill.wait_until_healthy()
        wait_for(self._cluster.leaders_are_balanced, "each node to lead its share", RECOVERY_S)

    def kill(self, node: int) -> None:
        self._cluster.signal(node, signal.SIGKILL)
        time.sleep(ONSET_S * 2)  # so that the node's start takes no CPU time from the election
        self._drill.wait_for_failover(node)
        self._cluster.spawn(node)

    def pause(self, node: int, seconds: float) -> None:
        with ExitStack() as resume:
            for pid in self._cluster.pids(node):
                os.kill(pid, signal.SIGSTOP)
                resume.callback(os.kill, pid, signal.SIGCONT)
            time.sleep(seconds)

    def cut_off(self, node: int) -> None:
        with self._drill.cut_links(link for link in itertools.permutations(self._cluster.numbers, 2) if node in link):
            time.sleep(OUTAGE_S)

    def kill_worker(self, node: int) -> None:
        self._drill.kill(node, "worker")

    def _restart_with_delays(self, node: int) -> None:
        cluster, usual = self._cluster, self._cluster.settings
        self._delays = InjectedDelays(Path(tempfile.mkdtemp(dir=cluster.directory)))
        cluster.settings = usual | self._delays.settings
        self.restart(node)
        cluster.settings = usual
        self._wait_until_balanced()

    def hang_disk(self, _: int) -> None:
        assert self._delays is not None
        self._delays.set(1000 * OUTAGE_S)
        time.sleep(OUTAGE_S - ONSET_S)  # the syncs that have begun hang on
        self._delays.set(0)

    def restart(self, node: int) -> None:
        self._cluster.signal(node, signal.SIGTERM)
        self._cluster.spawn(node)

    def join(self, _: int) -> None:
        cluster = self._cluster
        cluster.nodes += 1
        cluster.spawn(cluster.nodes, *run_verb("token", "create", "--data-dir", str(cluster.data_dir(1))).split()[2:])
        cluster.wait_until_serving(cluster.nodes, time.monotonic() + RECOVERY_S)
        self._drill.wait_until_healthy()
        wait_for(lambda: cluster.count_led_groups()[cluster.nodes], "the new node to lead", RECOVERY_S)

    def _count_failed_transactions(self, row: str, node: int, others: Sequence[int]) -> Outcome:
        """Each transaction changes a row of its own before the event, and commits after it."""
        errors = Counter[str]()
        with ExitStack() as stack:
            links = [stack.enter_context(self._connect(others[n % len(others)])) for n in range(TRANSACTIONS)]
            table = f"counters_{time.monotonic_ns()}"
            links[0].execute(f"CREATE TABLE {table} (id int PRIMARY KEY, n int)")
            links[0].execute(f"INSERT INTO {table} VALUES " + ", ".join(f"({n}, 0)" for n in range(TRANSACTIONS)))
            self._wait_until_balanced()
            for number, link in enumerate(links):
                link.execute("BEGIN")
                link.execute(f"UPDATE {table} SET n = n + 1 WHERE id = {number}")
            SQL_EVENTS[row](self, node)
            self._wait_until_balanced()
            for link in links:
                try:
                    link.execute("COMMIT")
                except psycopg.Error as error:
                    errors[error.sqlstate or "a lost connection"] += 1
            with self._connect(others[0]) as reader:
                (committed,) = reader.execute(f"SELECT sum(n) FROM {table}").fetchall()[0]
        errors["a wrong reply"] = abs(TRANSACTIONS - errors.total() - committed)
        return Outcome(row, TRANSACTIONS, errors.total(), dict(+errors))

    def _connect(self, node: int) -> psycopg.Connection:
        port = self._cluster.port(node, SQL_PORT_OFFSET)
        return psycopg.connect(host=HOST, port=port, user="default", autocommit=True)


FAULTS: dict[str, Callable[[Failures, int], None]] = {
    "killed": Failures.kill,
    "paused-2s": partial(Failures.pause, seconds=2),
    "paused-10s": partial(Failures.pause, seconds=10),
    "cut-off": Failures.cut_off,
    "worker": Failures.kill_worker,
    "disk": Failures.hang_disk,
}
SQL_EVENTS: dict[str, Callable[[Failures, int], None]] = {"sql-restart": Failures.restart, "sql-join": Failures.join}
ROWS = (*FAULTS, *SQL_EVENTS, "etcd")


def _observe(row: str, clients: Sequence[Client], fault: Callable[[], None]) -> Outcome:
    with RunningClients(clients):
        time.sleep(LEAD_IN_S)
        onset_s = time.monotonic() + ONSET_S
        fault()
    plain = [wait.seconds for one in clients if one.kind == PLAIN for wait in one.waits if wait.began_s < onset_s]
    longest_s = max(wait.seconds for one in clients for wait in one.waits)
    errors = sum((one.errors for one in clients), Counter[str]())
    return Outcome(row, len(clients), sum(bool(one.errors) for one in clients), dict(errors), max(plain), longest_s)


class EtcdClient(Client):
    """Puts one key, through a member's HTTP gateway."""

    def __init__(self, port: int, key: str) -> None:
        super().__init__(PLAIN)
        self._link = http.client.HTTPConnection(HOST, port, timeout=REPLY_S)
        self._body = json.dumps(dict.fromkeys(("key", "value"), base64.b64encode(key.encode()).decode()))

    def request(self) -> str:
        self._link.request("POST", "/v3/kv/put", self._body)
        return str(json.load(self._link.getresponse()).get("message", ""))

    def close(self) -> None:
        self._link.close()


def _kill_etcd_leader(directory: Path) -> Outcome:
    with running_etcd(directory) as etcd:
        ports = [etcd.base_port + 2 * member for member in range(NODES)]
        leader = ports.index(int(etcd.endpoint.rpartition(":")[2]))
        others = [port for port in ports if port != ports[leader]]

        def kill() -> None:
            etcd.members[leader].kill()
            time.sleep(ONSET_S)

        return _observe(ETCD, [EtcdClient(port, f"{port}:{kind}") for kind in REQUESTS for port in others], kill)


@contextmanager
def _running_nodes(directory: Path, workers: int, times: int) -> Iterator[LocalCluster]:
    directory.mkdir()
    cluster = LocalCluster(str(directory), NODES, workers, free_ports(100 * (NODES + times)) - 100, "mtls", SQL_PORTS)
    try:
        cluster.up()
        yield cluster
    finally:
        down(cluster)


def reason_to_omit(row: str) -> str:
    """Returns why the row cannot be measured on this machine, or an empty string."""
    if row == "cut-off" and os.geteuid():
        return "only root can drop packets"
    program = {"cut-off": "iptables", "disk": "gcc", "etcd": "etcd"}.get(row)
    return f"`{program}` is not installed" if program and not shutil.which(program) else ""


def measure(base: Path, rows: Sequence[str], workers: int, times: int) -> Iterator[Outcome]:
    """Yields the outcome of each fault. `times` is the number of the quick ones."""
    if "cut-off" in rows:
        isolate_network()
    faults = [row for row in ROWS if row in rows for _ in range(times if row in QUICK else max(1, times // 3))]
    if of_nodes := [row for row in faults if row != "etcd"]:
        with _running_nodes(base / "nodes", workers, times) as cluster:
            yield from map(Failures(cluster).measure, of_nodes)
    for number in range(faults.count("etcd")):
        yield _kill_etcd_leader(base / f"etcd-{number}")


def results_table(outcomes: Sequence[Outcome]) -> Table:
    table = Table("fault", "times", "clients with errors", "errors", "pause, s: median (range)", "longest wait, s")
    groups = {row: [one for one in outcomes if one.row == row] for row in dict.fromkeys(one.row for one in outcomes)}
    if silent := [one for one in outcomes if one.row in SILENT]:
        groups["any silent host"] = silent
    for row, some in groups.items():
        errors = sum((Counter(one.errors) for one in some), Counter[str]())
        pauses = [one.pause_s for one in some if one.pause_s is not None]
        table.add_row(
            row,
            str(len(some)),
            f"{sum(one.failed for one in some)} of {sum(one.clients for one in some)}",
            ", ".join(f"{count} × {kind}" for kind, count in errors.most_common()),
            f"{statistics.median(pauses):.2f} ({min(pauses):.2f}–{max(pauses):.2f})" if pauses else "",
            f"{max(one.longest_s or 0 for one in some):.2f}" if pauses else "",
        )
    return table
