"""A session that replaces another loses and reorders nothing, and its lane stays up."""

import random

import pytest

from nodedb_node.rpc import hello
from nodedb_node.transport.handover import CLASSES
from nodedb_node.transport.interface import Accepted, PeerDown, PeerUp
from tests.conformance.test_transport import SimStage
from tests.conformance.transport import ALICE, BOB, CONTROL, connected_pair, is_connected, send


def replace_session(player, peer):
    player.transport.sessions.replace_session(player.transport.link_of(peer, CONTROL))


def event_types(player):
    return [type(event) for event in player.handlers.events]


@pytest.mark.parametrize("seed", range(8))
def test_messages_keep_their_order_while_both_sides_replace_sessions(seed):
    stage, chance = SimStage(seed), random.Random(seed)
    alice, bob = connected_pair(stage)
    ways = (alice, BOB), (bob, ALICE)
    for number in range(300):
        for player, peer in ways:
            for kind in CLASSES:
                assert send(player, peer, b"%d" % number, kind) == Accepted()
            if chance.random() < 0.2:
                replace_session(player, peer)
        for _ in range(chance.randrange(30)):
            stage.sim.step()
    stage.run(lambda: all(len(player.handlers.arrivals) == 900 for player, _ in ways))
    stage.run(lambda: all(len(player.transport.sessions.by_link) == 1 for player, _ in ways))
    for player, _ in ways:
        assert event_types(player) == [PeerUp] and player.transport.stats.sessions > 5
        for kind in CLASSES:
            assert [int(one.body) for one in player.handlers.arrivals if one.kind is kind] == list(range(300))


@pytest.mark.parametrize("steps", range(25))
def test_a_loss_of_the_old_session_loses_no_message_in_silence(steps):
    stage = SimStage(steps)
    alice, bob = connected_pair(stage)
    old = stage.sim._wires[0]
    replace_session(alice, BOB)
    accepted = []
    for number in range(steps):
        stage.sim.step()
        accepted += [b"%d" % number] * (send(alice, BOB, b"%d" % number) == Accepted())
    old.lost("cut")
    end_us = stage.sim.now_us + 3_000_000
    stage.sim.at(end_us, lambda: None)
    stage.run(lambda: stage.sim.now_us >= end_us)
    assert is_connected(alice, BOB) and is_connected(bob, ALICE)
    if [one.body for one in bob.handlers.arrivals] != accepted:
        assert PeerDown in event_types(alice) and PeerDown in event_types(bob)


def test_a_peer_without_the_feature_is_redialled_after_a_drain(monkeypatch):
    monkeypatch.setattr(hello, "FEATURES", 0)
    stage = SimStage(1)
    alice, _ = connected_pair(stage)
    replace_session(alice, BOB)
    stage.run(lambda: event_types(alice) == [PeerUp, PeerDown, PeerUp])
