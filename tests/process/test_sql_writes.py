"""INSERT, UPDATE, DELETE and COPY at a running node, on both ports, with PostgreSQL's own clients."""

import asyncio
import datetime
import json
import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from functools import partial
from itertools import chain
from unittest.mock import AsyncMock, Mock

import asyncpg
import psycopg
import pytest
import redis

from tests.process.node import PATIENT, Node, wait_for
from tests.process.postgresql import programs
from tests.process.test_postgresql import again, connected
from workers.engines.sql.service import SqlService
from workers.frontend.handlers.sql import sql as sql_command
from workers.sidecar.link import ENDED, ProcessExited, Refused

pytestmark = pytest.mark.process

COLUMNS = "name text, n bigint, price numeric(6, 2), ok boolean, seen timestamptz"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=2) as running:
        running.settings["sql.port"] = running.port + 9
        yield running.start()


@pytest.fixture
def keys(node):
    with redis.Redis(port=node.port, decode_responses=True, protocol=2) as client:
        yield client


@pytest.fixture
def declare(node, keys):
    """Declares the table t over the keys t:*, and returns a client."""
    with connected(node) as client:

        def declare(columns=COLUMNS, kind="hash"):
            again(lambda: client.execute(f"CREATE TABLE t ({columns}) WITH (prefix = 't:', type = '{kind}')"))
            again(lambda: client.execute("SELECT count(*) FROM t"))
            return client

        yield declare
        client.execute("ROLLBACK; DROP TABLE IF EXISTS t, other")
    keys.flushall()


def state(client, text, *values):
    with pytest.raises(psycopg.Error) as refused:
        client.execute(text, values or None)
    return refused.value.sqlstate


def names(client):
    return client.execute("SELECT key, name FROM t ORDER BY key").fetchall()


@pytest.mark.parametrize("kind", ["hash", "json"])
def test_values_are_read_as_they_were_written(declare, keys, kind):
    client = declare(kind=kind)
    row = ("t:1", 'O\'Neil \\ "é"', -(2**63), Decimal("12.50"), True, datetime.datetime.now(datetime.UTC))
    assert client.execute("INSERT INTO t VALUES (%s, %s, %s, %s, %s, %s)", row).rowcount == 1
    client.execute("INSERT INTO public.t (key, name, n) VALUES ('t:' || 2, '007', 1 + 1), ('t:3', 8, DEFAULT)")
    client.execute("INSERT INTO t SELECT key || '0', name, n, price, ok, seen FROM t WHERE ok")
    assert client.execute("SELECT * FROM t WHERE ok ORDER BY key").fetchall() == [row, ("t:10", *row[1:])]
    stored = keys.hgetall("t:2") if kind == "hash" else json.loads(keys.execute_command("JSON.GET", "t:2"))
    assert stored == {"name": "007", "n": "2" if kind == "hash" else 2}
    assert client.execute("UPDATE t SET n = n * 2, name = NULL WHERE name IS NOT DISTINCT FROM '007'").rowcount == 1
    assert client.execute("DELETE FROM t AS a USING t b WHERE a.key = b.key || '0'").rowcount == 1
    assert client.execute("SELECT key, name, n FROM t WHERE ok IS NULL ORDER BY 1").fetchall() == [
        ("t:2", None, 4),
        ("t:3", "8", None),
    ]


