"""A READ ONLY transaction above READ COMMITTED reads one snapshot beside writers."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.process.node import PATIENT, REPLY_S, Node, wait_for
from tests.process.test_postgresql import again, connected

pytestmark = pytest.mark.process

REPORT = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"
MOVE = "UPDATE tills SET cents = cents - 1 WHERE id = 7; UPDATE safes SET cents = cents + 1 WHERE id = 7"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=2) as running:
        running.settings["sql.port"] = running.port + 9
        yield running.start()


@pytest.fixture
def writer(node):
    with connected(node) as client:
        client.execute("DROP TABLE IF EXISTS tills, safes, later")
        for name in ("tills", "safes"):
            client.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, cents int)")
            client.execute(f"INSERT INTO {name} SELECT n, 100 FROM generate_series(1, 50) n")
        yield client


@pytest.fixture
def reader(node, writer):
    with connected(node) as client:
        yield client


def value(client, query):
    return client.execute(query).fetchone()[0]


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_all_queries_after_a_scan_see_its_state(reader, writer, level):
    for moved in (0, 1):
        reader.execute(f"BEGIN ISOLATION LEVEL {level}, READ ONLY")
        assert value(reader, "SELECT cents FROM tills WHERE id = 1") == 100
        assert value(reader, "SELECT sum(cents) FROM tills") == 5000 - moved
        writer.execute(MOVE)
        writer.execute("UPDATE tills SET cents = 0 WHERE id = 1; INSERT INTO safes VALUES (51, 1)")
        reader.execute("SAVEPOINT s; ROLLBACK TO s")
        assert value(reader, "SELECT sum(cents) FROM safes") == 5000 + moved
        assert value(reader, "SELECT cents FROM tills WHERE id = 7") == 100 - moved
        assert value(reader, "SELECT sum(t.cents + s.cents) FROM tills t FULL JOIN safes s USING (id)") == 10_000
        with reader.cursor().copy("COPY safes TO STDOUT") as copy:
            assert len([*copy]) == 50
        assert "one snapshot" in str(reader.execute("EXPLAIN SELECT * FROM tills WHERE id = 7").fetchall())
        reader.execute("COMMIT")
        writer.execute("UPDATE tills SET cents = 100 WHERE id = 1; DELETE FROM safes WHERE id = 51")


def test_reads_by_key_take_no_snapshot_and_must_agree_with_a_later_one(reader, writer):
    reader.execute(REPORT)
    assert "Index Scan" in str(reader.execute("EXPLAIN SELECT * FROM tills WHERE id = 7").fetchall())
    assert value(reader, "SELECT cents FROM tills WHERE id = 7") == 100
    writer.execute(MOVE)
    with pytest.raises(psycopg.errors.SerializationFailure):
        reader.execute("SELECT sum(cents) FROM safes")


def test_deferrable_takes_the_snapshot_at_a_read_by_key(reader, writer):
    reader.execute(f"{REPORT}, DEFERRABLE")
    assert value(reader, "SELECT cents FROM tills WHERE id = 7") == 100
    writer.execute(MOVE)
    assert value(reader, "SELECT cents FROM safes WHERE id = 7") == 100


def test_a_transaction_that_wrote_or_can_write_again_sees_its_rows(reader):
    reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT s; SET TRANSACTION READ ONLY")
    assert value(reader, "SELECT sum(cents) FROM tills") == 5000
    reader.execute("ROLLBACK TO s; RELEASE s; DELETE FROM tills WHERE id = 1; SET TRANSACTION READ ONLY")
    assert value(reader, "SELECT sum(cents) FROM tills") == 4900


@pytest.mark.parametrize(
    ("change", "table"), [("ALTER TABLE safes ADD note text", "safes"), ("CREATE TABLE later (id int)", "later")]
)
def test_a_table_with_a_newer_definition_is_refused(reader, writer, change, table):
    reader.execute(f"{REPORT}; SELECT sum(cents) FROM tills")
    writer.execute(change)
    with pytest.raises(psycopg.errors.SerializationFailure, match=f'"{table}" was created or changed'):
        reader.execute(f"SELECT * FROM {table}")


def test_open_ddl_holds_up_no_report_on_other_tables_and_shows_no_rows(reader, writer):
    writer.execute("BEGIN; ALTER TABLE safes ADD note text; DELETE FROM safes; CREATE INDEX ON safes (cents)")
    reader.execute(REPORT)
    assert value(reader, "SELECT sum(cents) FROM tills") == 5000
    writer.execute("ROLLBACK")
    with pytest.raises(psycopg.errors.SerializationFailure):
        reader.execute("SELECT sum(cents) FROM safes")


@pytest.mark.parametrize("change", ["ALTER TABLE safes DROP cents", "ALTER TABLE safes ADD note text"])
def test_deferrable_waits_for_open_ddl_on_any_table(node, reader, writer, change):
    writer.execute(f"BEGIN; {change}")
    reader.execute(f"{REPORT}, DEFERRABLE")
    with ThreadPoolExecutor() as threads, connected(node) as observer:
        total = threads.submit(value, reader, "SELECT sum(cents) FROM tills")
        blockers = f"SELECT pg_blocking_pids({reader.info.backend_pid})"
        try:
            wait_for(lambda: value(observer, blockers) == [writer.info.backend_pid], "the report to wait", REPLY_S)
        finally:
            writer.execute("ROLLBACK")
        assert total.result() == 5000
    assert value(reader, "SELECT sum(cents) FROM safes") == 5000


def test_a_sequence_that_is_read_first_does_not_lag_behind_the_rows(reader, writer):
    writer.execute("CREATE TABLE later (id serial PRIMARY KEY); INSERT INTO later DEFAULT VALUES")
    reader.execute(f"{REPORT}; LOCK TABLE later IN ACCESS SHARE MODE")
    assert value(reader, "SELECT last_value, is_called FROM public.later_id_seq") == 1
    writer.execute("INSERT INTO later DEFAULT VALUES")
    assert value(reader, "SELECT max(id) FROM later") == 1


def test_time_series_must_not_have_changed_since_the_snapshot(node, reader, writer):
    with node.client() as redis:
        redis.execute_command("TS.ADD", "heat:1", 1, 20)
        writer.execute("CREATE TABLE heat (room text) WITH (prefix = 'heat:', type = 'series')")
        reader.execute(f"{REPORT}; SELECT sum(cents) FROM tills")
        writer.execute(MOVE)
        assert value(reader, "SELECT count(*) FROM heat") == 1
        redis.execute_command("TS.ADD", "heat:1", 2, 21)
    with pytest.raises(psycopg.errors.SerializationFailure):
        reader.execute("SELECT count(*) FROM heat")


def test_without_a_snapshot_no_row_is_newer_than_a_sequence_that_was_read(tmp_path):
    with Node(tmp_path, PATIENT | {"index.memory_bytes_max": 1 << 20}, workers=1) as small:
        small.settings["sql.port"] = small.port + 9
        with connected(small.start()) as writer, connected(small) as reader:
            writer.execute("CREATE TABLE history (body text); CREATE TABLE orders (id serial PRIMARY KEY)")
            writer.execute("INSERT INTO history SELECT repeat('x', 100000) FROM generate_series(1, 20)")
            reader.execute(REPORT)
            assert value(reader, "SELECT is_called FROM orders_id_seq") is False
            assert value(reader, "SELECT count(*) FROM orders") == 0
            reader.execute(f"COMMIT; {REPORT}; SELECT last_value FROM orders_id_seq")
            writer.execute("INSERT INTO orders DEFAULT VALUES")
            with pytest.raises(psycopg.errors.SerializationFailure):
                reader.execute("SELECT * FROM orders")


def test_a_snapshot_survives_a_new_label_but_no_renamed_one(reader, writer):
    writer.execute("CREATE TYPE state AS ENUM ('new', 'done'); CREATE TABLE later (state state)")
    writer.execute("INSERT INTO later VALUES ('new')")
    reader.execute(f"{REPORT}; SELECT * FROM later")
    writer.execute("ALTER TYPE state ADD VALUE 'busy' BEFORE 'done'")
    assert value(reader, "SELECT max(state) FROM later") == "new"
    writer.execute("ALTER TYPE state RENAME VALUE 'new' TO 'open'")
    with pytest.raises(psycopg.errors.SerializationFailure):
        reader.execute("SELECT count(*) FROM later WHERE state = 'open'")


def test_a_report_can_have_more_time_than_redis_commands(tmp_path):
    reports = "SELECT pg_sleep(2)", "SELECT count(*), max(pg_sleep(seconds)::text) FROM naps"
    with Node(tmp_path, {"clients.deadline_ms": 1000}, workers=2) as node:
        node.settings["sql.port"] = node.port + 9
        with connected(node.start()) as client:
            client.execute("SET statement_timeout = '2min'")
            again(lambda: client.execute("CREATE TABLE IF NOT EXISTS naps (seconds int PRIMARY KEY)"))
            again(lambda: client.execute("INSERT INTO naps VALUES (2) ON CONFLICT DO NOTHING"))
            assert again(lambda: [client.execute(report).rowcount for report in reports]) == [1, 1]
            client.execute("RESET statement_timeout")
            with pytest.raises(psycopg.errors.QueryCanceled, match="SET statement_timeout"):
                client.execute(reports[0])
