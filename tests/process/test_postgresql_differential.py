"""The same statements go to a real PostgreSQL and to the SQL port, and must give the same rows or the same error."""

import asyncio
import datetime
import os
import random
import re
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest
from psycopg.types.numeric import Float4

from tests.process.node import ROOT, Node
from tests.process.postgresql import postgresql
from tests.process.test_postgresql import again, connected
from tests.seeds import SEED, rounds
from tests.sql import damaged_texts, random_times
from tests.sql.compared_scripts import Comparison
from tests.sql.random_orders import OrderScript
from tests.sql.random_ranges import range_scripts
from tests.sql.random_statements import Generator, Scope, clause
from tests.sql.random_tables import Script, Statement, numeric_script

pytestmark = pytest.mark.process

COLUMNS = "n bigint, i integer, f double precision, p numeric(30, 18), s text, d date, t timestamp, z timestamptz"
ROWS = [
    ("7", "7", "2.5", "0.000000000012", "my_table", "2026-01-01", "2026-01-15 23:30:10.25", "2026-01-15 23:30:00+00"),
    ("-2", "2", "0.1", "1.5", "myXtable", "2026-07-31", "2026-07-01 00:00:00", "2026-07-01 22:00:00.5+00"),
    ("4", "4", "-3.5", "0", "50%\\", "infinity", "-infinity", "infinity"),
    (None, None, None, None, "", None, None, None),
]
CONSTANTS = r"""7 / 2; -7 / 2; 7.0 / 2; (1767225661 / 60) * 60; 1 / 0; 1.0 / 0; 1::float8 / 0; 1 % 0; -7 % 2; 2 ^ 3;
0.000451::numeric; '123456789012345678.123456789'::numeric; 1.005::numeric(4, 2); 2.5::int; '12.7'::int; round(2.5);
round(2.5::float8); 2147483647 + 1; 'a_b' LIKE 'a\_b'; 'axb' LIKE 'a\_b'; 'A%' NOT ILIKE 'a\%'; 'abc' ~ 'b';
'abc' SIMILAR TO 'a_c'; 'abc' SIMILAR TO 'a.c'; 'abc'::varchar(2); 'a' || NULL; concat('a', NULL); greatest(1, NULL);
substring('hello' from 2 for 3); date '2026-03-01' - date '2026-01-01'; date '2026-01-31' + interval '1 month';
extract(month from date '2026-05-01') / 3; 'infinity'::date; '-infinity'::timestamptz; date '0001-01-01' - 1;
'2026-01-15T23:30:00Z'::timestamptz::date; '2026-01-16 00:00'::timestamptz; 1 /* /* */ ' */ + 1;
1.01::numeric / 2::numeric; round(1.005::numeric * 3::numeric, 2);
round(7) / 2; sign(-7) / 2; substring('hello', -1, 3); substr('hello', -2); 16777217::float; CAST(16777217 AS float);
16777217::real::int; interval '-1 day 2 hours'; 32767::smallint + 1; 32767::smallint + 1::smallint; '{1,NULL}'::int[];
'{A0EEBC999C0B4EF8BB6D6BB9BD380A11}'::uuid; 'a0eebc99'::uuid; '\xDEADbeef'::bytea; 'a\\b\001'::bytea; '\xabc'::bytea;
'\x00ff'::bytea::text; length('\x00ff'::bytea); '\x00'::bytea || '\x0102'; '\x0102'::bytea = '\x0102'; '{'::jsonb;
'{"bb": 1.50, "c": [1e2,null], "c":"é"}'::jsonb; '{"b":1,  "a":2}'::json; '{"a":{"y":1,"x":[2]}}'::jsonb -> 'a';
'{"a":1,"b":2}'::jsonb = '{"b": 2, "a": 1}'; '{"\\x0001",NULL}'::bytea[]"""
MEANINGS = r"""SELECT (n, i) > (4, 3), (n, s) <= (7, 'my_table'), (n, 1) = (n, 1), (n, 1) <> (n, 2), (n, s) IS NOT NULL,
(n, i) IS NULL, (n, 1) IN ((7, 1), (NULL, 2)), (n, 1) NOT IN ((7, 1), (4, NULL)), (n, i) BETWEEN (4, 4) AND (7, 0)
FROM a ORDER BY key; SELECT '2026-10-26'::timestamptz - z, z - '2026-01-01', z - t
FROM a WHERE i IN (2, 7) ORDER BY key;
SELECT E'caf\u00e9\'\\', e'\x41' FROM a WHERE n = 7; SELECT generate_series(1, i) + 1 FROM a WHERE i = 2;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY n::numeric(4, 0)) FROM a WHERE n > 0;
SELECT s ~ 'X' FROM a ORDER BY key;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY x) FROM (VALUES (1.1), (1.2)) AS v (x);
SELECT now() = current_timestamp, localtimestamp = now()::timestamp, current_date = now()::date FROM a WHERE n = 7;
SELECT now > '2020-01-01' FROM (SELECT now()) AS s; SELECT count(*) FROM a GROUP BY current_date ORDER BY now();
SELECT n FROM public.a AS public WHERE EXISTS (SELECT 1 FROM public.a WHERE public.a.i = -public.n)"""
# Each of these holds at any time, so midnight may pass between the two servers' answers.
TODAY = """SELECT current_date = (now() AT TIME ZONE '{zone}')::date, localtimestamp = now() AT TIME ZONE '{zone}';
SELECT localtime = localtimestamp::time, date_trunc('day', now()) = current_date, date(now()) = current_date;
SELECT to_char(now(), 'YYYY-MM-DD') = current_date::text, extract(doy from now()) = extract(doy from current_date);
SELECT age(current_date), age(current_date::timestamp), age(current_date::timestamptz), age(current_date - 1);
SELECT age(d) = age(current_date, d), age(t) = age(current_date, t), age(z) = age(current_date, z) FROM a WHERE n = 7;
CREATE TABLE days (id int PRIMARY KEY, d date DEFAULT now(), t timestamp DEFAULT current_date CHECK (age(t) = '0 s'),
g interval DEFAULT age(current_date::timestamp)); BEGIN; INSERT INTO days (id) VALUES (1);
INSERT INTO days (id, d, g) VALUES (2, now(), age(current_date::timestamp));
SELECT d = current_date, t = current_date, g FROM days; COMMIT; DROP TABLE days"""
GRAMMAR = """INSERT INTO w (key, n) VALUES ('w:1', 1), ('w:2', 2), ('w:3', 3); DELETE FROM w LIMIT; DELETE FROM w ORDER;
UPDATE w SET n = SELECT 4; DELETE FROM w WHERE SELECT true; DELETE FROM w WHERE (SELECT true) LIMIT 1;
DELETE FROM w WHERE n = 1, true; INSERT INTO w (key, n) VALUES ('w:4', SELECT 4); UPDATE w SET (n, code) = (1, 'a', 2);
INSERT INTO w (key, n) VALUES ('w:5', 5) ON CONFLICT (key) DO UPDATE SET n = 1 2; UPDATE w SET (n, n) = (1, 2);
UPDATE ONLY w x SET (n, code) = (x.n + 6, 'a'), (ok) = ROW(true) WHERE key = 'w:1'; DELETE FROM ONLY w WHERE n = 3;
DELETE FROM public.w AS public WHERE EXISTS (SELECT 1 FROM public.a WHERE a.i = public.n AND a.n < 0);
SELECT key, n, code, ok FROM w ORDER BY key"""
ARRAYS = r"""{"open", "paid"}; {a\,b,c}; {"a" ,"b"}; { a b , c\ }; {NULL, null ,"NULL",\NULL}; {""," "}; { }; {"a\"\\"};
{it''s,[x]}; [1:2]={a,b}; [1:3]={a,b}; {a,}; {,a}; {a,,b}; {"a"b}; {a"b"}; {"a" "b"}; {"a}; {a}}; {a} b; {a\}"""
EXPRESSIONS = r"""n / 2; i / 2; n / 2.0; f / 2; n / (i - i); round(f); p::numeric; f::numeric; n::numeric / 2;
round(f::numeric / 3, 2); s LIKE 'my\_table'; s LIKE '%\%\\'; 'my_table' LIKE s || '%'; d; t; z; z::date;
date_trunc('day', z); z::timestamp; t::timestamptz; z AT TIME ZONE 'Asia/Tokyo'; z > '2026-01-16'; ARRAY[n, i];
sum(n) OVER (ORDER BY key) / 2; rank() OVER (ORDER BY n DESC); n = '7.4'; n IN ('7', '4.1');
f::numeric(3, 1) >= '2.54'; s = '7.4'; substr(s, n::int); substr(s, n::int, 4);
round(n * 0.15 / 2, 2); round(avg(i) OVER (ORDER BY key)); p * '1.5'; round(1.005 / f::numeric(3, 1), 12); p / 0"""
QUERIES = r"""SELECT n FROM a ORDER BY n DESC; SELECT n FROM a ORDER BY n; SELECT n FROM a ORDER BY n DESC NULLS LAST;
SELECT array_agg(n ORDER BY n DESC) FROM a; SELECT sum(n) / 2, sum(i) / 2, count(*) / 3, avg(n), sum(p) FROM a;
WITH b AS (SELECT sum(n) AS total, sum(i) AS small FROM a) SELECT total / 2, small / 2, (SELECT sum(total) / 2 FROM b)
FROM b; SELECT i / 3, sum(n) FROM a GROUP BY i / 3 HAVING sum(n) / 2 < 3.5 ORDER BY sum(n) / 5, 1;
SELECT extract(second from t), extract(hour from z), extract(epoch from z), extract(dow from d) / 7 FROM a WHERE n = 7;
SELECT relname FROM pg_class WHERE relname LIKE 'pg\_class'; SELECT (SELECT n FROM a); SELECT missing FROM a;
SELECT x FROM (VALUES (1), (NULL)) AS v (x), pg_namespace WHERE nspname = 'public' ORDER BY x DESC NULLS LAST;
SELECT x FROM (VALUES (1), (NULL)) AS v (x), pg_namespace WHERE nspname = 'public' ORDER BY x DESC;
SELECT * FROM unnest(ARRAY[1, 2], '{a}'::text[]) AS u (n, s);
SELECT * FROM unnest(ARRAY[1], ARRAY[2, 3]) WITH ORDINALITY;
SELECT x, y FROM a, unnest(ARRAY[n, i], ARRAY[s]) AS u (x, y) ORDER BY x, y"""
SESSION = """SET LOCAL statement_timeout = '9s'; SHOW statement_timeout; BEGIN; SET LOCAL statement_timeout = '9s';
SHOW statement_timeout; SET application_name = 'kept'; COMMIT; SHOW statement_timeout; SHOW application_name; BEGIN;
SET TIME ZONE 'asia/tokyo'; SAVEPOINT one; SET LOCAL TIME ZONE -7; SELECT z FROM a WHERE n = 7; ROLLBACK TO one;
SHOW timezone; SELECT current_setting('TimeZone'); ROLLBACK TO two; SELECT 1; ROLLBACK; SHOW timezone;
SET TIME ZONE 'Nowhere'; SET TIME ZONE INTERVAL '+05:45' HOUR TO MINUTE; SELECT z FROM a WHERE n = 7;
SELECT set_config('TimeZone', 'America/New_York', false); SELECT z FROM a WHERE n = 7; RESET TIME ZONE;
SELECT z FROM a WHERE n = 7; BEGIN; DECLARE c CURSOR FOR /* all */ SELECT n FROM a ORDER BY n; MOVE 1 IN c;
FETCH 2 FROM c; FETCH ALL FROM c; COMMIT; FETCH 1 FROM c"""
MODES = r"""BEGIN ISOLATION LEVEL SERIALIZABLE, READ ONLY; SHOW transaction_isolation; RESET ALL; SELECT 1;
SELECT current_setting('transaction_isolation'); SHOW transaction_read_only; SAVEPOINT s; DELETE FROM w; ROLLBACK TO s;
DROP TABLE w; ROLLBACK TO s; SELECT n FROM w FOR UPDATE; ROLLBACK TO s; SET TRANSACTION READ WRITE; ROLLBACK TO s;
SET transaction_isolation = 'read committed'; ROLLBACK TO s; DISCARD ALL; ROLLBACK; BEGIN ISOLATION LEVEL HIGHEST;
SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ; START TRANSACTION NOT DEFERRABLE;
SET default_transaction_isolation TO serializable; SHOW TRANSACTION ISOLATION LEVEL; COMMIT; SHOW transaction_isolation;
SET default_transaction_isolation = 'none'; SET default_transaction_read_only = maybe; SET TRANSACTION READ ONLY;
SHOW transaction_read_only; SET nonsense = 1; SET work_mem = '8MB'; SHOW work_mem; SET app.user_id = E'\x41\'';
SHOW app.user_id; SELECT current_setting('app.user_id'), current_setting('app.none', true); SET ROLE NONE; RESET ROLE;
SET SESSION AUTHORIZATION DEFAULT"""
MESSAGES = [
    "SET TRANSACTION READ ONLY; DELETE FROM w",
    "SELECT 1; SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
    "SET application_name = 'undone'; SELECT 1 / 0",
    "SHOW application_name",
    "SET LOCAL statement_timeout = '9s'; SHOW statement_timeout",
    "SHOW statement_timeout",
]
WRITTEN = "n bigint, code varchar(3), doc json, seen timestamp, ok boolean"
WRITES = """INSERT INTO w (key, n, ok) VALUES ('w:1', 1, true), ('w:2', 2, false), ('w:3', 0, NULL);
DELETE FROM w WHERE n = 1 OR 2; DELETE FROM w WHERE n; DELETE FROM w WHERE NOT n - 1; DELETE FROM w WHERE code;
UPDATE w SET n = CASE WHEN n THEN 7 END;
DELETE FROM w WHERE EXISTS (SELECT 1 FROM a WHERE w.ok AND a.n IS NULL AND 'f');
DELETE FROM w WHERE EXISTS (SELECT 1 FROM (VALUES (1)) AS v (x) WHERE w.n); DELETE FROM w WHERE (SELECT 1);
SELECT count(*) FILTER (WHERE n) FROM w; SELECT 1 FROM w JOIN a ON w.n; SELECT 1 FROM w HAVING count(*);
SELECT count(*) FILTER (WHERE ok), count(*) FILTER (WHERE ok IS NOT TRUE) FROM w WHERE true AND (NULL OR n >= 0);
SELECT CASE n WHEN 1 THEN 5 END FROM w WHERE coalesce(ok, true) AND key ~ 'w' ORDER BY key;
INSERT INTO w (key, n) VALUES (NULL, 1); INSERT INTO w (key, n) SELECT NULL, 1; UPDATE w SET code = 'abcd';
UPDATE w SET code = 'äöü'; UPDATE w SET doc = 'not json'; UPDATE w SET doc = '[NaN]';
UPDATE w SET doc = '{"a":  1e999}'; UPDATE w SET seen = TIMESTAMPTZ '2026-03-01 10:00:00+05' WHERE n = 1;
UPDATE w SET seen = '2026-07-01 10:00-03' WHERE n = 2;
INSERT INTO w (key, seen) VALUES ('w:4', '2026-03-01T10:00:00Z'), ('w:5', '2026-03-01 10:00 Asia/Tokyo');
INSERT INTO w (key, seen) SELECT 'w:6', z FROM a WHERE n = -2;
SELECT substring(code FROM 1 FOR n::int) FROM w ORDER BY key;
SELECT * FROM w ORDER BY key FOR NO KEY UPDATE OF w SKIP LOCKED LIMIT 9"""
# Each part is a client and its statement. No schedule makes PostgreSQL wait for a lock.
SCHEDULES = {
    "lost update": """a SELECT n FROM w WHERE key = 'w:1'; b SELECT n FROM w WHERE key = 'w:1';
        a UPDATE w SET n = 90 WHERE key = 'w:1'; a COMMIT; b UPDATE w SET n = 80 WHERE key = 'w:1'; b COMMIT""",
    "write skew by key": """a SELECT n FROM w WHERE key = 'w:2'; b SELECT n FROM w WHERE key = 'w:1';
        a UPDATE w SET n = 0 WHERE key = 'w:1'; b UPDATE w SET n = 0 WHERE key = 'w:2'; a COMMIT; b COMMIT""",
    "write skew in a subquery": """a UPDATE w SET n = n - 150 WHERE key = 'w:1' AND (SELECT sum(n) FROM w) > 150;
        b UPDATE w SET n = n - 150 WHERE key = 'w:2' AND (SELECT sum(n) FROM w) > 150; a COMMIT; b COMMIT""",
    "phantom": """a INSERT INTO w (key, n) SELECT 'w:3', count(*) FROM w WHERE n < 9;
        b INSERT INTO w (key, n) SELECT 'w:4', count(*) FROM w WHERE n < 9; a COMMIT; b COMMIT""",
    "missing keys": """a SELECT n FROM w WHERE key = 'w:4'; b SELECT n FROM w WHERE key = 'w:3';
        a INSERT INTO w VALUES ('w:3', 1); b INSERT INTO w VALUES ('w:4', 1); a COMMIT; b COMMIT""",
    "a read before a savepoint's rollback": """a SAVEPOINT s; a SELECT n FROM w WHERE key = 'w:2'; a ROLLBACK TO s;
        b SELECT n FROM w WHERE key = 'w:1'; a DELETE FROM w WHERE key = 'w:1'; b DELETE FROM w WHERE key = 'w:2';
        b COMMIT; a COMMIT""",
    "a reader beside a writer": "a SELECT sum(n) FROM w; b UPDATE w SET n = 1; b COMMIT; a COMMIT",
}
COMMENT = "/* blob bytea jsonb uuid smallint numeric sum similar regexp_matches */"  # it must change nothing
UNVERIFIED = {"unnest(?)", "comparison(integer, ?)"}  # both are parts of `id > ALL (NULL)`
NUMBERS = {20, 21, 23, 700, 701, 1700}  # types whose values are compared as numbers: duckdb's types differ


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The connection strings of PostgreSQL and of the node, which have the same table."""
    with Node(tmp_path_factory.mktemp("node"), {"clients.deadline_ms": 60_000}, workers=2) as node:
        node.settings["sql.port"] = node.port + 9
        node.start(wait=False)
        with postgresql() as address, psycopg.connect(address, autocommit=True) as real:
            node.wait_ready()
            real.execute(f"CREATE TABLE a (key text, {COLUMNS})")
            for number, row in enumerate(ROWS):
                real.execute(f"INSERT INTO a VALUES (%s{', %s' * len(row)})", [f"a:{number}", *row])
                fields = {name: value for name, value in zip("nifpsdtz", row, strict=True) if value is not None}
                node.client().hset(f"a:{number}", mapping=fields)
            real.execute(f"CREATE TABLE w (key text PRIMARY KEY, {WRITTEN})")
            with connected(node) as client:
                again(lambda: client.execute(f"CREATE TABLE IF NOT EXISTS w ({WRITTEN}) WITH (prefix = 'w:')"))
                again(lambda: client.execute(f"CREATE TABLE IF NOT EXISTS a ({COLUMNS}) WITH (prefix = 'a:')"))
                again(lambda: client.execute("SELECT * FROM a"))
            yield [address, f"host=127.0.0.1 port={node.settings['sql.port']} user=default"]


def listed(text: str) -> list[str]:
    return [one.strip() for one in text.split(";")]


@contextmanager
def verifying(address: str, options: str = "") -> Iterator[psycopg.Connection[Any]]:
    """A connection to the node that fails the test after an unverified operation, unless UNVERIFIED lists it."""
    notices = set[str]()
    with psycopg.connect(address, autocommit=True, options=f"{options} -c client_min_messages=debug1") as node:
        node.add_notice_handler(lambda notice: notices.add(notice.message_primary or ""))
        yield node
    operations = {text.removeprefix("unverified: ") for text in notices if text.startswith("unverified: ")}
    assert operations - UNVERIFIED == set(), "give these a line in signature_table.py, or their operands a type"


def outcome(client: psycopg.Connection[Any], text: str, exactly: bool = False) -> Any:
    """The rows as the server wrote them, or the class of the error."""
    result = client.pgconn.exec_(text.encode())
    if state := result.error_field(psycopg.pq.DiagnosticField.SQLSTATE):
        return f"error {state[:2].decode()}"

    def value(row: int, column: int) -> Any:
        raw = result.get_value(row, column)
        if raw in (None, b"NaN") or result.ftype(column) not in NUMBERS:
            return raw
        return Decimal(raw.decode()) if exactly or ("::numeric" in text and "/" not in text) else f"{float(raw):.14g}"

    return [[value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]


def differences(servers: list[str], statements: list[str], options: str = "", exactly: bool = False) -> dict[str, Any]:
    with (
        psycopg.connect(servers[0], autocommit=True, options=options) as real,
        verifying(servers[1], options) as node,
    ):
        found = {
            f"{at}: {text}": (outcome(real, text, exactly), outcome(node, text, exactly))
            for at, text in enumerate(statements)
        }
    return {text: pair for text, pair in found.items() if pair[0] != pair[1]}


def test_expressions_mean_the_same_with_and_without_a_table(servers: list[str]) -> None:
    statements = [f"SELECT {one}{rest}" for one in listed(CONSTANTS) for rest in ("", f" FROM a WHERE n = 7 {COMMENT}")]
    assert differences(servers, statements, "-c TimeZone=Europe/Berlin") == {}


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin", "GMT-05:30"])  # JDBC sends the last form
def test_queries_give_the_same_rows(servers: list[str], zone: str) -> None:
    expressions = [one for one in listed(EXPRESSIONS) if zone == "UTC" or "z" in one]
    statements = [f"SELECT {one} FROM a ORDER BY key" for one in expressions] + listed(QUERIES) * (zone == "UTC")
    assert differences(servers, statements, f"-c TimeZone={zone}") == {}


def test_rows_times_and_sets_mean_the_same(servers: list[str]) -> None:
    assert differences(servers, listed(MEANINGS), "-c TimeZone=Europe/Berlin") == {}


@pytest.mark.parametrize("zone", ["Pacific/Kiritimati", "Pacific/Pago_Pago"])  # 25 hours apart: one is not on UTC's day
def test_today_is_that_of_the_session_s_zone(servers: list[str], zone: str) -> None:
    statements = listed(TODAY.format(zone=zone))
    with psycopg.connect(servers[0], autocommit=True, options=f"-c TimeZone={zone}") as real:
        assert [text for text in statements if isinstance(outcome(real, text), str)] == []
    assert differences(servers, statements, f"-c TimeZone={zone}") == {}


def test_the_unnamed_columns_of_subqueries_have_the_same_names(servers: list[str]) -> None:
    with psycopg.connect(servers[0], autocommit=True) as real, psycopg.connect(servers[1], autocommit=True) as node:
        for text in (
            "SELECT * FROM (SELECT n + 1, n, 'a', n * 2 FROM a) AS s",
            "WITH s AS (SELECT 1 UNION SELECT 2) SELECT 0, s.*, 3 AS z FROM s",
            "SELECT * FROM (SELECT 1, 2) AS s (a), (SELECT * FROM (SELECT 3, 4) AS u) AS v",
            "SELECT (SELECT 1), (SELECT 1)::text, (SELECT 1::bigint)",
        ):
            wanted, got = ([column.name for column in one.execute(text).description or ()] for one in (real, node))
            assert got == wanted, text


def test_what_would_have_another_meaning_is_refused(servers: list[str]) -> None:
    with psycopg.connect(servers[1], autocommit=True) as node:
        for text in (
            "regexp_matches(s, 'y') FROM a",
            "regexp_matches('a', 'a')",
            "to_char(d, 'DDth') FROM a",
            "to_char(z, 'T' || 'Z') FROM a",
            "X'1F' FROM a",
        ):
            assert outcome(node, f"SELECT {text}") == "error 0A", text


@pytest.mark.parametrize("path", sorted((ROOT / "tests/sql/scripts").glob("*.sql")), ids=lambda path: path.stem)
def test_each_line_of_a_script_has_the_same_outcome(servers: list[str], path: Path) -> None:
    def ordered_outcome(client: psycopg.Connection[Any], text: str) -> tuple[Any, str]:
        result = client.pgconn.exec_(text.encode())
        rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
        state = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
        return state or (result.command_status, rows), result.get_error_message() if state else ""

    with psycopg.connect(servers[0], autocommit=True) as real, verifying(servers[1]) as node:
        found = [
            (line, ordered_outcome(real, line), ordered_outcome(node, line)) for line in path.read_text().splitlines()
        ]
    report = [
        f"{line}\n  PostgreSQL: {wanted}\n  the node: {got}" for line, wanted, got in found if wanted[0] != got[0]
    ]
    if report:
        pytest.fail("\n".join(report), pytrace=False)


def test_a_list_of_padded_values_finds_their_rows(servers: list[str]) -> None:
    for address in servers:
        with psycopg.connect(address, autocommit=True) as client:
            client.execute(
                "CREATE TABLE codes (c char(3), indexed char(3) UNIQUE); INSERT INTO codes VALUES ('a', 'a')"
            )
            for test in ("c = ANY (%s)", "indexed = ANY (%s)", "NOT c <> ALL (%s)"):
                assert client.execute(f"SELECT c FROM codes WHERE {test}", [["a  ", "b"]]).fetchall() == [("a  ",)]
            client.execute("DROP TABLE codes")


@pytest.mark.parametrize("oid", [0, 1014])
def test_a_list_of_padded_values_keeps_its_spaces_where_it_is_only_shown(servers: list[str], oid: int) -> None:
    shown = "x; unnest(x); (x)[1]; coalesce(x, NULL); array_to_string(x, '|'); to_json(x); * FROM unnest(x) AS u"
    used = "x::text[]; (x)[1] || '.'; count(DISTINCT u) FROM unnest(x) AS u; 1 FROM unnest(x) AS u WHERE u = 'a'"
    forms = [*listed(shown), *listed(used), "* FROM (SELECT x AS list) AS s", "DISTINCT unnest(x) = 'a' ORDER BY 1"]

    def rows(client: psycopg.Connection[Any], form: str) -> list[bytes | None]:
        text = "SELECT " + re.sub(r"\bx\b", "$1" if oid else "$1::bpchar[]", form)
        result = client.pgconn.exec_params(text.encode(), [b'{"a  ","a ",b,NULL}'], [oid])
        assert result.ntuples, result.get_error_message()
        return [result.get_value(row, 0) for row in range(result.ntuples)]

    with psycopg.connect(servers[0], autocommit=True) as real, psycopg.connect(servers[1], autocommit=True) as node:
        assert {form: rows(node, form) for form in forms} == {form: rows(real, form) for form in forms}


def test_the_remainder_of_wide_numerics_is_exact(servers: list[str]) -> None:
    wide = "12345678901234567.89::numeric(38, 2)"
    values = f"{wide} % 0.007", f"mod({wide}, 0.007)", f"10.125 % ({wide} - 12345678901234565)", f"{wide} % 0.000"
    assert differences(servers, [f"SELECT {value}" for value in values], exactly=True) == {}


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "2"))))
def test_random_numeric_expressions_are_exact(servers: list[str], seed: int) -> None:
    assert differences(servers, [*numeric_script(seed, 25)], exactly=True) == {}


def test_writes_have_the_same_grammar(servers: list[str]) -> None:
    assert differences(servers, ["DELETE FROM w", *listed(GRAMMAR)]) == {}


def test_violations_have_the_same_fields(servers: list[str]) -> None:
    def fields(address: str) -> list[Any]:
        found = []
        with psycopg.connect(address, autocommit=True) as client:
            client.execute("CREATE TABLE v (id int PRIMARY KEY, up int REFERENCES v, n int NOT NULL CHECK (n > 0))")
            client.execute("INSERT INTO v VALUES (1, NULL, 1), (2, 1, 1)")
            inserts = [f"INSERT INTO v VALUES ({row})" for row in ("1, 1, 1", "3, 9, 1", "3, 1, NULL", "3, 1, 0")]
            for text in (*inserts, "DELETE FROM v WHERE id = 1", "ALTER TABLE v ADD UNIQUE (n)"):
                with pytest.raises(psycopg.IntegrityError) as refused:
                    client.execute(text)
                told = refused.value.diag
                detail = told.sqlstate in ("23503", "23505") and told.message_detail
                found.append((told.schema_name, told.table_name, told.column_name, told.constraint_name, detail))
            client.execute("DROP TABLE v")
        return found

    assert fields(servers[1]) == fields(servers[0])


def test_array_literals_are_read_the_same(servers: list[str]) -> None:
    forms = ("SELECT unnest(' {} '::text[]) FROM a WHERE n = 7", "SELECT 'paid' <> ALL('{}'::text[])")
    assert differences(servers, [form.format(one) for one in listed(ARRAYS) for form in forms]) == {}


def test_input_that_duckdb_would_misread_is_refused(servers: list[str]) -> None:
    with psycopg.connect(servers[1], autocommit=True) as node:
        for text in ("'03/01/26'::date", "t < '2026-03-01 10:00 PM'", "d BETWEEN '01-02-26' AND '2027-01-01'"):
            assert outcome(node, f"SELECT {text} FROM a") == "error 22", text


def test_settings_transactions_and_cursors_behave_the_same(servers: list[str]) -> None:
    assert differences(servers, listed(SESSION)) == {}


def test_transaction_modes_behave_the_same(servers: list[str]) -> None:
    assert differences(servers, listed(MODES) + MESSAGES) == {}


def test_writes_store_and_refuse_the_same(servers: list[str]) -> None:
    assert differences(servers, ["DELETE FROM w", *listed(WRITES)], "-c TimeZone=Europe/Berlin") == {}


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_concurrent_transactions_end_the_same(servers: list[str], level: str) -> None:
    def outcomes(address: str) -> dict[str, list[Any]]:
        found = {}
        with psycopg.connect(address, autocommit=True) as a, psycopg.connect(address, autocommit=True) as b:
            for name, schedule in SCHEDULES.items():
                a.execute("DELETE FROM w; INSERT INTO w VALUES ('w:1', 100), ('w:2', 100)")
                a.execute(f"BEGIN ISOLATION LEVEL {level}")
                b.execute(f"BEGIN; SET TRANSACTION ISOLATION LEVEL {level}")
                steps = [*listed(schedule), "a SELECT key, n FROM w ORDER BY key"]
                found[name] = [outcome(a if step[0] == "a" else b, step[2:]) for step in steps]
        return found

    assert outcomes(servers[1]) == outcomes(servers[0])


@pytest.mark.parametrize(
    "text",
    [
        'SELECT n / 2, n::int, 1::bigint, a.*, abs(n), p AS "price(eur)", coalesce(n, 0), sum(n) OVER () FROM a',
        "SELECT now(), current_timestamp, now()::date",
        "SELECT * FROM (SELECT avg(p), sum(n) FROM a) AS part",
        "SELECT *, s ~ 'a' FROM (SELECT f::text, upper(s), s FROM a) AS part",
        "WITH part AS (SELECT avg(n) FROM a) SELECT avg FROM part",
    ],
)
def test_columns_have_the_same_names(servers: list[str], text: str) -> None:
    found = list[list[str]]()
    for address in servers:
        with psycopg.connect(address) as client:
            found.append([column.name for column in client.execute(text).description])
    assert found[1] == found[0]


def test_a_locking_query_in_autocommit_waits_only_for_the_rows_that_it_returns(servers: list[str]) -> None:
    for address in servers:
        with psycopg.connect(address) as holder, psycopg.connect(address, autocommit=True) as other:
            other.execute("DELETE FROM w; INSERT INTO w VALUES ('w:1', 1), ('w:2', 2); SET lock_timeout = 50")
            holder.execute("UPDATE w SET n = 5 WHERE key = 'w:1'; INSERT INTO w VALUES ('w:3', 3)")
            found = [outcome(other, f"SELECT n FROM w WHERE key = 'w:{n}' FOR UPDATE") for n in (1, 2, 3)]
            assert found == ["error 55", [["2"]], []]


def test_a_time_with_a_zone_has_its_type_in_both_formats(servers: list[str]) -> None:
    text = "SELECT '10:20:30.5+02'::timetz, '00:00:00-11:30'::timetz, NULL::timetz FROM a WHERE n = 7"
    with psycopg.connect(servers[0]) as real, psycopg.connect(servers[1]) as node:
        for binary in (False, True):
            assert repr(node.execute(text, binary=binary).fetchall()) == repr(real.execute(text).fetchall())


def test_an_aggregate_belongs_to_the_query_of_its_columns_or_is_refused(servers: list[str]) -> None:
    inner = "(SELECT b.i FROM a AS b WHERE b.n = a.n)"
    same = ["max(a.i)", "max((SELECT max(b.i) FROM a AS b))", f"max(c.i + {inner}) FROM a AS c"]
    same.append("max((SELECT c.i + a.i)) FROM a AS c")
    assert differences(servers, [f"SELECT (SELECT {one}) FROM a ORDER BY 1" for one in same]) == {}
    with psycopg.connect(servers[1], autocommit=True) as node:
        for one in (f"max({inner})", f"max({inner}) FROM a AS c LIMIT 1"):
            assert outcome(node, f"SELECT (SELECT {one}) FROM a") == "error 0A"


def test_parameters_keep_their_values(servers: list[str]) -> None:
    asked = [
        ("SELECT key FROM a WHERE p = %s", Decimal("0.000000000012")),
        ("SELECT key FROM a WHERE p = %b", Decimal("0.0000000000120000001")),
        ("SELECT key FROM a WHERE p = ANY(%s)", [Decimal("0.000000000012"), Decimal("100.5")]),
        ("SELECT %s", Decimal("-12345678901234567890.000000000000000001")),
        ("SELECT key FROM a WHERE d = %s", "2026-01-01 +01"),  # JDBC's setDate
        ("SELECT key FROM a WHERE z < %s", "2026-01-16 +01"),
        ("SELECT key FROM a WHERE s LIKE %s", "my\\_table"),
        ("SELECT n / %s FROM a WHERE n = 7", 2),
        ("SELECT 0.1::real = %t", Float4(0.1)),
        ("SELECT 0.1::real = ANY(%t)", [Float4(0.1)]),
        ("SELECT %b", Float4(0.1)),
    ]
    with psycopg.connect(servers[0]) as real, psycopg.connect(servers[1], max_protocol_version="3.2") as node:
        for text, value in asked:
            assert node.execute(text, [value]).fetchall() == real.execute(text, [value]).fetchall(), text


def test_a_binary_parameter_without_a_type_gets_that_of_its_context(servers: list[str]) -> None:
    for address in servers:
        with psycopg.connect(address) as client:
            result = client.pgconn.exec_params(b"SELECT count(*) FROM a WHERE i < $1", [b"0000"], [0], [1])
            assert result.get_value(0, 0) == b"3", result.get_error_message()


def test_a_client_that_describes_statements_and_reads_binary_values_gets_the_same(servers: list[str]) -> None:
    async def results(address: str) -> list[Any]:
        given = psycopg.conninfo.conninfo_to_dict(address)
        client = await asyncpg.connect(database=given.pop("dbname", "nodedb"), **given)
        found = [await client.fetch("SELECT * FROM a WHERE p <= $1 ORDER BY key", Decimal("0.000000000012"))]
        found.append(await client.fetch("SELECT $1::numeric + n FROM a WHERE n = 7", Decimal("0.5")))
        found.append(await client.fetch("SELECT count(*), sum(i) FROM a WHERE d < $1", datetime.date.max))
        found.append(await client.fetch("SELECT round(p / 7, $1) FROM a WHERE i = 2", 2))
        padded = "(VALUES ('a'::char(3)), (NULL)) AS v (c)"
        found.append(await client.fetch(f"SELECT coalesce(c, $1), lag(c, 1, $1) OVER () FROM {padded}", "b"))
        found.append(await client.fetch("SELECT coalesce(nullif('::1'::inet, '::1'), $1), $2::inet", "::2", "::3"))
        async with client.transaction():
            await client.execute("DECLARE c CURSOR FOR SELECT n FROM a ORDER BY n")
            found += [await client.fetch(f"FETCH {count} FROM c") for count in (1, 1, "ALL")]
        await client.close()
        return [[tuple(row) for row in rows] for rows in found]

    assert asyncio.run(results(servers[1])) == asyncio.run(results(servers[0]))


def exact_outcome(client: psycopg.Connection[Any], statement: Statement) -> Any:
    """The SQLSTATE, or the command's tag with its rows in any order."""
    result = client.pgconn.exec_(statement.text.encode())
    if state := result.error_field(psycopg.pq.DiagnosticField.SQLSTATE):
        return state.decode() if statement.has_one_row or state[:2] not in (b"21", b"22", b"23") else "of some row"
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return result.command_status, sorted(rows, key=repr)


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "1"))))
def test_damaged_writes_change_nothing_or_the_same(servers: list[str], seed: int) -> None:
    """duckdb documents trailing commas, ==, queries that begin with FROM, IN without parentheses, and lists."""
    extension, wrong = re.compile(r", +(\)|FROM|WHERE|LIMIT|$)|==|[()] +FROM|IN +[^ (]|\["), {}

    def rows(client: psycopg.Connection[Any]) -> Any:
        return outcome(client, f"SELECT * FROM d WHERE id IN {(*range(-1, 11),)} ORDER BY id")

    with psycopg.connect(servers[0], autocommit=True) as real, psycopg.connect(servers[1], autocommit=True) as node:
        for client in (real, node):
            client.execute("DROP TABLE IF EXISTS d").execute(damaged_texts.TABLE).execute(damaged_texts.ROWS)
        before = rows(real)
        for text in damaged_texts.damaged(seed, 600):
            wanted, found = ((exact_outcome(client, Statement(text)), rows(client)) for client in (real, node))
            if isinstance(found[0], str):
                is_right = found[1] == before and found[0] != "XX000"
            elif isinstance(wanted[0], str):
                is_right = wanted[0] != "42601" or bool(extension.search(text))
            else:
                is_right = found == wanted
            if not is_right:
                wrong[text] = wanted, found
            for client, (result, _) in ((real, wanted), (node, found)):
                if not isinstance(result, str):
                    client.execute(f"DELETE FROM d; {damaged_texts.ROWS}")
    assert not wrong, "\n".join(map(repr, wrong.items()))


