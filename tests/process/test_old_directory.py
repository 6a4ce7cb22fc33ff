"""A data directory that the first released version left when it was killed opens whole.

golden/data-v1.tar.xz was made by that version: two workers, 600 keys, a user; a clean stop, then more writes and
kill -9, so that rows are in the store and in the log.
"""

import shutil
import struct
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
import redis

from nodedb_node.native.store import supports_large_pages
from tests.clients import remotewrite
from tests.old_data import unpack
from tests.process.node import PATIENT, Node
from tests.process.test_postgresql import connected, rows
from tests.process.test_remotewrite import MINUTE, read, send
from tools.support import trial
from tools.support.cluster import run_verb

pytestmark = pytest.mark.process

YEAR_2100_MS = 4_102_444_800_000


@pytest.mark.parametrize("workers", [2, 1])
def test_a_directory_of_the_first_version_opens_whole_and_goes_on(tmp_path: Path, workers: int) -> None:
    unpack("data-v1", tmp_path)
    with Node(tmp_path, workers=workers) as node:
        for _ in range(2):
            node.start()
            with node.client() as client:
                expected = {"key:1": b"changed"} | {f"key:{n}": b"value %d" % n for n in range(2, 600)}
                assert {key: client.get(key) for key in expected} == expected
                assert client.mget("key:0", "gone", "count", "long") == [None, None, b"42", b"y" * 5000]
                assert client.get(b"binary\x00\r\n") == b"\x00\xff"
                assert client.expiretime("far") == 4102444800 and client.getbit("bits", 1000) == 1
                assert client.hset("a hash", "field", 1) in (0, 1)
            with redis.Redis(port=node.port, username="reader", password="secret") as reader:
                assert reader.get("key:5") == b"value 5"
            assert node.stop() == 0


def test_a_directory_of_the_second_release_opens_whole_and_goes_on(tmp_path: Path) -> None:
    """It has three databases with collections; rows in the store, changes of them in the log."""
    unpack("data-v2", tmp_path)
    with Node(tmp_path, workers=2) as node:
        for _ in range(2):
            node.start()
            for db in (0, 3, 15):
                with node.client(db=db) as client:
                    expected = {"key:1": b"changed"} | {f"key:{n}": b"%d value %d" % (db, n) for n in range(2, 200)}
                    assert {key: client.get(key) for key in expected} == expected
                    assert client.dbsize() == 199 + 8 and not client.exists("key:0")
                    assert client.hgetall("hash") == {b"f%d" % n: b"v%d" % n for n in range(1, 300)}
                    assert client.smembers("set") == {b"%d" % n for n in range(300) if n != 5}
                    assert client.zrange("zset", -1, -1, withscores=True) == [(b"m0", 1000.0)]
                    assert client.lrange("list", 0, 2) == [b"299", b"first", b"0"] and client.llen("list") == 301
                    assert client.pfcount("hll") in range(480, 520) and client.geodist("geo", "Berlin", "Berlin") == 0
                    assert client.expiretime("far") == 4102444800 and client.hget("small", "b") == b"x"
            with redis.Redis(port=node.port, username="reader", password="secret") as reader:
                assert reader.get("key:5") == b"0 value 5"
            assert node.stop() == 0


def test_a_directory_of_the_third_release_opens_whole_and_goes_on(tmp_path: Path) -> None:
    """It has streams, documents, series with rules, fields that expire, an index, a table and a function."""
    unpack("data-v3", tmp_path)
    with Node(tmp_path, workers=2) as node:
        for _ in range(2):
            node.start()
            with node.client(decode_responses=True) as client:
                assert client.dbsize() == 729 and client.mget("one", "two", "three") == ["2", "3", "2"]
                assert client.xlen("stream") == 239 and client.xpending("stream", "readers")["pending"] == 9
                assert client.json().get("doc:3") == {"title": "title 3", "n": 103, "in": {"tags": ["a", 3]}}
                assert [client.ts().get(key) for key in ("raw", "other")] == [(239000, 23.9), (220000, 22.9)]
                assert client.ts().range("{raw}hour", "-", "+")[-1] == (220000, 224.5)
                assert client.httl("timed", "b") == [-1] and client.fcall("double", 0, 4) == 8
                assert client.ft("people").search("word3").total == 34
                totals = client.execute_command("SQL", "SELECT city, sum(age) FROM users GROUP BY city ORDER BY city")
                assert totals[1:] == [[0, 1860], [1, 1908], [2, 1956], [3, 2004], [4, 2052]]
            assert node.stop() == 0