def test_lookups_follow_writes_rights_and_declarations(node, declare, keys):
    """The keys lie on both workers, and each statement is repeated, so its plan is kept."""
    client, text = declare(), "SELECT * FROM t WHERE key = %s"
    keys.execute_command("ACL", "SETUSER", "bob", "on", ">pw", "~t:*", "+@all")
    bobs_keys = redis.Redis(port=node.port, username="bob", password="pw", decode_responses=True, protocol=2)
    with connected(node, user="bob", password="pw") as bob, bobs_keys:
        for turn in range(40):
            key, name = f"t:{turn % 8}", "x" * (300_000 if turn % 9 == 0 else turn)
            keys.hset(key, "name", name) if turn % 5 else keys.delete(key)
            wanted = [(key, name, None, None, None, None)] * bool(turn % 5)
            assert bob.execute(text, [key], binary=turn % 2 == 0).fetchall() == wanted
            assert bobs_keys.execute_command("SQL", text % repr(key))[1:] == [*map(list, wanted)]
        with client.transaction(force_rollback=True):
            client.execute("UPDATE t SET n = 5 WHERE key = 't:7'")
            assert [one.execute(text, ["t:7"]).fetchone()[2] for one in (client, bob)] == [5, None]
        keys.execute_command("ACL", "SETUSER", "bob", "resetkeys", "~t:7")
        assert state(bob, text, "t:7") == "42501"
        with pytest.raises(redis.exceptions.NoPermissionError, match="permission denied for table t"):
            bobs_keys.execute_command("SQL", text % "'t:7'")
        keys.execute_command("ACL", "SETUSER", "bob", "~t:*", "-sql")
        assert state(bob, text, "t:7") == "42501"
    assert client.execute(text, ["t:7"]).fetchall() and keys.execute_command("SQL", text % "'t:7'")[1:]
    client.execute("DROP TABLE t")
    assert declare("name text").execute(text, ["t:7"], prepare=False).fetchall() == [("t:7", "x" * 39)]
    assert keys.execute_command("SQL", text % "'t:7'") == [["key", "name"], ["t:7", "x" * 39]]


def test_a_write_whose_process_ends_is_not_to_be_sent_again():
    """The process may have committed it."""
    link = Mock(call=AsyncMock(side_effect=ProcessExited(ENDED)))
    service = Mock(sidecar=Mock(ensure_started=AsyncMock(return_value=link)))
    service._host.boot.cluster = None
    service.command, service.query = partial(SqlService.command, service), partial(SqlService.query, service)
    context = Mock(db=0, worker=0, session=Mock(gen=1), sql=service)
    for text, word in {"SELECT 1": "TRYAGAIN", "update t": "UNKNOWN", " " * 5000 + "DELETE FROM t": "UNKNOWN"}.items():
        with pytest.raises(Refused, match=f"^{word}"):
            asyncio.run(sql_command(context, [b"sql", text.encode()]))


def test_an_update_keeps_what_it_does_not_assign(declare, keys):
    client = declare("userName text, at timestamptz UNIT 'ms', n bigint PATH 'count'")
    keys.hset("t:1", mapping={"username": "a", "more": "x"})
    keys.expire("t:1", 1000)
    client.execute("SET TimeZone = 'Europe/Berlin'")
    client.execute("UPDATE t SET username = 'b', at = '1970-01-01 01:00:01.5', n = 3")
    assert keys.hgetall("t:1") == {"username": "b", "more": "x", "at": "1500", "count": "3"}
    assert keys.ttl("t:1") > 0


def test_paths_of_documents_are_written(declare, keys):
    client = declare("city text PATH '$.at.city', zip text PATH '$.at.zip', tag text PATH '$.tags[0]'", "json")
    client.execute("INSERT INTO t (key, city, zip) VALUES ('t:1', 'Rome', '00100')")
    client.execute("UPDATE t SET city = NULL")
    assert keys.execute_command("JSON.GET", "t:1") == '{"at":{"zip":"00100"}}'
    assert state(client, "UPDATE t SET tag = 'a'") == "0A000"


def test_an_update_keeps_the_rest_of_a_document(declare, keys):
    client = declare("n bigint, country text PATH '$.at.country', place text PATH '$.at', tags jsonb", "json")

    def updated(document, assignments):
        keys.execute_command("JSON.SET", "t:1", "$", json.dumps({"n": 1} | document))
        try:
            client.execute(f"UPDATE t SET {assignments}")
        except psycopg.Error as error:
            assert json.loads(keys.execute_command("JSON.GET", "t:1")) == {"n": 1} | document
            return error.sqlstate
        return {name: one for name, one in json.loads(keys.execute_command("JSON.GET", "t:1")).items() if name != "n"}

    for document in {"at": "Paris"}, {"at": [{"country": "x"}]}, {}, {"at": {}, "tags": ["x", None]}, {"tags": "x"}:
        assert updated(document, "country = NULL, tags = tags || ''") == document
    assert updated({"at": {"a": 1}, "tags": None}, "place = place || '', tags = t.tags") == {
        "at": {"a": 1},
        "tags": None,
    }
    assert updated({"at": ["Paris"]}, "country = 'France'") == "22023"
    assert updated({"at": {"a": None}}, "country = 'France'") == {"at": {"a": None, "country": "France"}}
    assert updated({"tags": {"old": 1}}, """tags = '{"new": null}'""") == {"tags": {"new": None}}
    assert updated({}, "tags = '[0.12345678901234567890123]'") == "22003"
    assert updated({}, "tags = repeat('[', 128) || repeat(']', 128)") == "54001"
    assert updated({}, "place = 'Paris'; UPDATE t SET country = 'France'") == "0A000"


