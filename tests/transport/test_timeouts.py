"""How soon a dead peer is detected and a returning one is reached, on simulated clocks.

The carrier in C reads the real clock, so csrc/net/quic_conn.c asserts its bound at compile time.
"""

# Proves: N10, N17, N21

from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.rpc.status import OutcomeUnknown
from nodedb_node.transport import pyquic
from nodedb_node.transport.backoff import BACKOFF_MAX_US
from tests.conformance.test_transport import SimStage
from tests.conformance.transport import ALICE, BOB, call, connected_pair, is_connected, received_bodies
from tests.transport.kit import Authority, TestCredentials

STEP_S = 0.01


class Host:
    """An aioquic carrier with its socket and its owner, in memory."""

    def __init__(self, port: int, hosts: dict[int, Host], authority: Authority) -> None:
        self.port, self.hosts = port, hosts
        self.inbox: list[tuple[bytes, tuple[str, int]]] = []
        self.deaf = self.open = False
        this: Any = self
        self.carrier = pyquic.PyQuic(this, bytes(32), this)
        self.carrier.set_certificate(TestCredentials(authority, ALICE).own(), True)
        hosts[port] = self

    def send(self, to: tuple[str, int], data: bytes, size: int) -> None:
        if not self.hosts[to[1]].deaf:
            self.hosts[to[1]].inbox += [(data[at : at + size], ("host", self.port)) for at in range(0, len(data), size)]

    def receive(self) -> list[tuple[bytes, tuple[str, int]]]:
        received, self.inbox = self.inbox, []
        return received

    def unreachable(self) -> list[tuple[str, int]]:
        return []

    def on_open(self, *_: object) -> None:
        self.open = True

    def on_closed(self, *_: object) -> None:
        self.open = False

    def on_data(self, *_: object) -> None:
        pass

    on_acked = on_data


@pytest.mark.parametrize("both_ways", [True, False], ids=["both ways", "one way"])
def test_a_cut_is_detected_within_two_seconds(both_ways: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now_s=1000.0)
    monkeypatch.setattr(pyquic, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    hosts: dict[int, Host] = {}
    authority = Authority(nodes=[ALICE])
    one, other = Host(1, hosts, authority), Host(2, hosts, authority)

    def run(seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            clock.now_s += STEP_S
            for host in hosts.values():
                host.carrier.read()
                host.carrier.send()

    one.carrier.dial(("host", 2))
    run(5)
    assert one.open and other.open, "keep-alives hold an idle connection open"
    one.deaf, other.deaf = True, both_ways
    run(2)
    assert not one.open and not (both_ways and other.open)
    run(2)
    assert not other.open


def test_a_peer_that_returns_after_a_long_outage_is_reached_within_the_longest_backoff() -> None:
    stage, ends = SimStage(), list[Any]()
    alice, bob = connected_pair(stage)
    call(alice, BOB, b"x", ends, deadline_ms=600_000)
    stage.run(lambda: received_bodies(bob) == [b"x"])
    stage.crash(bob)
    stage.run(lambda: not is_connected(alice, BOB))
    assert isinstance(ends[0], OutcomeUnknown), "a call ends with its session, not at its deadline"
    stage.run(lambda: alice.transport.lanes()[0].dials > 100, within_s=600)
    stage.start(BOB, generation=2)
    stage.run(lambda: is_connected(alice, BOB), within_s=BACKOFF_MAX_US / 1e6 + 0.6)  # a failing dial may be under way