def test_a_directory_of_the_fourth_release_opens_whole_and_goes_on(tmp_path: Path) -> None:
    """It has apply level 7 and store format 5, with collections of several pages. Its log holds an LREM that answered 0
    because it misread the element after one of 70 KB: the replay removes nothing either, but a new LREM does."""
    unpack("data-v4", tmp_path)
    with Node(tmp_path) as node:
        for removed in (0, 1):
            node.start()
            with node.client(decode_responses=True) as client:
                assert client.dbsize() == 209 and client.mget("key:0", "key:1", "key:2") == [None, "changed", "value 2"]
                assert client.lrange("list", 0, -1) == ["first", *map(str, range(1000))]
                assert client.hgetall("hash") == {f"f{n}": str(n) for n in range(1, 500)}
                assert client.smembers("set") == set(map(str, range(500))) and client.zrank("zset", "m0") == 499
                assert client.hexpiretime("timed", "f1", "f3") == [4102444800, -1] and client.xlen("stream") == 300
                assert client.ts().range("series", "-", "+") == [(n, n * n % 977 / 7) for n in range(1, 2001)]
                assert client.execute_command("VCARD", "vectors") == 100
                assert client.json().get("doc") == {"a": [1, 2, 3]}
                assert client.lrange("jobs", 1, -1) == [f"job number {n:09}" for n in reversed(range(49 - removed))]
                assert client.lrem("jobs", 0, "job number 000000048") == 1 - removed
            node.kill()


@pytest.mark.parametrize("source", ["directory", "backup"])
def test_data_of_the_fifth_release_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 8, store format 6 and backup format 3. The keys of job queues were placed without families."""
    unpack("data-v5", tmp_path)
    if source == "backup":
        shutil.rmtree(tmp_path / "data")
        run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "data"))
    with Node(tmp_path, workers=2) as node:
        for added in (0, 1):
            with node.start().client(decode_responses=True, protocol=2, socket_timeout=60) as client:
                assert client.dbsize() == 206 and client.mget("one", "two", "bull:mail:0") == ["1", "2", None]
                assert client.mget(f"bull:mail:{n}" for n in range(1, 100)) == [f"job {n}" for n in range(1, 100)]
                assert {client.expiretime(f"rq:job:{n}") for n in range(100)} == {4102444800}
                assert client.hgetall("hash") == {f"f{n}": str(n) for n in range(1, 500)}
                assert client.lrange("celery", 0, -1) == ["first", *map(str, range(1000 + added))]
                assert client.execute_command("SQL", "SELECT sum(age) FROM users")[1:] == [[42]]
                known = client.execute_command("GRAPH.QUERY", "social", "MATCH (a)-[:KNOWS]->(b) RETURN a.name, b.name")
                assert known[1] == [["a", "b"]]
                client.rpush("celery", 1000)
            node.kill()


@pytest.mark.parametrize("source", ["directory", "backup"])
def test_data_of_version_0_5_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 9, store format 7 and backup format 4. The log has transactions and claims of stream consumers."""
    unpack("data-v6", tmp_path)
    if source == "backup":
        shutil.rmtree(tmp_path / "data")
        run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "data"))
    with Node(tmp_path, PATIENT, workers=2) as node:
        for again in (False, True):
            with node.start().client(decode_responses=True, protocol=2) as client:
                run = client.execute_command
                assert client.mget(f"bull:mail:{n}" for n in range(50)) == [f"job {n}" for n in range(50)]
                assert client.mget(f"account:{n}" for n in range(20)) == [str(n) for n in range(20)]
                assert client.hgetall("hash") == {f"f{n}": str(n) for n in range(500)}
                assert [client.lrange(key, 0, -1) for key in ("queue", "working")] == [["b"], ["a"]]
                consumers = {one["name"]: one["pending"] for one in client.xinfo_consumers("events", "readers")}
                assert consumers == {"ann": 2 - again, "bob": 2, "idle": 0}
                assert run("SQL", "SELECT name FROM people WHERE id = 2")[1:] == [["Bob"]]
                assert run("FT.SEARCH", "shop", "@kind:{a}", "LIMIT", 0, 0) == [3]
                assert run("XNACK", "events", "readers", "FAIL", "IDS", 1, "2-0") == 1
                assert run("BF.ADD", "seen", "one") == (not again)
            node.kill()


