"""PostgreSQL's clients at a running node: they see its tables, and what was written a moment before."""

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from typing import Any

import asyncpg
import psycopg
import pytest

from tests.process.node import Node, wait_for
from tools.support import live

pytestmark = pytest.mark.process

PASSING = (
    psycopg.OperationalError,
    asyncpg.exceptions.SerializationError,
    asyncpg.exceptions.CannotConnectNowError,
    asyncpg.exceptions.QueryCanceledError,
)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), workers=2) as running:
        running.settings["sql.port"] = running.port + 9  # one of those that the node has found free
        yield running.start()


def again(work: Callable[[], Any]) -> Any:
    """Its result; a process that starts, and a leader that changes, are waited for."""

    def look() -> list[Any]:
        try:
            return [work()]
        except PASSING:
            return []

    return wait_for(look, "an answer", 90)[0]


def connected(node: Node, **options: Any) -> psycopg.Connection[Any]:
    """A name that nobody has is that of `default`, while it needs no password."""
    given = {"host": "127.0.0.1", "port": node.settings["sql.port"], "user": "default", "dbname": "nodedb"} | options
    return again(lambda: psycopg.connect(autocommit=True, **given))


def rows(client: psycopg.Connection[Any], text: str, *values: Any) -> list[Any]:
    return again(lambda: client.execute(text, values).fetchall())


BIKES = "CREATE TABLE IF NOT EXISTS bikes (name text, price bigint) WITH (prefix = 'bike:')"


def refused(client: psycopg.Connection[Any], text: str) -> str:
    """The SQLSTATE."""

    def look() -> str:
        try:
            client.execute(text)
        except psycopg.ProgrammingError as error:
            return str(error.sqlstate)
        return "nothing"

    return str(again(look))


def test_clients_ask_for_what_was_written_before(node: Node) -> None:
    writer = node.client()
    with connected(node) as client:
        assert rows(client, "SELECT current_user") == [("default",)]
        again(lambda: client.execute(BIKES))
        for number in range(8):
            writer.hset(f"bike:{number}", mapping={"name": f"n{number}", "price": number})
            assert rows(client, "SELECT name FROM bikes WHERE price = %s", number) == [(f"n{number}",)]
        columns = "SELECT column_name, data_type FROM information_schema.columns WHERE table_name = %s ORDER BY 1"
        assert rows(client, columns, "bikes") == [("key", "text"), ("name", "text"), ("price", "bigint")]
        assert refused(client, "SELECT * FROM nothing") == "42P01"


def test_asyncpg_is_told_the_types_of_its_parameters(node: Node) -> None:
    node.client().hset("car:1", mapping={"price": 7})
    with connected(node) as client:
        again(lambda: client.execute("CREATE TABLE IF NOT EXISTS cars (price bigint) WITH (prefix = 'car:')"))
        rows(client, "SELECT count(*) FROM cars")

    async def ask() -> Any:
        port = node.settings["sql.port"]
        other = await asyncpg.connect(host="127.0.0.1", port=port, user="default", database="nodedb")
        try:
            return await other.fetch("SELECT key, price FROM cars WHERE price = ANY($1) LIMIT $2", [6, 7], 5)
        finally:
            await other.close()

    assert [tuple(row) for row in again(lambda: asyncio.run(ask()))] == [("car:1", 7)]


def test_users_see_the_tables_that_they_may_read(node: Node) -> None:
    admin = node.client()
    with connected(node) as client:
        again(lambda: client.execute("CREATE TABLE IF NOT EXISTS hidden (a text) WITH (prefix = 'hidden:')"))
        again(lambda: client.execute("CREATE TABLE IF NOT EXISTS seen (a text) WITH (prefix = 'seen:')"))
    admin.execute_command("ACL", "SETUSER", "ann", "on", ">secret", "~seen:*", "+@all")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="ann", password="wrong", dbname="nodedb")
    with connected(node, user="ann", password="secret") as client:
        assert rows(client, "SELECT relname FROM pg_class WHERE relnamespace = 2200") == [("seen",)]
        assert refused(client, "SELECT * FROM hidden") == "42501"
        admin.execute_command("ACL", "SETUSER", "ann", "-sql")
        assert refused(client, "SELECT * FROM seen") == "42501"
        assert refused(client, "SELECT 1") == "42501"


