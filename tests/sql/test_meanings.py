"""Where duckdb would silently give another value, a query gives PostgreSQL's or is refused.

scripts/edges.sql compares more of them with a real server.
"""

from datetime import UTC, datetime

import duckdb
import pyarrow as pa
import pytest

from tests.sql.shards import DB
from workers.engines.sql.database import bind_read_only, connect, fetch_typed_result, to_sql_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.statement import prepare_query
from workers.engines.sql.schema.table import CURRENT_RULES, FORMER_RULES
from workers.engines.sql.values.result_types import DECLARED, IN_PRIMARY_KEY
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.wire import Dialect

NOW = datetime(2026, 1, 2, 3, 4, 5, 678900, UTC)
KEY = pa.field("id", pa.int32(), metadata={IN_PRIMARY_KEY: "yes"})
PADDED = pa.field("c", pa.string(), metadata={DECLARED: "BPCHAR3"})
TABLE = pa.table([[1], ["a"]], schema=pa.schema([KEY, PADDED]))


def first_row(text: str, rules: int = CURRENT_RULES, zone: str = "UTC") -> str:
    """The values as a client gets them, or the SQLSTATE."""
    context = QueryContext({"t": TABLE.schema}, now=NOW, rules=rules)
    dialect = Dialect(True, zone)
    with connect(DB, dialect) as cursor:
        cursor.register("t", TABLE)
        try:
            query = prepare_query(cursor, f"SELECT {text}", (), dialect, context)
            rows = query.with_client_column_names(fetch_typed_result(bind_read_only(cursor, query.text)))
            return "|".join(str(encode_column(one.chunk(0), False).cast("string")[0]) for one in rows.columns)
        except (SqlError, duckdb.Error, OSError) as error:
            return to_sql_error(error).code


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("c, grouping(id, c) FROM t GROUP BY GROUPING SETS ((id, c), (id)) ORDER BY 2 DESC", "None|1"),
        ("c = 'a '::char(3), c = 'a '::bpchar, 'a'::char(2), 'a '::char(2) LIKE '_ ' FROM t", "t|t|a |t"),
        ("date_part('year', '-infinity'::date), extract(year FROM date '0044-03-15 BC')", "-Infinity|-44"),
        ("'0044-03-15 12:00 BC'::timestamp, '24:00'::time", "0044-03-15 12:00:00 BC|24:00:00"),
        ("'99999-01-01'::date", "22008"),
        ("x::int FROM jsonb_array_elements_text('[10, 9]') x ORDER BY x", "9"),
        ("ARRAY[['p'], ['q']]::text[]", "{{p},{q}}"),
        ("substring('a' FROM 'a(b)?'), regexp_split_to_array('a, b', ',? ?')", "None|{a,b}"),
        ("""'[{"b":1e2, "a":0}]'::json #> '{0}'""", '{"b":1e2, "a":0}'),
        ("""* FROM json_each('{"a": [1, 2]}')""", "a|[1, 2]"),
        ("""string_agg(value::text, '') FROM json_each('{"a": 1 , "b": 2e999, "a": 3}')""", "12e9993"),
        (r"string_agg(x, ',') FROM unnest(ARRAY['\xff'::bytea, 'A']) x", r"\xff2c41"),
        ("'90'::interval minute, interval '1:02:03'::interval hour", "01:30:00|01:00:00"),
        (
            "interval '1 day' AS a, interval '2562046 hours' AS a, ARRAY[interval '1 hour']",
            "1 day|2562046:00:00|{01:00:00}",
        ),
        ("interval '1 hour' * 3000000", "22008"),
        ("(interval '1 hour' * -3000000)::text", "22008"),
        ("ARRAY[make_interval(secs := 7e12)]", "22008"),
        ("timestamp '2000-01-01' + interval '3000000 hours'", "2342-03-29 00:00:00"),
        ("round(4.5e400)", "22003"),
        ("1 - 1.5e-400", "22003"),
        ("0e-400, 1e308", "0|1e+308"),
        ("1e-30::float8 = '1e-30', 1e23 = '1e23'::float8, sqrt(1e-30) = sqrt('1e-30'::float8)", "t|t|t"),
        ("123::numeric(38, 0) / 1e18 = 1.23e-16, 1e-18 / 1 = 1e-18, 0::numeric(38, 18) / 7 = 0", "t|t|t"),
        (
            "(2::numeric ^ 64 - 1)::numeric(38, 0), 0.0 ^ 0 = 1, 2.0 ^ -2 = 0.25, 4.0 ^ 0.5, 2 ^ 2",
            f"{2**64 - 1}|t|t|2|4",
        ),
        ("round(c::numeric, 1) FROM (SELECT '1.25'::text AS c) v GROUP BY c::numeric", "1.3"),
        ("count(*) OVER (ORDER BY id::float8 * 2 RANGE 1 PRECEDING), pg_typeof(id::real * id::real) FROM t", "1|real"),
        ("0.0 ^ -1", "2201F"),
        ("10.0 ^ 2000000000", "22003"),
        ("0.5 ^ 100", "22003"),
        (
            "round(x::numeric, 2), x::numeric::numeric(3, 2) FROM (SELECT '0.0049999999999999999'::text AS x) v",
            "0.00|0.00",
        ),
        ("x::numeric > 0.3, x::numeric = 0.3 FROM (SELECT '0.30000000000000004'::jsonb AS x) v", "t|f"),
        ("x::numeric > 0, round(x::numeric, 1) FROM (SELECT '1.5e-20'::text AS x) v", "t|0.0"),
        ("x::numeric = 1.5::numeric(38, 15) FROM (SELECT '15.00000000000000000000e-1'::text AS x) v", "t"),
        ("round(1e-18::float8::numeric, 2), (0.1::float8 + 0.2)::numeric(18, 17)", "0.00|0.30000000000000000"),
        ("'inf'::float8 * 2, 0::float8 * 2, 1 / 'inf'::float8, 'nan'::float8 / 2", "Infinity|0|0|NaN"),
        (
            "extract(hour FROM x), extract(epoch FROM x) FROM (SELECT timetz '2020-05-26 13:30:25.5-04' AS x) v",
            "13|63025.500000",
        ),
        ("var_pop('inf'::float8), stddev_pop('nan'::float4), var_pop(1), var_pop(NULL::int)", "NaN|NaN|0|None"),
        (
            r"""json_strip_nulls('{"b": [1.50, null, {"c": null}], "a": "\u0041", "n": null}')""",
            '{"b":[1.50,null,{}],"a":"A"}',
        ),
        ("generate_series(1, 3) FROM t ORDER BY id, generate_series(1, 3) DESC", "3"),
        ("count(*) FROM (SELECT id FROM t ORDER BY generate_series(1, 3)) v", "3"),
        ("id FROM ONLY t", "1"),
        ("localtime(3), localtimestamp(0), current_time(1)::text", "03:04:05.679|2026-01-02 03:04:06|03:04:05.7+00"),
        ("ROW() IS NULL, ROW() IS NOT NULL", "t|t"),
        ("to_date('69', 'YY'), to_date('70', 'YY'), to_date('1969', 'YYYY')", "2069-01-01|1970-01-01|1969-01-01"),
        ("'[1,]'::json", "22P02"),
        ("'NaN'::json", "22P02"),
        (
            """to_json(ARRAY[json '{"a": 1}', NULL]), to_json('{}'::json[]), to_json(NULL::json[])""",
            '[{"a": 1},null]|[]|None',
        ),
        ("s FROM repeat('ab', 2) s", "0A000"),
        ("(SELECT own FROM (SELECT 7 AS id) x, (SELECT id AS own) y) FROM t", "1"),
        ("(SELECT own FROM (SELECT 7 AS id) t, (SELECT id AS own) y) FROM t", "0A000"),
    ],
)
def test_a_query_has_postgresql_s_meaning(text: str, wanted: str) -> None:
    assert first_row(text) == wanted


