"""DuckDB's errors as SQLSTATEs."""

import duckdb
import pytest

from workers.engines.sql.database import to_sql_error


@pytest.mark.parametrize(
    ("expression", "code"),
    [
        ("error('SQLSTATE 22004: no')", "22004"),
        ("('x' || range)::int", "22P02"),
        ("range * (1::bigint << 62)", "22003"),
    ],
)
def test_an_error_in_a_late_batch_has_its_state(expression, code):
    rows = duckdb.connect().sql(f"SELECT CASE WHEN range < 3000000 THEN 0 ELSE {expression} END FROM range(3000001)")
    with pytest.raises((OSError, duckdb.Error)) as raised:
        rows.to_arrow_reader(10_000).read_all()
    assert to_sql_error(raised.value).code == code
