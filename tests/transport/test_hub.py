"""The hub's rules over simulated connections: the outcome of calls, the cost of a drain, copies of a node."""

from typing import Any

import pytest

from nodedb_node.membership import levels
from nodedb_node.membership.cluster import FIRST_EPOCH, Cluster
from nodedb_node.rpc.frame import FRAME_BYTES_MAX, Kind
from nodedb_node.rpc.status import DeadlineExceeded, OutcomeUnknown
from nodedb_node.transport import hub
from nodedb_node.transport.interface import Accepted, Address, Answer, Full, PeerDown, PeerUp
from nodedb_node.transport.queues import PendingCall
from tests.conformance.test_transport import SimStage
from tests.conformance.transport import (
    ALICE,
    BOB,
    CAROL,
    CONTROL,
    call,
    connected_pair,
    is_connected,
    received_bodies,
    send,
)
from tests.sim.transport import Recorder, address_of, start


@pytest.mark.parametrize("forgotten", [False, True], ids=["late", "forgotten"])
def test_an_unanswered_call_that_was_sent_has_an_unknown_outcome(forgotten: bool) -> None:
    """It may be asked again, but the session died and there is no other one."""
    stage, ends, unsent = SimStage(), list[Any](), list[Any]()
    alice, bob = connected_pair(stage)
    call(alice, BOB, b"x", ends, 5000, again=True)
    stage.run(lambda: received_bodies(bob) == [b"x"])
    stage.crash(bob)
    stage.run(lambda: not is_connected(alice, BOB))
    call(alice, BOB, b"y", unsent, 3000, again=True)
    if forgotten:
        alice.transport.forget(BOB)
    stage.run(lambda: len(ends) == len(unsent) == 1)
    assert isinstance(ends[0], OutcomeUnknown)
    assert unsent == [DeadlineExceeded()]


def test_a_small_message_does_not_overtake_a_large_one() -> None:
    """They may be commands of one client, for one key."""
    stage, large = SimStage(), bytes(FRAME_BYTES_MAX[Kind.QUERY] + 1)
    alice, bob = connected_pair(stage)
    send(alice, BOB, b"before", Kind.QUERY)
    stage.run(lambda: received_bodies(bob) == [b"before"])
    for body in (large, b"after"):
        assert send(alice, BOB, body, Kind.QUERY) == Accepted()
    stage.run(lambda: len(received_bodies(bob)) == 3)
    assert received_bodies(bob) == [b"before", large, b"after"]


def test_a_peer_that_connected_and_left_during_a_dial_is_redialled() -> None:
    stage = SimStage()
    alice, bob = stage.start(ALICE), stage.start(BOB)
    alice.transport.add_peer(BOB, CONTROL, Address("nobody is there", 1))
    bob.transport.add_peer(ALICE, CONTROL, alice.address)
    stage.run(lambda: is_connected(alice, BOB))
    bob.links.call(lambda hub: hub.close())
    stage.crash(bob)
    stage.run(lambda: not is_connected(alice, BOB))
    assert alice.transport.lanes()[0].dials == 1
    stage.run(lambda: alice.transport.lanes()[0].dials > 1)


