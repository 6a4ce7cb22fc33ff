"""Every way to a table's rows gives what a scan gives. EXPLAIN and the metrics tell which way a statement takes."""

import os

import psycopg
import pytest
import redis

from tests.process.node import Node, wait_for
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_ordered import writing
from tests.process.test_sql_plans import outcome
from tests.sql.random_accesses import AccessScript

pytestmark = pytest.mark.process

SCHEMA = """CREATE TABLE lines (house int, bill int, line int, item int, amount numeric(6, 2), made timestamptz,
    CONSTRAINT by_bill PRIMARY KEY (house, bill, line)); CREATE INDEX by_time ON lines (made);
CREATE TABLE stock (depot int, article int, n int, CONSTRAINT by_article PRIMARY KEY (depot, article));
CREATE TABLE kinds (kind int, total int); INSERT INTO kinds VALUES (1, 0);
INSERT INTO lines SELECT 1, i / 10, i % 10, i % 50, 1.25, '2001-01-01' FROM generate_series(0, 2099) i;
INSERT INTO stock SELECT 1, i, 0 FROM generate_series(0, 49) i;
CREATE TABLE tags (id int PRIMARY KEY, tag text DEFAULT upper('a'), n int); INSERT INTO tags VALUES (1, 'a', 1);
CREATE TABLE sizes (id int PRIMARY KEY, n int CHECK (abs(n) < 9)); INSERT INTO sizes VALUES (1, 1);
CREATE TABLE signs (n int, sign int GENERATED ALWAYS AS (sign(n)) STORED);
CREATE TABLE notes (body text) WITH (prefix = 'n:')"""
BILLS = "(house, bill) IN ((1, 2), (1, 7))"
WAYS = {  # the indexes, then the scanned tables, then the evaluator
    "SELECT n FROM stock WHERE depot = 1 AND (article = 7 OR article = 8)": "by_article compiled",
    "SELECT n FROM stock WHERE (depot, article) IN ((1, 2), (2, 1)) FOR UPDATE": "by_article compiled",
    "SELECT n FROM stock WHERE depot = 1 FOR UPDATE NOWAIT": "by_article DuckDB",
    "SELECT abs(n) FROM stock WHERE depot = 1": "by_article DuckDB",
    "SELECT * EXCLUDE (n) FROM stock WHERE depot = 1": "by_article DuckDB",
    "SELECT n FROM stock WHERE article = 1": "stock DuckDB",
    "SELECT item FROM lines WHERE house = 1": "lines DuckDB",
    "SELECT bill FROM lines WHERE house = 1 ORDER BY bill LIMIT 1 FOR UPDATE": "by_bill compiled",
    f"SELECT bill, sum(amount), avg(item) FROM lines WHERE {BILLS} GROUP BY bill": "by_bill compiled",
    f"SELECT DISTINCT item FROM lines WHERE {BILLS} ORDER BY 1": "by_bill compiled",
    """SELECT count(DISTINCT article) FROM stock, lines WHERE house = 1 AND bill < 30 AND bill >= '30' - 20
        AND depot = 1 AND article = item AND n < 5""": "by_bill by_article compiled",
    "SELECT item FROM lines WHERE house = 2 OR made > now()": "by_bill by_time DuckDB",
    "SELECT item FROM lines WHERE made > date_trunc('day', now()) - interval '1 month'": "by_time DuckDB",
    "SELECT item FROM lines WHERE house = 1 AND bill < 1.5e0": "by_bill DuckDB",
    "SELECT item FROM lines WHERE house = ' 2'": "by_bill DuckDB",
    "SELECT item FROM lines WHERE house > 1 + random()": "lines DuckDB",
    "SELECT item FROM lines JOIN kinds ON kind = line WHERE house = 1 AND bill < 3": "by_bill kinds DuckDB",
    "SELECT n FROM lines, stock WHERE house = depot AND depot = 1 AND article = 1": "by_article lines DuckDB",
    "SELECT body FROM notes WHERE key = 'n:1' OR key = 'n:2'": "key compiled",
    "SELECT upper(body) FROM notes WHERE key = 'n:1' OR key = 'n:2'": "key DuckDB",
    "UPDATE notes SET body = 'a' WHERE key = 'n:1'": "key compiled",
    f"UPDATE lines SET amount = amount + '1' WHERE {BILLS}": "by_bill compiled",
    f"UPDATE lines SET item = abs(item) WHERE {BILLS}": "by_bill DuckDB",
    "DELETE FROM stock WHERE n = 0": "stock DuckDB",
    "INSERT INTO kinds VALUES (2, 2)": "compiled",
    "INSERT INTO kinds SELECT article, n FROM stock WHERE depot = 1": "by_article DuckDB",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 60_000}
        with connected(running.start()) as client:
            again(lambda: client.execute("SELECT 1 FROM range(1)"))
            for text in SCHEMA.split(";"):
                client.execute(text)
        yield running


