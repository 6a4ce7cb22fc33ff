"""What the SQL clients of a drill do in a second database (tools/drilling/sql_writers.py).

Each schema has a table of the same name as one of the main database, a view and a materialized view. Clients move money
within a schema, refresh its copy, and replace a scratch schema by transactions that commit or roll back. Invariant:
every table, view and copy has its own schema's sum, and the scratch schema is whole.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import psycopg

DATABASE = "tenants"
OPENINGS = {"red": 70, "blue": 300}
WALLETS = 4
SCRATCH = """CREATE SCHEMA scratch; CREATE TABLE scratch.wallets AS SELECT * FROM red.wallets;
CREATE VIEW scratch.total AS SELECT sum(balance) FROM scratch.wallets"""


def set_up(host: str, port: int) -> None:
    """Can be repeated. Raises psycopg.Error."""
    with psycopg.connect(host=host, port=port, user="default", autocommit=True) as main:
        if not main.execute("SELECT 1 FROM pg_database WHERE datname = %s", [DATABASE]).fetchall():
            main.execute(f"CREATE DATABASE {DATABASE}")
    with psycopg.connect(host=host, port=port, user="default", dbname=DATABASE) as connection:
        if connection.execute("SELECT 1 FROM pg_namespace WHERE nspname = 'scratch'").fetchall():
            return
        for schema, opening in OPENINGS.items():
            connection.execute(
                f"""CREATE SCHEMA {schema}; SET search_path = {schema};
                CREATE TABLE wallets (id int PRIMARY KEY, balance bigint NOT NULL);
                INSERT INTO wallets SELECT i, {opening} FROM generate_series(1, {WALLETS}) AS s(i);
                CREATE VIEW total AS SELECT sum(balance) FROM wallets; CREATE MATERIALIZED VIEW copy AS TABLE wallets"""
            )
        connection.execute(SCRATCH)


class TenantClient:
    """Each step returns what it has found wrong."""

    def __init__(self, rng: random.Random, done: Counter[str]) -> None:
        self._rng, self._done = rng, done

    def step(self, cursor: psycopg.Cursor[Any]) -> list[str]:
        schema = self._rng.choice([*OPENINGS])
        cursor.execute(f"SET search_path = {schema}")
        chance = self._rng.random()
        if chance < 0.6:
            source, target = self._rng.sample(range(1, WALLETS + 1), 2)
            change = f"CASE id WHEN {source} THEN -1 ELSE 1 END"
            cursor.execute(f"UPDATE wallets SET balance = balance + {change} WHERE id IN ({source}, {target})")
        elif chance < 0.9:
            cursor.execute("REFRESH MATERIALIZED VIEW copy")
        else:
            with cursor.connection.transaction(force_rollback=self._rng.random() < 0.3):
                cursor.execute(f"SELECT pg_advisory_xact_lock(1); DROP SCHEMA scratch CASCADE; {SCRATCH}")
        self._done["steps in a second database"] += 1
        return find_violations(cursor, schema)


def find_violations(cursor: psycopg.Cursor[Any], schema: str = "red") -> list[str]:
    wanted = {
        f"{schema}.total": schema,
        f"(SELECT sum(balance) FROM {schema}.copy) AS s": schema,
        "scratch.total": "red",
    }
    found = {source: cursor.execute(f"SELECT sum FROM {source}").fetchall() for source in wanted}
    return [
        f"{source} has {found[source]}"
        for source, own in wanted.items()
        if found[source] != [(OPENINGS[own] * WALLETS,)]
    ]