def first_difference(servers: list[str], seed: int) -> str:
    """The script up to the first statement whose outcomes differ, or nothing. What the node refuses as unsupported
    fails in PostgreSQL too."""
    script = list[str]()
    with psycopg.connect(servers[0], autocommit=True) as real, verifying(servers[1]) as node:
        for statement in Script(seed).statements(30):
            found = exact_outcome(node, statement)
            wanted = exact_outcome(real, Statement("SELECT 1 / 0") if found == "0A000" else statement)
            script.append(f"{statement.text}; -- {found}")
            if found not in (wanted, "0A000"):
                return "\n".join([*script, f"-- PostgreSQL: {wanted}"])
    return ""


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "8"))))
def test_random_tables_behave_the_same(servers: list[str], seed: int) -> None:
    script = first_difference(servers, seed)
    assert not script, script


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "1"))))
def test_random_ranges_of_ordered_indexes_have_the_same_rows(servers: list[str], seed: int) -> None:
    for script in range_scripts(seed, 90):
        assert differences(servers, script) == {}, [one for one in script if one.startswith("CREATE")]


@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "2"))))
def test_random_sets_and_sequence_calls_have_the_same_order(servers: list[str], seed: int) -> None:
    found = differences(servers, [*OrderScript(seed).statements(60)])
    report = [f"{text}\n  PostgreSQL: {pair[0]!s:.200}\n  the node: {pair[1]!s:.200}" for text, pair in found.items()]
    if report:
        pytest.fail("\n".join(report), pytrace=False)


