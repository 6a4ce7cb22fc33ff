"""Injects faults into a cluster of real nodes while clients use it, and checks its guarantees.

    tools/drill kill-leader --times 20      SIGKILL to the node that leads most groups
    tools/drill pause-leader                SIGSTOP to all its processes for 1 to 10 s
    tools/drill kill-process                SIGKILL to one process of any node: control or a worker
    tools/drill kill-worker                 the same to a worker of the node that leads most groups, while clients
                                            write and read at the others
    tools/drill transfer                    groups are led by one node after the other, as operators wish it
    tools/drill move --nodes 4              groups move to other nodes; some moves are cancelled, and in some the source
                                            or the target is killed
    tools/drill split                       groups split and vShards move while a process or a node is killed
    tools/drill wipe                        a node is killed and loses its log and rows
    tools/drill flip-bits, zero-page        the store of one node is damaged, and must heal
    tools/drill truncate                    a node's log, store or catalog is cut short, twice in a row
    tools/drill slow-disk                   each sync of one node takes 0.8 s, until the others lead its groups
    tools/drill stall-disk                  a node restarts with a cold store, and its syncs then stall for 2 s
    tools/drill partition                   packets between some nodes are dropped for 1 to 10 s; as root
    tools/drill cut-udp                     all UDP is dropped, until the cluster serves over TCP; as root
    tools/drill restart                     a node is stopped in order and started again, as for an upgrade
    tools/drill routine --minutes 6         certificates are renewed and stores scrubbed, without an error or election
    tools/drill restart-all                 SIGKILL to every node at once
    tools/drill replace                     a node leaves for good, a new one joins: of four nodes it is drained, of
                                            three it is killed and removed
    tools/drill resize                      a node gets another number of workers, and may be killed meanwhile; in
                                            `mixed` only with unequal --workers, such as 2,1,3
    tools/drill operator                    nodes are killed, and an operator types random commands, dangerous ones too
    tools/drill cut-link --nodes 5          a group moves while its leader is cut from the planner's node; as root
    tools/drill mixed --minutes 10          all of these, in random order; half of them right after a split. The last
                                            two need five nodes
    tools/drill mixed --older CHECKOUT      node 1 runs that built checkout of the last release for the first third of
                                            the drill, and is then upgraded
    tools/drill damage-all                  all nodes set their stores aside at once, twice, and get them put back
    tools/drill grow --times 10             the cluster grows to six nodes and shrinks again
    tools/drill fill-disk                   groups move onto a disk that fills up; as root
    tools/drill mirror --times 100          a second cluster mirrors the first; both are broken, and they swap roles
                                            after every five faults (tools/drilling/mirror.py)
    tools/drill queues --megabytes 200      RQ, Celery, Dramatiq, BullMQ and Docket each drain so much, on four
                                            workers and on three nodes, while their group splits and its leader is
                                            killed (tools/drilling/queues.py)
    tools/drill queues --full               RQ, Dramatiq and BullMQ, while memory and the disk fill up; needs root
    tools/drill queues --kills 10           RQ, Celery and BullMQ at a healthy node, while their leader is killed so
                                            often; no process may exit, and each job must run exactly once
    tools/drill rolling                     planned restarts behind HAProxy; see `tools/drill rolling --help`
    tools/drill tpcc                        TPC-C while nodes are killed; see `tools/drill tpcc --help`
    tools/drill overload                    no fault, but ten times too much work; see `tools/drill overload --help`
    tools/drill kill-worker --queries 10000 any of them, until so many random SQL statements are answered

Clients set and read registers, count, append to lists, move money between accounts of several groups, run other
transactions and scripts on keys of all groups, and find what they wrote by search and SQL. Others block on lists and
streams, scan, and read from followers (tools/drilling/readers.py). The drill checks that every key's history is
linearizable, transactions are strictly serializable, the accounts always have the same sum, searches are complete, SQL
results equal DuckDB's, every key can be read at the end, and all replicas hold the same rows.
Clients that repeat nothing must get no error from a fault of one other node (tools/drilling/bystanders.py).
The clients of `nodedb-bench check` find no lost, doubled or reordered command.
Pipelined transactions keep their order, and keys that one transaction gives the same lifetime expire together.
In `mixed`, clients also write rows of one array, which must lose no cells and never show half an assignment.
Another client changes ACL users, and no node may go back to earlier ones.
Others cache keys with CLIENT TRACKING (tools/drilling/trackers.py), move sums between the nodes of a graph
(tools/drilling/graphs.py), and write by SQL on both ports (tools/drilling/sql_writers.py).
Except in `queues`, the nodes have tiny limits, and key families for some keys (tools/support/tiny.py). Settings in the
environment (NODEDB_...) override them.
The drill prints the longest time for which a client got only errors or no reply. After a violation, it prints the
shortest history that shows it, keeps the nodes' directory and exits with 1.
As root, it runs in its own network namespace, so only its own packets are dropped.
"""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import itertools
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from nodedb_node.admin.status import NodeStatus
from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import StartError
from nodedb_node.membership.cluster import LARGE, REPLICAS
from nodedb_node.placement.overview import GroupRow, Overview
from nodedb_node.rpc.orders import (
    CancelMove,
    MoveGroup,
    MoveStarted,
    MoveVShard,
    PauseBalancing,
    SetWorkers,
    SplitGroup,
    SplitStarted,
    SuccessReply,
    TransferLeadership,
    UnpinGroup,
)
from tools.drilling import disks
from tools.drilling import mirror as mirror_drill
from tools.drilling import operators as operator_drill
from tools.drilling import queues as queue_drill
from tools.drilling.array_writers import ArrayWriters
from tools.drilling.bench_check import BenchCheck
from tools.drilling.bystanders import Bystanders, Fault
from tools.drilling.exact_clients import GRAPH_WRITE, SQL_WRITE, hash_tag_in
from tools.drilling.graphs import GraphClients
from tools.drilling.histories import HistoryClients, NonLinearizableHistory, check_linearizability, now_us
from tools.drilling.metrics import MetricClients
from tools.drilling.queries import QueryClients
from tools.drilling.readers import ReadCheckClients
from tools.drilling.recovery import Recovery
from tools.drilling.searches import SearchClients
from tools.drilling.sql_writers import SqlWriters
from tools.drilling.trackers import TrackingClients
from tools.drilling.transfers import Transfers
from tools.drilling.users import UserClients
from tools.support.cluster import (
    SQL_PORT_OFFSET,
    SQL_PORTS,
    Failed,
    LocalCluster,
    down,
    parse_worker_counts,
    run_verb,
    wait_for,
)
from tools.support.delays import InjectedDelays
from tools.support.mirrors import LocalMirror
from tools.support.ports import free_ports
from tools.support.routine import renew_certificates, scrub_all
from tools.support.tiny import tiny_limits

