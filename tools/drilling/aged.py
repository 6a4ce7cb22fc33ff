"""Three nodes with large, aged stores take writes on imitated cloud volumes, with default timers. Needs root.

    tools/drill aged                            2 GB of small keys for 30 minutes; needs about 40 GB in --dir
    tools/drill aged --mb 50 --minutes 1        a trial

Meanwhile, node 1 is backed up, an index is built, node 3 restarts with a cold cache, and a fourth node joins. The
writes go on until all that is done. The drill fails if a process is killed or exits, a client of nodes 1 and 2 gets an
error, a log keeps growing, or the replicas differ at the end.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import pairwise
from pathlib import Path

from msgspec.structs import replace

from nodedb_node.errors import StartError
from nodedb_node.loadtest.latency import quantile_ms
from nodedb_node.native.load import IntervalCounts
from tools.bench import small_keys
from tools.bench.scrape import scrape
from tools.drilling.drill import isolate_network
from tools.support import live, page_cache, volume
from tools.support.cluster import MIB, Failed, LocalCluster, down, run_verb, wait_for
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply

FIRST_NODES, RESTARTED, JOINING = (1, 2, 3), 3, 4
DOCUMENTS = 2000
REPORT_S = 30
LOG_SLACK_BYTES = 128 * MIB  # a log grows and shrinks by whole segments


def has_levelled_off(sizes: Sequence[int]) -> bool:
    """Whether a log was compacted in the last third of the time, and stayed within its earlier peak meanwhile."""
    early, late = sizes[: 2 * len(sizes) // 3], sizes[2 * len(sizes) // 3 :]
    was_compacted = any(after < before for before, after in pairwise(late))
    return max(late) <= max(early) + LOG_SLACK_BYTES and (was_compacted or max(late) <= LOG_SLACK_BYTES)


class AgedCluster(ExitStack):
    """The nodes and their volumes. Leaving the block removes both, and keeps the nodes' logs."""

    def __init__(self, directory: Path, keys: int, row_mib: int) -> None:
        super().__init__()
        self._keys, self._began_s = keys, time.monotonic()
        self._given = {name: value for name, value in os.environ.items() if name.startswith("NODEDB_")}
        self._memory = {"NODEDB_STORE_MEMORY_BYTES_MAX": str(row_mib * MIB)}
        self._cluster = LocalCluster(str(directory), len(FIRST_NODES), 1, free_ports(500) - 100, "mtls")
        self._volumes = self.enter_context(ExitStack())
        self.callback(self._kill_nodes)
        self.has_failed = False
        self._rates = list[int]()  # of each second
        self._log_bytes = {node: list[int]() for node in FIRST_NODES}

    def fill(self) -> None:
        """Fills and ages the stores on the machine's own disk, which is quicker, and then moves them to the volumes."""
        cluster = self._cluster
        cluster.settings = self._given | small_keys.FILLING
        cluster.up()
        self._wait(cluster.leaders_are_balanced, "leaders on all nodes")
        with Connection(cluster.port(1), small_keys.WAIT_S) as link:
            link.pipeline([("HSET", f"doc:{n}", "kind", "old") for n in range(DOCUMENTS)])
        small_keys.fill(cluster.port(1), self._keys)
        self._say(f"{self._keys:,} keys written")
        down(cluster)
        self._start_all(small_keys.AGING)
        self._wait_for_checkpoints()
        small_keys.age(cluster.port(1), self._keys, small_keys.page_bytes_of(cluster.data_dir(1)))
        self._wait_for_checkpoints()
        self._say("stores aged")
        down(cluster)
        for node in (*FIRST_NODES, JOINING):
            self._move_to_volume(node)
        self._start_all(self._memory)
        self._say("the nodes run on limited volumes")

    def write_through_events(self, seconds: float, rate: float) -> None:
        """The events begin in the first half of the time, so that the logs can level off afterwards."""
        events = self._back_up, self._build_index, self._restart_cold, self._join
        phase = replace(small_keys.uniform_phase("set", self._keys), rate=rate)
        with (
            small_keys.connect([self._cluster.port(1), self._cluster.port(2)]) as clients,
            ThreadPoolExecutor() as pool,
        ):
            began_s, writing = time.monotonic(), pool.submit(clients.run, phase, self._record_second)
            try:
                for number, event in enumerate(events, 1):
                    time.sleep(max(0, began_s + number * seconds / 8 - time.monotonic()))
                    event_s = time.monotonic()
                    self._say(f"{event()} after {time.monotonic() - event_s:.0f} s")
                time.sleep(max(seconds / 6, began_s + seconds - time.monotonic()))
            finally:
                clients.common.stop()
            result = writing.result()
        (counts,), (latency,) = result.counts, result.latency
        times = f"p99 {quantile_ms(latency, 0.99):.0f} ms, longest {quantile_ms(latency, 1):.0f} ms"
        self._say(f"{counts.done / result.seconds:,.0f} SETs a second, {times}")
        if counts.failed or counts.lost or result.broken:
            self._fail(f"clients saw {counts}, {result.broken} broken connections, {result.errors}")

    def check(self) -> None:
        for node in self._cluster.numbers:
            self._check_processes(node)
        for node, sizes in self._log_bytes.items():
            self._say(f"the log of node {node} had at most {max(sizes) // MIB} MiB, and ends with {sizes[-1] // MIB}")
            if not has_levelled_off(sizes):
                self._fail("that log is still growing")
        self._say(run_verb("hash", "compare", "--timeout", "600", "--data-dir", str(self._cluster.data_dir(1))).strip())
        down(self._cluster)

    # ---- the events ----

    def _back_up(self) -> str:
        return f"backup taken at {small_keys.back_up(self._cluster.data_dir(1)):.0f} MB/s"

    def _build_index(self) -> str:
        def is_complete() -> bool:
            reply = link.call("FT.SEARCH", "docs", "@kind:{old}", "LIMIT", "0", "0")
            if isinstance(reply, ErrorReply) and reply.kind not in ("TRYAGAIN", "DEADLINE"):  # during the build
                raise Failed(f"FT.SEARCH: {reply}")
            return reply == [DOCUMENTS]

        with Connection(self._cluster.port(1), small_keys.WAIT_S) as link:
            reply = link.call("FT.CREATE", "docs", "PREFIX", "1", "doc:", "SCHEMA", "kind", "TAG")
            if isinstance(reply, ErrorReply):
                raise Failed(f"FT.CREATE: {reply}")
            self._wait(is_complete, "the index")
        return "index built"

    def _restart_cold(self) -> str:
        cluster = self._cluster
        self._check_processes(RESTARTED)
        cluster.signal(RESTARTED, signal.SIGTERM)
        shutil.copy(cluster.log_file(RESTARTED), f"{cluster.log_file(RESTARTED)}-before")
        page_cache.drop_directory(cluster.data_dir(RESTARTED))
        cluster.spawn(RESTARTED)
        self._wait_until_ready()
        return f"node {RESTARTED} leads again"

    def _join(self) -> str:
        cluster = self._cluster
        cluster.nodes = JOINING
        cluster.spawn(JOINING, *run_verb("token", "create", "--data-dir", str(cluster.data_dir(1))).split()[2:])
        self._wait_until_ready()
        self._wait(lambda: cluster.count_led_groups()[JOINING] > 0 and cluster.leaders_are_balanced(), "the moves")
        return f"node {JOINING} has its share"

    # ---- the nodes ----

    def _start_all(self, settings: dict[str, str]) -> None:
        self._cluster.settings = self._given | settings
        for node in FIRST_NODES:
            self._cluster.spawn(node)
        self._wait_until_ready()

    def _wait_until_ready(self) -> None:
        cluster = self._cluster
        for node in cluster.numbers:
            cluster.wait_until_serving(node, time.monotonic() + small_keys.WAIT_S)
        self._wait(lambda: not cluster.missing() and cluster.leaders_are_balanced(), "leaders on all nodes")

    def _wait_for_checkpoints(self) -> None:
        def is_stored(node: int) -> bool:
            found = scrape(self._cluster.port(node, 1))
            return found.total("store_rows") >= self._keys and found.total("store_dirty_bytes") < MIB

        self._wait(lambda: all(map(is_stored, FIRST_NODES)), "checkpoints")

    def _move_to_volume(self, node: int) -> None:
        data_dir, gib = self._cluster.data_dir(node), max(32, 10 * self._keys * small_keys.ROW_BYTES >> 30)
        disk = volume.LimitedVolume(data_dir.with_name(f"volume-{node}"), gib, in_memory=False)
        self._volumes.enter_context(disk)
        data_dir.mkdir(exist_ok=True)
        subprocess.run(["cp", "-a", data_dir, disk.path / "data"], check=True)
        subprocess.run(["sync", "--file-system", disk.path], check=True)
        shutil.rmtree(data_dir)
        data_dir.symlink_to(disk.path / "data")
        disk.limit(volume.CLOUD)

    def _check_processes(self, node: int) -> None:
        for process in self._cluster.document(node).processes:
            if process.restarts:
                self._fail(f"{process.name} of node {node} was restarted {process.restarts} times")

    def _kill_nodes(self) -> None:
        for node in self._cluster.numbers:
            with suppress(Failed):
                self._cluster.signal(node, signal.SIGKILL)

    def _record_second(self, second: IntervalCounts) -> None:
        self._rates.append(second.counts.done)
        for node, sizes in self._log_bytes.items():
            segments = live.files(self._cluster.data_dir(node), "layout-*/*/wal/wal-*")
            sizes.append(sum(one.st_size for one in segments.values()))
        if second.counts.failed:
            self._say(f"{second.counts.failed} errors")
        if len(self._rates) % REPORT_S == 0:
            logs = ", ".join(str(sizes[-1] // MIB) for sizes in self._log_bytes.values())
            self._say(f"{sum(self._rates[-REPORT_S:]) // REPORT_S:,} SETs a second; logs of {logs} MiB")

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        def holds() -> bool:
            with suppress(StartError, TimeoutError):  # a node that is starting may not answer by HTTP
                return condition()
            return False

        wait_for(holds, lambda: f"timed out waiting for {what}", time.monotonic() + small_keys.WAIT_S, pause_s=1)

    def _fail(self, text: str) -> None:
        self.has_failed = True
        self._say(f"FAILED: {text}")

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began_s:5.0f} s  {text}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/drill aged", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    parser.add_argument("--mb", type=float, default=2000, help="of keys and values")
    parser.add_argument("--minutes", type=float, default=30, help="of writes, at least")
    parser.add_argument("--rate", type=float, default=0, help="SETs a second; the default is all that 50 clients can")
    parser.add_argument("--row-mib", type=int, default=1024, help="each node's memory for rows")
    parser.add_argument("--dir", help="where the volumes' contents and the logs are kept; the default is $TMPDIR")
    options = parser.parse_args()
    if options.mb < 1 or options.minutes < 0.1:
        parser.error("it needs at least 1 MB and 0.1 minutes")
    if why := volume.unavailable():
        parser.error(why)
    isolate_network()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes and volumes are removed
    directory = Path(tempfile.mkdtemp(prefix="aged-", dir=options.dir)).absolute()
    print(f"the nodes' logs are in {directory}, which stays if the drill fails", flush=True)
    try:
        with AgedCluster(directory, int(options.mb * 1e6) // small_keys.ROW_BYTES, options.row_mib) as cluster:
            cluster.fill()
            cluster.write_through_events(60 * options.minutes, options.rate)
            cluster.check()
    except (Failed, StartError, OSError) as error:
        print(f"FAILED: {error}", file=sys.stderr)
        return 1
    if not cluster.has_failed:
        shutil.rmtree(directory)
    return int(cluster.has_failed)


if __name__ == "__main__":
    sys.exit(main())