@pytest.mark.parametrize("zone", random_times.ZONES)
def test_random_times_around_changes_of_the_clocks_are_the_same(servers: list[str], zone: str) -> None:
    options = f"-c TimeZone={zone}"
    with (
        # Where the clocks skip, PostgreSQL's merge join of timestamps with and without a zone fails.
        psycopg.connect(servers[0], autocommit=True, options=f"{options} -c enable_mergejoin=off") as real,
        verifying(servers[1], options) as node,
    ):
        for text, may_be_refused in random_times.time_script(zone, SEED):
            wanted = outcome(real, text)
            assert not isinstance(wanted, str), text
            assert outcome(node, text) in ([wanted, "error 0A"] if may_be_refused else [wanted]), text


@pytest.mark.slow
def test_random_typed_statements_have_the_same_results(servers: list[str]) -> None:
    with psycopg.connect(servers[0], autocommit=True) as real, verifying(servers[1]) as node:
        comparison = Comparison(real, node)
        shrunk = [
            str(difference) for random_ in rounds(400) if (difference := comparison.check(Generator(random_).script()))
        ]
    print(comparison.summary())
    if shrunk:
        pytest.fail("\n\n".join(shrunk), pytrace=False)
    assert comparison.verdicts["refused"] < comparison.verdicts["same"] / 20


