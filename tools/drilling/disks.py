"""The faults of `tools/drill` on one node's disk: flipped bits, zeroed pages and slow syncs. Does I/O."""

from __future__ import annotations

import contextlib
import signal
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from tools.support import damage
from tools.support.cluster import Failed, LocalCluster, run_verb, wait_for
from tools.support.delays import InjectedDelays

if TYPE_CHECKING:
    from tools.drilling.drill import Drill

WAIT_S = 300.0
FLIPS = 5
SLOW_SYNC_MS = 800
EXPOSED_S = 3.0  # the longest time for which clients can meet the damage before the scrub begins


def _wait(condition: Callable[[], bool], failure: str) -> None:
    wait_for(condition, lambda: failure, time.monotonic() + WAIT_S, pause_s=0.5)


def wait_healed(cluster: LocalCluster, node: int) -> None:
    """Scrubs the node until it finds no damage, and then waits until every group has all its voters again."""

    def is_intact() -> bool:
        with contextlib.suppress(Failed):
            run_verb("scrub", "--fast", "--data-dir", str(cluster.data_dir(node)))
            return True
        return False

    _wait(is_intact, f"node {node} stays damaged")
    _wait(cluster.leaders_are_balanced, f"the replicas of node {node} are not refilled")


def _damage_and_await_healing(drill: Drill, what: str, harm: Callable[[Path], object]) -> str:
    node = drill.rng.choice(drill.cluster.numbers)
    drill.wait_for_placement()
    vshards = harm(drill.rng.choice(damage.store_directories(drill.cluster.data_dir(node))))
    if restarts := drill.rng.random() < 0.5:  # so that the rows are not in memory, and the log's replay meets them
        drill.cluster.signal(node, signal.SIGKILL)
        drill.cluster.spawn(node)
    time.sleep(drill.rng.uniform(0, EXPOSED_S))
    wait_healed(drill.cluster, node)
    return f"{what} in vShards {vshards} of node {node}" + (", which was killed" if restarts else "")


def flip_bits(drill: Drill) -> str:
    return _damage_and_await_healing(
        drill, "bits flipped", lambda store: [damage.flip_bit(store, drill.rng) for _ in range(FLIPS)]
    )


def zero_page(drill: Drill) -> str:
    return _damage_and_await_healing(drill, "a page zeroed", lambda store: damage.zero_page(store, drill.rng))


def slow_disk(drill: Drill) -> str:
    """Delays one node's syncs until others lead its groups. The node is first restarted with the delaying library."""
    cluster, node = drill.cluster, drill.rng.choice(drill.cluster.numbers)
    delays, usual = InjectedDelays(Path(tempfile.mkdtemp(dir=cluster.directory))), cluster.settings
    cluster.signal(node, signal.SIGTERM)
    cluster.settings = usual | delays.settings
    cluster.spawn(node)
    cluster.settings = usual
    drill.wait_until_healthy()
    delays.set(SLOW_SYNC_MS)
    began_s = time.monotonic()
    _wait(lambda: "speed" in cluster.readiness_problem(node), f"the slow disk of node {node} is not noticed")
    drill.wait_for_failover(node)
    delays.set(0)
    return f"node {node} had a slow disk, and led nothing after {time.monotonic() - began_s:.0f} s"
