"""Nodes with unequal numbers of workers form one cluster, and a node changes its number while the others serve."""

import socket
from collections import Counter

import pytest
import redis

from tests.process.node import BUSY_MACHINE, REPLY_S, retried, wait_for
from tools.support.cluster import HOST, Failed, LocalCluster, down, run_verb
from tools.support.ports import free_ports
from tools.support.wire import Connection, slot, slot_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]

KEYS = [f"key{n}" for n in range(200)]
WAIT_S = 120
NOT_YET = "run this again in a moment|has to restart, so"
PATIENT = BUSY_MACHINE | {"NODEDB_CLIENTS_DEADLINE_MS": "30000"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The founder's two workers are one member to the second node, and the third's bounds match neither's."""
    directory = str(tmp_path_factory.mktemp("cluster"))
    found = LocalCluster(directory, 3, 2, free_ports(500) - 100, "mtls", PATIENT, sizes=[2, 1, 3])
    try:
        found.up()
        with redis.Redis(port=found.port(2)) as one:
            one.execute_command("FT.CREATE", "all", "PREFIX", 1, "key", "SCHEMA", "n", "NUMERIC")
            for key in KEYS:
                one.hset(key, "n", 0)
        yield found
    finally:
        down(found)


def settle(cluster):
    wait_for(lambda: cluster.leaders_are_balanced() and not cluster.missing(), "placement to settle", WAIT_S)


def use_all_keys(cluster):
    for node in cluster.numbers:
        with redis.Redis(port=cluster.port(node), socket_timeout=REPLY_S) as one, one.pipeline() as transaction:
            before = int(one.hget(KEYS[0], "n"))
            for key in KEYS:
                transaction.hincrby(key, "n")
            assert transaction.execute() == [before + 1] * len(KEYS)
            assert one.dbsize() == len(KEYS) == one.ft("all").search(f"@n:[{before + 1} inf]").total


def test_nodes_lead_in_proportion_to_their_workers(cluster):
    settle(cluster)
    use_all_keys(cluster)
    led = Counter()
    for row in cluster.overview(1).groups:
        led[row.leader] += row.vshards[1] + 1 - row.vshards[0]
    assert all(abs(6 * led[node] - 1024 * size) <= 1024 * size / 4 for node, size in enumerate(cluster.sizes, 1)), led
    assert [(node.workers, node.reached) for node in cluster.document(2).nodes] == [(2, 2), (1, 1), (3, 3)]
    for node in cluster.document(2).nodes:
        rows = cluster.document(node.number).replicas
        held = [sorted(row.group for row in rows if row.worker == worker) for worker in range(node.workers)]
        assert list(map(list, node.worker_groups)) == held


def test_redirects_name_the_worker_that_leads(cluster):
    settle(cluster)
    ports = slot_ports(cluster.port(2))
    assert ports == slot_ports(cluster.port(1)) == slot_ports(cluster.port(3)) and len(set(ports.values())) == 6
    with Connection(cluster.port(2, 10)) as direct:
        for key in KEYS:
            reply, port = direct.call("HLEN", key), ports[slot(key.encode())]
            assert reply == 1 if port == cluster.port(2, 10) else str(reply).endswith(f":{port}")


def test_a_split_halves_the_indexed_vectors(cluster):
    settle(cluster)
    keys = [key for n in range(2000) if 1000 <= slot((key := f"vector{n}").encode()) // 16 < 1004]
    homes = [slot(key.encode()) // 16 for key in keys]
    with redis.Redis(port=cluster.port(2)) as one:
        field = "v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
        one.execute_command(*f"FT.CREATE vectors PREFIX 1 vector SCHEMA {field}".split())
        for key in keys:
            one.hset(key, "v", bytes(4))
        wait_for(lambda: sum(row.vectors for row in cluster.overview(1).vshards) == len(keys), "the counts", WAIT_S)
        group = next(row.group for row in cluster.overview(1).groups if row.vshards[1] == 1023)
        first = int(cluster.node(1).verb("group", "split", group, "--by", "vectors").split()[4])
        one.execute_command("FT.DROPINDEX", "vectors", "DD")
    assert first == min(range(1001, 1004), key=lambda at: abs(2 * sum(home < at for home in homes) - len(keys)))


def test_each_subscriber_gets_a_message_once_and_is_counted_once(cluster):
    ports = [cluster.port(node, 10 + n) for node in cluster.numbers for n in range(cluster.workers_of(node))]
    subscribers, publishers = [Connection(port) for port in ports], [Connection(port) for port in ports]
    probes = [Connection(port) for port in ports]
    for one, probe in zip(subscribers, probes, strict=True):
        one.call("SUBSCRIBE", "news")
        probe.call("SUBSCRIBE", "probe")  # other workers learn of the two in this order
    for number, one in enumerate(publishers):
        wait_for(lambda one=one: one.call("PUBLISH", "probe", "") == len(ports), "all to be counted", WAIT_S)
        assert one.call("PUBSUB", "NUMSUB", "news")[1] == 1
        assert one.call("PUBLISH", "news", number) == len(ports)
        assert [each.read()[2] for each in subscribers] == [b"%d" % number] * len(ports)
    for one in (*subscribers, *publishers, *probes):
        one.close()


def test_a_node_that_cannot_have_more_workers_keeps_its_number(cluster):
    settle(cluster)
    with pytest.raises(Failed, match="a node has 1 to 64 workers, not 0"):
        cluster.node(1).verb("node", "workers", 2, 0)
    with socket.create_server((HOST, cluster.port(2, 11))), pytest.raises(Failed, match="and keeps 1: its log says"):
        retried(lambda: cluster.node(1).verb("node", "workers", 2, 2), NOT_YET)


def test_a_node_gets_more_workers_than_the_cluster_was_founded_with_groups(cluster, tmp_path):
    settle(cluster)
    retried(lambda: cluster.node(2).verb("node", "workers", 1, 9), NOT_YET)
    cluster.sizes[0] = 9
    settle(cluster)
    use_all_keys(cluster)
    assert {cluster.port(1, 10 + n) for n in range(9)} <= set(slot_ports(cluster.port(3)).values())
    assert "DIFFERS" not in cluster.node(2).verb("hash", "compare", "--timeout", 60)
    cluster.node(1).verb("backup", tmp_path / "backup")
    restored = LocalCluster(str(tmp_path), 1, 9, cluster.base_port + 300, "mtls", PATIENT)
    run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(restored.data_dir(1)))
    try:
        restored.up()
        use_all_keys(restored)
    finally:
        down(restored)