def test_a_deleted_user_does_not_become_default(node: Node) -> None:
    node.client().execute_command("ACL SETUSER gone on >secret")
    node.client().acl_deluser("gone")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(host="127.0.0.1", port=node.settings["sql.port"], user="gone", password="secret")


def test_a_user_who_loses_a_table_loses_its_cursors_and_uncommitted_writes(node: Node) -> None:
    admin = node.client()
    admin.hset("lost:1", "a", "secret")
    admin.execute_command("ACL", "SETUSER", "cy", "on", "nopass", "~lost:*", "+@all")
    with connected(node, user="cy") as idle, connected(node, user="cy") as reads, connected(node, user="cy") as writes:
        again(lambda: idle.execute("CREATE TABLE IF NOT EXISTS lost (a text) WITH (prefix = 'lost:')"))
        again(lambda: reads.execute("DECLARE c CURSOR WITH HOLD FOR SELECT a FROM lost"))
        writes.execute("BEGIN")
        writes.execute("DELETE FROM lost")
        admin.execute_command("ACL", "SETUSER", "cy", "resetkeys")
        assert refused(idle, "SELECT * FROM lost") == "42501"
        for client, text in (reads, "FETCH ALL FROM c"), (writes, "COMMIT"):
            with pytest.raises(psycopg.OperationalError):
                client.execute(text)
    assert admin.delete("lost:1") == 1
    admin.execute_command("SQL", "DROP TABLE lost")


@pytest.mark.parametrize("command", ["ACL DELUSER", "CLIENT KILL USER"])
def test_revoking_a_user_ends_its_connections(node: Node, command: str) -> None:
    admin = node.client()
    admin.execute_command("ACL", "SETUSER", "bo", "on", ">old", "+sql")
    with connected(node, user="bo", password="old") as revoked, connected(node) as other:
        assert admin.execute_command(*command.split(), "bo") == 1
        admin.execute_command("ACL", "SETUSER", "bo", "on", "resetpass", ">new", "+sql")
        with pytest.raises(psycopg.OperationalError):
            revoked.execute("SELECT 1")
        assert revoked.closed and rows(other, "SELECT 1") == [(1,)]


def test_client_kill_ends_a_connection_by_its_address(node: Node) -> None:
    with connected(node) as killed, connected(node) as other:
        [(port,)] = rows(killed, "SELECT client_port FROM pg_stat_activity WHERE pid = pg_backend_pid()")
        assert node.client().client_kill_filter(addr=f"127.0.0.1:{port}") == 1
        with pytest.raises(psycopg.OperationalError):
            killed.execute("SELECT 1")
        assert rows(other, "SELECT 1") == [(1,)]


def test_samples_are_instants_in_every_time_zone(node: Node) -> None:
    node.client().ts().add("power:1", 1_768_519_800_000, 1)  # 23:30 on 15 January in UTC; it has no labels
    counted = "SELECT count(*), min(ts)::text FROM power WHERE ts >= '2026-01-16 00:00:00+01' AND ts < now()"
    with connected(node) as client:
        again(lambda: client.execute("CREATE TABLE IF NOT EXISTS power () WITH (prefix = 'power:', type = 'series')"))
        for zone, shown in {
            "UTC": "15 23:30:00",
            "Europe/Berlin": "16 00:30:00+01",
            "GMT+02:30": "15 21:00:00-02:30",
        }.items():
            client.execute(f"SET TIME ZONE '{zone}'")
            assert rows(client, counted) == [(1, f"2026-01-{shown}")]


def test_the_port_is_back_after_its_process_has_died(node: Node) -> None:
    client = connected(node)
    for worker in range(node.workers):
        for pid, name in live.children(node.pids()[f"worker-{worker}"]).items():
            if name.startswith("nodedb-sql-"):
                os.kill(pid, signal.SIGKILL)
    with pytest.raises(psycopg.OperationalError):
        client.execute("SELECT 1")
    with connected(node) as client:
        assert rows(client, "SELECT 1") == [(1,)]
