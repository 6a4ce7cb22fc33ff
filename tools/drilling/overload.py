"""Offers nodes ten times the work that they can take, with default deadlines and without key families. Needs root.

    tools/drill overload                        every cell, in about 40 minutes; half of that with --pairs 1
    tools/drill overload --setup three-nodes --work large --work scripts --scarce link

A cell is a setup, a kind of work and a scarce resource that the work needs. A disk or link is limited so far that
the work slows down. Runs at the peak alternate with runs of ten times the connections and the offered rate.

A cell fails on any error reply, any election, or memory above the limit that the node was given. Unless --no-timings
is set, it also fails if:

- throughput falls below 0.8 of the peak;
- a light client's p99 exceeds 0.5 s;
- the nodes name a bottleneck when idle, or do not name the scarce resource under overload.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import math
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import mean

import msgspec

from nodedb_node.admin.activity import TopReport
from nodedb_node.errors import StartError
from tools.bench.proc import process_tree
from tools.drilling.drill import isolate_network
from tools.drilling.loads import WORKS, Command, Load, Tally, use_lightly
from tools.support import live, volume
from tools.support.cluster import MIB, LocalCluster
from tools.support.node import HOST, Failed, Node, wait_for
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply

SETUPS = {"one-worker": (1, 1), "four-workers": (1, 4), "three-nodes": (3, 1)}  # (nodes, workers of each)
RESOURCES = ("disk-bytes", "disk-requests", "link", "cpu")
SETTINGS = {"NODEDB_KEYS_BUILT_IN_FAMILIES": "off", "NODEDB_STORE_MEMORY_BYTES_MAX": "auto"}
NODE_MIB, WORKER_MIB = 128, 512
SCARCE_PART = 0.25  # of the unlimited use, but within the next bounds
DISK_BYTES_MIN, REQUESTS_MIN, REQUESTS_MAX = 4e6, 100, 300  # per second
LINK_BYTES_MIN, LINK_BYTES_MAX = 1.25e6, 12.5e6  # shared by all lanes
SCARCE_RATE = 0.6  # that limit is halved while the work keeps this part of its throughput
HALVINGS_MAX = {"disk-bytes": 4, "disk-requests": 2, "link": 3, "cpu": 0}
TRIAL_S, SAMPLE_S, IDLE_S, PATIENCE_S = 1.0, 0.2, 10.0, 120.0
THROUGHPUT_MIN, P99_S_MAX = 0.8, 0.5
DISK_NAMES = {"disk_latency", "checkpoint"}
BOTTLENECKS = {"disk-bytes": DISK_NAMES, "disk-requests": DISK_NAMES, "link": {"replicas"}, "cpu": {"cpu"}}


class LimitedCluster(LocalCluster):
    """Its nodes see a container's memory limit, which nothing enforces."""

    @property
    def limit_mib(self) -> int:
        return NODE_MIB + WORKER_MIB * self.workers

    def node(self, number: int) -> Node:
        node = super().node(number)
        limit = f"mount -t tmpfs none /sys/fs/cgroup && echo {self.limit_mib * MIB} >/sys/fs/cgroup/memory.max"
        node.wrapper = ["unshare", "--mount", "sh", "-c", f'{limit} && exec "$@"', "sh", *node.wrapper]
        return node

    def terms(self) -> int:
        return max(sum(replica.term for replica in self.document(node).replicas) for node in self.numbers)

    def bottleneck(self, node: int, seconds: float) -> str:
        """Returns what `nodedb-node top` names after watching for this long."""
        with Connection(self.port(node), PATIENCE_S) as link:
            reply = link.call("LATENCY", "TOP", int(min(seconds, 20) * 1000))
        if not isinstance(reply, bytes):
            raise Failed(f"LATENCY TOP got {reply!r}")
        return msgspec.json.decode(reply, type=TopReport).limited_by.name

    def lane_bytes(self) -> int:
        return sum(lane.bytes_out for node in self.numbers for lane in self.document(node).lanes)

    def wait_until_idle(self) -> set[str]:
        """Discards the commands that closed connections have left in their sockets, and waits for the admitted ones.
        Returns the bottlenecks that the nodes still name after IDLE_S."""
        for node in self.numbers:
            with Connection(self.port(node), PATIENCE_S) as link:
                link.call("CLIENT", "KILL", "LADDR", f"{HOST}:{self.port(node)}")
        until_s = time.monotonic() + IDLE_S
        with ThreadPoolExecutor(len(self.numbers)) as pool:
            while True:
                before = self.applied()
                names = set(pool.map(partial(self.bottleneck, seconds=SAMPLE_S), self.numbers)) - {"none"}
                if (not names and self.applied() == before) or time.monotonic() > until_s:
                    return names

    def applied(self) -> list[int]:
        return [replica.applied for node in self.numbers for replica in self.document(node).replicas]

    def set_up(self, commands: Sequence[Command]) -> None:
        """Runs the commands. One that times out, as it may while a sidecar starts, is repeated."""

        def has_run(command: Command) -> bool:
            reply = link.call(*command)
            if isinstance(reply, ErrorReply) and reply.kind not in ("DEADLINE", "TRYAGAIN", "UNKNOWN"):
                if "already exists" not in str(reply):
                    raise Failed(f"{command[0]!s} got {reply}")
                return True
            return not isinstance(reply, ErrorReply)

        with Connection(self.port(1), PATIENCE_S) as link:
            for command in commands:
                wait_for(partial(has_run, command), str(command), PATIENCE_S)


