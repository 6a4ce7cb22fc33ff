"""Transaction blocks at a running node: their locks, and the rollback of their definitions."""

import asyncio
import itertools
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import asyncpg
import psycopg
import pytest

from nodedb_node.cli.ask import AdminClient
from nodedb_node.rpc.orders import SuccessReply, TransferLeadership
from tests.process import test_sql_owned as owned
from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_owned import PARENT, rows, state
from tools.support import live
from tools.support.cluster import SQL_PORT_OFFSET
from tools.support.wire import Connection

pytestmark = pytest.mark.process
node, keys, client, other = owned.node, owned.keys, owned.client, owned.other

FAMILY = f"""{PARENT}; CREATE TABLE c (id serial PRIMARY KEY, p int REFERENCES p, n int);
    INSERT INTO p VALUES (1, 'a'), (2, 'b'), (3, 'c'); INSERT INTO c (p, n) VALUES (1, 0)"""
NUMBERS = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT i, 0 FROM generate_series(1, {}) s(i)"


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as threads:
        yield threads


def outcome(session, text):
    try:
        cursor = session.execute(text)
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.rowcount


def assert_waits(session, text):
    session.execute("SET lock_timeout = 50")
    assert state(session, text) == "55P03", text
    session.execute("ROLLBACK; RESET lock_timeout")


def kill_sql_processes(pid, number=signal.SIGKILL):
    for child in live.children(pid):
        with suppress(*live.GONE):
            if b"engines.sql" in Path(f"/proc/{child}/cmdline").read_bytes():
                os.kill(child, number)
            else:
                kill_sql_processes(child, number)


# ---- locks ----


@pytest.mark.parametrize("options", ["", "WITH (prefix = 't:')"])
def test_the_modes_of_row_locks(client, other, options):
    client.execute(f"CREATE TABLE t ({'' if options else 'key text PRIMARY KEY, '}n int) {options}")
    client.execute("INSERT INTO t VALUES ('t:1', 1), ('t:2', 2)")
    modes = "KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE"
    holders = [(f"SELECT * FROM t WHERE n = 1 FOR {mode}", 3 - at) for at, mode in enumerate(modes)]
    for text, allowed in [*holders, ("UPDATE t SET n = n WHERE key = 't:1'", 1), ("DELETE FROM t WHERE n = 1", 0)]:
        client.execute(f"BEGIN; {text}")
        found = [outcome(other, f"SELECT * FROM t WHERE key = 't:1' FOR {mode} NOWAIT") for mode in modes]
        assert found == [[("t:1", 1)]] * allowed + ["55P03"] * (4 - allowed), text
        assert_waits(other, "DELETE FROM t WHERE key = 't:1'")
        other.execute("UPDATE t SET n = n + 1 WHERE n > 1")
        client.execute("COMMIT")
    client.execute("DELETE FROM t; DROP TABLE t")


def test_a_statement_that_has_waited_sees_the_commit(client, other, pool):
    client.execute(FAMILY)
    for first, second, expected in (
        ("INSERT INTO p VALUES (4, 'd')", "INSERT INTO p VALUES (5, 'd')", "23505"),
        ("INSERT INTO p VALUES (5, 'e')", "INSERT INTO p VALUES (5, 'f') ON CONFLICT DO NOTHING", 0),
        ("DELETE FROM p WHERE id = 3", "INSERT INTO c (p) VALUES (3)", "23503"),
        ("UPDATE c SET n = n + 1", "UPDATE c SET n = n + 1 RETURNING n", [(2,)]),
        ("INSERT INTO c (p) VALUES (2)", "DELETE FROM p WHERE id = 2", "23503"),
        ("UPDATE p SET code = 'z' WHERE id = 1",
         "SELECT id FROM p WHERE code < 'x' ORDER BY 1 LIMIT 1 FOR UPDATE", [(2,)]),
        ("UPDATE c SET n = 7", "SELECT max(n) FROM c FOR UPDATE", [(7,)]),
        ("ALTER TABLE p ADD z int DEFAULT 9", "SELECT * FROM p WHERE id = 2 FOR SHARE", [(2, "b", 9)]),
        ("UPDATE p SET z = NULL", "ALTER TABLE p ALTER z SET NOT NULL", "23502"),
    ):  # fmt: skip
        client.execute(f"BEGIN; {first}")
        other.execute("BEGIN")
        waiting = pool.submit(outcome, other, second)
        with psycopg.connect(client.info.dsn, autocommit=True) as third:
            assert_waits(third, f"BEGIN; {second}")
        client.execute("COMMIT")
        assert waiting.result() == expected, second
        other.execute("COMMIT")


