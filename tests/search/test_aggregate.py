"""Expressions, steps and cursors of FT.AGGREGATE."""

import random

import pytest

from workers.engines.search import steps as all_steps
from workers.engines.search.aggregation import Parser
from workers.engines.search.cursors import CursorRegistry, cursor_owner
from workers.engines.search.evaluation import evaluate
from workers.engines.search.expression import Value, parse
from workers.engines.search.query import QueryError
from workers.engines.search.schema import SchemaError
from workers.engines.search.table import Table, column_from_values

ROW = {"n": 3.0, "s": "Hello", "t": "4", "list": ["a", "b"], "place": "13.4,52.5"}


def table_of(rows: list[dict[str, Value]]) -> Table:
    return Table(len(rows), {name: column_from_values([row[name] for row in rows]) for name in rows[0]})


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("1 + 2 * 3 ^ 2 - 4 / 2", 17.0),
        ("-(@n + @t) % 4", -3.0),
        ("@n > 2 && @s == 'Hello'", 1.0),
        ("!(@n >= 3) || @t < @n", 0.0),
        ("@missing + 1", None),
        ("@s + 1", None),
        ("@n*2", 6.0),
        ("@n*@n* @t", 36.0),
        ("exists(@$.list[*].*)", 0.0),
        ("1 / 0", None),
        ("'007' == '7' || '10' > '9'", 0.0),
        ("'007' == 7", 1.0),
        ("'1234567890123456701' == 1234567890123456701", 1.0),
        ("'1234567890123456702' == 1234567890123456701", 0.0),
        pytest.param("0" + " + 1" * 2000, 2000.0, id="long"),
        ("log(0 - 1)", None),
        ("exists(@missing)", 0.0),
        ("case(@n > 5, 'large', 'small')", "small"),
        ("upper(substr(@s, 0, 2))", "HE"),
        ("substr(@s, -3, -1)", "llo"),
        ("substr(@s, 1, 1e999)", "ello"),
        ('format("%s is %s%%", @s, @n)', "Hello is 3%"),
        ('split("a; b", ";")', ["a", "b"]),
        ("timefmt(86400)", "1970-01-02T00:00:00Z"),
        ("parsetime('1970-01-02', '%F')", 86400.0),
        ("month(5000000)", 2678400.0),
        ("floor(geodistance(@place, 13.4, 53.5) / 1000)", 111.0),
    ],
)
def test_expressions(text: str, value: Value) -> None:
    assert evaluate(parse(text)[0], table_of([ROW]), lambda: None).tolist() == [value]


@pytest.mark.parametrize("text", ["", "1 +", "(1", "nosuch(1)", "upper()", "1 2", "(" * 99 + "1" + ")" * 99, "#"])
def test_expressions_that_are_none(text: str) -> None:
    with pytest.raises(QueryError):
        parse(text)


def run(rows: list[dict[str, Value]], *steps: str) -> list[dict[str, Value]]:
    wanted = Parser([b"*", *(word.encode() for word in steps)]).found
    table = all_steps.run_steps(wanted.steps, table_of(rows), lambda: None)
    values = zip(*(column.tolist() for column in table.columns.values()), strict=True)
    return [dict(zip(table.columns, row, strict=True)) for row in values]


def test_groups() -> None:
    rows: list[dict[str, Value]] = [{"tag": "ab"[n % 2], "n": float(n)} for n in range(10)] + [{"tag": None, "n": None}]
    reduce = "REDUCE COUNT 0 AS c REDUCE SUM 1 @n AS s REDUCE STDDEV 1 @n AS d REDUCE MAX 1 @n"
    assert run(rows, *f"GROUPBY 1 @tag {reduce} SORTBY 2 @s DESC".split()) == [
        {"tag": "b", "c": 5.0, "s": 25.0, "d": pytest.approx(10**0.5), "__generated_aliasmaxn": 9.0},
        {"tag": "a", "c": 5.0, "s": 20.0, "d": pytest.approx(10**0.5), "__generated_aliasmaxn": 8.0},
        {"tag": None, "c": 1.0, "s": None, "d": None, "__generated_aliasmaxn": None},
    ]


def test_lists_are_expanded_and_sampled() -> None:
    rows: list[dict[str, Value]] = [{"a": ["x", "y"], "b": [1.0, 2.0]}, {"a": [], "b": 2.0}, {"a": "y", "b": [2.0]}]
    found = run(rows, *["GROUPBY", "2", "@a", "@b", "REDUCE", "COUNT", "0", "AS", "n"])
    assert [[*row.values()] for row in found] == [["x", 1, 1], ["x", 2, 1], ["y", 1, 1], ["y", 2, 2], [None, 2, 1]]
    assert run(rows, *["GROUPBY", "0", "REDUCE", "TOLIST", "1", "@a", "AS", "all"]) == [{"all": ["x", "y"]}]
    rows = [{"odd": float(n % 2), "n": float(n)} for n in range(7)]
    for row in run(rows, *["GROUPBY", "1", "@odd", "REDUCE", "RANDOM_SAMPLE", "2", "@n", "2", "AS", "some"]):
        assert [n % 2 for n in {*row["some"]}] == [row["odd"]] * 2


def test_steps_come_in_their_order() -> None:
    rows: list[dict[str, Value]] = [{"n": float(n)} for n in range(30)]
    found = run(rows, "APPLY", "@n * 2", "AS", "m", "FILTER", "@m > 10", "SORTBY", "2", "@m", "DESC", "LIMIT", "1", "2")
    assert found == [{"n": 28.0, "m": 56.0}, {"n": 27.0, "m": 54.0}]
    assert len(run(rows, "SORTBY", "1", "@n")) == 10 and len(run(rows, "SORTBY", "1", "@n", "MAX", "3")) == 3
    wanted = Parser([b"*", b"APPLY", b"@a", b"AS", b"b", b"GROUPBY", b"1", b"@b", b"SORTBY", b"1", b"@c"]).found
    assert wanted.read == {"a": None}


def test_cursors_end_and_are_forgotten() -> None:
    cursors, rows = CursorRegistry(2, 5, random.Random(1).getrandbits), [{"n": float(n)} for n in range(5)]
    first, number = cursors.open(1, rows, 2, 100, now_ms=0)
    assert first == rows[:2] and cursor_owner(number) == (2, 5) and number < 2**53 and not cursor_owner(1029)
    assert cursors.read(1, number, 0, 50) == (rows[2:4], number)
    assert cursors.read(1, number, 0, 149) == (rows[4:], 0)
    _, number = cursors.open(1, rows, 2, 100, now_ms=0)
    for index, late, now_ms in ((1, number, 100), (1, 7, 0), (2, number, 0)):
        with pytest.raises(SchemaError, match="Cursor not found"):
            cursors.read(index, late, 0, now_ms)
    cursors.open(1, rows * 300_000, 2, 100, now_ms=100)
    with pytest.raises(SchemaError, match="2000000 rows"):
        cursors.open(1, rows * 200_000, 2, 100, now_ms=150)
    assert cursors.open(1, rows * 200_000, 2, 100, now_ms=200)[1]
