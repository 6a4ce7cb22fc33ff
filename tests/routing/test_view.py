"""CLUSTER SLOTS, SHARDS, NODES and INFO: read by redis-py's own parsers, they tell the same story."""

# Proves: M36

from typing import Any

import pytest
from redis._parsers.helpers import pairs_to_dict, parse_cluster_info, parse_cluster_nodes, str_if_bytes
from redis.cluster import ClusterNode

from nodedb_node.host.datadir import initial_group_count
from nodedb_node.membership.cluster import WORKERS_MAX
from nodedb_node.partition import bounds
from nodedb_node.routing import view
from nodedb_node.routing.table import ALONE, SLOTS, Leader, leaderless_routes, routes_with_leaders, single_node_routes

NODE_ID = "0123456789abcdef0123456789abcdef01234567"


def member(node: int, worker: int) -> int:
    return (node - 1) * WORKERS_MAX + worker + 1


def members(workers: int, host: str = "10.0.0.7", down: int = -1) -> list[view.Member]:
    groups, ports = initial_group_count(workers), range(7000, 7000 + workers)
    routes = single_node_routes(groups, workers)
    up = [worker != down for worker in range(workers)]
    return view.members([view.NodeEndpoints(ALONE, NODE_ID, host, ports, up, bounds(groups, workers))], routes)


def by_slots(workers: int) -> dict[str, Any]:
    """As redis-py's NodesManager reads the reply: port -> slots."""
    story: dict[str, Any] = {}
    for first, last, primary, *replicas in view.cluster_slots_reply(members(workers)):  # type: ignore[union-attr, misc]
        assert replicas == []
        node = ClusterNode(str_if_bytes(primary[0]), int(primary[1]), "primary")
        story.setdefault(node.name, set()).update(range(first, last + 1))
        assert len(primary[2]) == 40
        assert primary[3] == {}  # a map also where RESP tells it from a list
    return story


def by_nodes(workers: int, myself: int) -> dict[str, Any]:
    parsed = parse_cluster_nodes(view.cluster_nodes_reply(members(workers), members(workers)[myself].id))
    assert [name for name, row in parsed.items() if "myself" in row["flags"]] == [f"10.0.0.7:{7000 + myself}"]
    assert all(row["master_id"] == "-" and row["connected"] for row in parsed.values())
    return {
        name: {slot for pair in row["slots"] for slot in range(int(pair[0]), int(pair[-1]) + 1)}
        for name, row in parsed.items()
    }


def as_resp2(value: Any) -> Any:
    """What a RESP2 client receives: maps as flat lists, text as bytes."""
    if isinstance(value, dict):
        return [as_resp2(part) for pair in value.items() for part in pair]
    if isinstance(value, list):
        return [as_resp2(part) for part in value]
    return value.encode() if isinstance(value, str) else value


def by_shards(workers: int) -> dict[str, Any]:
    story = {}
    for flat in as_resp2(view.cluster_shards_reply(members(workers))):
        shard = pairs_to_dict(flat, decode_keys=True)
        (node,) = shard["nodes"]
        fields = pairs_to_dict(node, decode_keys=True, decode_string_values=True)
        assert (fields["role"], fields["health"]) == ("master", "online")
        slots = shard["slots"]
        pairs = zip(slots[::2], slots[1::2], strict=True)
        story[f"{fields['ip']}:{fields['port']}"] = {s for first, last in pairs for s in range(first, last + 1)}
    return story


@pytest.mark.parametrize("workers", [1, 2, 3, 16])
def test_slots_shards_and_nodes_agree(workers: int) -> None:
    story = by_slots(workers)
    assert len(story) == workers
    assert sum(len(slots) for slots in story.values()) == SLOTS
    assert by_shards(workers) == story
    for myself in range(workers):
        assert by_nodes(workers, myself) == story


