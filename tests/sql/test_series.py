"""Tables of time series: only the samples that may count are read, a page at a time."""
# Proves: M17

from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from tests.sql.shards import Shards
from tests.sql.statements import BEGIN_MS, rows_of
from workers import resp
from workers.engines.sql.errors import SqlError
from workers.engines.sql.memory import series
from workers.engines.sql.memory.filters import filter_terms
from workers.engines.sql.run import exchange, execute
from workers.engines.sql.wire import Series

HOSTS, MINUTES = 12, 100
TS, HOST, VALUE = map(pc.field, ("ts", "host", "value"))
BEGIN, LATER = (pa.scalar(BEGIN_MS * 1000 + micros, pa.timestamp("us")) for micros in (0, 10_500))
ANY = 0, series.TIME_MAX


@pytest.fixture(scope="module")
def cpu(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shards]:
    shards = Shards([], 3)
    with shards.with_series(tmp_path_factory.mktemp("stores"), "host"):
        for key, host in [*((b"cpu:%d" % n, b"h%d" % n) for n in range(HOSTS)), (b"other:1", b"h1")]:
            for minute in range(MINUTES):
                sample = b"%d" % (BEGIN_MS + minute * 60_000), b"%d" % minute
                shards.store_of(key).run(b"TS.ADD", key, *sample, b"LABELS", b"host", host)
        yield shards


def samples_read(shards: Shards) -> int:
    """For the last statement."""
    pages = [one for one in shards.asked if isinstance(one, Series) and one.words[0] == b"page"]
    replies: list[Any] = [
        resp.decode(shards.store_of(one.words[-1]).run(b"nd.series", b"0", b"2", *one.words)) for one in pages
    ]
    return sum(int(np.frombuffer(counts, "<u4").sum()) for counts, _, _ in replies)


@pytest.mark.parametrize("whole", ["cpu", "(SELECT * FROM cpu)"])
@pytest.mark.parametrize(
    ("where", "rows", "read"),
    [
        ("true", 1200, 1200),
        ("ts >= '2026-01-01 01:30'", 120, 120),
        ("ts >= timestamptz '2026-01-01 03:30+02'", 120, 120),
        ("now() - INTERVAL 1 HOUR < ts", 0, 0),
        ("ts BETWEEN to_timestamp(1767225600) AND to_timestamp(1767225660)", 24, 24),
        ("ts BETWEEN '2026-01-01T03:30:00+02:00' AND now()", 120, 120),
        ("ts BETWEEN timestamptz '2026-01-01 02:00+02' AND '2026-01-01 02:01+02'", 24, 24),
        ("host = 'h3'", 100, 100),
        ("key = 'cpu:3' AND value < 5", 5, 100),
        ("host IN ('h1', 'h7', '\") and (') AND ts < '2026-01-01 00:09:30'", 20, 20),
        ("host > 'h8' AND value IS NOT NULL", 100, 1200),
        ("(ts < '2026-01-01 00:01' OR ts > '2026-01-01 01:38')", 24, 1200),
    ],
)
def test_conditions_bound_what_is_read(cpu: Shards, whole: str, where: str, rows: int, read: int) -> None:
    assert rows_of(cpu.ask(f"SELECT count(*) FROM {whole} WHERE {where}")) == [(rows,)]
    assert samples_read(cpu) <= read


def test_a_condition_that_is_part_of_a_name_stays_as_it_is(cpu: Shards) -> None:
    (name,) = cpu.ask("SELECT (SELECT count(*) FROM cpu WHERE ts < now())").column_names
    assert "CAST" not in name


@pytest.mark.parametrize("page", [1, 7, MINUTES, MINUTES + 1])
def test_each_sample_is_read_once_wherever_a_page_ends(cpu: Shards, page: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(series, "PAGE_SAMPLES", page)
    monkeypatch.setattr(series, "PAGE_KEYS", 3)
    found = cpu.ask("SELECT count(*), count(DISTINCT host || ts), sum(value) FROM cpu")
    assert rows_of(found) == [(HOSTS * MINUTES, HOSTS * MINUTES, HOSTS * sum(range(MINUTES)))]


def test_samples_are_added_up_where_they_are(cpu: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execute, "SPLIT_BYTES", 1 << 30)
    monkeypatch.setattr(exchange, "MOVED_BYTES_MAX", 5000)
    assert rows_of(cpu.ask("SELECT avg(value) FROM cpu")) == [(49.5,)]
    with pytest.raises(SqlError, match="rows from other processes"):
        cpu.ask("SELECT median(value) FROM cpu")


def test_series_are_listed_some_at_a_time(tmp_path: Any) -> None:
    """Some have keys that are no text, samples behind the year 9999, or have become something else."""
    shards = Shards([], 1)
    with shards.with_series(tmp_path, "host"):
        (store,) = shards.stores
        for key in (*(b"cpu:%d" % n for n in range(3000)), b"cpu:\xff"):
            store.run(b"TS.ADD", key, b"5", b"1", b"LABELS", b"rack", b"r")
        store.run(b"TS.ADD", b"cpu:1", b"%d" % (2**63 - 1), b"1")
        store.run(b"SET", b"cpu:2", b"text")
        assert rows_of(shards.ask("SELECT count(*), count(key), count(host) FROM cpu")) == [(3000, 2999, 0)]
        assert sum(isinstance(one, Series) and one.words[0] == b"list" for one in shards.asked) == 3
        gone = resp.decode(store.run(b"nd.series", b"0", b"2", b"page", b"9", b"0", b"0", b"9", b"cpu:2", b"nothing"))
        assert gone == [bytes(8), b"", b""]


@pytest.mark.parametrize(
    ("condition", "found"),
    [
        (TS > BEGIN, (BEGIN_MS, series.TIME_MAX)),
        ((TS >= BEGIN) & (TS <= LATER), (BEGIN_MS, BEGIN_MS + 10)),
        (HOST.isin(["a"]) & (TS == BEGIN), (BEGIN_MS, BEGIN_MS)),
        (pc.greater(TS, pa.scalar(-(2**62), pa.timestamp("us"))), ANY),
        ((TS > BEGIN) | (HOST == "a"), ANY),
        (((TS > BEGIN) & (VALUE < 1)) | (HOST == "a"), ANY),
        (~((TS > BEGIN) & (VALUE < 1)), ANY),
        (HOST == 'a") and (ts > 2026-01-01 00:00:00.000000) and ("', ANY),
    ],
)
def test_only_what_must_hold_bounds_the_times(condition: pc.Expression, found: tuple[int, int]) -> None:
    assert series.time_bounds(filter_terms(condition)) == found


def test_series_without_labels_have_rows_and_stale_markers_are_null(tmp_path) -> None:
    """The store writes at no apply level here, so these series are like those of older versions: not in the index."""
    shards = Shards([], 1)
    with shards.with_series(tmp_path, "host"):
        for key, value in ((b"cpu:1", b"3"), (b"cpu:2", b"nan"), (b"other:1", b"9")):
            shards.stores[0].run(b"TS.ADD", key, b"1", value)
        shards.stores[0].run(b"TS.ADD", b"cpu:3", b"1", b"1", b"LABELS", b"host", b"a")
        assert rows_of(shards.ask("SELECT count(*), count(value), max(value), count(host) FROM cpu")) == [(3, 2, 3, 1)]
        assert rows_of(shards.ask("SELECT count(*) FROM cpu WHERE value > 100")) == [(0,)]
