"""Statements by index run from cached plans and from the store, and give what duckdb gives."""

import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import redis

from tests.process.node import Node, wait_for
from tests.process.test_postgresql import again, connected

pytestmark = pytest.mark.process

VALUES = {
    "n smallint CHECK (n <> 7)": ["0", "7", "-3", "32767", "'5'", "5::bigint", "1.0"],
    "big bigint DEFAULT 1 + 1": ["0", "5", "9223372036854775807", "'-1'", "'x'"],
    "price numeric(6, 2)": ["1.5", "5", "0.005", "'1.50'", "-9999.99", "'1.499'", "'2.5'::numeric"],
    "exact numeric": ["0.1", "5", "1.50"],
    "d double precision": ["0.1", "5", "1e22", "'nan'", "'0.1'::float8"],
    "s varchar(3)": ["''", "'é'", "'Z'", "'5'", "'long'", "'a'::text"],
    "ok boolean": ["true", "false", "'t'", "'yes'"],
    "day date": ["'2026-03-01'", "'2026-02-28'::date", "'infinity'", "'2026-02-30'"],
    "since timestamp": ["'2026-03-01 10:00:00.250'", "'2026-03-01'::timestamp", "'2026-03-01T10:00+01'"],
    "seen timestamptz": ["'2026-03-01 10:00:00+01:00'::timestamptz", "'2026-03-01 09:00Z'", "'2026-03-01 10:00'"],
    "u uuid": [f"'{'A' * 32}'::uuid", f"'{'0' * 31}1'"],
    "doc jsonb": ["""'{"b":1,"a":2}'::jsonb""", "'1'"],
    "code char(2)": ["'a'", "'a '"],
}
COLUMNS = {name.split()[0]: values for name, values in VALUES.items()}
UNPLANNED = " AND abs(1) = 1"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 60_000}
        running.settings["index.memory_bytes_max"] = 1 << 20
        yield running.start()


@pytest.fixture
def client(node):
    with connected(node) as connection:
        again(lambda: connection.execute("SELECT 1 FROM range(1)"))
        yield connection
        connection.execute("ROLLBACK")
        connection.execute("DROP TABLE t")


def outcome(client, text):
    """The SQLSTATE, or the tag, the columns and the rows as they were sent."""
    result = client.pgconn.exec_(text.encode())
    if state := result.error_field(psycopg.pq.DiagnosticField.SQLSTATE):
        return state.decode()
    places = range(result.nfields)
    rows = [[result.get_value(row, at) for at in places] for row in range(result.ntuples)]
    columns = [(result.fname(at), result.ftype(at), result.fmod(at)) for at in places]
    return result.command_status, columns, rows if "ORDER" in text else sorted(rows, key=repr)


def random_statement(rng):
    """It has a place for a further condition."""

    def value(name):
        return rng.choice([*COLUMNS[name], "NULL"])

    def expression(name):
        forms = [name, value(name), f"coalesce({name}, {value(name)})"]
        if name in (numbers := [*COLUMNS][:5]):
            forms += [f"{name} {sign} {rng.choice([value(name), rng.choice(numbers)])}" for sign in "+-*"]
        return rng.choice(forms + [f"s || {value('s')}"] * (name == "s"))

    def condition():
        name = rng.choice([*COLUMNS][:-2])
        tests = [f"{sign} {expression(name)}" for sign in ("=", "<>", "<", ">=")]
        tests += ["IS NULL", f"NOT IN ({value(name)}, {value(name)})", f"BETWEEN {value(name)} AND {value(name)}"]
        return rng.choice(["{}", "{}", "NOT {}", "({}) IS NOT TRUE", "({} OR ok)"]).format(
            f"{name} {rng.choice(tests)}"
        )

    name, indexed = rng.choice([*COLUMNS]), rng.choice(["price", "seen", "u", "s"])
    where = rng.choice([f"t.id = {rng.randrange(7)}", "id IN (0, 1, 2, 3, 4, 5, 5)", f"{indexed} = {value(indexed)}"])
    where = f"WHERE {where}{rng.choice(['', f' AND {condition()}'])}@"
    order = f"{rng.choice(['2', *COLUMNS][:-2])} {rng.choice(['', 'DESC'])} {rng.choice(['', 'NULLS FIRST'])}"
    return rng.choice(
        [
            f"SELECT * FROM t {where} ORDER BY {order}, id LIMIT {rng.randrange(6)} OFFSET {rng.randrange(2)}",
            f"SELECT {name} AS x, doc, seen, price, u, {condition()} AS y, 1 AS z FROM t {where} ORDER BY id",
            f"SELECT count(*) FROM t {where}",
            f"SELECT ok, {rng.choice(['sum', 'avg', 'min', 'count'])}({name}) FROM t {where} GROUP BY ok ORDER BY ok",
            f"UPDATE t SET {name} = {expression(name)} {where} RETURNING id, {name}",
        ]
    )


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "1"))))
def test_a_plan_gives_what_duckdb_gives(node, client, seed):
    rng, keys, wrong = random.Random(seed), node.client(), {}
    client.execute(f"SET TimeZone = '{'Europe/Berlin' if seed % 2 else 'UTC'}'")
    client.execute(f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(VALUES)})")
    for name in ("price", "seen", "u", "s"):
        client.execute(f"CREATE INDEX ON t ({name})")
    for number in range(6):
        client.execute(f"INSERT INTO t (id) VALUES ({number})")
        for name in rng.sample([*COLUMNS], 10):
            outcome(client, f"UPDATE t SET {name} = {rng.choice(COLUMNS[name][:2])} WHERE id = {number}")

    def on_port(text):
        client.execute("BEGIN")
        found = outcome(client, text)
        client.execute("ROLLBACK")
        return found

    def by_command(text):
        try:
            return repr(keys.execute_command("SQL", text))
        except redis.ResponseError:
            return "error"

    for text in (random_statement(rng) for _ in range(50)):
        run = by_command if text.startswith("SELECT") and rng.random() < 0.3 else on_port
        if (planned := run(text.replace("@", ""))) != (computed := run(text.replace("@", UNPLANNED))):
            wrong[text] = planned, computed
    assert not wrong, "\n".join(map(repr, wrong.items()))