@pytest.mark.parametrize("nodes", [(ALICE, BOB), (BOB, ALICE)])
def test_a_late_dial_leaves_the_session_in_use_alone(nodes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """When a blocked path opens, the retransmissions of two dials arrive far apart."""
    stage, held = SimStage(), list[Any]()
    slow, fast = map(stage.start, nodes)
    with monkeypatch.context() as patch:
        patch.setattr(slow.links, "dial", lambda *arguments: held.append(arguments))
        slow.transport.add_peer(nodes[1], CONTROL, fast.address)
        fast.transport.add_peer(nodes[0], CONTROL, slow.address)
        stage.run(lambda: is_connected(slow, nodes[1]) and is_connected(fast, nodes[0]))
    link = slow.transport.link_of(nodes[1], CONTROL)
    slow.links.dial(*held[0])
    stage.run(lambda: not slow.transport.dialler.pending)
    assert slow.transport.link_of(nodes[1], CONTROL) == link
    assert slow.handlers.events == [PeerUp(nodes[1], CONTROL, 1)]


def pass_time(stage: SimStage, seconds: int) -> None:
    passed = list[bool]()
    stage.sim.later(lambda: passed.append(True), seconds * 1_000_000)
    stage.run(lambda: bool(passed), seconds + 1)


@pytest.mark.parametrize("nodes", [(ALICE, BOB), (BOB, ALICE)])
def test_a_peer_that_gave_up_an_old_session_gets_a_new_one_at_once(nodes: Any) -> None:
    """A process that was blocked for seconds still has the connection that its peers have timed out."""
    stage = SimStage()
    blocked, other = map(stage.start, nodes)
    blocked.transport.add_peer(nodes[1], CONTROL, other.address)
    stage.run(lambda: is_connected(blocked, nodes[1]) and is_connected(other, nodes[0]))
    other.transport.add_peer(nodes[0], CONTROL, blocked.address)
    pass_time(stage, 10)
    lost = other.transport.link_of(nodes[0], CONTROL)
    other.links.call(lambda hub: hub.sessions.on_closed(lost, None, "nothing was heard"))
    pass_time(stage, 3)
    for side in other, blocked:  # messages in both directions may be lost, so neither may wait for their replies
        assert [type(event) for event in side.handlers.events] == [PeerUp, PeerDown, PeerUp]
    send(blocked, nodes[1], b"x")
    stage.run(lambda: received_bodies(other) == [b"x"])


# Proves: N28
@pytest.mark.parametrize("generation", [1, 2])
def test_a_copy_never_displaces_a_live_original_and_is_told_why(generation: int) -> None:
    stage = SimStage()
    alice, bob = connected_pair(stage)
    copy, _ = start(stage.sim, ALICE, Recorder(), generation, address=Address("staging", 1))
    copy.add_peer(BOB, CONTROL, bob.address)
    stage.run(lambda: bool(copy.sessions.in_use))
    assert copy.sessions.in_use == f"this node is already running at {alice.address}"
    assert bob.handlers.events == [PeerUp(ALICE, CONTROL, 1)] and not alice.transport.sessions.in_use


# Proves: M7
@pytest.mark.parametrize("dials", ["former", "recovered"])
def test_a_node_of_an_earlier_cluster_epoch_gets_no_session_and_learns_why(dials: str) -> None:
    sim, handlers = SimStage().sim, Recorder()
    former, _ = start(sim, ALICE, handlers, cluster_epoch=1)
    recovered, _ = start(sim, BOB, handlers, cluster_epoch=2)
    caller, peer = (former, BOB) if dials == "former" else (recovered, ALICE)
    caller.add_peer(peer, CONTROL, address_of(peer))
    sim.run(lambda: caller.stats.refused_out > 2)
    assert former.sessions.superseded and not recovered.sessions.superseded and handlers.events == []
    older_version, _ = start(sim, CAROL, handlers)
    older_version.add_peer(BOB, CONTROL, address_of(BOB))
    sim.run(lambda: len(handlers.events) == 2)


@pytest.mark.parametrize("dials", ["older", "newer"])
def test_a_node_without_a_common_version_gets_no_session_and_the_newer_one_learns_why(dials: str) -> None:
    sim, handlers = SimStage().sim, Recorder()
    older, _ = start(sim, ALICE, handlers, version_max=1)
    newer, _ = start(sim, BOB, handlers, version_min=2)
    caller, peer = (older, BOB) if dials == "older" else (newer, ALICE)
    caller.add_peer(peer, CONTROL, address_of(peer))
    sim.run(lambda: caller.stats.refused_out > 2)
    assert newer.sessions.met_other_version and handlers.events == []


def test_the_cluster_epoch_rises_with_each_recovery_once_all_nodes_keep_it() -> None:
    clusters = [Cluster("c", 8, 1, (), level=levels.CLUSTER_EPOCH, recoveries=count) for count in (0, 1)]
    assert [cluster.lane_epoch for cluster in clusters] == [FIRST_EPOCH, FIRST_EPOCH + 1]
    assert Cluster("c", 8, 1, (), level=levels.CLUSTER_EPOCH - 1, recoveries=1).lane_epoch == 0


def test_a_restart_at_a_new_address_is_admitted_when_the_old_connection_has_died() -> None:
    stage = SimStage()
    alice, bob = connected_pair(stage)
    stage.crash(alice)
    moved, _ = start(stage.sim, ALICE, Recorder(), 2, address=Address("elsewhere", 1))
    moved.add_peer(BOB, CONTROL, bob.address)
    stage.run(lambda: bob.handlers.events[-1] == PeerUp(ALICE, CONTROL, 2), within_s=2)
    assert not moved.sessions.in_use


def test_a_call_to_a_lost_peer_without_an_address_has_an_unknown_outcome() -> None:
    """Bob has no address of alice's: with her session the lane is gone too."""
    stage, ends = SimStage(), list[Any]()
    alice, bob = connected_pair(stage)
    call(bob, ALICE, b"x", ends, again=True)
    stage.run(lambda: received_bodies(alice) == [b"x"])
    stage.crash(alice)
    stage.run(lambda: len(ends) == 1)
    assert isinstance(ends[0], OutcomeUnknown)


def test_a_reply_that_does_not_fit_in_the_queue_becomes_outcome_unknown() -> None:
    stage, ends = SimStage(), list[Any]()
    alice, bob = connected_pair(stage)
    call(alice, BOB, b"x", ends, kind=Kind.LOG)
    stage.run(lambda: received_bodies(bob) == [b"x"])
    while not isinstance(send(bob, ALICE, bytes(FRAME_BYTES_MAX[Kind.LOG] // 2)), Full):
        pass
    bob.transport.reply(bob.handlers.arrivals[0], Answer(bytes(FRAME_BYTES_MAX[Kind.LOG])))
    stage.run(lambda: len(ends) == 1)
    assert isinstance(ends[0], OutcomeUnknown)


class Looked(PendingCall):
    """Counts how often any call is asked for its connection."""

    looks = 0

    def __getattribute__(self, name: str) -> Any:
        Looked.looks += name == "link"
        return super().__getattribute__(name)


def test_a_drain_does_not_scan_all_calls_for_each_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub, "PendingCall", Looked)
    stage, ends, count = SimStage(), list[Any](), 500
    alice, bob = connected_pair(stage)
    for _ in range(count):
        call(alice, BOB, b"x", ends)
    stage.run(lambda: len(received_bodies(bob)) == count)
    bob.transport.drain()
    stage.run(lambda: not is_connected(alice, BOB))
    Looked.looks = 0
    for arrival in bob.handlers.arrivals:
        bob.transport.reply(arrival, Answer(b""))
    stage.run(lambda: len(ends) == count and bob.transport.drained)
    assert ends == [Answer(b"")] * count
    assert Looked.looks < 10 * count
