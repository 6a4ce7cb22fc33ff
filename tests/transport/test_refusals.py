"""What a running endpoint refuses from hand-made peers. Each refusal has a specific reason, and precedes any read."""

# Proves: M30, M37

import contextlib
import os
import struct
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from aioquic.quic.packet import QuicProtocolVersion
from cryptography.x509.oid import ExtendedKeyUsageOID

from nodedb_node.ids import ClusterId, NodeId, Process
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.native.udp import UdpSocket, bind_socket
from nodedb_node.rpc.frame import Flag, Frame, Kind
from nodedb_node.rpc.hello import VERSION_MAX, CloseReason
from nodedb_node.rpc.messages import Type
from nodedb_node.transport import ping, quic
from nodedb_node.transport.interface import Answer, Message, PeerDown, PeerUp
from nodedb_node.transport.pyquic import HANDSHAKES_MAX, HANDSHAKES_TURN
from nodedb_node.transport.services import RequestDispatcher
from tests.conformance.transport import CONTROL, connected_pair, echo, is_connected
from tests.transport.kit import CARRIERS, NODES, Authority, QuicPlayer, QuicStage
from tests.transport.rawpeer import RawPeer, greeting, member

ALICE, BOB, CAROL = NODES[:3]
AUTHORITY = Authority()


@pytest.fixture(params=["ngtcp2", "aioquic"])
def stage(request: pytest.FixtureRequest) -> Iterator[QuicStage]:
    made = QuicStage(issuer=AUTHORITY, carriers=CARRIERS[request.param])
    yield made
    made.close()


@pytest.fixture
def server(stage: QuicStage) -> QuicPlayer:
    return stage.start(BOB)


def nothing_was_read(server: QuicPlayer) -> None:
    assert server.handlers.arrivals == server.handlers.events == []
    assert server.transport.stats.frames_in == 0


# ---- certificates ----


def certificates() -> dict[str, Any]:
    other, stranger = Authority(), Authority(nodes=[CAROL])
    return {
        "none": (None, None, CloseReason.NO_CERTIFICATE),
        "another authority": (other.certificate(ALICE), other.keys[ALICE], CloseReason.IDENTITY),
        "its own authority of the same name": (stranger.certificate(CAROL), stranger.keys[CAROL], CloseReason.IDENTITY),
        "expired": (AUTHORITY.certificate(ALICE, -7200, -10), AUTHORITY.keys[ALICE], CloseReason.IDENTITY),
        "not yet valid": (AUTHORITY.certificate(ALICE, 3600, 7200), AUTHORITY.keys[ALICE], CloseReason.IDENTITY),
        "of a client alone": (
            AUTHORITY.certificate(ALICE, extended=(ExtendedKeyUsageOID.CLIENT_AUTH,)),
            AUTHORITY.keys[ALICE],
            CloseReason.IDENTITY,
        ),
        "another node's key": (
            AUTHORITY.certificate(ALICE, key=AUTHORITY.keys[CAROL].public),
            AUTHORITY.keys[CAROL],
            CloseReason.IDENTITY,
        ),
        "another cluster's name": (
            AUTHORITY.certificate(ALICE, uris=(f"spiffe://{'d' * 32}/node/{ALICE}",)),
            AUTHORITY.keys[ALICE],
            CloseReason.CLUSTER_MISMATCH,
        ),
    }


@pytest.mark.parametrize("case", list(certificates()))
def test_an_invalid_certificate_is_refused(stage: QuicStage, server: QuicPlayer, case: str) -> None:
    certificate, key, why = certificates()[case]
    peer = RawPeer(stage, server, certificate, key._key if key else None)
    stage.run(lambda: peer.handshaken or peer.closed is not None)
    peer.greet(greeting(ALICE))  # already on its way when the refusal comes
    assert peer.refused(why)
    nothing_was_read(server)
    assert server.endpoint.refused == 1