def test_compiled_aggregates_have_duckdb_s_types_and_rounding(node, client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, big bigint, exact numeric, price numeric(6, 2), d float8)")
    values = "i, i, i * 0.000000000000001, i / 4.0, i / 8.0"
    client.execute(f"INSERT INTO t SELECT {values} FROM generate_series(0, 39) i")
    keys = node.client()
    for call in ("sum(id)", "sum(big)", "sum(price)", "avg(exact)", "avg(d)", "max(price)", "sum(id + 1) + 1 AS n"):
        for rest in ("id IN (0, 2, 3, 4)@", "id IN (0, 2, 4, 5)@", "id < 40@ GROUP BY id ORDER BY id"):
            planned, computed = (f"SELECT {call} FROM t WHERE {rest}".replace("@", end) for end in ("", UNPLANNED))
            assert outcome(client, planned) == outcome(client, computed), planned
            assert keys.execute_command("SQL", planned) == keys.execute_command("SQL", computed), planned


def test_a_plan_follows_its_table_and_its_transaction(client):
    def rows(code):
        return client.execute(f"SELECT * FROM t WHERE code = '{code}' ORDER BY id").fetchall()

    client.execute("CREATE TABLE t (id int PRIMARY KEY, code text); CREATE INDEX by_code ON t (code)")
    client.execute("INSERT INTO t VALUES (1, 'a'), (2, 'a'), (3, 'b')")
    assert (rows("a"), rows("b")) == ([(1, "a"), (2, "a")], [(3, "b")])
    client.execute("BEGIN; UPDATE t SET code = 'b' WHERE code = 'a' AND id > 1; DELETE FROM t WHERE id = 3")
    assert (rows("a"), rows("b")) == ([(1, "a")], [(2, "b")])
    client.execute("ROLLBACK")
    client.execute("ALTER TABLE t ADD n int DEFAULT 4")
    assert rows("b") == [(3, "b", 4)]
    client.execute("DROP INDEX by_code")
    assert rows("b") == [(3, "b", 4)]


def test_a_statement_may_be_large_if_its_tokens_are_few(node, client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, body text)")
    long = f"SELECT id FROM t /* it's */ WHERE id = 1 AND body IN (E'\\'', '{'+1' * (1 << 20)}')"
    assert client.execute(long).fetchall() == node.client().execute_command("SQL", long)[1:] == []
    for start in ("1", "$$'$$", "/* /* */ ' */ 1"):
        assert outcome(client, f"SELECT {start}{'+1' * (1 << 19)} --'") == "54000"


def test_a_lost_right_stops_the_next_statement(node, client):
    keys, read, write = node.client(), "SELECT n FROM t WHERE id = 1", "UPDATE t SET n = 1 WHERE id = 1"
    client.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
    keys.execute_command("ACL", "SETUSER", "ann", "on", "nopass", "~*", "+@all")
    with psycopg.connect(f"host=127.0.0.1 port={node.port + 9} user=ann password=x", autocommit=True) as ann:
        for rule, refused in (("~*", []), ("%R~*", [write]), ("~other", [read, write]), ("~*", [])):
            keys.execute_command("ACL", "SETUSER", "ann", "resetkeys", rule)
            assert [text for text in (read, write) * 2 if outcome(ann, text) == "42501"] == refused * 2


