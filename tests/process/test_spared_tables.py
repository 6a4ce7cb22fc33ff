"""Flushes and eviction leave the SQL tables alone, and the tables do not displace other keys."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.process.node import Node, retried, wait_for
from tests.process.test_once import new_token
from tests.process.test_postgresql import again, connected

pytestmark = pytest.mark.process

ROWS = 3000  # enough for nearly every vShard
FILL = f"INSERT INTO t (code) SELECT 'code ' || n FROM generate_series(1, {ROWS}) AS n"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9}
        yield running.start()


@pytest.fixture
def keys(node):
    with node.client() as client:
        yield client


@pytest.fixture
def sql(node, keys):
    with connected(node) as connection:
        again(lambda: connection.execute("SELECT 1 FROM range(1)"))
        connection.execute("CREATE TABLE t (id serial PRIMARY KEY, code text UNIQUE, body text)")
        yield connection
    keys.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
    with connected(node) as connection:
        assert again(lambda: connection.execute("CHECK TABLE t").fetchall()) == []
        connection.execute("DROP TABLE t")
    keys.flushall()
    assert keys.dbsize() == 0


def other_keys(keys):
    return [key for key in keys.keys("*") if not key.startswith((b"sql:table:t:", b"sql:index:t:"))]


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
def test_a_flush_deletes_all_but_the_tables(sql, keys, flush):
    sql.execute(FILL)
    keys.mset({f"cached:{n}": n for n in range(2000)} | {f"sql:table:of no table:{n}": n for n in range(50)})
    keys.execute_command("FT.CREATE", "on_rows", "PREFIX", 1, "sql:table:t:", "SCHEMA", "code", "TEXT")
    keys.execute_command("FT.CREATE", "on_cache", "PREFIX", 1, "cached:", "SCHEMA", "code", "TEXT")
    keys.execute_command(flush)
    assert other_keys(keys) == []
    assert sql.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]
    assert sql.execute("INSERT INTO t DEFAULT VALUES RETURNING id").fetchone()[0] > ROWS
    assert list(keys.execute_command("FT._LIST")) == [b"on_rows"]
    keys.execute_command("FT.DROPINDEX", "on_rows")


def test_flushall_also_deletes_other_databases_and_kept_replies_beside_tables(node, sql, keys):
    sql.execute(FILL)
    counts = [("ONCE", new_token(), "INCR", f"count:{n}") for n in range(50)]
    with redis.Redis(port=node.port, db=3) as numbered:
        numbered.mset({f"cached:{n}": n for n in range(200)})
        assert {keys.execute_command(*count) for count in counts} == {1}
        keys.flushall()
        assert numbered.dbsize() == 0
    assert {keys.execute_command(*count) for count in counts} == {1} and len(other_keys(keys)) == len(counts)


def test_a_flush_inside_multi_is_refused_unless_it_is_of_another_database(node, sql, keys):
    sql.execute("INSERT INTO t DEFAULT VALUES")
    with redis.Redis(port=node.port, db=3) as numbered:
        for refused in keys.pipeline().flushdb(), numbered.pipeline().flushall():
            with pytest.raises(redis.ResponseError, match="send it on its own"):
                refused.execute()
        assert numbered.pipeline().set("cached", 1).flushdb().exists("cached").execute() == [True, True, 0]
    assert sql.execute("SELECT id FROM t").fetchall() == [(1,)]


def test_a_flush_that_was_queued_before_a_table_existed_is_refused_too(node, sql):
    sql.execute("DROP TABLE t")
    with node.client(single_connection_client=True) as early:
        retried(lambda: early.pipeline().flushall().execute(), "send it on its own")
        early.execute_command("MULTI")
        early.execute_command("FLUSHALL")
        sql.execute("CREATE TABLE t (id serial PRIMARY KEY)")
        sql.execute("INSERT INTO t DEFAULT VALUES")
        with pytest.raises(redis.ResponseError, match="send it on its own"):
            early.execute_command("EXEC")
    assert sql.execute("SELECT id FROM t").fetchall() == [(1,)]


def test_flushes_do_not_disturb_isolated_writers(node, sql, keys):
    stopped = threading.Event()

    def insert():
        count = 0
        with connected(node) as writer:
            while not stopped.is_set():
                writer.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
                writer.execute("INSERT INTO t (code) SELECT 'after ' || count(*) FROM t")
                writer.execute("COMMIT")
                count += 1
        return count

    sql.execute(FILL)
    with ThreadPoolExecutor(1) as pool:
        inserted = pool.submit(insert)
        try:
            for _ in range(3):
                keys.mset({f"cached:{n}": n for n in range(1000)})
                keys.flushdb()
        finally:
            stopped.set()
        expected = ROWS + inserted.result()
    assert sql.execute("SELECT count(*) FROM t").fetchall() == [(expected,)]


def test_tables_do_not_displace_other_keys_before_or_after_a_restart(node, sql, keys):
    def limit_memory():
        keys.config_set("maxmemory-policy", "allkeys-lru", "maxmemory", "1mb")

    def add_sessions(count):
        for n in range(count):
            keys.set(f"session:{n}", "x" * 2000)

    limit_memory()
    add_sessions(200)
    sql.execute("CREATE INDEX by_code ON t (code, id)")
    for batch in range(40):  # the rows, their pages and the index's pages each exceed what the sessions leave
        texts = f"'{batch} ' || n || repeat('x', 400), repeat('x', n % 2 * 1000)"
        sql.execute(f"INSERT INTO t (code, body) SELECT {texts} FROM generate_series(1, 50) AS n")
    sql.execute("INSERT INTO t (body) SELECT repeat('x', 1000) FROM generate_series(1, 2000)")  # a large commit record
    add_sessions(10)
    assert len(other_keys(keys)) == 200
    node.stop()
    node.start()
    limit_memory()
    add_sessions(10)
    assert len(other_keys(keys)) == 200
    add_sessions(1000)
    wait_for(lambda: len(other_keys(keys)) < 550, "the limit to hold for the other keys")
    assert len(other_keys(keys)) > 300