CALM_S_MAX = 1.0
PAUSE_S = (1.0, 10.0)
TRANSFERS, TRANSFER_S_MAX = 50, 0.2
MOVES = 6
SPLITS, GROUPS_MAX, SPLIT_S_MAX = 3, 64, 0.03
RESIZED_MAX, RESIZE_S = 3, 4.0
RECOVERY_S = 300.0  # five nodes that start at once on two busy cores need minutes
STATUS_AGE_S = 1.0  # the maximum age of the group states in a node's status
FINDINGS_SHOWN = 3
QUERIES_BETWEEN = 100
ARRAY_WRITERS = TRACKERS = 2
TRANSFERRING = SEARCHING = QUERYING = SQL_WRITERS = GRAPH_CLIENTS = 3  # the number of clients of each kind
OLDER_SHARE = 1 / 3  # of the faults or the minutes
CLONE_NEWNET = 0x40000000


class Drill:
    """Injects faults into one cluster."""

    def __init__(self, cluster: LocalCluster, seed: int) -> None:
        self.cluster, self.rng = cluster, random.Random(seed)
        self.unequal = len(set(cluster.sizes)) > 1
        self.next: list[str] = []  # the faults that `mixed` has yet to run in this cycle
        self.victims = set[int]()  # the nodes that the present fault hits

    # ---- faults: each restarts what it stopped, and returns a description ----

    def kill_leader(self) -> str:
        node, led = self.busiest_leader()
        self.victims.add(node)
        self.cluster.signal(node, signal.SIGKILL)
        self.wait_for_failover(node)
        self.cluster.spawn(node)
        return f"node {node} killed, which led {led} groups"

    def pause_leader(self) -> str:
        node, led = self.busiest_leader()
        self.victims.add(node)
        pids, seconds = self.cluster.pids(node), self.rng.uniform(*PAUSE_S)
        for number in (signal.SIGSTOP, signal.SIGCONT):
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
            if number == signal.SIGSTOP:
                time.sleep(seconds)
        return f"node {node} paused for {seconds:.1f} s, which led {led} groups"

    def kill_process(self) -> str:
        return self.kill(self.rng.choice(self.cluster.numbers), "")

    def kill_worker(self) -> str:
        return self.kill(self.busiest_leader()[0], "worker")

    def transfer_leaders(self) -> str:
        document, asked = self.cluster.document(1), AdminClient(data_dir=str(self.cluster.data_dir(1)))
        groups = self.wait_for_placement().groups
        for i in range(TRANSFERS):
            row = groups[i % len(groups)]
            asked.send_request(TransferLeadership(row.group, self.rng.choice(row.voters)), SuccessReply)
            time.sleep(self.rng.uniform(0, TRANSFER_S_MAX))
        for group in range(document.groups):
            asked.send_request(TransferLeadership(group, 0), SuccessReply)
        return f"groups given to other leaders {TRANSFERS} times"

    def move_groups(self) -> str:
        if self.cluster.nodes <= REPLICAS:
            raise Failed(f"groups move only among more than {REPLICAS} nodes: give --nodes")
        asked = AdminClient(data_dir=str(self.cluster.data_dir(1)))
        asked.send_request(PauseBalancing(True), SuccessReply)
        groups = self.wait_for_placement().groups
        nodes = self.cluster.places(self.cluster.document(1))
        rows = self.rng.sample([row for row in groups if len(row.voters) < len(nodes)], MOVES)  # group 0 may be on all
        for row in rows:
            ends = self.rng.choice(row.voters), self.rng.choice(sorted(nodes.keys() - set(row.voters)))
            asked.send_request(MoveGroup(row.group, *ends), MoveStarted)
            time.sleep(self.rng.uniform(0, TRANSFER_S_MAX))
            if row is not rows[-1] and self.rng.random() < 0.3:
                with contextlib.suppress(StartError):  # the move has already finished
                    asked.send_request(CancelMove(row.group), SuccessReply)
        node = nodes[self.rng.choice(ends)]
        self.victims.add(node)
        self.cluster.signal(node, signal.SIGKILL)
        self.cluster.spawn(node)
        self.wait_for_placement()
        for row in rows:
            asked.send_request(UnpinGroup(row.group), SuccessReply)
        asked.send_request(PauseBalancing(False), SuccessReply)  # the planner moves groups back during the next fault
        return f"{MOVES} groups moved, and node {node} killed meanwhile"

    def split_groups(self) -> str:
        """Starts splits, and kills a process or a node without waiting for them, so that any step can be hit."""
        nodes = self.cluster.places(self.cluster.document(1))
        rows = [row for _ in range(SPLITS) if (row := self.start_random_split())]
        node = nodes.get(self.rng.choice([rows[-1].leader, *rows[-1].voters]), 1) if rows else 1
        self.victims.add(node)
        if self.rng.random() < 0.5:
            killed = self.kill(node, "")
        else:
            self.cluster.signal(node, signal.SIGKILL)
            self.cluster.spawn(node)
            killed = f"node {node} killed"
        self.wait_for_placement()
        return f"{len(rows)} groups split, and {killed} meanwhile"

    def start_random_split(self) -> GroupRow | None:
        """Splits some group, or moves one of its vShards. Returns the group as it was; None if it is moving."""
        asked, groups = AdminClient(data_dir=str(self.cluster.data_dir(1))), self.cluster.overview(1).groups
        if len(groups) >= GROUPS_MAX:
            return None
        row = self.rng.choice([row for row in groups if row.vshards[0] < row.vshards[1]])
        at = self.rng.randint(row.vshards[0] + 1, row.vshards[1])
        try:
            if self.rng.random() < 0.8:
                asked.send_request(SplitGroup(row.group, at), SplitStarted)
            else:
                target = self.rng.choice(self.cluster.document(1).nodes).number
                group = asked.send_request(MoveVShard(at, target), SplitStarted).group
                asked.send_request(UnpinGroup(group), SuccessReply)
                asked.send_request(TransferLeadership(group, 0), SuccessReply)
        except StartError:
            return None
        time.sleep(self.rng.uniform(0, SPLIT_S_MAX))
        return row

    def kill(self, node: int, name: str) -> str:
        """Kills one of the node's processes whose name begins with `name`, and waits for its restart."""
        self.victims.add(node)
        rows = [row for row in self.cluster.document(node).processes if row.name != "supervisor"]
        process = self.rng.choice([row for row in rows if row.name.startswith(name)])
        os.kill(process.pid, signal.SIGKILL)

        def has_restarted() -> bool:
            with contextlib.suppress(StartError):  # control serves the status, and may be the killed process
                rows = [row for row in self.cluster.document(node).processes if row.name == process.name]
                return rows[0].pid != process.pid and rows[0].state == "ready"
            return False

        gone = f"{process.name} of node {node} does not come back"
        wait_for(has_restarted, lambda: gone, time.monotonic() + RECOVERY_S)
        return f"{process.name} of node {node} killed"

    def wipe(self) -> str:
        node = self.choose_victim()
        self.cluster.wipe(node)
        self.wait_for_failover(node)
        self.cluster.spawn(node)
        return f"node {node} wiped"

    def replace_node(self) -> str:
        cluster, node = self.cluster, self.choose_victim()
        asked = ["--data-dir", str(cluster.data_dir(node % cluster.nodes + 1))]
        places = cluster.places(cluster.document(node))
        number = next(str(number) for number, place in places.items() if place == node)
        drains = cluster.nodes > REPLICAS
        if drains:
            run_verb("node", "drain", number, *asked)
        else:
            cluster.signal(node, signal.SIGKILL)
        wait_for(lambda: not cluster.pid(node), lambda: f"node {node} does not end", time.monotonic() + RECOVERY_S)
        if not drains:
            self.wait_for_failover(node)  # by then the others know that the node is down
            run_verb("node", "remove", number, *asked)
        shutil.rmtree(cluster.data_dir(node))
        if node == 1:  # without it, the cluster may have risen to a level that the older release lacks
            cluster.older_checkout = ""
        cluster.spawn(node, *run_verb("token", "create", *asked).split()[2:])
        return f"node {node} {'drained' if drains else 'lost'} and replaced"

    def change_worker_count(self) -> str:
        """Changes a random node's number of workers, and sometimes kills the node meanwhile."""
        cluster, node = self.cluster, self.choose_victim()
        number = next(number for number, place in cluster.places(cluster.document(node)).items() if place == node)
        count = self.rng.choice([count for count in range(1, RESIZED_MAX + 1) if count != cluster.workers_of(node)])
        self.wait_for_placement()
        AdminClient(data_dir=str(cluster.data_dir(1))).send_request(SetWorkers(number, count), SuccessReply)
        cluster.sizes[node - 1] = count

        def node_status() -> NodeStatus | None:
            with contextlib.suppress(StartError):
                return next(one for one in cluster.document(node).nodes if one.number == number)
            return None

        if kills := self.rng.random() < 0.5:
            wait_for(
                lambda: not (seen := node_status()) or seen.wanted_workers == count, str, time.monotonic() + RECOVERY_S
            )
            time.sleep(self.rng.uniform(0, RESIZE_S))
            cluster.signal(node, signal.SIGKILL)
            cluster.spawn(node)
        stays = f"node {node} does not change to {count} workers"
        wait_for(
            lambda: bool(seen := node_status()) and seen.workers == count, lambda: stays, time.monotonic() + RECOVERY_S
        )
        return f"node {node} given {count} workers" + (", and killed meanwhile" if kills else "")

    def restart(self) -> str:
        return self.restart_node(self.choose_victim())

    def upgrade(self) -> str:
        self.cluster.older_checkout = ""
        self.victims.add(1)
        return self.restart_node(1) + ", with this checkout's code"

    def restart_node(self, node: int) -> str:
        self.cluster.signal(node, signal.SIGTERM)
        wait_for(lambda: not self.cluster.pid(node), lambda: f"node {node} does not end", time.monotonic() + RECOVERY_S)
        self.cluster.spawn(node)
        return f"node {node} stopped and started"

    def restart_all(self) -> str:
        for node in self.cluster.numbers:
            self.cluster.signal(node, signal.SIGKILL)
        for node in self.cluster.numbers:
            self.cluster.spawn(node)
        return "all nodes killed"

    def partition(self) -> str:
        """Drops the packets of some links for a while, in one or both directions. A majority stays connected."""
        nodes = self.cluster.numbers
        lone, other = self.rng.sample(nodes, 2)
        away = [(lone, node) for node in nodes if node != lone]
        cuts, what = self.rng.choice(
            [
                ([*away, *((b, a) for a, b in away)], f"node {lone} cut off"),
                (away, f"node {lone} heard by nobody"),
                ([(b, a) for a, b in away], f"node {lone} hears nobody"),
                ([(lone, other), (other, lone)], f"nodes {lone} and {other} cut from each other"),
            ]
        )
        seconds = self.rng.uniform(*PAUSE_S)
        if cuts != [(lone, other), (other, lone)]:  # both ends of one link still reach a majority
            self.victims.add(lone)
        with self.cut_links(cuts):
            time.sleep(seconds)
        return f"{what} for {seconds:.1f} s"

    def cut_udp(self) -> str:
        cluster = self.cluster

        def uses_tcp(node: int) -> bool:
            return any("UDP is blocked" in line for line in cluster.document(node).warnings)

        node = self.rng.choice(cluster.numbers)
        with self.cut_links(itertools.permutations(cluster.numbers, 2), ["udp"]):
            wait_for(lambda: uses_tcp(node), lambda: f"node {node} uses no TCP", time.monotonic() + RECOVERY_S, 0.5)
            self.wait_until_healthy()
        wait_for(lambda: not uses_tcp(node), lambda: f"node {node} stays on TCP", time.monotonic() + RECOVERY_S, 0.5)
        return "UDP dropped until the cluster served over TCP"

    def run_routine_events(self) -> str:
        """No node is a victim, so no client may get an error."""
        has_renewed = not self.cluster.older_checkout and renew_certificates(self.cluster)  # 0.9.0 closes its lanes
        scrub_all(self.cluster, "--fast")
        return "certificates renewed, and stores scrubbed" if has_renewed else "stores scrubbed"

    def next_mixed_fault(self) -> str:
        if not self.next:
            unfit = {"mixed", "damage-all", "grow", "fill-disk", *(NEED_ROOT if os.geteuid() else ())}
            unfit |= {"operator", "cut-link"} if self.cluster.nodes < LARGE else set()
            self.next = [name for name in FAULTS if name not in unfit]
            if self.cluster.nodes <= REPLICAS:
                self.next.remove("move")
            if not self.unequal:
                self.next.remove("resize")
            self.rng.shuffle(self.next)
        row = self.start_random_split() if self.rng.random() < 0.5 else None
        return (f"group {row.group} split, then " if row else "") + FAULTS[self.next.pop()](self)

    # ---- helpers of the faults ----

    def choose_victim(self) -> int:
        self.victims.add(node := self.rng.choice(self.cluster.numbers))
        return node

    @contextlib.contextmanager
    def cut_links(self, links: Iterable[tuple[int, int]], protocols: Iterable[str] = ("udp", "tcp")) -> Iterator[None]:
        """Drops all packets from the first node of each pair to the second, until the block ends."""
        for link, kind in itertools.product(links, protocols):
            ports = [f"{self.cluster.port(node)}:{self.cluster.port(node, 99)}" for node in link]
            run_command("iptables", "-A", "INPUT", "-p", kind, "--sport", ports[0], "--dport", ports[1], "-j", "DROP")
        try:
            yield
        finally:
            run_command("iptables", "-F", "INPUT")

    def busiest_leader(self) -> tuple[int, int]:
        """The node that leads most groups, and how many."""
        return self.cluster.count_led_groups().most_common(1)[0]

    def wait_for_failover(self, node: int) -> None:
        def has_failed_over() -> bool:
            found = self.cluster.count_led_groups(node)
            return bool(found) and not {0, node} & found.keys()

        wait_for(has_failed_over, lambda: f"groups of node {node} have no new leader", time.monotonic() + RECOVERY_S)

    def wait_for_placement(self, within_s: float = RECOVERY_S) -> Overview:
        """Waits until no group moves any more."""
        seen: list[Overview] = []

        def has_settled() -> bool:
            time.sleep(TRANSFER_S_MAX)
            with contextlib.suppress(StartError):
                seen[:] = [self.cluster.overview(1)]
            return bool(seen) and seen[0].status.settled

        def describe_failure() -> str:
            return f"placement does not settle: {[(one.status, one.waiting) for one in seen]}"

        wait_for(has_settled, describe_failure, time.monotonic() + within_s)
        return seen[0]

    def wait_until_healthy(self) -> None:
        """Waits until every replica serves, so that the next fault may hit any node."""
        recovery = Recovery()

        def health_problems() -> list[str]:
            try:
                found = self.cluster.missing()
                for node in () if found else self.cluster.numbers:
                    found += recovery.problems(node, self.cluster.document(node).replicas)
            except StartError as error:  # on a busy machine, control may answer late
                return [str(error)]
            return found

        time.sleep(STATUS_AGE_S)
        wait_for(
            lambda: not health_problems(),
            lambda: "not whole again: " + "; ".join(health_problems()),
            time.monotonic() + RECOVERY_S,
        )

    def run(
        self,
        fault: Callable[[Drill], str],
        clients: HistoryClients,
        bystanders: Bystanders,
        times: int,
        over: Callable[[], bool],
    ) -> list[float]:
        """Repeats a fault `times` times or until `over`, but at least once. Returns each fault's longest wait."""
        waits: list[float] = []
        while len(waits) < times and not (waits and over()):
            time.sleep(self.rng.uniform(0, CALM_S_MAX))
            begun, self.victims = now_us(), set()
            done = fault(self)
            self.wait_until_healthy()
            bystanders.judge(Fault(frozenset(self.victims), begun / 1e6, time.monotonic()), done)
            waits.append(clients.longest_wait_s(begun))
            print(f"{len(waits):4}  {done}; the longest wait was {waits[-1]:.2f} s", flush=True)
        return waits


