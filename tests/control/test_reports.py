"""Reports on demand over real lanes, SWIM's datagrams beside them, and what the planner makes of SWIM's verdicts."""

# Proves: M22, M40

import socket
import time
from types import SimpleNamespace

import pytest

from nodedb_node.admin.facts import MemberLiveness
from nodedb_node.control import reports as module
from nodedb_node.control.balancer import PlacementBalancer
from nodedb_node.control.reports import PeerStatusCollector
from nodedb_node.ids import CONTROL
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.swim.datagrams import PREFIX
from nodedb_node.membership.swim.messages import MemberState
from nodedb_node.placement.shares import GroupCpuCost
from nodedb_node.rpc import reports
from nodedb_node.rpc.reports import NodeReport, PlacementReport
from nodedb_node.transport.interface import Answer
from tests.placement.world import LIMITS, World
from tests.transport.kit import CARRIERS, CLUSTER, NODES, Authority, QuicStage

AUTHORITY = Authority()


class Host:
    def __init__(self, stage, node_id):
        self.player, self.asked = stage.start(node_id), 0
        self.reports = PeerStatusCollector(node_id, lambda _: None)
        self.player.handlers.on_peer = self.reports.on_peer
        self.player.handlers.on_request = self.answer

    def answer(self, arrival):
        self.asked += 1
        self.reports.note_request_from(arrival.peer)
        self.player.transport.reply(arrival, Answer(reports.encode(NodeReport())))

    def lanes(self):
        return {node for node in NODES if self.player.transport.link_of(node, CONTROL) is not None}


@pytest.fixture(params=CARRIERS)
def stage(request, monkeypatch):
    for name, seconds in {"LINGER_S": 0.2, "RECENT_S": 0.05, "OPENING_S": 20, "REFRESH_S": 20}.items():
        monkeypatch.setattr(module, name, seconds)
    made = QuicStage(issuer=AUTHORITY, carriers=CARRIERS[request.param])
    yield made
    made.close()


def started(stage, count):
    hosts = [Host(stage, node_id) for node_id in NODES[:count]]
    players = enumerate((host.player for host in hosts), 1)
    nodes = tuple(Node(number, one.node_id, one.address.host, 1, 2, one.address.port, 3) for number, one in players)
    for host in hosts:
        host.reports.on_members_changed(Cluster(CLUSTER, 8, 1, nodes))
        host.reports.opened(host.player.transport, None)
    stage.run(lambda: all(len(host.lanes()) == len(hosts) - 1 for host in hosts))
    return hosts


def tick_until(stage, hosts, condition):
    stage.run(lambda: [host.reports.tick() for host in hosts] and condition())


def test_lanes_close_at_rest_and_open_for_a_report(stage):
    hosts = first, second, third = started(stage, 3)
    for asked in (1, 2):
        tick_until(stage, hosts, lambda: all(host.player.transport.drained for host in hosts))
        module.LINGER_S = 20
        stage.loop.run_until_complete(first.reports.refresh([NODES[1]]))
        assert first.reports.recent_reports().keys() == {NODES[1]} and third.lanes() == set()
        assert (first.asked, second.asked, third.asked) == (0, asked, 0)
        module.LINGER_S = 0.2


def test_datagrams_share_the_port_with_a_lane(stage):
    hosts = started(stage, 2)
    for sender, receiver in (hosts, hosts[::-1]):
        heard, sent = [], [PREFIX + bytes([n]) * 70 * n for n in range(20)]
        receiver.player.endpoint.listen(PREFIX, lambda *what, heard=heard: heard.append(what))
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.sendto(PREFIX[:-1] + bytes(50), (receiver.player.address.host, receiver.player.address.port))
        for datagram in sent:
            sender.player.endpoint.send_datagram(receiver.player.address, datagram)
        stage.loop.run_until_complete(sender.reports.refresh())
        stage.run(lambda: len(heard) >= len(sent))  # noqa: B023
        assert heard == [(datagram, sender.player.address) for datagram in sent] and sender.reports.recent_reports()


def balancer(world, members, told):
    """That of node 1. members, told: by node number."""
    ids = {node.number: node.node_id for node in world.cluster.nodes}
    return PlacementBalancer(
        LIMITS,
        SimpleNamespace(cluster=world.cluster, me=world.cluster.node(1)),
        SimpleNamespace(recent_reports=lambda: {ids[number]: NodeReport(holdings=one) for number, one in told.items()}),
        SimpleNamespace(members=lambda: {ids[number]: member for number, member in members.items()}),
        lambda: PlacementReport(serves=True),
        NodeReport,
    )


def test_only_a_node_that_is_long_dead_and_gives_no_report_is_lost():
    long_s, serves = 601, PlacementReport(serves=True)
    members = {
        2: (MemberState.DEAD, long_s),
        3: (MemberState.DEAD, 599),
        4: (MemberState.SUSPECT, long_s),
        5: (MemberState.DEAD, long_s),
    }
    members = {number: MemberLiveness(*row) for number, row in members.items()} | {
        6: MemberLiveness(MemberState.ALIVE, long_s, True)
    }
    found = balancer(World(" " * 7), members, {4: serves, 5: serves, 7: serves})._build_cluster_view()
    assert found.lost == {2} and [number for number, host in found.hosts.items() if host.serves] == [1, 7]


def test_the_planners_measurements_pass_to_other_nodes_and_a_worker_long_down_loses_its_node():
    told = {2: PlacementReport(serves=False), 3: PlacementReport(serves=False)}
    one, other = (balancer(World(" " * 4), {}, told) for _ in range(2))
    one.import_load_measurements(reports.LoadMeasurements({3: (0.5, 0.25)}, ((2, 0, 6),), {2: 601, 3: 5}))
    other.import_load_measurements(reports.decode_measured(reports.encode_measured(one._load_measurements())))
    assert (
        other._meter.costs == {3: GroupCpuCost(0.5, 0.25)}
        and other._meter.hot_workers == [(2, 0)]
        and other._build_cluster_view().lost == {2}
    )
    told[2] = PlacementReport(serves=True)
    assert not other._build_cluster_view().lost


def test_a_node_behind_a_cut_link_reports_through_a_third_one(stage):
    first, second, third = started(stage, 3)
    first.player.transport.forget(NODES[2])
    first.reports.members = lambda: {
        NODES[1]: MemberLiveness(MemberState.ALIVE, 9),
        NODES[2]: MemberLiveness(MemberState.ALIVE, 9, indirect=True),
    }
    askers = []
    third.player.handlers.on_request = lambda arrival: (askers.append(arrival.peer), third.answer(arrival))
    second.player.handlers.on_request = lambda arrival: second.reports.relay_report_request(
        arrival, lambda body: second.player.transport.reply(arrival, Answer(body))
    )
    stage.loop.run_until_complete(first.reports.refresh([NODES[2]]))
    assert first.reports.recent_reports().keys() == {NODES[2]} and askers == [NODES[1]]
    assert not first.reports.recent_reports(since_s=time.monotonic()), "an order does not rest on earlier reports"