def test_the_rows_of_a_query_are_those_of_one_instant(node, client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, bank int, n int); CREATE INDEX ON t (bank)")
    client.execute("INSERT INTO t VALUES (1, 1, 0), (2, 1, 0), (3, 1, 0), (4, 1, 0)")
    done = threading.Event()

    def write():
        with connected(node) as other:
            while not done.is_set():
                other.execute("UPDATE t SET n = n + 1 WHERE bank = 1")

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            for where in ("bank = 1", "id IN (1, 2, 3, 4)") * 30:
                found = client.execute(f"SELECT n FROM t WHERE {where}").fetchall()
                assert found == found[:1] * 4
                joined = client.execute("SELECT a.n - b.n FROM t a JOIN t b ON b.id = a.bank WHERE a.id = 3")
                assert joined.fetchall() == [(0,)]
        finally:
            done.set()
    writing.result()


def test_a_table_beyond_memory_is_read_by_index_trimmed_and_emptied(client):
    client.execute("CREATE TABLE t (id int PRIMARY KEY, slug text UNIQUE, body text)")
    with client.cursor().copy("COPY t FROM STDIN") as copy:
        for number in range(300):
            copy.write_row((number, f"s{number}", "x" * 30_000))
    wait_for(lambda: outcome(client, "SELECT count(*) FROM t") == "53200", "the table to outgrow its memory")
    for where in ("id = 7", "slug = 's7'", "slug IN ('s7', 's8') AND upper(slug) LIKE '%7'"):
        assert client.execute(f"SELECT id FROM t WHERE {where}").fetchall() == [(7,)]
    for text, value in {  # duckdb would need the whole table for these
        "SELECT b.id FROM t a JOIN t b ON b.slug = a.slug WHERE a.id = %s": 7,
        "SELECT a.id FROM t a JOIN t b ON b.id = a.id WHERE b.slug = %s": "s7",
        "SELECT a.id FROM t a JOIN t b ON b.id = a.id JOIN t c ON c.slug = b.slug WHERE c.id = %s": 7,
        "SELECT id FROM t WHERE id = ANY(%s) FOR UPDATE": [7, *range(1_000, 2_000)],
        "UPDATE t SET body = (CASE WHEN id = 7 THEN 'a' END)::varchar(1) WHERE id = ANY(%s) RETURNING id": [7],
    }.items():
        assert client.execute(text, [value]).fetchall() == [(7,)]
    assert client.execute("UPDATE t SET body = upper(slug) WHERE id = 7 RETURNING body").fetchall() == [("S7",)]
    assert outcome(client, "DELETE FROM t WHERE id < (SELECT avg(id) FROM t)") == "53200"
    client.execute("BEGIN; INSERT INTO t (id) VALUES (-30); DELETE FROM t WHERE id = 0")
    assert client.execute("DELETE FROM t WHERE id % 30 = 0").rowcount == 10
    client.execute("COMMIT")
    assert client.execute("SELECT id FROM t WHERE slug IN ('s30', 's31')").fetchall() == [(31,)]
    client.execute("TRUNCATE t")
    assert client.execute("CHECK TABLE t").fetchall() == client.execute("SELECT 1 FROM t WHERE id = 7").fetchall() == []


def test_sequences_are_called_only_for_the_returned_rows_and_in_their_order(client):
    client.execute("CREATE TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) VALUES (5), (7), (6), (8)")
    for text, wanted in (
        ("n, nextval('t_id_seq') FROM t ORDER BY n DESC LIMIT 2", [(8, 5), (7, 6)]),
        ("* EXCLUDE (id), nextval('t_id_seq') FROM t ORDER BY 1 LIMIT 1 OFFSET 1", [(6, 8)]),
        ("nextval('t_id_seq'), lastval() FROM t ORDER BY n LIMIT 1 FOR UPDATE", [(9, 9)]),
        ("drawn, drawn FROM (SELECT nextval('t_id_seq') AS drawn FROM t LIMIT 2) s", [(10, 10), (11, 11)]),
        ("currval('t_id_seq') FROM t", [(11,)] * 4),
    ):
        assert client.execute(f"SELECT {text}").fetchall() == wanted, text
    for other in ("currval('t_id_seq')", "lastval()", "COLUMNS('n') + 1"):
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="nextval"):
            client.execute(f"SELECT nextval('t_id_seq'), {other} FROM t ORDER BY n")