def of_several_nodes(fault: Callable[[Drill], str]) -> Callable[[Drill], str]:
    """Marks a fault under which the clients of any node may get errors."""

    def run(drill: Drill) -> str:
        drill.victims.update(drill.cluster.numbers)
        return fault(drill)

    return run


FAULTS: dict[str, Callable[[Drill], str]] = {
    "kill-leader": Drill.kill_leader,
    "pause-leader": Drill.pause_leader,
    "kill-process": Drill.kill_process,
    "kill-worker": Drill.kill_worker,
    "transfer": Drill.transfer_leaders,
    "move": Drill.move_groups,
    "split": Drill.split_groups,
    "wipe": Drill.wipe,
    "flip-bits": disks.flip_bits,
    "zero-page": disks.zero_page,
    "truncate": disks.truncate_files,
    "damage-all": of_several_nodes(lambda drill: disks.damage_all(drill.cluster)),
    "slow-disk": disks.slow_disk,
    "stall-disk": disks.stall_cold_follower,
    "partition": Drill.partition,
    "cut-udp": of_several_nodes(Drill.cut_udp),
    "restart": Drill.restart,
    "routine": Drill.run_routine_events,
    "restart-all": of_several_nodes(Drill.restart_all),
    "replace": Drill.replace_node,
    "resize": Drill.change_worker_count,
    "operator": of_several_nodes(operator_drill.run_random_operator),
    "cut-link": of_several_nodes(operator_drill.cut_link),
    "mixed": Drill.next_mixed_fault,
    "grow": of_several_nodes(operator_drill.grow_and_shrink),
    "fill-disk": of_several_nodes(operator_drill.fill_disk),
}
NEED_ROOT = ("partition", "cut-udp", "cut-link", "fill-disk")