@pytest.mark.parametrize("source", ["directory", "backup"])
def test_data_of_version_0_6_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 10 and store format 10. The log has batches of scripts, and a table has defaults and checks."""
    unpack("data-v7", tmp_path)
    with Node(tmp_path, PATIENT, workers=2) as node:
        if source == "backup":
            shutil.rmtree(node.data_dir)
            node.verb("restore", tmp_path / "backup")
        client = node.start().client(decode_responses=True, protocol=2)
        run = client.execute_command
        assert client.mget(f"account:{n}" for n in range(20)) == [str(n) for n in range(20)]
        assert client.hgetall("renamed") == {f"f{n}": str(n) for n in range(500)}
        assert (client.bitcount("bits"), client.lrange("queue", 0, -1), run("BF.ADD", "seen", "one")) == (21, ["a"], 0)
        assert run("FT.SEARCH", "shop", "@kind:{a}", "LIMIT", 0, 0) == [3]
        run("SQL", "INSERT INTO people (name) VALUES ('Cy')")
        defaults = "SELECT mood, share, half, code, count(DISTINCT token), count(made) FROM people GROUP BY ALL"
        assert run("SQL", defaults)[1:] == [["low", "2.50", 3, "A1", 3, 3]]
        for change in ("name = 'Bob'", "name = 'ann'", "share = 100", "code = 'C3'", "extra = '{}'"):
            with pytest.raises(redis.ResponseError, match="violates"):
                run("SQL", f"UPDATE people SET {change} WHERE id = 1")
        run("SQL", "DELETE FROM people WHERE name = 'Bob'")
        assert run("SQL", "SELECT count(*) FROM pets")[1:] == [[0]]


@pytest.mark.parametrize("source", ["directory", "backup"])
def test_data_of_version_0_7_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 11, with a journal and data of every engine. The log has a FLUSHDB that reads whole vShards."""
    unpack("data-v8", tmp_path)
    with Node(tmp_path, PATIENT, workers=2) as node:
        if source == "backup":
            shutil.rmtree(node.data_dir)
            node.verb("restore", tmp_path / "backup")
        client = node.start().client(decode_responses=True, protocol=2)
        run = client.execute_command
        trial.read_with_every_engine(SimpleNamespace(port=node.port, ask=run))
        assert client.mget(f"account:{n}" for n in range(20)) == [str(n) for n in range(20)]
        assert client.hgetall("renamed") == {f"f{n}": str(n) for n in range(500)}
        assert (client.lpop("queue"), client.expiretime("lasting")) == ("7", 4102444800)
        assert list(client.info("keyspace")) == ["db0"]
        assert run("SQL", "SELECT tags[2] FROM visits WHERE stay > interval '1 hour'")[1:] == [["b"]]


