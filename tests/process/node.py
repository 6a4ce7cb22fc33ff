"""Starts, inspects, stops and kills a real node for a test.

Invariant: nothing outlives the `with` block; ports are the same at every start of one Node, so that
a client finds it after a restart. Waiting is for a condition with a deadline, never for a time.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import redis

from tools.support import live, starts
from tools.support.cluster import SHARED_DISK, Failed, alive, poll_interval
from tools.support.ports import free_ports
from tools.support.wire import ErrorReply

ROOT = Path(__file__).resolve().parents[2]
READY_S = 60.0
REPLY_S = 90.0  # by default, redis-py sends a command again after 5 s
T = TypeVar("T")
# Several tests run at once. Zeroing log files of the default size would be most of what they write to disk.
# With pinning, the first worker of every node would run on the same core.
BUSY_MACHINE = {
    "NODEDB_WAL_SEGMENT_BYTES": str(20 << 20),
    "NODEDB_SUPERVISE_STALL_MS": "60000",
    "NODEDB_CPU_PIN": "false",
    "NODEDB_PLACEMENT_SLOW_DISK_MS": "500",
    "NODEDB_PLACEMENT_SLOW_LINK_MS": "1000",
}
PATIENT = {"clients.deadline_ms": 60_000}  # for tests that are not about the commands' deadline


def wait_for(condition: Callable[[], T], what: str, seconds: float = 30.0) -> T:
    """Polls the condition and returns its first true value. Raises AssertionError with `what` after `seconds`."""
    began = time.monotonic()
    while True:
        value = condition()
        if value:
            return value
        waited = time.monotonic() - began
        if waited > seconds:
            raise AssertionError(f"not within {seconds} s: {what}")
        time.sleep(poll_interval(waited))


def retried(call: Callable[[], T], errors: str = "^(UNKNOWN|DEADLINE|OVERLOAD)") -> T:
    """Repeats an idempotent call while it raises or returns an error that matches `errors`, and returns its result.

    One slow sync of a busy machine is enough to miss a deadline that a test has shortened.
    """

    def attempt() -> list[T]:
        try:
            reply = call()
        except (redis.ResponseError, Failed) as error:
            if re.search(errors, str(error)):
                return []
            raise
        return [] if isinstance(reply, ErrorReply) and re.search(errors, str(reply)) else [reply]

    return wait_for(attempt, f"a reply other than {errors}", REPLY_S)[0]


class Node:
    """One data directory and the node on it. Settings by `section.key`: Node(dir, {"ring.bytes": 1 << 20})."""

    def __init__(
        self,
        directory: Path,
        settings: dict[str, object] | None = None,
        *,
        workers: int = 1,
        program: tuple[str, ...] = ("-m", "nodedb_node"),
        env: dict[str, str] | None = None,
    ) -> None:
        self.directory = directory
        self.data_dir = directory / "data"
        self.log_file = directory / "node.log"
        self.workers = workers
        self.settings = {"peers.port": 0, "peers.worker_port": 0} | (settings or {})  # 0 means any free port
        self.program = program
        self.extra_env = env or {}
        self.process: subprocess.Popen[bytes] | None = None
        self.port = free_ports()
        self.http_port, self.worker_ports = self.port + 1, [self.port + 2]  # further workers use the next ports
        self._starts_at = 0

    # ---- starting and stopping ----

    def start(self, *arguments: str, wait: bool = True) -> "Node":
        """Start the node; by default return once it serves."""
        assert self.process is None, "it runs already"
        self._starts_at = self.log_file.stat().st_size if self.log_file.exists() else 0
        argv = [sys.executable, *self.program, "start", *self._flags(), *arguments]
        starts.count_node_start()
        with open(self.log_file, "ab") as log:
            self.process = subprocess.Popen(
                argv, cwd=self.directory, env=self.environment(), stderr=log, stdout=log, stdin=subprocess.DEVNULL
            )
        if wait:
            self.wait_ready()
        return self

    def _flags(self) -> list[str]:
        flags = ["--data-dir", str(self.data_dir), "--workers", str(self.workers), "--http-port", str(self.http_port)]
        flags += ["--port", str(self.port), "--worker-port", str(self.worker_ports[0])]
        return [*flags, "--peer-port", "0", "--peer-worker-port", "0"]

    def environment(self) -> dict[str, str]:
        env = {name: value for name, value in os.environ.items() if not name.startswith("NODEDB_")}
        env |= SHARED_DISK | BUSY_MACHINE
        env |= {
            f"NODEDB_{key.replace('.', '_').upper()}": _format_setting(value) for key, value in self.settings.items()
        }
        return env | {"PYTHONPATH": str(ROOT)} | self.extra_env

    def wait_ready(self, seconds: float = READY_S) -> None:
        """Waits until every process serves. Fails with the node's log if the node exits instead."""

        def find_ready_line() -> str | None:
            line = self.find_log(r"process=supervisor msg=ready .*")
            assert line or self.running, f"the node ended with {self.process and self.process.poll()}:\n{self.log()}"
            return line

        line = wait_for(find_ready_line, "the node to be ready", seconds)
        fields = dict(pair.split("=", 1) for pair in line.split() if "=" in pair)
        self.port = int(fields["clients"].rpartition(":")[2])
        self.http_port = int(fields["http"].rpartition(":")[2])
        self.worker_ports = [int(port) for port in fields["workers"].split(",")]

    def stop(self, seconds: float = 15.0) -> int:
        """Stops the node with SIGTERM, and returns its exit code."""
        self.signal(signal.SIGTERM)
        return self.wait(seconds)

    def kill(self) -> None:
        """Kills the supervisor with SIGKILL, and waits until its children have exited too."""
        pids = list(self.pids().values())
        self.signal(signal.SIGKILL)
        self.wait(10.0)
        wait_for(lambda: not any(alive(pid) for pid in pids), "children to die with their supervisor")

    def kill_all(self) -> None:
        """Kills all processes at once with SIGKILL. Unlike a power cut, this keeps the page cache."""
        pids = [self.pid, *self.pids().values()]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.wait(10.0)
        wait_for(lambda: not any(alive(pid) for pid in pids), "all processes to die")

    def signal(self, number: int) -> None:
        assert self.process is not None, "it does not run"
        self.process.send_signal(number)

    def wait(self, seconds: float) -> int:
        """Waits until the supervisor has exited, and returns its exit code."""
        assert self.process is not None, "it does not run"
        code = self.process.wait(seconds)
        self.process = None
        return code

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        if self.process is not None:
            self.kill()

    # ---- inspection ----

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        assert self.process is not None, "it does not run"
        return self.process.pid

    def pids(self) -> dict[str, int]:
        """Returns the ids of the supervisor's children by name: control, worker-0 and so on."""
        found = live.children(self.pid).items()
        return {name.removeprefix("nodedb-"): pid for pid, name in found if name.startswith("nodedb-")}

    def log(self) -> str:
        """What the node has logged since its last start."""
        with open(self.log_file, "rb") as file:
            file.seek(self._starts_at)
            return file.read().decode(errors="replace")

    def find_log(self, pattern: str) -> str | None:
        """The last line since the start that the pattern is found in."""
        lines = [line for line in self.log().splitlines(keepends=True) if re.search(pattern, line)]
        return lines[-1] if lines and lines[-1].endswith("\n") else None

    def wait_log(self, pattern: str, seconds: float = 30.0) -> str:
        return wait_for(lambda: self.find_log(pattern), f"the log to say {pattern}", seconds)

    def client(self, port: int | None = None, **options: object) -> "redis.Redis":
        """A redis-py client of the shared port, or of another."""
        return redis.Redis(host="127.0.0.1", port=port or self.port, **{"socket_timeout": REPLY_S} | options)


def _format_setting(value: object) -> str:
    if isinstance(value, list):
        return ",".join(str(item) for item in value)
    return str(value).lower() if isinstance(value, bool) else str(value)


@contextlib.contextmanager
def node(directory: Path, settings: dict[str, object] | None = None, **options: object) -> Iterator[Node]:
    """Runs a node for the duration of the block."""
    with Node(directory, settings, **options) as one:  # type: ignore[arg-type]
        yield one.start()
