"""A single node that a cluster probes stops only while it has nothing to lose."""

import signal
from types import SimpleNamespace

import pytest

from nodedb_node.control import lostmember
from nodedb_node.host.datadir import reason_not_to_rejoin
from nodedb_node.membership.swim.datagrams import PREFIX
from nodedb_node.transport.interface import Address


@pytest.mark.parametrize(
    ("start", "age_s", "is_empty", "stops"),
    [(1, 2, False, True), (5, 2, True, True), (1, 3600, True, True), (2, 2, False, False), (1, 3600, False, False)],
)
def test_a_probed_node_stops_if_it_is_new_or_empty(tmp_path, monkeypatch, start, age_s, is_empty, stops):
    signals = []
    monkeypatch.setattr(lostmember, "os", SimpleNamespace(kill=lambda _, number: signals.append(number)))
    monkeypatch.setattr(lostmember, "now_us", lambda: age_s * 1_000_000)
    boot = SimpleNamespace(node_generation=start, started_us=0, data_dir=str(tmp_path), supervisor_pid=0)
    guard = lostmember.LostMemberGuard(boot, lambda: is_empty)
    guard.on_probe(PREFIX, Address("127.0.0.1", 1))
    assert not signals, "that is too short for a probe"
    for _ in range(2):
        guard.on_probe(PREFIX + bytes(60), Address("127.0.0.1", 1))
    assert signals == [signal.SIGUSR1] * stops
    assert ("mount that member's volume" in reason_not_to_rejoin(str(tmp_path))) == stops
