"""A full store with scattered pages on an imitated cloud volume: sustained writes, a reboot, and cold reads. Does I/O.

The data fits in memory. The volume runs at its real speed, so the rates need idle cores.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.table import Table

from nodedb_node.system import read_text
from tools.bench import proc
from tools.bench.cells import BenchCommand, LoadSettings, run_redis_benchmark
from tools.bench.scrape import scrape
from tools.bench.servers import NodeServer, RedisServer, Server, benchmark_key, fill_keys
from tools.support import raw
from tools.support.node import wait_for
from tools.support.ports import free_ports
from tools.support.volume import CLOUD, UNLIMITED, LimitedVolume

Figures = dict[str, float]
VALUE_BYTES, CLIENTS = 100, 50
RUN_REQUESTS = 20_000  # the load is a series of such runs, each with its own rate and p99
WARM_SHARE = 0.05  # of the GETs may still need the disk
WAIT_S = 900.0
SMALL_CHECKPOINTS = {"NODEDB_STORE_DIRTY_BYTES_MAX": "256KiB"}  # they scatter pages as large ones do in hours
NO_PRELOAD = {"NODEDB_STORE_PRELOAD_BYTES_MAX": "0"}


@dataclass
class KvrocksServer(Server):
    """A Kvrocks that syncs every write. It has a thread for each client, so that they can share syncs."""

    program: str = "kvrocks"

    def argv(self) -> list[str]:
        options = {"port": self.port, "dir": self.directory, "workers": CLIENTS, "rocksdb.write_options.sync": "yes"}
        return [self.program, "--bind", "127.0.0.1", *(w for k, v in options.items() for w in (f"--{k}", str(v)))]


class AgedStore:
    """One server on its volume."""

    def __init__(self, server: Server, volume: LimitedVolume, keys: int) -> None:
        self._server, self._volume, self._keys = server, volume, keys
        self._settings = server.environment

    def fill(self) -> None:
        self._start({})
        fill_keys(self._server.port, self._keys, VALUE_BYTES)
        self._restart(SMALL_CHECKPOINTS)
        self._send("set", self._keys // 8)
        self._restart({})

    def sustain_writes(self, seconds: float) -> Figures:
        self._volume.limit(CLOUD)
        runs, before, began_s = list[Figures](), self._volume.traffic(), time.monotonic()
        checkpoints = self._metric("store_checkpoints_total")
        while time.monotonic() < began_s + seconds:
            runs.append(self._send("set", RUN_REQUESTS))
        return {
            "SETs a second": statistics.harmonic_mean([run["rps"] for run in runs]),
            "in the slowest run": min(run["rps"] for run in runs),
            "p99 of the median run, ms": statistics.median(run["p99_latency_ms"] for run in runs),
            "p99 of the worst run, ms": max(run["p99_latency_ms"] for run in runs),
            "bytes written per SET": self._volume.traffic().since(before).written_bytes / RUN_REQUESTS / len(runs),
            "checkpoints ended": self._metric("store_checkpoints_total") - checkpoints,
        }

    def reboot(self) -> Figures:
        began_s = self._start_cold({})
        wait_for(lambda: self._reads_per_get(5000) < WARM_SHARE, "a warm cache", WAIT_S)
        return {"from a kill to warm reads, s": time.monotonic() - began_s}

    def read_cold(self) -> Figures:
        """Measures a node as if its store were too large to be preloaded."""
        self._restart({})
        self._start_cold(NO_PRELOAD)
        figures = {"disk requests per cold GET": self._reads_per_get(max(CLIENTS, self._keys // 1000))}
        self._start_cold(NO_PRELOAD)
        began_s, cursor = time.monotonic(), b""
        with raw.RawConnection(self._server.port, timeout_s=WAIT_S) as link:
            while cursor != b"0":
                cursor = link.run(b"SCAN", cursor or b"0", b"COUNT", b"1000").split(b"\r\n", 3)[2]
        data_bytes = self._keys * (len(benchmark_key(0)) + VALUE_BYTES)
        figures["cold SCAN, MB of data a second"] = data_bytes / (time.monotonic() - began_s) / 1e6
        self._start_cold(NO_PRELOAD)
        return figures | {"cold backup, MB/s": self._back_up()}

    def _back_up(self) -> float:
        data_dir = next(self._server.directory.rglob("node.json")).parent
        words = [sys.executable, "-m", "nodedb_node", "backup", "--data-dir", str(data_dir), "-"]
        with subprocess.Popen(words, stdout=subprocess.PIPE) as backup:
            assert backup.stdout is not None
            size, began_s = 0, time.monotonic()
            while piece := os.read(backup.stdout.fileno(), 1 << 20):
                size, seconds = size + len(piece), time.monotonic() - began_s
        if backup.returncode:
            raise RuntimeError(f"the backup has exited with {backup.returncode}")
        return size / seconds / 1e6

    def _send(self, command: str, requests: int) -> Figures:
        load = LoadSettings(connections=CLIENTS, value_bytes=VALUE_BYTES, keys=self._keys, seconds=WAIT_S)
        return run_redis_benchmark(self._server, BenchCommand(command, 1), load, requests)

    def _reads_per_get(self, requests: int) -> float:
        before = self._volume.traffic()
        self._send("get", requests)
        return self._volume.traffic().since(before).reads / requests

    def _metric(self, name: str) -> float:
        return scrape(self._server.http_port).total(name) if isinstance(self._server, NodeServer) else 0

    def _restart(self, settings: dict[str, str]) -> None:
        """Restarts without limits, and waits until a node has nothing left to replay."""
        self._volume.limit(UNLIMITED)
        self._server.stop()
        self._start(settings)
        if isinstance(self._server, NodeServer):
            wait_for(lambda: self._metric("store_rows") == self._keys, "all workers", WAIT_S)
            wait_for(lambda: self._metric("store_dirty_rows") == 0, "a checkpoint", WAIT_S)

    def _start_cold(self, settings: dict[str, str]) -> float:
        """Kills the server, and starts it with an empty page cache. Returns when the start began."""
        self._volume.limit(UNLIMITED)
        pids = proc.process_tree(self._server.pid)
        self._server.kill()
        wait_for(lambda: not any(read_text(f"/proc/{pid}/maps") for pid in pids), "the processes' end", WAIT_S)
        for path in filter(Path.is_file, self._server.directory.rglob("*")):
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        self._volume.limit(CLOUD)
        began_s = time.monotonic()
        self._start(settings)
        return began_s

    def _start(self, settings: dict[str, str]) -> None:
        server = self._server
        server.environment = self._settings | settings
        server.port = server.port or free_ports(1)
        server.log.unlink(missing_ok=True)
        server.process = server.spawn()
        server.wait_ready(time.monotonic() + WAIT_S)
        if isinstance(server, NodeServer):
            wait_for(lambda: "msg=ready" in server.log.read_text(), "all workers", WAIT_S)


def measure(
    base: Path, worker_counts: Sequence[int], page_sizes: Sequence[str], kvrocks: str | None, keys: int, seconds: float
) -> Iterator[tuple[str, Figures]]:
    """Measures one server after the other, each on a new volume."""
    path = base / "volume"
    servers: list[Server] = [RedisServer("Redis", path)]
    servers += [KvrocksServer("Kvrocks", path, program=kvrocks)] if kvrocks else []
    servers += [
        NodeServer(f"workers {n}, pages {size}", path, workers=n, environment={"NODEDB_STORE_PAGE_BYTES": size})
        for n in worker_counts
        for size in page_sizes
    ]
    for server in servers:
        with LimitedVolume(path) as volume:
            volume.callback(server.stop)
            volume.callback(volume.limit, UNLIMITED)
            store = AgedStore(server, volume, keys)
            store.fill()
            figures = store.sustain_writes(seconds) | store.reboot()
            yield server.name, figures | (store.read_cold() if isinstance(server, NodeServer) else {})


def results_table(found: dict[str, Figures]) -> Table:
    table = Table("", *found)
    for name in dict.fromkeys(name for figures in found.values() for name in figures):
        table.add_row(name, *(f"{figures[name]:,.1f}" if name in figures else "" for figures in found.values()))
    return table
