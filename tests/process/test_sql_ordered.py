"""Ordered indexes at a running node. The table has outgrown its memory, so a query that scans it fails."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta

import psycopg
import pytest

from tests.process.node import Node, wait_for
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_plans import outcome
from workers.engines.sql.read.direct import ROWS_MAX

pytestmark = pytest.mark.process

START = datetime(2026, 1, 1)
ANSWERS = {
    "SELECT id FROM t ORDER BY made DESC LIMIT 2": [2499, 2498],
    "SELECT id FROM t ORDER BY made DESC NULLS LAST, id LIMIT 1 OFFSET 1": [2498],
    "SELECT id FROM t WHERE made < '2026-01-02'::timestamp - interval '23:59:58' ORDER BY 1": [0, 1],
    "SELECT id FROM t WHERE (tenant, day) < (3, 1) ORDER BY tenant DESC, day DESC LIMIT 2": [30, 29],
    "SELECT id FROM t WHERE tenant IN (1, 2) ORDER BY day DESC, id LIMIT 3": [19, 29, 18],
    "SELECT id FROM t WHERE path::text LIKE '/123_' AND day > 7 ORDER BY id": [1238, 1239],
    "SELECT id FROM t WHERE code = '/7'": [7],
    "SELECT id FROM t WHERE path IS NULL": [],
    "SELECT id FROM t WHERE day = 9 ORDER BY id LIMIT 1 OFFSET 20": [209],
    "SELECT max(id) FROM t": [2499],
    "SELECT EXISTS (SELECT * FROM t WHERE id > 7) AND NOT EXISTS (SELECT 1 FROM t WHERE id < 0)": [True],
    "SELECT id FROM t WHERE id = 3 AND EXISTS (SELECT 1 FROM t b WHERE b.tenant > 1 AND b.day = 9)": [3],
    "SELECT coalesce(max(id), 0) - min(id) FROM t": [2499],
    "SELECT upper(path) FROM t WHERE id > 7 ORDER BY id LIMIT 1": ["/8"],
    "SELECT sum(day) FROM t WHERE tenant = 7 GROUP BY tenant": [45],
    "SELECT b.id FROM t a JOIN t b ON b.tenant = a.id AND b.day > 8 ORDER BY a.id LIMIT 2": [9, 19],
    "SELECT sum(b.day) FROM t b, t a WHERE b.tenant = a.id AND a.path = '/7'": [45],
    "SELECT (SELECT count(*) FROM t b WHERE b.tenant = t.id) FROM t WHERE id IN (249, 250) ORDER BY id": [10, 0],
    "UPDATE t SET n = abs(n) WHERE tenant = 4 AND day < 1 RETURNING id": [40],
    "SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE NOWAIT": [0],
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 60_000}
        running.settings["index.memory_bytes_max"] = 1 << 20
        with connected(running.start()) as client:
            again(lambda: client.execute("SELECT 1 FROM range(1)"))
            client.execute("""CREATE TABLE t (id int PRIMARY KEY, tenant int, day int, n int, made timestamp, path text,
                code bytea UNIQUE, body text); CREATE INDEX by_day ON t (tenant, day); CREATE INDEX ON t (made)""")
            with client.cursor().copy("COPY t FROM STDIN") as copy:
                for n in range(2500):
                    copy.write_row(
                        (n, *divmod(n, 10), 0, START + timedelta(seconds=n), f"/{n}", b"/%d" % n, "x" * 2000)
                    )
            client.execute("CREATE INDEX ON t (path DESC) WITH (buckets = 1)")
            wait_for(lambda: outcome(client, "SELECT count(*) FROM t") == "53200", "the table to outgrow its memory")
            yield running
            assert column(client, "CHECK TABLE t") == []


@pytest.fixture
def client(node):
    with connected(node) as connection:
        yield connection
        connection.execute("ROLLBACK")
        connection.execute("DELETE FROM t WHERE id >= 2500")


def column(client, text, *values):
    return [row[0] for row in client.execute(text, values or None)]


@contextmanager
def writing(node, text):
    """Another client repeats the statement, with a new id each time."""
    done = threading.Event()

    def write():
        with connected(node) as other:
            for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count(10_000)):
                other.execute(text.format(number))

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
    writer.result()


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
def test_indexes_answer_without_a_scan(client, level):
    client.execute(f"BEGIN ISOLATION LEVEL {level}")
    for text, answer in ANSWERS.items():
        assert column(client, text) == answer, text
    assert column(client, "SELECT id FROM t WHERE code > %b ORDER BY code LIMIT %s", b"/998", 5) == [999]
    assert column(client, "SELECT id FROM t WHERE made <= %s", START) == [0]
    assert ("index", "Index Scan using by_day on t") in client.execute("EXPLAIN SELECT * FROM t WHERE tenant = 1")
    client.execute("COMMIT")


def test_a_read_shows_the_writes_of_its_transaction(client):
    first = "SELECT id FROM t WHERE tenant = 1 ORDER BY day LIMIT 3"
    client.execute("BEGIN; DELETE FROM t WHERE tenant = 1 AND day < 6; SAVEPOINT s")
    client.execute("INSERT INTO t VALUES (3000, 1, -1), (3001, 1, 0); UPDATE t SET day = 20 WHERE id IN (16, 3000)")
    assert column(client, first) == [3001, 17, 18]
    client.execute("ROLLBACK TO s")
    assert column(client, first) == [16, 17, 18]


def test_reads_beside_a_writer_show_one_instant(node, client):
    client.execute("CREATE TABLE names (id int PRIMARY KEY); INSERT INTO names VALUES (500)")
    client.execute("INSERT INTO t VALUES (9999, 500, 0, 9999)")
    with writing(node, "UPDATE t SET n = {0} WHERE id = {0} - 1; INSERT INTO t VALUES ({0}, 500, 0, {0})"):
        for source in ("t", "t LEFT JOIN names ON names.id = tenant") * 20:
            (last, mark), before = client.execute(f"SELECT t.id, n FROM {source} ORDER BY t.id DESC LIMIT 2")
            assert mark == last and before in [(last - 1, last), (2499, 0)]


def test_reads_by_keys_and_ranges_see_a_commit_whole(node, client):
    client.execute("INSERT INTO t SELECT i, 800, i, 0 FROM range(3000, 3008) r(i)")
    with writing(node, "UPDATE t SET n = {0}, day = -day WHERE tenant = 800"):
        for test in (f"id IN {tuple(range(3000, 3009))}", "id >= 3000", "tenant = 800 ORDER BY day LIMIT 8") * 30:
            ids, marks = zip(*client.execute(f"SELECT id, n FROM t WHERE {test}"), strict=True)
            assert sorted(ids) == [*range(3000, 3008)] and len({*marks}) == 1


@pytest.mark.parametrize("binary", [False, True])
@pytest.mark.parametrize("count", [0, 1, 33, ROWS_MAX, ROWS_MAX + 1])
def test_pages_of_any_size_have_all_their_rows(client, binary, count):
    rows = [(n, START + timedelta(seconds=n), b"/%d" % n) for n in range(count)]
    for rest in (f"ORDER BY made LIMIT {count}", f"WHERE id < {count} ORDER BY id"):
        assert client.execute(f"SELECT id, made, code FROM t {rest}", binary=binary).fetchall() == rows


@pytest.mark.parametrize(
    ("meanwhile", "conflicts"),
    [
        ("INSERT INTO t SELECT 3000 + i, i, 50 FROM range(4, 40) r(i)", False),
        ("INSERT INTO t VALUES (3000, 3, 2)", False),
        ("INSERT INTO t VALUES (3000, 3, 50)", True),
        ("UPDATE t SET n = n + 1 WHERE id = 39", True),
    ],
)
@pytest.mark.parametrize(("last", "count"), [("COMMIT", 1), ("COMMIT", 201), ("SELECT n FROM t WHERE id = 0", 1)])
def test_only_a_change_within_a_read_range_is_a_conflict(node, client, meanwhile, conflicts, last, count):
    client.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert column(client, "SELECT id FROM t WHERE tenant = 3 ORDER BY day DESC LIMIT 1") == [39]
    client.execute(f"INSERT INTO t SELECT 4000 + i, 3, 60 FROM range({count}) r(i)")
    node.client().execute_command("SQL", meanwhile)
    assert (outcome(client, last) == "40001") == conflicts
    client.execute("COMMIT")
    assert column(client, "SELECT id FROM t WHERE id = 4000") == [4000] * (not conflicts)


def test_a_large_isolated_transaction_checks_only_new_reads_and_sees_one_state(node, client):
    def watches():
        with node.client() as keys:
            return keys.info("commandstats")["cmdstat_watch"]["calls"]

    def cost(text):
        before = watches()
        client.execute(text)
        return watches() - before

    client.execute("CREATE TABLE walked (id int PRIMARY KEY, n int)")
    client.execute("INSERT INTO walked SELECT i, 0 FROM generate_series(1, 6000) i")
    by_key, by_range = "SELECT n FROM walked WHERE id = {}", "SELECT n FROM walked WHERE id BETWEEN {0} AND {0} + 1"
    with connected(node) as other:
        for read in (by_key, by_range):
            other.execute(read.format(1))
            client.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            client.execute(read.format(1))
            first = cost(read.format(3))
            for low in range(0, 5000, 1000):
                client.execute(f"SELECT n FROM walked WHERE id IN {tuple(range(low, low + 1000))}")
            assert cost(read.format(5100)) <= first + 1
            other.execute("UPDATE walked SET n = n + 1 WHERE id = 5200")
            assert client.execute(read.format(5200)).fetchone()[0] > 0, "the earlier reads still hold"
            other.execute("UPDATE walked SET n = n + 1 WHERE id IN (1, 5300)")
            with pytest.raises(psycopg.errors.SerializationFailure):
                client.execute(read.format(5300))
            client.execute("ROLLBACK")
    client.execute("DROP TABLE walked")


def test_serializable_commits_neither_skew_nor_starve(node, client):
    def fill(number):
        with connected(node) as own:
            for at in itertools.count(3000 + number, 3):
                with suppress(psycopg.errors.SerializationFailure), own.transaction():
                    own.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                    if (count := column(own, "SELECT count(*) FROM t WHERE tenant BETWEEN 600 AND 602")[0]) >= 12:
                        return
                    own.execute("INSERT INTO t VALUES (%s, %s, %s)", [at, 600 + number, count])

    with writing(node, "INSERT INTO t VALUES ({0}, {0}, 0)"), ThreadPoolExecutor() as pool:
        list(pool.map(fill, range(3)))
    assert column(client, "SELECT day FROM t WHERE tenant BETWEEN 600 AND 602 ORDER BY day") == [*range(12)]


def test_consumers_claim_each_free_job_once(node, client):
    first = "SELECT id FROM t WHERE tenant = 700 ORDER BY day LIMIT {} FOR UPDATE SKIP LOCKED"

    def consume(test):
        with connected(node) as own:
            batches = iter(lambda: column(own, f"UPDATE t SET tenant = 701 WHERE id {test} RETURNING id"), [])
            return [*itertools.chain(*batches)]

    client.execute("INSERT INTO t SELECT i, 700, i FROM range(3000, 3060) r(i)")
    client.execute("BEGIN")
    assert column(client, first.format(20)) == [*range(3000, 3020)]
    with ThreadPoolExecutor() as pool:
        claimed = pool.map(consume, [f"= ({first.format(1)})", f"IN ({first.format(3)})"] * 2)
        assert sorted(itertools.chain(*claimed)) == [*range(3020, 3060)]


def test_a_rollback_of_definitions_restores_the_entries(node, client):
    def entries():
        return {key: keys.zrange(key, 0, -1) for key in keys.keys("sql:index:[uv]:order:*")}

    keys = node.client()
    client.execute("CREATE TABLE u (id int PRIMARY KEY, a int); CREATE INDEX by_a ON u (a)")
    client.execute("INSERT INTO u SELECT i, -i FROM range(20) r(i)")
    before = entries()
    for change in (
        "DELETE FROM u WHERE id > 9; CREATE INDEX ON u (a, id); DROP INDEX by_a",
        "ALTER TABLE u ALTER a TYPE text; ALTER TABLE u RENAME TO v",
        "DROP TABLE u; CREATE TABLE u (id text PRIMARY KEY); INSERT INTO u VALUES ('a'); CREATE INDEX ON u (id)",
    ):
        client.execute(f"BEGIN; {change}")
        assert entries() != before
        client.execute("ROLLBACK")
        assert entries() == before
    client.execute("ALTER TABLE u RENAME TO v")
    assert column(client, "SELECT id FROM v ORDER BY a LIMIT 1") == [19]
    client.execute("ALTER TABLE v DROP CONSTRAINT u_pkey, DROP a")
    assert entries() == {}


def test_a_large_table_leaves_memory_until_it_is_scanned(tmp_path):
    with Node(tmp_path, {"sql.unload_after_s": 1, "clients.deadline_ms": 60_000}, workers=1) as node:
        node.settings["sql.port"] = node.port + 9
        with connected(node.start()) as client:
            again(lambda: client.execute("SELECT 1 FROM range(1)"))
            for name, count in (("small", 7), ("large", 100)):
                client.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, body text)")
                client.execute(f"INSERT INTO {name} SELECT i, repeat('x', 100000) FROM range({count}) r(i)")
            for count in (99, 98):
                assert column(client, "SELECT count(*) FROM large") == [count + 1]
                wait_for(lambda: node.metric("table_rows") == 7, "only the large table to leave memory")
                client.execute("DELETE FROM large WHERE id >= %s", [count])
                assert column(client, "SELECT max(id) FROM large") == [count - 1]
            assert column(client, "SELECT count(*) FROM large") == [98]
