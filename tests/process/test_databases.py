"""Databases 0 to 15: as in redis-server, with keys of all of them side by side in the vShards of two workers."""

import random
from pathlib import Path

import pytest
import redis

from tests.clients.differential import KEYS, Command, command, equal, settled
from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for
from tests.seeds import chosen
from tools.support.cluster import run_verb
from tools.support.raw import RawConnection, elements, encode

pytestmark = [pytest.mark.process, pytest.mark.cluster]

COMMANDS = 6000
LARGE = (b"1342177", b"1677721")  # offsets that make values of 16 MiB
NUMBERS = [b"0", b"0", b"1", b"7", b"15"]
FIFTEEN = b"{t}0123456789ab"  # a name of that length has another prefix


def step(rng: random.Random) -> Command:
    if rng.random() < 0.7:
        return command(rng)
    key, number = rng.choice([*KEYS[:3], FIFTEEN]), rng.choice([*NUMBERS, b"16", b"-1", b"x"])
    if rng.random() < 0.02:  # each may wait
        return rng.choice(((b"BLPOP", b"{t}list0", b"{t}list1", b"0.2"), (b"BZPOPMIN", b"{t}zset0", b"0.2")))
    return rng.choice(
        (
            (b"SELECT", number),
            (b"SELECT", rng.choice(NUMBERS)),
            (b"MOVE", key, number),
            (b"COPY", key, rng.choice(KEYS[:3]), b"DB", number, b"REPLACE"),
            (b"SET", FIFTEEN, b"1"),
            (b"FLUSHDB",) if rng.random() < 0.1 else (b"EXISTS", FIFTEEN),
            (b"LMPOP", b"1", b"{t}list0", b"LEFT"),
        )
    )


