"""Repeated queries keep no memory, except duckdb's records of freed buffers, whose number is bounded."""

import ctypes
import gc
from contextlib import suppress

import pyarrow as pa
import pytest

from tests.sql.shards import DB, holding
from workers.engines.sql.errors import SqlError
from workers.engines.sql.wire import Dialect

RECORD_BYTES = 256  # an entry of an eviction queue, with the handle that it keeps
RECORDS_MAX = 32_768  # duckdb purges a queue of this length
KEPT_BYTES_MAX = 1_000  # duckdb also remembers the names of its last few thousand inputs
RUNS = 10


class HeapStatistics(ctypes.Structure):
    """glibc's struct mallinfo2."""

    _fields_ = (("sizes", ctypes.c_size_t * 10),)


def queue_figure(aggregate: str) -> int:
    with DB.cursor() as cursor:
        return cursor.sql(f"SELECT {aggregate} FROM duckdb_eviction_queues()").fetchall()[0][0]


def bytes_besides_records() -> int:
    records = queue_figure("sum(approximate_size)")
    gc.collect()
    sizes = ctypes.CFUNCTYPE(HeapStatistics)(("mallinfo2", ctypes.CDLL(None)))().sizes
    mapped = sizes[4]
    allocated = sizes[7]
    return mapped + allocated + pa.total_allocated_bytes() - records * RECORD_BYTES


@pytest.mark.parametrize("value", ["count(*)", "1 / (a.n - 100)", "a.key::jsonb", "missing"])
def test_a_join_keeps_nothing_else_even_if_it_fails(value: str) -> None:
    shards = holding({"t": pa.table({"key": [f"t:{n}" for n in range(200)], "n": range(200)})}, 2, max)

    def bytes_kept_by_a_run() -> float:
        before = bytes_besides_records()
        for _ in range(RUNS):
            with suppress(SqlError):
                shards.ask(f"SELECT {value} FROM t a JOIN t b USING (n)", dialect=Dialect(True))
        return (bytes_besides_records() - before) / RUNS

    assert any(bytes_kept_by_a_run() < KEPT_BYTES_MAX for _ in range(30))  # the first rounds fill caches


@pytest.mark.slow
def test_duckdb_purges_its_records_of_freed_buffers() -> None:
    with DB.cursor() as cursor:
        cursor.execute("PREPARE joined AS SELECT count(*) FROM range(200) a JOIN range(200) b USING (range)")
        for _ in range(5_000):
            cursor.execute("EXECUTE joined").fetchall()
    assert queue_figure("max(approximate_size)") <= RECORDS_MAX < queue_figure("max(total_insertions)")
