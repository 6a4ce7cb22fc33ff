"""The faults of tools/drill that an operator causes: random commands, work beside a cut link, moves onto a disk that
fills up, and a cluster that grows and shrinks.

Invariant: no command gets `--force`, so whatever the operator types, no key and no majority may be lost.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING

from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import StartError
from nodedb_node.host.datadir import read_node_identity
from nodedb_node.membership.cluster import LARGE, REPLICAS
from nodedb_node.rpc.orders import MoveGroup, MoveStarted, PauseBalancing, SuccessReply, UnpinGroup
from tests.process.loopfs import LoopFilesystem
from tools.support.cluster import MIB, Failed, run_verb, wait_for
from tools.support.wire import Connection

if TYPE_CHECKING:
    from tools.drilling.drill import Drill

ROUNDS = 3  # each round runs two operator commands concurrently
WAIT_S = 180.0
GROWN = 6
GROUPS_PER_WORKER_MAX = 8  # twice what the planner aims at
DISK_MIB, BULK_KEYS = 1024, 256
CUTS_OFF = ("node remove", "cert revoke", "cert remove")


def run_cli(drill: Drill, node: int, line: str) -> str:
    return run_verb(*line.split(), "--data-dir", str(drill.cluster.data_dir(node)))


def cluster_node_numbers(drill: Drill) -> dict[int, int]:
    """The number that the cluster gave each node."""
    return {node: number for number, node in drill.cluster.places(drill.cluster.document(1)).items()}


def join_new_node(drill: Drill, node: int, asked: int) -> None:
    """Starts `node` with an empty directory, and joins it with a token from the node `asked`."""
    shutil.rmtree(drill.cluster.data_dir(node), ignore_errors=True)
    drill.cluster.spawn(node, *run_cli_with_retries(drill, asked, "token create").split()[2:])
    drill.cluster.wait_until_serving(node, time.monotonic() + WAIT_S)


def run_cli_with_retries(drill: Drill, node: int, line: str, done: str = "\0") -> str:
    """Repeats a command until it is accepted, or refused with the words `done`."""
    end_s = time.monotonic() + WAIT_S
    while True:
        try:
            return run_cli(drill, node, line)
        except Failed as error:
            if done in str(error):
                return ""
            if time.monotonic() > end_s:
                raise Failed(f"{line}: {error}") from error


class RandomOperator:
    """Gives random commands while some nodes are down, and then puts the cluster back together."""

    def __init__(self, drill: Drill) -> None:
        self._drill, self._cluster, self._rng = drill, drill.cluster, drill.rng
        self._groups, self._numbers = drill.wait_for_placement().groups, cluster_node_numbers(drill)
        self._ids = {node: read_node_identity(str(self._cluster.data_dir(node))).node_id for node in self._numbers}
        pins = [line.split() for line in run_cli(drill, 1, "cert pins").splitlines()[1:]]
        self._serials = {row[0]: row[2] for row in pins}
        self._down = self._rng.sample(self._cluster.numbers, self._rng.randint(1, 2 if len(self._ids) >= LARGE else 1))
        self._gone: set[int] = set()  # nodes that were revoked or removed
        self._draining: set[int] = set()
        self._said: list[str] = []

    def run(self) -> str:
        for node in self._down:
            self._cluster.signal(node, signal.SIGKILL)
        with ThreadPoolExecutor(2) as threads:
            for _ in range(ROUNDS):
                list(threads.map(self._run_command, [self._random_command() for _ in range(2)]))
        self._restore_cluster()
        return f"nodes {sorted(self._down)} killed, and an operator typed: {'; '.join(self._said)}"

    def _random_command(self) -> tuple[int, int, str]:
        """Draws a command. Returns the node to run it on, the node that it affects, and its text."""
        rng = self._rng
        asked = rng.choice(self._serving_nodes() or self._down)
        node = rng.choice([*self._down, *self._down, *self._cluster.numbers])
        number, group = self._numbers[node], rng.choice(self._groups)
        if rng.random() < 0.2:
            stopped = rng.choice(self._down)
            return stopped, stopped, rng.choice(["recover --yes", "compact", "check --repair"])
        lines = [
            *[f"node remove {number}"] * 4,
            f"cert revoke {self._serials[self._ids[node]]}",
            f"cert remove {self._ids[node]} --yes",
            f"cert keepers {self._ids[node]}",
            "cert rotate-ca finish",
            f"node drain {number} --no-wait",
            f"group move {group.group} --from {rng.choice(group.voters)} --to {number} --no-wait",
            "upgrade finish",
        ]
        return asked, node, rng.choice(lines)

    def _serving_nodes(self) -> list[int]:
        return [node for node in self._cluster.numbers if node not in {*self._down, *self._gone, *self._draining}]

    def _run_command(self, command: tuple[int, int, str]) -> None:
        asked, node, line = command
        try:
            run_cli(self._drill, asked, line)
        except Failed as error:
            if "Traceback" in str(error):
                raise
            self._said.append(f"{line[:24]} (refused)")
            return
        if line.startswith(("recover", "cert keepers")):
            raise Failed(f"{line} was accepted at node {asked}")
        self._said.append(line[:24])
        if line.startswith(CUTS_OFF):
            self._gone.add(node)
        elif line.startswith("node drain"):
            self._draining.add(node)

    def _restore_cluster(self) -> None:
        """Restarts the stopped nodes, lets drains finish, and replaces the removed and drained nodes."""
        cluster, drill = self._cluster, self._drill
        for node in set(self._down) - self._gone:
            cluster.spawn(node)
        asked = next(node for node in cluster.numbers if node not in self._gone | self._draining)
        for node in sorted(self._gone):
            with suppress(Failed):  # the node may be down, or stop by itself when it learns of its removal
                cluster.signal(node, signal.SIGKILL)
            run_cli_with_retries(drill, asked, f"node remove {self._numbers[node]}", done="there is no node")
            join_new_node(drill, node, asked)
        for node in sorted(self._draining - self._gone):
            wait_until_drained(drill, node)
            join_new_node(drill, node, asked)
        drill.wait_until_healthy()
        for group in drill.cluster.document(1).pinned:
            run_cli_with_retries(drill, 1, f"group move {group} --auto")


def wait_until_drained(drill: Drill, node: int) -> None:
    drill.cluster.wait_until_serving(node, time.monotonic() + WAIT_S)
    wait_for(lambda: not drill.cluster.pid(node), lambda: f"node {node} is not drained", time.monotonic() + WAIT_S)


def run_random_operator(drill: Drill) -> str:
    return RandomOperator(drill).run()


def wait_for_move(drill: Drill, node: int, group: int, epoch: int) -> str:
    """Returns why the move was undone; "" if it has finished."""
    whys: list[str] = []

    def move_has_ended() -> bool:
        time.sleep(0.2)
        with contextlib.suppress(StartError):
            found = drill.cluster.overview(node)
            whys[:] = [one.why for one in found.undone if (one.group, one.epoch) == (group, epoch)]
            return found.epoch > epoch and all(move.epoch != epoch for move in found.moves)
        return False

    wait_for(move_has_ended, lambda: f"the move of group {group} does not end", time.monotonic() + WAIT_S)
    return "".join(whys)


def cut_link(drill: Drill) -> str:
    """Cuts the link between the planner's node and a group's leader, and checks that the group can still move."""
    if drill.cluster.nodes < LARGE:
        raise Failed(f"this needs at least {LARGE} nodes: give --nodes")
    groups, nodes = drill.wait_for_placement().groups, drill.cluster.places(drill.cluster.document(1))
    planner = groups[0].leader
    row = drill.rng.choice([row for row in groups[1:] if row.leader != planner])
    source = drill.rng.choice([number for number in row.voters if number not in (row.leader, planner)])
    target = drill.rng.choice([number for number in nodes if number not in (*row.voters, planner)])
    asked = AdminClient(data_dir=str(drill.cluster.data_dir(nodes[source])))
    ends = nodes[planner], nodes[row.leader]
    with drill.cut_links([ends, ends[::-1]]):
        run_cli_with_retries(
            drill, nodes[source], f"group move {row.group} --from {source} --to {target}", done="has no copy"
        )
    asked.send_request(UnpinGroup(row.group), SuccessReply)
    return f"nodes {ends[0]} and {ends[1]} cut from each other while group {row.group} moved"


def grow_and_shrink(drill: Drill) -> str:
    """New nodes join until there are six, and are drained again. Clients stay with the first ones."""
    cluster, before = drill.cluster, drill.cluster.nodes
    try:
        for node in range(before + 1, GROWN + 1):
            cluster.nodes = node
            join_new_node(drill, node, 1)
        drill.wait_for_placement(WAIT_S)
        for node, number in cluster_node_numbers(drill).items():
            if node > before:
                run_cli(drill, 1, f"node drain {number} --no-wait")
        for node in range(before + 1, GROWN + 1):
            wait_until_drained(drill, node)
    except BaseException:
        cluster.nodes = GROWN  # so that the cleanup stops the new nodes too
        raise
    cluster.nodes = before
    count, most = len(drill.wait_for_placement(WAIT_S).groups), GROUPS_PER_WORKER_MAX * GROWN * max(cluster.sizes)
    if count > most:
        raise Failed(f"the cluster has {count} groups, and should have at most {most}")
    return f"grown to {GROWN} nodes and shrunk to {before}, with {count} groups"


def fill_disk(drill: Drill) -> str:
    """A node with a small disk joins, and the disk fills up while groups move onto it."""
    cluster, node = drill.cluster, drill.cluster.nodes + 1
    if cluster.nodes < REPLICAS:
        raise Failed(f"this needs at least {REPLICAS} nodes: give --nodes")
    asked, disk = AdminClient(data_dir=str(cluster.data_dir(1))), LoopFilesystem(DISK_MIB)
    with Connection(cluster.port(1), WAIT_S) as link:
        link.pipeline(("SET", f"bulk-{n}", os.urandom(MIB // 16)) for n in range(BULK_KEYS))
    asked.send_request(PauseBalancing(True), SuccessReply)
    try:
        (disk.path / "node").mkdir(mode=0o700)
        cluster.data_dir(node).symlink_to(disk.path / "node")
        cluster.nodes = node
        join_new_node(drill, node, 1)
        drill.wait_until_healthy()
        undone = _move_onto_full_disk(drill, asked, node, disk)
        run_cli(drill, 1, f"node drain {cluster_node_numbers(drill)[node]} --no-wait")
        wait_until_drained(drill, node)
    finally:
        if cluster.pid(node):
            cluster.signal(node, signal.SIGKILL)
        cluster.nodes = node - 1
        cluster.data_dir(node).unlink()
        disk.close()
    groups = len(drill.wait_for_placement().groups)
    return f"a disk filled up, {undone} moves onto it were undone, and {groups} groups settled"


def _move_onto_full_disk(drill: Drill, asked: AdminClient, node: int, disk: LoopFilesystem) -> int:
    """Returns the number of moves that were undone. The cluster must settle both without and with space."""
    rows, target = [row for row in drill.wait_for_placement().groups if row.group], cluster_node_numbers(drill)[node]
    moves = {
        row.group: asked.send_request(MoveGroup(row.group, row.voters[0], target), MoveStarted).epoch for row in rows
    }
    with (disk.path / "ballast").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.free_bytes() - 64 * MIB)  # leaves less than [wal] floor_bytes
    undone = sum(bool(wait_for_move(drill, 1, group, epoch)) for group, epoch in moves.items())
    for group in moves:
        asked.send_request(UnpinGroup(group), SuccessReply)
    asked.send_request(PauseBalancing(False), SuccessReply)
    drill.wait_for_placement(WAIT_S)
    (disk.path / "ballast").unlink()
    drill.wait_until_healthy()
    drill.wait_for_placement(WAIT_S)
    return undone
