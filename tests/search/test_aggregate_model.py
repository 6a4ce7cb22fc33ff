"""Random aggregations, with long identifiers, fine numbers, lists and missing fields, against a model of plain rows."""

import itertools
import math
import random
import statistics

import pytest

from tests.search.client import Client
from tests.seeds import run_seed
from workers.engines.search.wire import Aggregate, FetchDocuments, PartialAggregate

IDS = [*(str(1234567890123456700 + n) for n in range(6)), "007", "7", "1.10", "1.1", "12e3", "12000", "é", "\udcff"]
TIMES = [1760000000 + n / 1000 for n in range(12)] + [1760000000.123456, -0.5, 0.0]
TEXTS, NUMBERS = ("id", "note"), ("at", "n")  # the index does not hold `note`
SCHEMA = "SCHEMA key TAG id TAG SORTABLE UNF tags TAG at NUMERIC n NUMERIC note TEXT"


def documents(rng, count):
    for number in range(count):
        row = {
            "id": rng.choice(IDS),
            "tags": ",".join(rng.sample("abcd", rng.randint(0, 3))),
            "at": rng.choice(TIMES),
            "n": float(rng.randrange(-5, 30)),
            "note": rng.choice(["x", "y", "10", "9"]),
        }
        yield {name: value for name, value in row.items() if rng.random() < 0.85} | {"key": f"k{number:04}"}


def filled(rows, **options):
    client = Client(SCHEMA, **options)
    for row in rows:
        client.put(row["key"], **{name: str(value).encode(errors="surrogateescape") for name, value in row.items()})
    return client


def ordered(rows, keys):
    for name, down in reversed(keys):
        there = sorted((row for row in rows if row.get(name) is not None), key=lambda row: row[name], reverse=down)
        rows = there + [row for row in rows if row.get(name) is None]
    return rows


def filtering(rng):
    one, at, n = rng.choice(IDS), rng.choice(TIMES[:-2]), rng.randrange(30)
    text, holds = rng.choice(
        [
            (f"@id == '{one}'", lambda row: row.get("id") == one),
            (f"@id > '{one}' || @n < {n}", lambda row: row.get("id", "") > one or row.get("n", 99) < n),
            (f"@id == {IDS[2]}", lambda row: row.get("id") == IDS[2]),
            (f"@at >= {at!r}", lambda row: row.get("at", -9) >= at),
            (f"!(@at == {at!r}) && exists(@id)", lambda row: row.get("at") != at and "id" in row),
            ("@note != '9'", lambda row: row.get("note", "9") != "9"),
            ("contains(@tags, 'a')", lambda row: "a" in row.get("tags", "")),
        ]
    )
    return ["FILTER", text], lambda rows: [*filter(holds, rows)]


