"""Redis commands and notifications commit with an SQL transaction's rows, or not at all."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import asyncpg
import psycopg
import pytest
import redis

from tests.process.node import PATIENT, REPLY_S, ROOT, Node, retried
from tests.process.test_postgresql import again, connected
from workers.engines.sql.txn.effects import ENTRIES_KEPT, NOTIFICATIONS_KEY

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), dict(PATIENT), workers=2) as running:
        running.settings["sql.port"] = running.port + 9
        running.start()
        with connected(running) as session:
            again(lambda: session.execute("CREATE TABLE IF NOT EXISTS items (id int PRIMARY KEY, name text)"))
            session.execute("CREATE TABLE users (name text) WITH (prefix = 'user:')")
        yield running


@pytest.fixture
def connect(node):
    with ExitStack() as sessions:
        yield lambda **options: sessions.enter_context(closing(connected(node, **options)))


@pytest.fixture
def db(connect):
    session = connect()
    session.execute("DELETE FROM items")
    return session


@pytest.fixture
def keys(node):
    with redis.Redis(port=node.port, socket_timeout=REPLY_S) as client:
        client.flushall()
        yield client


def rows(session, text, *values):
    return session.execute(text, values or None).fetchall()


def ids(session):
    return [id_ for (id_,) in rows(session, "SELECT id FROM items ORDER BY id")]


def failure(session, text, *values):
    with pytest.raises(psycopg.Error) as caught:
        session.execute(text, values or None)
    return caught.value


def heard(listener, sender):
    """The payloads that arrive before a last notification of the sender."""
    sender.execute("NOTIFY news, 'end'")
    found = []
    for one in listener.notifies(timeout=REPLY_S):
        if (one.channel, one.payload) == ("news", "end"):
            return found
        found.append(one.payload)
    raise AssertionError(f"only {found} arrived")


# ---- Redis commands ----


def test_commands_commit_with_the_rows_and_follow_savepoints(db, keys):
    keys.set("cached", "old")
    with keys.pubsub() as subscriber:
        subscriber.subscribe("events")
        assert subscriber.get_message(timeout=REPLY_S)["type"] == "subscribe"
        db.execute("BEGIN; INSERT INTO items VALUES (9); SELECT redis_call('PUBLISH', 'events', 'never'); ROLLBACK")
        db.execute("BEGIN; INSERT INTO items VALUES (1); SELECT redis_call('RPUSH', 'jobs', 1)")
        db.execute("SAVEPOINT s; INSERT INTO items VALUES (2) RETURNING redis_call('RPUSH', 'jobs', id)")
        assert failure(db, "SELECT redis_call('RPUSH', 'jobs', 1 / 0)").sqlstate == "22012"
        db.execute("ROLLBACK TO s; SELECT redis_call('del', 'cached'), redis_call('XADD', 'log', '*', 'id', 1)")
        db.execute("SELECT redis_call('PUBLISH', 'events', 'done'); SELECT redis_call('SET', 'k', 'v', 'EX', 600)")
        assert keys.exists("jobs", "log", "k") == 0 and keys.get("cached") == b"old"
        db.execute("COMMIT")
        assert subscriber.get_message(timeout=REPLY_S)["data"] == b"done"
    assert (ids(db), keys.lrange("jobs", 0, -1), keys.get("cached")) == ([1], [b"1"], None)
    assert [fields for _, fields in keys.xrange("log")] == [{b"id": b"1"}] and keys.ttl("k") > 0


def test_a_call_is_made_for_each_row_of_the_result(db, keys):
    text = "INSERT INTO items VALUES (1, 'a'), (2, 'b') RETURNING id, redis_call('RPUSH', 'q', name) AS sent, name"
    cursor = db.execute(text)
    assert [column.name for column in cursor.description] == ["id", "sent", "name"]
    assert (cursor.fetchall(), cursor.statusmessage) == ([(1, "", "a"), (2, "", "b")], "INSERT 0 2")
    db.execute("WITH n AS (INSERT INTO items VALUES (3, 'c') RETURNING *) SELECT redis_call('RPUSH', 'q', name) FROM n")
    db.execute("SELECT ((redis_call('RPUSH', 'q', upper(name)))) FROM items ORDER BY id DESC LIMIT 2")
    db.execute("SELECT redis_call('RPUSH', 'q', name) FROM items WHERE id = 7")
    db.execute("SELECT redis_call('RPUSH', 'q', name) FROM items WHERE id = 1 FOR UPDATE")
    db.execute("DELETE FROM items WHERE id = 2 RETURNING redis_call('RPUSH', 'q', 'gone', id)")
    statement = "UPDATE items SET name = 'd' WHERE id = 3 RETURNING redis_call('RPUSH', 'q', name)"
    assert keys.execute_command("SQL", statement) == [[b"redis_call"], [b""]]
    assert b" ".join(keys.lrange("q", 0, -1)) == b"a b c C B a gone 2 d"


def test_arguments_are_texts_bytes_and_arrays(node, db, keys):
    blob = bytes(range(256))
    db.execute("SELECT redis_call('RPUSH', %s, %s, %s, %s, %s)", ["q", blob, 7, 1.5, [b"\0", b"\xff"]])
    db.execute("""SELECT redis_call(VARIADIC ARRAY['RPUSH', 'q', 'é']), redis_call('RPUSH', 'q', '{"a":1}'::jsonb)""")

    async def with_asyncpg():
        session = await asyncpg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="default")
        async with session.transaction():
            insert = "INSERT INTO items VALUES ($1) RETURNING id, redis_call('RPUSH', $2, $3::bytea)"
            assert tuple(await session.fetchrow(insert, 1, "q", b"\0\1")) == (1, "")
        await session.executemany("SELECT redis_call('RPUSH', 'q', $1)", [["x"], ["y"]])
        await session.close()

    asyncio.run(with_asyncpg())
    expected = [blob, b"7", b"1.5", b"\0", b"\xff", "é".encode(), b'{"a": 1}', b"\0\1", b"x", b"y"]
    assert keys.lrange("q", 0, -1) == expected


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        ("'RPUSH', 'text', 1", "42809", "RPUSH text failed: WRONGTYPE"),
        ("'HSET', 'jobs', 'f', 1", "42809", "HSET jobs failed: WRONGTYPE"),
        ("'INCR', 'text'", "22023", "not an integer"),
        ("'SET', 'k', 'v', 'EX', 'soon'", "22023", "not an integer"),
        ("'XADD', 'log', '0-0', 'f', 1", "22023", "must be greater than 0-0"),
        ("'SET', '\\x006f6e63650078'::bytea, 1", "58000", "node's own"),
    ],
)
def test_a_failed_command_rolls_back_everything(db, keys, connect, arguments, code, words):
    keys.set("text", "a")
    listener = connect()
    listener.execute("LISTEN news")
    db.execute("BEGIN; INSERT INTO items VALUES (1); INSERT INTO users VALUES ('user:1', 'Ann'); NOTIFY news")
    db.execute(f"SELECT redis_call('RPUSH', 'jobs', 1), redis_call({arguments}), redis_call('DEL', 'text')")
    error = failure(db, "COMMIT")
    assert (error.sqlstate, words in str(error)) == (code, True), error
    assert failure(
        db, f"INSERT INTO items VALUES (2) RETURNING redis_call('RPUSH', 'jobs', 2), redis_call({arguments})"
    )
    assert (ids(db), keys.exists("jobs", "user:1"), keys.get("text"), heard(listener, db)) == ([], 0, b"a", [])


def test_commands_commit_with_definitions_and_large_writes(db, keys):
    keys.set("text", "a")
    migration = "BEGIN; CREATE TABLE pages (id int PRIMARY KEY, body text); SELECT redis_call('RPUSH', '{}', 0)"
    db.execute(migration.format("text"))
    assert failure(db, "COMMIT").sqlstate == "42809"
    db.execute(migration.format("jobs") + "; COMMIT")
    large = "INSERT INTO pages SELECT i, repeat('x', 15000) FROM generate_series(1, 1200) i RETURNING "
    assert failure(db, large + "redis_call('RPUSH', CASE id WHEN 1100 THEN 'text' ELSE 'jobs' END, id)").sqlstate
    assert (rows(db, "SELECT count(*) FROM pages"), keys.llen("jobs")) == ([(0,)], 1)
    db.execute(large + "redis_call('RPUSH', 'jobs', id)")
    assert sorted(map(int, keys.lrange("jobs", 0, -1))) == [*range(1201)]
    db.execute("DROP TABLE pages")


def test_writers_of_one_queue_do_not_conflict(connect, db, keys):
    def enqueue(session, first):
        for id_ in range(first, first + 10):
            with session.transaction():
                session.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                session.execute("INSERT INTO items VALUES (%s) RETURNING redis_call('RPUSH', 'jobs', id)", [id_])

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(enqueue, connect(), first) for first in (0, 10, 20)]
        popped = [int(keys.blpop("jobs", REPLY_S)[1]) for _ in range(30)]
        assert [writer.result() for writer in writers] == [None] * 3
    assert sorted(popped) == ids(db) == [*range(30)]


def test_what_is_not_supported_is_refused_by_name(db, keys):
    for text, (code, words) in {
        "SELECT redis_call('NOPE', 1)": ("42883", '"NOPE"'),
        "SELECT redis_call('nd.sql.set', 'k', 1)": ("42883", "ND.SQL.SET"),
        "SELECT redis_call('GET', 'k')": ("0A000", "GET"),
        "SELECT redis_call('FLUSHALL')": ("0A000", "FLUSHALL"),
        "SELECT redis_call('SELECT', 1)": ("0A000", "SELECT"),
        "SELECT redis_call('ACL', 'SETUSER', 'eve')": ("0A000", "ACL"),
        "SELECT redis_call('EVAL', 'return 1', 0)": ("0A000", "EVAL"),
        "SELECT redis_call('BLPOP', 'q', 0)": ("0A000", "BLPOP"),
        "SELECT redis_call('LPOP', 'q')": ("0A000", "LPOP"),
        "SELECT redis_call('MOVE', 'q', 1)": ("0A000", "MOVE"),
        "SELECT redis_call('SORT', 'q', 'STORE', 'r')": ("0A000", "SORT"),
        "SELECT redis_call('RPUSH', 'q')": ("22023", "number of arguments"),
        "SELECT redis_call('RPUSH', 'q', NULL)": ("22004", "NULL"),
        "SELECT redis_call('SET', repeat('k', 65536), 1)": ("54000", "65535"),
        "SELECT redis_call('SET', 'k', repeat('x', 17000000))": ("54000", "16 MiB"),
        "SELECT redis_call('HSET', 'sql:table:items:1', 'name', 'x')": ("42809", "keys of SQL tables"),
        "SELECT redis_call('DEL', 'k', 'sql:index:items:x')": ("42809", "keys of SQL tables"),
        "SELECT redis_call()": ("42883", "redis_call"),
        "SELECT 1 WHERE redis_call('DEL', 'k') = ''": ("0A000", "outermost"),
        "SELECT DISTINCT redis_call('DEL', 'k')": ("0A000", "outermost"),
        "SELECT CASE WHEN false THEN pg_notify('a', 'b') END": ("0A000", "pg_notify"),
        "SELECT pg_notify('a', 'b'), id FROM items ORDER BY 2": ("0A000", "ORDER BY"),
        "EXPLAIN ANALYZE SELECT redis_call('DEL', 'k')": ("0A000", "outermost"),
        "DECLARE c CURSOR WITH HOLD FOR SELECT redis_call('DEL', 'k')": ("0A000", "cursor"),
        "CREATE TABLE t (a text DEFAULT redis_call('DEL', 'k'))": ("0A000", "outermost"),
        "SELECT redis_call('DEL', 'user:1'); INSERT INTO users VALUES ('user:1', 'Ann')": ("0A000", "after redis_call"),
        "SELECT pg_notify('', 'b')": ("22023", "channel name cannot be empty"),
        "SELECT pg_notify(repeat('c', 64), 'b')": ("22023", "channel name too long"),
        "SELECT pg_notify('a', repeat('p', 8000))": ("22023", "payload string too long"),
        "BEGIN READ ONLY; SELECT redis_call('SET', 'k', 1)": ("25006", "read-only"),
    }.items():
        error = failure(db, text)
        assert (error.sqlstate, words in str(error)) == (code, True), (text, error)
    for statements in (["LISTEN news"], ["BEGIN", "NOTIFY news"], ["BEGIN", "SELECT redis_call('SET', 'k', 1)"]):
        with pytest.raises(redis.ResponseError, match="PostgreSQL port"):
            for statement in statements:
                keys.execute_command("SQL", statement)
    assert keys.exists("k", "q", "user:1") == 0


def test_commands_need_the_users_rights(db, keys, connect):
    keys.execute_command("ACL SETUSER ann on nopass +sql +rpush +set +publish +bitfield ~jobs:* %R~other &events")
    ann = connect(user="ann")
    for arguments, denial in {
        "'DEL', 'jobs:a'": ("command", "del"),
        "'RPUSH', 'other', 1": ("key", "other"),
        "'BITFIELD', 'other', 'SET', 'u8', 0, 1": ("key", "other"),
        "'PUBLISH', 'secrets', 1": ("channel", "secrets"),
    }.items():
        for text in (f"SELECT redis_call({arguments})", f"BEGIN; SELECT redis_call({arguments})"):
            assert failure(ann, text).sqlstate == "42501"
        ann.execute("ROLLBACK")
        assert denial in [(entry["reason"], entry["object"]) for entry in keys.acl_log()]
    ann.execute("SELECT redis_call('RPUSH', 'jobs:a', 1), redis_call('PUBLISH', 'events', 1)")
    ann.execute("BEGIN; SELECT redis_call('RPUSH', 'jobs:a', 2)")
    keys.execute_command("ACL SETUSER ann -rpush")
    assert failure(ann, "COMMIT").sqlstate == "42501"
    assert (keys.lrange("jobs:a", 0, -1), keys.exists("other")) == ([b"1"], 0)
    ann.execute("LISTEN news")
    keys.execute_command("ACL SETUSER ann -sql")
    with pytest.raises(psycopg.OperationalError):
        heard(ann, db)
    assert failure(connect(user="ann"), "LISTEN news").sqlstate == "42501"


def test_the_examples_of_the_manual_run(db, keys):
    for example in re.findall(r"^```sql\n(.*?)^```", (ROOT / "docs/sql-jobs.md").read_text(), re.M | re.S):
        db.execute(example)
    assert (keys.xlen("orders:log"), keys.lrange("mail", 0, -1)) == (1, [b'{"order" : 1}'])


# ---- notifications ----


def test_notifications_arrive_at_the_commit_in_order_and_once(db, connect):
    listener = connect()
    db.execute("NOTIFY news, 'early'")
    listener.execute('LISTEN news; LISTEN "Other"; LISTEN news')
    db.execute("BEGIN; NOTIFY news, 'never'; ROLLBACK")
    db.execute("BEGIN; NOTIFY news, 'a'; SAVEPOINT s; NOTIFY news, 'undone'; ROLLBACK TO s; NOTIFY other, 'unheard'")
    db.execute("SELECT pg_notify('Other', x) FROM unnest(ARRAY['b', 'b', NULL]) x; NOTIFY news, 'a'")
    assert heard(listener, connect()) == []
    db.execute("COMMIT; BEGIN READ ONLY; NOTIFY news, 'a'; COMMIT")
    assert heard(listener, db) == ["a", "b", "", "a"]
    db.execute("SELECT pg_notify('news', i || repeat('.', 3000)) FROM generate_series(1, 1000) i")
    assert [int(payload.rstrip(".")) for payload in heard(listener, db)] == [*range(1, 1001)]


def test_listening_is_transactional_and_waits_for_the_end_of_a_transaction(db, connect, keys):
    listener, witness, got = connect(), connect(), []
    listener.add_notify_handler(lambda one: got.append((one.payload, one.pid)))
    witness.execute("LISTEN news")
    listener.execute(
        "BEGIN; LISTEN news; ROLLBACK; BEGIN; SAVEPOINT s; LISTEN news; ROLLBACK TO s; NOTIFY news; COMMIT"
    )
    listener.execute("BEGIN; NOTIFY news, 'own'; LISTEN news; COMMIT")
    assert got == [("own", listener.info.backend_pid)]
    got.clear()
    listener.execute("BEGIN; UNLISTEN *")
    keys.execute_command("SQL", "NOTIFY news, 'held'")
    assert heard(witness, db) == ["", "own", "held"]
    listener.execute("SELECT 1")
    assert got == []
    listener.execute("ROLLBACK; NOTIFY news, 'last'")
    assert [payload for payload, _ in got] == ["held", "end", "last"]
    for statement in ("UNLISTEN news", "UNLISTEN *", "DISCARD ALL"):
        listener.execute("LISTEN news")
        listener.execute(statement)
        listener.execute("NOTIFY news")
    assert len(got) == 3


def test_each_database_has_its_own_channels(db, connect):
    db.execute("CREATE DATABASE other")
    listener, other = connect(), connect(dbname="other")
    for session, payload in ((listener, "main"), (other, "other")):
        session.execute("LISTEN news")
        connect(dbname=session.info.dbname).execute(f"NOTIFY news, '{payload}'")
    assert (heard(other, connect(dbname="other")), heard(listener, db)) == (["other"], ["main"])
    db.execute("DROP DATABASE other WITH (FORCE)")


def test_asyncpg_listens(node, db, keys):
    async def listen():
        session = await asyncpg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="default")
        arrived = asyncio.Queue()
        await session.add_listener("news", lambda _, *notification: arrived.put_nowait(notification))
        keys.flushall()
        db.execute("SELECT pg_notify(%s, %s)", ["news", "é"])
        await session.execute("SELECT pg_notify($1, $2)", "news", "own")
        found = [await asyncio.wait_for(arrived.get(), REPLY_S) for _ in range(2)]
        assert found == [(db.info.backend_pid, "news", "é"), (session.get_server_pid(), "news", "own")]
        await session.reset()
        await session.close()

    asyncio.run(listen())


def test_a_listener_that_falls_far_behind_is_disconnected(db, connect):
    listener = connect()
    listener.execute("LISTEN news")
    listener.execute("BEGIN")
    for _ in range(3):
        db.execute("SELECT pg_notify('news', i || repeat('.', 7900)) FROM generate_series(1, 1500) i")
    listener.execute("NOTIFY news; COMMIT")
    with pytest.raises(psycopg.OperationalError):
        heard(listener, db)


def test_a_listener_that_may_have_missed_a_notification_is_disconnected(db, connect, keys):
    """Without owned tables, a client can do to the stream what time does when a node lags."""
    db.execute("DROP TABLE IF EXISTS items, orders")
    retried(lambda: keys.delete(NOTIFICATIONS_KEY), "belongs to the SQL table")
    for break_stream in (
        lambda: keys.xadd(NOTIFICATIONS_KEY, {"n": b"\x90"}, maxlen=1, approximate=False),
        keys.flushall,
        lambda: keys.set(NOTIFICATIONS_KEY, "text"),
    ):
        listener = connect()
        listener.execute("LISTEN news")
        assert heard(listener, db) == [] and 0 < keys.xlen(NOTIFICATIONS_KEY) <= ENTRIES_KEPT
        break_stream()
        with pytest.raises(psycopg.OperationalError):
            heard(listener, db)
    listener = connect()
    listener.execute("LISTEN news")
    assert heard(listener, db) == []
    db.execute("CREATE TABLE items (id int PRIMARY KEY, name text)")
