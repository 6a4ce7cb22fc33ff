"""The servers' CPU time for statements that PostgreSQL answers from a B-tree. Does I/O: sockets and /proc."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from functools import partial
from itertools import islice, product
from typing import Any, NamedTuple

import psycopg

from tools.bench.proc import process_cpu_seconds, process_tree

ROWS, START = 200_000, datetime(2026, 1, 1)
GROWTH, ROUND = 10, 100  # how much larger the large table is; statements that one server gets in a row
IDLE_MS, SETTLING_S = 50, 45  # the CPU time that an idle node may take in a second; the longest wait for that
LOADERS, LOADED_ROWS = 4, 1_000  # connections that fill a table; rows that each sends at a time
JOBS = """CREATE TABLE jobs (
    id bigint PRIMARY KEY, tenant int NOT NULL, made timestamp NOT NULL, state text, title text);
CREATE INDEX ON jobs (made); CREATE INDEX ON jobs (tenant, made); CREATE INDEX ON jobs (state, made)"""
BARE = "CREATE TABLE bare (id bigint PRIMARY KEY, title text)"
STATEMENTS = {
    "a row by its key": "SELECT * FROM jobs WHERE id = %(id)s",
    "20 rows by their keys": "SELECT * FROM jobs WHERE id = ANY(%(ids)s) ORDER BY id",
    "the latest 20": "SELECT * FROM jobs ORDER BY made DESC LIMIT 20",
    "a keyset page": "SELECT * FROM jobs WHERE id > %(id)s ORDER BY id LIMIT 20",
    "a prefix, 20 rows": "SELECT * FROM jobs WHERE tenant = %(tenant)s ORDER BY made",
    "a claim with SKIP LOCKED": "UPDATE jobs SET state = 'running' WHERE id = "
    "(SELECT id FROM jobs WHERE state = 'new' ORDER BY made LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
    "an insert, four indexes": "INSERT INTO jobs VALUES (%(new)s, %(tenant)s, now(), 'done', 'a job') RETURNING id",
    "an insert, primary key only": "INSERT INTO bare VALUES (%(new)s, 'a job') RETURNING id",
}


class Server(NamedTuple):
    """A connection, and the first process of its server."""

    cursor: psycopg.Cursor[Any]
    root: int

    def cpu_ms(self, work: Callable[[], object]) -> float:
        processes = process_tree(self.root)
        before_s = sum(map(process_cpu_seconds, processes))
        work()
        return 1000 * (sum(map(process_cpu_seconds, processes)) - before_s)

    def fill(self, table: str, rows: int, loaders: int = LOADERS) -> None:
        self.cursor.execute(JOBS.replace("jobs", table))
        with ThreadPoolExecutor(loaders) as pool:
            list(pool.map(partial(self._load, table, rows, loaders), range(loaders)))
        self.cursor.execute(f"ANALYZE {table}")

    def _load(self, table: str, rows: int, loaders: int, loader: int) -> None:
        with (
            psycopg.connect(self.cursor.connection.info.dsn, autocommit=True) as connection,
            connection.cursor().copy(f"COPY {table} FROM STDIN") as copy,
        ):
            for first in range(loader * LOADED_ROWS, rows, loaders * LOADED_ROWS):
                copy.write("".join(map(_job_line, range(rows)[first : first + LOADED_ROWS])))

    def settle(self) -> bool:
        """Waits for the work in the background, such as the start of processes. Returns whether it is over."""
        return any(self.cpu_ms(partial(time.sleep, 1)) <= IDLE_MS for _ in range(SETTLING_S))


def _job_line(n: int) -> str:
    return f"{n}\t{n // 20}\t{START + timedelta(seconds=n)}\t{'new' if n % 2 else 'done'}\tjob {n}\n"


class Trial:
    """One statement on one server."""

    def __init__(self, server: Server, text: str, rows: int, count: int) -> None:
        firsts = enumerate(random.Random(4).choices(range(rows - 20), k=2 * count), rows)
        self._values = ({"id": n, "ids": [*range(n, n + 20)], "tenant": n // 20, "new": new} for new, n in firsts)
        self.server, self._text, self.answers, self.took_ms = server, text, list[Any](), 0.0

    def run_round(self) -> None:
        self.answers += [self.server.cursor.execute(self._text, one).fetchall() for one in islice(self._values, ROUND)]


def compare_cpu(
    node: Server, postgresql: Server, other: Server | None, grows: bool, scale: float, count: int
) -> Iterator[str]:
    """Each statement runs `count` times to warm up, and as often again. With `grows`, the node runs those on `jobs`
    on a larger table too."""
    rows = int(ROWS * scale)
    for server in filter(None, (node, postgresql, other)):
        server.cursor.execute(BARE)
        server.fill("jobs", rows, 1 if server is postgresql else LOADERS)  # PostgreSQL's pages keep the rows' order
    if grows:
        node.fill("large", GROWTH * rows)
    for server in filter(None, (node, other)):
        if not server.settle():
            yield "A node is still busy in the background, which raises its figures."
    for name, text in STATEMENTS.items():
        trials = [ours := Trial(node, text, rows, count), theirs := Trial(postgresql, text, rows, count)]
        if other:
            trials.append(Trial(other, text, rows, count))
        if grows and "jobs" in text:
            trials.append(Trial(node, text.replace("jobs", "large"), GROWTH * rows, count))
        for done, trial in product(range(0, 2 * count, ROUND), trials):
            trial.took_ms += trial.server.cpu_ms(trial.run_round) * (done >= count) / count
        assert ours.answers == theirs.answers, "the servers give different answers"
        line = (
            f"{'CPU, ' + name:34} {ours.took_ms:8.3f} ms {theirs.took_ms:8.3f} ms {ours.took_ms / theirs.took_ms:6.2f}"
        )
        for third in trials[2:]:
            if third.server is other:
                line += f"  {ours.took_ms / third.took_ms:.2f} of the other checkout"
            else:
                line += f"  {third.took_ms / ours.took_ms:.2f} with {GROWTH} times the rows"
        yield line
