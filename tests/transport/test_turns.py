"""An endpoint's turn: control messages go first, writes leave immediately, and few datagrams are needed."""

# Proves: N24, M30

import time
from collections.abc import Iterator
from typing import Any

import pytest

from nodedb_node.rpc.frame import Kind
from nodedb_node.transport import quic
from nodedb_node.transport.interface import Accepted, Answer, Message
from tests.conformance.transport import CONTROL, is_connected, received_bodies, received_chunks, send, send_chunks
from tests.transport.kit import CARRIERS, DATAGRAM_MAX, NODES, Authority, QuicPlayer, QuicStage

ALICE, BOB = NODES[:2]
AUTHORITY = Authority()
MIB = 1 << 20


@pytest.fixture(params=["ngtcp2", "aioquic"])
def stage(request: pytest.FixtureRequest) -> Iterator[QuicStage]:
    made = QuicStage(issuer=AUTHORITY, carriers=CARRIERS[request.param])
    yield made
    made.close()


native = pytest.mark.parametrize("stage", ["ngtcp2"], indirect=True)


def pair(stage: QuicStage) -> tuple[QuicPlayer, QuicPlayer]:
    alice, bob = stage.start(ALICE), stage.start(BOB)
    alice.transport.add_peer(BOB, CONTROL, bob.address)
    stage.run(lambda: is_connected(alice, BOB) and is_connected(bob, ALICE))
    return alice, bob


def datagrams(player: QuicPlayer) -> int:
    return player.endpoint.udp.stats().datagrams_out


def test_a_message_leaves_in_the_turn_that_follows_it(stage: QuicStage) -> None:
    alice, bob = pair(stage)
    sent = datagrams(alice)
    assert alice.transport.send(BOB, CONTROL, Kind.CONTROL, Message(40, b"beat")) == Accepted()
    alice.endpoint._run_queued_turn()
    assert datagrams(alice) == sent + 1
    stage.run(lambda: received_bodies(bob) == [b"beat"])


@native
def test_a_request_and_its_reply_take_one_datagram_each(stage: QuicStage) -> None:
    """Acknowledgements ride on them."""
    alice, bob = pair(stage)
    stage.run(lambda: [way.datagram_bytes for way in alice.endpoint.paths()] == [DATAGRAM_MAX])
    bob.handlers.on_request = lambda arrival: bob.transport.reply(arrival, Answer(arrival.body))
    ends: list[Any] = []

    def ask() -> None:
        taken = alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(40, b"x"), 5000, answered)
        assert isinstance(taken, Accepted)

    def answered(end: Any) -> None:
        ends.append(end)
        if len(ends) < 200:
            stage.loop.call_soon(ask)  # as who waits for the answer in a task

    before = datagrams(alice) + datagrams(bob)
    ask()
    stage.run(lambda: len(ends) == 200)
    assert ends == [Answer(b"x")] * 200
    assert datagrams(alice) + datagrams(bob) - before < 2.2 * 200


@native
def test_a_heartbeat_is_handled_before_a_chunk_that_arrived_earlier_in_its_turn(stage: QuicStage) -> None:
    alice, bob = pair(stage)
    for kind, body in ((Kind.QUERY, b"chunk"), (Kind.CONTROL, b"beat")):
        send(alice, BOB, body, kind)
        alice.endpoint._run_queued_turn()
    stage.run(lambda: len(received_bodies(bob)) == 2)
    assert received_bodies(bob) == [b"beat", b"chunk"]


@native
def test_a_heartbeat_overtakes_chunks_that_wait_to_be_sent(stage: QuicStage) -> None:
    alice, bob = pair(stage)
    send_chunks(alice, BOB, 4 * MIB)
    send(alice, BOB, b"beat", Kind.CONTROL)
    stage.run(lambda: len(received_chunks(bob)) == 16, 30)
    assert received_bodies(bob)[0] == b"beat"


def test_the_timer_is_moved_up_for_an_earlier_deadline_of_the_hub(
    stage: QuicStage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer's reset makes it wait for the next dial; the timer that stood before was up to a keepalive later."""
    alice, _ = pair(stage)
    endpoint = alice.endpoint
    due_us = quic.now_us() + 20_000
    monkeypatch.setattr(endpoint.hub, "next_deadline_us", lambda: due_us)
    endpoint.turn()
    assert endpoint.table.armed <= (time.monotonic() + 0.02) * 1e9


@native
def test_a_loss_detected_while_sending_is_reported(stage: QuicStage) -> None:
    """A stalled process may send several times before it reads again, and must still learn of the loss."""
    alice, bob = pair(stage)
    stage.crash(bob)
    alice.transport.send(BOB, CONTROL, Kind.LOG, Message(40, b"x"))
    alice.endpoint._run_queued_turn()
    end = time.monotonic() + 60
    while alice.endpoint.carrier.send() > 0:  # what has ended wants to be read at once
        assert time.monotonic() < end
        time.sleep(0.01)
    stage.run(lambda: not is_connected(alice, BOB))
