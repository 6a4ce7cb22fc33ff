"""Key families on real nodes: placement, cluster clients, and every way in which the table travels."""

import json
import os
import signal
import time
from collections import defaultdict

import pytest
import redis
from redis.cluster import RedisCluster

from nodedb_node.families import BUILT_IN
from tests.clients import reference
from tests.old_data import unpack
from tests.process import test_import
from tests.process.node import BUSY_MACHINE, wait_for
from tests.process.test_archive import contents, verb
from tests.process.test_mirror import at, founded, is_equal, new_node
from tests.process.test_once import new_token
from tools.support import live
from tools.support.cluster import Failed, LocalCluster, down, run_verb
from tools.support.ports import free_ports
from tools.support.wire import Connection, ErrorReply, slot

pytestmark = pytest.mark.process

PATIENCE_S = 120
OWN = ["cart:<user>:*", "1*=digits"]  # the second one matches the numbers that the node uses as hash tags
SETTINGS = {"keys.families": OWN, "clients.deadline_ms": 60_000, "clients.script_ms_max": 800}
TABLE = [rule.encode() for rule in (*BUILT_IN, *OWN)]
KEYS = [b"%s%d:x" % (prefix, n) for prefix in (b"rq:job:", b"cart:", b"plain:") for n in range(20)]
OTHER = '[keys]\nfamilies = ["other:*"]\n'
LENGTHS = "return redis.call('rpush', KEYS[1], 'x') + redis.call('rpush', KEYS[2], 'x')"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with new_node(tmp_path_factory.mktemp("families") / "node", SETTINGS, workers=3) as node:
        yield node.start()


@pytest.fixture
def node(running):
    running.client().flushall()
    return running


def table_of(client):
    return client.execute_command("CLUSTER", "FAMILIES")


def holders(node, pattern):
    return [port for port in node.worker_ports if node.client(port).keys(pattern)]


def use_as_cluster_client(port, ports):
    """ports: of all workers. Each of them serves the keys of families, in every kind of command."""
    with RedisCluster(host="127.0.0.1", port=port, socket_timeout=PATIENCE_S) as client:
        for key in KEYS:
            assert client.set(key, key) and client.get(key) == key
        assert sorted(client.scan_iter()) == sorted(KEYS)
        assert client.mget_nonatomic(KEYS) == KEYS
    other = next(key for key in KEYS if key.startswith(b"plain"))
    redirected = 0
    for one in ports:
        with Connection(one, 60) as link:
            assert link.call("EVAL", LENGTHS, 2, "rq:a", "rq:b") == 2
            assert link.call("BLMOVE", "rq:a", "rq:b", "LEFT", "LEFT", 30) == b"x"
            assert link.call("BLPOP", "rq:b", 30) == [b"rq:b", b"x"]
            assert link.call("ONCE", new_token(), "DEL", "rq:b") == 1
            replies = link.pipeline([("WATCH", "rq:n"), ("MULTI",), ("INCR", "rq:n"), ("DEL", "rq:n"), ("EXEC",)])
            assert replies[-1] == [1, 1]
            redirected += isinstance(link.call("GET", other), ErrorReply)
    assert redirected, "other keys are redirected as before"


def check_slots(client, keys):
    slots = defaultdict(set)
    for key in keys:
        slots[slot(key)].add(key)
        assert client.execute_command("CLUSTER", "KEYSLOT", key) == slot(key)
    for number in {*slots, slot(b"rq")}:
        assert client.execute_command("CLUSTER", "COUNTKEYSINSLOT", number) == len(slots[number])
        assert set(client.execute_command("CLUSTER", "GETKEYSINSLOT", number, 10)) == slots[number]


def test_a_family_is_on_one_worker(node):
    client = node.client(socket_timeout=PATIENCE_S)
    client.mset(dict.fromkeys(KEYS, 1))
    client.set("{rq}tagged", 1)
    assert table_of(client) == TABLE
    asked = (b"rq:job:1", b"cart:7:x", b"plain", b"rq:{tag}")
    assert [client.execute_command("CLUSTER", "KEYFAMILY", key) for key in asked] == [b"rq", b"cart:7", None, None]
    assert holders(node, "rq:*") == holders(node, "{rq}*") and len(holders(node, "rq:*")) == 1
    assert len(holders(node, "cart:*")) == len(holders(node, "plain:*")) == 3


def test_cluster_clients_need_not_know_the_families(node):
    use_as_cluster_client(node.worker_ports[0], node.worker_ports)


def test_a_flush_in_a_family_s_transaction_covers_one_worker(node):
    node.client(socket_timeout=PATIENCE_S).mset(dict.fromkeys(KEYS, 1))
    first, *others = (node.client(port) for port in node.worker_ports)
    before = [client.dbsize() for client in others]
    first.pipeline().get("rq:job:1:x").flushall().execute()
    assert [first.dbsize(), *(client.dbsize() for client in others)] == [0, *before]


