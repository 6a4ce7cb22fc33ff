"""How fast a node that joins gets a snapshot, and how many bytes it writes for each byte of it.

Invariant: all keys lie in one group, and the clock runs from the leader's offer until the new node has installed the
snapshot. The leader's cut precedes the offer, so the whole join is timed too. Does I/O: processes and sockets.
"""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from pathlib import Path

from redis.crc import key_slot

from tools.support import raw
from tools.support.cluster import Local, down, run_verb, wait_for
from tools.support.ports import free_ports

MIB = 1 << 20
SLOTS_PER_VSHARD = 16
GROUP_VSHARDS = 128
ROW_BYTES = 40  # beside the value, in a snapshot
LATE_S = 1200.0
LOOK_S = 0.05
SETTINGS = {"NODEDB_STORE_LOG_BYTES_MAX": str(MIB), "NODEDB_WAL_SEGMENT_BYTES": str(20 * MIB)}  # the log is no shortcut


@dataclass(frozen=True)
class Snapshot:
    """One run."""

    size_bytes: int
    seconds: float
    """From the offer until it is installed."""
    join_seconds: float
    """From when the new node serves until then."""
    written_bytes: int
    """By the new node since it serves, mostly into the incoming file and the store."""

    @property
    def facts(self) -> dict[str, object]:
        return {
            "snapshot MB": round(self.size_bytes / 1e6),
            "MB/s, sent and installed": round(self.size_bytes / 1e6 / self.seconds),
            "MB/s, with the cut": round(self.size_bytes / 1e6 / self.join_seconds),
            "bytes written per byte": round(self.written_bytes / self.size_bytes, 2),
        }


def measure(directory: Path, mib: int, vshard_mib: float, value_bytes: int) -> Snapshot:
    """One node is filled, and a second joins it."""
    directory.mkdir()
    cluster = Local(str(directory), 1, 1, free_ports(300) - 100, "mtls", SETTINGS)
    try:
        cluster.up()
        vshards = min(GROUP_VSHARDS, max(1, round(mib / vshard_mib)))
        _fill(cluster.port(1), vshards, mib * MIB // (value_bytes + ROW_BYTES), value_bytes)
        cluster.nodes = 2
        cluster.spawn(2, *run_verb("token", "create", "--data-dir", str(cluster.data_dir(1))).split()[2:])
        cluster.wait_serves(2, time.monotonic() + LATE_S)
        began, before = time.time(), _written_bytes(cluster)
        wait_for(lambda: _installed(cluster), lambda: "no snapshot arrives", time.monotonic() + LATE_S, pause_s=0.02)
        ended, written = time.time(), _written_bytes(cluster) - before
        sent = re.search(r'ts=(\S+) .*"sending a snapshot" group=0 to=2 bytes=(\d+)', cluster.log_of(1))
        assert sent, "the group came by its log: write more"
        offered = datetime.fromisoformat(sent[1]).timestamp()
        return Snapshot(int(sent[2]), ended - offered, ended - min(began, offered), written)
    finally:
        down(cluster)


def _fill(port: int, vshards: int, keys: int, value_bytes: int) -> None:
    """Spreads the keys over the first vShards of group 0."""
    tags = [next(n for n in count() if key_slot(b"%d" % n) // SLOTS_PER_VSHARD == vshard) for vshard in range(vshards)]
    names = (b"{%d}%012d" % (tags[n * vshards // keys], n) for n in range(keys))
    raw.set_all(port, names, b"v" * value_bytes, LATE_S)


def _installed(cluster: Local) -> bool:
    time.sleep(LOOK_S)
    return any(replica.group == 0 and replica.applied for replica in cluster.document(2).replicas)


def _written_bytes(cluster: Local) -> int:
    """Bytes that the processes of the new node have handed to the disk or its cache."""
    texts = [Path(f"/proc/{pid}/io").read_text() for pid in cluster.pids(2)]
    return sum(int(found) for text in texts for found in re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE))
