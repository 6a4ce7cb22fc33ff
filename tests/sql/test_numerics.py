"""In PostgreSQL's dialect, arithmetic on numerics is decimal."""

from decimal import ROUND_HALF_UP, Context, Decimal

import pytest

from tests.sql.shards import Shards, record
from tests.sql.statements import rows_of
from workers.engines.sql.errors import SqlError
from workers.engines.sql.run import execute
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.wire import Dialect

PRECISE = Context(prec=80, rounding=ROUND_HALF_UP)
ROWS = [("1", "1.01", "20000"), ("2", "-0.05", "123456789.123456789"), ("4", "99999999.99", "-0.3")]


@pytest.fixture(scope="module")
def shards() -> Shards:
    columns = [Column("n", "INTEGER", "n"), Column("price", "DECIMAL(10,2)", "p"), Column("x", "DECIMAL(38,15)", "x")]
    found = Shards([Table("t", 1, "hash", "t:", columns)], 2)
    for number, row in enumerate([*ROWS, ("9",)]):
        found.shelves[number % 2].buffer_changes(record(f"t:{number}", dict(enumerate(row))))
    return found


def ask(shards: Shards, text: str) -> list:
    return rows_of(shards.ask(text, dialect=Dialect(True)))


@pytest.mark.parametrize(
    ("text", "places", "compute"),
    [
        ("round(price / 2, 2)", 2, lambda n, price, x: price / 2),
        ("price / 3", 20, lambda n, price, x: PRECISE.divide(price, 3)),
        ("n / x", 16, lambda n, price, x: PRECISE.divide(n, x)),
        ("(x + 1) / x", 16, lambda n, price, x: PRECISE.divide(x + 1, x)),
        ("x * x", 20, lambda n, price, x: PRECISE.multiply(x, x)),
        ("x * '1.5'", 16, lambda n, price, x: x * Decimal("1.5")),
        ("price * price", 4, lambda n, price, x: price * price),
        ("(price / 4) * (price / 8) / (n / 2.0)", 20, lambda n, price, x: price * price / 16 / n),
        ("price * '1.555' + '0.000001'", 6, lambda n, price, x: price * Decimal("1.555") + Decimal("1e-6")),
        ("coalesce(price / 8, price::numeric(38, 0))", 5, lambda n, price, x: price / 8),
        ("CASE WHEN n < 9 THEN '1.55' WHEN n < 0 THEN 0.0 END", 2, lambda n, price, x: Decimal("1.55")),
    ],
)
def test_expressions_are_exact_to_their_last_place(shards: Shards, text, places, compute) -> None:
    wanted = [(PRECISE.quantize(compute(*map(Decimal, row)), Decimal(1).scaleb(-places)),) for row in ROWS]
    assert ask(shards, f"SELECT {text} FROM t ORDER BY n") == [*wanted, (None,)]


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("SELECT round(avg(n)) FROM t WHERE n IN (1, 4)", ["3"]),
        ("SELECT avg(price) FROM t WHERE n > 4 UNION ALL SELECT avg(DISTINCT n) FILTER (n > 9) FROM t", [None, None]),
        ("SELECT avg(price) OVER (ORDER BY n ROWS 1 PRECEDING) FROM t WHERE n < 4 ORDER BY n", ["1.01", "0.48"]),
        ("SELECT price / 8 AS v FROM t WHERE n = 1 UNION SELECT sum(n::bigint) FROM t ORDER BY v", ["0.12625", "16"]),
        ("SELECT * FROM (VALUES (1.0 / 8), (1::numeric(38, 0))) AS v", ["0.125", "1"]),
        ("SELECT greatest(sum(price) / 8, sum(price) - 1) FROM t WHERE n = 1", ["0.12625"]),
        ("SELECT price / 2 FROM t WHERE n = 1 GROUP BY price / 2", ["0.505"]),
    ],
)
def test_aggregates_and_common_types_keep_their_places(shards: Shards, text, wanted) -> None:
    assert ask(shards, text) == [(one and Decimal(one),) for one in wanted]


def test_a_numeric_without_a_scale_has_no_trailing_zeros_in_text(shards: Shards) -> None:
    assert ask(shards, "SELECT x || ' EUR', x::text, price::text FROM t WHERE n = 1") == [
        ("20000 EUR", "20000", "1.01")
    ]


def test_processes_compute_their_share(shards: Shards, monkeypatch) -> None:
    monkeypatch.setattr(execute, "SPLIT_BYTES", 0)
    assert ask(shards, "SELECT avg(n), sum(price / 2), sum(x / x) FROM t") == [(4, Decimal("50000000.475"), 3)]
    assert shards.way == "split"


@pytest.mark.parametrize(
    ("text", "code"),
    [("price / 0", "22012"), ("x / (x - x)", "22012"), ("(x / 1e15::numeric(16, 0)) * 0.000000000012345", "22003")],
)
def test_what_has_no_result_is_an_error(shards: Shards, text, code) -> None:
    with pytest.raises(SqlError) as refused:
        ask(shards, f"SELECT {text} FROM t WHERE n = 1")
    assert refused.value.code == code
