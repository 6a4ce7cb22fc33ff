"""Which node a Sentinel port names, and what it announces."""

from itertools import permutations
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from nodedb_node.config import ClientsSection, Config, NodeSection, cross_setting_errors
from nodedb_node.host.boot import NodePorts
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.routing.table import Route
from workers.sentinel.discovery import (
    Announcer,
    NodeCondition,
    Offer,
    TopologyView,
    has_one_master,
    is_cut_off,
    local_master_offer,
)

A, B, C = (Offer(name, name, 6379, 0, 26379, True) for name in "abc")


def down(node):
    return replace(node, serves=False)


def test_a_node_prefers_itself_and_then_the_next_that_serves():
    assert TopologyView(NodeCondition.SERVING, B, [A, C]).master == B and TopologyView(
        NodeCondition.SERVING, B, [A, C]
    ).replicas == [C, A]
    assert TopologyView(NodeCondition.DRAINING, down(B), [A, C]).master == C
    assert TopologyView(NodeCondition.DRAINING, down(B), [A, down(C)]).master == A
    assert TopologyView(NodeCondition.CUT_OFF, down(B), [down(C)]).master is None
    assert TopologyView(NodeCondition.MIRROR, down(B), [A]).master is None, "a peer has not yet heard of the switch"
    assert TopologyView(NodeCondition.STOPPING, replace(down(B), tls_port=6380), [A]).master is None, (
        "it has no TLS yet"
    )


def test_one_master_is_the_node_that_has_served_longest_and_a_port_without_one_closes():
    a, b, c = replace(A, since_ms=9), replace(B, since_ms=5), replace(C, since_ms=5)
    views = [TopologyView(NodeCondition.SERVING, own, peers, True) for own, *peers in permutations([a, b, c])]
    assert {(view.master, len(view.replicas), view.should_listen) for view in views} == {(b, 0, True)}
    assert TopologyView(NodeCondition.DRAINING, down(b), [a, c], True).master == c
    for condition in (NodeCondition.CUT_OFF, NodeCondition.MIRROR):
        assert (
            not TopologyView(condition, down(a), [], True).should_listen
            and TopologyView(condition, down(a), []).should_listen
        )
    announcer = Announcer()
    told = [
        announcer.master_changes(TopologyView(NodeCondition.SERVING, a, peers, True), None)
        for peers in ([b, c], [b], [c])
    ]
    assert told == [[], [], [(b, c)]]


def test_only_a_new_cluster_has_one_master_by_default():
    old = Cluster("c" * 32, 8, 1, (), level=10)
    new = replace(old, founding_level=10)
    assert [has_one_master("auto", cluster) for cluster in (None, old, new)] == [False, False, True]
    assert has_one_master("one", old) and not has_one_master("each", new)


def routes(*leaders):
    return [Route(0, node, 0, 1, serving=node > 0) for node in leaders]


def test_only_a_node_that_does_worse_than_others_is_cut_off():
    assert not is_cut_off(1, set(), routes(0, 0))
    assert not is_cut_off(3, {2}, routes(2, 2, 0)), "an election"
    assert not is_cut_off(5, {2, 3}, routes(0, 0, 1)), "groups without a majority"
    assert not is_cut_off(2, {2}, routes(1, 1)), "the other node has no vote"
    assert is_cut_off(3, {2, 3}, routes(0, 2, 3)) and is_cut_off(2, {2}, routes(0, 0))
    assert is_cut_off(5, {3, 4, 5}, routes(1, 2, 3, 0))


def test_each_change_is_announced_once():
    announcer = Announcer()

    def told(condition, *peers, source=None):
        view = TopologyView(condition, A if condition is NodeCondition.SERVING else down(A), peers)
        return [old.host + new.host for old, new in announcer.master_changes(view, source)]

    assert told(NodeCondition.SERVING) == told(NodeCondition.SERVING, B, C) == []
    assert told(NodeCondition.SERVING, C) == ["ba"] and told(NodeCondition.SERVING, C) == []
    assert told(NodeCondition.DRAINING, B, C) == ["ab"] and told(NodeCondition.DRAINING, down(B), C) == ["bc"]
    assert told(NodeCondition.CUT_OFF) == [] and told(NodeCondition.SERVING) == ["ca"]
    assert told(NodeCondition.CUT_OFF) == told(NodeCondition.SERVING) == []
    assert told(NodeCondition.MIRROR, source=SourceLink("s", 6492, "connected")) == []
    assert told(NodeCondition.SERVING) == ["sa"]


@pytest.mark.parametrize(
    ("bind", "announce", "own", "host"),
    [("0.0.0.0", "", "", "peer"), ("10.0.0.1", "", "", "10.0.0.1"), ("::", "pod", "", "pod"), ("::", "pod", "x", "x")],
)
def test_the_most_specific_address_is_announced(bind, announce, own, host):
    clients = ClientsSection(sentinel_port=26379, sentinel_announce=own, sentinel_announce_ports=["1:6380", "2:26379"])
    config = Config(node=NodeSection(announce=announce), clients=clients)
    ports = NodePorts(bind, 6379, [], "", 0, tls=6380, sentinel=26379)
    boot = SimpleNamespace(config=config, ports=ports, node_id="a", announced_host="peer")
    assert local_master_offer(boot, NodeCondition.SERVING) == Offer("a", host, 6379, 1, 2, True)


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        ({"sentinel_port": 6379}, "both use port"),
        ({"sentinel_port": 26379, "mode": "moved"}, "MOVED"),
        ({"sentinel_announce": "db:6379"}, "not a host"),
        ({"sentinel_announce_ports": ["6379"]}, "not OUTER:INNER"),
        ({"sentinel_announce_ports": ["70000:6379"]}, "not OUTER:INNER"),
        ({"sentinel_announce_ports": ["6379:16379"]}, "none of"),
        ({"sentinel_announce_ports": ["1:6379", "2:6379"]}, "twice"),
    ],
)
def test_wrong_settings_are_refused(wrong, why):
    (line,) = cross_setting_errors(Config(clients=ClientsSection(**wrong)))
    assert why in line


def test_the_master_is_in_the_first_leader_zone_that_serves():
    ranks = {"c": 0, "b": 1, "a": 2}
    for one_master in (True, False):
        for c, master in ((replace(C, since_ms=9), "c"), (down(C), "b")):
            assert TopologyView(NodeCondition.SERVING, A, [B, c], one_master, ranks).master.node_id == master