@pytest.mark.skipif(not supports_large_pages(), reason="its stores have pages of 32 KiB")
@pytest.mark.parametrize("source", ["directory", "backup"])
def test_data_of_version_0_8_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 12. Half of the orders, documents and samples are in the store, and half in the log."""
    unpack("data-v9", tmp_path)
    with Node(tmp_path, PATIENT, workers=2) as node:
        if source == "backup":
            shutil.rmtree(node.data_dir)
            node.verb("restore", tmp_path / "backup")
        client = node.start().client(decode_responses=True, protocol=2)
        run = client.execute_command
        trial.read_with_every_engine(SimpleNamespace(port=node.port, ask=run))
        assert client.mget(f"account:{n}" for n in range(20)) == [str(n) for n in range(20)]
        assert client.zscore("near", "Bruges") == 38.46882682767009

        assert run("SQL", "INSERT INTO orders (code, customer, total) VALUES ('new', 3, 1) RETURNING id")[1][0] > 40
        assert run("SQL", "SELECT code FROM orders WHERE customer = 3 ORDER BY total")[1:] == [
            [code] for code in ("new", "c3", "c13", "c23", "c33")
        ]
        assert run("SQL", "SELECT count(*) FROM orders WHERE placed >= '2026-02-01'")[1:] == [[9]]
        with pytest.raises(redis.ResponseError, match="violates"):
            run("SQL", "UPDATE orders SET code = 'c1' WHERE code = 'c30'")
        last = "SELECT code FROM orders ORDER BY code DESC LIMIT 2"
        assert "Index Scan" not in str(run("SQL", f"EXPLAIN {last}"))
        run("SQL", "REINDEX TABLE orders")
        run("SQL", "DELETE FROM orders WHERE code = 'c9'")
        assert "Index Scan" in str(run("SQL", f"EXPLAIN {last}"))
        assert run("SQL", last)[1:] == [["new"], ["c8"]] and run("SQL", "CHECK TABLE orders")[1:] == []

        assert run("FT.SEARCH", "docs", "running @kind:{k1} @size:[10 29]", "LIMIT", 0, 0) == [10]
        nearest = "*=>[KNN 1 @place $p]", "PARAMS", 2, "p", struct.pack("<2f", 25, 1), "NOCONTENT", "DIALECT", 2
        assert run("FT.SEARCH", "docs", *nearest) == [1, "doc:25"]

        sample = {"__name__": "load", "host": "a"}, [(YEAR_2100_MS + 70 * MINUTE, 70)]
        assert send(node, remotewrite.request_v1(sample)).status_code == 204
        assert read(node, "__name__=load") == [
            [(YEAR_2100_MS + n * MINUTE, f"{n}.0") for n in minutes] for minutes in ([*range(10, 40), 70], range(40))
        ]
        assert read(node, "__name__=ended") == [[(n * MINUTE, f"{n}.0") for n in range(1, 41)]]


@pytest.mark.parametrize("source", ["directory", "backup"])
def test_data_of_version_0_9_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 13. Half of the orders, lists and samples are in the store, and half in the log.

    The node led a cluster of two. Each list was written through both nodes, so the log has every kind of receipt.
    """
    unpack("data-v10", tmp_path)
    with Node(tmp_path, PATIENT, workers=2) as node:
        if source == "backup":
            shutil.rmtree(node.data_dir)
            node.verb("restore", tmp_path / "backup")
        else:
            node.verb("recover", "--yes", "--force")  # another test's node may have the lost member's port
        client = node.start().client(decode_responses=True, protocol=2)
        run = client.execute_command
        trial.read_with_every_engine(SimpleNamespace(port=node.port, ask=run))
        assert client.dbsize() == 157
        for number in range(40):
            assert client.lrange(f"list:{number}", 0, -1) == ["plain", "multi", "script", "distributed"] * 2
        assert client.incr("transactions") == 81
        assert client.zscore("near", "Bruges") == 38.46882682767009

        assert run("SQL", "INSERT INTO orders (code, customer, total) VALUES ('new', 3, 1) RETURNING id")[1][0] > 40
        largest = "SELECT code, doubled FROM orders WHERE customer = 3 ORDER BY total DESC LIMIT 4"
        assert run("SQL", largest)[1:] == [["C33", 26], ["C23", 6], ["new", 2], ["C13", -14]]
        assert "Index Scan" in str(run("SQL", f"EXPLAIN {largest}"))
        for assignment, index in (("code = 'c1'", "by_code"), ("is_open = true", "one_open")):
            with pytest.raises(redis.ResponseError, match=index):
                run("SQL", f"UPDATE orders SET {assignment} WHERE code = 'new'")
        assert run("SQL", "SELECT count(*) FROM orders")[1:] == [[41]]
        assert run("SQL", "CHECK TABLE orders")[1:] == []

        samples = [(YEAR_2100_MS + n * MINUTE, "inf" if n in (19, 39) else f"{n}.0") for n in range(40)]
        assert read(node, "__name__=load") == [samples]


