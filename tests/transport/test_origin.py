"""Spoofed origins, by hand-made peers who are members: a message is its session's peer's, whatever it says.

tests/process/test_safety.py sends a forged Raft message to a running node.
"""

# Proves: N25, M30

from collections.abc import Iterator
from typing import Any

import pytest

from nodedb_node.rpc.frame import Flag, Frame, Kind
from nodedb_node.rpc.hello import CloseReason
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.interface import Accepted, Answer, Message, ReceivedMessage
from tests.conformance.transport import CONTROL, is_connected
from tests.transport.kit import NODES, Authority, QuicPlayer, QuicStage
from tests.transport.rawpeer import RawPeer, greeting, member

ALICE, BOB, CAROL = NODES[:3]
AUTHORITY = Authority()


@pytest.fixture
def stage() -> Iterator[QuicStage]:
    made = QuicStage(issuer=AUTHORITY)
    yield made
    made.close()


def alice(stage: QuicStage, bob: QuicPlayer) -> RawPeer:
    peer = member(stage, bob, ALICE)
    peer.greet(greeting(ALICE))
    peer.welcomed()
    return peer


def test_a_rejected_message_ends_only_its_own_session(stage: QuicStage) -> None:
    bob, carol = stage.start(BOB), stage.start(CAROL)
    heard: list[ReceivedMessage] = []
    bob.handlers.on_frame = heard.append  # type: ignore[method-assign]
    carol.transport.add_peer(BOB, CONTROL, bob.address)
    stage.run(lambda: is_connected(carol, BOB) and is_connected(bob, CAROL))
    peer = alice(stage, bob)
    peer.frame(Frame(Type.RAFT, Flag.ONEWAY, Kind.CONTROL, 0, 0, b"from carol"))
    stage.run(lambda: len(heard) == 1)
    bob.transport.reject(heard[0], "node 3")
    assert "claims to come from node 3" in peer.refused(CloseReason.SPOOFED)
    assert bob.transport.stats.refusals["in.spoofed"] == 1 and not is_connected(bob, ALICE) and is_connected(bob, CAROL)


def test_a_reply_is_accepted_only_from_the_peer_that_was_called(stage: QuicStage) -> None:
    """Numbers of calls are guessed easily: a member answers what another one was asked."""
    bob, carol = stage.start(BOB), stage.start(CAROL)
    asked: list[ReceivedMessage] = []
    carol.handlers.on_request = asked.append
    bob.transport.add_peer(CAROL, CONTROL, carol.address)
    stage.run(lambda: is_connected(bob, CAROL))
    peer = alice(stage, bob)
    ends: list[Any] = []
    taken = bob.transport.call(CAROL, CONTROL, Kind.QUERY, Message(40, b"?"), 10_000, ends.append)
    assert isinstance(taken, Accepted)
    stage.run(lambda: len(asked) == 1)
    peer.frame(Frame(40, Flag.REPLY, Kind.CONTROL, taken.number, 0, b"false"))
    assert "another peer's" in peer.refused(CloseReason.SPOOFED)
    assert ends == []
    carol.transport.reply(asked[0], Answer(b"true"))
    stage.run(lambda: ends == [Answer(b"true")])
