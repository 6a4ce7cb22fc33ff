"""How fast a member of three that missed writes catches up, while nobody asks anything.

Invariant: what is counted is what clients wrote while it was away, over the time from when it serves until it has
applied everything. Does I/O: processes and sockets.
"""

from __future__ import annotations

import signal
import time
from dataclasses import dataclass
from pathlib import Path

from tools.bench.cluster import running_nodes
from tools.bench.servers import fill_keys
from tools.support.cluster import LocalCluster, wait_for

MIB = 1 << 20
VALUE_BYTES = 1024
LATE_S = 600.0
LOST = 3


@dataclass(frozen=True)
class CatchupResults:
    """The results of one run."""

    written_mib: float
    start_s: float
    """Time from the restart until the node serves clients."""
    seconds: float
    """Time from the restart until the node has applied all committed entries."""

    @property
    def rate(self) -> float:
        """The catch-up rate in MB/s, excluding the node's start-up time."""
        return self.written_mib * MIB / 1e6 / max(self.seconds - self.start_s, 1e-9)


def measure(directory: Path, mib: int) -> CatchupResults:
    """Kills node 3, writes `mib` MiB to the others, restarts it and times its catch-up."""
    with running_nodes(directory) as cluster:
        cluster.signal(LOST, signal.SIGKILL)
        wait_for(
            lambda: {0, LOST}.isdisjoint(cluster.count_led_groups(LOST)),
            lambda: "nobody took over",
            time.monotonic() + LATE_S,
        )
        fill_keys(cluster.port(1), mib * MIB // VALUE_BYTES, VALUE_BYTES)
        began = time.monotonic()
        cluster.spawn(LOST)
        cluster.wait_until_serving(LOST, began + LATE_S)
        start_s = time.monotonic() - began
        wait_for(
            lambda: _entries_behind(cluster) == 0,
            lambda: f"{_entries_behind(cluster)} behind",
            began + LATE_S,
            pause_s=0.02,
        )
        return CatchupResults(mib, start_s, time.monotonic() - began)


def _entries_behind(cluster: LocalCluster) -> int:
    """Returns the restarted node's largest lag in any group, in committed entries."""
    committed: dict[int, int] = {}
    for node in cluster.numbers:
        for replica in cluster.document(node).replicas:
            committed[replica.group] = max(replica.commit, committed.get(replica.group, 0))
    return max(committed[replica.group] - replica.applied for replica in cluster.document(LOST).replicas)
