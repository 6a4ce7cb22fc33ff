"""Benchmarks placement: write pauses in splits and moves, the rebalancing of a busy vShard, the cost of more groups and
nodes, and the time of one plan. Does I/O: processes and sockets."""

from __future__ import annotations

import itertools
import random
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from nodedb_node.placement.overview import GroupRow
from nodedb_node.routing.table import vshard_of_slot
from tests.placement.world import World
from tools.bench import proc
from tools.bench.cells import BenchCommand, LoadSettings, run_redis_benchmark
from tools.bench.cluster import worker_pid
from tools.bench.servers import Server
from tools.support.cluster import LocalCluster, down, run_verb, wait_for
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply, slot

TIMEOUT_S = 300.0
WINDOW_S, REST_WINDOWS = 1, 40
NEIGHBOURS = 16
ROUNDS, SETS, MSETS = 5, 60_000, 20_000
VALUE = bytes(1 << 20)  # BITCOUNT of this value is costly for the node and cheap for the client

Words = tuple[str | bytes, ...]


@contextmanager
def _running_cluster(directory: Path, nodes: int, settings: dict[str, str]) -> Iterator[LocalCluster]:
    directory.mkdir()
    cluster = LocalCluster(str(directory), nodes, 1, free_ports(100 * nodes) - 100, "mtls", settings)
    try:
        cluster.up()
        wait_for(cluster.leaders_are_balanced, lambda: "placement does not settle", time.monotonic() + TIMEOUT_S)
        yield cluster
    finally:
        down(cluster)


def _key_in_vshard(vshard: int) -> str:
    return next(key for key in map(str, itertools.count()) if vshard_of_slot(slot(key.encode())) == vshard)


@contextmanager
def _background_client(port: int, commands: Sequence[Words], errors: list[ErrorReply]) -> Iterator[list[float]]:
    """Sends this pipeline again and again. Yields the seconds that each one has taken."""
    stop, took = threading.Event(), list[float]()

    def run() -> None:
        with Connection(port, TIMEOUT_S) as link:
            while not stop.is_set():
                began = time.monotonic()
                errors.extend(reply for reply in link.pipeline(commands) if isinstance(reply, ErrorReply))
                took.append(time.monotonic() - began)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield took
    finally:
        stop.set()
        thread.join()


def measure_write_pauses(directory: Path) -> Iterator[str]:
    """Measures write pauses while each group of a four-node cluster is moved off its leader and then split."""
    longest, errors = {"move": list[float](), "split": list[float]()}, list[ErrorReply]()
    with _running_cluster(directory, 4, {}) as cluster:
        asked = ("--data-dir", str(cluster.data_dir(1)))
        run_verb("placement", "pause", *asked)
        for row in cluster.overview(1).groups:
            target = next(node for node in cluster.numbers if node not in row.voters)
            port = cluster.port(next(node for node in row.voters if node != row.leader))
            for step, more in (("move", ("--from", str(row.leader), "--to", str(target))), ("split", ())):
                with _background_client(
                    port, [("INCR", _key_in_vshard(vshard)) for vshard in row.vshards], errors
                ) as took:
                    run_verb("group", step, str(row.group), *more, *asked)
                longest[step].append(1000 * max(took))
    for step, found in longest.items():
        yield f"longest write during a {step}: median {statistics.median(found):.0f} ms, worst {max(found):.0f} ms"
    yield f"errors that the client saw: {len(errors)}"


