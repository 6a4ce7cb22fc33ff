"""Hashes of replicas are compared at a log index that all of them passed, or not at all."""

# Proves: M46

from nodedb_node.cli.hash import format_replica_comparison
from nodedb_node.rpc import hashes


def test_replicas_are_compared_at_their_newest_common_index() -> None:
    told = {
        1: {0: {2050: 7, 1024: 5, 2048: 6}, 1: {9: 1}, 2: {3: 1}},
        2: {0: {2049: 8, 1024: 5, 2048: 6}, 1: {9: 1}, 2: {3: 2}},
        3: {0: {2048: 6, 1024: 4}, 1: {8: 0}, 2: {3: 1}},
    }
    assert {node: hashes.decode(hashes.encode(row)) for node, row in told.items()} == told
    found = hashes.compare(told, range(3))
    assert found[0] == hashes.ReplicaComparison(2048, {6: (1, 2, 3)}) and found[0].equal
    assert 1 not in found, "replicas that never met are not called different"
    assert found[2].nodes == {1: (1, 3), 2: (2,)} and not found[2].equal
    assert list(format_replica_comparison(found, {}, 3, {})) == [
        "group 2 DIFFERS at entry 3: 0000000000000001 on node 1 and 3, 0000000000000002 on node 2",
        "group 1: a replica is too far behind to be compared; try again later",
        "1 of 3 groups are equal on all replicas",
    ]


def test_there_is_no_verdict_without_hashes() -> None:
    assert hashes.compare({}, range(2)) == {}
    text = list(format_replica_comparison({}, {2: "nobody listens there", 3: ""}, 2, {}))
    assert text[:2] == ["node 2 does not answer: nobody listens there", "node 3 does not answer: no session"]
