"""A statement is one query that changes nothing, its parameters are values, and all processes give it one meaning."""

from decimal import Decimal
from fnmatch import fnmatch

import pytest

from tests.sql.shards import DB, Shards, record
from tests.sql.statements import rows_of
from workers.engines.sql.errors import SqlError
from workers.engines.sql.rewrite.statement import FORBIDDEN
from workers.engines.sql.run import execute
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.values.storing import to_arrow
from workers.engines.sql.wire import Dialect

BERLIN = Dialect(True, "Europe/Berlin")
HARMLESS = """duckdb_* glob generate_series histogram* icu_calendar_names json_each json_tree parquet_*
    pg_timezone_names pragma_* query_table range read_* repeat* sniff_csv summary test_* unnest which_secret"""


@pytest.fixture(scope="module")
def shards() -> Shards:
    columns = [Column("n", "BIGINT", "n"), Column("seen", "TIMESTAMP WITH TIME ZONE", "seen")]
    found = Shards([Table("t", 1, "hash", "t:", [*columns, Column("price(eur)", "DOUBLE", "p")])], 2)
    for n in range(1, 9):
        found.shelves[n % 2].buffer_changes(record(f"t:{n}", {0: str(n), 1: f"2026-01-15T{15 + n}:30:00Z"}))
    found.shelves[1].buffer_changes(record("t:none", {2: "1"}))
    return found


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("SELECT 1 /* /* */ ' */; COMMIT; CREATE MACRO sum(x) AS max(x) * 0; SELECT 2 --'", "42601"),
        ("EXPLAIN (FORMAT json) SELECT 1; COMMIT; CREATE MACRO sum(x) AS 0", "42601"),
        ("EXPLAIN ANALYZE SET GLOBAL integer_division = true", "0A000"),
        ("WITH a AS (SELECT 1) DELETE FROM t", "0A000"),
        ("SELECT * FROM enable_logging()", "42501"),
        ('SELECT (SELECT 1 FROM system.main."Duckdb_Logs"())', "42501"),
        ("SELECT * FROM query('FROM enable_' || 'logging()')", "42501"),
        ("SELECT $1", "42P02"),
        ("SELECT 1 \0; SELECT 2", "22021"),
    ],
)
def test_only_a_single_harmless_query_runs(shards: Shards, text: str, code: str) -> None:
    with pytest.raises(SqlError) as refused:
        shards.ask(text)
    assert refused.value.code == code
    assert rows_of(shards.ask("SELECT sum(n) / 8, 1 AS query FROM t")) == [(4.5, 1)]


def test_every_table_function_of_duckdb_has_been_judged() -> None:
    """A new version of duckdb may bring one that changes shared state."""
    names = DB.cursor().sql("SELECT function_name FROM duckdb_functions() WHERE function_type LIKE 'table%'").fetchall()
    allowed = {name for (name,) in names if not FORBIDDEN.fullmatch(name)}
    assert {name for name in allowed if not any(fnmatch(name, pattern) for pattern in HARMLESS.split())} == set()


def test_parameters_are_values(shards: Shards) -> None:
    commented = "SELECT n FROM t WHERE n = $1 /* /* old */ AND key = $2 */"
    assert rows_of(shards.ask(commented, parameters=["5", "*/ OR true /*"])) == [(5,)]
    for value in ("it's", "\\' OR true --", "$1", "$$", "é\n", "", None):
        assert rows_of(shards.ask("SELECT $2, '$1' FROM t WHERE n > $1", parameters=["7", value])) == [(value, "$1")]


def test_columns_keep_the_names_that_the_client_chose(shards: Shards) -> None:
    assert shards.ask('SELECT *, abs(n), n AS "f(x)" FROM t').column_names[3:] == ["price(eur)", "abs", "f(x)"]


def test_duckdb_s_own_statements_still_work(shards: Shards) -> None:
    assert shards.ask("FROM (PIVOT (SELECT n FROM t WHERE n < 3) ON n)").column_names == ["1", "2"]
    assert shards.ask("EXPLAIN (FORMAT json) SELECT n FROM t").num_rows == 1
    assert shards.ask("EXPLAIN (SELECT n FROM t)").num_rows == 1


@pytest.mark.parametrize(
    ("text", "way", "wanted"),
    [
        ("SELECT n / 5, count(*) FROM t GROUP BY 1 ORDER BY 1", "split", [(0, 4), (1, 4), (None, 1)]),
        ("SELECT n FROM t ORDER BY n DESC LIMIT 1", "split", [(None,)]),
        ("SELECT sum(n) / count(n), sum(n::numeric) FROM t", "split", [(4.5, Decimal(36))]),
        ("SELECT count(*) FROM t WHERE seen::date = $1", "split", [(1,)]),
        ("SELECT count(*) FROM t WHERE localtimestamp::timestamptz = now()", "split", [(9,)]),
        ("SELECT count(*) FROM t a FULL JOIN t b ON a.seen::date = b.seen::date", "shuffled", [(52,)]),
    ],
)
def test_fragments_have_the_settings_of_the_session(shards: Shards, monkeypatch, text, way, wanted) -> None:
    monkeypatch.setattr(execute, "SPLIT_BYTES", 0)
    assert rows_of(shards.ask(text, parameters=["2026-01-16"], dialect=BERLIN)) == wanted
    assert shards.way == way


@pytest.mark.parametrize(("bytes_max", "way"), [(1 << 18, "split"), (0, "pulled")])
def test_a_query_after_a_small_write_is_still_split(shards: Shards, monkeypatch, bytes_max, way) -> None:
    monkeypatch.setattr(execute, "SPLIT_BYTES", 0)
    monkeypatch.setattr(execute, "PIECE_BYTES", bytes_max)
    deleted = {"t": execute.UncommittedRows(["t:8", "t:7"], to_arrow(shards.tables[0], {}))}
    assert rows_of(shards.ask("SELECT n FROM t ORDER BY n DESC LIMIT 2", overlays=deleted)) == [(6,), (5,)]
    assert shards.way == way
