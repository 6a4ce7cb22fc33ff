"""A value keeps its type wherever a query passes it on. Without a type it would get duckdb's meanings."""

import pytest

from tests.sql.test_meanings import first_row

# Each use has another result in duckdb than in PostgreSQL.
USES = {
    "1e15::float8": "({})::text",
    "1.50::numeric(8, 2)": "round({} / 7, 18)",
    "interval '14 months'": "({})::text",
    r"'\x00ff'::bytea": "({})::text",
    "'2020-10-24 02:30+02'::timestamptz": "{} + interval '1 day'",
    """'{"a": 1.0}'::jsonb""": """{} = '{{"a": 1}}'""",
    "'a'::char(3)": "{} = 'a  '",
    "'10.0.0.1'::inet": "({})::text",
}
# Inside arrays and rows these are texts, as the manual says.
HELD_AS_TEXT = ("'a'::char(3)", "'10.0.0.1'::inet")
# An expression, and the rest of its query. The table `source` has the value in its column `v`.
WAYS = """
lag(v, 0) OVER (PARTITION BY id ORDER BY v); FROM source
lead(v, 1, v) OVER (ORDER BY id); FROM source
first_value(v) OVER w; FROM source WINDOW w AS (ORDER BY id RANGE BETWEEN 1 PRECEDING AND CURRENT ROW)
nth_value(v, 1) OVER (ORDER BY id ROWS 1 PRECEDING EXCLUDE TIES); FROM source
(SELECT v FROM source);
(SELECT CASE WHEN true THEN v END); FROM source
coalesce(NULL, v); FROM source
nullif(v, NULL); FROM source
CASE grouping(v) WHEN 0 THEN v END; FROM source GROUP BY ROLLUP (v) ORDER BY 1
v; FROM (SELECT * FROM source UNION ALL SELECT * FROM source) AS s
v; FROM (SELECT NULL AS v UNION ALL SELECT v FROM source) AS s WHERE v IS NOT NULL
v; FROM (SELECT DISTINCT ON (id) s.* FROM source AS s) AS s
v; FROM source FULL JOIN source AS other USING (id, v)
v; FROM source NATURAL JOIN source AS other
w; FROM source, LATERAL (VALUES (v)) AS s (w)
j.w; FROM (source JOIN (SELECT v AS w FROM source) AS s ON true) AS j
v; FROM (WITH RECURSIVE r AS (SELECT * FROM source UNION SELECT id + 1, v FROM r WHERE id < 2) SELECT * FROM r) AS s
""".strip().splitlines()
NESTED_WAYS = """
(array_agg(v) OVER (ORDER BY id))[1]; FROM source
(array_agg(v ORDER BY id) FILTER (WHERE id > 0))[1]; FROM source
(array_agg(DISTINCT v))[1]; FROM source
(ARRAY(SELECT v FROM source))[1];
(ARRAY(SELECT v FROM source ORDER BY id DESC))[1];
(ARRAY(SELECT DISTINCT v FROM source ORDER BY v LIMIT 1))[1];
(ARRAY(SELECT v FROM source UNION SELECT v FROM source))[1];
(ARRAY[v] || v)[1]; FROM source
unnest(ARRAY[v]); FROM source
u; FROM source, unnest(ARRAY[v]) WITH ORDINALITY AS elements (u, place)
(source).v; FROM source
(s.whole).v; FROM (SELECT source AS whole FROM source) AS s
""".strip().splitlines()


def result(value, way):
    expression, rest = way.split(";")
    query = f"WITH source AS (SELECT id, {value} AS v FROM t) SELECT {USES[value].format(expression)} {rest}"
    return first_row(f"* FROM ({query}) AS s", zone="Europe/Berlin")


@pytest.mark.parametrize("way", WAYS + NESTED_WAYS)
def test_a_value_keeps_its_meaning(way):
    for value in USES:
        if way in WAYS or value not in HELD_AS_TEXT:
            assert result(value, way) == result(value, "v; FROM source"), value


@pytest.mark.parametrize("call", ["mode()", "percentile_disc(0.5)"])
def test_an_ordered_set_gives_a_value_or_is_refused(call):
    for value in USES:
        wanted = "0A000" if value.endswith(("jsonb", "inet")) else result(value, "v; FROM source")
        assert result(value, f"{call} WITHIN GROUP (ORDER BY v); FROM source") == wanted, value