def test_a_refused_statement_writes_nothing(declare, keys):
    client = declare()
    client.execute("INSERT INTO t (key, name) VALUES ('t:1', 'a')")
    keys.set("t:string", "x")
    insert = "INSERT INTO t (key, n) VALUES ('t:new', 1), "
    for text, code in {
        insert + "('t:1', 2)": "23505",
        insert + "('t:new', 2)": "23505",
        insert + "('t:string', 2) ON CONFLICT (key) DO UPDATE SET n = 1": "23505",
        insert + "('t:new', 2) ON CONFLICT (key) DO UPDATE SET n = 1": "21000",
        insert + "('elsewhere', 2)": "23514",
        insert + "('t:2', 1.5)": "22P02",
        insert + "('t:2', NULL)": "23502",
        insert + "('t:2', 2) RETURNING key": "0A000",
        "INSERT INTO t (key, n) VALUES ('t:2', 1, 2)": "42601",
        "INSERT INTO t (key, m) VALUES ('t:2', 1)": "42703",
        "INSERT INTO t (n) SELECT * FROM range(50001)": "54000",
        "INSERT INTO t (name) SELECT repeat('x', 1000000) FROM range(17)": "54000",
        "INSERT INTO missing VALUES (1)": "42P01",
        "UPDATE t SET key = 't:2'": "0A000",
        "UPDATE t SET price = 1.005": "22P02",
        "UPDATE t SET n = i FROM range(2) r(i)": "21000",
        "DELETE FROM t WHERE false) UNION SELECT ('t:string'": "42601",
        "DELETE FROM t USING range(1) UNION SELECT 'elsewhere'": "42601",
        "SET ROLE reader": "0A000",
        "SET SESSION AUTHORIZATION reader": "0A000",
        "SELECT set_config('role', 'reader', false)": "0A000",
        "SELECT set_config('role', 'reader', false) AS done": "22023",
        "INSERT INTO t (key, n) VALUES ('t:2', 1); SELECT 1 / 0": "22012",
    }.items():
        assert state(client, text) == code, text
    assert sorted(keys.keys()) == ["t:1", "t:string"] and keys.hgetall("t:1") == {"name": "a"}


def test_the_command_refuses_a_write_with_a_bare_value_beside_or(declare, keys):
    declare()
    keys.hset("t:1", mapping={"name": "a", "n": 5})
    for text in (
        "DELETE FROM t WHERE n = 1 OR 2",
        "DELETE FROM t WHERE 2 OR n = 1",
        "DELETE FROM t WHERE (n = 1 or /* or */ (-2.5)) AND name = 'a'",
        "DELETE FROM t WHERE key IN (SELECT key FROM t WHERE n = 1 OR 2 ORDER BY n)",
        "UPDATE t SET n = 0 WHERE name = 'x' OR 'y'",
        "INSERT INTO t (n) SELECT n FROM t WHERE n = 1 OR 2 OR 3",
        "INSERT INTO t (key, n) VALUES ('t:1', 0) ON CONFLICT (key) DO UPDATE SET n = 0 WHERE t.n = 1 OR 2",
    ):
        with pytest.raises(redis.ResponseError, match="must be of type boolean"):
            keys.execute_command("SQL", text)
    assert keys.keys() == ["t:1"] and keys.hget("t:1", "n") == "5"
    for condition in (
        "n",
        "0 OR n = 5",
        "n = 1 OR 5 = n",
        "n = 1 OR (2) < n",
        "n = 1 OR 2 IN (2) OR 2 BETWEEN 1 AND 3 OR n = -1 OR n IN (1) OR abs(1) OR name = 'OR 2'",
        "n = 1 OR 'a' LIKE name",
    ):
        assert keys.execute_command("SQL", f"UPDATE t SET ok = true WHERE {condition}") == 1, condition


