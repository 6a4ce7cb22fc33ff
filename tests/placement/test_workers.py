"""Nodes with their own numbers of workers: bounds, member numbers, lanes, and the refusals of `node workers`."""

import pytest
from msgspec.structs import replace

from nodedb_node.membership import rules
from nodedb_node.membership.cluster import lane_number
from nodedb_node.membership.rules import Refused
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.names import ClusterMemberMap
from nodedb_node.native.store import GroupHeader
from nodedb_node.partition import VSHARDS, bounds, worker_of_vshard
from nodedb_node.placement import workers
from nodedb_node.raft import configuration
from tests.placement.world import World
from workers.redistribute import checkpoint_names_sole_voter


def cluster_of(*counts, founded=2):
    cluster = World(" " * len(counts), workers=founded).cluster
    for node, count in zip(cluster.nodes, counts, strict=True):
        node = replace(node, host=f"h{node.number}", worker_count=count, was_alone=node.number == 1)
        cluster = workers.split_at_worker_bounds(rules.with_updated_node(cluster, node), node, count)
    return cluster


@pytest.mark.parametrize("groups", [8, 16, 64])
def test_up_to_one_worker_for_each_group_the_bounds_are_those_of_earlier_versions(groups):
    for count in range(1, groups + 1):
        starts = range(0, VSHARDS, VSHARDS // groups)
        assert [worker_of_vshard(v, groups, count) for v in starts] == [v * count // VSHARDS for v in starts]
        assert set(bounds(groups, count)) <= set(starts)


def test_no_group_spans_two_workers_of_any_node():
    cluster = cluster_of(2, 3, 9)
    assert cluster.count == 16 and len(cluster.places) == 16
    for node in cluster.nodes:
        assert set(cluster.bounds(node)) <= {first for first, _ in cluster.ranges()}
    assert cluster.splits_at_bounds(3) == {} and len(cluster.splits_at_bounds(9)) == 8


def test_members_keep_their_numbers_and_lanes_follow_the_workers():
    cluster = cluster_of(2, 1, 3)
    names = ClusterMemberMap(lane_number(2, 0), cluster, lambda group: 128 * group)
    assert [names.own_member(group) for group in (0, 7)] == [65, 66]
    assert [names.lane(group, 1) for group in (0, 7)] == [1, 2], "all workers of the founder are member 1"
    assert (names.member(7, 2), names.member(7, 1), names.member(7, 131)) == (1, 0, 130)
    assert names.follow(cluster_of(2, 1, 8)) == {3} and (names.lane(7, 130), names.member(7, 136)) == (136, 130)


def test_a_joiner_has_the_workers_of_its_host():
    cluster = cluster_of(2, 2, 2)
    assert [workers.count_for_joining_node(cluster, *asked) for asked in ((4, 4), (0, 15), (0, 0))] == [4, 15, 2]


def test_a_founder_s_checkpoint_from_before_the_others_is_not_copied():
    def header(*voters):
        carried = wal_records.CheckpointState(
            configuration=configuration.encode(configuration.initial_configuration(list(voters)))
        )
        return GroupHeader(5, 1, wal_records.encode_checkpoint_state(carried))

    assert checkpoint_names_sole_voter(header(1), 1)
    assert not checkpoint_names_sole_voter(header(1, 65, 129), 1) and not checkpoint_names_sole_voter(
        GroupHeader(0, 0, b""), 1
    )


def test_refusals_of_a_change():
    cluster = cluster_of(2, 1, 3)
    changing = workers.request_count_change(cluster, 2, 4)
    assert workers.request_count_change(changing, 2, 4) == changing
    neighbours = rules.with_updated_node(cluster, replace(cluster.node(3), host="h2", clients=9, peers=9, workers=4))
    for of, number, count, why in (
        (cluster, 4, 2, "there is no node 4"),
        (cluster, 2, 65, "a node has 1 to 64 workers"),
        (changing, 3, 4, "node 2 is changing to 4 workers"),
        (changing, 2, 5, "node 2 is changing to 4 workers"),
        (neighbours, 2, 3, "node 3 is at h2 with the same ports"),
        (replace(cluster, nodes=cluster.nodes[:2]), 2, 2, "fewer than 3 nodes cannot lose one"),
    ):
        with pytest.raises(Refused, match=why):
            workers.request_count_change(of, number, count)
    with pytest.raises(Refused, match="one worker of the cluster would need"):
        cluster_of(1, 64, 64, 64, 64, 64)