@pytest.mark.parametrize("seed", ["1", "run"])
def test_random_commands_in_random_databases(node: Node, redis_port: int, seed: str) -> None:
    rng = random.Random(chosen(seed))
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        for one in (ours, theirs):
            one.run(b"FLUSHALL")
        for _ in range(COMMANDS // 20):
            drawn = [step(rng) for _ in range(20)]
            batch = settled([one for one in drawn if not any(large in a for a in one for large in LARGE)])
            replies = zip(batch, ours.pipeline(batch), theirs.pipeline(batch), strict=True)
            for i, (sent, got, expected) in enumerate(replies):
                assert equal(sent, got, expected), (
                    f"{sent}\nours   {got!r}\ntheirs {expected!r}\nbefore {batch[:i][-5:]}"
                )
        for number in range(16):
            for one in (ours, theirs):
                one.run(b"SELECT", b"%d" % number)
            assert sorted(elements(ours.run(b"KEYS", b"*"))) == sorted(elements(theirs.run(b"KEYS", b"*")))


def test_all_that_is_about_many_keys_stays_in_its_database(node: Node) -> None:
    clients = {number: node.client(db=number) for number in (0, 1, 15)}
    clients[0].flushall()
    for number, client in clients.items():
        for i in range(300):
            client.set(f"key:{i}", number, ex=1000 if i < 10 else None)
        client.set(f"own:{number}", 1)
    own = clients[1]
    assert own.dbsize() == 301 == len(own.keys()) == len(set(own.scan_iter(count=50)))
    assert own.keys("own:*") == [b"own:1"] and {own.randomkey()[:4] for _ in range(50)} <= {b"key:", b"own:"}
    facts = own.info("keyspace")["db1"]
    assert 900_000 < facts.pop("avg_ttl") <= 1_000_000 and facts == {"keys": 301, "expires": 10}
    assert own.client_info()["db"] == 1
    own.flushdb()
    assert all(own.set(f"{{far}}{i}", 1, pxat=2**63 - 1) for i in range(2))
    assert own.info("keyspace")["db1"]["avg_ttl"] > 2**62
    own.flushdb()
    assert own.dbsize() == 0 and own.keys() == [] and own.randomkey() is None
    assert [clients[number].dbsize() for number in (0, 15)] == [301, 301]
    assert clients[0].get("key:7") == b"0" and clients[15].mget("key:1", "own:15") == [b"15", b"1"]
    clients[0].flushdb()
    assert (clients[0].dbsize(), clients[15].dbsize()) == (0, 301)
    clients[0].flushall()
    assert clients[15].dbsize() == 0


def test_watches_and_waiting_clients_see_what_is_moved_to_them(node: Node) -> None:
    zero, one = node.client(db=0), node.client(db=1)
    zero.flushall()
    with one.pipeline() as transaction:
        transaction.watch("moved")
        zero.set("moved", 1)
        zero.move("moved", 1)
        transaction.multi()
        transaction.set("moved", 2)
        with pytest.raises(redis.WatchError):
            transaction.execute()
    assert one.get("moved") == b"1" and zero.get("moved") is None
    with RawConnection(node.port) as waiting:
        waiting.run(b"SELECT", b"1")
        waiting.socket.sendall(encode((b"BLPOP", b"queue", b"0")))
        wait_for(lambda: node.client().info("clients")["blocked_clients"] == 1, "it to wait")
        zero.rpush("queue", "other database")
        assert zero.llen("queue") == 1
        zero.move("queue", 1)
        assert waiting.next() == b"*2\r\n$5\r\nqueue\r\n$14\r\nother database\r\n"


def test_nobody_reaches_another_database_by_a_name(node: Node) -> None:
    zero, one = node.client(db=0), node.client(db=1)
    one.set("secret", 1)
    for call in (zero.get, one.get, zero.delete):
        with pytest.raises(redis.ResponseError, match="the node's own"):
            call(b"\0once\0\x01secret")
    zero.set("mine", 2)
    move = "MOVE", "mine", b"\0once\0\x01planted"
    for words in (move, ("EVAL", "return redis.call(unpack(ARGV))", 0, *move)):
        with pytest.raises(redis.ResponseError, match="the node's own"):
            zero.execute_command(*words)
    assert zero.delete("mine") == 1 and not one.exists("planted")


def test_a_hash_whose_field_expires_is_listed_and_counted(node: Node) -> None:
    """The hidden row that tells when the field is due belongs to no database."""
    client = node.client()
    client.flushall()
    client.execute_command("HSETEX", "timed", "EX", 1000, "FIELDS", 1, "a", "b")
    assert (client.keys(), client.dbsize()) == ([b"timed"], 1)


def test_a_user_with_some_keys_has_them_in_all_databases(node: Node) -> None:
    node.client().acl_setuser("few", enabled=True, nopass=True, keys=["few:*"], commands=["+@all"])
    few = node.client(db=3, username="few", password="")
    few.set("few:1", 1)
    with few.pipeline() as transaction:
        assert transaction.get("few:1").incr("few:1").execute() == [b"1", 2]
    with pytest.raises(redis.ResponseError, match="permissions"):
        few.get("many:1")


def test_restarts_and_checkpoints_keep_databases_apart(node: Node) -> None:
    zero, five = node.client(db=0), node.client(db=5)
    zero.flushall()
    for i in range(200):
        zero.set(f"k{i}", "zero", ex=5000 if i % 2 else None)
        five.set(f"k{i}", "five", ex=5000 if i % 4 == 0 else None)
    node.stop()  # its last checkpoint holds the counts
    node.start()
    node.stop()
    node.start()
    zero, five = node.client(db=0), node.client(db=5)
    for client in (zero, five):  # avg_ttl samples only keys in memory
        client.mget(f"k{i}" for i in range(200))
    found = zero.info("keyspace")
    assert all(4_000_000 < found[db].pop("avg_ttl") <= 5_000_000 for db in ("db0", "db5"))
    assert found["db0"] == {"keys": 200, "expires": 100} and found["db5"] == {"keys": 200, "expires": 50}
    assert zero.get("k3") == b"zero" and five.get("k3") == b"five"
    five.flushdb()
    assert (zero.dbsize(), five.dbsize()) == (200, 0)


def test_all_members_of_a_cluster_apply_databases_alike(tmp_path: Path) -> None:
    """Also where a collection is large, goes with its database, and leaves pages behind."""
    rng = random.Random(chosen("run"))
    with three_nodes(tmp_path) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        for node in cluster.numbers:
            with RawConnection(cluster.port(node)) as one:
                for _ in range(60):
                    drawn = [sent for sent in (step(rng) for _ in range(20)) if not sent[0].upper().startswith(b"B")]
                    one.pipeline([sent for sent in drawn if not any(large in a for a in sent for large in LARGE)])
                one.run(b"SELECT", b"%d" % node)
                for i in range(40):
                    one.run(b"RPUSH", b"large:%d" % i, *(b"%d" % n * 20 for n in range(200)))
                    one.run(b"MOVE", b"large:%d" % (i * 2), b"0")
        for node in cluster.numbers:  # clients of a cluster ask each master
            with RawConnection(cluster.port(node, 10)) as master:
                master.run(b"SELECT", b"2")
                assert master.run(b"FLUSHDB") == b"+OK\r\n" and master.run(b"DBSIZE") == b":0\r\n"
                assert master.run(b"SWAPDB", b"0", b"1").startswith(b"-ERR SWAPDB is not allowed")
        with RawConnection(cluster.port(1)) as one:
            one.run(b"SELECT", b"3")
            assert one.run(b"LLEN", b"large:1") == b":200\r\n"
        equal = run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1)))
        assert equal == "8 of 8 groups are equal on all replicas\n"