def run_command(*words: str) -> None:
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"{' '.join(words)}: {done.stderr.strip()}")


def isolate_network() -> None:
    """Moves this process and its future children into a new network namespace that has only loopback."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise Failed(f"no network of its own: {os.strerror(ctypes.get_errno())}")
    run_command("ip", "link", "set", "lo", "up")


def format_history(finding: NonLinearizableHistory) -> str:
    """Formats a history that is not linearizable, with times in ms since its first operation."""
    kind, name = finding.key
    begun = min(op.call_us for op in finding.shortest)
    lines = [f"{name}: no order explains what clients saw of this {kind}"]
    for op in sorted(finding.shortest, key=lambda op: op.call_us):
        end = "    no answer" if op.return_us is None else f"{(op.return_us - begun) / 1000:10.2f} ms"
        here = "  <- fits nowhere" if op in finding.stuck_at else ""
        lines.append(
            f"  {(op.call_us - begun) / 1000:10.2f} to {end}  client {op.client}: {op.request} = {op.answer}{here}"
        )
    return "\n".join(lines)


def writes_sql(options: argparse.Namespace) -> bool:
    return bool(options.fault == "mixed" and not options.no_sql)


def has_warm_copy(cluster: LocalCluster) -> bool:
    """Whether so many nodes have all indexes and tables ready that each group's three replicas include one."""
    warm = 0
    for node in cluster.numbers:
        with contextlib.suppress(OSError, Failed, StartError):
            document = cluster.document(node)
            warm += {one.state for one in document.indexes} | {one.state for one in document.tables} == {"ready"}
    return warm > max(0, len(cluster.numbers) - 3)


