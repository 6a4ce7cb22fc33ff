"""Questions of clients that come before those for rows: each one here has a construction that some client's has."""

import asyncio

import pyarrow as pa
import pytest
from msgspec import msgpack

from tests.sql.pgwire import standin
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import parse
from workers.engines.sql.pgwire import catalog, catalog_rows
from workers.engines.sql.pgwire.catalog import CatalogCache
from workers.engines.sql.pgwire.dialect import as_catalog_query, may_query_catalog, needs_definitions
from workers.engines.sql.pgwire.dispatch import Dispatcher
from workers.engines.sql.pgwire.parameter_types import infer_types
from workers.engines.sql.pgwire.settings import SessionSettings
from workers.engines.sql.schema.table import PRIMARY, REFERENCE, Column, ForeignKey, Index, Table
from workers.engines.sql.values.result_types import DEFINITION

TABLES = {
    "users": pa.schema([("key", pa.string()), ("age", pa.int64()), ("seen", pa.timestamp("us", "UTC"))]),
    "Odd one": pa.schema([("key", pa.string()), ("tags", pa.list_(pa.string()))]),
}
OF_USERS = "(SELECT oid FROM pg_class WHERE relname = 'users')"
ASKED = {
    "SELECT version() LIKE 'PostgreSQL 15%', current_user, current_database(), current_schema()": [
        (True, "ann", "shop", "public")
    ],
    "SELECT pg_size_pretty(n) FROM unnest([10239, 10752, -20971520, NULL]) sizes(n)": [
        ("10239 bytes",),
        ("11 kB",),
        ("-20 MB",),
        (None,),
    ],
    # psql
    "SELECT c.relname, pg_catalog.pg_get_userbyid(c.relowner) FROM pg_catalog.pg_class c "
    "LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace "
    "WHERE n.nspname OPERATOR(pg_catalog.~) '^(public)$' COLLATE pg_catalog.default ORDER BY 1": [
        ("Odd one", "ann"),
        ("users", "ann"),
    ],
    "SELECT a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod) FROM pg_catalog.pg_attribute a WHERE "
    f"a.attrelid = {OF_USERS} AND a.attnum > 0 ORDER BY a.attnum": [
        ("key", "text"),
        ("age", "bigint"),
        ("seen", "timestamp with time zone"),
    ],
    "SELECT pg_catalog.array_to_string(ARRAY(SELECT 'a' FROM pg_catalog.generate_series(0, 1) s), ',')": [("a,a",)],
    # drivers
    "SELECT t.oid, typarray FROM pg_type t WHERE t.oid = to_regtype('int4')": [(23, 1007)],
    """SELECT to_regtype('other.int4'), to_regclass('other.users') AS a, to_regclass('"public"."users"')""": [
        (None, None, "users")
    ],
    "SELECT typelem::regtype::text FROM pg_type WHERE oid = ANY('{1009}'::oid[])": [("text",)],
    "SELECT pg_catalog.pg_class.relname FROM pg_catalog.pg_class WHERE pg_catalog.pg_class.oid = 'users'::regclass": [
        ("users",)
    ],
    "SELECT (information_schema._pg_expandarray(i.indkey)).n FROM pg_catalog.pg_index i": [],
    "SELECT count(*) > 9 FROM pg_catalog.pg_get_keywords() WHERE word <> ALL ('{a,abs}'::text[])": [(True,)],
    # dashboards
    "SELECT quote_ident(table_name) AS t FROM information_schema.tables WHERE table_schema IN ("
    "SELECT CASE WHEN trim(s[i]) = '\"$user\"' THEN user ELSE trim(s[i]) END FROM generate_series("
    "array_lower(string_to_array(current_setting('search_path'), ','), 1), "
    "array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS i, "
    "string_to_array(current_setting('search_path'), ',') s) ORDER BY 1": [('"Odd one"',), ("users",)],
    "SELECT column_name, data_type, is_nullable FROM information_schema.columns WHERE table_name = 'Odd one' ORDER BY "
    "ordinal_position": [("key", "text", "YES"), ("tags", "ARRAY", "YES")],
    "SELECT current_setting('server_version_num')::int / 100": [(1500,)],
}


@pytest.fixture(scope="module")
def ask():
    catalogs = CatalogCache()

    def asked(text, parameters=()):
        assert may_query_catalog(text)
        table = catalogs.view_for_user(TABLES, "ann", "shop", SessionSettings("ann", {})).run_query(
            as_catalog_query(text, TABLES), parameters
        )
        return [tuple(row.values()) for row in table.to_pylist()]

    return asked


def test_the_catalog_answers_what_clients_ask(ask) -> None:
    for text, wanted in ASKED.items():
        assert ask(text) == wanted, text


@pytest.mark.parametrize(
    ("call", "code"), [("pg_export_snapshot()", "0A000"), ("'\\101'::\"char\"", "0A000"), ("'one'::xid", "22P02")]
)
def test_what_would_get_another_meaning_is_refused(ask, call, code) -> None:
    with pytest.raises(SqlError) as error:
        ask(f"SELECT {call}")
    assert error.value.code == code


def test_statistics_list_the_tables_without_counts(ask) -> None:
    for view, count in (("pg_stat_user_tables", "n_live_tup"), ("pg_statio_user_tables", "heap_blks_read")):
        assert ask(f"SELECT relname, {count} FROM {view} ORDER BY 1") == [("Odd one", None), ("users", None)]


