"""The node or cluster under test: its processes, the disruptions between phases, and its logs and metrics."""

import contextlib
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc.orders import MoveVShard, SplitGroup, SplitStarted, SuccessReply, TransferLeadership
from tools.support.cluster import (
    HOST,
    ROOT,
    SQL_PORT_OFFSET,
    SQL_PORTS,
    Failed,
    LocalCluster,
    alive,
    run_verb,
    wait_for,
)
from tools.support.mirrors import LocalMirror
from tools.support.ports import free_ports
from tools.support.routine import renew_certificates, scrub_all
from tools.support.tiny import tiny_limits
from tools.torturing.events import Finding

REPLY_S = 100.0  # three times deadline_ms
START_S = 180.0
FAILING_S = 1.0
SPLITS, GROUPS_MAX = 4, 64
# On a busy machine nothing may time out that would have succeeded.
PATIENT = {
    "NODEDB_CLIENTS_DEADLINE_MS": "30000",
    "NODEDB_CLIENTS_SCRIPT_MS_MAX": "800",
    "NODEDB_SUPERVISE_STALL_MS": "90000",
    "NODEDB_SUPERVISE_DRAIN_MS": "60000",
    "NODEDB_PEERS_MULTICAST": "",
}
COUNTED = {"checkpoints": "store_checkpoints", "cold reads": "store_cold_reads", "evictions": "store_evictions"}
COUNTED |= {"offloaded VSIMs": "vector_set_queries", "parked commands": "commands_parked"}
_ALARM = re.compile(r'^.*(level=fatal|Traceback|group halted|child killed|cannot start|msg="child died").*$', re.M)
_KILLED = re.compile(r'msg="child died".* code=-9 ')


def slow_disk_settings(rng: random.Random) -> dict[str, str]:
    """Settings that make rows from disk come late and out of order. Without a delay, most are not fetched at all."""
    delay_us, threads = rng.choice((0, 200, 500, 2000)), rng.choice((4, 32))
    return {"NODEDB_STORE_FETCH_DELAY_US": str(delay_us), "NODEDB_STORE_FETCH_THREADS": str(threads)}


def start_all(cluster: LocalCluster) -> None:
    """Start the nodes that do not run, and wait until all serve. New nodes join the first one."""
    deadline = time.monotonic() + START_S
    for node in cluster.numbers:
        if not cluster.pid(node):
            joins = node > 1 and not (cluster.data_dir(node) / "node.json").exists()
            if joins:
                cluster.wait_until_serving(1, deadline)
            token = run_verb("token", "create", "--data-dir", str(cluster.data_dir(1))) if joins else ""
            cluster.spawn(node, *token.split()[2:])
    for node in cluster.numbers:
        cluster.wait_until_serving(node, deadline)
    wait_for_all_replicas(cluster)


def wait_for_all_replicas(cluster: LocalCluster) -> None:
    """Wait until every replica serves, so that any node may be the next to fail."""

    def readiness_problems() -> list[str]:
        try:
            found = cluster.missing()
            for node in () if found else cluster.numbers:
                found += [f"node {node}: {row.reason}" for row in cluster.document(node).replicas if row.reason]
        except StartError as error:
            return [str(error)]
        return found

    wait_for(lambda: not readiness_problems(), lambda: "; ".join(readiness_problems()), time.monotonic() + START_S)


def stop_nodes(cluster: LocalCluster, number: int, *nodes: int) -> None:
    """Send SIGTERM to the nodes' supervisors, or SIGKILL to all their processes, and wait until they are gone."""
    pids = [pid for node in nodes for pid in cluster.pids(node)]
    for pid in pids if number == signal.SIGKILL else filter(None, map(cluster.pid, nodes)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)

    def have_exited() -> bool:
        return not any(map(alive, pids)) and not any(map(cluster.pid, nodes))

    wait_for(have_exited, lambda: "a node does not end", time.monotonic() + START_S)


def kill_all_nodes(cluster: LocalCluster) -> None:
    stop_nodes(cluster, signal.SIGKILL, *cluster.numbers)


