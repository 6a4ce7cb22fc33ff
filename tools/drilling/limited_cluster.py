"""The clusters that `tools/drill overload` loads. Does I/O: starts nodes, and mounts their data directories."""

from __future__ import annotations

import re
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import msgspec

from nodedb_node.admin.activity import TopReport
from nodedb_node.client import SLOT_ORDER
from tools.bench.proc import process_cpu_seconds, process_tree
from tools.drilling.loads import Command
from tools.support import live, volume
from tools.support.cluster import MIB, LocalCluster
from tools.support.node import HOST, Failed, Node, wait_for
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply

SETUPS = {"one-worker": (1, 1), "four-workers": (1, 4), "three-nodes": (3, 1)}  # (nodes, workers of each)
SETTINGS = {"NODEDB_KEYS_BUILT_IN_FAMILIES": "off", "NODEDB_STORE_MEMORY_BYTES_MAX": "auto"}
NODE_MIB, WORKER_MIB = 128, 512
IDLE_CORES, IDLE_BYTES = 0.2, 500_000  # the most that an idle node uses, and writes in a second
SAMPLE_S, IDLE_S, PATIENCE_S = 0.2, 10.0, 120.0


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
            link.call(*SLOT_ORDER)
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
