"""SQL sessions and their locks can be seen, cancelled and ended from any node."""

import asyncio
import signal
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta

import asyncpg
import psycopg
import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.node import REPLY_S, wait_for
from tests.process.test_postgresql import again
from tools.support.cluster import SQL_PORT_OFFSET, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]
UPDATE = "UPDATE stock SET n = n + 1 WHERE id = 1"


def url(cluster, node, user="default"):
    return f"postgresql://{user}@127.0.0.1:{cluster.port(node, SQL_PORT_OFFSET)}/nodedb"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("sessions"), SQL_PORT="1", CLIENTS_DEADLINE_MS="60000") as running:
        with redis.Redis(port=running.port(1)) as admin:
            admin.execute_command("ACL SETUSER ann on nopass +@all -@admin ~sql:table:stock:* %R~sql:table:items:*")
        wait_for(running.leaders_are_balanced, "the leaders to settle", 120)
        with psycopg.connect(url(running, 1), autocommit=True) as session:
            again(lambda: session.execute("CREATE TABLE IF NOT EXISTS stock (id int PRIMARY KEY, n int)"))
            session.execute("CREATE TABLE items (id serial PRIMARY KEY, name text UNIQUE)")
            session.execute("INSERT INTO stock VALUES (1, 0)")
        yield running


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as threads:
        yield threads


@pytest.fixture
def connect(cluster, pool):
    with ExitStack() as sessions:

        def open_session(node, user="default", name=""):
            options = {"autocommit": True, "application_name": name, "options": "-c lock_timeout=60s"}
            return sessions.enter_context(closing(psycopg.connect(url(cluster, node, user), **options)))

        yield open_session


def rows(session, text, *values):
    return session.execute(text, values or None).fetchall()


def pid(session):
    return session.info.backend_pid


def await_blockers(observer, waiter_pid, *blockers):
    expected = [([*map(pid, blockers)],)]
    wait_for(lambda: rows(observer, "SELECT pg_blocking_pids(%s)", waiter_pid) == expected, "the wait", REPLY_S)


def notices_of(session):
    notices = []
    session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    return notices


def test_a_blocker_is_found_and_ended_from_a_third_node(cluster, connect, pool):
    holder, waiter, operator = connect(1, name="forgotten"), connect(2), connect(3)
    ((before,),) = rows(operator, "SELECT n FROM stock WHERE id = 1")
    holder.execute("BEGIN")
    holder.execute(UPDATE)
    waiting = pool.submit(rows, waiter, f"{UPDATE} RETURNING n")
    await_blockers(operator, pid(waiter), holder)
    assert rows(
        operator,
        "SELECT w.node, w.state, w.wait_event_type, b.pid, b.node, b.application_name, b.state, b.query, "
        "b.xact_start < b.query_start, now() - b.xact_start < interval '1 hour' "
        "FROM pg_stat_activity w JOIN pg_stat_activity b ON b.pid = ANY(pg_blocking_pids(w.pid))",
    ) == [(2, "active", "Lock", pid(holder), 1, "forgotten", "idle in transaction", UPDATE, True, True)]
    locks = rows(operator, "SELECT pid, granted, relation::regclass, key FROM pg_locks WHERE locktype = 'tuple'")
    row = "stock", "sql:table:stock:1"
    assert {*locks} == {(pid(holder), True, *row), (pid(waiter), False, *row)}
    top = run_verb("top", "--once", "--seconds", "1", "--node", cluster.clients[1])
    assert f"pid {pid(holder)}" in top
    assert "name=forgotten" in top

    oldest = "SELECT pid, pg_terminate_backend(pid, 60000) FROM pg_stat_activity ORDER BY xact_start LIMIT 1"
    assert rows(operator, oldest) == [(pid(holder), True)]
    assert waiting.result() == [(before + 1,)]
    with pytest.raises(psycopg.errors.AdminShutdown):
        holder.execute("COMMIT")
    state = rows(operator, "SELECT state, xact_start FROM pg_stat_activity WHERE pid = %s", pid(waiter))
    assert state == [("idle", None)]


def test_an_open_definition_does_not_hide_its_session(connect, pool):
    holder, waiter, operator = connect(1), connect(2), connect(3)
    holder.execute("BEGIN; ALTER TABLE stock DROP COLUMN n")
    waiting = pool.submit(rows, waiter, "SELECT n FROM stock WHERE id = 1")
    await_blockers(operator, pid(waiter), holder)
    ending = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE state = 'idle in transaction'"
    assert rows(operator, ending) == [(1,)]
    assert len(waiting.result()) == 1


