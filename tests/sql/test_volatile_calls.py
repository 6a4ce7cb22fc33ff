"""A volatile operand has one value, however often the implementation of an expression uses it.

scripts/volatile.sql compares the numbers that sequences draw with those of a real server.
"""

import pytest

from tests.sql.test_meanings import first_row

COIN = "floor(random() * 2)::int"


@pytest.mark.parametrize(
    "condition",
    [
        f"nullif({COIN}, 0) IS DISTINCT FROM 0",
        f"CASE {COIN} WHEN 0 THEN n > 0 WHEN 1 THEN (SELECT n > 0) END",
        f"CASE nullif({COIN}, 2) WHEN 0 THEN true WHEN 1 THEN CASE {COIN} WHEN 0 THEN true WHEN 1 THEN true END END",
        f"({COIN}, 1) < (1, 2)",
        f"{COIN}::text LIKE ANY (ARRAY['0', '1'])",
        f"cardinality(array_remove(ARRAY[0, 1], {COIN})) = 1",
        f"row(nullif({COIN}, 0), 2)::text IN ('(,2)', '(1,2)')",
        f"(SELECT count(*) = count(x) FROM json_array_elements(to_json(range(n + {COIN}))) WITH ORDINALITY e (x))",
        "nullif(gen_random_uuid(), gen_random_uuid()) IS NOT NULL",
    ],
)
def test_a_condition_holds_for_every_draw(condition: str) -> None:
    assert first_row(f"count(*) FROM generate_series(1, 100) n WHERE {condition}") == "100"


def test_a_lateral_subquery_is_sorted_by_the_values_that_it_shows() -> None:
    draws = "SELECT random() + n AS x FROM generate_series(1, 9) ORDER BY x"
    assert first_row(f"array_agg(x) = array_agg(x ORDER BY x) FROM generate_series(1, 3) n, LATERAL ({draws}) d") == "t"
