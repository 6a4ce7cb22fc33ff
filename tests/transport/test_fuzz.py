"""A running endpoint and peers whose bytes are mutated: their sessions may end, nobody else's turn may.

NODEDB_TEST_SEED chooses the mutations, FUZZ_SECONDS how long; by default a fixed number of peers.
"""

# Proves: M30

import contextlib
import random
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from nodedb_node.rpc import hello
from nodedb_node.rpc.frame import Flag, Frame, Kind, encode
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.interface import Answer, Message
from nodedb_node.transport.services import RequestDispatcher
from tests.conformance.transport import CONTROL, is_connected
from tests.rpc.test_fuzz import mutated
from tests.seeds import rounds
from tests.transport.kit import CARRIERS, NODES, Authority, QuicStage
from tests.transport.rawpeer import RawPeer, greeting, member

ALICE, BOB, CAROL, DAVE = NODES[:4]
PEERS = 60
STREAMS = {Kind.CONTROL: 2, Kind.LOG: 6, Kind.QUERY: 10}


def said() -> dict[Kind, list[Frame]]:
    """What a peer may say after its greeting."""
    return {
        Kind.CONTROL: [
            Frame(Type.GOAWAY, Flag.ONEWAY, Kind.CONTROL, 0, 0, b""),
            Frame(Type.FAREWELL, Flag.ONEWAY, Kind.CONTROL, 0, 0, b""),
        ],
        Kind.QUERY: [
            Frame(Type.ECHO, Flag.REQUEST, Kind.QUERY, 5, 900, b"echo"),
            Frame(Type.DISCARD, Flag.REQUEST, Kind.QUERY, 6, 900, b"x"),
            Frame(Type.ECHO, Flag.REPLY | Flag.ERROR, Kind.QUERY, 1, 0, b"\x92\x07\xa1x"),
            Frame(Type.ECHO, Flag.CANCEL, Kind.QUERY, 5, 0, b""),
        ],
    }


@pytest.fixture(params=["ngtcp2", "aioquic"])
def stage(request: pytest.FixtureRequest) -> Iterator[QuicStage]:
    made = QuicStage(issuer=Authority(), carriers=CARRIERS[request.param])
    yield made
    made.close()


def fuzz(random_: random.Random, stage: QuicStage, server: Any, number: int, port: int) -> RawPeer:
    """One peer: of a mutated greeting, or of a good one and then of mutated frames or bodies."""
    strange = random_.random() < 0.3  # may name a generation far ahead, which would refuse all later good ones
    name = DAVE if strange else CAROL
    first = greeting(name, generation=number, nonce=random_.randbytes(16))
    peer = member(stage, server, name, port)
    if strange:
        peer.greet(mutated(random_, hello.encode(first))[:4000])
        stage.run(lambda: bool(peer.frames) or peer.closed is not None)
        return peer
    peer.greet(first)
    peer.welcomed()
    kind = random_.choice([Kind.CONTROL, Kind.QUERY])
    for frame in random_.choices(said()[kind], k=6):
        raw = b"".join(encode(frame))
        if random_.random() < 0.5:
            body = mutated(random_, frame.body)
            raw = b"".join(encode(msgspec.structs.replace(frame, body=body)))
        elif random_.random() < 0.4:
            raw = mutated(random_, raw)
        peer.say(STREAMS[kind], raw)
    return peer


# Proves: N23
def test_mutated_frames_affect_only_their_own_session(stage: QuicStage) -> None:
    alice, server = stage.start(ALICE), stage.start(BOB)
    services = RequestDispatcher()
    services.transport = server.transport
    server.endpoint.hub.receiver._handlers = services
    alice.transport.add_peer(BOB, CONTROL, server.address)
    stage.run(lambda: is_connected(alice, BOB))
    escaped: list[dict[str, Any]] = []
    stage.loop.set_exception_handler(lambda loop, context: escaped.append(context))
    port = 0  # every peer takes its predecessor's, as a restarted process does
    for number, random_ in enumerate(rounds(PEERS), 1):
        with contextlib.closing(fuzz(random_, stage, server, number, port)) as peer:
            port = peer.port
            ends: list[Any] = []
            alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(Type.ECHO, b"%d" % number), 30_000, ends.append)
            stage.run(lambda ends=ends: len(ends) == 1)
            assert ends == [Answer(b"%d" % number)] and not escaped
    assert server.transport.stats.lost > PEERS // 4 and is_connected(alice, BOB)
