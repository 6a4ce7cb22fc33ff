"""Databases and schemas at a running node: each has its own tables, keys, locks and catalog."""

import asyncio
import subprocess

import asyncpg
import psycopg
import pytest
import redis

from tests.process.node import Node
from tests.process.postgresql import postgresql, programs
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_owned import rows, state, states

pytestmark = pytest.mark.process

SCHEMA = """
CREATE TYPE size AS ENUM ('small', 'large');
CREATE TABLE people (id serial PRIMARY KEY, name text UNIQUE);
CREATE TABLE orders (id serial PRIMARY KEY, person int REFERENCES people ON DELETE CASCADE, size size)
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 30_000}
        running.settings["sql.database_aliases"] = ["legacy"]
        yield running.start()


@pytest.fixture
def keys(node):
    with redis.Redis(port=node.port, decode_responses=True, protocol=2) as client:
        yield client


@pytest.fixture
def main(node, keys):
    with connected(node) as connection:
        again(lambda: connection.execute("CREATE DATABASE shop"))
        yield connection
        connection.execute("DROP DATABASE IF EXISTS shop WITH (FORCE)")
        connection.execute("DROP TABLE IF EXISTS orders, people; DROP TYPE IF EXISTS size")
    assert keys.keys() == []


@pytest.fixture
def shop(node, main):
    with connected(node, dbname="shop") as connection:
        yield connection


def fill(client, name):
    client.execute(SCHEMA)
    client.execute("INSERT INTO people (name) VALUES (%s)", [name])
    client.execute("INSERT INTO orders (person, size) VALUES (1, 'large')")


def connect(node, database, **options):
    options = {"user": "default"} | options
    return psycopg.connect(
        host="127.0.0.1", port=node.settings["sql.port"], dbname=database, autocommit=True, **options
    )


def copy_by_dump(source, target):
    dump = subprocess.run([programs() / "pg_dump", "--no-owner", source], capture_output=True, text=True)
    assert dump.returncode == 0, dump.stderr
    psql = [programs() / "psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", target]
    done = subprocess.run(psql, input=dump.stdout, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr + dump.stdout


def test_tables_of_the_same_name_are_apart(main, shop, keys):
    fill(main, "ann")
    fill(shop, "bob")
    joined = "SELECT name, size FROM orders JOIN people ON people.id = person WHERE orders.id = 1"
    for _ in range(2):  # they share the plan's shape
        assert (rows(main, joined), rows(shop, joined)) == ([("ann", "large")], [("bob", "large")])
    main.execute("INSERT INTO people (name) VALUES ('bob')")
    assert state(shop, "INSERT INTO orders (person) VALUES (2)") == "23503"
    assert state(shop, "INSERT INTO people (name) VALUES ('bob')") == "23505"
    assert keys.hget("sql:table:shop/people:1", "name") == "bob"
    with pytest.raises(redis.ResponseError, match="shop/people"):
        keys.hset("sql:table:shop/people:1", "name", "eve")
    keys.flushall()
    assert rows(shop, "CHECK TABLE orders") == rows(shop, "CHECK TABLE people") == []
    shop.execute("DELETE FROM people")
    assert (rows(main, "SELECT count(*) FROM orders"), rows(shop, "SELECT count(*) FROM orders")) == ([(1,)], [(0,)])
    shop.execute("DROP TABLE orders; ALTER TABLE people RENAME TO clients; INSERT INTO clients (name) VALUES ('cy')")
    assert rows(shop, "SHOW TABLES") == [("clients",)]
    assert keys.execute_command("SQL", "SHOW TABLES") == [["name"], ["orders"], ["people"]]
    assert rows(main, "SELECT tablename FROM pg_tables ORDER BY 1") == [("orders",), ("people",)]
    assert rows(main, joined) == [("ann", "large")]


def test_no_name_reaches_another_database(main, shop):
    fill(shop, "bob")
    states(
        main,
        {
            'SELECT * FROM "shop/people"': "42P01",
            'DELETE FROM "shop/people"': "42P01",
            'DROP TABLE "shop/people"': "42P01",
            'CREATE TABLE "shop/other" (a int)': "42710",
            "CREATE TABLE \"shop/other\" (a int) WITH (prefix = 'a:')": "42710",
        },
    )
    assert state(shop, "CREATE TABLE other (a int) WITH (prefix = 'a:')") == "0A000"
    main.execute('CREATE TABLE "old/orders" (a int)')
    assert state(main, "CREATE DATABASE old") == "42710"
    main.execute('DROP TABLE "old/orders"')


def test_locks_and_changes_of_definitions_are_apart(main, shop):
    fill(main, "ann")
    fill(shop, "bob")
    main.execute("SET lock_timeout = '20s'")
    with pytest.raises(ZeroDivisionError), shop.transaction():
        shop.execute("SELECT pg_advisory_xact_lock(7)")
        shop.execute("ALTER TABLE people DROP name; INSERT INTO people DEFAULT VALUES")
        assert rows(main, "SELECT pg_try_advisory_xact_lock(7)") == [(True,)]
        main.execute("UPDATE people SET name = 'Ann'")
        advisory = "SELECT datname, objid FROM pg_locks JOIN pg_database ON oid = database WHERE locktype = 'advisory'"
        assert rows(main, advisory) == [("shop", 7)]
        raise ZeroDivisionError
    assert rows(shop, "SELECT * FROM people") == [(1, "bob")]


def test_a_name_that_was_not_created_is_refused(node, main):
    fill(main, "ann")
    for name in "nodedb", "postgres", "legacy", None:
        with connect(node, name) as client:
            assert rows(client, "SELECT name FROM people") == [("ann",)]
            own = "SELECT datname FROM pg_database WHERE datname = current_database()"
            assert rows(client, own) == [(name or "default",)]
    with pytest.raises(psycopg.OperationalError, match=r'(?s)"shop_test" does not exist.*CREATE DATABASE'):
        connect(node, "shop_test")
    with pytest.raises(asyncpg.InvalidCatalogNameError):
        asyncio.run(asyncpg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="default", database="Shop"))
    assert rows(main, "SELECT datname FROM pg_database ORDER BY 1") == [
        ("legacy",),
        ("nodedb",),
        ("postgres",),
        ("shop",),
    ]


def test_statements_on_databases_that_are_refused(main, shop):
    states(
        main,
        {
            "CREATE DATABASE shop": "42P04",
            'CREATE DATABASE "Shop"': "42P04",
            "CREATE DATABASE legacy": "42P04",
            "CREATE DATABASE copy TEMPLATE shop": "0A000",
            "CREATE DATABASE latin ENCODING 'LATIN1'": "0A000",
            "CREATE DATABASE german LC_COLLATE 'de_DE.UTF-8'": "0A000",
            'CREATE DATABASE "a:b"': "42602",
            "SELECT 1; CREATE DATABASE other": "25001",
            "DROP DATABASE other": "3D000",
            "DROP DATABASE nodedb": "0A000",
            "ALTER DATABASE shop RENAME TO store": "0A000",
        },
    )
    assert state(shop, "DROP DATABASE shop") == "55006"
    shop.execute("CREATE DATABASE other WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE = 'C' OWNER ann")
    shop.execute("DROP DATABASE other")


def test_dropping_waits_for_the_sessions_and_deletes_the_keys(node, main, shop, keys):
    fill(shop, "bob")
    assert state(main, "DROP DATABASE shop") == "55006"
    assert rows(shop, "SELECT name FROM people") == [("bob",)]
    main.execute("DROP DATABASE shop WITH (FORCE)")
    assert keys.keys() == []
    with pytest.raises(psycopg.OperationalError):
        shop.execute("SELECT 1")
    main.execute("CREATE DATABASE shop")
    with connect(node, "shop") as client:
        fill(client, "cy")
        assert rows(client, "SELECT * FROM people") == [(1, "cy")]


def test_a_pattern_of_keys_gives_the_rights_to_a_database(node, main, shop, keys):
    fill(main, "ann")
    fill(shop, "bob")
    keys.execute_command("ACL", "SETUSER", "ci", "on", "nopass", "+@all", "~sql:table:ci_*")
    with connect(node, "postgres", user="ci") as client:
        assert state(client, "SELECT * FROM people") == "42501"
        states(client, {"DROP DATABASE shop": "42501", "CREATE DATABASE other": "42501"})
        client.execute("CREATE DATABASE ci_1")
        with connect(node, "ci_1", user="ci") as own, connect(node, "shop", user="ci") as foreign:
            fill(own, "cy")
            assert rows(own, "SELECT has_table_privilege('people', 'INSERT')") == [(True,)]
            assert state(foreign, "SELECT * FROM people") == "42501"
        client.execute("DROP DATABASE ci_1")


def test_a_database_survives_a_crash(node):
    with connected(node) as client:
        client.execute("CREATE DATABASE shop")
    with connect(node, "shop") as client:
        fill(client, "bob")
    node.kill()
    node.start()
    with connected(node, dbname="shop") as client, connected(node) as other:
        assert again(lambda: rows(client, "SELECT name FROM people")) == [("bob",)]
        assert rows(other, "SHOW TABLES") == []
        other.execute("DROP DATABASE shop WITH (FORCE)")


def test_a_prepared_statement_and_copy_follow_the_search_path(node, shop, keys):
    for name in "red", "blue":
        shop.execute(f"CREATE SCHEMA {name}; SET search_path = {name}, public")
        fill(shop, name)
        with shop.cursor().copy("COPY people (name) FROM STDIN") as copy:
            copy.write_row([f"{name} too"])
    for name in "red", "blue", "red":
        shop.execute(f"SET search_path = {name}")
        assert shop.execute("SELECT name FROM people WHERE id = %s", [2], prepare=True).fetchall() == [(f"{name} too",)]
    with shop.cursor().copy("COPY blue.people TO STDOUT") as copy:
        assert sorted(copy.rows()) == [("1", "blue"), ("2", "blue too")]
    assert ("evaluator", "compiled") in rows(shop, "EXPLAIN SELECT people.name FROM people WHERE people.id = 1")
    assert keys.hget("sql:table:shop/red.people:1", "name") == "red"
    with pytest.raises(psycopg.errors.UniqueViolation) as refused:
        shop.execute("INSERT INTO people (name) VALUES ('red')")
    found = refused.value.diag
    assert (found.schema_name, found.table_name, found.constraint_name) == ("red", "people", "people_name_key")

    async def with_inferred_types():
        port, settings = node.settings["sql.port"], {"search_path": "blue"}
        client = await asyncpg.connect(
            host="127.0.0.1", port=port, user="default", database="shop", server_settings=settings
        )
        assert await client.fetchval("UPDATE orders SET person = $1 WHERE id = $2 RETURNING person", 2, 1) == 2
        await client.close()

    asyncio.run(with_inferred_types())


def test_names_that_cannot_be_resolved_are_refused(shop):
    shop.execute("CREATE SCHEMA red")
    fill(shop, "plain")
    shop.execute("SET search_path = red, public")
    fill(shop, "red")
    states(
        shop,
        {
            "FROM people": "0A000",
            "SELECT nextval(name) FROM people": "0A000",
            "SELECT 1 FROM red.people WHERE EXISTS (SELECT FROM public.people WHERE red.people.id = 2)": "0A000",
            f"CREATE TABLE {'n' * 60} (a int)": "42622",
            "ALTER TABLE people SET SCHEMA public": "0A000",
            "ALTER SCHEMA red RENAME TO blue": "0A000",
            "DROP SCHEMA public CASCADE": "0A000",
        },
    )


def test_a_pattern_of_keys_gives_the_rights_to_a_schema(node, main, keys):
    fill(main, "plain")
    keys.execute_command("ACL", "SETUSER", "tenant", "on", "nopass", "+@all", "~sql:table:tenant.*")
    with connect(node, "nodedb", user="tenant") as client:
        client.execute("CREATE SCHEMA tenant")  # "$user" leads there
        fill(client, "own")
        assert rows(client, "SELECT name FROM people") == [("own",)]
        states(client, {"SELECT * FROM public.people": "42501", "CREATE SCHEMA other": "42501"})
        assert keys.execute_command("SQL", "SELECT name FROM tenant.people") == [["name"], ["own"]]
        client.execute("DROP SCHEMA tenant CASCADE")


def test_a_dump_of_schemas_loads_into_postgresql_and_back(node, main, shop):
    shop.execute('CREATE SCHEMA "Red"; SET search_path = "Red"')
    fill(shop, "red")
    shop.execute(
        "ALTER TABLE orders ADD CHECK (size >= 'small'::size); CREATE INDEX ON orders (size); RESET search_path"
    )
    fill(shop, "plain")
    shop.execute('ALTER TABLE orders ADD other int REFERENCES "Red".people')
    own = f"host=127.0.0.1 port={node.settings['sql.port']} user=default dbname=shop"
    with postgresql() as real:
        copy_by_dump(own, real)
        shop.execute('DROP SCHEMA "Red" CASCADE; DROP TABLE orders, people; DROP TYPE size')
        copy_by_dump(real, own)
    assert rows(shop, "INSERT INTO \"Red\".people (name) VALUES ('next') RETURNING id") == [(2,)]
    assert rows(shop, 'SELECT name, size FROM "Red".orders JOIN people ON people.id = person') == [("plain", "large")]