def read_terms(cluster: LocalCluster) -> dict[int, int]:
    return {row.group: row.term for node in cluster.numbers for row in cluster.document(node).replicas}


def run_drill(cluster: LocalCluster, options: argparse.Namespace, seed: int, mirror: LocalMirror | None) -> list[str]:
    """Runs the drill and returns what is wrong."""
    shared = [cluster.port(node) for node in cluster.numbers]
    direct = [cluster.port(node, 10 + n) for node in cluster.numbers for n in range(cluster.workers_of(node))]
    clients = HistoryClients(shared, direct, options.clients, options.keys, seed)
    transfers = Transfers(shared, cluster.document(1).groups, TRANSFERRING * (1 + options.hot), seed, options.hot)
    if mirror:
        mirror.start()
        transfers.watch_mirror(mirror.node.port(1))
    searches = SearchClients(shared, SEARCHING, seed, not options.no_sql, lambda: has_warm_copy(cluster))
    readers = ReadCheckClients(shared, seed)
    trackers = TrackingClients(shared, TRACKERS if options.fault == "mixed" else 0, seed)
    queries = QueryClients(shared, QUERYING if options.queries else 0, seed)
    arrays = ArrayWriters(shared, ARRAY_WRITERS if options.fault == "mixed" and not options.no_arrays else 0, seed)
    writes_graphs = options.fault == "mixed" and not options.no_graphs
    graphs = GraphClients(shared, GRAPH_CLIENTS if writes_graphs else 0, seed)
    metrics = MetricClients([cluster.port(node, 1) for node in cluster.numbers], int(options.fault == "mixed"), seed)
    users = UserClients([cluster.port(node, 10) for node in cluster.numbers], options.fault == "mixed", seed)
    both_ports = [(cluster.port(node), cluster.port(node, SQL_PORT_OFFSET)) for node in cluster.numbers]
    sql_writers = SqlWriters(both_ports, SQL_WRITERS if writes_sql(options) else 0, seed, not options.older)
    tags = [hash_tag_in(row.vshards[0]) for row in cluster.overview(1).groups]
    counters = [GRAPH_WRITE] * writes_graphs + [SQL_WRITE] * writes_sql(options)
    bystanders = Bystanders(dict(zip(cluster.numbers, shared, strict=True)), tags, counters)
    bench_check = BenchCheck(shared[1:] if options.older else shared, seed)  # 0.9.0 can reorder its clients' commands
    engines = searches, queries, arrays, graphs, sql_writers, metrics
    everyone = clients, bystanders, transfers, readers, trackers, bench_check, users, *engines
    run = Drill(cluster, seed)
    if options.fault == "routine":
        wait_for(cluster.leaders_are_balanced, lambda: "the leaders do not settle", time.monotonic() + RECOVERY_S)
    first_terms = read_terms(cluster)
    queries.start()
    deadline = time.monotonic() + 60 * (options.minutes or math.inf)

    fault_numbers = itertools.count()

    def next_fault(drill: Drill) -> str:
        has_time_passed = deadline - time.monotonic() < 60 * options.minutes * (1 - OLDER_SHARE)
        is_upgrade_due = next(fault_numbers) >= options.times * OLDER_SHARE or has_time_passed
        return drill.upgrade() if cluster.older_checkout and is_upgrade_due else FAULTS[options.fault](drill)

    def should_stop() -> bool:
        """Returns whether the drill should end. It first lets some SQL statements finish, which faults would starve."""
        if options.queries:
            enough = min(queries.done + QUERIES_BETWEEN, options.queries)
            wait_for(
                lambda: queries.done >= enough, lambda: "statements are not answered", time.monotonic() + RECOVERY_S
            )
        has_violation = any(one.strange for one in everyone)  # later faults would change the state that explains it
        return has_violation or time.monotonic() > deadline or 0 < options.queries <= queries.done

    for each in (graphs, sql_writers, transfers, searches, readers, trackers, arrays, metrics, clients, bystanders):
        each.start()
    bench_check.start()
    users.start()
    try:
        waits = run.run(next_fault, clients, bystanders, options.times, should_stop)
    finally:
        clients.stop()
        bystanders.stop()
        bench_check.stop()
        users.stop()
        transfers.stop()
        searches.stop()
        readers.stop()
        trackers.stop()
        arrays.stop()
        metrics.stop()
        queries.stop()
        graphs.stop()
        sql_writers.stop()
    graphs.read_all()
    sql_writers.check_all()
    bench_check.check_all()
    users.check_all()
    clients.read_all()
    findings, undecided = check_linearizability(clients.histories)
    operations = sum(map(len, clients.histories.values()))
    print(f"{operations} operations on {len(clients.histories)} keys, {undecided} of them too tangled to judge")
    if options.fault == "mixed":
        transfers.check_starvation()
    tangled = transfers.judge()
    became = ", ".join(f"{count} {what}" for what, count in sorted(transfers.done.items()))
    print(f"transactions over several groups: {became}; {tangled} sets of keys too tangled to judge")
    if arrays.done:
        print(f"{arrays.done} aggregates of arrays were answered")
    answered = searches.done + readers.done + trackers.done + graphs.done + sql_writers.done + metrics.done
    answered += bystanders.done + bench_check.done + users.done
    print("answered: " + ", ".join(f"{count} {what}" for what, count in sorted(answered.items())))
    if options.queries:
        print(f"{queries.done} SQL statements were answered; asked again after {dict(queries.refused)}")
    print(f"longest wait of a client: {max(waits):.2f} s")
    wrong = [format_history(finding) for finding in findings[:FINDINGS_SHOWN]]
    wrong += [line for one in everyone for line in one.strange[:FINDINGS_SHOWN]]
    if options.fault == "routine" and (terms := read_terms(cluster)) != first_terms:
        wrong.append(f"there were elections: the groups' terms went from {first_terms} to {terms}")
    try:
        print(run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1)), "--peers", cluster.peers), end="")
        if mirror:
            print(mirror.verify(), end="")
    except Failed as error:
        wrong.append(str(error))
    return wrong


