"""How long groups stay without a leader after a failure."""

from typing import Any

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.raft.messages import RequestVote
from tests.multiraft.cluster import Cluster

GROUPS = 6
PROMISE_US = 1_000_000


def led_by_node_1(nodes: int, **options: Any) -> Cluster:
    cluster = Cluster(nodes, GROUPS, **options)
    cluster.until(cluster.led)
    for group in range(GROUPS):
        cluster.processes[cluster.leader(group)].multi.transfer(cluster.now_us, GroupId(group), NodeNumber(1))
    cluster.run(3_000_000)
    assert {cluster.leader(group) for group in range(GROUPS)} == {1}
    return cluster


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