def test_info_counts() -> None:
    info = parse_cluster_info(view.cluster_info_reply(members(3), members(3)[0].id).encode())
    assert info["cluster_enabled"] == "1"
    assert info["cluster_state"] == "ok"
    assert info["cluster_slots_assigned"] == info["cluster_slots_ok"] == str(SLOTS)
    assert info["cluster_known_nodes"] == info["cluster_size"] == "3"


def test_a_worker_that_is_down_is_listed_and_told_so() -> None:
    rows = members(3, down=1)
    parsed = parse_cluster_nodes(view.cluster_nodes_reply(rows, rows[0].id))
    assert [row["connected"] for row in parsed.values()] == [True, False, True]
    info = parse_cluster_info(view.cluster_info_reply(rows, rows[0].id).encode())
    assert int(info["cluster_slots_ok"]) + int(info["cluster_slots_pfail"]) == SLOTS
    assert len({tuple(m.slots) for m in rows}) == 3
    assert [shard["nodes"][0]["health"] for shard in view.cluster_shards_reply(rows)] == ["online", "fail", "online"]


def test_ids_are_stable_and_distinct() -> None:
    ids = [view.member_id(NODE_ID, worker) for worker in range(256)]
    assert ids == [view.member_id(NODE_ID, worker) for worker in range(256)]
    assert len({*ids, NODE_ID}) == 257
    assert all(len(id_) == 40 and set(id_) <= set("0123456789abcdef") for id_ in ids)


def test_a_worker_without_slots_is_in_nodes_and_shards_only() -> None:
    rows = view.members(
        [view.NodeEndpoints(ALONE, NODE_ID, "h", range(1, 17), [True] * 16, bounds(8, 16))], single_node_routes(8, 8)
    )
    idle = [m for m in rows if not m.slots]
    assert len(idle) == 8
    assert len(parse_cluster_nodes(view.cluster_nodes_reply(rows, idle[0].id))) == 16
    assert {row[2][1] for row in view.cluster_slots_reply(rows)} == set(range(1, 9))
    assert sum(len(shard["nodes"]) for shard in view.cluster_shards_reply(rows)) == 16


def three_nodes(leaders: dict[int, Leader], down: int = 0) -> list[view.Member]:
    """Three nodes of two workers; each worker has four groups."""
    places = [
        view.NodeEndpoints(n, f"{n:040x}", f"10.0.0.{n}", [7000, 7001], [n != down] * 2, (0, 512)) for n in (1, 2, 3)
    ]
    return view.members(places, routes_with_leaders(leaderless_routes(8, 2), leaders))