@pytest.fixture
def client(node):
    with connected(node) as connection:
        yield connection
        connection.execute("ROLLBACK")


def way(client, text, parameters=None):
    places = {"index": 3, "scan": 3, "evaluator": 0}
    rows = client.execute(text, parameters)
    return " ".join(dict.fromkeys(value.split()[places[key]].rstrip(":") for key, value in rows if key in places))


def test_the_metrics_count_each_statement_by_its_way(node, client):
    def counts():
        return [node.metric(f"sql_{name}_statements_total") for name in ("compiled", "duckdb", "scan")]

    def after_a_scan():
        scans = counts()[2]
        client.execute("SELECT n FROM stock")
        wait_for(lambda: counts()[2] > scans, "the scan to be counted")
        return counts()

    wait_for(lambda: counts()[1] >= 3, "the first statements to be counted")
    before = after_a_scan()
    for selected in ("n", "n", "n", "abs(n)", "abs(n)"):
        client.execute(f"SELECT {selected} FROM stock WHERE depot = 1")
    client.execute("DELETE FROM stock WHERE depot = 2; EXPLAIN SELECT n FROM stock")
    assert [now - earlier for now, earlier in zip(after_a_scan(), before, strict=True)] == [4, 2, 1]


@pytest.mark.parametrize(("text", "expected"), WAYS.items())
def test_explain_names_the_way_that_runs(client, text, expected):
    assert way(client, f"EXPLAIN {text}") == expected
    client.execute("BEGIN")
    assert way(client, f"EXPLAIN ANALYZE {text}") == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("INSERT INTO tags (id) VALUES (2)", "a default is not simple"),
        ("INSERT INTO tags VALUES (2, DEFAULT, 1)", "a default is not simple"),
        ("UPDATE tags SET tag = DEFAULT WHERE id = 1", "a default is not simple"),
        ("INSERT INTO tags VALUES (2, 'b', abs(1))", "a value of VALUES is not simple"),
        ("INSERT INTO tags VALUES (1, 'b') ON CONFLICT (id) DO UPDATE SET n = abs(1)", "ON CONFLICT is not simple"),
        ("DELETE FROM tags WHERE id = 1 RETURNING abs(n)", "RETURNING is not simple"),
        ("DELETE FROM tags USING sizes WHERE tags.id = 1 AND sizes.id = 1", "it has further tables"),
        ("UPDATE sizes SET n = 2 WHERE id = 1", "a check is not simple"),
        ("INSERT INTO signs VALUES (2)", "a generated column is not simple"),
        ("INSERT INTO tags VALUES (2, 'b')", None),
        ("DELETE FROM sizes WHERE id = 1", None),
    ],
)
def test_explain_names_each_clause_of_a_write_that_needs_duckdb(client, text, reason):
    def evaluators(prefix):
        return [value for key, value in client.execute(f"{prefix} {text}") if key == "evaluator"]

    planned = evaluators("EXPLAIN")
    assert [value for value in planned if value != "compiled"] == [f"DuckDB: {reason}"] * bool(reason)
    client.execute("BEGIN")
    assert evaluators("EXPLAIN ANALYZE") == planned


def test_explain_says_why_a_table_is_scanned(client):
    def reason(where):
        return dict(client.execute(f"EXPLAIN SELECT item FROM lines WHERE {where}").fetchall())["scan"]

    assert reason("item = 1") == "Seq Scan on lines: no index serves its conditions"
    assert reason("house = 1") == "Seq Scan on lines: its index finds too many rows"
    client.execute("SET enable_indexscan = false")
    assert reason("house = 2") == "Seq Scan on lines: enable_indexscan is off"