@contextmanager
def running(directory: Path, setup: str, settings: dict[str, str]) -> Iterator[LimitedCluster]:
    nodes, workers = SETUPS[setup]
    cluster = LimitedCluster(str(directory), nodes, workers, free_ports(100 * nodes) - 100, "mtls", SETTINGS | settings)
    try:
        cluster.up()
        wait_for(lambda: nodes == 1 or cluster.leaders_are_balanced(), "leaders on all nodes", PATIENCE_S)
        yield cluster
    finally:
        for node in filter(cluster.pid, cluster.numbers):
            cluster.signal(node, signal.SIGKILL)


def memory_mib(supervisor: int) -> int:
    """Returns the memory of a node that the kernel cannot drop."""
    anonymous = shared = 0
    for pid in process_tree(supervisor):
        with suppress(*live.GONE):
            sizes = dict(re.findall(r"Rss(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
            anonymous, shared = anonymous + int(sizes.get("Anon", 0)), max(shared, int(sizes.get("Shmem", 0)))
    return (anonymous + shared) >> 10


@dataclass
class Outcome:
    rate: float
    latencies_s: list[float]  # of the light clients
    memory_mib: int
    problems: list[str]


async def measure(
    cluster: LimitedCluster, peaks: dict[str, float], seconds: float, rate_max: float = math.inf
) -> Outcome:
    """Runs each work of `peaks` (see Load) and the light clients for `seconds`, and until all have had replies.
    It ends early if their rate exceeds `rate_max`."""
    ports, supervisors = [*map(cluster.port, cluster.numbers)], [*map(cluster.pid, cluster.numbers)]
    loads = {name: Load(WORKS[name], ports, peak) for name, peak in peaks.items()}
    light, latencies_s, memory = Tally(), [0.0], 0
    tallies = {name: load.tally for name, load in loads.items()} | {"light client": light}
    clients = [(client, load.tally) for load in loads.values() for client in load.clients()]
    clients += [(use_lightly(port, light, latencies_s), light) for port in (ports * 3)[:3]]
    tasks = [asyncio.create_task(_note_failure(*client)) for client in clients]
    while time.monotonic() - light.began_s < (seconds if all(one.done for one in tallies.values()) else PATIENCE_S):
        await asyncio.sleep(SAMPLE_S)
        memory = max(memory, *map(memory_mib, supervisors))
        rate = sum(load.tally.rate for load in loads.values())
        if rate > rate_max and light.done and time.monotonic() - light.began_s > TRIAL_S:
            break
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    problems = [f"{name}: {count} × {error}" for name, one in tallies.items() for error, count in one.errors.items()]
    problems += [f"{name}: no reply" for name, one in tallies.items() if not one.done]
    if memory > cluster.limit_mib:
        problems.append(f"a node held {memory} MiB, and its limit is {cluster.limit_mib}")
    return Outcome(rate, latencies_s, memory, problems)


async def _note_failure(client: Awaitable[None], tally: Tally) -> None:
    try:
        await client
    except* Exception as failures:  # noqa: BLE001 - it is reported
        tally.note_error(repr(failures.exceptions[0]))


async def measure_and_diagnose(
    cluster: LimitedCluster, peaks: dict[str, float], seconds: float
) -> tuple[Outcome, list[str]]:
    """Like `measure`, and also returns the bottleneck that each node names meanwhile."""
    names = asyncio.gather(*(asyncio.to_thread(cluster.bottleneck, node, 0.9 * seconds) for node in cluster.numbers))
    return await measure(cluster, peaks, seconds), await names


def describe_limit(resource: str, limit: float) -> str:
    texts = f"{limit / 1e6:.1f} MB/s", f"{limit:.0f}/s", f"{limit * 8e-6:.1f} Mbit/s", "1 core"
    return texts[RESOURCES.index(resource)]


def total_use(resource: str, cluster: LimitedCluster, disk: volume.LimitedVolume) -> int:
    """The bytes or requests that a link or disk has served so far."""
    if resource == "link":
        return cluster.lane_bytes()
    done = disk.traffic()
    return done.writes + done.reads if resource == "disk-requests" else done.written_bytes + done.read_bytes


def run_unlimited(
    cluster: LimitedCluster, disk: volume.LimitedVolume, work: str, disk_mb: float
) -> tuple[float, dict[str, float]]:
    """Returns the work's rate without limits, and a first limit for each resource, in `total_use` per second."""
    if WORKS[work].warm_up_s:
        asyncio.run(measure(cluster, {work: 0}, WORKS[work].warm_up_s))
        cluster.wait_until_idle()
    before, lane_bytes = disk.traffic(), cluster.lane_bytes()
    rate = asyncio.run(measure(cluster, {work: 0}, TRIAL_S)).rate
    written, part = disk.traffic().since(before).written_bytes, SCARCE_PART / TRIAL_S
    limits = {
        "disk-bytes": min(disk_mb * 1e6, max(DISK_BYTES_MIN, part * written)),
        "disk-requests": min(REQUESTS_MAX, max(REQUESTS_MIN, part * written / volume.REQUEST_BYTES_MAX)),
        "link": min(LINK_BYTES_MAX, max(LINK_BYTES_MIN, part * (cluster.lane_bytes() - lane_bytes))),
        "cpu": math.inf,
    }
    cluster.wait_until_idle()
    return rate, limits


def find_limit(
    cluster: LimitedCluster,
    disks: Sequence[volume.LimitedVolume],
    work: str,
    resource: str,
    limit: float,
    *,
    unlimited_rate: float,
    seconds: float,
) -> tuple[float, Outcome]:
    """Halves the limit until it slows the work down, which is short of CPU time until then. Returns the limit, and a
    run at the peak under it."""
    for halvings in itertools.count():
        rate_max = SCARCE_RATE * unlimited_rate if halvings < HALVINGS_MAX[resource] else math.inf
        with scarce(resource, cluster, disks, limit):
            peak = asyncio.run(measure(cluster, {work: 0}, seconds, rate_max))
            if peak.rate <= rate_max or peak.problems:
                break
            cluster.wait_until_idle()
        limit /= 2
    return limit, peak


@contextmanager
def scarce(resource: str, cluster: LocalCluster, disks: Sequence[volume.LimitedVolume], limit: float) -> Iterator[None]:
    with ExitStack() as stack:
        if resource == "cpu":
            cores, nodes = os.sched_getaffinity(0), [*map(cluster.pid, cluster.numbers)]
            stack.callback(_set_cores, [os.getpid(), *nodes], cores)
            _set_cores([os.getpid()], cores - {max(cores)} or cores)  # or the disks would lack CPU time too
            _set_cores(nodes, {max(cores)})
        elif resource == "link":
            _traffic_control("qdisc add dev lo root handle 1: htb")
            stack.callback(_traffic_control, "qdisc del dev lo root")
            _traffic_control(f"class add dev lo parent 1: classid 1:1 htb rate {limit * 8:.0f}bit quantum 60000")
            _traffic_control("filter add dev lo parent 1: protocol ip u32 match ip protocol 17 0xff flowid 1:1")  # UDP
        else:
            for disk in disks:
                stack.callback(disk.limit, volume.UNLIMITED)
                disk.limit(
                    volume.CLOUD._replace(requests_per_s=limit)
                    if resource == "disk-requests"
                    else volume.CLOUD._replace(bytes_per_s=limit)
                )
        yield


def _traffic_control(words: str) -> None:
    subprocess.run(["tc", *words.split()], check=True)


def _set_cores(parents: Sequence[int], cores: set[int]) -> None:
    for pid in (pid for parent in parents for pid in process_tree(parent)):
        for thread in live.thread_files(pid, "comm"):
            with suppress(*live.GONE):
                os.sched_setaffinity(thread, cores)


def run_cell(
    cluster: LimitedCluster,
    disks: Sequence[volume.LimitedVolume],
    work: str,
    resource: str,
    limit: float,
    *,
    unlimited_rate: float,
    options: argparse.Namespace,
) -> tuple[str, list[str]]:
    """Returns the cell's figures and its problems."""
    terms, peaks, loaded, names = cluster.terms(), list[Outcome](), list[Outcome](), Counter[str]()
    idle_names, uses = set[str](), list[float]()
    limit, first = find_limit(
        cluster, disks, work, resource, limit, unlimited_rate=unlimited_rate, seconds=options.seconds
    )
    with scarce(resource, cluster, disks, limit):
        for _ in range(options.pairs):
            peaks.append(asyncio.run(measure(cluster, {work: 0}, options.seconds)) if peaks else first)
            idle_names |= cluster.wait_until_idle()
            before, began_s = total_use(resource, cluster, disks[0]), time.monotonic()
            outcome, named = asyncio.run(measure_and_diagnose(cluster, {work: peaks[-1].rate or 1}, options.seconds))
            uses.append((total_use(resource, cluster, disks[0]) - before) / (time.monotonic() - began_s))
            loaded.append(outcome)
            names.update(named)
            idle_names |= cluster.wait_until_idle()
    peak, rate = mean(one.rate for one in peaks), mean(one.rate for one in loaded)
    latencies_s = sorted(seconds for one in loaded for seconds in one.latencies_s)
    p99_s, memory = latencies_s[len(latencies_s) * 99 // 100], max(one.memory_mib for one in loaded)
    used, expected = mean(uses) / limit, BOTTLENECKS[resource]
    if resource == "cpu" and WORKS[work].has_engine:  # the engine's process is what lacks CPU time
        expected = expected | {"engine"}
    timings = {
        f"throughput is below {THROUGHPUT_MIN} of the peak": rate < THROUGHPUT_MIN * peak,
        f"the light client's p99 is above {P99_S_MAX} s": p99_s > P99_S_MAX,
        f"most diagnoses are not {' or '.join(sorted(expected))}": 2 * sum(names[one] for one in expected)
        <= names.total(),
        f"idle nodes name {', '.join(sorted(idle_names))}": bool(idle_names),
    }
    problems = [problem for one in (*peaks, *loaded) for problem in one.problems]
    problems += [problem for problem, applies in timings.items() if applies and options.timings]
    if elections := cluster.terms() - terms:
        problems.append(f"{elections} elections")
    rates = f"{describe_limit(resource, limit):>12}{peak:9,.0f} {rate:9,.0f} {rate / (peak or 1):6.2f}"
    used_text = "-" if resource == "cpu" else f"{used:.0%}"
    named_text = ", ".join(name for name, _ in names.most_common())
    return f"{rates} {p99_s:6.2f} {memory:5}/{cluster.limit_mib:<4} {used_text:>4} {named_text}", problems


def run_setup(directory: Path, setup: str, options: argparse.Namespace) -> int:
    """Runs and prints the setup's cells, and returns how many have failed."""
    nodes, failed = SETUPS[setup][0], 0
    resources = [one for one in options.scarce or RESOURCES if one != "link" or nodes > 1]
    cells = {work: [one for one in resources if one in WORKS[work].needs] for work in options.work or WORKS}
    if not any(cells.values()):
        return 0
    with ExitStack() as stack:
        disks = [stack.enter_context(volume.LimitedVolume(directory / f"volume-{n + 1}")) for n in range(nodes)]
        for node, disk in enumerate(disks, 1):
            (disk.path / "data").mkdir()
            (directory / f"node-{node}").symlink_to(disk.path / "data")
        settings = {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
        cluster = stack.enter_context(running(directory, setup, settings))
        for work in filter(cells.get, cells):
            cluster.set_up([("FLUSHALL",), *WORKS[work].setup])
            rate, limits = run_unlimited(cluster, disks[0], work, options.disk_mb)
            for resource in cells[work]:
                figures, problems = run_cell(
                    cluster, disks, work, resource, limits[resource], unlimited_rate=rate, options=options
                )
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
    parser.add_argument("--pairs", type=int, default=2, help="of runs at the peak and under overload, in each cell")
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
    for setup in options.setup or SETUPS:
        try:
            failed += run_setup(directory / setup, setup, options)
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