def test_clients_without_retries_share_a_row_and_refer_to_it(node, client, pool):
    client.execute(f"{NUMBERS.format(1)}; CREATE TABLE c (t int REFERENCES t, d int REFERENCES t INITIALLY DEFERRED)")
    add = "UPDATE t SET n = n + 1 WHERE id"
    texts = (
        f"{add} = 1",
        f"BEGIN; {add} = 1; COMMIT",
        f"BEGIN; {add} > 0; COMMIT",
        "BEGIN; INSERT INTO c VALUES (1, 1); END",
    )

    def work(text):
        with connected(node) as session:
            for _ in range(10):
                session.execute(text)

    list(pool.map(work, texts * 2))
    assert rows(client, "SELECT n, (SELECT count(*) FROM c) FROM t") == [(60, 20)]


def test_skip_locked_gives_each_job_to_one_worker(node, client, other, pool):
    client.execute(NUMBERS.format(90))
    client.execute("BEGIN; SELECT * FROM t WHERE id <= 70 FOR UPDATE")
    pick = "SELECT id FROM t WHERE n = 0 ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED"
    assert rows(other, f"WITH job AS ({pick.replace('LIMIT', 'OFFSET 1 LIMIT')}) SELECT * FROM job", 2) == [
        (72,),
        (73,),
    ]

    def work(_):
        with connected(node) as session:
            take = f"UPDATE t SET n = n + 1 WHERE id IN ({pick}) RETURNING id"
            return [job for some in iter(lambda: rows(session, take, 2), []) for (job,) in some]

    assert sorted(job for jobs in pool.map(work, range(3)) for job in jobs) == [*range(71, 91)]
    client.execute("COMMIT")


def test_a_query_locks_only_the_rows_that_it_returns(client, other):
    client.execute(FAMILY)
    for text, expected, free in (
        ("SELECT * FROM p JOIN c ON c.p = p.id FOR UPDATE", [(1, "a", 1, 1, 0)], [2, 3]),
        ("SELECT x.id FROM public.p x, c WHERE c.p = x.id FOR UPDATE OF c", [(1,)], [1, 2, 3]),
        ("SELECT p.id FROM p LEFT JOIN c ON c.p = p.id WHERE n IS NULL ORDER BY 1 FOR UPDATE", [(2,), (3,)], [1]),
        ("SELECT * FROM (SELECT code FROM p ORDER BY id DESC LIMIT 1) last FOR UPDATE", [("c",)], [1, 2]),
        ("WITH w AS (SELECT 2 i) SELECT id FROM p WHERE id IN (SELECT i FROM w) FOR SHARE", [(2,)], [1, 3]),
        ("SELECT id FROM p FOR UPDATE OF nothing", "42P01", [1, 2, 3]),
        ("SELECT count(*) FROM p FOR UPDATE SKIP LOCKED", "0A000", [1, 2, 3]),
    ):
        client.execute("BEGIN")
        assert outcome(client, text) == expected, text
        assert [one for (one,) in rows(other, "SELECT id FROM p ORDER BY id FOR UPDATE SKIP LOCKED")] == free, text
        client.execute("ROLLBACK")


def test_a_deadlock_fails_one_of_two(client, other, pool):
    client.execute(NUMBERS.format(2))
    client.execute("BEGIN; DELETE FROM t WHERE id = 1")
    other.execute("BEGIN; DELETE FROM t WHERE id = 2")
    assert {*pool.map(outcome, (client, other), ["DELETE FROM t"] * 2)} == {1, "40P01"}
    other.execute("ROLLBACK")