def test_a_format_that_the_node_lacks_refuses_only_the_results_that_need_it(node):
    """Some frameworks choose a format whenever they connect."""
    for name, value, query in (
        ("intervalstyle", "iso_8601", "SELECT INTERVAL '1 day'"),
        ("bytea_output", "escape", "SELECT ARRAY['a'::bytea]"),
        ("extra_float_digits", "0", "SELECT 0.1::float8"),
    ):
        with connected(node, options=f"-c {name}={value} -c lc_time=C -c ssl_renegotiation_limit=0") as client:
            assert again(lambda: client.execute("SELECT 1, 'a'")).fetchall() == [(1, "a")]
            assert state(client, query) == state(client, f"COPY ({query}) TO STDOUT") == "0A000"
            assert state(client, f"SET {name} = other") == "22023"
    with connected(node) as client:
        client.execute("SET datestyle = 'ISO, European'; SET idle_session_timeout = '10min'; SET temp_file_limit = -1")
        client.execute("SET intervalstyle = iso_8601; RESET intervalstyle; SELECT INTERVAL '1 day', 0.1::float8")


def test_settings_refuse_the_constants_whose_meaning_they_change(node):
    with connected(node) as client:
        for setting, query, code in (
            ("lc_time = 'de_DE.UTF-8'", "SELECT to_char(date '2026-01-01', 'TMMonth')", "0A000"),
            ("lc_numeric = 'de_DE.UTF-8'", "SELECT to_number('1,234', '9G999')", "0A000"),
            ("backslash_quote = off", r"SELECT E'a\'b'", "22P06"),
        ):
            client.execute(f"SET lc_time = 'en_US.UTF-8'; {query}; SET {setting}")
            assert state(client, query) == code
            client.execute(r"SELECT to_char(now(), 'DD Month'), to_number('1,234', '9,999'), E'a\\''b', 'c\'")


def test_an_idle_session_ends_at_its_timeout(node):
    with closing(connected(node)) as client:
        client.pgconn.send_query(b"SET idle_session_timeout = '0.05s'")
        with socket.socket(fileno=os.dup(client.fileno())) as link, link.makefile("rb") as replies:
            link.settimeout(30)
            assert b"57P05" in replies.read()


def test_a_serializable_insert_has_read_its_key_even_if_it_is_rolled_back(declare, keys):
    client = declare()
    insert = "INSERT INTO t (key, n) VALUES ('t:{}', 1)"
    for key, outcome in ("t:other", "COMMIT"), ("t:1", "40001"):
        keys.flushall()
        client.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SAVEPOINT s; {insert.format(1)}; ROLLBACK TO s")
        client.execute(insert.format(2))
        keys.hset(key, "n", 1)
        assert (client.execute("COMMIT").statusmessage if outcome == "COMMIT" else state(client, "COMMIT")) == outcome


def test_on_conflict(declare):
    client = declare()
    client.execute("INSERT INTO t (key, n) VALUES ('t:1', 1), ('t:2', 2)")
    insert = "INSERT INTO t (key, n) VALUES ('t:1', 10), ('t:2', 20), (%s, 30) ON CONFLICT "
    assert client.execute(insert + "DO NOTHING", ["t:3"]).rowcount == 1
    assert client.execute(insert + "(key) DO UPDATE SET n = t.n + excluded.n WHERE t.n > %s", ["t:4", 1]).rowcount == 2
    assert client.execute("SELECT n FROM t ORDER BY key").fetchall() == [(1,), (22,), (30,), (30,)]


