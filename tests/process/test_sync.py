"""SYNC: what redis-cli --rdb takes from a node is a file that Redis loads, with all that was there."""

import subprocess
from pathlib import Path

import pytest
import redis

from tests.clients.reference import redis_server
from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process
LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 7 end)"


def fill(client: redis.Redis) -> None:
    """Values of all types that Redis has, small and large."""
    client.flushall()
    client.mset({f"s{i}": "v" * i for i in range(300)})
    client.set("large", "x" * 3_000_000)
    client.set("timed", "1", pxat=4_102_444_800_123)
    client.hset("hash", mapping={f"f{i}": i for i in range(2000)})
    client.rpush("list", *range(2000))
    client.sadd("set", *range(2000))
    client.zadd("zset", {f"m{i}": i / 7 for i in range(2000)})
    for i in range(1, 300):
        client.xadd("stream", {"n": i}, id=f"{i}-0")
    client.xgroup_create("stream", "group", 0)
    client.xreadgroup("group", "anna", {"stream": ">"}, count=5)
    client.function_load(LIBRARY, replace=True)


def content(client: redis.Redis) -> dict[bytes, object]:
    """What a client finds, without an order that differs."""
    reads = {
        b"string": lambda key: client.get(key),
        b"hash": lambda key: client.hgetall(key),
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": lambda key: client.smembers(key),
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"stream": lambda key: (client.xrange(key), client.xpending(key, "group")),
    }
    found = client.keys()
    return {key: (client.execute_command("PEXPIRETIME", key), reads[client.type(key)](key)) for key in found}


def copied(node: Node, to: Path, option: str) -> None:
    taken = subprocess.run(["redis-cli", "-p", str(node.port), option, str(to)], capture_output=True, timeout=120)
    assert taken.returncode == 0, taken


def test_redis_loads_the_copy(node: Node, tmp_path: Path) -> None:
    ours = node.client()
    fill(ours)
    redis.Redis(port=node.port, db=5).set("elsewhere", "5")
    copied(node, tmp_path / "dump.rdb", "--rdb")
    with redis_server("--dir", str(tmp_path), "--dbfilename", "dump.rdb") as port:
        theirs = redis.Redis(port=port)
        assert content(theirs) == content(ours)
        assert redis.Redis(port=port, db=5).get("elsewhere") == b"5"
        assert theirs.fcall("f", 0) == 7


def test_functions_alone(node: Node, tmp_path: Path) -> None:
    fill(node.client())
    copied(node, tmp_path / "dump.rdb", "--functions-rdb")
    with redis_server("--dir", str(tmp_path), "--dbfilename", "dump.rdb") as port:
        theirs = redis.Redis(port=port)
        assert theirs.dbsize() == 0
        assert theirs.fcall("f", 0) == 7


def test_who_may_not_read_all_keys_gets_no_copy(node: Node) -> None:
    client = node.client()
    client.execute_command("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~app:*")
    with (
        redis.Redis(port=node.port, username="app", password="x") as app,
        pytest.raises(redis.exceptions.NoPermissionError),
    ):
        app.execute_command("SYNC")


def test_a_redis_is_no_replica(node: Node, tmp_path: Path) -> None:
    log = tmp_path / "redis.log"
    with redis_server("--dir", str(tmp_path), "--logfile", str(log), "--loglevel", "notice") as port:
        theirs = redis.Redis(port=port)
        theirs.set("own", 1)
        theirs.replicaof("127.0.0.1", node.port)
        wait_for(lambda: "aborted replication" in log.read_text() or not theirs.exists("own"), "the reply to SYNC")
        assert theirs.info("replication")["master_link_status"] == "down" and theirs.keys() == [b"own"]
        assert "export --follow" in log.read_text()