def test_a_setting_that_does_not_exist_has_no_value(ask) -> None:
    assert ask("SELECT current_setting('app.tenant', true), current_setting(NULL) AS other") == [(None, None)]
    for arguments in ("'app.tenant'", "'app.tenant', false"):
        with pytest.raises(SqlError, match="unrecognized configuration parameter") as error:
            ask(f"SELECT current_setting({arguments})")
        assert error.value.code == "42704"


def test_a_ping_needs_no_definitions() -> None:
    assert not any(needs_definitions(parse(f"SELECT {one}")) for one in ("1", "version(), now()::date"))
    assert all(needs_definitions(parse(f"SELECT {one}")) for one in ("'a'::mood", "to_regclass('t')", "(TABLE t)"))


def test_the_list_of_sessions_needs_no_definitions() -> None:
    waits = (
        "SELECT w.pid, b.query FROM pg_stat_activity w JOIN pg_stat_activity b ON b.pid = ANY(pg_blocking_pids(w.pid))"
    )
    assert not needs_definitions(parse(waits))
    assert all(needs_definitions(parse(f"{waits}, {other}")) for other in ("pg_locks", "users"))


def test_building_a_catalog_counts_only_against_the_clients_own_timeout(monkeypatch) -> None:
    session = standin.Session(standin.database())
    build = catalog._build_database

    async def run(timeout_ms):
        loop = asyncio.get_running_loop()
        real_time = loop.time

        def build_for_an_hour(*arguments):
            built = build(*arguments)
            loop.time = lambda: real_time() + 3600
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0.01), loop).result()  # the timers that are due have run
            return built

        monkeypatch.setattr(catalog, "_build_database", build_for_an_hour)
        session.timeout_ms = timeout_ms
        dispatcher = Dispatcher("ann", "shop", session, CatalogCache(), None)
        return (await dispatcher.run_statement("SELECT 4", ())).table.num_rows

    assert asyncio.run(run(0)) == 1
    with pytest.raises(SqlError, match="statement timeout"):
        asyncio.run(run(60_000))


def test_questions_about_tables_are_not_for_the_catalog(ask) -> None:
    assert not may_query_catalog("SELECT * FROM users")
    assert as_catalog_query("SELECT pg_typeof(age) FROM users", TABLES) is None
    with pytest.raises(SqlError) as error:
        as_catalog_query("SELECT * FROM users, pg_class", TABLES)
    assert error.value.code == "0A000"


@pytest.mark.parametrize(
    "text",
    [
        "SELECT * FROM information_schema.tables, read_text('/etc/hostname')",
        "SELECT getenv('HOME'), (SELECT count(*) FROM pg_class, glob('/*'))",
        "SELECT (((((FROM pg_class",
        "SELECT " + "(" * 5000 + "1" + ")" * 5000,
        "SELECT 1 AS n INTO mine",
        "SELECT unnest(range(2000000))",
    ],
)
def test_the_catalog_reaches_nothing_else(ask, text) -> None:
    with pytest.raises(SqlError):
        ask(text)


def test_no_write_reaches_the_catalog_that_all_users_share() -> None:
    assert not may_query_catalog("WITH x AS (SELECT 1) DELETE FROM pg_class")


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("SELECT * FROM users WHERE age > $1 AND key IN ($2) LIMIT $3", [20, 25, 20]),
        ("SELECT $1::int, $2 FROM users WHERE age = ANY($3) OR age BETWEEN $4 AND 5", [23, 25, 1016, 20]),
        ("SELECT * FROM users WHERE seen > now() - $1 AND seen < $2", [1186, 1184]),
        ("SELECT count(*) FROM users HAVING count(*) > $1", [20]),
        ("UPDATE users u SET age = $1 WHERE seen < $2 AND $3 RETURNING age + $4", [20, 1184, 16, 20]),
        ("INSERT INTO users (age) VALUES ($1) ON CONFLICT (key) DO UPDATE SET age = excluded.age + $2", [20, 20]),
        ("INSERT INTO users (seen, age) SELECT $1, $2", [1184, 20]),
        ("SELECT 1 FROM (SELECT seen AS age FROM users) s WHERE age = ANY(ARRAY[$1]) FOR UPDATE", [1184]),
        ("SELECT ((( $1", [25]),
    ],
)
def test_a_parameter_has_the_type_of_what_it_stands_beside(text, wanted) -> None:
    assert infer_types(text, len(wanted), TABLES) == wanted


def test_a_key_that_is_not_built_is_not_listed_as_validated() -> None:
    key = ForeignKey("fk", "t", ["a"], 1, "t", ["a"], 0)
    indexes = [Index("pk", 0, ["a"], PRIMARY, True), Index("fk", 1, ["a"], REFERENCE, is_ready=False)]
    table = Table("t", 1, "hash", "t:", [Column("a", "BIGINT", "a")], version=1, indexes=indexes, foreign_keys=[key])
    schema = pa.schema([("a", pa.int64())], {DEFINITION: msgpack.encode(table)})
    found = [row for name, row in catalog_rows.build_catalog_rows({"t": schema}) if name == "pg_constraint"]
    assert {row["conname"]: row["convalidated"] for row in found} == {"pk": True, "fk": False}


def test_the_blockers_of_many_waiters_fit_into_memory() -> None:
    count = 400
    facts = {
        "pg_stat_activity": [{"pid": pid} for pid in range(count)],
        "blockers": {pid: [*range(pid)] for pid in range(1, count)},
    }
    text = "SELECT count(*) FROM pg_stat_activity a JOIN pg_stat_activity b ON b.pid = ANY (pg_blocking_pids(a.pid))"
    view = CatalogCache().view_for_user({}, "ann", "shop", SessionSettings("ann", {}))
    assert view.run_query(parse(text), (), facts=facts).to_pylist() == [{"count": count * (count - 1) // 2}]