@pytest.mark.parametrize("source", ["directory", "backup", "archive"])
def test_data_of_version_0_10_opens_whole_and_goes_on(tmp_path: Path, source: str) -> None:
    """Apply level 14. Half of the orders and cached keys are in the store, and half in the log.

    The archive begins with a FLUSHALL that emptied a table, as it did at that level.
    """
    unpack("data-v11", tmp_path)
    with Node(tmp_path, PATIENT, workers=2) as node:
        if source != "directory":
            shutil.rmtree(node.data_dir)
            node.verb("restore", tmp_path / "backup" if source == "backup" else f"file://{tmp_path}/archive")
        client = node.start().client(decode_responses=True, protocol=2)
        run = client.execute_command
        trial.read_with_every_engine(SimpleNamespace(port=node.port, ask=run))
        with node.client(username="reader", password="secret") as reader:
            assert reader.mget(f"cache:{n}" for n in range(200)) == [b"%d" % n for n in range(200)]
        assert run("SQL", "SELECT count(*) FROM emptied")[1:] == [[0]]

        client.flushall()
        assert client.keys("cache:*") == []
        assert run("SQL", "INSERT INTO orders (customer, code) VALUES (1, 'new') RETURNING id")[1][0] > 40
        for values in ("1, 'c7'", "9, 'orphan'"):
            with pytest.raises(redis.ResponseError, match="violates"):
                run("SQL", f"INSERT INTO orders (customer, code) VALUES ({values})")
        assert run("SQL", "SELECT count(*) FROM orders")[1:] == [[41]]
        assert run("SQL", "CHECK TABLE orders")[1:] == []


def drop_ages_since_today(client: psycopg.Connection[Any]) -> None:
    """A default or a check with `age` of one time held only on the day on which it was stored."""
    checks = "SELECT conrelid::regclass::text, conname FROM pg_constraint WHERE pg_get_constraintdef(oid) ~ %s"
    columns = "SELECT table_name, column_name FROM information_schema.columns WHERE column_default ~ %s"
    for kind, query in (("CONSTRAINT", checks), ("COLUMN", columns)):
        for table, name in client.execute(query, [r"(^|\W)age\([^,]*\)"]).fetchall():
            client.execute(f"ALTER TABLE {table} DROP {kind} {name}")


@pytest.mark.parametrize("version", ["0.6", "0.7", "0.8", "0.9", "0.10"])
def test_stored_defaults_and_checks_give_what_they_gave(tmp_path: Path, version: str) -> None:
    """tests/sql/stored_expressions.py made the tables."""
    unpack(f"expressions-{version}", tmp_path)
    with Node(tmp_path, PATIENT) as node:
        node.settings["sql.port"] = node.port + 9
        with connected(node.start()) as client:
            tables = rows(client, "SHOW TABLES")
            assert len(tables) > 3
            drop_ages_since_today(client)
            for (name,) in tables:
                assert rows(client, f"SELECT * FROM {name}") == rows(
                    client, f"INSERT INTO {name} DEFAULT VALUES RETURNING *"
                )
            notices = []
            client.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            assert rows(client, "CHECK TABLE t0") == []
            assert "the expressions of c0, c1, " in notices.pop()


def test_a_directory_starts_whose_log_renames_a_series_with_a_long_label(tmp_path: Path) -> None:
    """The fourth release gave the series and the index of series the same pages, and died at each replay."""
    unpack("data-v4-renamed", tmp_path)
    with Node(tmp_path).start() as node, node.client(protocol=2) as client:
        assert sorted(client.keys()) == [b"before", b"temperature"]
        assert client.ts().range("temperature", "-", "+") == [(1, 21), (2, 22), (3, 23)]
        assert client.execute_command("TS.QUERYINDEX", "room=kitchen") == ["temperature"]
        assert client.delete("temperature") == 1


def test_a_directory_starts_whose_log_writes_over_a_deleted_list(tmp_path: Path) -> None:
    """The fourth release took the list's tombstone for an owner of pages, and died at each replay."""
    unpack("data-v4-tombstone", tmp_path)
    with Node(tmp_path).start() as node, node.client() as client:
        assert client.lrange("{t}l00", 0, -1) == [b"b"] and client.lrange("{t}l01", 0, -1) == [b"a" * 40]
        assert client.lrange("{t}kept", 0, -1) == [b"%d" % n for n in range(1000)] and client.dbsize() == 21
