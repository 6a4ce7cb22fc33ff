"""Offers nodes ten times the work that they can take, with default deadlines and without key families. Needs root.

    tools/drill overload                        every cell, in about 45 minutes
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
- the nodes name a bottleneck when idle, or do not name the scarce resource under overload.

A small machine may lack the CPU time to exhaust even 4 MB/s, 100 requests a second or 10 Mbit/s. The drill then slows
the resource further, and the bound on the p99 grows by the same factor.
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
from collections.abc import Awaitable, Collection, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import mean

import msgspec

from nodedb_node.admin.activity import TopReport
from nodedb_node.config import WalSection
from nodedb_node.errors import StartError
from tools.bench.proc import process_cpu_seconds, process_tree
from tools.drilling.drill import isolate_network
from tools.drilling.loads import WORKS, Command, Load, Tally, use_lightly
from tools.support import live, volume
from tools.support.cluster import MIB, LocalCluster
from tools.support.node import HOST, Failed, Node, wait_for
from tools.support.ports import free_ports
from tools.support.resident import resident_free_memory
from tools.support.wire import Connection, ErrorReply

SETUPS = {"one-worker": (1, 1), "four-workers": (1, 4), "three-nodes": (3, 1)}  # (nodes, workers of each)
DISK_RESOURCES, OTHER_RESOURCES = ("disk-bytes", "disk-requests"), ("link", "cpu")
RESOURCES = DISK_RESOURCES + OTHER_RESOURCES
SETTINGS = {"NODEDB_KEYS_BUILT_IN_FAMILIES": "off", "NODEDB_STORE_MEMORY_BYTES_MAX": "auto"}
DIRTY_SETTING, EARLY_DIRTY_BYTES = "NODEDB_STORE_DIRTY_BYTES_MAX", MIB
NODE_MIB, WORKER_MIB = 128, 512
NEW_SEGMENTS = 5  # a log reuses its files after it has written this many
RESIDENT_MIB = 4096  # about the most that the nodes and their data take
SCARCE_PART = 0.25  # of the unlimited use, but within the next bounds
DISK_BYTES_MIN, REQUESTS_MIN, REQUESTS_MAX = 4e6, 100, 300  # per second
LINK_BYTES_MIN, LINK_BYTES_MAX = 1.25e6, 12.5e6  # shared by all lanes
LIMITS_MIN = {"disk-bytes": DISK_BYTES_MIN, "disk-requests": REQUESTS_MIN, "link": LINK_BYTES_MIN, "cpu": 0}
SCARCE_RATE = 0.5  # that limit is halved while the work keeps this part of its throughput,
SCARCE_USE = 0.9  # or uses less than this part of the limit
HALVINGS_MAX = {"disk-bytes": 4, "disk-requests": 2, "link": 3, "cpu": 0}
TRIAL_S, SHARED_S, SAMPLE_S, IDLE_S, PATIENCE_S = 1.0, 3.0, 0.2, 10.0, 120.0
SETTLING_PART = 0.2  # of a run; its rate is taken afterwards, when the queues have filled
IDLE_CORES, IDLE_BYTES = 0.2, 500_000  # the most that an idle node uses, and writes in a second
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

    def wait_for_background_work(self, disks: Sequence[volume.LimitedVolume]) -> None:
        """Waits for the checkpoints, and for the removal of deleted rows."""
        wait_for(partial(self._is_at_rest, disks), "the end of the background work", PATIENCE_S)

    def cpu_seconds(self) -> float:
        return sum(process_cpu_seconds(pid) for node in self.numbers for pid in process_tree(self.pid(node)))

    def _is_at_rest(self, disks: Sequence[volume.LimitedVolume]) -> bool:
        def use() -> tuple[float, int]:
            return self.cpu_seconds(), sum(disk.traffic().written_bytes for disk in disks)

        before = use()
        time.sleep(SAMPLE_S)
        cores, written = ((now - then) / SAMPLE_S / len(self.numbers) for now, then in zip(use(), before, strict=True))
        return cores <= IDLE_CORES and written <= IDLE_BYTES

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
    """Returns the memory of a node that the kernel cannot drop, apart from data files that are kept in memory."""
    anonymous = shared = 0
    for pid in process_tree(supervisor):
        with suppress(*live.GONE):
            sizes = dict(re.findall(r"Rss(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
            anonymous, shared = anonymous + int(sizes.get("Anon", 0)), max(shared, int(sizes.get("Shmem", 0)))
    with suppress(*live.GONE):  # the supervisor maps what the processes share, and no data file
        mapped = re.findall(r"^(\w+)-(\w+) ...s ", Path(f"/proc/{supervisor}/maps").read_text(), re.MULTILINE)
        shared = min(shared, sum(int(end, 16) - int(start, 16) for start, end in mapped) >> 10)
    return (anonymous + shared) >> 10


@dataclass
class Outcome:
    rate: float
    cores: float  # what the nodes have used meanwhile
    latencies_s: list[float]  # of the light clients
    memory_mib: int
    problems: list[str]
    names: Sequence[str] = ()  # the bottleneck that each node has named meanwhile
    idle_names: Collection[str] = ()  # those that they still named afterwards
    used: float = 0  # the part of the scarce resource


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
    samples = [(time.monotonic(), 0.0, cluster.cpu_seconds())]
    while time.monotonic() - light.began_s < (seconds if all(one.done for one in tallies.values()) else PATIENCE_S):
        await asyncio.sleep(SAMPLE_S)
        memory = max(memory, *map(memory_mib, supervisors))
        samples.append((time.monotonic(), sum(load.tally.done for load in loads.values()), cluster.cpu_seconds()))
        first = samples[int(len(samples) * SETTLING_PART)]
        passed_s, done, cpu_s = (now - then for now, then in zip(samples[-1], first, strict=True))
        rate, cores = done / passed_s, cpu_s / passed_s
        if rate > rate_max and light.done and time.monotonic() - light.began_s > TRIAL_S:
            break
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    problems = [f"{name}: {count} × {error}" for name, one in tallies.items() for error, count in one.errors.items()]
    problems += [f"{name}: no reply" for name, one in tallies.items() if not one.done]
    if memory > cluster.limit_mib:
        problems.append(f"a node held {memory} MiB, and its limit is {cluster.limit_mib}")
    return Outcome(rate, cores, latencies_s, memory, problems)


async def _note_failure(client: Awaitable[None], tally: Tally) -> None:
    try:
        await client
    except* Exception as failures:  # noqa: BLE001 - it is reported
        tally.note_error(repr(failures.exceptions[0]))


async def measure_and_diagnose(cluster: LimitedCluster, peaks: dict[str, float], seconds: float) -> Outcome:
    """Like `measure`, and also asks each node for its bottleneck meanwhile."""
    names = asyncio.gather(*(asyncio.to_thread(cluster.bottleneck, node, 0.9 * seconds) for node in cluster.numbers))
    return replace(await measure(cluster, peaks, seconds), names=await names)


def describe_limit(resource: str, limit: float) -> str:
    texts = f"{limit / 1e6:.1f} MB/s", f"{limit:.0f}/s", f"{limit * 8e-6:.1f} Mbit/s", "1 core"
    return texts[RESOURCES.index(resource)]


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
        if not WORKS[self.work].setup:  # the other kinds would need another warm-up
            self.cluster.set_up([("FLUSHALL",)])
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
            sent = re.search(r"Sent (\d+) bytes", _traffic_control("-s class show dev lo"))
            return int(sent[1]) if sent else self.cluster.lane_bytes()  # only the first includes the packets' headers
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


@contextmanager
def scarce(resource: str, cluster: LocalCluster, disks: Sequence[volume.LimitedVolume], limit: float) -> Iterator[None]:
    with ExitStack() as stack:
        if resource == "cpu":
            stack.enter_context(one_core([cluster]))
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


@contextmanager
def one_core(clusters: Sequence[LocalCluster]) -> Iterator[None]:
    """Confines the nodes to one core, and everything else that the drill runs to the others."""
    cores, nodes = os.sched_getaffinity(0), [cluster.pid(node) for cluster in clusters for node in cluster.numbers]
    try:
        _set_cores([os.getpid()], cores - {max(cores)} or cores)
        _set_cores(nodes, {max(cores)})
        yield
    finally:
        _set_cores([os.getpid(), *nodes], cores)


def _traffic_control(words: str) -> str:
    return subprocess.run(["tc", *words.split()], check=True, stdout=subprocess.PIPE, text=True).stdout


def _set_cores(parents: Sequence[int], cores: set[int]) -> None:
    for pid in (pid for parent in parents for pid in process_tree(parent)):
        for thread in live.thread_files(pid, "comm"):
            with suppress(*live.GONE):
                os.sched_setaffinity(thread, cores)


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
        outcomes = asyncio.run(measure_both())
    for cell in cells:
        cell.cluster.wait_until_idle()
    return outcomes


def run_cell(cell: Cell, unlimited_rate: float, options: argparse.Namespace) -> tuple[str, list[str]]:
    """Returns the cell's figures and its problems."""
    cluster, work, resource, terms = cell.cluster, cell.work, cell.resource, cell.terms()
    peaks, loaded = alternate(cell, find_limit(cell, unlimited_rate, options.seconds), options)
    problems = [problem for one in (*peaks, *loaded) for problem in one.problems]
    peak, rate = mean(one.rate for one in peaks), mean(one.rate for one in loaded)
    if cell.twin:
        cells = cell, replace(cell, cluster=cell.twin)
        shared = [share_core(cells, peaks[0]), share_core(cells[::-1], peaks[0])]
        problems += [problem for pair in shared for one in pair for problem in one.problems]
        # Sharing hides a node's idle time, so the runs alone tell how much of the core it uses.
        peak = mean(one.rate / one.cores for one, _ in shared) * peaks[0].cores
        rate = mean(one.rate / one.cores for _, one in shared) * loaded[0].cores
    names = Counter(name for one in loaded for name in one.names)
    idle_names = {name for one in (*peaks, *loaded) for name in one.idle_names}
    latencies_s = sorted(seconds for one in loaded for seconds in one.latencies_s)
    p99_s, memory = latencies_s[len(latencies_s) * 99 // 100], max(one.memory_mib for one in loaded)
    used, expected = mean(one.used for one in loaded), BOTTLENECKS[resource]
    if resource == "cpu" and WORKS[work].has_engine:  # the engine's process is what lacks CPU time
        expected = expected | {"engine"}
    p99_s_max = P99_S_MAX * max(1, LIMITS_MIN[resource] / cell.limit)
    timings = {
        f"throughput is below {THROUGHPUT_MIN} of the peak": rate < THROUGHPUT_MIN * peak,
        f"the light client's p99 is above {p99_s_max:.2g} s": p99_s > p99_s_max,
        f"most diagnoses are not {' or '.join(sorted(expected))}": 2 * sum(names[one] for one in expected)
        <= names.total(),
        f"idle nodes name {', '.join(sorted(idle_names))}": bool(idle_names),
    }
    problems += [problem for problem, applies in timings.items() if applies and options.timings]
    if elections := cell.terms() - terms:
        problems.append(f"{elections} elections")
    rates = f"{describe_limit(resource, cell.limit):>12}{peak:9,.0f} {rate:9,.0f} {rate / (peak or 1):6.2f}"
    named_text = ", ".join(name for name, _ in names.most_common())
    return f"{rates} {p99_s:6.2f} {memory:5}/{cluster.limit_mib:<4} {used:4.0%} {named_text}", problems


def mount_disks(stack: ExitStack, directory: Path, nodes: int, imitated: bool) -> list[volume.LimitedVolume]:
    """Gives each node its data directory, and returns their volumes if those are imitated."""
    disks, paths = list[volume.LimitedVolume](), [directory / f"volume-{n + 1}" for n in range(nodes)]
    for node, path in enumerate(paths, 1):
        if imitated:
            disks.append(stack.enter_context(volume.LimitedVolume(path)))
        else:
            path.mkdir(parents=True)
            subprocess.run(["mount", "-n", "-t", "tmpfs", "-o", "size=32g", "data", path], check=True)
            stack.callback(subprocess.run, ["umount", "-n", "--lazy", path], check=True)
        (path / "data").mkdir()
        (directory / f"node-{node}").symlink_to(path / "data")
    return disks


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