def test_the_ends_of_locks_and_waits(node, client, other, keys, pool):
    client.execute(NUMBERS.format(2))
    client.execute("BEGIN; DELETE FROM t WHERE id = 1; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s")
    assert rows(other, "SELECT id FROM t FOR UPDATE SKIP LOCKED") == [(2,)]
    assert state(other, "SET LOCAL statement_timeout = 100; DELETE FROM t") == "57014"
    waiting = pool.submit(outcome, other, "DELETE FROM t")
    wait_for(lambda: other.cancel() or waiting.done(), "the cancellation")
    assert waiting.result() == "57014"
    client.execute("ROLLBACK")
    with connected(node) as idle:
        idle.execute("SET idle_in_transaction_session_timeout = 100; BEGIN; DELETE FROM t")
        assert keys.execute_command("SQL", "UPDATE t SET n = 1") == 2
        idle.close()


def test_lock_table(client, other):
    client.execute(NUMBERS.format(1))
    assert state(client, "LOCK t") == "25P01"
    client.execute("BEGIN READ ONLY; LOCK TABLE public.t IN ACCESS SHARE MODE")
    other.execute("UPDATE t SET n = 1")
    assert_waits(other, "DROP TABLE t")
    client.execute("LOCK t IN EXCLUSIVE MODE")
    assert_waits(other, "INSERT INTO t VALUES (2)")
    assert state(other, "SELECT * FROM t; LOCK t NOWAIT") == "55P03"


def test_a_reader_cannot_hold_up_writers(node, client, keys):
    client.execute(NUMBERS.format(1))
    keys.execute_command("ACL SETUSER reader on >secret %R~* +@all")
    with connected(node, user="reader", password="secret") as reader:
        for text in ("SELECT * FROM t FOR SHARE", "SELECT count(*) FROM t FOR UPDATE", "SELECT 1; LOCK t"):
            assert state(reader, text) == "42501", text


def test_explain_has_effects_only_with_analyze(client, other):
    client.execute("CREATE TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) VALUES (0)")
    claim = "SELECT nextval('t_id_seq') FROM t WHERE id = 1 FOR UPDATE"
    for verb in "EXPLAIN", "EXPLAIN (ANALYZE false)", "EXPLAIN (ANALYZE 0, FORMAT json)", "DESCRIBE":
        client.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {verb} {claim}; {verb} SELECT sum(n) FROM t")
        other.execute("SELECT * FROM t WHERE id = 1 FOR UPDATE NOWAIT; UPDATE t SET n = n + 1 WHERE id = 1")
        client.execute("UPDATE t SET n = n + 1 WHERE id = 1; COMMIT")
    client.execute(f"BEGIN READ ONLY; EXPLAIN {claim}; COMMIT")
    client.execute("EXPLAIN SELECT * FROM generate_series(1, nextval('t_id_seq'))")
    client.pgconn.prepare(b"", b"EXPLAIN ANALYZE SELECT nextval('t_id_seq')")
    assert client.pgconn.describe_prepared(b"").nfields == 2
    assert rows(client, "SELECT last_value FROM t_id_seq") == [(1,)]
    client.execute(f"BEGIN; EXPLAIN (ANALYZE true) {claim}")
    assert_waits(other, "DELETE FROM t")
    assert rows(client, "SELECT last_value > 1 FROM t_id_seq") == [(True,)]


def test_advisory_locks(node, client, other):
    tried = "SELECT pg_try_advisory_xact_lock(7), pg_try_advisory_xact_lock_shared(0, 7)::int"
    assert rows(client, "SELECT pg_advisory_lock(%s), pg_catalog.pg_advisory_lock(3 + 4)", 7) == [("", "")]
    assert_waits(other, "SELECT pg_advisory_lock_shared('7')")
    for is_held in (True, True, False):
        assert rows(other, tried) == [(not is_held, 1)]
        assert rows(client, "SELECT pg_advisory_unlock(7)") == [(is_held,)]
    client.execute("BEGIN READ ONLY; SELECT pg_advisory_xact_lock(0, 7), pg_advisory_lock_shared(7)")
    for ending, expected in (("SELECT 1", (False, 0)), ("ROLLBACK", (False, 1)), ("DISCARD ALL", (True, 1))):
        client.execute(ending)
        assert rows(other, tried) == [expected]
    assert state(client, "SELECT pg_advisory_lock(1) WHERE false") == "0A000"

    async def lock_and_leave():
        session = await asyncpg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="default")
        assert dict(await session.fetchrow("SELECT pg_try_advisory_lock($1)", 7)) == {"pg_try_advisory_lock": True}
        await session.close()

    asyncio.run(lock_and_leave())
    other.execute("SELECT pg_advisory_lock(7); SELECT pg_advisory_unlock_all()")


