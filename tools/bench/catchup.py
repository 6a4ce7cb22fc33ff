"""How fast a member of three that missed writes catches up, while nobody asks anything.

Invariant: what is counted is what clients wrote while it was away, over the time from when it serves until it has
applied everything. Does I/O: processes and sockets.
"""

from __future__ import annotations

import signal
import time
from dataclasses import dataclass
from pathlib import Path

from tools.bench.cluster import nodes
from tools.bench.servers import fill_keys
from tools.support.cluster import Local, wait_for

MIB = 1 << 20
VALUE_BYTES = 1024
LATE_S = 600.0
LOST = 3


@dataclass(frozen=True)
class Catchup:
    """One run."""

    written_mib: float
    start_s: float
    """Until the member serves again."""
    seconds: float
    """Until it lacks nothing."""

    @property
    def rate(self) -> float:
        """MB a second, its start left out."""
        return self.written_mib * MIB / 1e6 / max(self.seconds - self.start_s, 1e-9)


def measure(directory: Path, mib: int) -> Catchup:
    """Node 3 is killed, so much is written without it, and it is started again."""
    with nodes(directory) as cluster:
        cluster.signal(LOST, signal.SIGKILL)
        wait_for(lambda: {0, LOST}.isdisjoint(cluster.led(LOST)), lambda: "nobody took over", time.monotonic() + LATE_S)
        fill_keys(cluster.port(1), mib * MIB // VALUE_BYTES, VALUE_BYTES)
        began = time.monotonic()
        cluster.spawn(LOST)
        cluster.wait_serves(LOST, began + LATE_S)
        start_s = time.monotonic() - began
        wait_for(lambda: _behind(cluster) == 0, lambda: f"{_behind(cluster)} behind", began + LATE_S, pause_s=0.02)
        return Catchup(mib, start_s, time.monotonic() - began)


def _behind(cluster: Local) -> int:
    """Committed entries that the member has not applied, of the group where they are most."""
    committed: dict[int, int] = {}
    for node in cluster.numbers:
        for replica in cluster.document(node).replicas:
            committed[replica.group] = max(replica.commit, committed.get(replica.group, 0))
    return max(committed[replica.group] - replica.applied for replica in cluster.document(LOST).replicas)
