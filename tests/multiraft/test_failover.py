"""How long groups stay without a leader after a failure, and when the failed node may lead again."""

from typing import Any

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft.flapping import RELAPSE_US, FlapDetector
from nodedb_node.raft.election import promised_until_us
from nodedb_node.raft.messages import RequestVote
from tests.multiraft.cluster import Cluster

GROUPS = 6
PROMISE_US = 1_000_000


def led_by_node_1(nodes: int, **options: Any) -> Cluster:
    cluster = Cluster(nodes, GROUPS, **options)
    give_all_to_node_1(cluster)
    return cluster


def give_all_to_node_1(cluster: Cluster) -> None:
    cluster.until(cluster.led)
    for group in range(GROUPS):
        cluster.processes[cluster.leader(group)].multi.transfer(cluster.now_us, GroupId(group), NodeNumber(1))
    cluster.run(3_000_000)
    assert {cluster.leader(group) for group in range(GROUPS)} == {1}


def is_replaced(cluster: Cluster) -> bool:
    return all(cluster.leader(group) not in (None, 1) for group in range(GROUPS))


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_silent_leader_is_replaced_as_soon_as_the_promises_end(nodes: int) -> None:
    cluster = led_by_node_1(nodes)
    cluster.isolate(1)
    cluster.until(lambda: is_replaced(cluster), us=PROMISE_US + 80_000)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("first", [2, 3])
def test_a_follower_that_lost_the_leader_early_costs_no_further_timeout(nodes: int, first: int) -> None:
    cluster = led_by_node_1(nodes)
    cluster.cut.add((1, first))
    cluster.run(300_000)
    cluster.isolate(1)
    cluster.until(lambda: is_replaced(cluster), us=PROMISE_US + (80_000 if nodes == 3 else 280_000))


def test_a_minority_soon_stops_asking_often() -> None:
    cluster = led_by_node_1(3)
    cluster.isolate(2)
    cluster.run(3_000_000)
    cluster.sent.clear()
    cluster.run(5_000_000)
    asked = [one for _, to, frame in cluster.sent for one in frame if to == 3 and isinstance(one, RequestVote)]
    assert 2 * GROUPS <= len(asked) <= 5 * GROUPS


def reap(cluster: Cluster, told: list[int], generation: int = 1) -> None:
    for node in told:
        cluster.processes[node].multi.peer_reaped(cluster.now_us, NodeNumber(1), generation)


def promises_us(cluster: Cluster, node: int) -> list[int]:
    return [promised_until_us(cluster.processes[node].multi.raft(GroupId(group))) for group in range(GROUPS)]


# Proves: R35
@pytest.mark.parametrize("late_us", [0, 70_000])
@pytest.mark.parametrize("first", [2, 3])
def test_a_reaped_leader_is_replaced_at_once(first: int, late_us: int) -> None:
    cluster = led_by_node_1(3)
    cluster.propose(0, b"x")
    cluster.step()
    cluster.isolate(1)
    reap(cluster, [first])
    cluster.run(late_us)
    reap(cluster, [5 - first])
    cluster.until(lambda: is_replaced(cluster), us=80_000)


def test_a_voter_that_is_not_told_keeps_its_promise() -> None:
    cluster = led_by_node_1(3)
    cluster.isolate(1)
    reap(cluster, [2])
    cluster.run(800_000)
    assert {cluster.leader(group) for group in range(GROUPS)} == {1}
    cluster.until(lambda: is_replaced(cluster), us=400_000)


def test_a_late_notice_leaves_the_promises_to_the_next_process() -> None:
    cluster = led_by_node_1(3)
    cluster.restart(1)
    give_all_to_node_1(cluster)
    before = promises_us(cluster, 2)
    reap(cluster, [2])
    assert promises_us(cluster, 2) == before and min(before) > cluster.now_us


def test_a_late_notice_leaves_the_promises_to_the_next_leader() -> None:
    cluster = led_by_node_1(3)
    cluster.isolate(1)
    cluster.until(lambda: is_replaced(cluster))
    cluster.run(250_000)
    cluster.propose(0, b"x")
    cluster.step()
    follower = cluster.processes[5 - cluster.leader(0)].multi.raft(GroupId(0))
    reap(cluster, [2, 3])
    assert follower.promise_us == cluster.now_us + PROMISE_US


WAIT_US = 4_000_000


def silence(cluster: Cluster, node: int, us: int = 1_500_000) -> None:
    cluster.isolate(node)
    cluster.run(us)
    cluster.heal()
    cluster.run(300_000)


def flapping(cluster: Cluster) -> set[int]:
    """Returns the nodes that some leader would not transfer a group to."""
    leaders = {cluster.leader(group) for group in range(GROUPS)}
    multis = [cluster.processes[leader].multi for leader in leaders]
    return {node for node in cluster.processes for one in multis if one.is_flapping(cluster.now_us, GroupId(0), node)}


def measure_wait_s(cluster: Cluster) -> int:
    began_us = cluster.now_us
    cluster.until(lambda: not flapping(cluster))
    return round((cluster.now_us - began_us) / 1e6)


# Proves: R36
def test_the_wait_begins_with_the_second_failure_and_doubles() -> None:
    cluster = led_by_node_1(3, flapping_wait_us=WAIT_US)
    waits_s = []
    for us in (1_500_000, 6_000_000, 1_500_000):
        silence(cluster, 1, us)
        waits_s.append(measure_wait_s(cluster))
    assert waits_s == [0, 4, 8]


def test_short_silences_and_orderly_restarts_are_no_failures() -> None:
    cluster = led_by_node_1(3, flapping_wait_us=WAIT_US)
    for _ in range(3):
        silence(cluster, 2, 700_000)
        cluster.processes[1].multi.flapping.on_leaving(NodeNumber(3))
        silence(cluster, 3)
        cluster.restart(3)
        cluster.run(500_000)
    assert not flapping(cluster)
    silence(cluster, 3)
    silence(cluster, 3)
    assert flapping(cluster) == {3}


def test_a_node_that_was_cut_off_blames_no_other() -> None:
    cluster = led_by_node_1(3, flapping_wait_us=WAIT_US)
    for _ in range(3):
        silence(cluster, 1)
        give_all_to_node_1(cluster)
    assert not flapping(cluster)


def test_crashes_count_however_fast_the_restart() -> None:
    cluster = led_by_node_1(3, flapping_wait_us=WAIT_US)
    for generation in (1, 2):
        cluster.processes[1].multi.peer_reaped(cluster.now_us, NodeNumber(2), generation)
        cluster.restart(2)
        cluster.run(300_000)
    assert flapping(cluster) == {2}
    cluster.processes[1].multi.hand_over(cluster.now_us)
    cluster.run(100_000)
    assert {cluster.leader(group) for group in range(GROUPS)} == {3}


def test_the_wait_is_bounded_and_old_failures_are_forgotten() -> None:
    detector, peer, other = FlapDetector(WAIT_US, PROMISE_US), NodeNumber(1), NodeNumber(2)

    def fail(now_us: int) -> int:
        for silence_us in (0, PROMISE_US, 0):
            detector.update(now_us, {peer: silence_us, other: 0})
        return detector.take_new_waits().get(peer, 0) // WAIT_US

    assert [fail(0) for _ in range(7)] == [0, 1, 2, 4, 8, 16, 16]
    assert fail(16 * WAIT_US + RELAPSE_US) == 0
