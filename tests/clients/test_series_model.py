"""TS commands against a dictionary of samples: random samples at random times, and ranges with all options.

What a range with aggregators has to give is told here by its definition: each bucket by itself, from all samples.
"""
# Proves: M17

import itertools
import math
import random
import statistics
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from nodedb_node.native.rdb import dump_payload_crc64
from tests.clients.command_harness import Harness
from tests.seeds import chosen

Samples = dict[int, float]
Row = tuple[float, ...]
AGGREGATORS: dict[str, Callable[[list[float]], float]] = {
    "avg": lambda v: sum(v) / len(v),
    "sum": sum,
    "min": min,
    "max": max,
    "range": lambda v: max(v) - min(v),
    "count": len,
    "first": lambda v: v[0],
    "last": lambda v: v[-1],
    "std.p": statistics.pstdev,
    "std.s": lambda v: statistics.stdev(v) if len(v) > 1 else 0,
    "var.p": statistics.pvariance,
    "var.s": lambda v: statistics.variance(v) if len(v) > 1 else 0,
}
POLICIES: dict[str, Callable[[float, float], float]] = {
    "first": lambda old, new: old,
    "last": lambda old, new: new,
    "min": min,
    "max": max,
    "sum": lambda old, new: old + new,
}


def decode(lines: Iterator[bytes]) -> object:
    """A reply whose strings have no line ends."""
    line = next(lines)
    if line[:1] == b"*":
        return [decode(lines) for _ in range(int(line[1:]))]
    if line[:1] == b"$":
        return None if line == b"$-1" else next(lines).decode()
    return int(line[1:]) if line[:1] == b":" else line[line[:1] == b"+" :].decode()


def run(harness: Harness, *words: object) -> Any:
    return decode(iter(harness.run(*(str(word).encode() for word in words)).split(b"\r\n")))


def rows(harness: Harness, *words: object) -> list[Row]:
    return [(ts, *map(float, values)) for ts, *values in run(harness, *words)]


def value(rng: random.Random) -> float:
    """Counters, readings with few digits, and any double."""
    kind = rng.randrange(8)
    if kind < 5:
        return rng.randrange(-500, 500) / 10 ** rng.randrange(4)
    return rng.choice([0.0, -0.0, 1e30, -1e-300, 1 / 3, math.pi * 1e7, float(1 << 53), rng.random()])


def change(rng: random.Random, harness: Harness, model: Samples) -> None:
    """Mostly samples in order, with runs of the same value; some late, some twice; at times a range goes."""
    newest = max(model, default=1000)
    kind = rng.randrange(100)
    if kind == 0 and model:
        begin = rng.choice(list(model))
        end = begin + rng.choice([0, 100, 5000, 50_000])
        gone = [ts for ts in model if begin <= ts <= end]
        assert run(harness, "TS.DEL", "k", begin, end) == len(gone)
        for ts in gone:
            del model[ts]
        return
    ts = newest + rng.choice([10, 10, 10, 10, 11, 9, 3000]) if kind < 85 else rng.randrange(newest + 1)
    new = model.get(newest, 1.0) if kind < 30 else value(rng)
    if kind > 95:
        ts = newest
    policy = rng.choice(list(POLICIES))
    assert run(harness, "TS.ADD", "k", ts, repr(new), "ON_DUPLICATE", policy) == ts
    model[ts] = POLICIES[policy](model[ts], new) if ts in model else new


def question(rng: random.Random, model: Samples) -> tuple[list[object], list[tuple[int, float]]]:
    """Options, and the samples that they leave."""
    times = sorted(model)
    begin, end = sorted(rng.choices(times or [0], k=2))
    left = [(ts, model[ts]) for ts in times if begin <= ts <= end]
    words: list[object] = [begin, end]
    if rng.random() < 0.2:
        some = rng.sample(times, min(len(times), 20))
        words += ["FILTER_BY_TS", *some]
        left = [(ts, v) for ts, v in left if ts in some]
    if rng.random() < 0.2:
        words += ["FILTER_BY_VALUE", -10, 20.5]
        left = [(ts, v) for ts, v in left if -10 <= v <= 20.5]
    return words, left