def test_users_see_and_signal_only_their_own_sessions(connect, pool):
    holder, waiter, ann = connect(1), connect(2, "ann"), connect(3, "ann")
    holder.execute("SELECT pg_advisory_lock(-1, 7)")
    waiting = pool.submit(rows, waiter, "SELECT pg_advisory_lock(-1, 7)")
    await_blockers(ann, pid(waiter), holder)
    assert rows(ann, "SELECT DISTINCT usename FROM pg_stat_activity") == [("ann",)]
    assert rows(ann, "SELECT pid, classid, objid, objsubid FROM pg_locks") == [(pid(waiter), 2**32 - 1, 7, 2)]
    for function in ("pg_cancel_backend", "pg_terminate_backend"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            rows(ann, f"SELECT {function}(%s)", pid(holder))
    assert rows(ann, "SELECT pg_cancel_backend(%s)", pid(waiter)) == [(True,)]
    assert isinstance(waiting.exception(), psycopg.errors.QueryCanceled)

    waiting = pool.submit(rows, waiter, "SELECT pg_advisory_lock(-1, 7)")
    await_blockers(holder, pid(waiter), holder)
    assert rows(holder, "SELECT pg_terminate_backend(%s)", pid(waiter)) == [(True,)]
    assert isinstance(waiting.exception(), psycopg.errors.AdminShutdown)


def test_a_session_signals_itself_and_unknown_pids(connect):
    session = connect(1)
    notices = notices_of(session)
    assert rows(session, "SELECT pg_cancel_backend(-5), pg_terminate_backend(NULL)") == [(False, None)]
    assert notices == ["PID -5 is not a PostgreSQL backend process"]
    with pytest.raises(psycopg.errors.QueryCanceled):
        session.execute("SELECT pg_cancel_backend(pg_backend_pid())")
    with pytest.raises(psycopg.errors.AdminShutdown):
        session.execute("SELECT pg_terminate_backend(pg_backend_pid())")


def test_a_cancel_request_works_at_another_node_with_the_right_secret(cluster, connect):
    holder = connect(1)
    holder.execute("SELECT pg_advisory_lock(8)")

    def send(link, kind, body):
        link.sendall(kind + struct.pack(">i", len(body) + 4) + body)

    def read_replies(incoming):
        replies = {}
        while b"Z" not in replies:
            kind, size = struct.unpack(">ci", incoming.read(5))
            replies[kind] = incoming.read(size - 4)
        return replies

    def open_link(node):
        return socket.create_connection(("127.0.0.1", cluster.port(node, SQL_PORT_OFFSET)), REPLY_S)

    with open_link(2) as link, link.makefile("rb") as incoming:
        send(link, b"", b"\0\3\0\0user\0default\0\0")
        key = read_replies(incoming)[b"K"]
        send(link, b"Q", b"SELECT pg_advisory_lock(8)\0")
        for attempt in (key[:4], key[:7] + bytes([key[7] ^ 1]), key):
            await_blockers(holder, int.from_bytes(key[:4]), holder)
            with open_link(3) as request:
                send(request, b"", struct.pack(">i", 80877102) + attempt)
                assert request.recv(1) == b""
        assert b"57014" in read_replies(incoming)[b"E"]


def test_preparing_a_signal_sends_none(cluster, connect):
    victim = connect(1)

    async def run():
        client = await asyncpg.connect(url(cluster, 2))
        await client.prepare(f"SELECT pg_terminate_backend({pid(victim)})")
        assert await client.fetchval("SELECT state FROM pg_stat_activity WHERE pid = $1", pid(victim)) == "idle"
        assert await client.fetchval("SELECT pg_blocking_pids($1)", pid(victim)) == []
        assert await client.fetchval("SELECT pg_terminate_backend($1)", pid(victim)) is True
        await client.close()

    asyncio.run(run())


def test_a_cursor_signals_nobody_and_copy_signals_its_rows(connect):
    victim, operator = connect(1), connect(2)
    query = f"SELECT pg_terminate_backend({pid(victim)}, 60000) FROM stock WHERE id = 1"
    with pytest.raises(psycopg.errors.FeatureNotSupported), operator.transaction():
        operator.execute(f"DECLARE later CURSOR FOR {query}")
    assert rows(victim, "SELECT 1") == [(1,)]
    with operator.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
        assert [*copy.rows()] == [("t",)]
    with pytest.raises(psycopg.errors.AdminShutdown):
        victim.execute("SELECT 1")


@pytest.mark.parametrize("statement", ["{}", "COPY ({}) TO STDOUT"])
def test_a_session_that_does_not_read_shows_it_and_ends_without_a_wait(cluster, connect, statement):
    victim, operator = connect(1), connect(2)
    victim.execute(f"BEGIN; {UPDATE}")
    query = "SELECT repeat('x', 1000) FROM stock, generate_series(1, 20000)"
    victim.pgconn.send_query(statement.format(query).encode())
    state = f"SELECT state, wait_event FROM pg_stat_activity WHERE pid = {pid(victim)}"
    wait_for(lambda: rows(operator, state) == [("active", "ClientWrite")], "the output to stall", REPLY_S)
    assert rows(operator, "SELECT pg_terminate_backend(%s, 60000)", pid(victim)) == [(True,)]
    assert rows(operator, state) == []
    assert not cluster.node(1).find_log("SQL sessions are cut")


def test_functions_describe_the_connection_and_the_node(cluster, connect):
    session = connect(2)
    functions = "pg_backend_pid(), inet_client_addr(), inet_server_port(), pg_is_in_recovery()"
    assert rows(session, f"SELECT {functions}") == [
        (pid(session), "127.0.0.1", cluster.port(2, SQL_PORT_OFFSET), False)
    ]
    ((started,),) = rows(session, "SELECT pg_postmaster_start_time()")
    assert timedelta() < datetime.now(UTC) - started < timedelta(hours=1)
    with session.transaction():
        first = rows(session, "SELECT txid_current()")
        assert rows(session, "SELECT txid_current()") == first
    assert rows(session, "SELECT txid_current()") > first


def test_privileges_follow_the_acl(connect):
    question = (
        "SELECT has_table_privilege('stock', 'update'), has_table_privilege(current_user, 'items', 'INSERT, SELECT'), "
        "has_table_privilege('items', 'DELETE'), has_sequence_privilege('items_id_seq', 'USAGE'), "
        "has_schema_privilege('public', 'CREATE'), "
        "(SELECT count(*) FROM information_schema.table_privileges WHERE table_name = 'items')"
    )
    assert rows(connect(1), question) == [(True, True, True, True, True, 6)]
    assert rows(connect(1, "ann"), question) == [(True, True, False, False, False, 1)]
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        rows(connect(1), "SELECT has_table_privilege('ann', 'items', 'DELETE')")


def test_sizes_are_those_of_the_keys(cluster, connect):
    session = connect(1)
    session.execute("INSERT INTO items (name) SELECT 'item ' || n FROM generate_series(1, 50) n")
    with redis.Redis(port=cluster.port(1)) as client:
        stored = sum(map(client.memory_usage, client.keys("sql:table:items:*")))
    functions = "pg_table_size('items'), pg_indexes_size('items'), pg_total_relation_size('items'::regclass)"
    ((table, indexes, total),) = rows(session, f"SELECT {functions}")
    assert 0 < stored == table == total - indexes < total
    whole = rows(session, "SELECT sum(pg_total_relation_size(oid)) FROM pg_class WHERE relkind = 'r'")
    assert rows(session, "SELECT pg_database_size(current_database())") == whole


def test_every_node_knows_a_new_name_once_it_is_acknowledged(cluster):
    with psycopg.connect(url(cluster, 1), autocommit=True) as first:
        first.execute("CREATE DATABASE tenants")
        addresses = [url(cluster, node).replace("nodedb", "tenants") for node in (2, 3)]
        with psycopg.connect(addresses[0], autocommit=True) as writer, psycopg.connect(addresses[1]) as reader:
            reader.autocommit = True
            writer.execute("CREATE TABLE names (name text PRIMARY KEY)")
            for number in range(3):
                reader.execute(f"SET search_path = s{number}, public")
                assert rows(reader, "SELECT name FROM names WHERE name = 'own'") == []
                writer.execute(
                    f"CREATE SCHEMA s{number}; CREATE TABLE s{number}.names (name text PRIMARY KEY);"
                    f"INSERT INTO s{number}.names VALUES ('own')"
                )
                assert rows(reader, "SELECT name FROM names WHERE name = 'own'") == [("own",)]
        first.execute("DROP DATABASE tenants")


def test_a_listing_names_the_node_that_it_lacks(cluster, connect):
    """It comes last, because the node stays down."""
    session = connect(1)
    notices = notices_of(session)
    cluster.signal(3, signal.SIGTERM)
    assert (pid(session),) in rows(session, "SELECT pid FROM pg_stat_activity")
    assert "node 3 does not answer" in notices[0]
