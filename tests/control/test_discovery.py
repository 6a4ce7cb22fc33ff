"""Nodes that have all moved find each other, whatever one of them still knows; lanes here are real ones."""

# Proves: N27

import asyncio
import itertools
import socket
from collections.abc import Iterator, Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from nodedb_node.config import Config
from nodedb_node.control.beacon import MulticastBeacon
from nodedb_node.control.discovery import NodeDiscovery
from nodedb_node.control.reports import PeerStatusCollector
from nodedb_node.ids import CONTROL, NodeId
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.rpc.addresses import NodeAddresses
from nodedb_node.rpc.messages import Type
from nodedb_node.transport import addresses as module
from nodedb_node.transport.addresses import AddressBook, announced_addresses
from nodedb_node.transport.interface import Answer, ReceivedMessage
from tests.transport.kit import CLUSTER, NODES, Authority, QuicStage, TestCredentials

AUTHORITY = Authority()
MEMBERS = NODES[:3]


def node(number: int, host: str, port: int) -> Node:
    return Node(number, MEMBERS[number - 1], host, 6379, 7000, port, 6500)


class Host:
    """The control process of a node that starts at this address, and knows the list of members from before."""

    def __init__(self, stage: QuicStage, known: Cluster, number: int, host: str, **peers: Any) -> None:
        self.player = stage.start(MEMBERS[number - 1], 2, host=host)
        self.cluster = known
        own = node(number, host, self.player.address.port)
        self.places = AddressBook(announced_addresses(own, 2))
        config = Config(peers=replace(Config().peers, **{"multicast": "", **peers}))
        ports = SimpleNamespace(peers_host=host, peers=[own.peers])
        boot: Any = SimpleNamespace(node_id=own.node_id, cluster_id=CLUSTER, config=config, ports=ports)
        self.lane: Any = SimpleNamespace(
            endpoint=self.player.endpoint, answers={}, credentials=TestCredentials(AUTHORITY, NodeId(own.node_id))
        )
        self.finder = NodeDiscovery(boot, self.places, self.lane, self.follow)
        self.reports = PeerStatusCollector(own.node_id, self.finder.exchange_addresses)
        self.player.handlers.on_peer = self.reports.on_peer  # type: ignore[method-assign]
        self.player.handlers.on_request = self.answer
        self.reports.opened(self.player.transport, None)
        self.follow()

    def follow(self) -> None:
        self.cluster = self.places.with_known_addresses(self.cluster)
        self.reports.on_members_changed(self.cluster)
        self.finder.on_members_changed(self.cluster)

    def answer(self, arrival: ReceivedMessage) -> None:
        body = self.lane.answers[arrival.type](arrival) if arrival.type == Type.PLACES else b""
        self.player.transport.reply(arrival, Answer(body))


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> Iterator[QuicStage]:
    monkeypatch.setattr(module, "SOON_S", 0.01)
    made = QuicStage(issuer=AUTHORITY)
    yield made
    made.close()


def same_port() -> int:
    """Free at all addresses, as nothing else uses them."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.8.1", 0))
        return int(probe.getsockname()[1])


def started(stage: QuicStage, addresses: Sequence[str], **peers: Any) -> list[Host]:
    """Three nodes at these addresses that were at 127.0.8.1 to .3 when they last heard of each other."""
    port = same_port()
    stage._ports = dict.fromkeys(MEMBERS, port)
    known = Cluster(CLUSTER, 8, 1, tuple(node(number, f"127.0.8.{number}", port) for number in (1, 2, 3)), 3, 7)
    peers = {name: [f"{seed}:{port}" for seed in value] if name == "seeds" else value for name, value in peers.items()}
    return [Host(stage, known, number, host, **peers) for number, host in enumerate(addresses, 1)]


def find_each_other(stage: QuicStage, hosts: Sequence[Host]) -> None:
    """All lanes are up, and everybody knows everybody's address."""

    def whole() -> bool:
        for host in hosts:
            host.finder.tick({})
        pairs = itertools.permutations(hosts, 2)
        return all(one.player.transport.link_of(other.player.node_id, CONTROL) is not None for one, other in pairs)

    stage.run(whole, 20)
    wanted = [host.player.address.host for host in hosts]
    stage.run(lambda: all([one.host for one in host.cluster.nodes] == wanted for host in hosts), 20)


def test_nodes_that_exchanged_their_addresses(stage: QuicStage) -> None:
    find_each_other(stage, started(stage, ["127.0.8.2", "127.0.8.3", "127.0.8.1"]))


def test_a_node_that_was_away_while_the_others_moved(stage: QuicStage) -> None:
    """They dial it where it was, and where it still is."""
    find_each_other(stage, started(stage, ["127.0.8.1", "127.0.9.2", "127.0.9.3"]))


def test_one_seed_is_enough_for_all(stage: QuicStage) -> None:
    """The third is told of the others, and they of each other."""
    find_each_other(stage, started(stage, ["127.0.9.1", "127.0.9.2", "127.0.9.3"], seeds=["127.0.9.3"]))


def test_a_seed_may_be_a_name(stage: QuicStage) -> None:
    find_each_other(stage, started(stage, ["127.0.9.1", "127.0.9.2", "127.0.0.1"], seeds=["localhost"]))


def test_what_nodes_say_on_their_network_is_enough_where_nothing_else_is_known(stage: QuicStage) -> None:
    group = f"239.255.64.91:{same_port()}"
    find_each_other(stage, started(stage, ["127.0.9.1", "127.0.9.2", "127.0.9.3"], multicast=group))


def test_a_node_that_peers_let_in_although_it_was_removed_is_told(stage: QuicStage) -> None:
    """As with --peers insecure. The first node's list is older than the third node, which is not a removal."""
    first, second, third = hosts = started(stage, ["127.0.8.1", "127.0.8.2", "127.0.8.3"])
    find_each_other(stage, hosts)
    known = first.cluster
    assert not replace(known, nodes=known.nodes[:2], numbers=2).has_removed(3)
    first.finder.on_members_changed(replace(known, nodes=known.nodes[:2]))
    assert not any(host.finder.was_removed for host in hosts)
    third.finder.exchange_addresses(MEMBERS[0])
    stage.run(lambda: third.finder.was_removed, 20)
    assert not first.finder.was_removed and not second.finder.was_removed


def test_only_what_a_member_signed_is_heard_and_only_of_itself(stage: QuicStage) -> None:
    heard: list[NodeAddresses] = []
    group = "239.255.64.92", same_port()
    alice, bob = (TestCredentials(AUTHORITY, member) for member in MEMBERS[:2])
    place = announced_addresses(node(1, "127.0.9.1", 6490), 2)
    stranger = TestCredentials(Authority(), MEMBERS[0])

    async def say() -> None:
        listens = MulticastBeacon(group, "127.0.0.1", CLUSTER, bob, heard.append)
        for credentials, cluster in ((stranger, CLUSTER), (bob, CLUSTER), (alice, "d" * 32)):
            speaks = MulticastBeacon(group, "127.0.0.1", cluster, credentials, lambda _: None)
            speaks.announce_address(place)
            speaks.close()
        speaks = MulticastBeacon(group, "127.0.0.1", CLUSTER, alice, lambda _: None)
        speaks._socket.sendto(b"\xc1 no msgpack", group)
        speaks.announce_address(replace(place, host="127.0.9.9"))
        async with asyncio.timeout(10):
            while not heard:
                await asyncio.sleep(0.001)
        speaks.close()
        listens.close()

    stage.loop.run_until_complete(say())
    assert heard == [replace(place, host="127.0.9.9")]