def buckets(left: list[tuple[int, float]], size: int, align: int) -> dict[int, list[float]]:
    found: dict[int, list[float]] = {}
    for ts, v in left:
        found.setdefault(ts - (ts - align) % size, []).append(v)
    return found


def check_rule(harness: Harness, model: Samples) -> None:
    """The target has every bucket that is over, late samples and deleted ones considered."""
    left = sorted(model.items())
    wanted = {ts: len(v) for ts, v in buckets(left, 5000, 0).items()}
    found = dict(rows(harness, "TS.RANGE", "{k}counts", "-", "+"))
    coming = max(wanted, default=0)
    assert {ts: v for ts, v in found.items() if ts < coming} == {ts: v for ts, v in wanted.items() if ts < coming}


@pytest.mark.parametrize("seed", ["1", "2", "run"])
def test_series_are_as_the_model_has_them(harness: Harness, seed: str) -> None:
    rng, model = random.Random(chosen(seed)), Samples()
    harness.run(b"DEL", b"k", b"{k}counts")
    assert run(harness, "TS.CREATE", "k") == run(harness, "TS.CREATE", "{k}counts") == "OK"
    assert run(harness, "TS.CREATERULE", "k", "{k}counts", "AGGREGATION", "count", 5000) == "OK"
    for step in range(4000):
        change(rng, harness, model)
        if step % 100:
            continue
        check_rule(harness, model)
        assert rows(harness, "TS.RANGE", "k", "-", "+") == sorted(model.items())
        words, left = question(rng, model)
        count = rng.choice([1, 3, 10**6])
        assert rows(harness, "TS.RANGE", "k", *words, "COUNT", count) == left[:count]
        assert rows(harness, "TS.REVRANGE", "k", *words, "COUNT", count) == left[::-1][:count]
        name, size, align = rng.choice(list(AGGREGATORS)), rng.choice([7, 100, 5000]), rng.choice([0, 13])
        asked = ("k", *words, "COUNT", count, "ALIGN", align, "AGGREGATION", f"{name},count", size)
        wanted = sorted(buckets(left, size, align).items())
        expected = [(max(ts, 0), AGGREGATORS[name](v), len(v)) for ts, v in wanted]
        largest = max((abs(v) for _, v in left), default=0)
        near = 1e-12 * (largest + largest**2)  # what is lost where large values cancel out
        for command, order in (("TS.RANGE", 1), ("TS.REVRANGE", -1)):
            found = rows(harness, command, *asked)
            assert len(found) == len(expected[::order][:count])
            for got, want in zip(found, expected[::order], strict=False):
                assert got == pytest.approx(want, rel=1e-9, abs=near)
    assert run(harness, "TS.INFO", "k")[1] == len(model)


def test_a_rule_sees_what_the_source_forgets_with_the_next_sample(harness: Harness) -> None:
    """Buckets as long as the retention; and a pause that is longer."""
    times = [*range(0, 5000, 90), 100_000, 200_000]
    assert run(harness, "TS.CREATE", "{r}raw", "RETENTION", 1000) == run(harness, "TS.CREATE", "{r}counts") == "OK"
    assert run(harness, "TS.CREATERULE", "{r}raw", "{r}counts", "AGGREGATION", "count", 1000) == "OK"
    for ts in times:
        assert run(harness, "TS.ADD", "{r}raw", ts, 1) == ts
    wanted = [(ts, len(v)) for ts, v in buckets([(ts, 1.0) for ts in times], 1000, 0).items()]
    assert rows(harness, "TS.RANGE", "{r}counts", "-", "+") == wanted[:-1]


