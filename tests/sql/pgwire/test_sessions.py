"""Pids, the waits in a listing of locks, the places of signalling calls, and estimated sizes."""

import asyncio

import pytest

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.listing import blockers_by_waiter, root_blockers
from workers.engines.sql.locks.table import Acquire, LockTable, Strength
from workers.engines.sql.pgwire import sizes
from workers.engines.sql.pgwire.pids import SessionNumbers, pids_of_worker
from workers.engines.sql.pgwire.signals import SignalQuery
from workers.engines.sql.schema.table import Table


def test_pids_are_distinct_positive_integers():
    pids = [pid for node in (1, 4095, 4096) for worker in (0, 63) for pid in pids_of_worker(node, worker, 64)]
    assert len({*pids}) == len(pids)
    assert 0 < min(pids) < max(pids) < 2**31


def test_a_pid_in_use_is_skipped():
    numbers = SessionNumbers(1, 3, 64, start=123_456)
    pids = pids_of_worker(1, 3, 64)
    assert numbers.next_pid(pids[:5], pids[6:]) == pids[5]
    assert numbers.next_pid(pids) is None


def test_a_listing_tells_who_waits_for_whom():
    table = LockTable()
    requests = [(1, "key a"), (1, "key quiet"), (2, "key b"), (2, "key a"), (3, "key b"), (4, "key b")]
    for ticket, (session, name) in enumerate(requests):
        table.acquire(0, Acquire(ticket, session, [(name, Strength.UPDATE)]))
    locks = [*table.list_locks()]
    assert {lock.name for lock in locks} == {"key a", "key b"}
    assert blockers_by_waiter(locks) == {(0, 2): [(0, 1)], (0, 3): [(0, 2)], (0, 4): [(0, 2), (0, 3)]}
    assert root_blockers(locks) == {(0, 1): 3}


@pytest.mark.parametrize(
    "text",
    [
        "SELECT pid FROM pg_stat_activity WHERE state = 'idle' AND pg_terminate_backend(pid)",
        "SELECT CASE WHEN false THEN pg_cancel_backend(1) END",
        "SELECT * FROM (SELECT pg_cancel_backend(1)) calls LIMIT 0",
        "SELECT pg_cancel_backend(1) UNION SELECT true",
        "EXPLAIN SELECT pg_terminate_backend(1)",
    ],
)
def test_a_call_that_might_signal_other_sessions_is_refused(text):
    with pytest.raises(SqlError, match="outermost SELECT"):
        SignalQuery(text)


def test_a_large_database_is_estimated_with_bounded_work(monkeypatch):
    monkeypatch.setattr(sizes, "SCANNED_KEYS_MAX", 100)
    keys = [b"a:b:1", b"a:1", b"other", b"sql:table:t:1"]
    replies = {b"SCAN": [b"1", keys], b"DBSIZE": 4_000_000, b"MEMORY": 10}

    async def call(commands):
        return [replies[command[0]] for command in commands]

    tables = [Table(name=prefix, number=1, kind="hash", prefix=prefix, columns=[]) for prefix in ("a:", "a:b:", "b:")]
    measured = asyncio.run(sizes.measure_tables(tables, call))
    assert [row["own_bytes"] for row in measured.relations] == [20_000_000, 10_000_000, 0]
    assert measured.database_bytes == 20_000_000
    assert measured.is_estimate
