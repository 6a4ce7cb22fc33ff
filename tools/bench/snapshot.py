"""Measures how fast a joining node receives a snapshot, how much it writes, and the clients' latency meanwhile.

Invariant: all keys lie in one group, and the clock runs from the leader's offer until the new node has installed the
snapshot. The leader writes the snapshot (the cut) before the offer, so the whole join is timed too. Does I/O.
"""

from __future__ import annotations

import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from pathlib import Path

from redis.crc import key_slot

from tools.support import raw
from tools.support.cluster import Failed, LocalCluster, down, run_verb, wait_for
from tools.support.ports import free_ports

MIB = 1 << 20
SLOTS_PER_VSHARD = 16
GROUP_VSHARDS = 128
ROW_BYTES = 40  # size of a row in a snapshot, without its value
LATE_S = 1200.0
POLL_S = 0.01
REQUESTS_PER_S = 100  # rate of each of the two clients
# The log is kept short, so that the new node needs a snapshot.
SETTINGS = {"NODEDB_STORE_LOG_BYTES_MAX": str(MIB), "NODEDB_WAL_SEGMENT_BYTES": str(20 * MIB)}


@dataclass(frozen=True)
class SnapshotResults:
    """The results of one run."""

    size_bytes: int
    seconds: float
    """Time from the leader's offer until the snapshot is installed."""
    join_seconds: float
    """Time from when the new node is ready until the snapshot is installed."""
    written_bytes: int
    """Bytes that the new node wrote during the join, mostly into the incoming file and the store."""
    get_p99_ms: float
    set_p99_ms: float

    @property
    def facts(self) -> dict[str, object]:
        return {
            "snapshot MB": round(self.size_bytes / 1e6),
            "MB/s, sent and installed": round(self.size_bytes / 1e6 / self.seconds),
            "MB/s, with the cut": round(self.size_bytes / 1e6 / self.join_seconds),
            "bytes written per byte": round(self.written_bytes / self.size_bytes, 2),
            "GET p99, ms": round(self.get_p99_ms, 1),
            "SET p99, ms": round(self.set_p99_ms, 1),
        }


def measure(directory: Path, mib: int, vshard_mib: float, value_bytes: int, checkout: Path) -> SnapshotResults:
    """Fills one node and lets a second join it. Both run the code in `checkout`."""
    directory.mkdir()
    cluster = LocalCluster(str(directory), 1, 1, free_ports(300) - 100, "mtls", SETTINGS, str(checkout))
    stop, clients = threading.Event(), ThreadPoolExecutor()
    try:
        cluster.up()
        vshards = min(GROUP_VSHARDS, max(1, round(mib / vshard_mib)))
        _fill(cluster.port(1), vshards, mib * MIB // (value_bytes + ROW_BYTES), value_bytes)
        cluster.nodes = 2
        join_line = run_verb("token", "create", "--data-dir", str(cluster.data_dir(1)), checkout=cluster.checkout)
        cluster.spawn(2, *join_line.split()[2:])
        cluster.wait_until_serving(2, time.monotonic() + LATE_S)
        began, before = time.time(), _written_bytes(cluster)
        gets = clients.submit(_measure_p99_ms, cluster.port(1), stop, b"GET", _hash_tag(0))
        sets = clients.submit(_measure_p99_ms, cluster.port(1), stop, b"SET", _hash_tag(0), b"v")
        wait_for(lambda: _is_installed(cluster), lambda: "no snapshot arrives", time.monotonic() + LATE_S, POLL_S)
        stop.set()
        ended, written = time.time(), _written_bytes(cluster) - before
        sent = re.search(r'ts=(\S+) .*"sending a snapshot" group=0 to=2 bytes=(\d+)', cluster.log_of(1))
        assert sent, "the group came by its log: write more"
        offered = datetime.fromisoformat(sent[1]).timestamp()
        join_seconds = ended - min(began, offered)
        return SnapshotResults(int(sent[2]), ended - offered, join_seconds, written, gets.result(), sets.result())
    finally:
        stop.set()
        clients.shutdown()
        down(cluster)


def _measure_p99_ms(port: int, stop: threading.Event, *command: bytes) -> float:
    """Repeats the command at a fixed rate until `stop` is set. A latency counts from when its request was due."""
    latencies: list[float] = []
    with raw.RawConnection(port) as link:
        due = time.monotonic()
        while not latencies or not stop.wait(due - time.monotonic()):
            if (reply := link.run(*command))[0] == raw.ERROR:
                raise Failed(f"a client got an error during the join: {reply!r}")
            latencies.append(time.monotonic() - due)
            due += 1 / REQUESTS_PER_S
    return 1000 * sorted(latencies)[len(latencies) * 99 // 100]


def _hash_tag(vshard: int) -> bytes:
    """Returns a hash tag that puts a key into the vShard."""
    return next(b"{%d}" % n for n in count() if key_slot(b"%d" % n) // SLOTS_PER_VSHARD == vshard)


def _fill(port: int, vshards: int, keys: int, value_bytes: int) -> None:
    """Spreads the keys over the first vShards of group 0."""
    tags = [_hash_tag(vshard) for vshard in range(vshards)]
    names = (b"%s%012d" % (tags[n * vshards // keys], n) for n in range(keys))
    raw.set_all(port, names, b"v" * value_bytes, LATE_S)


def _is_installed(cluster: LocalCluster) -> bool:
    """Reads the status only after the incoming file has gone, because each read takes much CPU time from the node."""
    is_offered = 'snapshot" group=0' in cluster.log_of(1) or 'caught up" group=0' in cluster.log_of(2)
    if not is_offered or any(cluster.data_dir(2).glob("*/*/snapshots/in-0")):
        return False
    return any(replica.group == 0 and replica.applied for replica in cluster.document(2).replicas)


def _written_bytes(cluster: LocalCluster) -> int:
    """Bytes that the processes of the new node have handed to the disk or its cache."""
    texts = [Path(f"/proc/{pid}/io").read_text() for pid in cluster.pids(2)]
    return sum(int(found) for text in texts for found in re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE))
