"""The snapshots that transactions keep in a process have bounded memory and age."""

import pytest

from tests.sql.shards import Shards, record
from workers.engines.sql.database import to_sql_error
from workers.engines.sql.memory import columns
from workers.engines.sql.memory.columns import scan_parts
from workers.engines.sql.memory.kept_snapshots import KEPT_MAX
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.wire import DUCKDB, Release, RenewSnapshot, ShareSnapshot, TakeSnapshot
from workers.sidecar.link import Refused

ALL_VSHARDS = b"\xff" * 128
ROWS = 100
QUERY = 1000


@pytest.fixture
def shards(monkeypatch):
    monkeypatch.setattr(columns, "SEGMENT_ROWS", 64)
    shards = Shards([Table("t", 1, "hash", "t:", [Column("n", "BIGINT", "n")])], 1, bytes_max=4500)
    overwrite(shards, 0)
    return shards


def overwrite(shards, value):
    shards.shelves[0].buffer_changes(b"".join(record(f"t:{key}", {0: str(value)}) for key in range(ROWS)))
    assert shards.ask("SELECT sum(n)::int AS total FROM t")["total"].to_pylist() == [ROWS * value]


def keep(shards, number):
    shards.shelves[0].handle_request(TakeSnapshot(number, [1], 5000, is_kept=True), ALL_VSHARDS)


def values_in(shards, number):
    shelf = shards.shelves[0]
    shelf.handle_request(ShareSnapshot(QUERY, number, [1], 1000, DUCKDB), ALL_VSHARDS)
    parts = scan_parts(shelf.snapshot_rows(QUERY).tables[1].parts, ["n"], None)
    return {value for part in parts for value in part["n"].to_pylist()}


def test_the_oldest_snapshot_gives_up_its_memory_before_a_table_does(shards):
    for number in range(1, 10):
        keep(shards, number)
    overwrite(shards, 1)
    assert values_in(shards, 1) == values_in(shards, 9) == {0}, "shared rows count once"
    keep(shards, 10)
    overwrite(shards, 2)
    with pytest.raises(Refused, match="memory_bytes_max") as refused:
        values_in(shards, 1)
    assert to_sql_error(refused.value).code == "72000"
    assert values_in(shards, 10) == {1}


def test_a_released_or_forgotten_snapshot_is_gone(shards):
    keep(shards, 1)
    keep(shards, 2)
    shards.shelves[0].handle_request(Release(1), ALL_VSHARDS)
    with pytest.raises(Refused, match="was lost"):
        values_in(shards, 1)
    assert values_in(shards, 2) == {0}
    shards.now_ms += 5001
    overwrite(shards, 1)
    with pytest.raises(Refused, match="was lost"):
        values_in(shards, 2)


def test_a_snapshot_beyond_the_cap_waits_for_one_that_is_not_renewed(shards):
    for number in range(1, KEPT_MAX + 1):
        keep(shards, number)
    with pytest.raises(Refused, match="1024 read-only transactions") as refused:
        keep(shards, KEPT_MAX + 1)
    assert to_sql_error(refused.value).code == "53200"
    shards.now_ms += 4000
    shards.shelves[0].handle_request(RenewSnapshot(7, 5000), ALL_VSHARDS)
    shards.now_ms += 4000
    keep(shards, KEPT_MAX + 1)
    assert values_in(shards, 7) == {0}
    with pytest.raises(Refused, match="was lost"):
        values_in(shards, 8)