def test_a_difference_between_typed_statements_is_shrunk(servers: list[str]) -> None:
    with psycopg.connect(servers[0], autocommit=True) as real, psycopg.connect(servers[1], autocommit=True) as node:
        comparison = Comparison(real, node)
        node.execute("SET TimeZone = 'UTC'")
        value = Generator(random.Random(1)).fill("text", "concat({text}, {int}, {date}, x.m)", Scope(("x",)), 4)
        difference = comparison.check(clause(clause("SELECT ", value, " FROM x")))
    assert difference and len(difference.statements[0]) < 80 < len(str(value))


def test_binary_copy_has_the_same_bytes(servers: list[str]) -> None:
    values = {"int": "1", "text": "é", "numeric(5,2)": "-1.5", "bool": "t", "float4": "0.1", "bytea": "\\x00"}
    values |= {"jsonb": '{"a": 1}', "char(3)": "a", "date": "infinity", "timestamptz": "2025-01-01 10:00:00.5+02"}
    values |= {"time": "9:30", "interval": "1 mon -2 days 3 s", "text[]": '{a,NULL,"b c"}', "int8[]": "{}"}
    values |= {"varchar(3)[]": "{a}", "varchar[]": "{}", "interval[]": "{1 day,NULL}", "time[]": "{9:30}"}
    values |= {"inet": "2001:db8::1/64", "uuid": "0" * 32, "uuid[]": "{" + "1" * 32 + "}"}

    def exported(client: psycopg.Connection[Any]) -> list[bytes]:
        with client.cursor().copy("COPY (SELECT * FROM copied ORDER BY 1) TO STDOUT (FORMAT binary)") as copy:
            return [*map(bytes, copy)]

    def load(data: bytes) -> None:
        with node.cursor().copy("COPY copied FROM STDIN BINARY") as copy:
            for at in range(0, len(data), 7):
                copy.write(data[at : at + 7])

    with psycopg.connect(servers[0], autocommit=True) as real, psycopg.connect(servers[1], autocommit=True) as node:
        for client in real, node:
            client.execute(f"CREATE TABLE copied ({', '.join(f'c{at} {kind}' for at, kind in enumerate(values))})")
        real.execute(f"INSERT INTO copied VALUES ({', '.join(['%s'] * len(values))})", [*values.values()])
        real.execute("INSERT INTO copied DEFAULT VALUES")
        load(data := b"".join(exported(real)))
        for wrong in data[:5], data[1:], data[:40], data + data:
            with pytest.raises(psycopg.errors.BadCopyFileFormat):
                load(wrong)
        assert exported(node) == exported(real)
        for client in real, node:
            client.execute("DROP TABLE copied")