# ---- definitions ----

MIGRATION = (
    "INSERT INTO p VALUES (4, 'd'); UPDATE c SET n = 5",
    "CREATE TABLE t (id serial, code text UNIQUE); INSERT INTO t (code) SELECT code FROM p ORDER BY id",
    "ALTER TABLE c ADD z int NOT NULL DEFAULT 7, DROP n; CREATE INDEX ON c (z); DELETE FROM p WHERE id = 2",
    "DROP TABLE p CASCADE; CREATE TABLE p (id text PRIMARY KEY); INSERT INTO p VALUES ('1'), ('x')",
    "TRUNCATE c RESTART IDENTITY; INSERT INTO c (z) VALUES (1), (2); ALTER TABLE p ADD y int",
    "DROP TABLE t; CREATE TABLE t (n int) WITH (prefix = 't:')",
)


def contents(session):
    tables = {name: sorted(rows(session, f"SELECT * FROM {name}")) for (name,) in rows(session, "SHOW TABLES")}
    return tables, rows(session, "SELECT conname FROM pg_constraint ORDER BY 1")


def stored(keys):
    readers = {"hash": keys.hgetall, "set": keys.smembers, "string": keys.get}
    readers["zset"] = lambda key: keys.execute_command("ZRANGE", key, 0, -1, NEVER_DECODE=True)
    return {key: readers[keys.type(key)](key) for key in keys.scan_iter(count=10_000)}


def test_each_savepoint_undoes_its_definitions(client, other, keys):
    client.execute(FAMILY)
    before, states = stored(keys), []
    client.execute("BEGIN")
    for at, text in enumerate(MIGRATION):
        states.append(contents(client))
        client.execute(f"SAVEPOINT s{at}; {text}")
    assert rows(other, "SHOW TABLES") == [("c",), ("p",)] and state(other, "SELECT * FROM t") == "42P01"
    assert_waits(other, "CREATE TABLE t (n int)")
    for at in range(len(MIGRATION) - 1, 0, -1):
        client.execute(f"ROLLBACK TO s{at}")
        assert contents(client) == states[at]
    assert state(client, "CREATE UNIQUE INDEX ON c (p); ALTER TABLE p ADD u int DEFAULT 1 UNIQUE") == "23505"
    client.execute("ROLLBACK TO s1; COMMIT")
    assert contents(other) == states[1]
    other.execute("DELETE FROM p WHERE id = 4; UPDATE c SET n = 0")
    assert stored(keys) == before


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
def test_a_migration_commits(client, other, level):
    client.execute(FAMILY)
    client.execute(f"BEGIN ISOLATION LEVEL {level}; {'; '.join(MIGRATION)}; DROP TABLE t; COMMIT")
    assert contents(other)[0] == {"c": [(1, None, 1), (2, None, 2)], "p": [("1", None), ("x", None)]}


def test_a_statement_with_several_changes_is_undone_whole(client):
    client.execute(NUMBERS.format(2))
    assert state(client, "ALTER TABLE t ADD z int, DROP id, ADD UNIQUE (n)") == "23505"
    assert contents(client)[0] == {"t": [(1, 0), (2, 0)]}


def test_a_rollback_undoes_copy_freeze_into_a_new_table(client, keys):
    client.execute("BEGIN; CREATE TABLE t (n int)")
    with client.cursor().copy("COPY t FROM STDIN (FREEZE)") as copy:
        copy.write("1\n" * 2_100)
    assert rows(client, "SELECT count(*) FROM t") == [(2_100,)]
    client.execute("ROLLBACK")
    assert keys.dbsize() == 0


def test_a_full_node_rolls_back_and_drops(client, keys):
    client.execute(FAMILY)
    before = stored(keys)
    client.execute(f"BEGIN; {'; '.join(MIGRATION[:4])}")
    keys.config_set("maxmemory", 1)
    try:
        for key in "abcd":  # of both workers
            wait_for(lambda key=key: keys.pipeline(False).set(key, 1).delete(key).execute(False)[0] is not True, "OOM")
        assert state(client, "COMMIT") == "53200"
        assert stored(keys) == before
        client.execute("DELETE FROM c")
        client.execute("DROP TABLE p, c")
    finally:
        keys.config_set("maxmemory", 0)
    for key in "abcd":
        wait_for(lambda key=key: keys.pipeline(False).set(key, 1).delete(key).execute(False)[0] is True, "room")


