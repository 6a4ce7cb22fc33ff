"""An SQL client of a drill that commits jobs with its rows (tools/drilling/sql_writers.py).

Invariant: a list and a stream have each committed row's number once and no other, whatever became of its transaction,
and a listener hears no number twice, nor one that was rolled back.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import psycopg

SETUP = "CREATE TABLE IF NOT EXISTS jobs (queue text, number int, PRIMARY KEY (queue, number))"
QUEUE_JOBS = 30  # the numbers that are tried on one queue
ENQUEUE = """INSERT INTO jobs VALUES (%s, %s) RETURNING redis_call('RPUSH', queue || ':list', number),
    redis_call('XADD', queue || ':stream', '*', 'number', number), pg_notify(queue, number::text)"""
Cursor = psycopg.Cursor[Any]


class JobClient:
    """The steps return the violations that they found, or raise psycopg.Error."""

    def __init__(self, number: int, rng: random.Random, done: Counter[str]) -> None:
        self._client, self._rng, self._done = number, rng, done
        self._last_job = 0

    @property
    def _queue(self) -> str:
        return f"jobs{self._client}_{self._last_job // QUEUE_JOBS}"

    def enqueue(self, cursor: Cursor) -> list[str]:
        """Negative numbers are never committed."""
        self._last_job += 1
        queue, number, connection = self._queue, self._last_job, cursor.connection
        way = self._rng.choice(("a statement", "a block", "a block", "a failed command"))
        cursor.execute(f"LISTEN {queue}")
        if way == "a statement":
            cursor.execute(ENQUEUE, [queue, number])
        elif way == "a block":
            with connection.transaction():
                with connection.transaction(force_rollback=True):
                    cursor.execute(ENQUEUE, [queue, -number])
                cursor.execute(ENQUEUE, [queue, number])
        else:
            try:
                cursor.execute(f"{ENQUEUE}, redis_call('INCR', queue || ':list')", [queue, -number])
                return [f"INCR of the list of {queue} has committed"]
            except psycopg.errors.WrongObjectType:
                pass
        self._done[f"jobs by {way}"] += 1
        heard = [int(one.payload) for one in connection.notifies(timeout=0)]
        return [f"{queue} has notified {heard}"] * (len({*heard}) < len(heard) or min(heard, default=0) < 0)

    def check_queue(self, cursor: Cursor, call: Callable[[tuple[str, ...]], Any]) -> list[str]:
        """A commit with an unknown outcome may land between the reads."""
        queue = self._queue

        def committed() -> set[int]:
            return {number for (number,) in cursor.execute("SELECT number FROM jobs WHERE queue = %s", [queue])}

        before = committed()
        listed = [int(one) for one in call(("LRANGE", f"{queue}:list", "0", "-1"))]
        streamed = [int(fields[1]) for _, fields in call(("XRANGE", f"{queue}:stream", "-", "+"))]
        after = committed()
        self._done["checks of jobs"] += 1
        return [
            f"{queue} has the jobs {found}, and its rows were {sorted(before)} and then {sorted(after)}"
            for found in (listed, streamed)
            if not before <= {*found} <= after or len({*found}) < len(found) or min(after, default=0) < 0
        ]
