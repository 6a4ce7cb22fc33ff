"""What comes over the lanes to a group's members, in the order in which it comes."""

from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from nodedb_node._native import lib
from nodedb_node.ids import NodeId, Process
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, GroupPlacement, Node
from nodedb_node.old_data.member_lists import with_places
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.interface import Accepted, PeerUp, ReceivedMessage
from workers.shard.member_lanes import MemberLanes

OTHER = Node(2, "b" * 40, "127.0.0.1", 1, 2, 3, 4)


class Stage:
    """Log, engine, turns and loop in one: notes what it is asked to do."""

    children, groups = None, range(8)

    def __init__(self) -> None:
        self.done: list[tuple[Any, ...]] = []
        self.later: list[Any] = []

    def defer(self, call: Any) -> None:
        self.later.append(call)

    def call_later(self, _: float, call: Any, *arguments: Any) -> None:
        pass

    def lanes(self) -> list[Any]:
        return []

    def do_snapshots(self) -> None:
        return None

    def next_deadline_us(self) -> None:
        return None

    def take_remote(self, member: int, kind: int, body: bytes, now_us: int, stamp: object) -> int:
        self.done.append(("take_remote", member, kind, body))
        return 0

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments: self.done.append((name, *arguments))


def test_a_command_that_comes_with_the_lane_is_done() -> None:
    """Its sender waits for the answer: were it lost, until the deadline."""
    stage: Any = Stage()
    cluster = with_places(Cluster("c" * 32, 8, 1, (Node(1, "a" * 40, "127.0.0.1", 1, 2, 3, 4), OTHER)))
    lanes = MemberLanes(cluster, 1, range(1024), stage, stage, stage, lambda: 1, lambda why: None, *[stage] * 4)
    lanes.opened(stage, stage.defer)
    peer, lane = NodeId(OTHER.node_id), Process(1)
    lanes.on_peer(PeerUp(peer, lane, 7))
    assert lanes.on_frame(ReceivedMessage(peer, lane, 7, Kind.QUERY, Type.COMMANDS, b"get", 0, 0, 0))
    while stage.later:
        stage.later.pop(0)()
    member = OTHER.member(0)
    wanted = [("remote_up", member, True), ("take_remote", member, lib.ND_REMOTE_COMMANDS, b"get")]
    assert [row for row in stage.done if row[0] in ("remote_up", "take_remote")] == wanted


def test_announcements_are_repeated_when_the_peer_has_a_new_session() -> None:
    """After both have dialled, only one side may see the lane go down, and forget what the other has told it."""
    stage: Any = Stage()
    ticks, sent, report = [], [], [(3, 7)]
    stage.call_later = lambda _, call: ticks.append(call)
    stage.led_replicated_groups = tuple
    stage.send = lambda *arguments: sent.append(arguments[-1].type) or Accepted()
    stage.replicas, stage.wanted, stage.memory = SimpleNamespace(damage_report=lambda: tuple(report)), (0, 0), (0,) * 4
    cluster = with_places(
        Cluster("c" * 32, 8, 1, (Node(1, "a" * 40, "127.0.0.1", 1, 2, 3, 4), OTHER), level=levels.OWN)
    )
    lanes = MemberLanes(cluster, 1, range(1024), stage, stage, stage, lambda: 1, lambda why: None, *[stage] * 4)
    lanes.opened(stage, stage.defer)
    lanes.on_peer(PeerUp(NodeId(OTHER.node_id), Process(1), 7))
    stage.later.pop(0)()
    ticks.pop()()
    leaders = ReceivedMessage(NodeId(OTHER.node_id), Process(1), 7, Kind.CONTROL, Type.LEADERS, b"\x90", 0, 0, 0)
    for session, reports in ((1, 1), (1, 0), (2, 1), (2, 0)):
        sent.clear()
        lanes.on_frame(replace(leaders, session=session))
        while stage.later:
            stage.later.pop(0)()
        ticks.pop()()
        assert sent.count(Type.DAMAGED) == sent.count(Type.LEADERS) == reports


def test_a_relay_has_lanes_to_both_ends() -> None:
    """Lanes join the workers that share vShards."""
    nodes = tuple(Node(n, f"{n:040x}", "127.0.0.1", 1, 2, 3, 4, worker_count=min(n, 2)) for n in (1, 2, 3))
    stage: Any = Stage()
    cluster = with_places(Cluster("c" * 32, 8, 1, nodes, level=levels.OWN))
    lanes = MemberLanes(cluster, 1, range(1024), stage, stage, stage, lambda: 1, lambda why: None, *[stage] * 4)
    lanes.opened(stage, stage.defer)
    for lane in (1, 2):
        lanes.on_peer(PeerUp(NodeId(nodes[1].node_id), Process(lane), 7))
    stage.later.pop(0)()
    assert [lanes.relays_to(*to) for to in ((3, 0), (3, 1), (2, 0))] == [[(2, 0)], [(2, 1)], []]


def test_clusterdown_counts_the_voters_of_a_group() -> None:
    nodes = tuple(Node(n, f"{n:040x}", "127.0.0.1", 1, 2, 3, 4) for n in range(1, 8))
    cluster = Cluster(
        "c" * 32, 8, 1, nodes, places=(GroupPlacement((1, 2, 3), 1),) * 7 + (GroupPlacement((4, 5, 6), 4),)
    )
    stage: Any = Stage()
    said: list[str] = []
    lanes = MemberLanes(cluster, 1, range(1024), stage, stage, stage, lambda: 1, said.append, *[stage] * 4)
    lanes.opened(stage, stage.defer)
    for up, text in (
        ((2, 3, 4), "its group needs 2 of 3 nodes, and node 5 and node 6 cannot be reached"),
        ((5,), "its group has no leader yet, an election is due; try again soon"),
    ):
        for number in up:
            lanes.on_peer(PeerUp(NodeId(nodes[number - 1].node_id), Process(1), 7))
        while stage.later:
            stage.later.pop(0)()
        assert said[-1] == text


def test_only_lanes_without_a_shared_group_in_a_large_cluster_are_quiet() -> None:
    nodes = tuple(Node(n, f"{n:040x}", "127.0.0.1", 1, 2, 3, 4) for n in range(1, 7))
    places = (GroupPlacement((2, 3, 4, 5, 6), 2),) + (GroupPlacement((1, 2, 3), 1),) * 7
    cluster = Cluster("c" * 32, 8, 1, nodes, level=levels.OWN, places=places)
    stage: Any = Stage()
    lanes = MemberLanes(cluster, 1, range(1024), stage, stage, stage, lambda: 1, lambda why: None, *[stage] * 4)
    lanes.opened(stage, stage.defer)
    for change, quiet in (({}, [4, 5, 6]), ({"gathering": (5,)}, [4, 6]), ({"nodes": nodes[:4]}, [])):
        stage.done.clear()
        lanes.update_cluster(replace(cluster, **change))
        assert [int(row[1], 16) for row in stage.done if row[0] == "set_slow_keepalive" and row[3]] == quiet