def test_a_rollback_a_lost_connection_and_a_crash_undo_a_migration(node, keys):
    with connected(node) as session:
        session.execute(FAMILY)
        before = contents(session), stored(keys)
    for end in (psycopg.Connection.rollback, psycopg.Connection.close, lambda _: kill_sql_processes(node.pid)):
        session = connected(node)
        session.execute(f"BEGIN; {'; '.join(MIGRATION)}")
        end(session)
        session.close()
        with connected(node) as session:
            assert (again(lambda session=session: contents(session)), stored(keys)) == before
    with connected(node) as session:
        session.execute("DROP TABLE p, c")


# ---- leases on definitions ----


def wait_until_a_change_queues(session):
    wait_for(lambda: outcome(session, "SELECT 1; LOCK t IN ROW EXCLUSIVE MODE NOWAIT") == "55P03", "a waiting change")


def test_changes_wait_for_an_open_writer_and_for_each_other(node, client, other, pool):
    client.execute(NUMBERS.format(1))
    client.execute("BEGIN; INSERT INTO t VALUES (2, -2)")
    assert_waits(other, "CREATE INDEX CONCURRENTLY ON t (n)")

    def change(text):
        with connected(node) as session:
            return outcome(session, text)

    changes = pool.map(
        change, ["CREATE INDEX ON t (n)", "ALTER TABLE t ADD z int DEFAULT 7", "ALTER TABLE t ADD CHECK (n >= 0)"]
    )
    try:
        wait_until_a_change_queues(other)
        client.execute("INSERT INTO t VALUES (3, 3)")
    finally:
        client.execute("COMMIT")
    assert [*changes] == [-1, -1, "23514"]
    assert rows(other, "SELECT * FROM t WHERE n = -2") == [(2, -2, 7)]


def test_a_reader_keeps_its_columns_by_access_share(client, other):
    client.execute(NUMBERS.format(1))
    client.execute("BEGIN; LOCK TABLE t IN ACCESS SHARE MODE")
    assert_waits(other, "ALTER TABLE t DROP n")
    assert rows(client, "SELECT n FROM t") == [(0,)]


def test_writers_pass_a_concurrent_index_that_waits(node, client, other, pool):
    client.execute(NUMBERS.format(1))
    client.execute("BEGIN; INSERT INTO t VALUES (2, 0)")
    with connected(node) as session:
        building = pool.submit(session.execute, "CREATE INDEX CONCURRENTLY ON t (n)")
        try:
            wait_until_a_change_queues(other)
            other.execute("SET lock_timeout = '60s'; INSERT INTO t VALUES (3, 0)")
            assert not building.done()
        finally:
            client.execute("COMMIT")
        building.result()
    assert rows(other, "SELECT count(*) FROM t WHERE n = 0") == [(3,)]