# Proves: N16
def test_revocation_ends_a_session_and_prevents_new_ones(stage: QuicStage, server: QuicPlayer) -> None:
    certificate = AUTHORITY.certificate(ALICE)
    peer = RawPeer(stage, server, certificate, AUTHORITY.keys[ALICE]._key)
    peer.greet(greeting(ALICE))
    peer.welcomed()
    issuer = Authority(nodes=[])
    issuer.__dict__ = {**AUTHORITY.__dict__, "revoked": [certificate.serial_number]}
    server.credentials.trust = issuer.trust()
    assert server.endpoint.reverify_peers() == 1
    assert "revoked" in peer.refused(CloseReason.CERTIFICATE_CHANGED)
    stage.run(lambda: isinstance(server.handlers.events[-1], PeerDown))
    again = RawPeer(stage, server, certificate, AUTHORITY.keys[ALICE]._key)
    assert "revoked" in again.refused(CloseReason.IDENTITY)


def test_removed_and_unknown_nodes_are_refused(stage: QuicStage, server: QuicPlayer) -> None:
    issuer = Authority(nodes=[])
    issuer.__dict__ = {**AUTHORITY.__dict__, "removed": {ALICE}, "unknown": {CAROL}}
    server.credentials.trust = issuer.trust()
    member(stage, server, ALICE).refused(CloseReason.REMOVED)
    member(stage, server, CAROL).refused(CloseReason.NOT_MEMBER)
    nothing_was_read(server)


