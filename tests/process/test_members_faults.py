"""What happens to one member of three and not to the others: its disk fails, its clock is wrong."""

import os
import re
import signal
import time
from pathlib import Path

import pytest
import redis

from tests.process.clock import Clock, needs_gcc
from tests.process.cluster import EQUAL, client, three_nodes
from tests.process.loopfs import LoopFilesystem, unavailable
from tests.process.node import wait_for
from tools.support.cluster import LocalCluster, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]

DISK_MIB = 512
SKEW_S = 0.4


# Proves: R22
@pytest.mark.skipif(bool(unavailable()), reason=unavailable() or "-")
def test_a_member_whose_disk_fails_stops_nobody(tmp_path: Path) -> None:
    """Every write on it fails. The others lead its groups, and when it has a disk again it catches up."""
    disk = LoopFilesystem(DISK_MIB)
    try:
        with three_nodes(tmp_path, disk=disk.path) as cluster, client(cluster) as one:
            wait_for(
                lambda: all(cluster.document(n).nodes_to_lose == 1 for n in (2, 3)), "the others to do without it", 60
            )
            for n in range(50):
                assert one.set(f"key{n}", n)
            supervisor = cluster.pid(1)
            disk.cut()
            for n in range(200):
                assert one.set(f"key{n}", n)
            os.kill(supervisor, signal.SIGKILL)  # the kernel ends the others
            disk.unmount()
            disk.mount()
            cluster.spawn(1)
            wait_for(lambda: not cluster.missing(), "the member to be back", 30)
            wait_for(lambda: cluster.document(2).nodes_to_lose == 1, "any node to be one that may fail", 20)
            assert [one.get(f"key{n}") for n in range(200)] == [b"%d" % n for n in range(200)]
            assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(2))) == EQUAL
    finally:
        disk.close()


class Clocked(LocalCluster):
    """Each node has a clock of its own."""

    def clock(self, node: int) -> Clock:
        return Clock(Path(self.directory) / f"clock{node}")

    def environment(self, node: int) -> dict[str, str]:
        return super().environment(node) | self.clock(node).environment


# Proves: R29
@needs_gcc
def test_one_wrong_clock_deletes_no_session_and_leads_nothing(tmp_path: Path) -> None:
    with three_nodes(tmp_path, kind=Clocked) as cluster, client(cluster) as one:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        for n in range(200):
            assert one.set(f"session{n}", n, ex=600)
        Clock(Path(cluster.directory) / "clock3", 3600)
        wait_for(lambda: cluster.count_led_groups()[3] == 0, "the others to lead what the node led")
        found = wait_for(lambda: told_of_clocks(cluster), "the other nodes to know of it")
        number = next(number for number, node in cluster.places(cluster.document(1)).items() if node == 3)
        off = "(1 h 0 min|59 min 59 s)"
        assert re.fullmatch(f"node {number}'s clock is {off} ahead of the other nodes': set it", found)
        for n in range(200):
            assert one.get(f"session{n}") == b"%d" % n and 500 < one.ttl(f"session{n}") <= 600
        with redis.Redis(port=cluster.port(3)) as plain:
            assert plain.dbsize() == 200 and plain.set("by it", 1, ex=600) and 590 < plain.ttl("by it") <= 600
        Clock(Path(cluster.directory) / "clock3", 0)
        wait_for(cluster.leaders_are_balanced, "it to lead its share again", 60)
        wait_for(lambda: not told_of_clocks(cluster), "its next report")
        assert "clock differs from the other nodes'" in cluster.log_of(3)
        assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL


def told_of_clocks(cluster: LocalCluster) -> str:
    lines = run_verb("node", "list", "--data-dir", str(cluster.data_dir(1))).splitlines()
    return "\n".join(line for line in lines if "clock" in line)


class Skewed(LocalCluster):
    """Node 1's clock is behind, node 3's ahead."""

    def environment(self, node: int) -> dict[str, str]:
        clock = Clock(Path(self.directory) / f"clock{node}", (node - 2) * SKEW_S)
        return super().environment(node) | clock.environment


# Proves: R23
@needs_gcc
def test_clocks_that_disagree_lose_nothing_and_expire_each_key_once(tmp_path: Path) -> None:
    """Nearly half a second to either side. Keys end by the clock of who leads them, everywhere."""
    with three_nodes(tmp_path, kind=Skewed) as cluster, client(cluster) as one:
        told = []
        for node in cluster.numbers:
            with redis.Redis(port=cluster.port(node)) as plain:
                before, (seconds, micros) = time.time(), plain.time()
                told.append([seconds + micros / 1e6 - real for real in (before, time.time())])
        assert min(told[0]) < -0.3 and max(told[2]) > 0.3, "the clocks are as far apart as they are meant to be"
        began = time.monotonic()
        for n in range(100):
            assert one.set(f"short{n}", n, px=1500) and one.set(f"long{n}", n, ex=1000)
        lost = max(cluster.numbers, key=lambda node: cluster.count_led_groups()[node])
        cluster.signal(lost, 9)
        for n in range(100):
            assert one.incr(f"long{n}") == n + 1
            left_s = one.ttl(f"long{n}")
            assert 998 - (time.monotonic() - began) < left_s <= 1001
        wait_for(lambda: not any(one.exists(f"short{n}") for n in range(100)), "the short ones to end")
        cluster.spawn(lost)
        wait_for(lambda: not cluster.missing(), "the node to be back", 30)
        wait_for(lambda: cluster.document(1).nodes_to_lose == 1, "any node to be one that may fail", 20)
        assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL
