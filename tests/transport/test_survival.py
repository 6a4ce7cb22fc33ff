"""Lanes keep their guarantees on a bad network, and nothing hangs. Loss rates are per datagram and direction."""

# Proves: M30

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.metadata.limits import PIN_OVERLAP_S
from nodedb_node.rpc.frame import Kind
from nodedb_node.transport import pyquic
from nodedb_node.transport.credentials.authority import SigningKey
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.live import LiveCredentials
from nodedb_node.transport.interface import Accepted, Address, Answer, Full, Message, PeerDown, PeerUp
from nodedb_node.transport.pyquic import PyQuic
from tests.conformance.transport import (
    CONTROL,
    connected_pair,
    echo,
    is_connected,
    pattern,
    received_bodies,
    received_chunks,
    send_chunks,
)
from tests.transport.credentials.kit import CLUSTER as CREDENTIALS_CLUSTER
from tests.transport.credentials.kit import NODE, OTHER_NODE
from tests.transport.credentials.stage import MemoryStore, renewal
from tests.transport.kit import CARRIERS, DATAGRAM_MAX, DATAGRAM_MIN, NODES, Authority, QuicPlayer, QuicStage
from tests.transport.relay import Relay

ALICE, BOB = NODES[:2]
AUTHORITY = Authority()
SEED = int(os.environ.get("NODEDB_TEST_SEED", "7"))


class Way:
    """Two endpoints with a relay between them."""

    def __init__(self, stage: QuicStage, **trouble: Any) -> None:
        self.stage = stage
        self.bob = stage.start(BOB)
        self.relay = Relay(stage.loop, self.bob.address, SEED)
        for name, value in trouble.items():
            setattr(self.relay, name, value)
        self.alice = stage.start(ALICE)
        self.alice.transport.add_peer(BOB, CONTROL, self.relay.address)
        stage.run(lambda: is_connected(self.alice, BOB) and is_connected(self.bob, ALICE))

    def calls(self, count: int, within_s: float = 30.0, size: int = 200) -> list[Any]:
        """Sends retryable requests, and checks that each gets its own reply exactly once."""
        echo(self.bob)
        ends: dict[int, Any] = {}
        for i in range(count):
            body = b"%d " % i + bytes(size)
            while isinstance(self._call(i, body, ends), Full):
                self.stage.run(lambda: is_connected(self.alice, BOB))
        self.stage.run(lambda: len(ends) == count, within_s)
        assert all(ends[i].body == b"%d " % i + bytes(size) for i in range(count))
        return list(ends.values())

    def _call(self, i: int, body: bytes, ends: dict[int, Any]) -> Accepted | Full:
        def done(end: Any) -> None:
            assert i not in ends, "answered twice"
            ends[i] = end

        return self.alice.transport.call(BOB, CONTROL, Kind.LOG, Message(40, body), 30_000, done, True)


@pytest.fixture(params=["ngtcp2", "aioquic"])
def stage(request: pytest.FixtureRequest) -> Iterator[QuicStage]:
    made = QuicStage(issuer=AUTHORITY, carriers=CARRIERS[request.param])
    yield made
    made.close()


mixed = pytest.mark.parametrize("stage", ["ngtcp2", "aioquic", "ngtcp2 and aioquic"], indirect=True)
native = pytest.mark.parametrize("stage", ["ngtcp2"], indirect=True)


def plain(stage: QuicStage) -> bool:
    """Whether the slower aioquic carrier is in use, for which the tests send less."""
    return PyQuic in stage.kinds


# Proves: N6, N7
@pytest.mark.slow
@mixed
@pytest.mark.parametrize(
    "trouble",
    [
        {"loss": 0.01},
        {"loss": 0.1},
        {"loss": 0.3},
        {"duplicate": 0.5, "reorder": 0.3},
        {"delay_s": 0.02, "reorder": 0.5, "loss": 0.02},
    ],
    ids=str,
)
def test_calls_and_bulk_through_a_bad_network(stage: QuicStage, trouble: dict[str, float]) -> None:
    way = Way(stage, **trouble)
    size, calls = (1 << 16, 20) if plain(stage) else (1 << 20, 100)
    send_chunks(way.alice, BOB, size)
    way.calls(calls)
    stage.run(lambda: sum(map(len, received_chunks(way.bob))) >= size or way.alice.transport.stats.lost > 0, 40)
    if not way.alice.transport.stats.lost:  # chunks end with their session, and the snapshot's sender repeats them
        assert b"".join(received_chunks(way.bob)) == pattern(0, size)
    received = [arrival.id for arrival in way.bob.handlers.arrivals if arrival.id]
    assert len(received) == len(set(received)), "a request was done twice"


@native
def test_datagrams_grow_to_what_the_path_carries(stage: QuicStage) -> None:
    way = Way(stage, mtu=1472)
    stage.run(lambda: sizes(way) == [1452, 1452])
    way.calls(20)


# Proves: N11
@native
def test_a_path_that_becomes_narrow_is_noticed(stage: QuicStage) -> None:
    """A black hole: large datagrams vanish without a word, small ones pass."""
    way = Way(stage)
    stage.run(lambda: sizes(way) == [DATAGRAM_MAX, DATAGRAM_MAX])
    way.relay.mtu = 1250
    way.calls(30, size=30_000)
    assert DATAGRAM_MIN in sizes(way)
    generations = [event for event in way.alice.handlers.events if isinstance(event, PeerUp)]
    assert len(generations) == 1, "the session stayed up"


def sizes(way: Way) -> list[int]:
    return [found.datagram_bytes for one in (way.alice, way.bob) for found in one.endpoint.paths()]


# Proves: N10, M33
@mixed
def test_a_dead_network_is_noticed_and_comes_back(stage: QuicStage) -> None:
    way = Way(stage)
    echo(way.bob)
    ends: list[Any] = []
    way.relay.blocked = True
    way.alice.transport.call(BOB, CONTROL, Kind.LOG, Message(40, b"x"), 20_000, ends.append, True)
    stage.run(lambda: not is_connected(way.alice, BOB) and not is_connected(way.bob, ALICE))
    way.relay.blocked = False
    stage.run(lambda: is_connected(way.alice, BOB) and len(ends) == 1)
    assert ends == [Answer(b"x")]
    assert len(received_bodies(way.bob)) == 1


@pytest.mark.parametrize("stage", ["ngtcp2", "ngtcp2 and aioquic"], indirect=True)
def test_a_quiet_lane_sends_no_pings_but_notices_an_unanswered_call(stage: QuicStage) -> None:
    """The aioquic carrier has the short idle limit of older versions, so its peer goes on pinging."""
    way = Way(stage)
    way.alice.transport.set_slow_keepalive(BOB, CONTROL, True)
    way.bob.transport.set_slow_keepalive(ALICE, CONTROL, True)
    began = stage.loop.time()
    stage.run(lambda: stage.loop.time() > began + 0.3)  # the greeting is acknowledged, and the path is measured
    before, began = way.relay.passed, stage.loop.time()
    stage.run(lambda: stage.loop.time() > began + 1.5)
    assert is_connected(way.alice, BOB) and way.alice.transport.stats.lost == 0
    if not plain(stage):
        assert way.relay.passed <= before + 2
        way.relay.blocked = True
        ends: list[Any] = []
        way.alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(40, b"x"), 3_000, ends.append)
        stage.run(lambda: bool(ends))
        assert not is_connected(way.alice, BOB), (
            "the session ends before the call's deadline, and before the next quiet ping"
        )


@native
def test_pacing_on_a_new_path_ignores_the_bytes_sent_on_the_old_one(stage: QuicStage) -> None:
    """On a new path the round trip is measured anew. Where it is long, pacing must not count the earlier bytes."""
    way = Way(stage)
    way.calls(40, size=1 << 20)
    way.relay.delay_s = 0.015
    way.relay.move("127.0.0.2")
    for _ in range(3):
        way.calls(20)
    assert way.bob.transport.stats.sessions == 1


def test_an_unreachable_port_does_not_make_the_endpoint_deaf(stage: QuicStage) -> None:
    """ICMP errors are reported on the socket; a loop that stops watching it then would never hear anything again."""
    alice, bob = connected_pair(stage)
    stage.crash(bob)
    stage.run(lambda: not is_connected(alice, BOB) and alice.endpoint.udp.stats().refused > 3)
    bob = stage.start(BOB, generation=2)
    echo(bob)
    ends: list[Any] = []
    alice.transport.call(BOB, CONTROL, Kind.LOG, Message(40, b"x"), 30_000, ends.append, True)
    stage.run(lambda: len(ends) == 1)
    assert ends == [Answer(b"x")]


# Proves: N10
def test_an_address_that_changes_keeps_its_session(stage: QuicStage) -> None:
    """A NAT gives another port: the connection is known by its ids and the identity is the certificate's."""
    way = Way(stage)
    way.calls(5)
    old = way.relay
    old._backs = {addr: back for addr, back in old._backs.items() if stage.loop.remove_reader(back.fileno()) is None}
    moved = dict(old._backs)
    old._backs = {}
    way.calls(20)
    assert len([event for event in way.bob.handlers.events if isinstance(event, PeerUp)]) == 1
    for back in moved.values():
        back.close()


@pytest.mark.parametrize("dials", [True, False], ids=["dials", "is dialled"])
def test_an_endpoint_on_all_addresses_has_ipv4_peers(stage: QuicStage, dials: bool) -> None:
    """Its socket is an IPv6 one; a reply must come from the address that was dialled, by name too."""
    alice, bob = stage.start(ALICE, host="::"), stage.start(BOB)
    if dials:
        alice.transport.add_peer(BOB, CONTROL, bob.address)
    else:
        bob.transport.add_peer(ALICE, CONTROL, Address("127.0.0.1", alice.address.port))
    stage.run(lambda: is_connected(alice, BOB) and is_connected(bob, ALICE))
    assert [way.address for way in alice.endpoint.paths()] == [("127.0.0.1", bob.address.port)]


# Proves: N16
@mixed
def test_certificates_are_replaced_under_load(stage: QuicStage) -> None:
    alice, bob = connected_pair(stage)
    echo(bob)
    ends: list[Any] = []
    for i in range(200):
        alice.transport.call(BOB, CONTROL, Kind.LOG, Message(40, b"%d" % i), 10_000, ends.append, True)
        if i == 100:
            for player in (alice, bob):
                player.credentials.certificate = AUTHORITY.certificate(player.node_id)
                player.credentials.trust = AUTHORITY.trust()
                assert player.endpoint.reverify_peers() == 0
    stage.run(lambda: len(ends) == 200)
    assert ends == [Answer(b"%d" % i) for i in range(200)]


@pytest.mark.parametrize("stage", ["aioquic", "ngtcp2 and aioquic"], indirect=True)
def test_aioquic_replaces_its_keys_before_they_wear_out(stage: QuicStage, monkeypatch: pytest.MonkeyPatch) -> None:
    updates, update = [], pyquic.LaneConnection.request_key_update
    monkeypatch.setattr(pyquic, "PACKETS_PER_KEY", 40)
    monkeypatch.setattr(pyquic.LaneConnection, "request_key_update", lambda self: updates.append(update(self)))
    way = Way(stage)
    while len(updates) < 4:
        way.calls(1)
    way.calls(1)
    assert [type(event) for event in way.alice.handlers.events] == [PeerUp]


def certificate_shown(player: QuicPlayer) -> list[int]:
    """Serial numbers that its sessions know their peers by."""
    return [conn.identity.serial for conn in player.endpoint.connections() if conn.identity is not None]


# Proves: N16
def test_sessions_change_to_a_renewed_certificate_without_losing_an_answer(stage: QuicStage) -> None:
    """What was opened with the old one would be cut off when peers stop accepting it."""
    alice, bob = connected_pair(stage)
    echo(bob)
    ends: list[Any] = []
    for renewed in (alice, bob):
        renewed.credentials.certificate = AUTHORITY.certificate(renewed.node_id)
        asked = len(ends)
        for number in range(asked, asked + 300):
            message = Message(40, b"%d" % number + bytes(500))
            alice.transport.call(BOB, CONTROL, Kind.QUERY, message, 10_000, ends.append)  # not to be asked again
            if number == asked + 100:
                stage.run(lambda asked=asked: len(ends) > asked)
                assert renewed.endpoint.renew_sessions() == 1
        stage.run(lambda asked=asked: len(ends) == asked + 300)
        stage.run(lambda renewed=renewed: renewed.endpoint.renew_sessions() == 0)
        stage.run(lambda: is_connected(alice, BOB) and is_connected(bob, ALICE))
        stage.run(lambda: all(len(one.endpoint.connections()) == 1 for one in (alice, bob)))
    assert [type(event) for one in (alice, bob) for event in one.handlers.events] == [PeerUp, PeerUp]
    wanted = [Answer(b"%d" % number + bytes(500)) for number in range(600)]
    assert sorted(ends, key=repr) == sorted(wanted, key=repr), "the new session's replies may overtake the old one's"
    assert certificate_shown(bob) == [alice.credentials.certificate.serial_number]
    assert certificate_shown(alice) == [bob.credentials.certificate.serial_number]