@pytest.mark.parametrize("retention", [600, 6000])
def test_a_bucket_counts_its_samples_that_are_older_than_the_retention(harness: Harness, retention: int) -> None:
    """Whether it ends, gets a late sample or loses one; and clients do not see these samples."""
    harness.run(b"DEL", b"{m}raw", b"{m}sums")
    assert run(harness, "TS.CREATE", "{m}raw", "RETENTION", retention) == run(harness, "TS.CREATE", "{m}sums") == "OK"
    assert run(harness, "TS.CREATERULE", "{m}raw", "{m}sums", "AGGREGATION", "count", 6000) == "OK"
    rng = random.Random(1)
    for ts in range(0, 12_301, 2):
        run(harness, "TS.ADD", "{m}raw", ts, rng.random())
    assert run(harness, "TS.ADD", "{m}raw", 11_901, 1) == 11_901
    assert rows(harness, "TS.RANGE", "{m}sums", "-", "+") == [(0, 3000), (6000, 3001)]
    assert run(harness, "TS.DEL", "{m}raw", 11_900, 11_904) == 4
    assert rows(harness, "TS.RANGE", "{m}sums", "-", "+") == [(0, 3000), (6000, 2997)]
    assert rows(harness, "TS.RANGE", "{m}raw", "-", "+")[0][0] == 12_300 - retention
    run(harness, "TS.DEL", "{m}raw", 3000, 11_999)
    assert rows(harness, "TS.RANGE", "{m}sums", "-", "+") == [(0, 3000)]


def test_on_duplicate_counts_for_a_value_that_is_the_same(harness: Harness) -> None:
    assert run(harness, "TS.CREATE", "same", "DUPLICATE_POLICY", "LAST") == "OK"
    for _ in range(3):
        run(harness, "TS.ADD", "same", 1000, 1, "ON_DUPLICATE", "SUM")
    assert rows(harness, "TS.RANGE", "same", "-", "+") == [(1000, 3)]


def test_the_ends_of_time(harness: Harness) -> None:
    end = (1 << 63) - 1
    for ts in (0, end):
        assert run(harness, "TS.ADD", "far", ts, 1) == ts
    assert rows(harness, "TS.RANGE", "far", "-", "+", "AGGREGATION", "count", 1) == [(0, 1), (end, 1)]
    assert rows(harness, "TS.REVRANGE", "far", "-", "+", "COUNT", 1, "AGGREGATION", "last", end) == [(end, 1)]
    many = run(harness, "TS.RANGE", "far", "-", "+", "AGGREGATION", "avg", 1, "EMPTY")
    assert many.startswith("-ERR this answer is more than output_bytes_max")
    few = ("AGGREGATION", "count", 1, "EMPTY", "COUNT", 3)
    assert rows(harness, "TS.RANGE", "far", "-", "+", *few) == [(0, 1), (1, 0), (2, 0)]
    table = run(harness, "TS.NRANGE", 2, "far", "far", "-", "+", "AGGREGATION", "count", *few[1:])
    assert table == [[0, ["1", "1"]], [1, ["0", "0"]], [2, ["0", "0"]]]
    none = ("FILTER_BY_VALUE", 5, 5, "AGGREGATION", "avg", 1, "COUNT", 1)
    assert rows(harness, "TS.REVRANGE", "far", "-", "+", *none) == []
    for wrong in (-1, end + 1, "1.5", ""):
        assert run(harness, "TS.ADD", "far", wrong, 1).startswith("-ERR TSDB: invalid timestamp")
    assert run(harness, "TS.ADD", "far", 7, "inf").startswith("-ERR TSDB: invalid value")


def test_buckets_without_samples(harness: Harness) -> None:
    """They are there between two samples, also where the question leaves out both."""
    for ts, value in ((3, 1), (33, 4)):
        run(harness, "TS.ADD", "gap", ts, value)
    between = ("TS.RANGE", "gap", 10, 29, "AGGREGATION", "last,twa,sum", 10, "EMPTY")
    assert rows(harness, *between) == [(10, 1, 2.2, 0), (20, 1, 3.2, 0)]
    assert rows(harness, "TS.RANGE", "gap", 40, 90, "AGGREGATION", "last", 10, "EMPTY") == []


