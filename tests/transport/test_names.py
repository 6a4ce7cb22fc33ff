"""Peers that are known by a name: it is looked up beside the loop, once at a time, and anew for each later dial."""

# Proves: N27

import asyncio
import socket
from typing import Any

import pytest

from nodedb_node.transport import names
from nodedb_node.transport.interface import Address
from tests.conformance.transport import CONTROL, is_connected
from tests.transport.kit import NODES, QuicStage

ALICE, BOB = NODES[:2]


class Loop(asyncio.SelectorEventLoop):
    """With a resolver that knows what a test tells it."""

    ahead_s = 0.0

    def __init__(self) -> None:
        super().__init__()
        self.known: dict[str, list[str]] = {}
        self.asked: list[str] = []
        self.hangs = False

    def time(self) -> float:
        return super().time() + self.ahead_s

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:
        self.asked.append(host)
        while self.hangs:
            await asyncio.sleep(0.001)
        if host not in self.known:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_DGRAM, 17, "", (address, 0)) for address in self.known[host]]


@pytest.fixture
def loop() -> Any:
    made = Loop()
    yield made
    made.close()


def told(loop: Loop, found: list[Any], count: int) -> list[Any]:
    async def wait() -> None:
        async with asyncio.timeout(10):
            while len(found) < count:
                await asyncio.sleep(0.001)

    loop.run_until_complete(wait())
    return found


def test_concurrent_lookups_are_shared_and_results_expire(loop: Loop) -> None:
    found: list[Any] = []
    cache = names.HostResolver(loop, "10.0.0.1")
    loop.known["db-1.example"] = ["10.0.0.2"]
    for _ in range(3):
        cache.find("db-1.example", lambda *one: found.append(one))
    assert told(loop, found, 3) == [("10.0.0.2", "")] * 3 and loop.asked == ["db-1.example"]
    loop.known["db-1.example"] = ["10.0.0.9"]
    cache.find("db-1.example", lambda *one: found.append(one))
    assert found[3:] == [("10.0.0.2", "")], "good for a moment"
    loop.ahead_s = names.CACHE_S
    cache.find("db-1.example", lambda *one: found.append(one))
    assert told(loop, found, 5)[4:] == [("10.0.0.9", "")]


def test_several_addresses_of_a_name_are_tried_in_turn(loop: Loop) -> None:
    found: list[Any] = []
    cache = names.HostResolver(loop, "10.0.0.1")
    loop.known["db"] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    for _ in range(4):
        cache.find("db", lambda address, _: found.append(address))
    assert told(loop, found, 4) == ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.1"]


def test_an_unknown_name_is_logged_once(loop: Loop, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "nodedb")
    found: list[Any] = []
    cache = names.HostResolver(loop, "10.0.0.1")
    for count in (1, 2):
        cache.find("db-1.example", lambda *one: found.append(one))
        why = "the name db-1.example cannot be looked up: Name or service not known"
        assert told(loop, found, count)[-1] == ("", why)
    loop.known["db-1.example"] = ["10.0.0.2"]
    cache.find("db-1.example", lambda *one: found.append(one))
    assert told(loop, found, 3)[-1] == ("10.0.0.2", "")
    assert caplog.messages == ["a node's name cannot be looked up; tried again", "a node's name was found"]


def test_a_hanging_lookup_fails_its_callers_and_is_not_repeated(loop: Loop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "LATE_S", 0.01)
    found: list[Any] = []
    cache = names.HostResolver(loop, "10.0.0.1")
    loop.hangs, loop.known["db"] = True, ["10.0.0.2"]
    for count in (1, 2):
        cache.find("db", lambda *one: found.append(one))
        assert told(loop, found, count)[-1][0] == ""
    loop.hangs = False
    cache.find("db", lambda *one: found.append(one))
    assert told(loop, found, 3)[-1] == ("10.0.0.2", "") and loop.asked == ["db"]


def test_a_lane_to_a_name_comes_up() -> None:
    stage = QuicStage()
    try:
        alice, bob = stage.start(ALICE), stage.start(BOB)
        alice.transport.add_peer(BOB, CONTROL, Address("localhost", bob.address.port))
        stage.run(lambda: is_connected(alice, BOB) and is_connected(bob, ALICE))
    finally:
        stage.close()
