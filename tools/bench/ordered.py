"""The servers' CPU time for statements that PostgreSQL answers from a B-tree. Does I/O: sockets and /proc."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

import psycopg

from tools.bench.proc import process_cpu_seconds, process_tree

ROWS, START = 200_000, datetime(2026, 1, 1)
TABLES = """CREATE TABLE bare (id bigint PRIMARY KEY, title text);
CREATE TABLE jobs (id bigint PRIMARY KEY, tenant int NOT NULL, made timestamp NOT NULL, state text, title text);
CREATE INDEX ON jobs (made); CREATE INDEX ON jobs (tenant, made); CREATE INDEX ON jobs (state, made)"""
STATEMENTS = {
    "20 rows by their keys": "SELECT * FROM jobs WHERE id = ANY(%(ids)s) ORDER BY id",
    "the latest 20": "SELECT * FROM jobs ORDER BY made DESC LIMIT 20",
    "a keyset page": "SELECT * FROM jobs WHERE id > %(id)s ORDER BY id LIMIT 20",
    "a prefix, 20 rows": "SELECT * FROM jobs WHERE tenant = %(tenant)s ORDER BY made",
    "a claim with SKIP LOCKED": "UPDATE jobs SET state = 'running' WHERE id = "
    "(SELECT id FROM jobs WHERE state = 'new' ORDER BY made LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
    "an insert, four indexes": "INSERT INTO jobs VALUES (%(new)s, %(tenant)s, now(), 'done', 'a job') RETURNING id",
    "an insert, primary key only": "INSERT INTO bare VALUES (%(new)s, 'a job') RETURNING id",
}


def _cpu_ms(root: int) -> float:
    return 1000 * sum(map(process_cpu_seconds, process_tree(root)))


def compare_cpu(servers: Sequence[tuple[psycopg.Cursor[Any], int]], scale: float, count: int) -> Iterator[str]:
    """`servers` has a cursor and the first process of the node, and then of PostgreSQL. Each statement runs `count`
    times to warm up, and as often again."""
    rows, rng = int(ROWS * scale), random.Random(4)
    for cursor, _ in servers:
        with cursor.execute(TABLES).copy("COPY jobs FROM STDIN") as copy:
            for n in range(rows):
                copy.write_row((n, n // 20, START + timedelta(seconds=n), "new" if n % 2 else "done", f"job {n}"))
        cursor.execute("ANALYZE jobs")
    firsts = enumerate(rng.choices(range(rows - 20), k=2 * count), rows)
    values = [{"id": n, "ids": [*range(n, n + 20)], "tenant": n // 20, "new": new} for new, n in firsts]
    for name, text in STATEMENTS.items():
        took_ms, answers = list[float](), list[Any]()
        for cursor, root in servers:
            for one in values[:count]:
                cursor.execute(text, one)
            before_ms = _cpu_ms(root)
            answers.append([cursor.execute(text, one).fetchall() for one in values[count:]])
            took_ms.append((_cpu_ms(root) - before_ms) / count)
        assert answers[0] == answers[1], "the servers give different answers"
        yield f"{'CPU, ' + name:34} {took_ms[0]:8.3f} ms {took_ms[1]:8.3f} ms {took_ms[0] / took_ms[1]:6.2f}"