def test_a_transaction_is_seen_by_itself_and_then_by_all(declare, node, keys):
    client = declare()
    client.execute("CREATE TABLE other (name text) WITH (prefix = 't')")
    client.execute("INSERT INTO t (key, name) VALUES ('t:1', 'a'), ('t:2', 'b')")
    for ending in ("ROLLBACK", "COMMIT"):
        client.execute("BEGIN; DELETE FROM t WHERE key = 't:1'; INSERT INTO t (key, name) VALUES ('t:3', 'c')")
        client.execute("SAVEPOINT s; DELETE FROM t")
        assert names(client) == [] and state(client, "SELECT * FROM other") == "0A000"
        client.execute("ROLLBACK TO s")
        client.execute("INSERT INTO t (key, name) VALUES ('t:1', 'new'); UPDATE t SET name = upper(name)")
        assert names(client) == [("t:1", "NEW"), ("t:2", "B"), ("t:3", "C")]
        assert keys.hget("t:1", "name") == "a" and not keys.exists("t:3")
        client.execute(ending)
    assert [keys.hget(f"t:{number}", "name") for number in (1, 2, 3)] == ["NEW", "B", "C"]
    client.execute("BEGIN; UPDATE t SET name = name || '!'")
    keys.hset("t:2", "name", "mine")
    assert state(client, "COMMIT") == "40001"
    assert names(client) == [("t:1", "NEW"), ("t:2", "mine"), ("t:3", "C")]
    client.execute("BEGIN; DELETE FROM t")
    assert state(client, "SELECT 1 / 0") == "22012"
    assert client.execute("COMMIT").statusmessage == "ROLLBACK" and len(names(client)) == 3
    assert state(client, "BEGIN READ ONLY; DELETE FROM t") == "25006"
    with connected(node, options="-c default_transaction_read_only=on") as reader:
        assert state(reader, "DELETE FROM t") == "25006"


@pytest.mark.parametrize("kind", ["hash", "json"])
def test_writes_by_key_do_what_their_queries_do(declare, keys, kind):
    """A further condition makes duckdb compute the same statement."""
    columns = "n smallint, big bigint, userName text, ok boolean, price numeric(6, 2), day date, seen timestamptz"
    client = declare(columns, kind)
    rows = {
        "t:1": {"n": 5, "big": 2**40, "username": 'é"', "more": "x"},
        "t:2": {"n": "x", "big": "07", "userName": "both", "username": "other"},
        "t:3": {"more": "no row"},
    }

    def outcome(text, values):
        with keys.pipeline() as batch:
            for key, row in rows.items():
                batch.delete(key)
                stored = (
                    ("HSET", key, *chain(*row.items())) if kind == "hash" else ("JSON.SET", key, "$", json.dumps(row))
                )
                batch.execute_command(*stored)
            batch.set("t:4", "a string").execute()
        try:
            count = client.execute(text, values or None).rowcount
        except psycopg.Error as error:
            count = error.sqlstate
        return count, [keys.execute_command("HGETALL" if kind == "hash" else "JSON.GET", key) for key in rows]

    upsert = "INSERT INTO t AS a (key, n, ok) VALUES ('t:1', 2, 'yes') ON CONFLICT (key) DO UPDATE SET "
    for text, *values in [
        (
            "UPDATE t SET n = (t.n + %s), big = big - n, ok = %s, price = %s WHERE t.key = %s",
            3,
            True,
            Decimal("1.5"),
            "t:1",
        ),
        ("UPDATE t SET username = NULL, n = 'x' WHERE key = 't:2'",),
        ("UPDATE t SET username = 'new', ok = true WHERE key IN ('t:1', 't:2', 't:3', 't:4', 't:5', 'u')",),
        ("UPDATE t SET n = n + 1, big = big + 1 WHERE key IN ('t:1', 't:2')",),
        ("UPDATE t SET n = n + 32767 WHERE key = 't:1'",),
        ("UPDATE t SET big = 99999::smallint WHERE key = 't:1'",),
        ("UPDATE t SET big = big - -1, n = n + NULL WHERE key = 't:1'; UPDATE t SET big = big + 1 WHERE key = 't:1'",),
        ("UPDATE t SET ok = 2::boolean, day = '2026-01-02 10:00'::date WHERE key = 't:1'",),
        ("UPDATE t SET seen = 'epoch'::timestamptz WHERE key = 't:1'",),
        ("UPDATE t SET seen = '2026-01-02 10:00:00.123456789'::timestamptz WHERE key = 't:1'",),
        ("UPDATE t SET seen = '2026-01-02T10:00:00+01:00'::timestamptz, username = -0 WHERE key = 't:1'",),
        ("DELETE FROM t WHERE key IN ('t:3', 't:4', %s)", None),
        (upsert + "n = a.n + excluded.n, ok = excluded.ok, username = a.username",),
        (upsert + "n = n + 1",),
    ]:
        as_query = f"{text} AND abs(1) = 1" if "WHERE" in text else f"{text} WHERE abs(1) = 1"
        assert outcome(text, values) == outcome(as_query, values), text


