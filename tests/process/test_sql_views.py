"""Views at a running node: their plans, rights and dumps. sql/scripts/views.sql compares their meaning."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import redis

from tests.process.node import Node
from tests.process.postgresql import postgresql
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_databases import copy_by_dump
from tests.process.test_sql_owned import rows, state, states

pytestmark = pytest.mark.process

SCHEMA = """
CREATE TABLE orders (id int PRIMARY KEY, tenant int, cents int, card text);
CREATE INDEX by_tenant ON orders (tenant);
INSERT INTO orders VALUES (1, 1, 100, 'a'), (2, 1, 51, 'b'), (3, 2, 7, 'c');
CREATE VIEW sales AS SELECT id, tenant, cents AS total FROM orders WHERE cents > 0;
CREATE VIEW revenue AS SELECT tenant, sum(total) / 2 AS half FROM sales GROUP BY tenant
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 30_000}
        yield running.start()


@pytest.fixture
def keys(node):
    with redis.Redis(port=node.port, decode_responses=True, protocol=2) as client:
        yield client


@pytest.fixture
def client(node, keys):
    with connected(node) as connection:
        again(lambda: connection.execute(SCHEMA))
        yield connection
        connection.execute("DROP TABLE orders CASCADE")
        assert rows(connection, "SELECT relname FROM pg_class WHERE relkind IN ('v', 'm')") == []
    assert keys.keys() == []


def plan(client, text):
    return [value for key, value in rows(client, f"EXPLAIN {text}") if key in ("index", "scan", "evaluator")]


def test_a_view_uses_the_indexes_of_its_tables(client):
    assert plan(client, "SELECT * FROM sales WHERE id = 1") == ["Index Scan using orders_pkey on orders", "compiled"]
    assert plan(client, "SELECT sum(total) FROM sales s WHERE s.tenant = 1")[-1] == "compiled"
    for text in "revenue WHERE tenant IN (1, 3)", "sales s JOIN orders o USING (id) WHERE s.tenant = 1 AND o.id = 1":
        assert "Index Scan using by_tenant on orders" in plan(client, f"SELECT * FROM {text}")
    for number in 1, 2:
        found = client.execute("SELECT half FROM revenue WHERE tenant = %s", [number], prepare=True).fetchall()
        assert found == [({1: 75, 2: 3}[number],)]


def test_a_view_means_the_same_in_the_command_sql(client, keys):
    keys.execute_command("SQL", "CREATE VIEW halves AS SELECT id, cents / 2 AS half FROM orders")
    assert keys.execute_command("SQL", "SELECT half FROM halves WHERE id = 2") == [["half"], [25]]
    assert rows(client, "SELECT half FROM halves WHERE id = 2") == [(25,)]


def test_a_view_has_the_rights_of_its_owner(node, client, keys):
    keys.execute_command(
        "ACL", "SETUSER", "analyst", "on", "nopass", "+@all", "~sql:table:orders:*", "~sql:table:open*"
    )
    keys.execute_command("ACL", "SETUSER", "guest", "on", "nopass", "+@all", "~sql:table:open*")
    with connected(node, user="analyst") as analyst, connected(node, user="guest") as guest:
        analyst.execute("CREATE VIEW open AS SELECT id, cents FROM orders")
        analyst.execute("CREATE VIEW open_own WITH (security_invoker) AS SELECT card FROM orders")
        assert (
            rows(guest, "SELECT cents FROM open WHERE id = 1") == rows(guest, "SELECT max(cents) FROM open") == [(100,)]
        )
        refused = (
            "SELECT card FROM orders",
            "SELECT card FROM open JOIN orders USING (id)",
            "SELECT (SELECT max(card) FROM public.orders) FROM open",
            "SELECT * FROM open_own",
            "SELECT * FROM open, open_own",
            "SELECT * FROM sales",
            "SELECT * FROM open FOR UPDATE",
            "UPDATE orders SET cents = 0 FROM open",
            "CREATE VIEW open_cards AS SELECT card FROM orders",
            "CREATE TABLE open_cards AS SELECT card FROM open JOIN orders USING (id)",
            "CREATE OR REPLACE VIEW open AS SELECT id, cents, card FROM orders",
        )
        states(guest, dict.fromkeys(refused, "42501") | {"SELECT id FROM open WHERE card = 'a'": "42703"})
        keys.execute_command("ACL", "SETUSER", "analyst", "resetkeys")
        assert state(guest, "SELECT * FROM open") == "42501"
    keys.execute_command("ACL", "DELUSER", "analyst")
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="CREATE OR REPLACE"):
        client.execute("SELECT * FROM open")


