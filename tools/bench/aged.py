"""A full store with scattered pages on an imitated cloud volume, beside Redis, PostgreSQL and Kvrocks. Does I/O.

At the volume's real speed, the rates need idle cores. In slow motion, the volume is the limit even where many processes
share few cores, and the figures are scaled back. Timers do not slow down, so their waits then count too little.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from rich.table import Table

from nodedb_node.loadtest.latency import quantile_ms, sum_histograms
from nodedb_node.native.load import IntervalCounts
from nodedb_node.system import read_text
from tools.bench import proc, small_keys
from tools.bench.disk_peers import KvrocksServer, PostgresServer
from tools.bench.scrape import scrape
from tools.bench.servers import NodeServer, RedisServer, Server
from tools.bench.small_keys import ROW_BYTES, WAIT_S
from tools.support import page_cache, raw
from tools.support.cluster import MIB, run_verb
from tools.support.node import Failed, wait_for
from tools.support.ports import free_ports
from tools.support.volume import CLOUD, UNLIMITED, LimitedVolume

Figures = dict[str, float]
Settings = dict[str, str]
PARTS = ("writes", "reboot", "walks", "beyond-memory", "replica")
WARM_SHARE = 0.05  # of the GETs may still need the disk
DATA_PER_MEMORY = 100
COLD_WRITES_S = 20.0
WINDOW_S = 5
CHECKPOINTS_MIN = 3
DIRTY_BYTES = 64 * MIB  # the default of one worker; several share it, or so little data would never start a checkpoint
NO_PRELOAD = {"NODEDB_STORE_PRELOAD_BYTES_MAX": "0"}


class AgedStore:
    """One server on its volume. The subclasses know how to fill and configure theirs."""

    parts: Sequence[str] = ("writes", "beyond-memory")
    row_files = ""  # a pattern for the files that hold rows

    def __init__(self, server: Server, volume: LimitedVolume, keys: int, seconds: float, slowdown: int) -> None:
        self._server, self._volume, self._keys, self._seconds = server, volume, keys, seconds * slowdown
        self._slowdown, self._limits = slowdown, CLOUD.slowed(slowdown)
        self._environment = server.environment
        self._each_second = list[IntervalCounts]()  # of the last load

    def fill(self) -> None:
        raise NotImplementedError

    def _memory_settings(self, size: int) -> Settings:
        raise NotImplementedError

    def _writes_are_sustained(self) -> bool:
        return True

    def writes(self) -> Figures:
        self._volume.limit(self._limits)
        before = self._volume.traffic()
        count, rate = self._send("set", self._seconds, self._writes_are_sustained)
        written = self._volume.traffic().since(before).written_bytes
        figures = {"SETs a second": rate * self._slowdown, "bytes written per SET": written / count}
        length = WINDOW_S * self._slowdown
        windows = [self._each_second[at : at + length] for at in range(len(self._each_second) - length + 1)]
        if windows:
            histograms = (sum_histograms([one.latency for one in window]) for window in windows)
            p99s = [quantile_ms(histogram, 0.99) / self._slowdown for histogram in histograms]
            rates = [sum(one.counts.done for one in window) / WINDOW_S for window in windows]
            figures[f"SETs a second, in the worst {WINDOW_S} s"] = min(rates)
            figures |= {"p99, ms": statistics.median(p99s), f"p99 in the worst {WINDOW_S} s, ms": max(p99s)}
        return figures

    def reboot(self) -> Figures:
        began_s = self._start_cold({})
        wait_for(lambda: self._get(0.5)[1] < WARM_SHARE, "a warm cache", WAIT_S)
        return {"from a kill to warm reads, s": self._seconds_since(began_s)}

    def beyond_memory(self) -> Figures:
        """The memory shrinks instead of the data growing. The first SETs fill it with changes, and do not count."""
        self._restart({})
        self._start_cold(self._memory_settings(max(MIB, self._keys * ROW_BYTES // DATA_PER_MEMORY)))
        server, seconds = self._server, min(self._seconds, COLD_WRITES_S * self._slowdown)
        pids = server.worker_pids() if isinstance(server, NodeServer) else []
        with page_cache.kept_cold(lambda: server.directory.glob(self.row_files), pids):
            self._get(seconds / 10)
            get_rate, reads = self._get(seconds / 5)
            self._send("set", seconds)
            return {
                "beyond memory: SETs a second": self._send("set", seconds)[1] * self._slowdown,
                "beyond memory: GETs a second": get_rate * self._slowdown,
                "beyond memory: disk requests per GET": reads,
            }

    def _send(self, command: str, seconds: float, may_end: Callable[[], bool] | None = None) -> tuple[int, float]:
        """Sends for `seconds`, and then until `may_end`. Returns the number of replies, and their rate."""

        def record(second: IntervalCounts) -> None:
            self._each_second.append(second)
            if may_end and len(self._each_second) >= seconds and may_end():
                clients.common.stop()

        self._each_second.clear()
        with small_keys.connect([self._server.port]) as clients:
            phase = small_keys.uniform_phase(command, self._keys, seconds + WAIT_S if may_end else seconds)
            result = small_keys.run_without_errors(clients, phase, record)
        if may_end and not may_end():
            raise Failed(f"too few checkpoints have ended in {result.seconds:.0f} s")
        del self._each_second[int(result.seconds) :]
        return result.counts[0].done, result.counts[0].done / result.seconds

    def _seconds_since(self, began_s: float) -> float:
        return (time.monotonic() - began_s) / self._slowdown

    def _get(self, seconds: float) -> tuple[float, float]:
        """Returns the rate of GETs, and the disk reads for each."""
        before = self._volume.traffic()
        count, rate = self._send("get", seconds)
        return rate, self._volume.traffic().since(before).reads / count

    def _restart(self, settings: Settings) -> None:
        self._volume.limit(UNLIMITED)
        self._server.stop()
        self._start(settings)

    def _start_cold(self, settings: Settings) -> float:
        """Kills the server, and starts it with an empty page cache. Returns when the start began."""
        pids = proc.process_tree(self._server.pid)
        self._server.kill()
        self._volume.limit(UNLIMITED)
        wait_for(lambda: not any(read_text(f"/proc/{pid}/maps") for pid in pids), "the processes' end", WAIT_S)
        page_cache.drop_directory(self._server.directory)
        self._volume.limit(self._limits)
        began_s = time.monotonic()
        self._start(settings)
        return began_s

    def _start(self, settings: Settings) -> None:
        server = self._server
        if isinstance(server, KvrocksServer | PostgresServer):
            server.settings = settings
        else:
            server.environment = self._environment | settings
        server.port = server.port or free_ports(1)
        server.log.unlink(missing_ok=True)
        server.process = server.spawn()
        server.wait_ready(time.monotonic() + WAIT_S)


class AgedRedis(AgedStore):
    parts = ("writes", "reboot")

    def fill(self) -> None:
        self._start({})
        port = self._server.port
        small_keys.fill(port, self._keys)
        with raw.RawConnection(port, timeout_s=WAIT_S) as link:
            link.run(b"BGREWRITEAOF")
            wait_for(lambda: b"aof_rewrite_in_progress:0" in link.run(b"INFO"), "the rewrite", WAIT_S)


class AgedKvrocks(AgedStore):
    row_files = "db/*.sst"

    def fill(self) -> None:
        self._start({"rocksdb.write_options.sync": "no", "workers": "2"})
        small_keys.fill(self._server.port, self._keys)
        small_keys.age(self._server.port, self._keys, 4096)
        self._restart({})

    def _memory_settings(self, size: int) -> Settings:
        return {
            "rocksdb.block_cache_size": str(max(1, size // 2 // MIB)),
            "rocksdb.write_buffer_size": str(max(1, size // 4 // MIB)),
            "rocksdb.cache_index_and_filter_blocks": "no",  # they stay in memory, like a node's branch pages
        }


class AgedPostgres(AgedStore):
    _server: PostgresServer
    row_files = "data/base/*/1[6-9]???*"  # the catalog's files have lower numbers

    def fill(self) -> None:
        self._start({"shared_buffers": f"{max(128, 3 * self._keys * ROW_BYTES // MIB)}MB"})
        self._server.fill(self._keys)

    def _memory_settings(self, size: int) -> Settings:
        return {"shared_buffers": f"{max(size, 4 * MIB) >> 10}kB", "wal_buffers": "4MB"}  # 50 clients pin many buffers

    def _send(self, command: str, seconds: float, may_end: Callable[[], bool] | None = None) -> tuple[int, float]:
        return self._server.send(command, self._keys, seconds)


class AgedNode(AgedStore):
    _server: NodeServer
    parts = PARTS
    row_files = "*/layout-*/*/store/data.mdb"

    def fill(self) -> None:
        self._server.peer_port = free_ports(1 + self._server.workers)
        self._start(small_keys.FILLING)
        small_keys.fill(self._server.port, self._keys)
        self._restart(small_keys.AGING)
        small_keys.age(self._server.port, self._keys, small_keys.page_bytes_of(self._data_dir()))
        self._restart({})

    def writes(self) -> Figures:
        self._checkpoints_before = self._checkpoints()
        return super().writes() | {"checkpoints of each worker": self._checkpoints() - self._checkpoints_before}

    def _writes_are_sustained(self) -> bool:
        return self._checkpoints() - self._checkpoints_before >= CHECKPOINTS_MIN

    def _checkpoints(self) -> float:
        return self._metric("store_checkpoints_total") / self._server.workers

    def walks(self) -> Figures:
        """Measures the node as if its store were too large to be preloaded."""
        self._restart({})
        self._start_cold(NO_PRELOAD)
        began_s = time.monotonic()
        if (keys := small_keys.scan_all(self._server.port)) != self._keys:
            raise Failed(f"SCAN has found {keys} keys")
        figures = {"cold SCAN, MB of data a second": self._data_rate_since(began_s)}
        self._start_cold(NO_PRELOAD)
        return figures | {"cold backup, MB/s": small_keys.back_up(self._data_dir()) * self._slowdown}

    def replica(self) -> Figures:
        """A second node joins, on a volume of its own. It stays a member, so this part comes last."""
        self._restart({})
        self._start_cold(NO_PRELOAD)
        options = run_verb("token", "create", "--data-dir", str(self._data_dir())).split()[2:]
        path, workers = self._volume.path.with_name("replica"), self._server.workers
        replica = NodeServer("replica", path, workers=workers, options=options, environment=self._environment)
        replica.peer_port = free_ports(1 + workers)
        with _volume_of(replica) as volume:
            volume.limit(self._limits)
            began_s = time.monotonic()
            replica.start()
            # Polling the metrics from the start would take a seventh of a core from the nodes.
            wait_for(lambda: _have_replicas_caught_up(replica.log.read_text()), "the snapshots", WAIT_S)
            wait_for(lambda: scrape(replica.http_port).total("store_rows") >= self._keys, "all rows", WAIT_S)
            return {"filling a replica, MB of data a second": self._data_rate_since(began_s)}

    def _memory_settings(self, size: int) -> Settings:
        each, shares = max(MIB, size // self._server.workers), {"MEMORY": 1, "DIRTY": 4, "TXN": 16}
        return NO_PRELOAD | {f"NODEDB_STORE_{name}_BYTES_MAX": str(each // share) for name, share in shares.items()}

    def _data_rate_since(self, began_s: float) -> float:
        return self._keys * ROW_BYTES / self._seconds_since(began_s) / 1e6

    def _data_dir(self) -> Path:
        return next(self._server.directory.rglob("node.json")).parent

    def _metric(self, name: str) -> float:
        return scrape(self._server.http_port).total(name)

    def _restart(self, settings: Settings) -> None:
        """Also waits until the node has nothing left to replay."""
        super()._restart(settings)
        wait_for(lambda: self._metric("store_rows") == self._keys, "all workers", WAIT_S)
        wait_for(lambda: self._metric("store_dirty_rows") == 0, "a checkpoint", WAIT_S)

    def _start(self, settings: Settings) -> None:
        super()._start(settings)
        wait_for(lambda: "process=supervisor msg=ready" in self._server.log.read_text(), "all workers", WAIT_S)


STORES = {RedisServer: AgedRedis, KvrocksServer: AgedKvrocks, PostgresServer: AgedPostgres, NodeServer: AgedNode}


def _have_replicas_caught_up(log: str) -> bool:
    return 0 < log.count("group has a new replica here") <= log.count("replica caught up")


@contextmanager
def _volume_of(server: Server) -> Iterator[LimitedVolume]:
    with LimitedVolume(server.directory) as volume:
        volume.callback(server.stop)
        volume.callback(volume.limit, UNLIMITED)
        yield volume


def list_servers(
    base: Path, worker_counts: Sequence[int], page_sizes: Sequence[str], kvrocks: str | None, postgresql: Path | None
) -> list[Server]:
    path = base.absolute() / "volume"
    servers: list[Server] = [RedisServer("Redis", path)]
    servers += [PostgresServer("PostgreSQL", path, programs=postgresql.absolute())] if postgresql else []
    servers += [KvrocksServer("Kvrocks", path, program=kvrocks)] if kvrocks else []
    for workers in worker_counts:
        for size in page_sizes:
            settings = {"NODEDB_STORE_PAGE_BYTES": size, "NODEDB_STORE_DIRTY_BYTES_MAX": str(DIRTY_BYTES // workers)}
            settings["NODEDB_CPU_PIN"] = "false"  # the volume and the clients need the same cores
            servers.append(NodeServer(f"workers {workers}, pages {size}", path, workers=workers, environment=settings))
    return servers


def measure(server: Server, parts: Sequence[str], keys: int, seconds: float, slowdown: int) -> Iterator[Figures]:
    """Fills the server on a new volume, and yields the figures of each part that applies to it."""
    kind = STORES[type(server)]
    if not (parts := [part for part in kind.parts if part in parts]):
        return
    server.directory.parent.chmod(0o755)  # PostgreSQL runs as another user
    with _volume_of(server) as volume:
        store = kind(server, volume, keys, seconds, slowdown)
        store.fill()
        for part in parts:
            yield getattr(store, part.replace("-", "_"))()


def results_table(found: dict[str, Figures]) -> Table:
    table = Table("", *found)
    for name in dict.fromkeys(name for figures in found.values() for name in figures):
        table.add_row(name, *(f"{figures[name]:,.2f}" if name in figures else "" for figures in found.values()))
    return table
