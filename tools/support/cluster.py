"""Runs a cluster of real nodes on this machine, for experiments, tests and benchmarks.

    tools/cluster up --nodes 3 --workers 2     returns when all nodes serve; prints where clients connect, as JSON
    tools/cluster up --nodes 4 --zones a,b,c,b the same, with a zone for each node
    tools/cluster up --workers 2,1,4           the same, with a number of workers for each node
    tools/cluster kill 2                       SIGKILL to every process of node 2, at once
    tools/cluster stop 2 | start 2             a clean stop; `start` returns when the node's processes serve
    tools/cluster wipe 2                       node 2 is killed and loses its log and rows; it keeps its identity
    tools/cluster status | down                `up` on the same directory goes on with the data

Node I uses the ports base + 100 I: +0 clients, +1 HTTP, +3 peers, +10 workers' clients, +40 workers' peers,
+4 and +70 clients and workers' clients by TLS, +5 PostgreSQL's clients where NODEDB_SQL_PORT is set, +7 Sentinel's
clients where NODEDB_CLIENTS_SENTINEL_PORT is set. The verbs find the cluster that was started last. Settings in the
environment (NODEDB_...) hold for all nodes and later starts.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

import msgspec

from nodedb_node.admin.status import StatusDocument
from nodedb_node.cli.http import http_get
from nodedb_node.errors import StartError
from nodedb_node.host import cgroup
from nodedb_node.host.datadir import lock_holder, read_node_identity
from nodedb_node.membership.cluster import REPLICAS
from nodedb_node.placement.overview import Overview
from nodedb_node.system import read_text
from tools.support import live
from tools.support.node import (
    HOST,
    PROGRAM,
    READY_S,
    ROOT,
    Failed,
    Node,
    alive,
    output_of,
    poll_interval,
    reported_differences,
)

LAST = ROOT / "build" / "last-cluster"
PORT_END = 32_768  # the kernel's ephemeral ports begin here
WORKERS_MAX = 30
SQL_PORT_OFFSET = 5
SQL_PORTS = {"NODEDB_SQL_PORT": "1"}  # add this to a cluster's settings to give each node an SQL port
SENTINEL_PORT_OFFSET = 7
SENTINEL_PORT = "NODEDB_CLIENTS_SENTINEL_PORT"  # with this setting, each node gets its own Sentinel port
JOIN_S = 5.0  # additional start time allowed for each worker
EARLIER = "earlier-"  # a file with this prefix has what a node logged before its last start
LOG_SHOWN = 4000  # characters of a log in the report of a failure
STOP_S = 20.0
SPREAD_S = 15.0
MIB = 1 << 20
# Nodes on one machine share a disk: no move relieves it, and other users of the machine decide how full it is.
SHARED_DISK = {"NODEDB_PLACEMENT_DISK_HIGH_PERCENT": "100", "NODEDB_PLACEMENT_DISK_TARGET_PERCENT": "100"}
OLDER_PROCESSOR = "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX2"  # makes the C library choose other code on x86-64
ROWS_BYTES_MIN = 128 * MIB  # twice the default of [store] dirty_bytes_max


@dataclass
class LocalCluster:
    """A cluster of nodes on this machine. `tools/cluster up` saves these fields in its directory."""

    directory: str
    nodes: int
    workers: int
    base_port: int
    peers: str
    settings: dict[str, str] = field(default_factory=dict)
    checkout: str = str(ROOT)  # the checkout whose code the nodes run
    zones: list[str] = field(default_factory=list, kw_only=True)  # each node's zone; empty if there are none
    sizes: list[int] = field(default_factory=list, kw_only=True)  # workers in node order, if they are not all `workers`
    older_checkout: str = field(default="", kw_only=True)  # if set, node 1 runs its code instead
    older_processor: int = field(default=0, kw_only=True)  # the node that runs with OLDER_PROCESSOR, if any

    # ---- ports and paths ----

    def port(self, node: int, offset: int = 0) -> int:
        return self.base_port + 100 * node + offset

    def workers_of(self, node: int) -> int:
        return self.sizes[node - 1] if node <= len(self.sizes) else self.workers

    def data_dir(self, node: int) -> Path:
        return Path(self.directory) / f"node-{node}"

    def log_file(self, node: int) -> Path:
        return Path(self.directory) / f"log-{node}"

    @property
    def numbers(self) -> range:
        return range(1, self.nodes + 1)

    @property
    def clients(self) -> list[str]:
        """The address of each node's shared client port, in node order."""
        return [f"{HOST}:{self.port(node)}" for node in self.numbers]

    def log_of(self, node: int) -> str:
        """The lines that the node has logged since its last start."""
        with contextlib.suppress(FileNotFoundError):
            return self.log_file(node).read_text(errors="replace")
        return ""

    # ---- the whole cluster ----

    def up(self, *first: str) -> None:
        """Starts all nodes, and returns when the cluster serves. New nodes join the first in order, so the cluster
        gives them the numbers that they have here. `first` has further options for the first node."""
        deadline = time.monotonic() + READY_S + JOIN_S * sum(map(self.workers_of, self.numbers))
        new = [node for node in self.numbers if not (self.data_dir(node) / "node.json").exists()]
        for node in self.numbers:
            if node == 1 or node not in new:
                self.spawn(node, *first * (node == 1))
        if joining := [node for node in new if node != 1]:
            self.wait_until_serving(1, deadline)
            options = ("--uses", str(len(joining)), "--data-dir", str(self.data_dir(1)))
            line = run_verb("token", "create", *options, checkout=self.checkout)
            for node in joining:
                self.spawn(node, *line.split()[2:])
                self._wait_joined(node, deadline)
        for node in self.numbers:
            self.wait_until_serving(node, deadline)
        wait_for(lambda: not self.missing(), lambda: "; ".join(self.missing()), deadline)

    def _wait_joined(self, node: int, deadline: float) -> None:
        def has_joined() -> bool:
            self._raise_if_start_failed(node)
            return (self.data_dir(node) / "node.json").exists()

        wait_for(has_joined, lambda: f"node {node} does not join; see {self.log_file(node)}", deadline)

    def _raise_if_start_failed(self, node: int) -> None:
        log = self.log_of(node)
        if "nodedb-node: " in log and not self.pid(node):
            raise Failed(f"node {node} cannot start: {log.strip().splitlines()[-1]}")

    def missing(self) -> list[str]:
        """Returns the reasons why the cluster is not ready: failed checks, missing members or disputed leaders."""
        found = [f"node {node}: {why}" for node in self.numbers if (why := self.readiness_problem(node))]
        if found:
            return found
        spare = (min(self.nodes, REPLICAS) - 1) // 2
        named: dict[int, set[int]] = {}
        for node in self.numbers:
            for replica in self.document(node).replicas:
                named.setdefault(replica.group, set()).add(replica.leader)
                if replica.can_lose is not None and replica.can_lose < spare:
                    found.append(f"group {replica.group} has not all its members yet")
        unsure = [group for group, leaders in named.items() if len(leaders) != 1]
        return found or [f"group {group}: the nodes name several leaders" for group in unsure]

    def document(self, node: int) -> StatusDocument:
        """Fetches the node's status document."""
        return msgspec.json.decode(http_get(HOST, self.port(node, 1)), type=StatusDocument)

    def overview(self, node: int) -> Overview:
        """Fetches the groups and their moves from the node's /placement."""
        return msgspec.json.decode(http_get(HOST, self.port(node, 1), path="/placement"), type=Overview)

    def count_led_groups(self, *without: int) -> Counter[int]:
        """Counts the groups that each node leads, according to the first node outside `without` that answers."""
        for node in self.numbers:
            with contextlib.suppress(StartError):
                if node not in without:
                    document = self.document(node)
                    places = self.places(document)
                    return Counter(places.get(replica.leader, 0) for replica in document.replicas)
        return Counter()

    def leaders_are_balanced(self) -> bool:
        """Returns whether placement has settled, and all nodes answer and name the planned leaders."""
        try:
            found = [self.document(node) for node in self.numbers]
            leaders = self._planned_leaders(found[0])
        except StartError:
            return False
        return bool(leaders) and all(row.leader == leaders[row.group] for one in found for row in one.replicas)

    def _planned_leaders(self, one: StatusDocument) -> list[int]:
        """Returns the planned leader of each group, or an empty list while placement has not settled."""
        found = None if one.moves else self.overview(1)
        return [row.leader for row in found.groups] if found and found.status.settled else []

    def places(self, document: StatusDocument) -> dict[int, int]:
        """Maps the node numbers that the cluster assigned to the local numbers, which name directories and ports."""
        ids = {read_node_identity(str(self.data_dir(node))).node_id: node for node in self.numbers}
        return {node.number: ids[node.node_id] for node in document.nodes if node.node_id in ids}

    def readiness_problem(self, node: int) -> str:
        """The failed checks of /readyz, or why the node does not answer; "" when it is ready."""
        connection = http.client.HTTPConnection(HOST, self.port(node, 1), timeout=5)
        try:
            connection.request("GET", "/readyz")
            answer = connection.getresponse()
            text = answer.read().decode(errors="replace")
            failed = [line.removeprefix("[-] ") for line in text.splitlines() if line.startswith("[-]")]
            return "" if answer.status == 200 else "; ".join(failed) or text.strip()
        except (OSError, http.client.HTTPException) as error:
            return f"does not answer ({error})"
        finally:
            connection.close()

    # ---- one node ----

    def node(self, number: int) -> Node:
        """Returns a member. It has no handle of a process, since another program may have started it: see `pid`."""
        workers, env = self.workers_of(number), self.environment(number)
        member = Node(Path(self.directory), workers=workers, env=env, port=self.port(number))
        member.data_dir, member.log_file = self.data_dir(number), self.log_file(number)
        member.worker_ports = [self.port(number, 10 + worker) for worker in range(workers)]
        member.peer_port, member.peer_worker_port = self.port(number, 3), self.port(number, 40)
        return member

    def pid(self, node: int) -> int:
        """The process id of the node's supervisor; 0 = it does not run."""
        found = lock_holder(str(self.data_dir(node)))
        return int(found.pid) if found and found.pid.isdecimal() else 0

    def pids(self, node: int) -> list[int]:
        """Returns the process ids of the node's supervisor and its children, in that order."""
        supervisor = self.pid(node)
        return [supervisor, *live.children(supervisor)] if supervisor and alive(supervisor) else []

    def spawn(self, node: int, *more: str) -> None:
        """Start the node, with more options; it may not serve yet."""
        if self.pid(node):
            raise Failed(f"node {node} runs already")
        zone = ["--zone", self.zones[node - 1]] if node <= len(self.zones) else []
        if logged := self.log_of(node):
            with Path(self.directory, EARLIER + self.log_file(node).name).open("a") as kept:
                kept.write(logged)
        self.log_file(node).write_bytes(b"")
        self.node(node).start("--peers", self.peers, *zone, *more, wait=False, detached=True)

    def environment(self, node: int) -> dict[str, str]:
        """Returns a node's environment. The nodes divide the memory, and pin no workers, since all would pick one
        core."""
        workers = sum(map(self.workers_of, self.numbers))
        rows = max(ROWS_BYTES_MIN, (cgroup.memory_limit_bytes(read_text) or 0) // 2 // workers)
        ours = {"NODEDB_CPU_PIN": "false", "NODEDB_STORE_MEMORY_BYTES_MAX": str(rows)} | SHARED_DISK
        tls = {"TLS_PORT": self.port(node, 4), "TLS_WORKER_PORT": self.port(node, 70)}
        ours |= {f"NODEDB_CLIENTS_{name}": str(port) for name, port in tls.items()}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("NODEDB_")}
        sql = {"NODEDB_SQL_PORT": str(self.port(node, SQL_PORT_OFFSET))} if "NODEDB_SQL_PORT" in self.settings else {}
        # The default would collide with the SQL port.
        sql |= {"NODEDB_MIRROR_PORT": str(self.port(node, 6))} if sql else {}
        sentinel = {SENTINEL_PORT: str(self.port(node, SENTINEL_PORT_OFFSET))} if SENTINEL_PORT in self.settings else {}
        checkout = self.older_checkout if node == 1 and self.older_checkout else self.checkout
        env = inherited | ours | self.settings | sql | sentinel | {"PYTHONPATH": checkout}
        if node == self.older_processor:
            env["GLIBC_TUNABLES"] = ":".join(filter(None, (env.get("GLIBC_TUNABLES"), OLDER_PROCESSOR)))
        return env

    def wait_until_serving(self, node: int, deadline: float) -> None:
        """Waits until the node logs that all its processes are ready."""

        def is_serving() -> bool:
            log = self.log_of(node)
            if re.search(r'process=supervisor msg=ready |"process": "supervisor", "msg": "ready"', log):
                return True
            self._raise_if_start_failed(node)
            return False

        def describe_failure() -> str:
            return f"node {node} does not serve; {self.log_file(node)} ends with:\n{self.log_of(node)[-LOG_SHOWN:]}"

        wait_for(is_serving, describe_failure, deadline)

    def signal(self, node: int, number: int) -> None:
        """Sends a signal to the supervisor, or SIGKILL to all the node's processes, and waits until they have
        exited."""
        pids = self.pids(node)
        if not pids:
            raise Failed(f"node {node} does not run")
        for pid in pids if number == signal.SIGKILL else pids[:1]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        gone = f"node {node} does not end; see {self.log_file(node)}"
        wait_for(lambda: not any(alive(pid) for pid in pids), lambda: gone, time.monotonic() + STOP_S)

    def wipe(self, node: int) -> None:
        """Kills the node and deletes its logs and rows. It keeps its identity."""
        if self.pid(node):
            self.signal(node, signal.SIGKILL)
        for worker in self.data_dir(node).glob("layout-*/worker-*"):
            for part in worker.iterdir():
                shutil.rmtree(part) if part.is_dir() else part.unlink()


