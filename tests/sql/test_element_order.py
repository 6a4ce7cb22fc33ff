"""The elements of a set keep their order through joins and sorts, and are sorted only where that order is seen."""

import pyarrow as pa
import pytest

from tests.sql.shards import Shards, holding
from workers.engines.sql.wire import Dialect

ARRAYS = [[(place * 37 + start) % 101 for place in range(40)] for start in (1, 2, 1, 3)]
ELEMENTS = [element for array in ARRAYS for element in array]
ARRAY = "translate(doc, '[]', '{}')::int[]"


@pytest.fixture(scope="module")
def shards() -> Shards:
    rows = [{"key": f"t:{n}", "n": n, "doc": str(array)} for n, array in enumerate(ARRAYS)]
    return holding({"t": pa.Table.from_pylist(rows[::-1])}, 2, max)


def last_column(shards: Shards, text: str) -> list:
    return shards.ask(text, dialect=Dialect(True)).columns[-1].to_pylist()


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (f"* FROM t, unnest({ARRAY}) x WHERE x >= 0 ORDER BY n", ELEMENTS),
        ("x::int FROM t, json_array_elements_text(doc) x WHERE n = 1", ARRAYS[1]),
        ("array_agg(x::int) FROM t, json_array_elements_text(doc) x GROUP BY n ORDER BY n", ARRAYS),
        ("x::int FROM t, json_array_elements_text(left(doc, 999 + n)) x WHERE n = 1", ARRAYS[1]),
        ("array_agg(x::int) FROM t LEFT JOIN json_array_elements_text(doc) x ON true GROUP BY n ORDER BY n", ARRAYS),
        ("* FROM t, generate_series(n, 1025) x WHERE n < 2 ORDER BY n", [*range(1026), *range(1, 1026)]),
        (f"lag(x) OVER (ORDER BY n) FROM t, unnest({ARRAY}) x", [None, *ELEMENTS[:-1]]),
        (f"to_json(e)::text FROM t, LATERAL (SELECT unnest({ARRAY}) AS x) e ORDER BY n LIMIT 1", ['{"x":1}']),
        (f"x FROM t, LATERAL (SELECT x FROM unnest({ARRAY}) x ORDER BY x) e WHERE n = 1", sorted(ARRAYS[1])),
        ("(SELECT x FROM generate_series(n, 99) x LIMIT 1) FROM t ORDER BY n", [0, 1, 2, 3]),
        (f"unnest({ARRAY}) FROM t ORDER BY n", ELEMENTS),
        (f"unnest({ARRAY}) FROM t ORDER BY n LIMIT 50", ELEMENTS[:50]),
        (f"DISTINCT ON (n / 2) unnest({ARRAY}) FROM t ORDER BY n / 2, n DESC", ARRAYS[1] + ARRAYS[3]),
    ],
)
def test_elements_come_in_their_order(shards: Shards, text: str, wanted: list) -> None:
    assert last_column(shards, f"SELECT {text}") == wanted


@pytest.mark.parametrize(
    "text",
    [
        "n, x FROM t, json_array_elements(doc) x WHERE n > 0 AND x::text <> ''",
        f"sum(x) FROM (SELECT x FROM t LEFT JOIN unnest({ARRAY}) x ON true) s",
        f"doc, x FROM t LEFT JOIN unnest({ARRAY}) x ON true",
        "doc, x FROM t, generate_series(1, n) x",
        f"doc, row_number() OVER () FROM t, unnest({ARRAY}) x",
        "n FROM t JOIN unnest(ARRAY[1, 2]) x ON x = n",
    ],
)
def test_no_needless_sort_is_added(shards: Shards, text: str) -> None:
    plan = last_column(shards, f"EXPLAIN (FORMAT json) SELECT {text}")[0]
    assert "ORDER_BY" not in plan and '"WINDOW"' not in plan
