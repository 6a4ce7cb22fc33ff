"""Only SQL writes the keys of a table that it owns."""

from collections.abc import Iterator

import pytest
import redis

from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process

ROW, ENTRY, OWNER = "sql:table:t:x", "sql:index:t:x", 'SQL table "t"'
SCRIPT = "return redis.call('hset', ARGV[1], 'n', 2)"
WRITES = [
    ("HSET", ROW, "n", 2), ("DEL", "other", ROW), ("MSET", "other", 1, ENTRY, 1), ("EXPIRE", ROW, 1),
    ("RENAME", ROW, "other"), ("RENAME", "other", ROW), ("COPY", "other", ROW), ("MOVE", ROW, 1),
    ("RESTORE", ROW, 0, "payload", "REPLACE"), ("SORT", "list", "STORE", ROW), ("SUNIONSTORE", ROW, "set"),
    ("BLMOVE", "list", ROW, "LEFT", "LEFT", 1), ("ONCE", "token", "DEL", ROW), ("EVAL", SCRIPT, 0, ROW),
    ("JSON.SET", ENTRY, "$", "1"), ("SQL", f"INSERT INTO wide (key, n) VALUES ('{ROW}', 2)"),
    ("SQL", "DELETE FROM wide"),
]  # fmt: skip


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), {"clients.deadline_ms": 120_000}, workers=2) as running:
        yield running.start()


@pytest.fixture
def keys(node: Node) -> Iterator[redis.Redis]:
    with redis.Redis(port=node.port, decode_responses=True, protocol=2, socket_timeout=None) as client:
        client.execute_command("SQL", "CREATE TABLE IF NOT EXISTS t (n int PRIMARY KEY, s text UNIQUE)")
        client.execute_command("SQL", "CREATE TABLE IF NOT EXISTS wide (n int) WITH (prefix = 'sql:')")
        client.execute_command("SQL", "INSERT INTO t VALUES (1, 'one')")
        yield client
        client.execute_command("SQL", "DROP TABLE IF EXISTS t")
        client.flushall()


def rows(keys: redis.Redis) -> list:
    return keys.execute_command("SQL", "SELECT * FROM t")[1:]


def test_other_writes_are_refused(keys: redis.Redis, node: Node) -> None:
    for command in WRITES:
        with pytest.raises(redis.ResponseError, match=OWNER):
            keys.execute_command(*command)
    with pytest.raises(redis.ResponseError, match=OWNER):
        keys.pipeline().set("other", 1).delete(ROW).execute()
    assert not keys.exists("other", ROW, ENTRY)
    with redis.Redis(port=node.port, db=1) as other_database:
        assert other_database.set(ROW, 1)
        for command in (("MOVE", ROW, 0), ("COPY", ROW, ROW, "DB", 0)):
            with pytest.raises(redis.ResponseError, match=OWNER):
                other_database.execute_command(*command)
    keys.execute_command("FT.CREATE", "i", "PREFIX", 1, "sql:table:t:", "SCHEMA", "s", "TEXT")
    with pytest.raises(redis.ResponseError, match=OWNER):
        keys.execute_command("FT.DROPINDEX", "i", "DD")
    assert rows(keys) == [[1, "one"]]


def test_rows_can_be_read_and_similar_keys_written_and_flushed(keys: redis.Redis) -> None:
    (row,) = keys.keys("sql:table:t:*")
    assert keys.hget(row, "s") == "one"
    assert keys.copy(row, "copy")
    assert keys.mset(dict.fromkeys(["sql:table:t", "sql:table:tt:1", "sql:table::t:", "sql:index:u:1", "sql:t:1"], 1))
    assert keys.execute_command("SQL", "INSERT INTO wide (key, n) VALUES ('sql:table:u:1', 2)") == 1
    keys.flushdb()
    assert rows(keys) == [[1, "one"]]
    assert all(key.startswith(("sql:table:t:", "sql:index:t:")) for key in keys.keys("*"))
    keys.execute_command("SQL", "DROP TABLE t")
    assert keys.set(row, 1)


def test_eviction_leaves_the_table(keys: redis.Redis) -> None:
    owned = sorted(keys.keys("sql:*"))
    keys.mset({f"other:{number}": "x" * 100 for number in range(50)})
    keys.config_set("maxmemory-policy", "allkeys-random")
    keys.config_set("maxmemory", 2)
    try:
        wait_for(lambda: not keys.keys("other:*"), "the other keys to be evicted", 60)
    finally:
        keys.config_set("maxmemory", 0)
    assert sorted(keys.keys("sql:*")) == owned
    assert rows(keys) == [[1, "one"]]


def test_a_new_table_walks_no_keys_but_finds_those_in_its_way(tmp_path) -> None:
    def scans_to_create(name: str) -> int:
        before = scans()
        client.execute_command("SQL", f"CREATE TABLE {name} (n int PRIMARY KEY)")
        assert client.execute_command("SQL", f"SELECT * FROM {name}")[1:] == []
        return scans() - before

    def scans() -> int:
        return client.info("commandstats").get("cmdstat_scan", {"calls": 0})["calls"]

    def assert_refusals() -> None:
        for name in ("taken", "used"):
            with pytest.raises(redis.ResponseError, match="where the table would keep its own"):
                scans_to_create(name)

    with Node(tmp_path, {"clients.deadline_ms": 120_000}) as node:
        with node.start().client(protocol=2, socket_timeout=None) as client, node.client(db=1) as other:
            client.mset({f"{{tag}}{n}": 1 for n in range(10_000)})
            assert client.scan(0, "absent*", 10_000)[0], "a walk takes more than one SCAN"
            client.hset("sql:table:taken:1", "n", 1)
            client.set("sql:index:used:1", 1)
            other.set("sql:table:a:1", 1)
            assert other.keys("sql:table:a:*") == [b"sql:table:a:1"]
            assert_refusals()
            assert scans_to_create("a") == 1
        node.stop()
        with node.start().client(protocol=2, socket_timeout=None) as client:
            assert_refusals()
            scans_to_create("b")
            assert scans_to_create("c") == 1
            assert_refusals()