@pytest.mark.parametrize(
    "later",
    [
        "ALTER TABLE p DROP code",
        "ALTER TABLE p DROP CONSTRAINT p_code_key",
        "UPDATE p SET z = 1; CREATE INDEX ON p (z)",
    ],
)
def test_queries_use_the_committed_definition_while_a_block_only_adds(client, other, later):
    client.execute(f"{PARENT}; INSERT INTO p VALUES (1, 'a')")
    client.execute("""BEGIN; ALTER TABLE p ADD z int NOT NULL DEFAULT 7, ADD CHECK (id > 0);
        ALTER TABLE p ALTER z DROP DEFAULT; CREATE INDEX ON p (z); CREATE TABLE c (p int REFERENCES p)""")
    other.execute("SET lock_timeout = 50")
    for where in ("id = 1", "code = 'a'", "code = 'a' AND abs(id) = 1", "id > 0"):
        assert rows(other, f"SELECT * FROM p WHERE {where}") == [(1, "a")]
    assert state(other, "SELECT z FROM p") == "42703"
    assert_waits(other, "INSERT INTO p VALUES (2, 'b')")
    assert_waits(other, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM p")
    client.execute(f"SAVEPOINT s; {later}")
    assert_waits(other, "SELECT * FROM p WHERE id = 1")
    client.execute("ROLLBACK TO s; COMMIT")
    assert rows(other, "SELECT * FROM p WHERE id = 1") == [(1, "a", 7)]


# ---- CLIENT PAUSE ----


@pytest.mark.parametrize(
    ("mode", "held"),
    [("WRITE", "CREATE TABLE p (id int)"), ("WRITE", "INSERT INTO t VALUES (9, 9)"), ("ALL", "SELECT sum(n) FROM t")],
)
def test_a_pause_holds_statements(client, other, keys, pool, mode, held):
    client.execute(NUMBERS.format(1))
    other.execute("SET statement_timeout = 300")
    keys.execute_command("CLIENT", "PAUSE", 60_000, mode)
    try:
        if mode == "WRITE":
            assert rows(client, "SELECT count(*) FROM t") == [(1,)]
        waiting = pool.submit(client.execute, held)
        assert state(other, held) == "57014" and not waiting.done()
    finally:
        keys.execute_command("CLIENT", "UNPAUSE")
    waiting.result()


def test_a_pause_holds_a_declaration_by_the_sql_command(node, client, other, keys, pool):
    other.execute("SET statement_timeout = 300")
    keys.execute_command("CLIENT", "PAUSE", 60_000, "WRITE")
    try:
        waiting = pool.submit(node.client().execute_command, "SQL", "CREATE TABLE t (n int) WITH (prefix = 't:')")
        assert state(other, "DROP TABLE IF EXISTS p") == "57014" and not waiting.done()
    finally:
        keys.execute_command("CLIENT", "UNPAUSE")
    waiting.result()
    client.execute("DROP TABLE t")


# ---- three nodes ----


OPEN_BLOCKS = [  # none writes what another has read
    "BEGIN; UPDATE t SET n = 1 WHERE id = 1",
    "BEGIN; SELECT * FROM t WHERE id = 2 FOR UPDATE; INSERT INTO t VALUES (20, 1)",
    "BEGIN; SELECT * FROM t WHERE id BETWEEN 3 AND 4 LIMIT 1 FOR UPDATE SKIP LOCKED; DELETE FROM t WHERE id = 3",
    "BEGIN; INSERT INTO c (p, n) VALUES (2, 1); UPDATE p SET code = 'z' WHERE id = 3",
    "BEGIN; UPDATE hashes SET n = n + 1 WHERE n = 0; INSERT INTO hashes VALUES ('h:2', 1)",
    "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM t WHERE id = 5",
    "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT * FROM t WHERE id BETWEEN 6 AND 7; UPDATE t SET n = 1 WHERE id = 6",
    "BEGIN; CREATE TABLE fresh (id int); INSERT INTO fresh VALUES (1); UPDATE t SET n = 1 WHERE id = 8",
]


def check_blocks_survive(connect, end_marks):
    """Runs a further statement in each block, and commits it, each time after all marks have ended."""
    client, sessions = connect(), [connect() for _ in OPEN_BLOCKS]
    client.execute(f"{FAMILY}; {NUMBERS.format(10)}; CREATE TABLE hashes (n int) WITH (prefix = 'h:')")
    client.execute("INSERT INTO hashes VALUES ('h:1', 0)")
    for session, text in zip(sessions, OPEN_BLOCKS, strict=True):
        session.execute(text)
    end_marks()
    assert state(client, "SELECT * FROM t WHERE id = 2 FOR UPDATE NOWAIT") == "55P03"
    for number, session in enumerate(sessions):
        session.execute(f"SELECT * FROM t WHERE id = 10; INSERT INTO t VALUES ({30 + number}, 1)")
    end_marks()
    assert [session.execute("COMMIT").statusmessage for session in sessions] == ["COMMIT"] * len(sessions)
    assert rows(client, "SELECT count(*), sum(n) FROM t") == [(10 + len(sessions), 4 + len(sessions))]
    assert rows(client, "SELECT sum(n), (SELECT count(*) FROM c), (SELECT count(*) FROM fresh) FROM hashes") == [
        (2, 2, 1)
    ]
    assert rows(client, "CHECK TABLE t") == rows(client, "CHECK TABLE p") == []
    client.execute("DELETE FROM hashes")
    client.execute("DROP TABLE hashes, fresh")


def overflow_watch_table(node):
    """The node has two workers, each of which keeps at most 131,072 marks."""
    with Connection(node.port, 60) as link:
        for tag in "a", "b":
            for at in range(0, 132_000, 1000):
                watch = ("WATCH", *(f"{{{tag}}}{number}" for number in range(at, at + 1000)))
                assert link.pipeline([watch, ("UNWATCH",)]) == [link.call("UNWATCH")] * 2


def test_blocks_survive_the_end_of_their_marks(node, client):
    with ExitStack() as stack:
        check_blocks_survive(lambda: stack.enter_context(connected(node)), lambda: overflow_watch_table(node))


def test_a_mark_is_not_renewed_after_a_change(node, keys, client, other):
    client.execute("CREATE TABLE hashes (n int) WITH (prefix = 'h:')")
    for field in "n", "no column":
        keys.hset("h:1", "n", 1)
        client.execute("BEGIN; DELETE FROM hashes WHERE key = 'h:1'")
        keys.hset("h:1", field, 2)
        assert state(client, "COMMIT") == "40001"
    client.execute("BEGIN; SELECT * FROM hashes WHERE key = 'h:1' FOR UPDATE")
    keys.hset("h:1", "n", 5)
    client.execute("UPDATE hashes SET n = n + 1 WHERE key = 'h:1'")
    keys.hset("h:1", "n", 1)  # as the first statement has seen it, but not the second
    assert state(client, "COMMIT") == "40001"
    client.execute("DELETE FROM hashes; DROP TABLE hashes")


def session_at(nodes, number):
    address = f"host=127.0.0.1 port={nodes.port(number, SQL_PORT_OFFSET)} user=default options=--lock_timeout=90s"
    return closing(again(lambda: psycopg.connect(address, autocommit=True)))


def node_with_the_lock_table(nodes):
    wait_for(nodes.leaders_are_balanced, "the leaders to spread", 120)
    document = nodes.document(1)
    return nodes.places(document)[next(one.leader for one in document.replicas if one.group == 0)]


@pytest.mark.cluster
def test_locks_and_blocks_when_the_node_with_the_lock_table_dies(tmp_path, pool):
    with three_nodes(tmp_path, SQL_PORT="1", CLIENTS_DEADLINE_MS="30000") as nodes, ExitStack() as stack:

        def connect(number):
            return stack.enter_context(session_at(nodes, number))

        def add(session):
            for _ in range(5):
                session.execute("BEGIN; UPDATE hot SET n = n + 1 WHERE id = 1; COMMIT")

        leader = node_with_the_lock_table(nodes)
        dying, second, third = map(connect, sorted(nodes.numbers, key=lambda number: number != leader))
        again(lambda: second.execute(f"{FAMILY}; CREATE TABLE hot (id int PRIMARY KEY, n int)"))
        second.execute("INSERT INTO hot VALUES (1, 0), (2, 0)")
        list(pool.map(add, (dying, second, third)))
        before = contents(third)
        assert before[0]["hot"] == [(1, 15), (2, 0)]

        dying.execute(f"BEGIN; SELECT pg_advisory_lock(1); {'; '.join(MIGRATION)}; DELETE FROM hot WHERE id = 1")
        second.execute("BEGIN; SELECT pg_advisory_lock(2); SELECT * FROM hot WHERE id = 2 FOR UPDATE")
        second.execute("INSERT INTO hot VALUES (3, 0)")
        for text in ("SELECT * FROM p", "DELETE FROM hot WHERE id = 2", "SELECT pg_advisory_lock(1)"):
            assert_waits(third, text)
        waiting = pool.submit(third.execute, "SELECT pg_advisory_lock(1)")
        nodes.signal(leader, signal.SIGKILL)
        waiting.result()
        ((is_free,),) = rows(third, "SELECT pg_try_advisory_lock(2)")
        assert not is_free and second.execute("COMMIT").statusmessage == "COMMIT"
        assert again(lambda: third.execute("DELETE FROM hot WHERE id = 3")).rowcount == 1
        assert contents(third) == before
        assert third.execute("DELETE FROM hot").rowcount == 2


@pytest.mark.cluster
def test_blocks_and_locks_survive_new_leaders(tmp_path):
    with three_nodes(tmp_path, SQL_PORT="1", CLIENTS_DEADLINE_MS="30000") as nodes, ExitStack() as stack:
        admin, numbers = AdminClient(data_dir=str(nodes.data_dir(1))), itertools.cycle(nodes.numbers)
        node_with_the_lock_table(nodes)

        def leaders():
            document = nodes.document(1)
            return {one.group: nodes.places(document).get(one.leader) for one in document.replicas}

        def move_leaders():
            wanted = {group: leader % 3 + 1 for group, leader in leaders().items()}
            for group, leader in wanted.items():
                admin.send_request(TransferLeadership(group, leader), SuccessReply)
            wait_for(lambda: leaders() == wanted, "the leaders to move", 60)

        check_blocks_survive(lambda: stack.enter_context(session_at(nodes, next(numbers))), move_leaders)


@pytest.mark.cluster
def test_a_block_that_another_session_has_rolled_back_is_told_to_retry(tmp_path):
    with three_nodes(tmp_path, SQL_PORT="1", CLIENTS_DEADLINE_MS="30000") as nodes:
        leader = node_with_the_lock_table(nodes)
        paused = leader % 3 + 1
        with session_at(nodes, leader) as other, session_at(nodes, paused) as session:
            again(lambda: other.execute("CREATE TABLE IF NOT EXISTS t (id int)"))
            session.execute("BEGIN; ALTER TABLE t ADD n int; CREATE TABLE scratch (id int)")
            kill_sql_processes(nodes.pid(paused), signal.SIGSTOP)
            try:
                again(lambda: other.execute("INSERT INTO t VALUES (1)"))  # waits until the block's lease ends
            finally:
                kill_sql_processes(nodes.pid(paused), signal.SIGCONT)
            assert state(session, "DROP TABLE scratch") == "40001"


@pytest.mark.cluster
def test_a_writer_whose_lease_has_expired_cannot_commit_under_the_old_definition(tmp_path):
    with three_nodes(tmp_path, SQL_PORT="1") as nodes:
        leader = node_with_the_lock_table(nodes)
        paused = leader % 3 + 1
        with session_at(nodes, leader) as other, session_at(nodes, paused) as session:
            again(lambda: other.execute("CREATE TABLE IF NOT EXISTS t (id int)"))
            session.execute("BEGIN; INSERT INTO t VALUES (1)")
            kill_sql_processes(nodes.pid(paused), signal.SIGSTOP)
            try:
                other.execute("CREATE INDEX ON t (id)")
            finally:
                kill_sql_processes(nodes.pid(paused), signal.SIGCONT)
            # The worker replaces a stopped process soon after its lease has ended, which closes the connection.
            assert state(session, "COMMIT") == "40001" or session.closed
            assert rows(other, "SELECT * FROM t WHERE id = 1") == rows(other, "CHECK TABLE t") == []


# ---- writes beyond the limits of one transaction of the node ----

WIDE = "repeat('x', 15000)"  # 1,200 of these exceed 16 MiB, and take two batches


def test_a_large_write_is_atomic(client, other):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, up int REFERENCES t ON UPDATE CASCADE, s text)")
    insert = f"INSERT INTO t SELECT i, {{}}, {WIDE} FROM generate_series(1, 1200) s(i) ORDER BY i RETURNING id"
    assert state(client, insert.format("i + 1")) == "23503"
    assert rows(other, "SELECT count(*) FROM t") == [(0,)]
    assert rows(client, insert.format("1200")) == [(n,) for n in range(1, 1201)]  # the parent comes last
    summary = "SELECT count(*), min(id), min(up) FROM t"
    client.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO t VALUES (1201); SAVEPOINT s")
    assert client.execute("UPDATE t SET id = id + (SELECT max(id) FROM t)").rowcount == 1201
    assert rows(client, summary) == [(1201, 1202, 2401)]
    assert_waits(other, summary)
    client.execute("ROLLBACK TO s; COMMIT")
    assert rows(other, summary) == [(1201, 1, 1200)]


def test_a_block_of_small_writes_can_grow_large(client, other):
    client.execute("CREATE TABLE t (id serial PRIMARY KEY, s text)")
    with client.transaction(), client.cursor().copy("COPY t (s) FROM STDIN") as copy:
        copy.write(("x" * 100_000 + "\n") * 180)
    assert rows(other, "SELECT count(*) FROM t") == [(180,)]