def block_udp_to_mirror_ports(cluster: LocalCluster) -> None:
    for node in cluster.numbers:
        ports = f"{cluster.port(node, 5)}:{cluster.port(node, 6)}"  # the second is used beside a PostgreSQL port
        run_command("iptables", "-A", "INPUT", "-p", "udp", "--dport", ports, "-j", "DROP")


def drill_mirror(source: LocalCluster, options: argparse.Namespace, seed: int) -> list[str]:
    base = free_ports(100 * (source.nodes + 1)) - 100
    mirror = LocalCluster(f"{source.directory}/mirror", source.nodes, source.workers + 1, base, "mtls", source.settings)
    if options.block_udp:
        block_udp_to_mirror_ports(source)
        block_udp_to_mirror_ports(mirror)
    rng, end = random.Random(seed), time.monotonic() + (options.minutes * 60 or math.inf)

    def fault(how: Callable[[Drill], str]) -> mirror_drill.Fault:
        def run(cluster: LocalCluster) -> str:
            one = Drill(cluster, rng.getrandbits(32))
            try:
                what = how(one)
            except StartError as error:  # on a busy machine, control may answer late
                print(f"the fault is repeated: {error}", flush=True)
                one.wait_until_healthy()
                what = how(one)
            one.wait_until_healthy()
            return what

        return run

    hows = [Drill.kill_process, Drill.restart_all, lambda one: mirror_drill.kill_mirror_process(one.cluster)]
    hows += [Drill.kill_leader, Drill.pause_leader, Drill.split_groups, Drill.wipe] if source.nodes >= REPLICAS else []
    hows += [Drill.move_groups] if source.nodes > REPLICAS else []
    try:
        return mirror_drill.drill(
            source, mirror, list(map(fault, hows)), lambda done: done >= options.times or time.monotonic() > end, seed
        )
    finally:
        down(mirror)