def test_an_unverified_operation_is_shown_counted_and_refused_in_definitions(node, client):
    def unverified(selected):
        rows = client.execute(f"EXPLAIN SELECT {selected} FROM kinds")
        return [value for key, value in rows if key == "unverified"]

    assert unverified("length(kind::bit), bit_count(kind::bit)") == ["length(bit)", "bit_count(bit)"]
    assert unverified("kind / 2, round(kind::float8, 1), list_transform([kind], lambda n: n + 1), ARRAY[]::int[]") == []
    client.execute("SELECT length(kind::bit) FROM kinds")
    wait_for(lambda: node.metric("sql_unverified_statements_total") == 1, "the statement to be counted")
    for part in (
        "CHECK (length(n::bit) > 1)",
        "m int DEFAULT length(1::bit)",
        "m int GENERATED ALWAYS AS (length(n::bit)) STORED",
    ):
        for text in (f"CREATE TABLE bits (n int, {part})", f"ALTER TABLE sizes ADD {part}"):
            with pytest.raises(psycopg.errors.FeatureNotSupported, match=r"length\(bit\) is not supported in a def"):
                client.execute(text)
    client.execute("CREATE TABLE bits (n int[] DEFAULT ARRAY[]::int[] CHECK (length(n) < 3 AND list_sum(n) < 9))")
    client.execute("DROP TABLE bits")


def test_explain_writes_only_with_analyze(node, client):
    write, read = (
        "UPDATE stock SET n = n + %s WHERE depot = 1 AND article = 49",
        "SELECT n FROM stock WHERE article = 49",
    )
    assert ("write", "Update on stock") in client.execute(f"EXPLAIN {write}", [5])
    assert client.execute(read).fetchall() == [(0,)]
    assert way(client, f"EXPLAIN ANALYZE {write}", [5]) == "by_article compiled"
    assert [b"evaluator", b"compiled"] in node.client().execute_command("SQL", f"EXPLAIN {write % 1}")
    with pytest.raises(redis.ResponseError, match="PostgreSQL port"):
        node.client().execute_command("SQL", f"EXPLAIN ANALYZE {write % 1}")
    assert node.client().execute_command("SQL", read)[1:] == [[5]]
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        client.execute(f"BEGIN READ ONLY; EXPLAIN ANALYZE {write % 1}")


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_rows_from_an_index_agree_with_the_snapshot_beside_them(node, client, level):
    text = "SELECT total - (SELECT count(*) FROM stock WHERE depot > 7) FROM kinds"
    change = "INSERT INTO stock VALUES (8, {}); UPDATE kinds SET total = 1; COMMIT;"
    with writing(node, f"BEGIN; {change} DELETE FROM stock WHERE depot = 8; UPDATE kinds SET total = 0"):
        client.execute(f"SET default_transaction_isolation = '{level}'")
        for _ in range(15):
            assert client.execute(text).fetchall() == [(0,)]


def test_a_split_query_joins_rows_from_an_index(client):
    client.execute("CREATE TABLE wide (thing int, body text)")
    client.execute("INSERT INTO wide SELECT i % 4, repeat('x', 60000) FROM generate_series(1, 200) i")
    for join, count in (("JOIN", 100), ("LEFT JOIN", 102)):
        text = f"SELECT count(*) FROM stock {join} wide ON thing = article WHERE depot = 1 AND article BETWEEN 2 AND 5"
        assert client.execute(text).fetchall() == [(count,)]
        assert {"merge", "index", "analyzed"} <= dict(client.execute(f"EXPLAIN ANALYZE {text}").fetchall()).keys()
    client.execute("DROP TABLE wide")


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "1"))))
def test_every_access_gives_what_a_scan_gives(client, seed):
    script, wrong, errors = AccessScript(seed), {}, 0
    client.execute("DROP TABLE IF EXISTS t, pairs, plain")
    for text in script.setup():
        client.execute(text)
    own_writes = (
        "UPDATE t SET a = 1, word = 'a' WHERE id < 4; DELETE FROM t WHERE id = 9; INSERT INTO t VALUES (99, 1, 1)"
    )
    for start in ("", f"; SET LOCAL TimeZone = 'Europe/Berlin'; {own_writes}", "ISOLATION LEVEL SERIALIZABLE"):
        client.execute(f"BEGIN {start}; SAVEPOINT s")
        for text in (script.statement() for _ in range(50)):
            planned = outcome(client, text)
            client.execute("ROLLBACK TO s; SET enable_indexscan = off")
            if planned != (scanned := outcome(client, text)):
                wrong[text] = planned, scanned
            errors += isinstance(scanned, str)
            client.execute("ROLLBACK TO s")
        client.execute("ROLLBACK")
    assert not wrong, "\n".join(map(repr, wrong.items()))
    assert errors < 10
