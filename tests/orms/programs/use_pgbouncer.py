"""asyncpg and psycopg share one connection through PgBouncer, which has a database for each of its modes."""

import asyncio
import datetime
from decimal import Decimal

import asyncpg
import psycopg
from steps import error_of, step


def connect(mode: str, **options: object) -> psycopg.Connection:
    return psycopg.connect(dbname=mode, autocommit=True, prepare_threshold=None, **options)


def rows(client: psycopg.Connection, text: str) -> list:
    return client.execute(text).fetchall()


async def with_asyncpg(mode: str) -> list:
    client = await asyncpg.connect(database=mode, statement_cache_size=100 * (mode == "session"))
    try:
        async with client.transaction():
            insert = "INSERT INTO bills (amount, day, tags) VALUES ($1, $2, $3)"
            await client.executemany(insert, [(Decimal(n) / 4, datetime.date(2026, 1, n), [mode]) for n in (1, 2)])
            return [
                tuple(row) for row in await client.fetch("SELECT * FROM bills WHERE $1 = ANY (tags) ORDER BY id", mode)
            ]
    finally:
        await client.close()


def create() -> None:
    with connect("session") as client:
        client.execute(
            "CREATE TABLE IF NOT EXISTS bills (id serial PRIMARY KEY, amount numeric(6, 2), day date, tags text[])"
        )


def leave_state_behind() -> list:
    """PgBouncer sends DISCARD ALL before the next client gets the connection."""
    with connect("session") as client:
        client.execute("SET statement_timeout = '1min'; PREPARE one AS SELECT 1; SELECT pg_advisory_lock(1)")
        pid = rows(client, "SELECT pg_backend_pid()")
    with connect("session") as client:
        client.execute("PREPARE one AS SELECT 2")
        queries = "SHOW statement_timeout", "EXECUTE one", "SELECT pg_advisory_unlock(1)"
        return [rows(client, "SELECT pg_backend_pid()") == pid, *(rows(client, text) for text in queries)]


def alternate_zones() -> list:
    """PgBouncer restores each client's settings from what the server has reported."""
    query = "SELECT timestamptz '2026-01-01 00:00+00'::text, current_setting('application_name')"
    with (
        connect("transaction", application_name="east") as east,
        connect("transaction", application_name="west") as west,
    ):
        east.execute("SET TimeZone = 'Asia/Tokyo'")
        west.execute("SET TimeZone = 'America/Denver'")
        return [rows(client, query) for client in (east, west, east)]


def fail_a_transaction() -> list:
    with connect("transaction") as first, connect("transaction") as second:
        first.execute("BEGIN; DELETE FROM bills")
        error = error_of(lambda: first.execute("SELECT 1 / 0"))
        first.execute("ROLLBACK")
        return [error, rows(second, "SELECT count(*) FROM bills")]


def copy_rows() -> list:
    with connect("transaction") as client:
        with client.cursor().copy("COPY bills (amount) FROM STDIN") as copy:
            copy.write("7.5\n8\n")
        with client.cursor().copy("COPY (SELECT amount FROM bills ORDER BY id) TO STDOUT") as copy:
            return [*map(bytes, copy)]


step("create", create)
step("second start", create)
step("asyncpg with a session", lambda: asyncio.run(with_asyncpg("session")))
step("asyncpg with transactions", lambda: asyncio.run(with_asyncpg("transaction")))
step("reset", leave_state_behind)
step("settings", alternate_zones)
step("failed transaction", fail_a_transaction)
step("copy", copy_rows)