def queue_libraries(options: argparse.Namespace) -> list[str]:
    usual = queue_drill.WHEN_FULL if options.full else queue_drill.UNDER_KILLS if options.kills else queue_drill.KEYS
    return list(options.library or usual)


def drill_queues(given: LocalCluster, options: argparse.Namespace, seed: int) -> list[str]:
    """Runs the drill of job queues on clusters of several sizes, below the directory of `given`."""
    rng = random.Random(seed)
    load = queue_drill.BacklogSize(math.ceil(options.megabytes * 1e6 / options.job_bytes), options.job_bytes)
    for nodes, workers in queue_drill.SHAPES[bool(options.kills) :]:
        cluster = LocalCluster(
            f"{given.directory}/{nodes}x{workers}", nodes, workers, given.base_port, "mtls", given.settings
        )
        Path(cluster.directory).mkdir()
        with contextlib.ExitStack() as stack:
            disk = stack.enter_context(queue_drill.small_disk(cluster)) if options.full else None
            stack.callback(down, cluster)
            cluster.up()
            whole = Drill(cluster, seed).wait_until_healthy
            for library in queue_libraries(options):
                if disk:
                    summary = queue_drill.FullStorageQueueDrill(cluster, library, load, disk, whole).run()
                elif options.kills:
                    summary = queue_drill.FailoverQueueDrill(cluster, library, load, options.kills, whole).run()
                else:
                    summary = queue_drill.JobQueueDrill(cluster, library, load, rng, whole).run()
                print(f"{library} on {f'{nodes} nodes' if nodes > 1 else f'{workers} workers'}: {summary}", flush=True)
            if nodes > 1:
                print(run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))), end="")
    return []