def test_who_leads_is_a_master_and_who_leads_nothing_its_replica() -> None:
    """redis-py remembers one role per node: a worker named in both would be left out of commands to all masters."""
    leaders = {group: Leader(1, member(1 if group != 5 else 3, group // 4)) for group in range(8)}
    rows = three_nodes(leaders, down=2)
    ids = {f"{m.host}:{m.port}": m.id for m in rows}
    parsed = parse_cluster_nodes(view.cluster_nodes_reply(rows, rows[0].id))
    masters = {name: row["master_id"] for name, row in parsed.items()}
    first, second = ids["10.0.0.1:7000"], ids["10.0.0.1:7001"]
    assert masters == {
        "10.0.0.1:7000": "-",
        "10.0.0.1:7001": "-",
        "10.0.0.3:7001": "-",
        "10.0.0.2:7000": first,
        "10.0.0.3:7000": first,
        "10.0.0.2:7001": second,
    }
    story = {first: [node[0] for node in nodes] for first, _, *nodes in view.cluster_slots_reply(rows)}  # type: ignore
    assert story.pop(0) == ["10.0.0.1", "10.0.0.3"], "a client knows every node that serves"
    assert story == {1: ["10.0.0.1"], 8192: ["10.0.0.1"], 10240: ["10.0.0.3"], 12288: ["10.0.0.1"]}
    shards = [
        [(node["ip"], node["role"], node["health"]) for node in row["nodes"]] for row in view.cluster_shards_reply(rows)
    ]  # type: ignore
    assert shards == [
        [("10.0.0.1", "master", "online"), ("10.0.0.2", "replica", "fail"), ("10.0.0.3", "replica", "online")],
        [("10.0.0.1", "master", "online"), ("10.0.0.2", "replica", "fail")],
        [("10.0.0.3", "master", "online")],
    ]
    assert view.role_command_reply(rows, first) == ["master", 0, [["10.0.0.3", "7000", "0"]]]
    assert view.role_command_reply(rows, ids["10.0.0.2:7001"]) == ["slave", "10.0.0.1", 7001, "connected", 0]


def test_where_followers_are_read_each_slot_has_all_copies_and_each_master_comes_first_as_one() -> None:
    leaders = {group: Leader(1, member(group % 3 + 1, group // 4)) for group in range(8)}
    told = view.slots_for_follower_reads(three_nodes(leaders, down=3))
    slots, first_seen = dict[int, list[str]](), dict[tuple[str, int], int]()
    for first, last, *nodes in told:
        for place, (host, port, *_) in enumerate(nodes):
            first_seen.setdefault((host, port), place)
        slots |= {slot: [host for host, *_ in nodes] for slot in range(first, last + 1)}
    assert len(slots) == SLOTS and set(first_seen.values()) == {0}
    assert slots[1] == ["10.0.0.1", "10.0.0.2"] and slots[5000] == ["10.0.0.3", "10.0.0.1", "10.0.0.2"]


def test_a_name_that_is_announced_stands_wherever_clients_look_for_where_to_connect() -> None:
    rows = members(2, "db-0.example")
    assert {node[0] for _, _, *nodes in view.cluster_slots_reply(rows) for node in nodes} == {"db-0.example"}  # type: ignore
    found = [node for shard in view.cluster_shards_reply(rows) for node in shard["nodes"]]  # type: ignore
    assert {(node["endpoint"], node["hostname"]) for node in found} == {("db-0.example", "db-0.example")}  # type: ignore
    parsed = parse_cluster_nodes(view.cluster_nodes_reply(rows, rows[0].id))
    assert {name: row["hostname"] for name, row in parsed.items()} == {
        "db-0.example:7000": "db-0.example",
        "db-0.example:7001": "db-0.example",
    }


def test_a_group_without_a_leader_keeps_its_place_and_the_cluster_is_not_ok() -> None:
    leaders = {group: Leader(1, member(1, group // 4)) for group in range(8)}
    assert "cluster_state:ok" in view.cluster_info_reply(three_nodes(leaders), "")
    rows = view.members(
        [view.NodeEndpoints(1, NODE_ID, "h", [1, 2], [True, True], (0, 512))],
        routes_with_leaders(routes_with_leaders(leaderless_routes(8, 2), leaders), {3: Leader(1, 0)}),
    )
    info = parse_cluster_info(view.cluster_info_reply(rows, rows[0].id).encode())
    assert (info["cluster_state"], info["cluster_slots_assigned"]) == ("fail", str(SLOTS))
    assert (info["cluster_slots_ok"], info["cluster_slots_fail"]) == (str(SLOTS * 7 // 8), str(SLOTS // 8))
    assert "cluster_state:fail" in view.cluster_info_reply(three_nodes({}), "")


@pytest.mark.parametrize(
    ("announce", "local", "host"),
    [
        ("db.example", "127.0.0.1", "db.example"),
        ("", "127.0.0.1", "127.0.0.1"),
        ("", "::ffff:192.0.2.1", "192.0.2.1"),
        ("", "fe80::1%eth0", "fe80::1"),
        ("", "::1", "::1"),
    ],
)
def test_the_host_a_client_is_told(announce: str, local: str, host: str) -> None:
    assert view.advertised_host(announce, local) == host