def test_only_written_keys_conflict(declare, keys):
    client = declare()
    client.execute("INSERT INTO t (key, n) VALUES ('t:1', 1), ('t:2', 1)")
    for text in (
        "SAVEPOINT s; UPDATE t SET n = 7 WHERE key = 't:2'; ROLLBACK TO s",
        "INSERT INTO t (key, n) VALUES ('t:2', 7) ON CONFLICT DO NOTHING",
        "DELETE FROM t WHERE key = 't:2' AND n < 0",
        "SAVEPOINT s; SELECT * FROM t FOR UPDATE; ROLLBACK TO s",
    ):
        client.execute(f"BEGIN; UPDATE t SET n = n + 1 WHERE key = 't:1'; {text}")
        keys.hincrby("t:2", "n")
        assert client.execute("COMMIT").statusmessage == "COMMIT", text
    assert keys.hget("t:1", "n") == "5"


def test_an_isolated_transaction_never_sees_a_change(declare, node, keys):
    client, by_key, scan = declare(), "SELECT n FROM t WHERE key = 't:1'", "SELECT sum(n) FROM t"
    changes = [
        (by_key, ("HINCRBY", "t:1", "n", 1), "SELECT n FROM t WHERE key = 't:2'"),
        ("INSERT INTO t (key, n) VALUES ('t:1', 1) ON CONFLICT DO NOTHING", ("DEL", "t:1"), by_key),
        (scan, ("HSET", "t:new", "n", 1), by_key),
        (scan, ("FLUSHALL",), by_key),
        (scan, ("PEXPIRE", "t:1", 1), scan),
    ]
    with connected(node, options=r"-c default_transaction_isolation=repeatable\ read") as isolated:
        for first, change, second in changes:
            keys.hset("t:1", "n", 1)
            isolated.execute(f"BEGIN; {first}")
            keys.set("unrelated", "x")
            isolated.execute(second)
            keys.execute_command(*change)
            assert state(isolated, second) == "40001", change
            isolated.execute("ROLLBACK")
    for text in (
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
        "SET default_transaction_isolation = serializable",
        "SET ROLE a",
    ):
        with redis.Redis(port=node.port) as other, pytest.raises(redis.ResponseError, match="its own session"):
            other.execute_command("SQL", text)
    keys.hset("t:1", "n", 1)
    for begin, key in (
        (f"BEGIN; {by_key} FOR UPDATE", "t:1"),
        (f"BEGIN ISOLATION LEVEL SERIALIZABLE; {by_key}", "t:1"),
        (f"BEGIN ISOLATION LEVEL SERIALIZABLE; {scan}", "t:phantom"),
    ):
        client.execute(f"{begin}; INSERT INTO t (key, n) VALUES ('t:never', 1)")
        keys.hincrby(key, "n")
        assert state(client, "COMMIT") == "40001" and not keys.exists("t:never")


def test_a_write_ends_although_its_condition_finds_other_rows_each_time(declare, keys):
    client = declare()
    client.execute("INSERT INTO t (key, n) SELECT 't:' || i, i FROM range(300) r(i)")
    assert client.execute("DELETE FROM t WHERE key IN (SELECT key FROM t ORDER BY random() LIMIT 10)").rowcount == 10
    upsert = "INSERT INTO t (key, n) SELECT 't:' || i, 1 FROM range(300) r(i) ON CONFLICT (key) DO UPDATE SET n = "
    assert client.execute(upsert + "excluded.n").rowcount == 300
    client.execute(upsert.replace("300", "2") + "(SELECT count(*) FROM t)")
    assert client.execute("SELECT sum(n) FROM t").fetchall() == [(298 + 600,)]
    keys.hset(b"t:\xff", "n", 1)
    assert state(client, "DELETE FROM t") == "22021"
    assert client.execute("DELETE FROM t WHERE key IS NOT NULL").rowcount == 300


def test_no_update_is_lost_beside_redis_clients(declare, node, keys):
    declare().execute("INSERT INTO t (key, n) VALUES ('t:1', 0), ('t:2', 0)")

    def add(port):
        with connected(node) as client:
            for _ in range(8):
                if port == "redis":
                    keys.hincrby("t:1", "n", 1), keys.hincrby("t:2", "n", 1)
                    client.execute("SELECT count(*) FROM t")  # spreads these writes among the others
                else:
                    again(lambda: client.execute("UPDATE t SET n = n + 1"))

    with ThreadPoolExecutor() as threads:
        list(threads.map(add, ["sql", "sql", "redis"]))
    assert keys.hget("t:1", "n") == keys.hget("t:2", "n") == "24"