# An expression, its result today, and that in a definition of 0.10.0.
CORRECTIONS = [
    ("extract(epoch FROM 'infinity'::date)", "0A000", "None"),
    ("json_object('{a}', '{1}')", "0A000", '{"{a}":"{1}"}'),
    ("to_date('69', 'YY')", "2069-01-01", "1969-01-01"),
    ("age('infinity'::timestamp, '2026-01-01') IS NULL", "22008", "t"),
    ("age('infinity'::timestamp) IS NULL", "22008", "t"),
    ("to_char(date '0044-03-15 BC', 'YYYY')", "0A000", "-43"),
    ("""json_strip_nulls('{"b": 1.50, "a": 1, "n": null}')""", '{"b":1.50,"a":1}', '{"a": 1, "b": 1.50}'),
    ("pg_typeof('a'::varchar)", "character varying", "text"),
    ("'[1,]'::json", "22P02", "[1,]"),
    ("'ab  '::bpchar || '|'", "ab|", "ab  |"),
    ("concat('a'::char(3), '|')", "a  |", "a|"),
    ("coalesce(nullif(c, c), 'b') FROM t", "b", "b  "),
    ("array_to_string(ARRAY[[1, 2], [3, 4]], ',')", "1,2,3,4", "{1,2},{3,4}"),
    ("4.5e400 > 0", "22003", "t"),
    ("localtime(3)", "03:04:05.679", "03:04:05.678"),
    ("round(1000 * power(1.015, 2), 2)", "1030.23", "1030.22"),
    ("(1e20 + 1)::numeric(38, 0)", "100000000000000000001", "100000000000000000000"),
    ("0.000000000000000001 / 7000 > 0", "22003", "f"),
    ("'0.000000000000000123'::text::numeric = 0::numeric(38, 15)", "22003", "t"),
    ("1e-18::float8::numeric::text", "22003", "0"),
    ("1e308::float8 * 10", "22003", "Infinity"),
    ("1e-300::float8 / 1e300::float8", "22003", "0"),
    ("""'{"a": 1.10}'::json ->> 'a', '{"a": 1, "a": 2}'::json -> 'a'""", "1.10|2", "1.1|1"),
    ("'1'::jsonb -> 0", "1", "None"),
    ("'[1,]'::text::json", "22P02", "[1,]"),
    ("regexp_replace('Mrs X', '^(Mr|Mrs) ?', '')", "X", "s X"),
    (r"'a b' ~ 'a\b'", "0A000", "t"),
    ("c LIKE '%a', concat(c, '|'), c = 'a '::varchar FROM t", "f|a  ||t", "t|a||f"),
    ("'2026-01-31 23:59:59.9999999'::timestamp::date", "2026-02-01", "2026-01-31"),
    ("'2026-01-31 23:59:59.9999999'::text::timestamp::date", "2026-02-01", "2026-01-31"),
    ("to_date('03', 'MM')", "0001-03-01 BC", "1900-03-01"),
    ("(ARRAY['9.0.0.0'::inet])[1] < (ARRAY['10.0.0.0'::inet])[1]", "t", "f"),
    ("'1'::text = 1", "42883", "t"),
    ("substr(sha256('a'), 1, 8)", "42703", "ca978112"),
    ("sha256('a') = lower(hex(sha256('a')))", "f", "t"),
]


