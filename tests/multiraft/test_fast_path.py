"""Groups that C runs: they come to what Python's Raft comes to, and are given back whole."""

import random

import pytest

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.bundle import BODY, MESSAGE
from nodedb_node.multiraft.wire import PART
from nodedb_node.raft.messages import DATA, ConfigChange
from tests.multiraft.cluster import Cluster
from tests.seeds import chosen
from tests.sim.fast_path import FastPathMultiRaft


class FastPathCluster(Cluster):
    """Every process has C do its usual work."""

    machine = FastPathMultiRaft

    def held(self) -> set[tuple[int, int]]:
        """(node, group) that C runs."""
        return {
            (n, g) for n, p in self.processes.items() for g in self.members if p.multi.fast_path.has_group(GroupId(g))
        }


def payloads(cluster: Cluster, group: int) -> list[list[bytes]]:
    """What each node has of the group's commands."""
    rows = [process.entries[group] for process in cluster.processes.values()]
    return [[entry.data for entry in entries if entry.kind == DATA] for entries in rows]


@pytest.mark.parametrize("seed", ["1", "2", "run"])
def test_c_and_python_make_the_same_log_of_the_same_commands(seed: str) -> None:
    drawn, ends = chosen(seed), []
    for kind in (Cluster, FastPathCluster):
        rng = random.Random(drawn)
        cluster = kind(3, 2)
        cluster.until(cluster.led)
        held = set()
        for number in range(200):
            cluster.propose(rng.randrange(2), b"%d" % number)
            if rng.random() < 0.6:
                cluster.step()
            if rng.random() < 0.02:  # whoever looks for a machine gets it, wherever it was
                process = cluster.processes[NodeNumber(rng.randrange(1, 4))]
                process.multi.lane_up(cluster.now_us, NodeNumber(process.node % 3 + 1), 1)
            held |= cluster.held() if isinstance(cluster, FastPathCluster) else set()
        assert kind is Cluster or held == {(node, group) for node in (1, 2, 3) for group in (0, 1)}
        cluster.step()
        cluster.until(cluster.led)
        ends.append([payloads(cluster, group) for group in (0, 1)])
        assert all(one == rows[0] for rows in ends[-1] for one in rows)
    assert ends[0] == ends[1]


def test_a_member_that_does_not_answer_brings_the_group_back_to_python() -> None:
    cluster = FastPathCluster(3, 1)
    cluster.until(cluster.led)
    cluster.propose(0, b"a")
    cluster.run(300_000)
    leader = cluster.leader(0)
    assert leader is not None
    cluster.propose(0, b"b")
    assert (leader, 0) in cluster.held()
    silent = NodeNumber(leader % 3 + 1)
    cluster.cut = {(leader, silent), (silent, leader)}
    cluster.propose(0, b"c")
    cluster.until(lambda: (leader, 0) not in cluster.held(), 1_000_000)
    cluster.heal()
    cluster.until(cluster.led)
    assert payloads(cluster, 0) == [[b"a", b"b", b"c"]] * 3


def test_a_follower_with_a_slow_disk_leaves_the_group_on_the_fast_path() -> None:
    cluster = FastPathCluster(3, 1)
    cluster.until(cluster.led)
    leader = cluster.leader(0)
    assert leader is not None
    slow = cluster.processes[NodeNumber(leader % 3 + 1)]
    slow.disk_waits, held = True, 0
    for _ in range(40):
        cluster.propose(0, b"a")
        held += (leader, 0) in cluster.held()
        cluster.run(20_000)
    assert held >= 36
    slow.disk_waits = False
    cluster.sync(slow)
    cluster.until(lambda: payloads(cluster, 0) == [[b"a"] * 40] * 3)


def test_learners_follow_a_group_that_c_runs_and_do_not_count() -> None:
    cluster = FastPathCluster(5, 1)
    cluster.until(cluster.led)
    leader = cluster.leader(0)
    assert leader is not None
    learners = [node for node in cluster.processes if node != leader][:2]
    process = cluster.processes[NodeNumber(leader)]
    process.multi.propose_config(cluster.now_us, GroupId(0), ConfigChange(demote=tuple(learners)))
    cluster.run(500_000)
    for number in range(3):
        cluster.propose(0, b"%d" % number)
        cluster.run(300_000)
    assert {(leader, 0), *((node, 0) for node in learners)} <= cluster.held()
    assert payloads(cluster, 0) == [[b"0", b"1", b"2"]] * 5

    voters = [node for node in cluster.processes if node not in (leader, *learners)]
    before = process.committed[0]
    cluster.cut = {(node, leader) for node in voters}
    cluster.propose(0, b"3")
    cluster.run(100_000)
    assert process.committed[0] == before, "two learners and the leader are no majority"
    cluster.heal()
    cluster.until(lambda: process.committed[0] > before)


def body(*, prev: int = 4, last: int = 5, entries: int = 1, kind: int = 1, group: int = 0, data: bytes = b"x") -> bytes:
    row = MESSAGE.pack(group, kind, 0, entries, 0, 0, 2, 1, prev, last, 3, 0)
    return BODY.pack(1, 0) + row + PART.pack(len(data), 2) + data


def check(raw: bytes) -> int:
    return int(lib.nd_raft_bundle_check(raw, len(raw), ffi.new("uint32_t *")))


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        body()[:-1],
        body() + b"x",
        body(entries=2),
        body(last=4),
        body(prev=6),
        body(kind=3),
        body(kind=2),
        body(group=1024),
        b"\xff" * 200,
        BODY.pack(2**32 - 1, 0) + body()[8:],
    ],
)
def test_bytes_that_no_member_sends_are_refused_before_anything_is_taken(raw: bytes) -> None:
    assert check(body()) == 1
    assert check(raw) < 0