@pytest.mark.parametrize("command", ["TS.RANGE", "TS.REVRANGE"])
def test_a_weighted_average_covers_the_part_of_a_bucket_that_was_asked_for(harness: Harness, command: str) -> None:
    times, values = [0, 50, 55, 130, 200], [100, 0, 0, 90, 20]
    for sample in zip(times, values, strict=True):
        run(harness, "TS.ADD", "tank", *sample)
    for first, end in itertools.combinations((0, 10, 50, 52, 60, 70, 80, 120, 140, 200), 2):
        found = rows(harness, command, "tank", first, end - 1, "AGGREGATION", "twa", 60, "EMPTY")
        assert sorted(at for at, _ in found) == [*range(first // 60 * 60, end, 60)]
        for at, average in found:
            middles = np.arange(max(at, first), min(at + 60, end)) + 0.5
            assert average == pytest.approx(np.interp(middles, times, values).mean()), (first, end, at)


def test_series_are_keys_like_others(harness: Harness) -> None:
    """DUMP and COPY take all samples and labels along."""
    for number in range(3000):
        run(harness, "TS.ADD", "{k}1", number * 10, number % 7 / 10, "LABELS", "of", "me")
    whole = harness.run(b"TS.RANGE", b"{k}1", b"-", b"+")
    assert run(harness, "TYPE", "{k}1") == "TSDB-TYPE"
    dump = harness.run(b"DUMP", b"{k}1").partition(b"\r\n")[2][:-2]
    assert harness.run(b"RESTORE", b"{k}2", b"0", dump) == b"+OK\r\n"
    assert run(harness, "COPY", "{k}2", "{k}3") == 1 and run(harness, "RENAME", "{k}3", "{k}4") == "OK"
    for key in (b"{k}2", b"{k}4"):
        assert harness.run(b"TS.RANGE", key, b"-", b"+") == whole
        assert ["of", "me"] in run(harness, "TS.INFO", key.decode())[19]
        assert run(harness, "TS.ADD", key.decode(), 30_000, 1) == 30_000
    assert run(harness, "TS.ADD", "{k}1", 30_000, 1) == 30_000
    assert harness.run(b"GET", b"{k}1")[:10] == b"-WRONGTYPE" and run(harness, "MEMORY", "USAGE", "{k}1") > 3000
    assert harness.run(b"OBJECT", b"ENCODING", b"{k}1") == b"$3\r\nraw\r\n"


@pytest.mark.parametrize("seed", ["1", "run"])
def test_a_damaged_dump_is_refused_or_is_a_series(harness: Harness, seed: str) -> None:
    rng = random.Random(chosen(seed))
    for number in range(400):
        run(harness, "TS.ADD", "{d}1", number * 10 + number % 3, value(rng), "LABELS", "a", "b")
    dump = harness.run(b"DUMP", b"{d}1").partition(b"\r\n")[2][:-2]
    for _ in range(300):
        damaged = bytearray(dump[:-8])
        for _ in range(rng.randrange(1, 4)):
            damaged[rng.randrange(1, len(damaged) - 2)] = rng.randrange(256)
        harness.run(b"DEL", b"{d}2")
        signed = bytes(damaged) + dump_payload_crc64(bytes(damaged)).to_bytes(8, "little")
        if harness.run(b"RESTORE", b"{d}2", b"0", signed) == b"+OK\r\n":
            times = [row[0] for row in rows(harness, "TS.RANGE", "{d}2", "-", "+")]
            assert times == sorted(set(times))


@pytest.mark.parametrize(("later", "counts"), [([5], [1]), ([], []), ([3, 5], [4])])
def test_a_new_rule_leaves_earlier_samples_out_unless_one_comes_between_them(harness, later, counts) -> None:
    run(harness, "DEL", "{n}raw", "{n}counts")
    run(harness, "TS.CREATE", "{n}counts")
    for ts in 2, 4:
        run(harness, "TS.ADD", "{n}raw", ts, 1)
    assert run(harness, "TS.CREATERULE", "{n}raw", "{n}counts", "AGGREGATION", "count", 10) == "OK"
    for ts in *later, 10, 11, 20:
        run(harness, "TS.ADD", "{n}raw", ts, 1)
    samples = run(harness, "TS.RANGE", "{n}counts", "-", "+")
    assert [(ts, int(value)) for ts, value in samples] == [*((0, count) for count in counts), (10, 2)]