def test_the_command_writes_with_the_rights_of_the_keys(declare, node, keys):
    declare()
    assert keys.execute_command("SQL", "INSERT INTO t (name) VALUES ('a'), ('b')") == 2
    keys.execute_command("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@read", "+@connection")
    keys.execute_command("ACL", "SETUSER", "partly", "on", "nopass", "%R~*", "~t:1*", "+@all")
    keys.execute_command("ACL", "SETUSER", "adder", "on", "nopass", "~t:*", "+@all", "-del")
    for user, text in ("reader", "UPDATE t SET n = 1"), ("partly", "UPDATE t SET n = 1"), ("adder", "DELETE FROM t"):
        with redis.Redis(port=node.port, username=user, password="any") as limited:
            assert limited.execute_command("SQL", "SELECT count(*) FROM t")[1] == [2]
            with pytest.raises(redis.exceptions.NoPermissionError):
                limited.execute_command("SQL", text)
    with connected(node, user="partly") as partly:
        assert state(partly, "DROP TABLE t") == "42501"
        keys.execute_command("ACL", "SETUSER", "partly", "-sql")
        assert state(partly, "SELECT * FROM t") == "42501"
    wanted = {("reader", "command", "hset"), ("partly", "key", "t:*"), ("partly", "command", "sql")}
    wanted.add(("adder", "command", "del"))
    wait_for(
        lambda: wanted <= {(one["username"], one["reason"], one["object"]) for one in keys.acl_log()}, "ACL LOG", 30
    )
    keys.execute_command("SQL", "BEGIN READ ONLY")
    with pytest.raises(redis.ResponseError, match="read-only"):
        keys.execute_command("SQL", "DROP TABLE t")
    comment = "-- note\n" * 2000
    for statements in (
        ["BEGIN"],
        [comment + "BEGIN"],
        [" " * 4094 + "BEGIN"],
        ["BEGIN", "ROLLBACK TO a"],
        ["BEGIN", "COMMIT AND CHAIN"],
        ["BEGIN", "COMMIT; SELECT 1"],
    ):
        keys.execute_command("SQL", "ROLLBACK")
        for statement in statements:
            with suppress(redis.ResponseError):
                keys.execute_command("SQL", statement)
        with pytest.raises(redis.ResponseError, match="between BEGIN and COMMIT"):
            keys.execute_command("SQL", "DELETE FROM t")
    keys.execute_command("SQL", comment + "ROLLBACK")
    assert keys.execute_command("SQL", "DELETE FROM t") == 2


def test_no_table_reaches_reserved_keys(declare, node, keys):
    client = declare()
    keys.execute_command("GRAPH.QUERY", "people", "CREATE (:Person)")
    again(lambda: client.execute("CREATE TABLE other (s text) WITH (prefix = '')"))
    assert again(lambda: client.execute("SELECT count(*) FROM other")).fetchone() == (0,)
    for rest in ("chr(1) || 'k'", "'@row-of-no-graph-at-all'", "chr(17)"):
        with pytest.raises(psycopg.Error, match="the node's own"):
            client.execute(f"INSERT INTO other VALUES (chr(0) || 'once' || chr(0) || {rest}, 'x')")
    with pytest.raises(psycopg.Error, match="the node's own"), client.cursor().copy("COPY other FROM STDIN") as into:
        into.write(b"\\000once\\000\\001k\tx\n")
    assert node.client(db=1).keys() == []


def test_asyncpg_writes_many_rows_at_once(declare, node):
    client = declare()

    async def write():
        other = await asyncpg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="default")
        insert = "INSERT INTO t (key, n, price) VALUES ($1, $2, $3)"
        await other.executemany(insert, [(f"t:{n}", n, Decimal("1.5")) for n in range(20)])
        with pytest.raises(asyncpg.UniqueViolationError):
            await other.executemany(insert, [("t:new", 1, None), ("t:1", 1, None)])
        await other.close()

    asyncio.run(write())
    assert client.execute("SELECT count(*), sum(price) FROM t").fetchall() == [(20, 30)]