def measure_rebalancing(directory: Path, busy_percent: int) -> Iterator[str]:
    """Shows how the planner of five nodes rebalances a group in which one vShard gets half of the reads."""
    settings = {"NODEDB_PLACEMENT_WINDOW_MS": str(1000 * WINDOW_S), "NODEDB_PLACEMENT_BUSY_PERCENT": str(busy_percent)}
    errors = list[ErrorReply]()
    with _running_cluster(directory, 5, settings) as cluster:
        first, last = cluster.overview(1).groups[-1].vshards
        vshards = range(first, last + 1, (last + 1 - first) // NEIGHBOURS)
        busy = vshards[NEIGHBOURS // 3]
        with Connection(cluster.port(1), TIMEOUT_S) as link:
            link.pipeline([("SET", _key_in_vshard(vshard), VALUE) for vshard in vshards])
        reads = [("BITCOUNT", _key_in_vshard(vshard)) for vshard in (*vshards, *[busy] * NEIGHBOURS)]

        def current_groups() -> list[GroupRow]:
            return list(cluster.overview(1).groups)

        def describe_leaders() -> str:
            rows = [row for row in current_groups() if first <= row.vshards[0] <= last]
            parts = (f"{row.vshards[0]}-{row.vshards[1]} led by node {row.leader}" for row in rows)
            return ", ".join(parts)

        yield f"vShard {busy} is busy; before: {describe_leaders()}"
        with _background_client(cluster.port(1), reads * 4, errors):
            changes = _count_changes_until_stable(current_groups)
        yield f"after {changes} changes, and then none in {REST_WINDOWS} windows: {describe_leaders()}"
    yield f"errors that the client saw: {len(errors)}"


def _count_changes_until_stable(look: Callable[[], object]) -> int:
    seen, changes, calm, end_s = look(), 0, 0, time.monotonic() + TIMEOUT_S
    while calm < REST_WINDOWS:
        if time.monotonic() > end_s:
            raise TimeoutError(f"the planner does not rest: {changes} changes so far")
        time.sleep(WINDOW_S)
        before, seen = seen, look()
        changes, calm = (changes, calm + 1) if seen == before else (changes + 1, 0)
    return changes


def measure_many_groups(directory: Path) -> Iterator[str]:
    """Compares the SET rates of two three-node clusters, one with 8 groups and one with 32."""
    directory.mkdir()
    with _running_cluster(directory / "few", 3, {}) as few, _running_cluster(directory / "many", 3, {}) as many:
        for row in [*many.overview(1).groups]:
            first, last = row.vshards
            for quarter in (3, 2, 1):
                at = first + quarter * (last + 1 - first) // 4
                run_verb("group", "split", str(row.group), "--at", str(at), "--data-dir", str(many.data_dir(1)))
        wait_for(many.leaders_are_balanced, lambda: "placement does not settle", time.monotonic() + TIMEOUT_S)
        servers = [Server("cluster", directory, cluster.port(1, 10)) for cluster in (few, many)]
        for cell in (BenchCommand("set", 1, cluster=True), BenchCommand("set", 32, cluster=True)):
            requests = SETS * min(8, cell.pipeline)
            rounds = [
                [run_redis_benchmark(one, cell, LoadSettings(), requests)["rps"] for one in servers]
                for _ in range(ROUNDS)
            ]
            ratio = statistics.median(of_many / of_few for of_few, of_many in rounds)
            yield f"{cell.name}: 32 groups reach {ratio:.2f} times the rate of 8"


def measure_sequencer_cpu(directory: Path) -> Iterator[str]:
    """The CPU time of group 0's leader for an MSET of two random keys, which 50 clients send to another node."""
    directory.mkdir()
    cell, found = BenchCommand("mset", 1, words=("MSET", "a:__rand_int__", "v", "b:__rand_int__", "v")), list[float]()
    for nodes in (3, 16):
        with _running_cluster(directory / str(nodes), nodes, {}) as cluster:
            leader = cluster.overview(1).groups[0].leader
            pid, server = worker_pid(cluster, leader), Server("cluster", directory, cluster.port(leader % nodes + 1))
            before = proc.process_cpu_seconds(pid)
            run_redis_benchmark(server, cell, LoadSettings(), MSETS)
            found.append(1e6 * (proc.process_cpu_seconds(pid) - before) / MSETS)
        yield f"{nodes} nodes: {found[-1]:.0f} µs for an MSET, {found[-1] / found[0]:.2f} times that of 3"


def measure_plan_time(nodes: int) -> Iterator[str]:
    """Times one plan for simulated hosts with 2 to 16 workers in five zones, whose groups are placed at random."""
    rng = random.Random(1)
    sizes = {number: rng.choice([2, 4, 8, 16]) for number in range(1, nodes + 1)}
    world = World(["abcde"[number % 5] for number in range(nodes)], groups=1024, sizes=sizes)
    world.scatter(rng)
    began = time.process_time()
    steps = world.plan().steps
    yield f"a plan for {nodes} nodes: {len(steps)} steps in {time.process_time() - began:.2f} s"
