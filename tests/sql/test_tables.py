"""The rows of tables follow what changes, and statements about them have the errors and limits that they should."""

import asyncio
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock, MagicMock, Mock

import duckdb
import pyarrow as pa
import pytest

from tests.seeds import run_seed
from tests.sql.shards import LOOP, Shards, emptied, record
from workers import resp
from workers.engines.sql import reply
from workers.engines.sql.errors import SqlError
from workers.engines.sql.idle_tables import LARGE_BYTES, IdleTables
from workers.engines.sql.memory import columns
from workers.engines.sql.run import cancellation
from workers.engines.sql.run.execute import open_database
from workers.engines.sql.schema.namespaces import NameDirectory
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.session.session import Session
from workers.engines.sql.session.state import StatementResult
from workers.engines.sql.values.rows import data_row_messages
from workers.engines.sql.wire import Visible

PEOPLE = [Column("name", "VARCHAR", "name"), Column("age", "BIGINT", "age"), Column("seen", "DATE", "seen")]


def people() -> Table:
    return Table("people", 1, "hash", "p:", PEOPLE)


def test_rows_follow_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Against a dictionary; segments are small, so that rows wander between them."""
    monkeypatch.setattr(columns, "SEGMENT_ROWS", 64)
    monkeypatch.setattr(columns, "CHUNKS_MAX", 4)
    rng, shards, held = random.Random(run_seed()), Shards([people()], 1), dict[str, tuple[int, int, int]]()
    for _ in range(100):
        changes = b""
        for _ in range(rng.randrange(1, 40)):
            key, vshard = (number := rng.randrange(300), number % 7)
            if rng.random() < 0.02:
                changes += emptied(vshard)
                held = {name: row for name, row in held.items() if row[0] != vshard}
            elif rng.random() < 0.3:
                changes += record(f"p:{key}", {}, vshard)
                held.pop(f"p:{key}", None)
            else:
                age, expire_ms = rng.randrange(100), rng.choice((0, 0, 900, 1100))
                changes += record(f"p:{key}", {0: "x", 1: str(age)}, vshard, expire_ms)
                held[f"p:{key}"] = vshard, age, expire_ms
        shards.shelves[0].buffer_changes(changes)
        if rng.random() < 0.3:
            found = shards.ask("SELECT key, age FROM people")
            wanted = {key: age for key, (_, age, expire_ms) in held.items() if expire_ms != 900}
            assert dict(zip(*(column.to_pylist() for column in found.columns), strict=True)) == wanted


def test_a_value_that_does_not_fit_fails_the_queries_that_need_it() -> None:
    shards = Shards([people()], 2)
    rows = {"a": {0: "x", 1: "7"}, "b": {0: "y", 1: "seven"}, "c": {2: "2026-01-31"}, "d": {1: "1e2", 2: "soon"}}
    shards.shelves[1].buffer_changes(b"".join(record(f"p:{key}", fields) for key, fields in rows.items()))
    for text in "SELECT max(age) FROM people", "SELECT key FROM people WHERE age IS NOT NULL":
        with pytest.raises(SqlError, match='"p:b" does not fit its column "age"'):
            shards.ask(text)
    assert shards.ask("SELECT age FROM people WHERE name = 'x' AND age > 0").to_pylist() == [{"age": 7}]
    shards.shelves[1].buffer_changes(record("p:b", {}))
    assert shards.ask("SELECT age FROM people ORDER BY key")["age"].to_pylist() == [7, None, 100]


def test_emptied_vshards_convert_no_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    shelf = Shards([people()], 1).shelves[0]
    shelf.buffer_changes(record("p:1", {1: "7"}))
    assert shelf.table_statistics(1).rows == 1
    monkeypatch.setattr("workers.engines.sql.memory.tables.convert_texts", convert := Mock())
    shelf.buffer_changes(b"".join(map(emptied, range(8))))
    assert shelf.table_statistics(1).rows == 0 and not convert.called


def test_refused_values_are_those_of_rows_that_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(columns, "SEGMENT_ROWS", 10)
    shelf = Shards([people()], 1).shelves[0]
    shelf.buffer_changes(b"".join(record(f"p:{n}", {1: "seven" if n % 2 else "7", 2: "soon"}) for n in range(25)))
    assert (shelf.table_statistics(1).rows, shelf.table_statistics(1).refused) == (25, 25 + 12)
    shelf.buffer_changes(record("p:1", {1: "8"}) + record("p:2", {}) + record("p:24", {1: "x"}))
    assert (shelf.table_statistics(1).rows, shelf.table_statistics(1).refused) == (24, 37 - 2 - 1)


def test_errors_have_the_codes_of_postgresql() -> None:
    shards = Shards([people()], 2)
    wrong = {
        "SELECT * FROM nobody": "42P01",
        "SELECT nothing FROM people": "42703",
        "SELECT * FROM people WHERE": "42601",
        "SELECT * FROM read_text('/etc/hostname')": "42501",
        "SELECT * FROM secret": "42501",
        "SELECT 'a'::int": "22P02",
        "SELECT * FROM range(2000000)": "54000",
    }
    people_ = 1  # a variable of Python's is no table
    for text, code in wrong.items():
        with pytest.raises(SqlError) as refused:
            shards.ask(text if people_ else "", hidden=["secret"])
        assert refused.value.code == code, text


@pytest.mark.parametrize(("session_ms", "pool"), [(0, "THREADS"), (20, "THREADS"), (100, "REPORT_THREADS")])
def test_a_query_that_times_out_frees_its_thread(monkeypatch: pytest.MonkeyPatch, session_ms: int, pool: str) -> None:
    threads = ThreadPoolExecutor(1)
    monkeypatch.setattr(f"workers.engines.sql.session.queries.{pool}", threads)

    async def visible(*_):
        return Visible([], [])

    async def run() -> None:
        node = MagicMock(home=Shards([], 1).homes[0], timeout_ms=50, visible_tables=visible)
        node.list_names = AsyncMock(return_value=NameDirectory())
        session = Session(node, b"ann")
        session.timeout_ms = session_ms
        with pytest.raises(SqlError, match="statement timeout"):
            await session.run_statement("SELECT count(*) FROM range(10000000000) a(x), range(1000) b(y) WHERE x%7=y%13")
        await asyncio.to_thread(threads.shutdown)

    LOOP.run(run())


def test_an_error_is_short_whatever_duckdb_says() -> None:
    with pytest.raises(SqlError) as refused:
        Shards([people()], 1).ask("SELECT repeat('x', 100000)::int")
    assert len(refused.value.message) < 2000


def test_tables_are_known_by_names_of_any_case_and_joined_by_their_keys() -> None:
    shards = Shards([people()], 2)
    for shelf, key in zip(shards.shelves, "ab", strict=True):
        shelf.buffer_changes(record(f"p:{key}", {0: key}))
    found = shards.ask('SELECT count(*) FROM PEOPLE JOIN "people" AS p USING (key)')
    assert found["count"].to_pylist() == [2]


def wide_rows(numbers, place=0) -> bytes:
    return b"".join(record(f"p:{n}", {0: "x" * 100}, place=place) for n in numbers)


def test_a_table_without_room_stops_no_other_and_comes_back() -> None:
    shards = Shards([people(), Table("few", 2, "hash", "p:", PEOPLE)], 1, bytes_max=5000)
    (shelf,) = shards.shelves
    shelf.buffer_changes(wide_rows(range(25), place=1) + wide_rows(range(100)))
    for pause_ms in (1000, 2000):
        with pytest.raises(SqlError, match=r'"people" is out of memory.*memory_bytes_max') as refused:
            shards.ask("SELECT count(*) FROM people")
        assert refused.value.code == "53200" and shards.ask("FROM few").num_rows == 25
        shards.now_ms += pause_ms - 1
        assert not shelf.table_statistics(1).wants_reload
        shards.now_ms += 1
        assert shelf.table_statistics(1).wants_reload
        shelf.reload(1)
        shelf.buffer_changes(wide_rows(range(20)))  # it gives way again, although the other table is now the larger one
    assert shelf.table_statistics(1).full
    shards.now_ms += 60_000
    assert not shelf.table_statistics(1).wants_reload
    shelf.buffer_changes(record("p:3", {}))
    assert shelf.table_statistics(1).wants_reload
    shelf.reload(1)
    shelf.buffer_changes(wide_rows(range(3)))
    assert shards.ask("FROM people").num_rows == 3


def test_old_versions_of_rows_do_not_fill_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(columns, "SEGMENT_ROWS", 32)
    shards = Shards([people()], 1, bytes_max=6000)
    shards.shelves[0].buffer_changes(wide_rows(range(35)))
    for turn in range(20):
        shards.shelves[0].buffer_changes(wide_rows(range(turn, turn + 5)))
        assert shards.shelves[0].table_statistics(1).rows == 35
    assert sorted(shards.ask("FROM people")["key"].to_pylist()) == sorted(f"p:{n}" for n in range(35))


def test_questions_leave_nothing_behind() -> None:
    """All clients share the database, whatever they may read."""
    shards = Shards([people()], 1)
    for text in ("EXPLAIN ANALYZE CREATE TABLE mine AS SELECT * FROM people", "EXPLAIN ANALYZE CREATE MACRO f() AS 1"):
        with pytest.raises(SqlError, match="read-only"):
            shards.ask(text)
    assert shards.ask("SELECT count(*) FROM duckdb_tables()")["count"].to_pylist() == [0]


def test_times_do_not_depend_on_the_zone_of_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    found = open_database(0).sql("SELECT '2026-01-01'::timestamptz::text, date_part('hour', timestamptz 'epoch')")
    assert found.fetchall() == [("2026-01-01 00:00:00+00", 0)]


def test_a_date_behind_the_year_9999_is_shown() -> None:
    answer = StatementResult("SELECT 1", duckdb.sql("SELECT DATE '20260-01-05' AS day, 1 AS n").to_arrow_table())
    assert resp.decode(reply.encode_result(answer, 2, 1000)) == [[b"day", b"n"], [b"20260-01-05", 1]]


def test_a_question_that_hears_nothing_ends_its_process(monkeypatch: pytest.MonkeyPatch) -> None:
    begun, ended = threading.Event(), threading.Event()
    monkeypatch.setattr(cancellation, "AGAIN_S", 0.001)
    monkeypatch.setattr(cancellation, "exit_for_restart", lambda why: ended.set())
    question, cursor = cancellation.CancellableTask(), Mock()

    def run() -> None:
        with question.running(cursor):
            begun.set()
            ended.wait(60)

    async def stop() -> None:
        running = asyncio.ensure_future(asyncio.to_thread(run))
        await asyncio.to_thread(begun.wait)
        question.stop()
        await running

    asyncio.run(stop())
    assert ended.is_set() and cursor.interrupt.call_count > 10 and cursor.close.called


@pytest.mark.parametrize("value", ["{'day': 'infinity'::date}", "[{'at': timestamp '12000-01-01'}]"])
def test_a_nested_date_that_python_cannot_hold_is_a_clear_error(value):
    table = pa.table(duckdb.sql(f"SELECT {value} AS v").arrow())
    with pytest.raises(SqlError, match="years 1 to 9999"):
        reply.encode_result(StatementResult("", table), 2, 1 << 20)
    with pytest.raises(SqlError, match="years 1 to 9999"):
        list(data_row_messages(table, [False]))


def test_only_a_scan_completes_the_load_of_a_large_table():
    idle = IdleTables(600)
    idle.keep_only([1], 0)
    assert idle.should_unload(1, LARGE_BYTES, True, 1) and not idle.should_unload(1, LARGE_BYTES - 1, True, 1)
    with idle.scanning([1], 2):
        assert not idle.should_unload(1, LARGE_BYTES, False, 999)
    assert not idle.should_unload(1, LARGE_BYTES, True, 999)
    assert [idle.should_unload(1, LARGE_BYTES, False, now_s) for now_s in (601, 603)] == [False, True]