def test_what_a_view_cannot_follow_is_refused(client):
    client.execute("CREATE VIEW joined AS SELECT * FROM orders JOIN revenue USING (tenant)")
    refused = (
        "ALTER TABLE orders RENAME TO old",
        "ALTER TABLE orders RENAME cents TO amount",
        "ALTER TABLE orders ADD half int",
        "ALTER VIEW sales RENAME TO old",
        "WITH orders AS (SELECT 1 AS id) SELECT * FROM sales",
        "WITH orders AS (SELECT 1 AS id) SELECT * FROM public.orders",
        "CREATE TABLE wide (n numeric(40, 39))",
        "FROM sales",
        "CREATE VIEW hidden WITH (security_barrier) AS SELECT id FROM orders",
        "CREATE VIEW checked AS SELECT id FROM orders WITH CHECK OPTION",
    )
    states(client, dict.fromkeys(refused, "0A000") | {"DELETE FROM sales": "42809"})
    client.execute("DROP VIEW joined")
    cycle = "CREATE OR REPLACE VIEW sales AS SELECT tenant AS id, tenant, tenant AS total FROM revenue"
    assert state(client, cycle) == "42P17"


def test_a_label_that_a_view_names_cannot_be_renamed(client):
    client.execute("CREATE TYPE size AS ENUM ('small', 'large'); ALTER TABLE orders ADD size size")
    client.execute("CREATE VIEW sizes AS SELECT size FROM orders")
    client.execute("CREATE VIEW few AS SELECT 1 FROM sizes WHERE size = 'small'")
    assert state(client, "ALTER TYPE size RENAME VALUE 'small' TO 'tiny'") == "0A000"
    client.execute(
        "ALTER TYPE size RENAME VALUE 'large' TO 'huge'; ALTER TABLE orders DROP size CASCADE; DROP TYPE size"
    )


def test_a_change_of_a_table_waits_for_an_uncommitted_view(node, client):
    with connected(node) as other:
        other.execute("SET lock_timeout = 50")
        with client.transaction():
            client.execute("CREATE VIEW cards AS SELECT card FROM orders")
            assert state(other, "ALTER TABLE orders DROP card") == "55P03"
        assert state(other, "ALTER TABLE orders DROP card") == "2BP01"


def test_stacked_views_do_not_multiply_their_expressions(client):
    client.execute("CREATE VIEW v0 AS SELECT id, cents AS x FROM orders")
    for level in range(1, 13):
        client.execute(f"CREATE VIEW v{level} AS SELECT id, CASE WHEN x > 0 THEN x ELSE -x END AS x FROM v{level - 1}")
    assert rows(client, "SELECT x FROM v12 WHERE id = 1") == [(100,)]


def test_a_view_keeps_its_table_over_a_prefix(client, keys):
    client.execute(
        "CREATE TABLE carts (n int) WITH (prefix = 'cart:'); CREATE VIEW large AS SELECT * FROM carts WHERE n > 1"
    )
    keys.hset("cart:1", "n", 2)
    assert rows(client, "TABLE large") == [("cart:1", 2)]
    assert state(client, "DROP TABLE carts") == "2BP01"
    client.execute("DELETE FROM carts; DROP VIEW large; DROP TABLE carts")


def test_refreshes_at_once_leave_one_set_of_rows(node, client):
    client.execute("CREATE MATERIALIZED VIEW kept AS TABLE revenue")

    def refresh(_):
        with connected(node) as other:
            for _ in range(4):
                other.execute("REFRESH MATERIALIZED VIEW kept")
                assert rows(other, "SELECT count(*) FROM kept") == [(2,)]

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(refresh, range(3)))


def test_a_dump_of_views_loads_into_postgresql_and_back(node, client):
    client.execute(
        """CREATE SCHEMA reports; CREATE TYPE reports.size AS ENUM ('small', 'large');
        CREATE MATERIALIZED VIEW reports.a_kept (who) AS SELECT tenant, 'small'::reports.size AS size FROM revenue;
        CREATE INDEX ON reports.a_kept (who);
        CREATE VIEW a_first AS SELECT count(*) FROM reports.a_kept WHERE a_kept.who > 0;
        CREATE VIEW keywords AS SELECT id, current_date, ARRAY[1] FROM orders"""
    )
    own = f"host=127.0.0.1 port={node.settings['sql.port']} user=default"
    with postgresql() as real:
        copy_by_dump(own, real)
        client.execute("DROP TABLE orders CASCADE; DROP SCHEMA reports CASCADE")
        copy_by_dump(real, own)
    assert rows(client, "TABLE a_first") == [(2,)]
    client.execute("DROP SCHEMA reports CASCADE")