@pytest.mark.parametrize("options", ["", "CSV HEADER", "(FORMAT csv, DELIMITER ';', NULL 'none')"])
def test_psql_copies_rows_out_and_in(declare, node, tmp_path, options):
    def psql(*commands):
        program = programs() / "psql"
        argv = [program, "-X", "-h", "127.0.0.1", "-p", str(node.settings["sql.port"]), "-v", "ON_ERROR_STOP=1"]
        argv += ["-U", "default", *(word for command in commands for word in ("-c", command))]
        return subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=True).stdout

    client = declare()
    texts = ["", "none", "\\N", "\\.", 'a,"b";\tc\r\nd\\', None]
    client.cursor().executemany("INSERT INTO t (name, ok) VALUES (%s, true)", [[text] for text in texts])
    before = names(client)
    said = psql(f"\\copy t TO 'rows' {options}", "DELETE FROM t", f"\\copy t FROM 'rows' {options}", "\\d+ t")
    assert said.startswith("COPY 6\nDELETE 6\nCOPY 6\n") and "Options: prefix=t:, type=hash" in said
    assert names(client) == before and sorted(map(str, texts)) == sorted(str(name) for _, name in before)


def test_options_of_copy_may_have_escapes(declare):
    client = declare()
    with client.cursor().copy(r"COPY t (key, name, n) FROM STDIN DELIMITER E'\x1f' NULL E'\\N\101\u00e9'") as rows:
        rows.write("t:1\x1f\\NAé\x1f1\n")
    assert names(client) == [("t:1", None)]


def test_copy_commits_batches_only_on_request(declare, keys):
    client = declare()

    def copy(last, options=""):
        with client.cursor().copy(f"COPY t (key, n) FROM STDIN {options}") as rows:
            for number in range(2500):
                rows.write_row((f"t:{number}", number if number < 2499 else last))

    with pytest.raises(psycopg.DataError, match='"x" does not fit'), client.transaction():
        copy("x")
    with pytest.raises(psycopg.DataError, match='"x" does not fit'):
        copy("x")
    with pytest.raises(psycopg.errors.ActiveSqlTransaction), client.transaction():
        copy(1, "(ATOMIC false)")
    assert keys.dbsize() == 0
    with pytest.raises(psycopg.DataError, match="the first 2000 rows are committed"):
        copy("x", "(ATOMIC false)")
    assert client.execute("DELETE FROM t").rowcount == 2000
    copy(1)
    assert keys.dbsize() == 2500


@pytest.mark.parametrize("unfit", [{"n": "2.5", "name": "b"}, {"n": b"\xff", "name": "b"}])
def test_a_value_that_does_not_fit_is_never_taken_for_null(declare, keys, unfit):
    client = declare()
    for number in range(8):  # both workers get some
        keys.hset(f"t:{number}", mapping={"n": number, "name": "a"})
    for key in "t:0", "t:1", "t:2", "t:3":
        keys.hset(key, mapping=unfit)
        needing = f"""SELECT sum(n) FROM t; SELECT * FROM t WHERE key = '{key}'; SELECT key FROM t WHERE n > 99;
            UPDATE t SET n = n * 2; DELETE FROM t WHERE n IS NULL; UPDATE t SET n = n + 1 WHERE key = '{key}';
            SELECT count(*) FROM t a JOIN t b USING (n); SELECT coalesce(n, 0) FROM t WHERE key IN ('{key}', 't:7')"""
        for text in needing.split(";"):
            with pytest.raises(psycopg.DataError, match=f'"{key}" does not fit its column "n"'):
                client.execute(text)
        with pytest.raises(psycopg.DataError), client.transaction():
            client.execute(f"UPDATE t SET name = 'c' WHERE key = '{key}'; SELECT sum(n) FROM t")
        assert client.execute("SELECT count(name) FROM t").fetchall() == [(8,)]
        assert client.execute("SELECT count(n) FROM t WHERE name = 'a' AND n >= 0").fetchall() == [(7,)]
        assert client.execute("UPDATE t SET name = name || 'c' WHERE name = 'b'").rowcount == 1
        assert keys.hstrlen(key, "n") == len(unfit["n"])
        assert client.execute("UPDATE t SET n = 1, name = 'a' WHERE name = 'bc'").rowcount == 1
    assert client.execute("SELECT sum(n) FROM t").fetchall() == [(26,)]