def applying(rng):
    text, reads, compute = rng.choice(
        [
            ("floor(@n / 4) * 2 - 1", "n", lambda n: n // 4 * 2 - 1),
            ("10 / @n", "n", lambda n: 10 / n if n else None),
            ("@n % 3 + @n ^ 2", "n", lambda n: math.fmod(n, 3) + n**2),
            ("strlen(@note)", "note", lambda note: float(len(note))),
            ("@at", "at", lambda at: at),
        ]
    )
    words = ["APPLY", text, "AS", "made"]
    return words, lambda rows: [row | {"made": compute(row[reads]) if reads in row else None} for row in rows]


def sorting(rng, names, unique):
    keys = [(name, rng.random() < 0.5) for name in (*rng.sample(names, rng.randint(1, min(2, len(names)))), *unique)]
    first, count = rng.choice([0, 0, 3]), rng.choice([0, 1, 7, 5000])
    words = [word for name, down in keys for word in (f"@{name}", "DESC" if down else "ASC")]
    words = ["SORTBY", str(len(words)), *words, "LIMIT", str(first), str(count)]
    return words, lambda rows: ordered(rows, keys)[first : first + count]


def of_values(name, function, default=None):
    return lambda rows: function(found) if (found := [r[name] for r in rows if r.get(name) is not None]) else default


REDUCERS = {
    "SUM 1 @at": of_values("at", math.fsum),
    "AVG 1 @n": of_values("n", statistics.fmean),
    "MIN 1 @at": of_values("at", min),
    "MAX 1 @at": of_values("at", max),
    "STDDEV 1 @at": of_values("at", lambda values: statistics.stdev(values) if values[1:] else 0.0),
    "QUANTILE 2 @at 0.5": of_values("at", statistics.median_low),
    "COUNT_DISTINCT 1 @at": of_values("at", lambda values: float(len({*values})), 0.0),
    "COUNT_DISTINCT 1 @id": of_values("id", lambda values: float(len({*values})), 0.0),
    "TOLIST 1 @note": of_values("note", lambda values: sorted({*values}), []),
    "FIRST_VALUE 4 @id BY @key DESC": lambda rows: max(rows, key=lambda row: row["key"]).get("id"),
}


def grouping(rng, keys):
    reducers = rng.sample([*REDUCERS][: rng.choice([4, 99])], 2)
    words = ["APPLY", "split(@tags)", "AS", "tag"] * ("tag" in keys) + ["GROUPBY", str(len(keys))]
    words += [*(f"@{name}" for name in keys), "REDUCE", "COUNT", "0", "AS", "count"]
    words += [word for at, one in enumerate(reducers) for word in f"REDUCE {one} AS r{at}".split()]

    def group(rows):
        groups = {}
        for row in rows:
            tags = [tag or None for tag in row.get("tags", "").split(",")]
            for key in itertools.product(*(tags if name == "tag" else [row.get(name)] for name in keys)):
                groups.setdefault(key, []).append(row)
        return [
            dict(zip(keys, key, strict=True), count=float(len(own)))
            | {f"r{at}": REDUCERS[one](own) for at, one in enumerate(reducers)}
            for key, own in groups.items()
        ]

    return words, group


def pipeline(rng):
    """Steps with their models. The last one puts all rows in one order."""
    steps, names = [filtering(rng) for _ in range(rng.randrange(3))], [*TEXTS, *NUMBERS]
    if rng.random() < 0.5:
        steps.insert(rng.randint(0, len(steps)), applying(rng))
        names.append("made")
    if rng.random() < 0.4:
        return [*steps, sorting(rng, names, ["key"])]
    steps += [sorting(rng, names, ["key"])] * (rng.random() < 0.2)
    keys = rng.sample([*names, "tag"], rng.randrange(3))
    return [*steps, grouping(rng, keys), sorting(rng, ["count"], keys)]


def assert_same(found, wanted, is_computed):
    if isinstance(wanted, list):
        assert sorted(one.decode() for one in found) == wanted
    elif isinstance(wanted, float):
        assert float(found) == (pytest.approx(wanted, rel=1e-10) if is_computed else wanted)
    else:
        assert found == wanted.encode(errors="surrogateescape")


@pytest.mark.parametrize(("count", "processes", "queries"), [(60, 1, 100), (60, 3, 200), (2, 3, 40), (1200, 2, 15)])
def test_aggregations_agree_with_the_model(count, processes, queries):
    rng = random.Random(run_seed())
    all_rows = [*documents(rng, count)]
    client = filled(all_rows, processes=processes)
    for _ in range(queries):
        words, rows = ["LOAD", "6", "@key", "@id", "@tags", "@at", "@n", "@note"], all_rows
        for more, model in pipeline(rng):
            words, rows = words + more, model(rows)
        reply = client.ask("ft.aggregate", "*", *(word.encode(errors="surrogateescape") for word in words))
        assert isinstance(reply, list) and len(reply) == 1 + len(rows), (words, reply)
        for pairs, row in zip(reply[1:], rows, strict=True):
            found = {
                name.decode(): value for name, value in zip(pairs[::2], pairs[1::2], strict=True) if value is not None
            }
            assert found.keys() == {name for name, value in row.items() if value is not None}, words
            for name, value in found.items():
                assert_same(value, row[name], name in ("made", "r0", "r1"))
    asked = {type(question) for question in client.questions} - {FetchDocuments}
    assert asked == (set() if processes == 1 else {Aggregate})


def test_only_results_travel_and_only_their_documents_are_read():
    client = filled(documents(random.Random(1), 300))
    for steps, most in (
        ("LOAD 1 @note SORTBY 4 @n DESC @at DESC LIMIT 0 10", 10),
        ("GROUPBY 1 @id REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE MAX 1 @at", len(IDS) + 1),
    ):
        client.questions.clear()
        client.answers.clear()
        assert len(client.ask("ft.aggregate", "*", *steps.split())) == 1 + most
        sizes = [answer.table.size for answer in client.answers if isinstance(answer, PartialAggregate)]
        assert len(sizes) == 2 and max(sizes) <= most
        assert sum(len(asked.keys) for asked in client.questions if isinstance(asked, FetchDocuments)) == 10 * (
            "LOAD" in steps
        )


def test_sums_do_not_depend_on_where_the_rows_are():
    rows = [{"key": f"k{at}", "n": n} for at, n in enumerate([1e16, 1.0, -1e16, 0.25, 3e15, -3e15, 1.0])]
    for processes in 1, 2, 3:
        reply = filled(rows, processes=processes).ask(
            "ft.aggregate", "*", *["GROUPBY", "0", "REDUCE", "SUM", "1", "@n", "AS", "s"]
        )
        assert reply[1] == [b"s", b"2.25"]