class Real:
    """Two nodes that keep up their own certificates on one store, as control processes do, with a clock of the test."""

    def __init__(self, stage: QuicStage, path: Path) -> None:
        self.now_s = int(time.time())
        self.store = MemoryStore()
        self.renewals = [renewal(self.store, path / name, node) for name, node in (("a", NODE), ("b", OTHER_NODE))]
        self.renewals[0].open(self.now_s)
        key, authority = SigningKey.make(), self.renewals[0].authority
        row = authority.issue(key.request("b"), OTHER_NODE, self.now_s)
        files = CredentialFiles(str(path / "b"))
        files.install(row.certificate, key)
        self.renewals[1].authority.publish_sealing_key()
        authority.reseal_ca_keys([NODE, OTHER_NODE])
        live = [LiveCredentials(CredentialFiles(str(path / name)), lambda: self.now_s) for name in "ab"]
        self.players: list[QuicPlayer] = []
        self.credentials = live
        self.turn(0)
        for node, credentials in zip((NODE, OTHER_NODE), live, strict=True):
            player = stage.start(NodeId(node), credentials=credentials, cluster_id=ClusterId(CREDENTIALS_CLUSTER))
            self.players.append(player)

    def turn(self, seconds: int) -> None:
        """Later: renewals work, processes read; nobody is cut off."""
        self.now_s += seconds
        for one in self.renewals:
            one.tick(self.now_s)
        for credentials in self.credentials:
            credentials.reload()
        assert [player.endpoint.reverify_peers() for player in self.players] == [0] * len(self.players)


# Proves: N16
def test_an_authority_is_rotated_under_load(stage: QuicStage, tmp_path: Path) -> None:
    real = Real(stage, tmp_path)
    alice, bob = real.players
    echo(bob)
    alice.transport.add_peer(bob.node_id, CONTROL, bob.address)
    stage.run(lambda: is_connected(alice, bob.node_id))
    ends: list[Any] = []
    asked = 0

    def load() -> None:
        nonlocal asked
        for _ in range(50):
            message = Message(40, b"%d" % asked)
            asked += isinstance(
                alice.transport.call(bob.node_id, CONTROL, Kind.QUERY, message, 10_000, ends.append), Accepted
            )
        stage.run(lambda: len(ends) > asked - 40)

    (old,) = real.store.state.authorities
    real.renewals[0].authority.begin_rotation(real.now_s)
    for _ in range(8):
        load()
        real.turn(15)
    before = certificate_shown(bob)
    assert {row.issuer for row in real.store.state.leaves.values()} != {old}, "both nodes renewed"
    assert [player.endpoint.renew_sessions() for player in real.players] == [1, 1]
    load()
    stage.run(lambda: [player.endpoint.renew_sessions() for player in real.players] == [0, 0])
    stage.run(lambda: all(len(player.endpoint.connections()) == 1 for player in real.players))
    real.turn(PIN_OVERLAP_S + 1)
    real.renewals[0].authority.finish_rotation(real.now_s)
    for _ in range(3):
        load()
        real.turn(60)
    stage.run(lambda: len(ends) == asked)
    assert sorted(int(end.body) for end in ends) == list(range(600))
    assert old not in real.store.state.authorities and certificate_shown(bob) != before