def run_cluster(cluster: LocalCluster, options: argparse.Namespace, seed: int) -> list[str]:
    mirror = LocalMirror(cluster) if options.mirror else None
    try:
        cluster.up()
        if options.fault == "mirror":
            return drill_mirror(cluster, options, seed)
        return run_drill(cluster, options, seed, mirror)
    finally:
        if mirror:
            mirror.stop()
        down(cluster)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/drill", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    parser.add_argument("fault", choices=[*FAULTS, "mirror", "queues"])
    parser.add_argument("--times", type=int, default=20, help="faults")
    parser.add_argument("--minutes", type=float, default=0, help="end after so long, if that is sooner")
    parser.add_argument("--queries", type=int, default=0, help="clients also ask SQL; end after so many answers")
    parser.add_argument("--no-arrays", action="store_true", help="no client uses arrays, whose processes start slowly")
    parser.add_argument("--no-sql", action="store_true", help="declare no table, so that nodes start faster")
    parser.add_argument("--no-graphs", action="store_true", help="use no graph, so that no graph process starts")
    parser.add_argument("--sync-ms", type=float, default=0, help="delay every sync by so long; needs gcc")
    parser.add_argument("--hot", action="store_true", help="transactions compete for a few vShards, without pauses")
    parser.add_argument("--mirror", action="store_true", help="a mirror follows, is read, and is compared at the end")
    parser.add_argument("--block-udp", action="store_true", help="in `mirror`: the link must fall back to TCP")
    parser.add_argument("--megabytes", type=float, default=200, help="of waiting jobs, in `queues`")
    parser.add_argument("--job-bytes", type=int, default=20_000, help="of each job, in `queues`")
    parser.add_argument("--full", action="store_true", help="in `queues`: memory and the disk fill up instead")
    parser.add_argument("--kills", type=int, default=0, help="in `queues`: so many failovers under a steady load")
    parser.add_argument("--library", action="append", choices=queue_drill.KEYS, help="in `queues`; the default is all")
    parser.add_argument("--older", type=Path, metavar="CHECKOUT", help="in `mixed`: node 1 begins with its code")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument(
        "--workers", type=parse_worker_counts, default=[1], help="of all nodes, or of each one, such as 2,1,3"
    )
    parser.add_argument("--clients", type=int, default=32)
    parser.add_argument("--keys", type=int, default=30, help="of each kind at a time")
    parser.add_argument("--seed", type=int, default=0, help="of faults and clients; the default is another each time")
    parser.add_argument(
        "--dir", help="a new directory, which stays; the default is a temporary one, which goes when all is well"
    )
    parser.add_argument("--base-port", type=int, default=0, help="default: free ports")
    options = parser.parse_args()
    if options.block_udp and options.fault != "mirror":
        parser.error("--block-udp applies only to `mirror`")
    if options.fault in ("mixed", "replace") and options.nodes < REPLICAS:
        parser.error(f"`{options.fault}` needs at least {REPLICAS} nodes")
    if options.older and (options.fault != "mixed" or not (options.older / "nodedb_node").is_dir()):
        parser.error("--older applies only to `mixed`, and needs a built checkout")
    if options.kills and (options.fault != "queues" or options.full):
        parser.error("--kills applies only to `queues`, without --full")
    if options.fault in ("mirror", "queues") and (options.hot or options.mirror):
        parser.error(f"`{options.fault}` has its own clients, so --hot and --mirror do not apply")
    if (options.minutes or options.queries) and options.times == parser.get_default("times"):
        options.times = sys.maxsize
    seed = options.seed or random.SystemRandom().randrange(1, 1 << 31)
    directory = Path(options.dir or tempfile.mkdtemp(prefix="drill-")).resolve()
    base = options.base_port or free_ports(100 * (max(options.nodes + 1, operator_drill.GROWN) + 1)) - 100
    is_queues = options.fault == "queues"
    settings = {} if is_queues else tiny_limits(random.Random(seed)) | (SQL_PORTS if writes_sql(options) else {})
    settings |= {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
    cluster = LocalCluster(str(directory), options.nodes, options.workers[0], base, "mtls", settings)
    cluster.sizes = [*itertools.islice(itertools.cycle(options.workers), options.nodes)]
    cluster.older_checkout = str(options.older.resolve()) if options.older else ""
    directory.mkdir(parents=True, exist_ok=True)
    if options.sync_ms:
        cluster.settings |= InjectedDelays(directory, options.sync_ms).settings
    try:
        for library in queue_libraries(options) if is_queues else ():
            queue_drill.python_with_library(library)  # installs the library before the network is isolated
        if os.geteuid() == 0:
            isolate_network()
        elif options.fault in NEED_ROOT or options.full or options.block_udp:
            raise Failed("only root can drop packets and mount disks")
        wrong = (drill_queues if is_queues else run_cluster)(cluster, options, seed)
    except (Failed, StartError) as error:
        wrong = [str(error)]
    if wrong:
        print(
            "\n".join(wrong), f"the nodes' logs and data are in {directory}; --seed {seed}", sep="\n", file=sys.stderr
        )
        return 1
    if not options.dir:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
