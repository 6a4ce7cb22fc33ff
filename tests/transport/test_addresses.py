"""Node addresses: the latest announcement wins, the member list follows, and a search dials one address at a time."""

from msgspec.structs import replace

from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.transport.addresses import SOON_S, AddressBook, NodeSearch, announced_addresses, choose_own_host
from nodedb_node.transport.interface import Address


def node(number: int, host: str) -> Node:
    return Node(number, str(number) * 40, host, 6379, 7000, 6490, 6500)


CLUSTER = Cluster("c" * 32, 8, 1, tuple(node(number, f"10.0.0.{number}") for number in (1, 2, 3)), 3, 7)


def hosts(cluster: Cluster) -> list[str]:
    return [one.host for one in cluster.nodes]


def test_a_node_s_latest_announcement_overrides_the_member_list() -> None:
    places = AddressBook(announced_addresses(node(1, "10.9.0.1"), 5))
    assert hosts(places.with_known_addresses(CLUSTER)) == ["10.9.0.1", "10.0.0.2", "10.0.0.3"]
    two, three = CLUSTER.nodes[1].node_id, CLUSTER.nodes[2].node_id
    assert places.learn([announced_addresses(node(2, "10.9.0.2"), 4), announced_addresses(node(1, "6.6.6.6"), 99)], two)
    assert not places.learn([announced_addresses(node(2, "10.0.0.2"), 3)], three), "older"
    assert not places.learn([announced_addresses(node(2, ""), 4)], two), "says less"
    assert not places.learn([announced_addresses(node(2, "192.168.0.2"), 4)], three), (
        "another network's view of the same start"
    )
    assert hosts(places.with_known_addresses(CLUSTER)) == ["10.9.0.1", "10.9.0.2", "10.0.0.3"]
    assert places.learn([announced_addresses(node(2, "10.8.0.2"), 9999)], three)
    assert hosts(places.with_known_addresses(CLUSTER))[1] == "10.8.0.2"
    assert places.learn([announced_addresses(node(2, "10.7.0.2"), 5)], two), "whatever others have said of it"


def test_a_changed_member_list_overrides_earlier_announcements() -> None:
    places = AddressBook(announced_addresses(CLUSTER.nodes[0], 5))
    places.learn([announced_addresses(node(2, "10.9.0.2"), 4), announced_addresses(node(3, "10.9.0.3"), 4)], "")
    listed = replace(CLUSTER, nodes=(*CLUSTER.nodes[:2], node(3, "10.7.0.3")))
    places.drop_superseded(CLUSTER, listed)
    assert hosts(places.with_known_addresses(listed)) == ["10.0.0.1", "10.9.0.2", "10.7.0.3"]


def test_a_search_tries_every_known_address_in_turn() -> None:
    places = AddressBook(announced_addresses(node(1, "10.9.0.1"), 5))
    places.with_known_addresses(CLUSTER)
    ever = list(places.ever)
    assert {one.host for one in ever} == {"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.9.0.1"}
    search = NodeSearch()
    assert search.next(100.0, []) is None
    dialled = [search.next(100.0 + SOON_S * turn, ever) for turn in range(1, 5)]
    assert set(dialled) == set(ever)
    assert search.next(100.0 + SOON_S * 4, ever) is None, "not yet"
    search.reset()
    assert isinstance(search.next(100.0 + SOON_S * 4, ever), Address)


def test_a_node_bound_to_all_addresses_uses_the_one_that_peers_see() -> None:
    assert choose_own_host("10.0.0.1", []) == "10.0.0.1"
    assert choose_own_host("10.0.0.1", ["192.168.0.1", "10.0.0.1"]) == "10.0.0.1", "two networks, and one is as before"
    assert choose_own_host("10.0.0.1", ["10.9.0.1", "192.168.0.1", "10.9.0.1"]) == "10.9.0.1"