def wait_for(condition: Callable[[], bool], what: Callable[[], str], deadline: float, pause_s: float = 0) -> None:
    """Polls `condition`, and raises Failed with the text of `what` at the deadline. `pause_s` fixes the pause between
    checks, for callers that measure the wait."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() > deadline:
            raise Failed(what())
        time.sleep(pause_s or poll_interval(time.monotonic() - began))


def run_verb(*words: str, checkout: str = str(ROOT)) -> str:
    """Runs a `nodedb-node` subcommand and returns its output. Raises Failed if it exits with an error."""
    argv, env = [sys.executable, *PROGRAM, *words], os.environ | {"PYTHONPATH": checkout}
    return output_of(subprocess.run(argv, env=env, capture_output=True, text=True))


# ---- the subcommands of tools/cluster ----


def last_started_cluster() -> LocalCluster:
    """The cluster that was started last."""
    try:
        return LocalCluster(**json.loads((Path(LAST.read_text().strip()) / "cluster").read_text()))
    except FileNotFoundError as error:
        raise Failed("there is no cluster: tools/cluster up --nodes 3 --workers 2") from error


def parse_worker_counts(text: str) -> list[int]:
    """Parses the comma-separated numbers of --workers."""
    return [int(word) for word in text.split(",")]


def up(
    directory: str, nodes: int, workers: int | Sequence[int], base_port: int, peers: str, zones: Sequence[str] = ()
) -> LocalCluster:
    """Starts the cluster in `directory`, creating it if necessary, and returns when it serves."""
    settings = {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
    sizes = [workers] if isinstance(workers, int) else list(workers)
    wanted = LocalCluster(os.path.abspath(directory), nodes, sizes[0], base_port, peers, settings, zones=list(zones))
    wanted.sizes = sizes if len(set(sizes)) > 1 else []
    if len(sizes) not in (1, nodes):
        raise Failed(f"--workers takes one number, or one for each of the {nodes} nodes, such as 2,1,4")
    if zones and len(zones) != nodes:
        raise Failed(f"--zones takes one name for each of the {nodes} nodes, such as a,b,c")
    fits = all(1 <= size <= WORKERS_MAX for size in sizes)
    if not (fits and nodes >= 1 and base_port > 0 and wanted.port(nodes, 100) <= PORT_END):
        raise Failed(f"takes 1 to {WORKERS_MAX} workers, and ports base + 100 x node below {PORT_END}")
    Path(wanted.directory).mkdir(parents=True, exist_ok=True)
    file = Path(wanted.directory) / "cluster"
    if file.exists():
        there = LocalCluster(**json.loads(file.read_text()))
        if (there.nodes, there.workers, there.sizes, there.base_port) != (nodes, sizes[0], wanted.sizes, base_port):
            shape = f"{there.nodes} nodes of {there.sizes or there.workers} workers at base port {there.base_port}"
            raise Failed(f"{directory} holds another cluster ({shape}): name another --dir, or remove that one")
        if any(there.pid(node) for node in there.numbers):
            raise Failed(f"the cluster in {directory} runs already: tools/cluster down ends it")
        wanted.zones = wanted.zones or there.zones
    file.write_text(json.dumps(asdict(wanted)))
    LAST.parent.mkdir(exist_ok=True)
    LAST.write_text(f"{wanted.directory}\n")
    wanted.up()
    # At first one node leads every group, and tools such as redis-benchmark would find too few masters.
    with contextlib.suppress(Failed):
        wait_for(wanted.leaders_are_balanced, str, time.monotonic() + SPREAD_S + JOIN_S * nodes)
    return wanted


def down(cluster: LocalCluster) -> None:
    """Stops all running nodes at once, and waits until they have exited. Fails if replicas were found to differ."""
    running = [node for node in cluster.numbers if cluster.pid(node)]
    for node in running:
        os.kill(cluster.pid(node), signal.SIGTERM)
    still = "nodes do not end; see their logs"
    wait_for(lambda: not any(map(cluster.pid, running)), lambda: still, time.monotonic() + STOP_S)
    logs = *Path(cluster.directory).glob(f"{EARLIER}*"), *map(cluster.log_file, cluster.numbers)
    if found := "".join(map(reported_differences, logs)):
        raise Failed(found)


def status_lines(cluster: LocalCluster) -> Iterator[str]:
    """Yields each node's address, process id and readiness as a line of text."""
    for node in cluster.numbers:
        pid = cluster.pid(node)
        state = (cluster.readiness_problem(node) or "ready") if pid else "does not run"
        yield f"node {node}  {HOST}:{cluster.port(node)}  http {cluster.port(node, 1)}  process {pid or '-'}  {state}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/cluster", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")
    new = verbs.add_parser("up", help="start a cluster; returns when it serves")
    new.add_argument("--nodes", type=int, default=3)
    new.add_argument(
        "--workers", type=parse_worker_counts, default=[1], help="of all nodes, or of each one, such as 2,1,4"
    )
    new.add_argument("--zones", type=lambda text: text.split(","), default=[], help="of each node, such as a,b,c")
    new.add_argument("--dir", default=str(ROOT / "build" / "cluster"))
    new.add_argument("--base-port", type=int, default=21_000)
    new.add_argument("--peers", choices=("mtls", "insecure"), default="mtls")
    for name in ("kill", "stop", "start", "wipe"):
        verbs.add_parser(name).add_argument("node", type=int)
    for name in ("status", "down"):
        verbs.add_parser(name)
    options = parser.parse_args()
    try:
        run_subcommand(options)
    except (Failed, StartError) as error:
        print(f"tools/cluster: {error}", file=sys.stderr)
        return 1
    return 0


def run_subcommand(options: argparse.Namespace) -> None:
    if options.verb == "up":
        cluster = up(options.dir, options.nodes, options.workers, options.base_port, options.peers, options.zones)
        print(json.dumps({"clients": cluster.clients}))
        return
    cluster = last_started_cluster()
    if options.verb == "status":
        print("\n".join(status_lines(cluster)))
        return
    if options.verb == "down":
        down(cluster)
        return
    node = options.node
    if node not in cluster.numbers:
        raise Failed(f"there is no node {node}: they count from 1 to {cluster.nodes}")
    if options.verb == "start":
        cluster.spawn(node)
        cluster.wait_until_serving(node, time.monotonic() + READY_S)
    elif options.verb == "wipe":
        cluster.wipe(node)
    else:
        cluster.signal(node, signal.SIGKILL if options.verb == "kill" else signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())