# Proves: N18
def test_rolling_restart_of_three_under_load(stage: QuicStage) -> None:
    """Each node in turn drains and starts anew while all ask all: no reply is lost, none is doubled."""
    nodes = NODES[:3]
    players: dict[str, QuicPlayer] = {node: stage.start(node) for node in nodes}
    ends: dict[tuple[str, str, int], list[Any]] = {}

    def introduce() -> None:
        for one in players.values():
            echo(one)
            for other in players.values():
                if other is not one:
                    one.transport.add_peer(other.node_id, CONTROL, other.address)

    def ask(round_: int, of: list[str]) -> None:
        for one in of:
            for other in nodes:
                if other != one:
                    got = ends.setdefault((one, other, round_), [])
                    body = f"{one[0]}{other[0]}{round_}".encode()
                    taken = players[one].transport.call(
                        other, CONTROL, Kind.LOG, Message(40, body), 30_000, got.append, True
                    )
                    assert isinstance(taken, Accepted)

    introduce()
    stage.run(
        lambda: all(is_connected(one, other) for one in players.values() for other in nodes if other != one.node_id)
    )
    rounds = 0
    for generation, victim in ((2, nodes[0]), (2, nodes[1]), (2, nodes[2])):
        others = [node for node in nodes if node != victim]
        for _ in range(20):
            ask(rounds, nodes)
            rounds += 1
        mine = [key for key in ends if key[0] == victim]
        stage.run(lambda mine=mine: all(len(ends[key]) == 1 for key in mine))
        for _ in range(20):
            ask(rounds, others)
            rounds += 1
        stage.drain(players[victim])
        players[victim] = stage.start(victim, generation)
        introduce()
        for _ in range(20):
            ask(rounds, nodes)
            rounds += 1
    stage.run(lambda: all(len(got) == 1 for got in ends.values()))
    for (one, other, round_), got in ends.items():
        assert got == [Answer(f"{one[0]}{other[0]}{round_}".encode())]


# Proves: N17
@pytest.mark.slow
def test_a_peer_that_stands_still_for_ten_seconds(stage: QuicStage) -> None:
    """After SIGSTOP the session ends and its calls complete. After SIGCONT a new session begins."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            os.close(reader)
            child = QuicStage(issuer=AUTHORITY)
            bob = child.start(BOB)
            echo(bob)
            os.write(writer, b"%d\n" % bob.address.port)
            child.loop.run_forever()
        finally:
            os._exit(status)
    os.close(writer)
    try:
        port = int(os.read(reader, 16))
        alice = stage.start(ALICE)
        alice.transport.add_peer(BOB, CONTROL, Address("127.0.0.1", port))
        stage.run(lambda: is_connected(alice, BOB))
        os.kill(pid, signal.SIGSTOP)
        began = stage.loop.time()
        ends: list[Any] = []
        alice.transport.call(BOB, CONTROL, Kind.LOG, Message(40, b"once"), 1000, ends.append)
        stage.run(lambda: not is_connected(alice, BOB))
        assert len(ends) == 1
        stage.run(lambda: stage.loop.time() - began > 10.0)
        assert isinstance(alice.handlers.events[-1], PeerDown)
        os.kill(pid, signal.SIGCONT)
        stage.run(lambda: is_connected(alice, BOB))
        again: list[Any] = []
        alice.transport.call(BOB, CONTROL, Kind.LOG, Message(40, b"after"), 30_000, again.append)
        stage.run(lambda: again == [Answer(b"after")])
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        os.close(reader)


# Proves: N18
def test_a_drain_waits_for_a_request_that_goaway_has_overtaken(stage: QuicStage) -> None:
    """The control class goes first, so GOAWAY arrives before the rest of an earlier request."""
    alice, bob = stage.start(ALICE), stage.start(BOB)
    echo(bob)
    alice.transport.add_peer(BOB, CONTROL, bob.address)
    stage.run(lambda: is_connected(alice, BOB) and is_connected(bob, ALICE))
    ends: list[Any] = []
    body = pattern(0, 1 << 20 if plain(stage) else 6 << 20)
    taken = alice.transport.call(BOB, CONTROL, Kind.QUERY, Message(40, body), 20_000, ends.append)
    assert isinstance(taken, Accepted)
    stage.run(lambda: bob.transport.stats.bytes_in > 100_000)
    assert not bob.handlers.arrivals, "the question is on its way"
    stage.drain(bob)
    stage.run(lambda: ends == [Answer(body)])