def test_an_unknown_member_is_a_warning_only_if_it_stays_unknown(
    stage: QuicStage, server: QuicPlayer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that has just joined through one member dials the others before they have heard of it."""
    issuer, warnings = Authority(nodes=[]), list[str]()
    issuer.__dict__ = {**AUTHORITY.__dict__, "unknown": {CAROL}}
    server.credentials.trust = issuer.trust()
    monkeypatch.setattr(quic.log, "warning", lambda line, **_: warnings.append(line))
    member(stage, server, CAROL).refused(CloseReason.NOT_MEMBER)
    assert warnings == []
    monkeypatch.setattr(quic, "JOIN_S", 0)
    member(stage, server, CAROL).refused(CloseReason.NOT_MEMBER)
    assert warnings == ["peer refused"]


def test_a_removed_node_learns_it_from_the_peer_that_it_dials(stage: QuicStage, server: QuicPlayer) -> None:
    issuer = Authority(nodes=[])
    issuer.__dict__ = {**AUTHORITY.__dict__, "removed": {ALICE}, "unknown": {CAROL}}
    server.credentials.trust = issuer.trust()
    alice, carol = stage.start(ALICE), stage.start(CAROL)
    for player in (alice, carol):
        player.transport.add_peer(BOB, CONTROL, server.address)
    stage.run(lambda: alice.transport.sessions.was_removed and carol.transport.stats.refused_out > 0)
    assert not carol.transport.sessions.was_removed and not server.transport.sessions.was_removed


def test_a_session_ends_with_its_certificate(stage: QuicStage, server: QuicPlayer) -> None:
    peer = member(stage, server, ALICE, ends_s=2)
    peer.greet(greeting(ALICE))
    peer.welcomed()
    peer.refused(CloseReason.CERTIFICATE_CHANGED)


def test_the_dialling_side_also_verifies_its_peer(stage: QuicStage) -> None:
    """A right certificate of another node at a reused address, and one of another authority."""
    alice, bob = stage.start(ALICE), stage.start(BOB)
    alice.transport.add_peer(CAROL, CONTROL, bob.address)
    stage.run(lambda: any("other-node" in lane.last_failure for lane in alice.transport.lanes()))
    foreign = QuicStage(issuer=Authority())
    foreign.loop.close()
    foreign.loop = stage.loop
    mallory = foreign.start(CAROL)
    alice.transport.add_peer(CAROL, CONTROL, mallory.address)
    stage.run(lambda: any("other-authority" in lane.last_failure for lane in alice.transport.lanes()))
    assert alice.handlers.events == bob.handlers.events == mallory.handlers.events == []
    mallory.endpoint.close()


# ---- greetings ----


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"cluster_id": ClusterId("d" * 32)}, CloseReason.CLUSTER_MISMATCH),
        ({"node_id": CAROL}, CloseReason.IDENTITY),
        ({"version_min": 7, "version_max": 9}, CloseReason.VERSION),
        ({"magic": b"something"}, CloseReason.GARBLED),
        ({"nonce": b""}, CloseReason.GARBLED),
        ({"to_lane": Process(5)}, CloseReason.IDENTITY),
    ],
    ids=lambda value: str(value),
)
def test_a_mismatched_greeting_is_refused(stage: QuicStage, server: QuicPlayer, change: Any, why: CloseReason) -> None:
    peer = member(stage, server, ALICE)
    peer.greet(msgspec.structs.replace(greeting(ALICE), **change))
    peer.refused(why)
    nothing_was_read(server)


def test_a_downgraded_version_is_the_highest_common_one(stage: QuicStage, server: QuicPlayer) -> None:
    """The version range is encrypted, so only the peer itself can lower it."""
    peer = member(stage, server, ALICE)
    peer.greet(msgspec.structs.replace(greeting(ALICE), version_min=1, version_max=9))
    assert peer.welcomed().version_max == VERSION_MAX
    low = member(stage, server, CAROL)
    low.greet(msgspec.structs.replace(greeting(CAROL), version_min=0, version_max=0))
    low.refused(CloseReason.GARBLED)
    quic2 = RawPeer(
        stage,
        server,
        AUTHORITY.certificate(CAROL),
        AUTHORITY.keys[CAROL]._key,
        supported_versions=[QuicProtocolVersion.VERSION_2],
    )
    assert quic2.wait()[0] != 0 and not quic2.handshaken


def test_an_older_generation_is_refused_and_a_restart_is_admitted(stage: QuicStage, server: QuicPlayer) -> None:
    first = member(stage, server, ALICE)
    first.greet(greeting(ALICE, generation=5))
    first.welcomed()
    older = member(stage, server, ALICE)
    older.greet(greeting(ALICE, generation=4, nonce=b"y" * 16))
    older.refused(CloseReason.STALE_GENERATION)
    assert first.closed is None
    first.close()
    newer = member(stage, server, ALICE, first.port)
    newer.greet(greeting(ALICE, generation=6, nonce=b"z" * 16))
    newer.welcomed()
    assert [event.generation for event in server.handlers.events] == [5, 5, 6]


@pytest.mark.parametrize("generation", [5, 6])
def test_a_second_holder_of_an_identity_is_refused_and_the_first_stays(stage: QuicStage, generation: int) -> None:
    server, first = stage.start(BOB), stage.start(ALICE, generation=5)
    first.transport.add_peer(BOB, CONTROL, server.address)
    stage.run(lambda: is_connected(server, ALICE))
    second = member(stage, server, ALICE)
    second.greet(greeting(ALICE, generation=generation, nonce=b"y" * 16))
    assert str(first.address) in second.refused(CloseReason.BUSY)
    assert server.handlers.events == [PeerUp(ALICE, CONTROL, 5)]


@pytest.mark.parametrize("body", [b"", b"\xff" * 100, bytes(range(64)), bytes(4000)], ids=len)
def test_a_garbled_greeting_is_refused(stage: QuicStage, server: QuicPlayer, body: bytes) -> None:
    peer = member(stage, server, ALICE)
    peer.greet(body)
    peer.refused(CloseReason.GARBLED)


def test_an_oversized_greeting_is_refused(stage: QuicStage, server: QuicPlayer) -> None:
    peer = member(stage, server, ALICE)
    peer.say(2, struct.pack("<IHBBQI", 4097, Type.HELLO, Flag.REQUEST, 0, 1, 0))
    peer.refused(CloseReason.GARBLED)


# Proves: N20
def test_a_stalled_greeting_delays_nobody(stage: QuicStage, monkeypatch: pytest.MonkeyPatch) -> None:
    alice, bob = connected_pair(stage)
    echo(bob)
    with monkeypatch.context() as patched:
        patched.setattr("nodedb_node.transport.session.GREETING_US", 600_000_000)
        stalled = [member(stage, bob, CAROL) for _ in range(3)]
        for peer in stalled:
            peer.say(2, b"\x10\x00")
        stage.run(lambda: len(bob.endpoint.hub.sessions.by_link) > len(stalled))
    ends: list[Any] = []
    for _ in range(20):
        alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(40, b"x"), 30_000, ends.append)
    stage.run(lambda: len(ends) == 20)
    assert all(isinstance(end, Answer) for end in ends)
    assert all(peer.closed is None for peer in stalled), "the replies came while the greetings were stalled"
    late = member(stage, bob, CAROL)
    late.say(2, b"\x10\x00")
    late.refused(CloseReason.GARBLED)
    assert is_connected(alice, BOB)


def test_bad_greetings_of_every_kind_delay_nobody(stage: QuicStage) -> None:
    alice, bob = connected_pair(stage)
    echo(bob)
    too_long = struct.pack("<IHBBQI", 4097, Type.HELLO, Flag.REQUEST, 0, 1, 0)
    bad: list[RawPeer] = []
    ends: list[Any] = []
    for number in range(24):
        peer = RawPeer(stage, bob) if number % 4 == 3 else member(stage, bob, CAROL)
        match number % 4:
            case 0:
                peer.greet(b"\xff" * 100)
            case 1:
                peer.say(2, too_long + bytes(4000))
            case _:
                peer.greet(greeting(ALICE))  # of another node's name, or without a certificate
        bad.append(peer)
        alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(40, b"x"), 30_000, ends.append)
    stage.run(lambda: len(ends) == len(bad))
    assert ends == [Answer(b"x")] * len(bad)
    stage.run(lambda: all(peer.closed is not None for peer in bad))
    assert {peer.closed[0] for peer in bad if peer.closed} == {
        CloseReason.GARBLED,
        CloseReason.IDENTITY,
        CloseReason.NO_CERTIFICATE,
    }
    assert is_connected(alice, BOB) and is_connected(bob, ALICE)


def test_the_first_frame_must_be_a_greeting(stage: QuicStage, server: QuicPlayer) -> None:
    peer = member(stage, server, ALICE)
    peer.frame(Frame(40, Flag.REQUEST, Kind.CONTROL, 1, 0, b"x"))
    peer.refused(CloseReason.GARBLED)
    nothing_was_read(server)


def test_concurrent_greetings_are_limited(
    stage: QuicStage, server: QuicPlayer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodedb_node.transport.sessions.GREETINGS_MAX", 2)
    peers = [member(stage, server, ALICE) for _ in range(3)]
    stage.run(lambda: any(peer.closed is not None for peer in peers))
    refused = [peer for peer in peers if peer.closed is not None]
    assert len(refused) == 1
    refused[0].refused(CloseReason.BUSY)


# ---- after the greeting ----


def greeted(stage: QuicStage, server: QuicPlayer) -> RawPeer:
    peer = member(stage, server, ALICE)
    peer.greet(greeting(ALICE))
    peer.welcomed()
    return peer


# Proves: N9
def test_an_oversized_frame_ends_the_session(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.say(6, struct.pack("<IHBBQI", (4 << 20) + 1, 40, Flag.ONEWAY, Kind.LOG, 0, 0))
    peer.refused(CloseReason.GARBLED)


# Proves: N9
def test_an_unknown_type_is_unsupported_or_dropped(stage: QuicStage, server: QuicPlayer) -> None:
    services = RequestDispatcher()
    services.transport = server.transport
    server.handlers.on_frame = services.on_frame  # type: ignore[method-assign]
    peer = greeted(stage, server)
    peer.frame(Frame(60_000, Flag.ONEWAY, Kind.CONTROL, 0, 0, b"x"))
    peer.frame(Frame(60_001, Flag.REQUEST, Kind.CONTROL, 5, 0, b"x"))
    stage.run(lambda: len(peer.frames) == 2)
    assert (peer.frames[1].id, peer.frames[1].flags) == (5, Flag.REPLY | Flag.ERROR)
    assert services.dropped == 1 and peer.closed is None


def test_throughput_is_measured_like_a_snapshot(stage: QuicStage) -> None:
    alice, bob = connected_pair(stage)
    bob.handlers.on_request = lambda arrival: bob.transport.reply(arrival, Answer(b""))
    stage.loop.run_until_complete(ping.send_throughput_test_data(alice.transport, BOB, CONTROL, 300_000))
    assert bob.transport.stats.bulk_bytes_in == 300_000
    limits = SnapshotLimits()
    assert (limits.chunk_bytes, limits.window_chunks) == (ping.CHUNK_BYTES, ping.WINDOW_CHUNKS)


@pytest.mark.parametrize("flags", [0, Flag.REQUEST | Flag.REPLY, 64 | Flag.ONEWAY, Flag.ERROR])
def test_invalid_flags_end_the_session(stage: QuicStage, server: QuicPlayer, flags: int) -> None:
    peer = greeted(stage, server)
    peer.say(2, struct.pack("<IHBBQI", 0, 40, flags, Kind.CONTROL, 1, 0))
    peer.refused(CloseReason.GARBLED)


def test_a_frame_on_the_wrong_stream_ends_the_session(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.say(6, struct.pack("<IHBBQI", 0, 40, Flag.ONEWAY, Kind.QUERY, 0, 0))
    peer.refused(CloseReason.GARBLED)


def test_farewell_before_goaway_ends_the_session(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.frame(Frame(Type.FAREWELL, Flag.ONEWAY, Kind.CONTROL, 0, 0, b""))
    peer.refused(CloseReason.GARBLED)


def test_a_second_greeting_ends_the_session(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.greet(greeting(ALICE, generation=2))
    peer.refused(CloseReason.GARBLED)


def test_extra_streams_end_the_connection(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.quic._remote_max_streams_uni = 1000
    for number in range(20):
        peer.say(2 + 4 * number, b"x")
    code, application, _ = peer.wait()
    assert (application and code == CloseReason.GARBLED.value) or (not application and code == 4)  # STREAM_LIMIT_ERROR
    two_way = greeted(stage, stage.start(CAROL))
    two_way.quic._remote_max_streams_bidi = two_way.quic._remote_max_stream_data_bidi_remote = 1000
    two_way.say(0, b"x")
    assert two_way.wait()[:2] == (4, False)


def test_a_finished_or_reset_stream_ends_the_connection(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.say(6, b"", end=True)
    peer.refused(CloseReason.FLOOD)
    other = member(stage, server, CAROL)
    other.greet(greeting(CAROL))
    other.welcomed()
    other.say(6, b"\0")
    other.quic.reset_stream(6, 1)
    other._transmit()
    other.refused(CloseReason.FLOOD)


def test_a_message_s_origin_comes_from_its_session(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    peer.frame(Frame(40, Flag.ONEWAY, Kind.CONTROL, 0, 0, b"leader=" + BOB.encode()))
    stage.run(lambda: len(server.handlers.arrivals) == 1)
    arrival = server.handlers.arrivals[0]
    assert (arrival.peer, arrival.lane, arrival.generation) == (ALICE, CONTROL, 1)


def test_no_session_ticket_is_given_or_taken(stage: QuicStage, server: QuicPlayer) -> None:
    peer = greeted(stage, server)
    assert peer.tickets == []
    ticket = forged_ticket(peer)
    resumed = RawPeer(stage, server, AUTHORITY.certificate(ALICE), AUTHORITY.keys[ALICE]._key, session_ticket=ticket)
    stage.run(lambda: resumed.handshaken)
    assert not resumed.quic.tls.session_resumed and not resumed.quic.tls.early_data_accepted
    without = RawPeer(stage, server, session_ticket=ticket)
    without.greet(greeting(ALICE))  # as 0-RTT: with the keys of the ticket, before anything was judged
    without.refused(CloseReason.NO_CERTIFICATE)
    assert not without.quic.tls.early_data_accepted
    assert server.handlers.arrivals == []


def forged_ticket(peer: RawPeer) -> Any:
    import datetime

    from aioquic.tls import CipherSuite, SessionTicket

    now = datetime.datetime.now(datetime.UTC)
    return SessionTicket(
        age_add=1,
        cipher_suite=CipherSuite.AES_256_GCM_SHA384,
        not_valid_after=now + datetime.timedelta(days=1),
        not_valid_before=now,
        resumption_secret=b"s" * 48,
        server_name="",
        ticket=b"t" * 64,
        max_early_data_size=0xFFFFFFFF,
    )


# Proves: N20
def test_unauthenticated_datagrams_have_a_bounded_cost(stage: QuicStage, server: QuicPlayer) -> None:
    """Noise, cut handshakes and unknown connections: bounded, answered with less than was sent, sessions go on."""
    alice = stage.start(ALICE)
    alice.transport.add_peer(BOB, CONTROL, server.address)
    stage.run(lambda: is_connected(alice, BOB))
    noise = UdpSocket(bind_socket("127.0.0.1", 0), 1 << 20)
    to = (server.address.host, server.address.port)
    sent = 0
    for size in (1, 8, 21, 42, 43, 100, 1200, 1472):
        for first in (0x40, 0xC0, 0xE0, 0x00):
            data = bytes([first]) + os.urandom(size)
            noise.send(to, data, len(data))
            sent += len(data)
    for _ in range(2 * HANDSHAKES_MAX):
        data = initial()
        noise.send(to, data, len(data))
        sent += len(data)
    echo(server)
    ends: list[Any] = []
    alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(40, b"x"), 30_000, ends.append)
    stage.run(lambda: len(ends) == 1)
    assert ends == [Answer(b"x")]
    assert server.endpoint.carrier.stats().handshaking <= HANDSHAKES_MAX
    answered = sum(len(data) for data, _ in noise.receive())
    assert answered < sent
    stage.run(lambda: server.endpoint.carrier.stats().handshaking == 0)
    noise.close()


def test_handshakes_per_turn_are_limited(stage: QuicStage, server: QuicPlayer) -> None:
    """Starting them all at once outlasted the keep-alive on a slow machine, which ended the existing sessions."""
    callers = [RawPeer(stage, server) for _ in range(3 * HANDSHAKES_TURN)]
    for turn in (1, 2):
        server.endpoint.turn()
        # The limit counts initial packets, and aioquic's first message takes two.
        assert server.endpoint.carrier.stats().handshaking == turn * HANDSHAKES_TURN // 2
    for caller in callers:
        caller.refused(CloseReason.NO_CERTIFICATE)


def initial() -> bytes:
    """A first packet that begins a handshake and never goes on."""
    return b"\xc3\x00\x00\x00\x01\x08" + os.urandom(8) + b"\x08" + os.urandom(8) + b"\x00\x44\x00" + os.urandom(1200)


# Proves: N19
def test_a_forgotten_connection_is_reset(stage: QuicStage) -> None:
    """A peer that restarted at the same address sends a stateless reset, so no timeout is needed."""
    alice, bob = connected_pair(stage)
    bob.handlers.on_request = None
    stage.crash(bob)
    bob = stage.start(BOB, generation=2)
    alice.transport.send(BOB, CONTROL, Kind.LOG, Message(40, b"to the old one"))
    stage.run(
        lambda: (
            [getattr(event, "why", None) for event in alice.handlers.events][-1] is None
            and alice.handlers.events[-1].generation == 2
        )
    )
    assert alice.endpoint.carrier.stats().resets_in == 1


@pytest.mark.parametrize("carrier", ["ngtcp2", "aioquic"])
def test_insecure_mode_still_knows_clusters_and_generations(carrier: str) -> None:
    stage = QuicStage(insecure=True, issuer=AUTHORITY, carriers=CARRIERS[carrier])
    with contextlib.closing(stage):
        server = stage.start(BOB)
        peer = RawPeer(stage, server)
        peer.greet(greeting(NodeId("9" * 40), generation=5))
        peer.welcomed()
        other = RawPeer(stage, server)
        other.greet(greeting(ALICE, cluster_id=ClusterId("d" * 32)))
        other.refused(CloseReason.CLUSTER_MISMATCH)
        stale = RawPeer(stage, server)
        stale.greet(greeting(NodeId("9" * 40), generation=4, nonce=b"y" * 16))
        stale.refused(CloseReason.STALE_GENERATION)
