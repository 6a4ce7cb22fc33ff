"""Starts and stops the servers of a benchmark: nodes and redis-server.

Invariant: stop() leaves no process of the server behind. Redis runs durable: each write is in a synced append-only file
before its reply, and nothing rewrites that file during a measurement.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from nodedb_node.loadtest.crew import ClientOptions, GeneratorPool, PhaseResult, TargetServer
from nodedb_node.loadtest.mixes import CommandTemplate, compile_template
from nodedb_node.native.load import IntervalCounts, LoadPhase
from tools.bench import proc
from tools.support import raw
from tools.support.node import HOST, Node
from tools.support.ports import free_ports

READY_DEADLINE_S = 30.0
STOP_DEADLINE_S = 12.0
SLICE_S = 0.05


def benchmark_key(number: int) -> bytes:
    """The name that redis-benchmark -r gives to this key."""
    return b"key:%012d" % number


def fill_keys(port: int, keys: int, value_bytes: int) -> None:
    raw.set_all(port, map(benchmark_key, range(keys)), b"v" * value_bytes)


def send_paced_sets(
    port: int,
    rate: float,
    seconds: float,
    meanwhile: Callable[[float], None],
    on_slice: Callable[[IntervalCounts], None] = lambda _: None,
    keys: int = 1_000_000,
) -> PhaseResult:
    """Has the load test's generator send `rate` SETs of 64 bytes a second to the keys of `fill_keys`, while a thread
    runs `meanwhile(start time)`. `on_slice` gets the replies of every SLICE_S."""
    ops = (compile_template("set", CommandTemplate("SET __key__ __data__", family="key"), 1, prefix=""),)
    phase = LoadPhase(
        ops=ops, order="uniform", keys=keys, sizes=(64,), seconds=seconds, rate=rate, slice_seconds=SLICE_S
    )
    clients = ClientOptions(
        targets=(TargetServer("127.0.0.1", port),), count=50, pipeline=64, processes=1, seed=random.getrandbits(32)
    )
    with contextlib.closing(GeneratorPool(clients)) as generator, ThreadPoolExecutor(1) as pool:
        observer = pool.submit(meanwhile, time.monotonic())
        result = generator.run(phase, on_slice)
        observer.result()
    return result


@dataclass
class Server:
    """One server process tree; subclasses say how it is started."""

    name: str
    directory: Path
    port: int = 0
    process: subprocess.Popen[bytes] | None = None
    start_seconds: float = 0.0
    environment: dict[str, str] = field(default_factory=dict)
    wrapper: list[str] = field(default_factory=list)
    """A prefix of the command line, such as a program that sets limits and then executes the server."""
    tree: Path = field(default_factory=lambda: repository_root())
    """The server's working directory. For a node, it is also the checkout whose build runs."""

    def argv(self) -> list[str]:
        raise NotImplementedError

    @property
    def cluster_port(self) -> int:
        """The port to which a cluster client connects first."""
        return self.port

    @property
    def log(self) -> Path:
        return self.directory / "log"

    @property
    def pid(self) -> int:
        assert self.process is not None, "start the server first"
        return self.process.pid

    def start(self) -> None:
        """Start and wait for PONG and the end of loading; start_seconds is the time this took."""
        self.directory.mkdir(parents=True, exist_ok=True)
        if not self.port:
            self.port = free_ports(1)
        begun = time.monotonic()
        self.process = self.spawn()
        self.wait_ready(begun + READY_DEADLINE_S)
        self.start_seconds = time.monotonic() - begun

    def spawn(self) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            argv, env = [*self.wrapper, *self.argv()], os.environ | self.environment
            return subprocess.Popen(argv, stdout=log, stderr=log, cwd=self.tree, env=env)

    def wait_ready(self, deadline: float) -> None:
        while time.monotonic() < deadline:
            assert self.process is not None
            if self.process.poll() is not None:
                break
            with contextlib.suppress(OSError):
                if raw.run_command(self.port, b"PING", timeout_s=1.0).startswith(b"+PONG"):
                    return
            time.sleep(0.01)
        tail = self.log.read_text(errors="replace")[-2000:]
        self.stop()
        raise RuntimeError(f"{self.name} did not answer PING; end of its log:\n{tail}")

    def stop(self) -> None:
        if self.process is None:
            return
        members = proc.process_tree(self.process.pid)
        self.process.terminate()
        try:
            self.process.wait(STOP_DEADLINE_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        for pid in members[1:]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process = None

    def kill(self) -> None:
        """Kills all of the server's processes with SIGKILL."""
        for pid in proc.process_tree(self.pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        assert self.process is not None
        self.process.wait()
        self.process = None

    def erase(self) -> None:
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)

    def describe(self) -> str:
        raise NotImplementedError


@dataclass
class RedisServer(Server):
    """A redis-server that syncs every write. If none is on the PATH, Debian's redis-check-rdb runs under that name."""

    def argv(self) -> list[str]:
        options = {
            "port": str(self.port),
            "bind": "127.0.0.1",
            "dir": str(self.directory),
            "appendonly": "yes",
            "appendfsync": "always",
            "auto-aof-rewrite-percentage": "0",
            "save": "",
        }
        words = [word for name, value in options.items() for word in (f"--{name}", value)]
        found = shutil.which("redis-server")
        if found:
            return [found, *words]
        return ["bash", "-c", 'exec -a redis-server /usr/bin/redis-check-rdb "$@"', "redis-server", *words]

    def describe(self) -> str:
        return "redis-server, appendonly yes, appendfsync always, unpinned"


@dataclass
class NodeServer(Server):
    """A nodedb-node server, by default from this checkout."""

    workers: int = 1
    worker_port: int = 0
    http_port: int = 0
    peer_port: int = 0
    """The first of 1 + `workers` ports for other nodes. With 0, they are chosen at each start."""
    options: list[str] = field(default_factory=list)
    """Further options of `nodedb-node start`."""

    def spawn(self) -> subprocess.Popen[bytes]:
        if not self.worker_port:
            self.http_port = free_ports(1)
            self.worker_port = free_ports(self.workers)
        env = os.environ | {"PYTHONPATH": str(self.tree)} | self.environment
        node = Node(self.directory.absolute(), workers=self.workers, env=env, port=self.port)
        node.log_file, node.http_port, node.worker_ports = self.log, self.http_port, [self.worker_port]
        if self.peer_port:
            node.peer_port, node.peer_worker_port = self.peer_port, self.peer_port + 1
        node.python, node.wrapper = python_executable(self.tree), self.wrapper + node.wrapper
        return node.start("--bind", HOST, *self.options, wait=False).process

    @property
    def cluster_port(self) -> int:
        return self.worker_port

    def worker_pids(self) -> list[int]:
        """Process ids of the workers, in their order."""
        return [pid for name, pid in sorted(self.pids_by_role().items()) if name.startswith("worker-")]

    def pids_by_role(self) -> dict[str, int]:
        """Returns the ids of the node's running processes by role: supervisor, control, worker-0 and so on."""
        stats = proc.all_stats()
        tree = proc.process_tree(self.pid, stats)
        return {stats[pid].name.removeprefix("nodedb-"): pid for pid in tree[1:]} | {"supervisor": tree[0]}

    def describe(self) -> str:
        everywhere = sorted(os.sched_getaffinity(0))
        cores = [proc.affinity(pid) for pid in self.worker_pids()]
        pins = ["unpinned" if pin == everywhere else "core " + ",".join(map(str, pin)) for pin in cores]
        return f"{len(cores)} worker(s), {' / '.join(pins) or 'no worker process seen'}"


def repository_root() -> Path:
    return Path(__file__).resolve().parents[2]


def python_executable(tree: Path) -> str:
    local = tree / ".venv" / "bin" / "python"
    return str(local) if local.exists() else sys.executable