class ClusterUnderTest:
    """One node, three or four, with tiny limits that change at each start."""

    def __init__(self, directory: Path, nodes: int, workers: int, checkout: Path = ROOT) -> None:
        self.cluster = LocalCluster(
            str(directory), nodes, workers, free_ports(100 * nodes) - 100, "mtls", {}, str(checkout), older_processor=1
        )
        self.counts: Counter[str] = Counter()  # of COUNTED, over all starts
        self.delays: dict[str, str] = {}  # settings that slow its syncs
        self.mirror: LocalMirror | None = None
        self._workers = workers
        self._just_before: Callable[[], None] = lambda: None
        self._seen: dict[tuple[int, str], int] = {}  # the last value of each metric of each running node

    def end(self) -> None:
        kill_all_nodes(self.cluster)
        self._kill_mirror()

    def _kill_mirror(self) -> None:
        if self.mirror:
            kill_all_nodes(self.mirror.node)

    def create(self, rng: random.Random) -> None:
        """Start with empty directories."""
        self.end()
        shutil.rmtree(self.cluster.directory, ignore_errors=True)
        Path(self.cluster.directory).mkdir()
        self.cluster.workers = self._workers
        self._seen.clear()
        self._start(rng)

    def disrupt(self, name: str, rng: random.Random, just_before: Callable[[], None]) -> None:
        """Returns when all nodes serve again. `just_before` is called before a signal ends all processes."""
        self._just_before = just_before if name in TOTAL[self.cluster.nodes] else lambda: None
        try:
            DISRUPTIONS[self.cluster.nodes][name](self, rng)
            self._start(rng)
        except (Failed, StartError) as error:
            raise Finding(f"no recovery from {name}", str(error)) from error

    def sql_port(self, node: int) -> int:
        """0 for a single node, whose many starts would each wait for the SQL process."""
        return self.cluster.port(node, SQL_PORT_OFFSET) if self.cluster.nodes > 1 else 0

    def _start(self, rng: random.Random) -> None:
        self.cluster.settings = (
            PATIENT | tiny_limits(rng) | slow_disk_settings(rng) | (SQL_PORTS if self.sql_port(1) else {})
        )
        self.cluster.settings |= self.delays
        start_all(self.cluster)
        if self.mirror and not self.mirror.node.pid(1):
            self.mirror.start()

    def _stop_nodes(self, number: int, *nodes: int) -> None:
        self.count()
        self._just_before()
        stop_nodes(self.cluster, number, *nodes)
        self.check_logs_for_crashes()  # the next start replaces the log
        self._seen = {key: value for key, value in self._seen.items() if key[0] not in nodes}

    def kill(self, rng: random.Random) -> None:
        self._stop_nodes(signal.SIGKILL, rng.choice(self.cluster.numbers))

    def kill_all(self, rng: random.Random) -> None:
        self._stop_nodes(signal.SIGKILL, *self.cluster.numbers)

    def stop(self, rng: random.Random) -> None:
        self._stop_nodes(signal.SIGTERM, rng.choice(self.cluster.numbers))

    def kill_worker(self, rng: random.Random) -> None:
        node, name = rng.choice(self.cluster.numbers), f"worker-{rng.randrange(self.cluster.workers)}"

        def pid() -> int:
            rows = self.cluster.document(node).processes
            return next((row.pid for row in rows if row.name == name and row.state == "ready"), 0)

        wait_for(lambda: pid() != 0, lambda: f"{name} is not ready", time.monotonic() + START_S)
        self.count()
        os.kill(killed := pid(), signal.SIGKILL)
        wait_for(lambda: pid() not in (0, killed), lambda: f"{name} does not come back", time.monotonic() + START_S)

    def resize(self, rng: random.Random) -> None:
        """Change to another number of workers, or back to the one that was asked for."""
        self._stop_nodes(rng.choice((signal.SIGKILL, signal.SIGTERM)), 1)
        others = [count for count in (1, 2, 3) if count != self._workers]
        self.cluster.workers = rng.choice(others) if self.cluster.workers == self._workers else self._workers

    def restore(self, rng: random.Random) -> None:
        """Replace the node by a backup that was taken while it ran."""
        backup, data = str(Path(self.cluster.directory) / "backup"), str(self.cluster.data_dir(1))
        run_verb("backup", backup, "--data-dir", data, "--rate", "0")
        self._stop_nodes(signal.SIGKILL, 1)
        self._kill_mirror()  # a restored source needs a new one
        shutil.rmtree(data)
        run_verb("restore", backup, "--data-dir", data)
        shutil.rmtree(backup)
        self.cluster.workers = self._workers

    def wipe(self, rng: random.Random) -> None:
        node = rng.choice(self.cluster.numbers)
        self._stop_nodes(signal.SIGKILL, node)
        self.cluster.wipe(node)

    def transfer(self, rng: random.Random) -> None:
        """Give each group a random leader, so that the rows of former followers are compared too."""
        document, asked = self.cluster.document(1), AdminClient(data_dir=str(self.cluster.data_dir(1)))
        for group in range(document.groups):
            asked.send_request(TransferLeadership(group, rng.choice(document.nodes).number), SuccessReply)

    def routine(self, rng: random.Random) -> None:
        """Renew the certificates, and begin scrubs, which go on during the next commands."""
        renew_certificates(self.cluster)
        scrub_all(self.cluster, "--no-wait")

    def split(self, rng: random.Random) -> None:
        """Split some groups. A cluster does that during the next commands. A node alone has done it when the order
        returns, so it splits under the steps in flight, and is killed before a checkpoint has all the splits."""
        self._just_before()
        self._just_before = lambda: None
        asked = AdminClient(data_dir=str(self.cluster.data_dir(1)))
        groups = [row for row in self.cluster.overview(1).groups if row.vshards[0] < row.vshards[1]]
        for row in rng.sample(groups, SPLITS) if len(groups) < GROUPS_MAX else ():
            self._request_split_unless_moving(
                asked, SplitGroup(row.group, rng.randint(row.vshards[0] + 1, row.vshards[1]))
            )
        if self.cluster.nodes == 1:
            self._stop_nodes(signal.SIGKILL, 1)

    def move(self, rng: random.Random) -> None:
        """Give some vShards to other nodes; they split off and move during the next commands."""
        document, asked = self.cluster.document(1), AdminClient(data_dir=str(self.cluster.data_dir(1)))
        for vshard in rng.sample(range(VSHARDS), SPLITS) if document.groups < GROUPS_MAX else ():
            self._request_split_unless_moving(asked, MoveVShard(vshard, rng.choice(document.nodes).number))

    def _request_split_unless_moving(self, asked: AdminClient, order: SplitGroup | MoveVShard) -> None:
        try:
            asked.send_request(order, SplitStarted)
        except StartError as error:
            if "is moving" not in str(error):
                raise

    def count(self) -> None:
        """Add what the nodes have counted since the last call."""
        for node in self.cluster.numbers:
            address = f"http://{HOST}:{self.cluster.port(node, 1)}/metrics"
            with contextlib.suppress(OSError), urllib.request.urlopen(address, timeout=REPLY_S) as response:
                page = response.read().decode()
                for name, metric in COUNTED.items():
                    now = int(sum(map(float, re.findall(rf"^nodedb_{metric}_total\S* (\S+)$", page, re.M))))
                    self.counts[name] += max(0, now - self._seen.get((node, name), 0))
                    self._seen[node, name] = now

    def crash_log_lines(self) -> list[str]:
        """Lines of the logs that tell of a crash or a halted group."""
        lines = [found[0] for node in self.cluster.numbers for found in _ALARM.finditer(self.cluster.log_of(node))]
        return [line for line in lines if not _KILLED.search(line)]

    def check_logs_for_crashes(self) -> None:
        if lines := self.crash_log_lines():
            raise Finding("a process failed", "\n  ".join(lines[:5]))

    def settle(self) -> None:
        """Wait until a process that was about to fail has done so, and raise a Finding if one has."""
        time.sleep(FAILING_S)
        with contextlib.suppress(Failed):
            wait_for(
                lambda: bool(self.crash_log_lines()) or not self.cluster.missing(), str, time.monotonic() + START_S
            )
        self.check_logs_for_crashes()

    def inspect(self) -> None:
        """The node's own checks."""
        self.check_logs_for_crashes()
        for node in self.cluster.numbers:
            self._expect_success("nodedb-node check fails", node, "check")
        if self.cluster.nodes > 1:
            self._expect_success("replicas differ", 1, "hash", "compare")
        if self.mirror:
            try:
                self.mirror.verify()
            except Failed as error:
                raise Finding("the mirror differs", str(error)) from error
            self.counts["mirror comparisons"] += 1

    def _expect_success(self, kind: str, node: int, *verb: str) -> None:
        """Run a verb of nodedb-node, again while it cannot reach all that it needs."""
        argv = [sys.executable, "-P", "-m", "nodedb_node", *verb, "--data-dir", str(self.cluster.data_dir(node))]
        deadline = time.monotonic() + START_S
        while (done := subprocess.run(argv, capture_output=True, text=True, check=False)).returncode:
            if done.returncode != ExitCode.UNAVAILABLE.value or time.monotonic() > deadline:
                raise Finding(kind, done.stdout + done.stderr)


DISRUPTIONS: dict[int, dict[str, Callable[[ClusterUnderTest, random.Random], None]]] = {
    1: {
        "kill": ClusterUnderTest.kill,
        "resize": ClusterUnderTest.resize,
        "restore": ClusterUnderTest.restore,
        "stop": ClusterUnderTest.stop,
        "kill-worker": ClusterUnderTest.kill_worker,
        "split": ClusterUnderTest.split,
        "routine": ClusterUnderTest.routine,
    },
    3: {
        "wipe": ClusterUnderTest.wipe,
        "kill": ClusterUnderTest.kill,
        "transfer": ClusterUnderTest.transfer,
        "kill-worker": ClusterUnderTest.kill_worker,
        "stop": ClusterUnderTest.stop,
        "kill-all": ClusterUnderTest.kill_all,
        "split": ClusterUnderTest.split,
        "move": ClusterUnderTest.move,
        "routine": ClusterUnderTest.routine,
    },
}
DISRUPTIONS[4] = DISRUPTIONS[3]  # only among four nodes does a move copy rows
# After these no process is left that could still run a step that was in flight.
TOTAL = {1: ("kill", "resize", "stop", "split"), 3: ("kill-all",), 4: ("kill-all",)}