@pytest.mark.parametrize(("text", "current", "former"), CORRECTIONS)
def test_a_correction_leaves_old_definitions_their_results(text: str, current: str, former: str) -> None:
    assert (first_row(text), first_row(text, FORMER_RULES)) == (current, former)


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("key, value FROM json_each('[5]')", "0|5"),
        ("""fullkey, e.type FROM json_each('{"a": true}') e""", "$.a|BOOLEAN"),
        ("* FROM json_each({'a': 1})", "a|1"),
        ("count(*) FROM repeat(7, 3)", "3"),
        ("own FROM t, (SELECT id AS own) y", "1"),
        ("'0044-03-15 (BC)'::date", "0044-03-15 BC"),
    ],
)
def test_duckdb_s_own_forms_keep_their_meaning(text: str, wanted: str) -> None:
    assert first_row(text) == wanted


@pytest.mark.parametrize("rules", [CURRENT_RULES, FORMER_RULES])
@pytest.mark.parametrize("kind", ["date", "timestamp", "timestamptz"])
@pytest.mark.parametrize(("zone", "wanted"), [("Asia/Tokyo", "1 mon 1 day"), ("America/Chicago", "1 mon")])
def test_an_age_counts_from_the_transaction_s_date_in_the_session_s_zone(zone, wanted, kind, rules):
    assert first_row(f"age('2025-12-01'::{kind})", rules, zone) == wanted
