"""The faults of `tools/drill` on disks: flipped bits, zeroed pages, truncated files and slow syncs. Does I/O."""

from __future__ import annotations

import contextlib
import os
import signal
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from nodedb_node.errors import StartError
from nodedb_node.host import set_aside
from tools.support import damage
from tools.support.cluster import LOG_SHOWN, Failed, LocalCluster, run_verb, wait_for
from tools.support.delays import InjectedDelays

if TYPE_CHECKING:
    from tools.drilling.drill import Drill

WAIT_S = 300.0
FLIPS = 5
SLOW_SYNC_MS = 800
STALL_S = 2.0
HEADER_BYTES = 128  # at the start of a store, without which it cannot be opened
EXPOSED_S = 3.0  # the longest time for which clients can meet the damage before the scrub begins


def _wait(condition: Callable[[], bool], failure: str) -> None:
    wait_for(condition, lambda: failure, time.monotonic() + WAIT_S, pause_s=0.5)


def wait_healed(cluster: LocalCluster, node: int) -> None:
    """Scrubs the node until it finds no damage, and then waits until every group has all its voters again."""
    finding = ""

    def is_intact() -> bool:
        nonlocal finding
        try:
            run_verb("scrub", "--fast", "--data-dir", str(cluster.data_dir(node)))
        except Failed as error:
            finding = f"node {node} stays damaged: {error}\n{cluster.log_of(node)[-LOG_SHOWN:]}"
            return False
        return True

    wait_for(is_intact, lambda: finding, time.monotonic() + WAIT_S, pause_s=0.5)
    _wait(cluster.leaders_are_balanced, f"the replicas of node {node} are not refilled")
    _wait(lambda: not set_aside.list_entries(str(cluster.data_dir(node))), f"node {node} keeps its damaged files")


def _damage_and_await_healing(drill: Drill, what: str, harm: Callable[[Path], object]) -> str:
    node = drill.choose_victim()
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


def truncate_files(drill: Drill) -> str:
    """Truncates a log, a store or the catalog of one node, and again as soon as the node has started."""
    cluster, node, done = drill.cluster, drill.choose_victim(), []
    drill.wait_for_placement()
    for _ in range(2):
        cluster.signal(node, signal.SIGKILL)
        store = drill.rng.choice(damage.store_directories(cluster.data_dir(node)))
        segment = min(store.parent.glob("wal/wal-*[1-9]*"))  # number 0 is the journal's session file
        files = segment, store / "data.mdb", cluster.data_dir(node) / "catalog/data.mdb"
        os.truncate(file := drill.rng.choice(files), size := drill.rng.choice([0, 100, 8192]))
        done.append(f"{file.parent.name} cut to {size} bytes")
        cluster.spawn(node)
        cluster.wait_until_serving(node, time.monotonic() + WAIT_S)
    wait_healed(cluster, node)
    return f"node {node} had its {', then its '.join(done)}"


def damage_all(cluster: LocalCluster) -> str:
    """Makes all stores of all nodes unreadable at once, twice in a row. Then it runs the command that each node names,
    and undoes the damage in the files that come back."""
    headers, commands = dict[Path, bytes](), dict[int, str]()

    def kill_all() -> None:
        for node in cluster.numbers:
            cluster.signal(node, signal.SIGKILL)

    def all_name_a_command() -> bool:
        for node in cluster.numbers:
            with contextlib.suppress(StartError):
                for line in cluster.document(node).warnings:
                    if "putback" in line:
                        commands[node] = line.split("`")[1]
        return len(commands) == cluster.nodes

    for _ in range(2):
        kill_all()
        for node in cluster.numbers:
            for store in damage.store_directories(cluster.data_dir(node)):
                with (store / "data.mdb").open("rb") as file:
                    headers.setdefault(store, file.read(HEADER_BYTES))
                damage.overwrite(store / "data.mdb", 0, bytes(HEADER_BYTES))
            cluster.spawn(node)
        for node in cluster.numbers:
            cluster.wait_until_serving(node, time.monotonic() + WAIT_S)
    _wait(all_name_a_command, "the nodes do not say how to put their files back")
    kill_all()
    for command in commands.values():
        run_verb(*command.split()[1:])
    for store, header in headers.items():
        damage.overwrite(store / "data.mdb", 0, header)
    cluster.up()
    for node in cluster.numbers:
        wait_healed(cluster, node)
    return "all stores damaged twice, and put back"


def _restart_with_delays(cluster: LocalCluster, node: int) -> InjectedDelays:
    """Restarts the node with the library that delays syncs, and without its stores in the page cache."""
    delays, usual = InjectedDelays(Path(tempfile.mkdtemp(dir=cluster.directory))), cluster.settings
    cluster.signal(node, signal.SIGTERM)
    for store in damage.store_directories(cluster.data_dir(node)):
        with (store / "data.mdb").open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    cluster.settings = usual | delays.settings
    cluster.spawn(node)
    cluster.settings = usual
    return delays


def stall_cold_follower(drill: Drill) -> str:
    """Stalls the syncs of a node that has just started, while it catches up or takes over its first groups."""
    cluster, node = drill.cluster, drill.choose_victim()
    delays = _restart_with_delays(cluster, node)
    cluster.wait_until_serving(node, time.monotonic() + WAIT_S)
    time.sleep(drill.rng.uniform(0, STALL_S))
    delays.set(1000 * STALL_S)
    time.sleep(STALL_S / 2)  # the syncs that have begun stall on
    delays.set(0)
    time.sleep(STALL_S)
    return f"node {node} restarted, and its disk stalled for {STALL_S:.0f} s"


def slow_disk(drill: Drill) -> str:
    """Delays one node's syncs until others lead its groups."""
    cluster, node = drill.cluster, drill.choose_victim()
    delays = _restart_with_delays(cluster, node)
    drill.wait_until_healthy()
    delays.set(SLOW_SYNC_MS)
    began_s = time.monotonic()
    _wait(lambda: "speed" in cluster.readiness_problem(node), f"the slow disk of node {node} is not noticed")
    drill.wait_for_failover(node)
    delays.set(0)
    return f"node {node} had a slow disk, and led nothing after {time.monotonic() - began_s:.0f} s"
