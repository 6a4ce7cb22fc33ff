"""Tables that SQL owns, at a running node: constraints, indexes and changes of their definitions."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import asyncpg
import psycopg
import pytest
import redis

from nodedb_node.async_client import AsyncConnection
from tests.process.node import Node, wait_for
from tests.process.test_postgresql import again, connected
from workers.engines.sql.ddl.batches import BatchRunner
from workers.engines.sql.ddl.index_check import DUPLICATE, MISSING, STRAY, IndexChecker
from workers.engines.sql.ddl.table_statements import truncate_in_batches
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import NamedObjectsStatement
from workers.engines.sql.schema.table import Column, ForeignKey, Index, Table
from workers.engines.sql.txn.fences import SchemaFenceCache
from workers.engines.sql.txn.marks import MARK, ConnectionPool
from workers.engines.sql.values.ordered_keys import OrderedIndex

pytestmark = pytest.mark.process

PARENT = "CREATE TABLE p (id int PRIMARY KEY, code text UNIQUE)"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 30_000}
        yield running.start()


@pytest.fixture
def keys(node):
    with redis.Redis(port=node.port, decode_responses=True, protocol=2) as client:
        yield client


@pytest.fixture
def client(node, keys):
    with connected(node) as connection:
        again(lambda: connection.execute("SELECT 1 FROM range(1)"))
        yield connection
        connection.execute("ROLLBACK")
        for (name,) in connection.execute("SHOW TABLES").fetchall():
            assert rows(connection, f"CHECK TABLE {name}") == []
        connection.execute("DROP TABLE IF EXISTS t, p, c")
    assert keys.keys() == []


@pytest.fixture
def other(node):
    with connected(node) as connection:
        yield connection


def rows(client, text, *values):
    return client.execute(text, values or None).fetchall()


def state(client, text, *values):
    with pytest.raises(psycopg.Error) as refused:
        client.execute(text, values or None)
    return refused.value.sqlstate


def states(client, expected):
    assert {text: state(client, text) for text in expected} == expected


def test_rows_are_hashes_with_defaults_and_checks(client, keys):
    client.execute(
        "CREATE TABLE t (id serial PRIMARY KEY, key varchar(5) NOT NULL, n int DEFAULT 2 + 5 CHECK (n > 0), "
        "ok boolean DEFAULT true, at timestamptz DEFAULT now())"
    )
    assert rows(client, "INSERT INTO t (key) VALUES ('a'), (%s) RETURNING id, t.n", "b") == [(1, 7), (2, 7)]
    text = "INSERT INTO t VALUES (DEFAULT, 'c', 1, NULL, NULL) RETURNING id * 2 AS twice, *"
    assert rows(client, text) == [(6, 3, "c", 1, None, None)]
    assert keys.hgetall("sql:table:t:3") == {"id": "3", "key": "c", "n": "1"}
    assert rows(client, "SELECT * FROM t WHERE key = 'c'") == [(3, "c", 1, None, None)]
    states(
        client,
        {
            "INSERT INTO t (id, key) VALUES (1, 'x')": "23505",
            "INSERT INTO t (id, key) VALUES (8, 'x'), (8, 'y')": "23505",
            "INSERT INTO t (n) VALUES (1)": "23502",
            "INSERT INTO t (key, n) VALUES ('x', 0)": "23514",
            "INSERT INTO t (key) VALUES ('too long')": "22001",
            "UPDATE t SET n = n - 7": "23514",
            "UPDATE t SET id = 2 WHERE id = 1": "23505",
            "UPDATE t SET key = NULL WHERE id = 1": "23502",
        },
    )
    assert rows(client, "UPDATE t SET id = id + 10, n = DEFAULT WHERE ok IS NULL RETURNING id, n") == [(13, 7)]
    assert rows(client, "DELETE FROM t WHERE id = %s RETURNING key", 1) == [("a",)]
    assert sorted(keys.keys("sql:table:*")) == ["sql:table:t:13", "sql:table:t:2"]
    assert keys.execute_command("SQL", "UPDATE t SET n = n + 1 WHERE id = 2 RETURNING n") == [["n"], [8]]


def test_a_table_without_a_key_keeps_equal_and_empty_rows(client):
    client.execute("CREATE TABLE t (a int, b text)")
    client.execute("INSERT INTO t VALUES (1, 'x'), (1, 'x'), (2, NULL); INSERT INTO t DEFAULT VALUES")
    with client.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("3\tc\n\\N\t\\N\n")
    assert client.execute("UPDATE t SET a = NULL WHERE a = 2").rowcount == 1
    assert client.execute("INSERT INTO t SELECT * FROM t WHERE a = 1").rowcount == 2
    assert rows(client, "SELECT a, count(*) FROM t GROUP BY a ORDER BY a") == [(1, 4), (3, 1), (None, 3)]
    client.execute("ALTER TABLE t DROP COLUMN a")
    client.execute("UPDATE t SET b = NULL")
    assert rows(client, "SELECT count(*), count(b) FROM t") == [(8, 0)]


def test_keys_of_several_columns_never_collide(client):
    client.execute("CREATE TABLE t (a text, b text, x numeric(6, 2) UNIQUE, PRIMARY KEY (a, b))")
    pairs = [("a:b", "c"), ("a", "b:c"), ("a%3Ab", "c"), ("{x}", ""), ("", "{x}"), ("y" * 300, "1"), ("y" * 300, "2")]
    client.cursor().executemany("INSERT INTO t VALUES (%s, %s)", pairs)
    for pair in pairs:
        assert rows(client, "SELECT a, b FROM t WHERE a = %s AND b = %s", *pair) == [pair]
    client.execute("INSERT INTO t VALUES ('1', '1', 1.5)")
    assert state(client, "INSERT INTO t VALUES ('2', '2', '1.50')") == "23505"
    assert rows(client, "SELECT a FROM t WHERE x = 1.500") == rows(client, "SELECT a FROM t WHERE x = 1.5") == [("1",)]


def test_an_identity_column_and_prepared_returning(node, client):
    client.execute("CREATE TABLE t (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text)")
    states(client, {"INSERT INTO t VALUES (5, 'a')": "428C9", "UPDATE t SET id = 1": "428C9"})
    client.execute("INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (50, 'a')")

    async def insert():
        connection = await asyncpg.connect(host="127.0.0.1", port=node.port + 9, user="default")
        found = await connection.fetchrow("INSERT INTO t (name) VALUES ($1) RETURNING id, name", "b")
        await connection.close()
        return tuple(found)

    assert asyncio.run(insert()) == (1, "b")
    client.execute("BEGIN; TRUNCATE t RESTART IDENTITY; ROLLBACK")
    assert rows(client, "SELECT count(*) FROM t") == [(2,)]
    client.execute("TRUNCATE t RESTART IDENTITY")
    assert rows(client, "INSERT INTO t (name) VALUES ('c') RETURNING id") == rows(client, "SELECT id FROM t") == [(1,)]


def test_unique_values_and_upserts(client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, email text UNIQUE, n int)")
    client.execute("INSERT INTO t VALUES (1, 'a', 0), (2, 'b', 0), (3, NULL, 0), (4, NULL, 0)")
    upsert = "INSERT INTO t VALUES (9, 'a', 5), (8, 'h', 1) ON CONFLICT "
    states(
        client,
        {
            "INSERT INTO t VALUES (5, 'a')": "23505",
            "UPDATE t SET email = 'a' WHERE email = 'b'": "23505",
            "UPDATE t SET email = 'z'": "23505",
            upsert + "(id) DO NOTHING": "23505",
            upsert + "(n) DO NOTHING": "42P10",
            "INSERT INTO t VALUES (6, 'a'), (7, 'a') ON CONFLICT (email) DO UPDATE SET n = 1": "21000",
        },
    )
    assert rows(client, upsert + "(email) DO UPDATE SET n = t.n + excluded.n RETURNING id, n") == [(1, 5), (8, 1)]
    doubling = "ON CONSTRAINT t_email_key DO UPDATE SET n = t.n * 2 WHERE t.id < 5 RETURNING n"
    assert rows(client, upsert + doubling) == [(10,)]
    assert client.execute(upsert + "DO NOTHING").rowcount == 0
    client.execute("UPDATE t SET email = CASE email WHEN 'a' THEN 'b' ELSE 'a' END, id = 3 - id WHERE id < 3")
    client.execute("BEGIN; DELETE FROM t WHERE email = 'h'; INSERT INTO t VALUES (7, 'h', 3)")
    client.execute("UPDATE t SET n = n + 1 WHERE email = 'h'")
    assert rows(client, "SELECT id, n FROM t WHERE email IN ('h', 'b') ORDER BY 1") == [(2, 10), (7, 4)]
    client.execute("COMMIT")


@pytest.mark.parametrize(("inserted", "conflicts"), [("(3, 7)", True), ("(3, 8)", False)])
def test_an_equality_on_an_index_reads_only_its_rows(client, other, inserted, conflicts):
    """A serializable scan would conflict with any new row."""
    client.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 7), (2, 9)")
    client.execute("CREATE INDEX ON t (n)")
    client.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert rows(client, "SELECT id FROM t WHERE n = %s", 7) == [(1,)]
    client.execute("UPDATE t SET n = 10 WHERE id = 2")
    other.execute(f"INSERT INTO t VALUES {inserted}")
    if conflicts:
        assert state(client, "COMMIT") == "40001"
    else:
        client.execute("COMMIT")


def test_a_refused_index_leaves_nothing_behind(client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, n int); CREATE INDEX i ON t (n)")
    client.execute("INSERT INTO t VALUES (1, 1), (2, 1)")
    states(client, {"CREATE UNIQUE INDEX u ON t (n)": "23505", "CREATE INDEX i ON t (id)": "42P07"})
    states(client, {"DROP INDEX u": "42704", "DROP INDEX t_pkey": "2BP01"})
    client.execute("INSERT INTO t VALUES (3, 1)")


def test_an_index_is_built_while_the_table_is_written(node, client, keys):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
    client.execute("INSERT INTO t SELECT i, i FROM range(1200) r(i)")
    stop, done = threading.Event(), []

    def write():
        with redis.Redis(port=node.port) as writer:
            while not stop.is_set():
                at = len(done)
                writer.execute_command("SQL", f"UPDATE t SET n = n + 10000 WHERE id = {at * 37 % 1200}")
                writer.execute_command("SQL", f"INSERT INTO t VALUES ({-1 - at}, {-1 - at})")
                done.append(at)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            wait_for(lambda: done or writing.done(), "the first write")
            client.execute("CREATE UNIQUE INDEX u ON t (n)")
            assert rows(client, "CHECK TABLE t") == []
        finally:
            stop.set()
        writing.result()
    assert len(keys.keys("sql:index:t:1:*")) == 1200 + len(done)
    client.execute("DROP INDEX u")
    assert keys.keys("sql:index:t:1:*") == keys.keys("sql:index:t:order:1:*") == []


class Unguarded(AsyncConnection):
    """A client's connection in place of a sidecar's. Its marks never change."""

    async def run_pipeline(self, commands):
        def unchanged(keys):
            return b"ECHO", b"".join(MARK.pack(b"", len(key)) + key for key in keys)

        return await super().run_pipeline([unchanged(one[1:]) if one[0] == b"WATCH" else one for one in commands])


def test_differences_between_rows_and_entries_are_found_and_repaired(node, keys):
    """The node does not know the table, so the test can write its keys."""
    index = Index("u", 1, ["n"], is_unique=True, buckets=1)
    table = Table("x", 1, "hash", "sql:table:x:", [Column("n", "INTEGER", "n")], version=1, indexes=[index])
    for row, value in {"good": 1, "missing": 2, "twin": 1}.items():
        keys.hset(f"sql:table:x:{row}", "n", value)
    keys.sadd("sql:index:x:1:1", "sql:table:x:good", "sql:table:x:twin")
    keys.sadd("sql:index:x:1:3", "sql:table:x:gone")
    for row in ("good", "twin", "missing"):
        bucket, member = OrderedIndex(table, index).entry(f"sql:table:x:{row}", ["1"])
        keys.zadd(bucket, {member: 0})

    async def compared(repairs):
        with closing(await Unguarded.from_socket(socket.create_connection(("127.0.0.1", node.port)))) as connection:
            connections = ConnectionPool(AsyncMock(return_value=connection))
            batches = BatchRunner(connections, SchemaFenceCache(AsyncMock(return_value=[table]), connections), Mock())
            return await IndexChecker(batches, table, repairs).run()

    def problems(repairs):
        found = asyncio.run(compared(repairs))
        return sorted(problem.partition(":")[0] for problem in found["problem"].to_pylist())

    assert problems(False) == sorted([MISSING, STRAY, STRAY, DUPLICATE])
    assert problems(True) == problems(False) == [DUPLICATE]
    assert sorted(keys.keys("sql:index:x:*")) == ["sql:index:x:1:1", "sql:index:x:1:2", bucket.decode()]
    assert keys.zcard(bucket) == 3
    keys.flushall()


def test_foreign_keys(client):
    client.execute(f"{PARENT}; CREATE TABLE c (p int REFERENCES p, code text REFERENCES p (code) ON DELETE RESTRICT)")
    client.execute("INSERT INTO p VALUES (1, 'a'), (2, 'b'), (3, 'c'); INSERT INTO c VALUES (1, NULL), (NULL, 'b')")
    states(
        client,
        {
            "INSERT INTO c VALUES (9)": "23503",
            "UPDATE c SET code = 'z'": "23503",
            "DELETE FROM p WHERE id = 1": "23503",
            "UPDATE p SET code = 'y' WHERE id = 2": "23503",
            "DROP TABLE p": "2BP01",
            "TRUNCATE p": "0A000",
            "ALTER TABLE p DROP COLUMN code": "2BP01",
            "CREATE TABLE t (p int REFERENCES p MATCH FULL)": "0A000",
            "CREATE TABLE t (p text REFERENCES p)": "42804",
            "CREATE TABLE t (p int REFERENCES c (p))": "42830",
        },
    )
    client.execute("TRUNCATE p, c")
    client.execute("DROP TABLE p CASCADE")
    client.execute("INSERT INTO c VALUES (9)")


def test_deferred_and_added_foreign_keys(client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, boss int); INSERT INTO t VALUES (1, 2)")
    add = "ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (boss) REFERENCES t (id) DEFERRABLE INITIALLY DEFERRED"
    assert state(client, add) == "23503"
    client.execute("INSERT INTO t VALUES (2, 1)")
    client.execute(add)
    client.execute("BEGIN; INSERT INTO t VALUES (3, 4); INSERT INTO t VALUES (4, 4); COMMIT")
    client.execute("BEGIN; DELETE FROM t WHERE id = 1")
    assert state(client, "COMMIT") == "23503"
    client.execute("BEGIN; INSERT INTO t VALUES (5, 6)")
    assert state(client, "SET CONSTRAINTS ALL IMMEDIATE") == "23503"
    client.execute("ROLLBACK; ALTER TABLE t DROP CONSTRAINT f; DELETE FROM t WHERE id = 1")


def test_columns_are_added_dropped_and_renamed(client):
    client.execute("CREATE TABLE t (id int, a varchar(3) CHECK (a <> 'no') UNIQUE, b int)")
    client.execute("INSERT INTO t VALUES (1, 'xx', 5), (2, 'y', NULL)")
    states(
        client,
        {
            "ALTER TABLE t ADD z int NOT NULL": "23502",
            "ALTER TABLE t ADD z int DEFAULT 1 UNIQUE": "23505",
            "ALTER TABLE t ADD z int DEFAULT 1 CHECK (z > 1)": "23514",
            "ALTER TABLE t ADD PRIMARY KEY (b)": "23502",
            "ALTER TABLE t ALTER a TYPE varchar(1)": "22001",
            "ALTER TABLE t ALTER a TYPE int": "42804",
            "ALTER TABLE t ADD a int": "42701",
            "ALTER TABLE t DROP z": "42703",
        },
    )
    client.execute("ALTER TABLE t ADD z int, ADD PRIMARY KEY (id), ADD d text NOT NULL DEFAULT 'new'")
    client.execute("ALTER TABLE t RENAME a TO name; ALTER TABLE t DROP b; ALTER TABLE t ADD b int")
    assert rows(client, "SELECT * FROM t WHERE name = 'xx'") == [(1, "xx", None, "new", None)]
    states(client, {"INSERT INTO t VALUES (1)": "23505", "INSERT INTO t VALUES (3, 'no')": "23514"})


def test_a_table_does_not_take_over_keys_or_other_users_tables(client, keys, node):
    keys.set("sql:table:t:mine", "1")
    assert state(client, "CREATE TABLE t (a int)") == "42710"
    assert keys.delete("sql:table:t:mine") == 1
    client.execute(PARENT)
    keys.execute_command("ACL", "SETUSER", "bob", "on", ">pw", "%R~sql:table:p:*", "~sql:table:c:*", "+@all")
    with redis.Redis(port=node.port, username="bob", password="pw") as bob:
        refused = ("DROP TABLE p", "TRUNCATE p", "CREATE INDEX ON p (id)", "ALTER TABLE p ADD b int", "REINDEX TABLE p")
        for text in (*refused, "CREATE TABLE t (a int)", "CREATE TABLE c (a int REFERENCES p)"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                bob.execute_command("SQL", text)


@pytest.mark.parametrize("lacking", ["-del", "-hdel"])
def test_changing_a_definition_needs_all_rights_to_the_rows(client, keys, node, lacking):
    client.execute("CREATE TABLE p (id serial PRIMARY KEY, code text UNIQUE); CREATE INDEX i ON p (code)")
    client.execute("CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE t (a int) WITH (prefix = 't:')")
    keys.execute_command(f"ACL SETUSER adder reset on nopass ~* +@all {lacking}")
    changes = "DROP code|ADD id int|RENAME code TO old|RENAME TO c|DROP CONSTRAINT p_code_key|ALTER code SET DEFAULT ''"
    others = "DROP TABLE p|DROP TABLE t|DROP INDEX i|CREATE INDEX ON p (id)|CREATE TABLE c (a int REFERENCES p)"
    others += "|ALTER SEQUENCE p_id_seq RESTART|COMMENT ON TABLE p IS 'x'|ALTER TYPE mood ADD VALUE 'x'|DROP TYPE mood"
    with connected(node, user="adder") as adder:
        adder.execute("INSERT INTO p (code) VALUES ('a')")
        for text in *(f"ALTER TABLE p {one}" for one in changes.split("|")), *others.split("|"):
            assert state(adder, text) == "42501", text
        adder.execute("CREATE TABLE c (a mood)")
    assert rows(client, "SELECT * FROM p") == [(1, "a")]
    client.execute("DROP TABLE c, t; DROP TYPE mood")


@pytest.mark.parametrize("options", ["", "WITH (prefix = 't:')"])
def test_a_repeated_write_follows_new_rights_and_definitions(client, keys, node, options):
    def create(kind):
        client.execute(f"CREATE TABLE t ({'' if options else 'key text PRIMARY KEY, '}n {kind}) {options}")

    insert = "INSERT INTO t VALUES (%s, %s)"
    create("int")
    keys.execute_command("ACL", "SETUSER", "writer", "on", ">pw", "~*", "+@all")
    with psycopg.connect(host="127.0.0.1", port=node.port + 9, user="writer", password="pw", autocommit=True) as writer:
        again(lambda: writer.execute(insert, ("t:1", "1")))
        client.execute("DELETE FROM t")
        client.execute("DROP TABLE t")
        create("text")
        again(lambda: writer.execute(insert, ("t:1", "one")))
        for key in ("t:2", "t:1"):  # the second would tell that the row exists
            keys.execute_command("ACL", "SETUSER", "writer", "+hset")
            writer.execute(insert + " ON CONFLICT DO NOTHING", ("t:1", "two"))
            keys.execute_command("ACL", "SETUSER", "writer", "-hset")
            assert state(writer, insert, key, "two") == "42501"
    assert rows(client, "SELECT * FROM t") == [("t:1", "one")]
    client.execute("DELETE FROM t")
    client.execute("DROP TABLE t")


def test_a_transaction_refills_the_tables_that_it_truncated(client):
    client.execute("CREATE TABLE p (id serial PRIMARY KEY); CREATE TABLE c (p int REFERENCES p ON DELETE RESTRICT)")
    insert = "INSERT INTO p DEFAULT VALUES RETURNING id"
    assert rows(client, insert) + rows(client, insert) == [(1,), (2,)]
    client.execute("BEGIN; SAVEPOINT s; TRUNCATE p, c RESTART IDENTITY")
    assert rows(client, insert) == [(1,)]
    client.execute("ROLLBACK TO s")
    assert rows(client, insert) == [(3,)]
    client.execute("TRUNCATE p, c RESTART IDENTITY")
    assert rows(client, insert) == [(1,)]
    client.execute("INSERT INTO c VALUES (1); COMMIT")
    assert rows(client, insert) == [(2,)]


def test_batches_do_not_begin_to_truncate_a_table_that_refers_to_itself():
    key = ForeignKey("f", "x", ["up"], 1, "x", ["id"], 0)
    table = Table("x", 1, "hash", "sql:table:x:", [], version=1, foreign_keys=[key], referrers=[key])
    host, batches = Mock(require_table_access=AsyncMock(return_value=table)), AsyncMock()
    with pytest.raises(SqlError, match="too large for one transaction"):
        asyncio.run(truncate_in_batches(host, batches, NamedObjectsStatement("TRUNCATE TABLE", ["x"])))
    assert batches.mock_calls == []


def test_set_constraints_checks_its_names_and_ends_with_its_savepoint(client):
    client.execute(f"{PARENT}; CREATE TABLE c (p int CONSTRAINT f REFERENCES p DEFERRABLE)")
    states(client, {"SET CONSTRAINTS none DEFERRED": "42704", "SET CONSTRAINTS p_pkey DEFERRED": "42809"})
    client.execute("BEGIN; SAVEPOINT s; SET CONSTRAINTS f DEFERRED; ROLLBACK TO s")
    assert state(client, "INSERT INTO c VALUES (1)") == "23503"
    client.execute("ROLLBACK TO s; SET CONSTRAINTS f DEFERRED; SAVEPOINT t; SET CONSTRAINTS ALL IMMEDIATE")
    client.execute("ROLLBACK TO t; INSERT INTO c VALUES (1); INSERT INTO p VALUES (1); COMMIT")


def test_a_unit_of_time_in_a_check_is_not_the_column_of_that_name(client):
    checks = "CHECK (extract(year FROM d) > 2000), CHECK (d < date '2100-01-01' + interval '1' day)"
    client.execute(f"CREATE TABLE t (d date, year int, day int, {checks})")
    client.execute("ALTER TABLE t DROP year, DROP day")
    states(client, {"INSERT INTO t VALUES ('1999-01-01')": "23514", "INSERT INTO t VALUES ('2200-01-01')": "23514"})


def test_a_constant_uuid_is_the_default_of_a_new_column(client):
    client.execute(f"{PARENT}; INSERT INTO p VALUES (1)")
    zeros = "00000000-0000-0000-0000-000000000000"
    client.execute(f"ALTER TABLE p ADD u uuid NOT NULL DEFAULT '{zeros}'::uuid, ADD mode text DEFAULT 'random'")
    assert rows(client, "SELECT u::text, mode FROM p") == [(zeros, "random")]


def test_returning_does_not_leave_out_the_columns_of_other_tables(client):
    client.execute(f"{PARENT}; INSERT INTO p VALUES (1, 'a')")
    delete = "DELETE FROM p USING p AS q WHERE p.id = q.id RETURNING "
    assert state(client, delete + "*") == "0A000"
    assert rows(client, delete + "p.*") == [(1, "a")]


def test_expressions_of_one_row_cannot_aggregate(client):
    client.execute(f"{PARENT}; INSERT INTO p VALUES (1, 'a')")
    states(
        client,
        {
            "INSERT INTO p VALUES (2) RETURNING count(*)": "42803",
            "UPDATE p SET code = 'b' RETURNING 1 + max(id)": "42803",
            "DELETE FROM p WHERE id = 7 RETURNING count(*)": "42803",
            "DELETE FROM p RETURNING (SELECT 1), sum(id) OVER ()": "42P20",
            "DELETE FROM p RETURNING unnest(ARRAY[1, 2])": "0A000",
            "DELETE FROM p WHERE count(*) > 0": "42803",
            "UPDATE p SET id = max(id)": "42803",
            "INSERT INTO p VALUES (count(*) + 1)": "42803",
            "ALTER TABLE p ADD n int DEFAULT count(*)": "42803",
        },
    )
    nested = "(SELECT count(*) FROM range(3)), (SELECT count(*) OVER () FROM range(1))"
    assert rows(client, f"DELETE FROM p RETURNING *, {nested}") == [(1, "a", 3, 1)]


def test_an_invalid_default_does_not_commit_the_block(client):
    client.execute(PARENT)
    client.execute("BEGIN; INSERT INTO p VALUES (1)")
    assert state(client, "ALTER TABLE p ADD n int DEFAULT 'abc'") == "22P02"
    client.execute("ROLLBACK")
    assert rows(client, "SELECT * FROM p") == []


MIGRATION = "BEGIN; CREATE TABLE c (id int, code text); INSERT INTO c SELECT * FROM p; "


def test_a_block_drops_a_table_only_at_its_commit(client, keys):
    client.execute(f"{PARENT}; INSERT INTO p VALUES (1, 'a')")
    client.execute(MIGRATION + "SAVEPOINT before; DROP TABLE p; SAVEPOINT after")
    gone = (
        "SELECT * FROM p",
        "DELETE FROM p",
        "DROP TABLE p",
        "CREATE INDEX ON p (id)",
        "ALTER TABLE c ADD p int REFERENCES p",
    )
    for text in gone:
        assert state(client, text) == "42P01", text
        client.execute("ROLLBACK TO after")
    assert rows(client, "SELECT relname FROM pg_class WHERE relname IN ('p', 'c')") == [("c",)]
    assert keys.hget("sql:table:p:1", "code") == "a"
    client.execute("ROLLBACK TO before; SELECT * FROM p; DROP TABLE p; ROLLBACK")
    assert state(client, "DROP TABLE p; SELECT misspelt") == "42703"
    assert rows(client, "SELECT * FROM p") == [(1, "a")]
    client.execute(MIGRATION + "DROP TABLE p; CREATE INDEX ON c (id); COMMIT")
    assert rows(client, "SELECT * FROM c") == [(1, "a")] and state(client, "SELECT * FROM p") == "42P01"


def test_the_foreign_keys_of_a_dropped_table_end_with_it(client):
    client.execute(f"{PARENT}; CREATE TABLE c (p int REFERENCES p); INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)")
    client.execute("BEGIN; DROP TABLE p CASCADE; INSERT INTO c VALUES (7); ROLLBACK")
    states(client, {"INSERT INTO c VALUES (7)": "23503", "DROP TABLE p; SELECT 1": "2BP01"})
    client.execute("BEGIN; DROP TABLE c; DELETE FROM p; DROP TABLE p; COMMIT")
    assert rows(client, "SHOW TABLES") == []


def test_the_command_destroys_nothing_after_begin(client, keys):
    client.execute(PARENT)
    keys.execute_command("SQL", "BEGIN")
    for text in ("DROP TABLE p", "ALTER TABLE p DROP code"):
        with pytest.raises(redis.ResponseError, match="between BEGIN and COMMIT"):
            keys.execute_command("SQL", text)


def test_a_write_whose_result_is_refused_stores_nothing(node, client):
    client.execute("CREATE TABLE t (n float8); SET extra_float_digits = 0")
    insert = "INSERT INTO t (n) VALUES ($1) RETURNING *"
    assert state(client, insert.replace("$1", "1")) == "0A000"

    async def insert_around_a_change():
        driver = await asyncpg.connect(host="127.0.0.1", port=node.port + 9, user="default")
        prepared = await driver.prepare(insert)
        await driver.fetch(insert, 2)
        client.execute("ALTER TABLE t ADD more int")
        with pytest.raises(asyncpg.InvalidCachedStatementError):
            await prepared.fetch(3)
        await driver.fetch(insert, 4)  # the driver prepares a cached statement again
        await driver.close()

    asyncio.run(insert_around_a_change())
    assert rows(client, "SELECT n::int FROM t ORDER BY n") == [(2,), (4,)]


def test_now_is_one_instant_throughout_a_transaction(client):
    client.execute("CREATE TABLE t (a timestamptz DEFAULT now(), b timestamptz DEFAULT CURRENT_TIMESTAMP)")
    client.execute("BEGIN; INSERT INTO t DEFAULT VALUES; INSERT INTO t VALUES (now())")
    ((now,),) = rows(client, "SELECT now()")
    assert rows(client, "SELECT * FROM t WHERE a = transaction_timestamp()") == [(now, now)] * 2
    client.execute("COMMIT")
    assert rows(client, "SELECT count(*) FROM t WHERE a < now()") == [(2,)]


def test_a_time_that_occurs_twice_is_written_as_it_is_read(client):
    client.execute("CREATE TABLE t (a timestamptz); SET TimeZone = 'Europe/Berlin'")
    for text in ("2024-10-27 02:30", "2024-03-31 02:30"):
        assert rows(client, f"INSERT INTO t VALUES ('{text}') RETURNING a = '{text}'") == [(True,)]


def test_the_command_shows_intervals_as_the_port_does(keys):
    found = keys.execute_command("SQL", "SELECT INTERVAL '14 months 2 days 90 minutes', [INTERVAL 1 DAY]")
    assert found[1] == ["1 year 2 mons 2 days 01:30:00", "['1 day']"]


def test_rows_are_converted_and_renamed_in_several_batches(client, keys):
    client.execute(f"{PARENT}; INSERT INTO p SELECT i, i::text FROM range(1100) r(i)")
    assert state(client, "ALTER TABLE p ALTER code TYPE int USING code::int % 1099") == "23505"
    assert keys.hgetall("sql:table:p:1099") == {"id": "1099", "code": "1099"}
    client.execute("ALTER TABLE p ALTER id TYPE bigint USING id + 1; ALTER TABLE p RENAME TO t")
    assert rows(client, "SELECT count(*), count(*) FILTER (id = code::int + 1) FROM t") == [(1100, 1100)]
    assert keys.hgetall("sql:table:t:1100") == {"id": "1100", "code": "1099"}
    assert keys.keys("sql:*:p:*") == []


def test_a_cascade_includes_a_row_that_is_added_meanwhile(client, other):
    client.execute(f"{PARENT}; CREATE TABLE c (p int REFERENCES p ON DELETE CASCADE); INSERT INTO p VALUES (1)")
    other.execute("BEGIN; INSERT INTO c VALUES (1)")
    with ThreadPoolExecutor(1) as pool:
        deleted = pool.submit(client.execute, "DELETE FROM p WHERE id = 1")
        other.execute("INSERT INTO c SELECT 1 FROM range(5); COMMIT")
        assert deleted.result().rowcount == 1
    assert rows(client, "SELECT * FROM c") == []


def test_sequences_and_cascades_need_rights(client, keys, node):
    client.execute(f"{PARENT}; CREATE TABLE c (id serial, p int REFERENCES p ON DELETE CASCADE)")
    client.execute("INSERT INTO p VALUES (1); INSERT INTO c (p) VALUES (1)")
    keys.execute_command("ACL SETUSER partial on >secret +@all ~sql:table:p:* %R~sql:table:c:*")
    with redis.Redis(port=node.port, username="partial", password="secret") as user:
        for text in ("DELETE FROM p", "SELECT nextval('c_id_seq')", "ALTER TABLE p RENAME TO t", "CREATE SEQUENCE s"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                user.execute_command("SQL", text)
    keys.acl_deluser("partial")
    assert keys.execute_command("SQL", "SELECT nextval('c_id_seq') AS n FROM c") == [["n"], [2]]


def test_definitions_take_expressions_in_duckdbs_syntax(client):
    client.execute(
        "CREATE TABLE t (d date DEFAULT DATE '2026-01-01' + INTERVAL 1 DAY NOT NULL, n int CHECK (n IN [1]))"
    )
    client.execute("ALTER TABLE t RENAME n TO m")
    assert rows(client, "INSERT INTO t (m) VALUES (1) RETURNING d::text") == [("2026-01-02",)]
    assert state(client, "INSERT INTO t (m) VALUES (2)") == "23514"


def test_missing_features_are_refused_by_name(client):
    for text, name in {
        "CREATE TRIGGER g AFTER INSERT ON t EXECUTE FUNCTION f()": "triggers",
        "DO 'BEGIN COMMIT; END'": "COMMIT",
        "DO 'BEGIN CREATE RULE r AS ON DELETE TO t DO NOTHING; EXCEPTION WHEN OTHERS THEN NULL; END'": "rules",
        "CREATE DOMAIN d AS int": "CREATE DOMAIN",
        "CREATE SEQUENCE s CYCLE": "CYCLE",
        'CREATE TABLE t (a text COLLATE "de_DE")': "COLLATE",
        "CREATE UNIQUE INDEX ON t (upper(a))": "expression",
        "CREATE TABLE t (a int[][])": "dimensions",
        "CREATE TABLE t (a interval day)": "fields",
    }.items():
        with pytest.raises(psycopg.errors.FeatureNotSupported, match=name):
            client.execute(text)


def test_what_has_no_effect_gets_a_notice(client, keys):
    notices = []
    client.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    client.execute(f"{PARENT}; CREATE INDEX ON p (code)")
    for text, words in {
        "CREATE INDEX ON p (lower(code))": "no query uses it",
        "ALTER TABLE p OWNER TO ann": "no owner",
        'CREATE EXTENSION IF NOT EXISTS "uuid-ossp"': "built in",
    }.items():
        client.execute(text)
        assert words in notices.pop() and not notices and words in keys.execute_command("SQL", text)


def test_the_command_prints_the_elements_of_an_array(client, keys):
    client.execute("CREATE TABLE t (d date[], n numeric(2, 1)[]); INSERT INTO t VALUES ('{2025-01-02}', '{1.5}')")
    assert keys.execute_command("SQL", "SELECT * FROM t")[1] == ["['2025-01-02']", "['1.5']"]


def test_a_plain_numeric_keeps_its_digits_or_refuses_them(client, keys):
    client.execute("CREATE TABLE t (n numeric DEFAULT round(100.0 / 3, 4))")
    for value, stored in (
        ("9" * 23, "9" * 23),
        ("1.0 / 8", "0.125"),
        ("DEFAULT", "33.3333"),
        ("0.1::float8 + 0.2", "0.3"),
    ):
        assert rows(client, f"INSERT INTO t VALUES ({value}) RETURNING n::text") == [(stored,)]
    for text in ("INSERT INTO t VALUES (1.123456789012345678)", "ALTER TABLE t ALTER n SET DEFAULT 100.0 / 3"):
        assert state(client, text) == "0A000"
    assert state(client, "UPDATE t SET n = 0.0000000000000001") == "0A000"
    with pytest.raises(redis.ResponseError, match="rounding is not supported"):
        keys.execute_command("SQL", "UPDATE t SET n = 0.3333333333333333")


def test_the_json_paths_of_earlier_releases_keep_their_meaning(client):
    client.execute("""CREATE TABLE t (doc jsonb CHECK (doc ->> '$.a' = '1')); INSERT INTO t VALUES ('{"a": 1}')""")
    assert state(client, """INSERT INTO t VALUES ('{"a": 2}')""") == "23514"
    assert rows(client, "SELECT doc ->> '$.a' FROM t") == [("1",)]


def test_copy_leaves_out_generated_columns(client):
    client.execute("CREATE TABLE t (twice int GENERATED ALWAYS AS (n * 2) STORED, n int)")
    with client.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("4\n")
    with client.cursor().copy("COPY t TO STDOUT") as copy:
        assert [*copy.rows()] == [("4",)]
    assert rows(client, "SELECT * FROM t") == [(8, 4)]
    states(client, {"CREATE UNIQUE INDEX ON t (n) WHERE n + 1 > twice": "0A000"})


def test_a_write_in_with_is_described_without_running(node, client):
    async def run():
        own = await asyncpg.connect(host="127.0.0.1", port=node.port + 9, user="default")
        text = "WITH a AS (SELECT $1::int AS n), b AS (INSERT INTO t VALUES ($2) RETURNING *) SELECT n + id FROM a, b"
        found = await (await own.prepare(text)).fetchval(1, 2)
        await own.execute("WITH a AS (SELECT 1 AS n) UPDATE t SET id = id + n FROM a WHERE id = $1", 2)
        await own.close()
        return found

    client.execute("CREATE TABLE t (id int)")
    assert asyncio.run(run()) == 3
    states(client, {"WITH a AS (DELETE FROM t RETURNING id) INSERT INTO t SELECT * FROM a": "0A000"})
    assert rows(client, "SELECT * FROM t") == [(3,)]


def test_the_replica_role_switches_foreign_keys_off(node, client, keys):
    client.execute(f"{PARENT}; CREATE TABLE c (p int REFERENCES p ON DELETE CASCADE ON UPDATE SET NULL DEFERRABLE)")
    client.execute("INSERT INTO p VALUES (1), (2); INSERT INTO c VALUES (1), (2)")
    client.execute("BEGIN; SET LOCAL session_replication_role = 'REPLICA'; SET CONSTRAINTS ALL DEFERRED")
    client.execute("DELETE FROM p WHERE id = 1; UPDATE p SET id = 9; INSERT INTO c VALUES (3); COMMIT")
    states(client, {"INSERT INTO c VALUES (3)": "23503", "SET session_replication_role = other": "22023"})
    with connected(node, options="-c session_replication_role=replica") as loader:
        with loader.cursor().copy("COPY c FROM STDIN") as copy:
            copy.write("4\n")
        assert rows(client, "SELECT p FROM c ORDER BY p") == [(1,), (2,), (3,), (4,)]
        states(loader, {"INSERT INTO p VALUES (9)": "23505", "ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p": "23503"})
        loader.execute("TRUNCATE p, c; INSERT INTO c VALUES (9)")
    keys.execute_command("ACL SETUSER child on >secret ~sql:table:c:* %R~sql:table:p:* +@all")
    with connected(node, user="child", password="secret") as limited:
        assert state(limited, "ALTER TABLE c DROP CONSTRAINT c_p_fkey") == "42501"
        assert state(limited, "SET session_replication_role = replica; INSERT INTO c VALUES (5)") == "42501"
    keys.execute_command("SQL", "SET session_replication_role = origin")
    with pytest.raises(redis.ResponseError, match="no effect"):
        keys.execute_command("SQL", "SET session_replication_role = replica")


def row_names(keys, table):
    return sorted(key.rpartition(":")[2] for key in keys.keys(f"sql:table:{table}:*"))


def test_a_late_primary_key_names_the_rows(client, keys):
    client.execute("CREATE TABLE t (id int, code int UNIQUE, up int REFERENCES t (code), n int); CREATE INDEX ON t (n)")
    client.execute("INSERT INTO t SELECT i, -i, -1, i % 7 FROM generate_series(1, 1500) s(i)")
    for odd_row, code in (("1", "23505"), ("NULL", "23502")):
        client.execute(f"INSERT INTO t VALUES ({odd_row}, 0, NULL, 0)")
        assert state(client, "ALTER TABLE t ADD PRIMARY KEY (id)") == code
        assert client.execute("DELETE FROM t WHERE code = 0").rowcount == 1
        assert not keys.keys("sql:index:t:order:0:*") and not rows(client, "CHECK TABLE t")
    client.execute("ALTER TABLE t ADD PRIMARY KEY (id)")
    assert row_names(keys, "t") == sorted(map(str, range(1, 1501)))
    assert rows(client, "SELECT code FROM t WHERE id >= 1499 ORDER BY id") == [(-1499,), (-1500,)]
    assert state(client, "INSERT INTO t (id) VALUES (7)") == "23505"
    assert state(client, "INSERT INTO t (code) VALUES (7)") == "23502"
    assert not rows(client, "CHECK TABLE t")


@pytest.mark.parametrize("is_in_block", [False, True])
def test_another_primary_key_takes_names_that_rows_still_have(client, keys, is_in_block):
    client.execute("CREATE TABLE t (a int PRIMARY KEY, b int, n int UNIQUE)")
    client.execute("INSERT INTO t VALUES (1, 2, 1), (2, 1, 2), (3, 3, 3), (4, 5, 4), (5, 6, 5)")
    change = ["ALTER TABLE t DROP CONSTRAINT t_pkey", "ALTER TABLE t ADD PRIMARY KEY (b)"]
    client.execute(f"BEGIN; UPDATE t SET n = 9 WHERE a = 1; {'; '.join(change)}; ROLLBACK")
    assert rows(client, "SELECT n FROM t WHERE a = 1") == [(1,)] and not rows(client, "CHECK TABLE t")
    for text in ["; ".join(change)] if is_in_block else change:
        client.execute(text)
    assert row_names(keys, "t") == ["1", "2", "3", "5", "6"]
    assert rows(client, "SELECT a FROM t WHERE b > 0 ORDER BY b") == [(2,), (1,), (3,), (4,), (5,)]
    assert not rows(client, "CHECK TABLE t")


def test_a_sequence_outlives_the_default_of_its_column(client):
    client.execute("CREATE TABLE t (a serial, b serial, c serial); INSERT INTO t DEFAULT VALUES")
    client.execute("ALTER TABLE t ALTER a DROP DEFAULT, ALTER b SET DEFAULT 7, ALTER c DROP DEFAULT, ALTER c TYPE text")
    assert rows(client, "SELECT nextval('t_a_seq'), nextval('t_b_seq'), nextval('t_c_seq')") == [(2, 2, 2)]
    client.execute("ALTER TABLE t ALTER a SET DEFAULT nextval('t_a_seq'); DROP SEQUENCE t_c_seq")
    assert rows(client, "INSERT INTO t (c) VALUES ('x') RETURNING a, b") == [(3, 7)]


@pytest.mark.parametrize("key", ["id", "secret", "id, secret"])
def test_a_dropped_column_leaves_no_value_behind(client, keys, key):
    def stored():
        return str([(name, keys.hgetall(name) if keys.type(name) == "hash" else "") for name in keys.scan_iter()])

    client.execute(f"CREATE TABLE t (id int UNIQUE, n int, secret text UNIQUE, PRIMARY KEY ({key}))")
    client.execute("CREATE TABLE c (id int REFERENCES t (id) ON DELETE CASCADE)")
    client.execute("INSERT INTO t VALUES (1, 5, 'hush'), (2, NULL, 'hushed'); INSERT INTO c VALUES (1)")
    client.execute("BEGIN; ALTER TABLE t DROP secret; ROLLBACK")
    assert rows(client, "SELECT * FROM t ORDER BY id") == [(1, 5, "hush"), (2, None, "hushed")]
    assert "hush" in stored()
    client.execute("ALTER TABLE t DROP secret")
    assert rows(client, "SELECT *, (SELECT count(*) FROM c) FROM t ORDER BY id") == [(1, 5, 1), (2, None, 1)]
    assert "hush" not in stored()


def test_a_name_in_another_case_changes_nothing(client):
    client.execute('CREATE TABLE t (id serial PRIMARY KEY, "teamId" int CONSTRAINT "Big" CHECK ("teamId" > 1))')
    client.execute('CREATE INDEX "byTeam" ON t ("teamId"); INSERT INTO t ("teamId") VALUES (5)')
    client.execute("ALTER TABLE t DROP IF EXISTS teamid, DROP CONSTRAINT IF EXISTS big; DROP INDEX IF EXISTS byteam")
    client.execute('DROP TABLE IF EXISTS "T"; ALTER TABLE IF EXISTS "T" DROP id; DROP SEQUENCE IF EXISTS "T_id_seq"')
    refused = {
        "42P01": """TRUNCATE "T"; DELETE FROM "T"; INSERT INTO "T" VALUES (2); ALTER TABLE "T" DROP id;
            SELECT setval('"T_id_seq"', 9); ALTER SEQUENCE "T_id_seq" RESTART; CREATE TABLE c (n int REFERENCES "T")""",
        "42703": """UPDATE t SET teamid = 7; INSERT INTO t ("ID") VALUES (2); ALTER TABLE t ALTER teamid TYPE text;
            INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET teamid = 7""",
        "42P07": """CREATE TABLE IF NOT EXISTS "T" (n int); CREATE INDEX IF NOT EXISTS byteam ON t (id);
            CREATE TABLE IF NOT EXISTS "T" (n int) WITH (prefix = 'n:')""",
        "42701": "ALTER TABLE t ADD IF NOT EXISTS teamid int",
        "23514": "INSERT INTO t VALUES (2, 1)",
        "0A000": """SELECT "A" FROM (SELECT 1 AS a, 2 AS "A") x; WITH "T" AS (SELECT 9 AS id) SELECT id FROM t;
            SELECT (SELECT "X".id FROM (SELECT 9 AS id) x) FROM t "X"; SELECT -id AS "ID" FROM t ORDER BY id""",
    }
    states(client, {text: code for code, texts in refused.items() for text in texts.split(";")})
    for target in '"T"', "t (teamid)":
        with pytest.raises(psycopg.ProgrammingError), client.cursor().copy(f"COPY {target} FROM STDIN") as copy:
            copy.write_row([8, 8] if target == '"T"' else [8])
    assert rows(client, 'SELECT "T".id AS "ID", "teamId" FROM t AS "T" ORDER BY id') == [(1, 5)]
    assert rows(client, 'WITH "T" AS (SELECT id FROM t) SELECT id FROM "T"') == [(1,)]
    client.execute('DROP INDEX "byTeam"; ALTER TABLE t RENAME "teamId" TO teamid; UPDATE t SET teamid = 7')


def test_large_copies_take_turns_and_a_failed_one_leaves_no_rows(client, other):
    def load(connection, lines):
        with connection.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write("".join(f"{line}\n" for line in lines))

    client.execute("CREATE TABLE t (body text CHECK (body <> 'bad'))")
    lines = ["x" * (1 << 19)] * 36  # each is a batch, and together they exceed one transaction
    for count in 2, len(lines):
        with pytest.raises(psycopg.errors.CheckViolation):
            load(client, [*lines[:count], "bad"])
        assert rows(client, "SELECT count(*) FROM t") == [(0,)]
    with ThreadPoolExecutor() as threads:
        list(threads.map(load, [client, other], [lines, lines]))
    assert rows(client, "SELECT count(*) FROM t") == [(2 * len(lines),)]


def test_setval_runs_only_where_it_is_reached(client, keys):
    client.execute("CREATE TABLE t (id serial); INSERT INTO t DEFAULT VALUES")
    call = "setval('t_id_seq', 50)"
    refused = f"""SELECT CASE WHEN id < 0 THEN (SELECT {call}) END FROM t; SELECT coalesce(1, (SELECT {call}));
        SELECT (SELECT {call}) FROM t WHERE id < 0; UPDATE t SET id = (SELECT {call}) WHERE id < 0;
        WITH s AS (SELECT {call}) SELECT * FROM s, t WHERE id < 0; SELECT 1 UNION ALL SELECT {call} LIMIT 1;
        SELECT id > 0 OR {call} > 0 FROM t"""
    states(client, dict.fromkeys(refused.split(";"), "0A000"))
    with pytest.raises(redis.ResponseError, match="may not be needed"):
        keys.execute_command("SQL", refused.split(";")[0])
    client.execute(f"""SELECT CASE WHEN id < 0 THEN {call} END, coalesce(id, {call}) FROM t;
        SELECT {call} FROM t WHERE id < 0; SELECT {call} FROM t LIMIT 0""")
    assert rows(client, "SELECT nextval('t_id_seq')") == [(2,)]
    for text in f"SELECT (SELECT {call}) + 0", f"WITH s AS (SELECT {call}) SELECT * FROM (TABLE s) x":
        assert rows(client, text) == [(50,)]


def test_a_dump_cannot_overlook_a_table_and_keeps_its_enums(node, client, keys):
    client.execute("CREATE TYPE plan AS ENUM ('free'); CREATE TABLE t (plan plan)")
    keys.execute_command("ACL SETUSER dumper on >secret %R~sql:table:t:* +@all")
    begin = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"
    listing = "SELECT relname FROM pg_class WHERE relnamespace = 2200 ORDER BY 1"
    with connected(node, user="dumper", password="secret") as dumper:
        dumper.execute(begin)
        assert rows(dumper, listing) == [("t",)]
        assert rows(dumper, "SELECT format_type(atttypid, -1) FROM pg_attribute") == [("plan",)]
        assert state(dumper, "ROLLBACK; ALTER TYPE plan ADD VALUE 'paid'") == "42501"
        client.execute(PARENT)
        assert rows(dumper, listing) == [("t",)]
        dumper.execute(begin)
        assert {("p",), ("t",)} <= {*rows(dumper, listing)}
        assert state(dumper, "LOCK TABLE public.p IN ACCESS SHARE MODE") == "42501"
    client.execute("DROP TABLE t; DROP TYPE plan")


def test_what_would_have_no_effect_has_it_or_is_refused(node, client, keys):
    client.execute("CREATE TABLE t (id serial, span interval); INSERT INTO t (span) VALUES ('1 day')")
    for target in "SEQUENCES", "ALL":
        client.execute("SELECT nextval('t_id_seq')")
        client.execute(f"DISCARD {target}")
        assert state(client, "SELECT lastval()") == "55000"
    client.execute("SET intervalstyle = iso_8601; SET extra_float_digits = 0")
    client.execute("UPDATE t SET span = span + interval '1 day'; INSERT INTO t (span) VALUES (interval '1 day' * 2)")
    client.execute("CREATE TABLE p (n float(53)) WITH (prefix = 'p:'); INSERT INTO p (n) VALUES (sqrt(2))")
    assert rows(client, "SELECT count(*) FROM t WHERE span = '2 days'") == [(2,)]
    refused = """SELECT span::text FROM t; SELECT 'in ' || span FROM t; SELECT sqrt(2)::varchar; SELECT setseed(0.5);
        SELECT id FROM t TABLESAMPLE SYSTEM (10); CREATE TABLE c (at timestamp(0)) WITH (prefix = 'c:')"""
    states(client, dict.fromkeys(refused.split(";"), "0A000"))
    client.execute("DELETE FROM p; DROP TABLE p")
    for startup in {"replication": "database"}, {"options": "-c statement_timeout 5"}:
        with pytest.raises(psycopg.OperationalError, match=r"replication connections|invalid startup option"):
            psycopg.connect(host="127.0.0.1", port=node.port + 9, user="default", **startup)
    for text in "COMMIT PREPARED 'x'", "BEGIN soon", "VACUUM t all", "SELECT setseed(0.5)":
        with pytest.raises(redis.ResponseError):
            keys.execute_command("SQL", text)
    for text in "BEGIN", "ROLLBACK", "BEGIN", "CREATE TABLE c (n int)", "COMMIT", "BEGIN", "ALTER TABLE c ADD m int":
        keys.execute_command("SQL", text)
    with pytest.raises(redis.ResponseError, match="cannot roll back"):
        keys.execute_command("SQL", "ROLLBACK")
    keys.execute_command("SQL", "ROLLBACK")


def test_the_catalog_has_what_drivers_look_up(client):
    client.execute(f"{PARENT}; CREATE TABLE c (code text REFERENCES p (code)); SET lock_timeout = '2s'")
    expected = {
        "SELECT setting FROM pg_settings WHERE name = 'default_transaction_isolation'": [("read committed",)],
        "SELECT setting, unit FROM pg_settings WHERE name = 'lock_timeout'": [("2000", "ms")],
        "SELECT relname FROM pg_constraint JOIN pg_class i ON i.oid = conindid WHERE contype = 'f'": [("p_code_key",)],
        "SELECT proname FROM pg_type JOIN pg_proc p ON p.oid = typreceive WHERE typelem = 23": [("array_recv",)],
        "SELECT provider, label FROM pg_shseclabel": [],
    }
    assert {text: rows(client, text) for text in expected} == expected


@pytest.mark.parametrize("zone", ["Europe/Paris", "America/Chicago"])
def test_a_column_takes_the_times_that_it_prints(client, zone):
    client.execute("CREATE TABLE t (id int, seen timestamptz); CREATE TABLE c (id int, seen timestamptz)")
    client.execute("INSERT INTO t VALUES (1, '0001-01-01'), (2, '1880-05-01'), (3, '9999-12-31 23:59:59.5')")
    client.execute(f"SET TimeZone = '{zone}'")
    with client.cursor().copy("COPY t TO STDOUT") as copy:
        dump = b"".join(copy)
    with client.cursor().copy("COPY c FROM STDIN") as copy:
        copy.write(dump)
    assert rows(client, "SELECT count(*) FROM t JOIN c USING (id, seen)") == [(3,)]


def test_the_command_never_orders_enums_and_addresses_as_text(client, keys):
    client.execute("CREATE TYPE rank AS ENUM ('low', 'high'); CREATE TABLE t (id int PRIMARY KEY, r rank, a inet)")
    client.execute("INSERT INTO t VALUES (1, 'low', '9.0.0.1'), (2, 'high', '10.0.0.1')")
    refused = """DELETE FROM t WHERE {0} < {1}; SELECT id FROM t WHERE id = 1 AND {0} BETWEEN {1} AND {1};
        SELECT max({0}) FROM t; SELECT x FROM (SELECT {0} AS x FROM t) ORDER BY 1; SELECT {0} FROM t ORDER BY ALL;
        SELECT id FROM t WHERE id IN (1, 2) ORDER BY {0}; SELECT rank() OVER (ORDER BY {0}) FROM t;
        SELECT list(id ORDER BY {0}) FROM t WHERE id; SELECT max({0}) FROM t WHERE id IN (1, 2)"""
    for column, value in ("r", "'high'"), ("a", "'10.0.0.1'"):
        for text in refused.format(column, value).split(";"):
            with pytest.raises(redis.ResponseError, match="cannot order"):
                keys.execute_command("SQL", text)
        query = f"SELECT id FROM (FROM t ORDER BY 1) WHERE {column} <> {value} AND id > 0 ORDER BY {column}::text"
        assert keys.execute_command("SQL", query) == [["id"], [1]]
    client.execute("DROP TABLE t; DROP TYPE rank")
