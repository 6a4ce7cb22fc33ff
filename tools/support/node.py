"""Starts, inspects, stops and kills one real node, for tests, drills, benchmarks and releases.

Nothing outlives the `with` block. A node has the same ports at every start, so a client finds it after a restart.
It runs without capabilities even if root starts it, as it does in the image and in Kubernetes.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Self

from nodedb_node.cli.http import http_get
from tools.support import live, starts
from tools.support.ports import free_ports

if TYPE_CHECKING:
    import redis

ROOT = Path(__file__).resolve().parents[2]
HOST = "127.0.0.1"
READY_S = 60.0
REPLY_S = 90.0  # by default, redis-py sends a command again after 5 s
VERB_S = 600.0
PROGRAM = ("-P", "-m", "nodedb_node")


class Failed(Exception):
    """An operation on a node or a cluster has failed. The message is meant for the user."""


class Node:
    """One data directory and the node on it. Settings by `section.key`: Node(dir, {"ring.bytes": 1 << 20}).

    `program` has the interpreter's arguments. `privileged` keeps root's capabilities, for tests of their effects.
    """

    defaults: ClassVar[Mapping[str, str]] = {}  # environment variables that `settings` and `env` override

    def __init__(
        self,
        directory: Path,
        settings: dict[str, object] | None = None,
        *,
        workers: int = 1,
        program: tuple[str, ...] = PROGRAM,
        env: dict[str, str] | None = None,
        port: int = 0,
        privileged: bool = False,
    ) -> None:
        self.directory = directory
        self.data_dir = directory / "data"
        self.log_file = directory / "node.log"
        self.workers = workers
        self.settings = {"peers.port": 0, "peers.worker_port": 0} | (settings or {})
        self.python, self.program = sys.executable, program
        self.wrapper = [] if privileged else without_capabilities()  # programs that execute the rest of the command
        self.extra_env = env or {}
        self.process: subprocess.Popen[bytes] | None = None
        self.port = port or free_ports(max(16, 2 + workers))
        self.http_port, self.worker_ports = self.port + 1, [self.port + 2]  # further workers use the next ports
        self.peer_port = self.peer_worker_port = 0  # 0 means any free port
        self._starts_at = 0

    # ---- starting and stopping ----

    def start(self, *arguments: str, wait: bool = True, by: Sequence[str] = (), detached: bool = False) -> Self:
        """Starts the node, and by default returns once it serves.

        `by` replaces the command `nodedb-node start`. A `detached` node gets no signals from the terminal.
        """
        assert self.process is None, "it runs already"
        self._starts_at = self.log_file.stat().st_size if self.log_file.exists() else 0
        starts.count_node_start()
        with open(self.log_file, "ab") as log:
            self.process = subprocess.Popen(
                [*(by or [*self.command(), "start"]), *self._flags(), *arguments],
                cwd=self.directory,
                env=self.environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=detached,
            )
        if wait:
            self.wait_ready()
        return self

    def command(self) -> list[str]:
        """Returns the command line that stands for `nodedb-node`."""
        return [*self.wrapper, self.python, *self.program]

    def _flags(self) -> list[str]:
        flags = ["--data-dir", self.data_dir, "--workers", self.workers, "--http-port", self.http_port]
        flags += ["--port", self.port, "--worker-port", self.worker_ports[0]]
        flags += ["--peer-port", self.peer_port, "--peer-worker-port", self.peer_worker_port]
        return [str(word) for word in flags]

    def environment(self) -> dict[str, str]:
        env = {name: value for name, value in os.environ.items() if not name.startswith("NODEDB_")}
        env |= _without_flapping_wait(self.extra_env.get("PYTHONPATH", str(ROOT))) | dict(self.defaults)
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

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process is not None:
            self.kill()
        if found := reported_differences(self.log_file):
            raise Failed(found)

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

    def metric(self, name: str) -> float:
        """Returns the sum of a metric's samples. `name` lacks `nodedb_`, and may go on with the first labels."""
        wanted = f"nodedb_{name}" if "{" in name else (f"nodedb_{name} ", f"nodedb_{name}{{")
        lines = http_get(HOST, self.http_port, path="/metrics").decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(wanted))

    # ---- use ----

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Runs a subcommand of `nodedb-node` on this node's data directory."""
        argv = [*self.command(), *map(str, words), "--data-dir", str(self.data_dir)]
        return subprocess.run(argv, env=self.environment(), capture_output=True, text=True, timeout=VERB_S)

    def verb(self, *words: object) -> str:
        """Like `run`, but returns the output, and raises Failed if the subcommand exits with an error."""
        return output_of(self.run(*words))

    def client(self, port: int | None = None, **options: object) -> redis.Redis:
        """A redis-py client of the shared port, or of another."""
        import redis  # tools/cluster runs without the tests' packages

        return redis.Redis(host=HOST, port=port or self.port, **{"socket_timeout": REPLY_S} | options)


def reported_differences(log_file: Path) -> str:
    """Returns the lines in which a node has said that replicas differ. Healing must not hide such a fault."""
    lines = log_file.read_text(errors="replace").splitlines() if log_file.is_file() else []
    return "".join(f"{log_file.name}: {line}\n" for line in lines if "replicas differ, and" in line)


def _without_flapping_wait(checkout: str) -> dict[str, str]:
    """Tests and drills kill a node many times, and wait until it leads again. Older versions refuse the setting."""
    settings = Path(checkout, "nodedb_node/config.py")
    is_known = settings.is_file() and "flapping_wait_ms" in settings.read_text()
    return {"NODEDB_PLACEMENT_FLAPPING_WAIT_MS": "0"} if is_known else {}


def _format_setting(value: object) -> str:
    if isinstance(value, list):
        return ",".join(str(item) for item in value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def without_capabilities() -> list[str]:
    """Returns the prefix of a command line that drops root's capabilities.

    In another user's checkout, root keeps the one that it needs to use the files.
    """
    if os.geteuid():
        return []
    is_foreign = any(path.stat().st_uid for path in (ROOT, *ROOT.parents))
    return ["setpriv", "--inh-caps=-all", "--bounding-set=-all" + ",+dac_override" * is_foreign]


def output_of(done: subprocess.CompletedProcess[str]) -> str:
    """Returns what a subcommand has printed. Raises Failed if it has exited with an error."""
    if done.returncode:
        raise Failed(done.stderr.strip() or done.stdout.strip())
    return done.stdout


def alive(pid: int) -> bool:
    """Whether any thread of the process runs. Its files, locks and ports stay open until the last one has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return False
    state, threads = fields[0], int(fields[17])
    return state not in ("Z", "X") or threads > 1


def wait_for[T](condition: Callable[[], T], what: str, seconds: float = 30.0) -> T:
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


def poll_interval(waited_s: float) -> float:
    """Returns the pause before a condition is checked again. It grows, because each check takes CPU from the nodes."""
    return min(0.005 + waited_s / 10, 0.2)