def test_slots_list_their_keys_wherever_these_are(node):
    client, tagged = (
        node.client(socket_timeout=PATIENCE_S),
        [b"{many}%d" % n for n in range(3000)],
    )  # a vShard that takes several steps
    client.mset(dict.fromkeys([*KEYS, *tagged], 1))
    check_slots(client, KEYS)
    beside = next(n for n in range(10**6) if slot(b"cart:%d" % n) // 16 == slot(b"many") // 16)
    client.set(late := b"cart:%d:late" % beside, 1)
    check_slots(client, [late, *KEYS[:3]])
    counts = [node.client(port).execute_command("CLUSTER", "COUNTKEYSINSLOT", slot(late)) for port in node.worker_ports]
    assert sorted(counts) == [0, 0, 1]


def test_scripts_use_large_values_with_and_without_a_family(node):
    client = node.client(socket_timeout=PATIENCE_S)
    far = next(key for key in KEYS[40:] if abs(slot(key) - slot(b"large")) > 8192)  # on another worker
    for key in ("dramatiq:large", "large"):
        for _ in range(19):
            client.rpush(key, os.urandom(1 << 20))
    assert client.eval(LENGTHS, 2, "dramatiq:large", "dramatiq:small") == 21
    assert client.eval(LENGTHS, 2, "large", far) == 21


def test_a_large_key_of_a_family_is_imported(node, tmp_path):
    with reference.redis_server("--dir", str(tmp_path)) as port, redis.Redis(port=port) as theirs:
        theirs.rpush("rq:queue:default", *(os.urandom(1 << 16) for _ in range(300)))
        theirs.save()
    done = test_import.run(node, tmp_path / "dump.rdb")
    assert done.returncode == 0 and node.client(socket_timeout=PATIENCE_S).llen("rq:queue:default") == 300, done.stderr


def test_engines_find_the_keys_of_families(node):
    run = node.client(socket_timeout=PATIENCE_S).execute_command
    for name in ("cart:7:graph", "17"):
        run("GRAPH.QUERY", name, "UNWIND range(1, 50) AS n CREATE (:Item {n: n})")
        assert run("GRAPH.QUERY", name, "MATCH (i:Item) RETURN count(i)")[1] == [[50]]
    assert run("RENAME", "cart:7:graph", "cart:7:renamed")
    assert run("GRAPH.QUERY", "cart:7:renamed", "MATCH (i:Item) RETURN count(i)")[1] == [[50]]


def test_backups_archives_and_mirrors_carry_the_table(node, tmp_path):
    client, url, other = node.client(socket_timeout=PATIENCE_S), f"file://{tmp_path}/archive", tmp_path / "other.toml"
    other.write_text(OTHER)
    client.mset(dict.fromkeys(KEYS, 1))
    verb("backup", tmp_path / "backup", *at(node))
    assert json.loads((tmp_path / "backup/backup.json").read_text())["format"] == 4
    verb("archive", "start", url, *at(node))
    wait_for(lambda: live.files(tmp_path, "archive/*/base/*/manifest"), "a base", 120)
    verb("archive", "stop", *at(node))
    for name, source in (("from-backup", tmp_path / "backup"), ("from-archive", url)):
        with new_node(tmp_path / name, workers=2) as copy:
            assert "lacks the key families" in verb("restore", source, "--config", other, *at(copy), fails=True)
            verb("restore", source, *at(copy))
            assert "lacks the key families" in verb("start", "--config", other, *at(copy), fails=True)
            copy.start(wait=False).wait_ready(120)
            assert copy.find_log("does not name; they still apply")
            assert table_of(copy.client()) == TABLE and contents(copy.client()) == contents(client)
            assert copy.client().mget(KEYS) == [b"1"] * len(KEYS)
    _, _, _, address, _, secret = verb("mirror", "token", *at(node)).split()
    with new_node(tmp_path / "mirror") as mirror:
        line = "--mirror", address, "--token", secret
        assert "lacks the key families" in verb("start", *line, "--config", other, *at(mirror), fails=True)
        assert is_equal(node, founded(mirror, *line)) and table_of(mirror.client()) == TABLE


def test_old_data_keeps_its_places(node, tmp_path):
    with new_node(tmp_path / "old", workers=2) as old:
        unpack("data-v1", old.directory)
        client = old.start().client()
        client.mset(dict.fromkeys(KEYS, 1))
        assert table_of(client) == [] and len(holders(old, "rq:*")) == 2
        assert json.loads((old.data_dir / "node.json").read_text())["format"] == 1
        _, _, _, address, _, secret = verb("mirror", "token", *at(node)).split()
        refusal = verb("mirror", "follow", address, "--token", secret, "--discard", *at(old), fails=True)
        assert "other key families" in refusal and client.get("key:5") == b"value 5"


@pytest.mark.cluster
def test_nodes_that_join_take_the_table(tmp_path):
    settings = BUSY_MACHINE | {"NODEDB_KEYS_FAMILIES": ",".join(OWN)}
    cluster = LocalCluster(str(tmp_path), 3, 1, free_ports(500) - 100, "mtls", settings)
    try:
        cluster.spawn(1)
        cluster.wait_until_serving(1, time.monotonic() + 120)
        cluster.settings = {"NODEDB_KEYS_BUILT_IN_FAMILIES": "off"}
        cluster.spawn(2, *run_verb("token", "create", "--data-dir", str(cluster.data_dir(1))).split()[2:])
        with pytest.raises(Failed, match="this cluster has the built-in key families"):
            cluster.wait_until_serving(2, time.monotonic() + 120)
        cluster.settings = {}
        cluster.signal(1, signal.SIGTERM)
        cluster.up()
        wait_for(cluster.leaders_are_balanced, "leaders to spread", 180)
        with redis.Redis(port=cluster.port(3), socket_timeout=PATIENCE_S) as client:
            assert table_of(client) == TABLE
            use_as_cluster_client(cluster.port(3, 10), [cluster.port(node, 10) for node in cluster.numbers])
            check_slots(client, KEYS)
    finally:
        down(cluster)
