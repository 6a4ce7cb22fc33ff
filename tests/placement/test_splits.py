"""Splits in the list of members."""

import pytest

from nodedb_node.membership.cluster import Cluster, GroupPlacement, Node
from nodedb_node.membership.rules import Refused
from nodedb_node.placement import splits

NODES = tuple(Node(number, f"{number:040x}", "", 0, 0, 0, 0) for number in (1, 2, 3, 4))
CLUSTER = Cluster("c" * 32, 8, 1, NODES, places=(GroupPlacement((1, 2, 3), 2),) * 8, pinned=(3,))


def test_a_child_has_the_next_number_and_its_parents_place() -> None:
    cluster = splits.split(splits.split(CLUSTER, 3, 448), 3, 400)
    assert [cluster.ranges()[group] for group in (3, 8, 9)] == [(384, 399), (448, 511), (400, 447)]
    assert cluster.places[9] == CLUSTER.places[3] and cluster.pinned == (3, 8, 9)


@pytest.mark.parametrize(
    ("cluster", "group", "at", "why"),
    [
        (CLUSTER, 8, 448, "there is no group 8"),
        (CLUSTER, 3, 384, "give --at as 385 to 511"),
        (splits.split(CLUSTER, 3, 448), 3, 448, "give --at as 385 to 447"),
        (splits.split(CLUSTER, 3, 511), 8, 511, "cannot be split"),
    ],
)
def test_refusals(cluster: Cluster, group: int, at: int, why: str) -> None:
    with pytest.raises(Refused, match=why):
        splits.split(cluster, group, at)


@pytest.mark.parametrize("vshard", [128, 200, 255])
def test_a_moved_vshard_is_a_group_of_its_own(vshard: int) -> None:
    cluster = splits.move_vshard(CLUSTER, vshard, 4, 0)
    group = splits.group_owning_vshard(cluster, vshard)
    assert cluster.ranges()[group] == (vshard, vshard) and group in cluster.pinned
    assert cluster.places[group] == GroupPlacement((1, 3, 4), 4)
    assert [place for at, place in enumerate(cluster.places) if at != group] == [CLUSTER.places[0]] * (
        cluster.count - 1
    )
    assert splits.move_vshard(cluster, vshard, 4, 0) == cluster


def test_a_restored_list_takes_the_splits_of_the_logs() -> None:
    cluster = splits.with_applied_splits(CLUSTER, {9: 10})
    assert cluster.children[9] == 10 and len(set(cluster.ranges())) == len(cluster.places) == 10
