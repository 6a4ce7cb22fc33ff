"""FILTER, CASE and COALESCE keep the rows that they exclude from failing, and nested calls stay small."""

import pytest

from tests.sql.test_meanings import first_row

TRAITS = """(VALUES (1, 'width', '40', 12, 3, '[5, 6]'::jsonb), (2, 'colour', 'teal', 9, 0, '{}'),
    (3, NULL, NULL, NULL, NULL, NULL)) v (n, name, value, sold, days, doc)"""
ELEMENTS = "FROM jsonb_array_elements(doc)"


@pytest.mark.parametrize(
    ("call", "wanted"),
    [
        ("jsonb_object_agg(name, value) FILTER (WHERE name IS NOT NULL)", '{"width": "40", "colour": "teal"}'),
        ("max(value::int) FILTER (WHERE name = 'width')", "40"),
        ("sum(sold / days) FILTER (WHERE days > 0), avg(sold / days) FILTER (WHERE days > 0) = 4", "4|t"),
        ("sum(sold / days) FILTER (WHERE days > 0) OVER ()", "4"),
        ("string_agg(name, ',' ORDER BY sold / days) FILTER (WHERE days > 0)", "width"),
        ("array_agg(DISTINCT sold / days) FILTER (WHERE days > 0)", "{4}"),
        ("percentile_cont(0.5) WITHIN GROUP (ORDER BY sold / days) FILTER (WHERE days > 0)", "4"),
        (f"sum((SELECT count(*) {ELEMENTS})) FILTER (WHERE n = 1)", "2"),
        ("array_agg(DISTINCT n + 1) FILTER (WHERE n IN (SELECT id FROM t))", "{2}"),
        ("mode() WITHIN GROUP (ORDER BY n + 1) FILTER (WHERE n IN (SELECT id FROM t))", "2"),
        ("sum(sold / days) FILTER (WHERE days >= 0)", "22012"),
    ],
)
def test_filter_guards_the_arguments(call, wanted):
    assert first_row(f"{call} FROM {TRAITS}") == wanted


@pytest.mark.parametrize(
    ("expression", "wanted"),
    [
        (f"CASE WHEN jsonb_typeof(doc) = 'array' THEN (SELECT count(*) {ELEMENTS}) ELSE 0 END", "{2,0,0}"),
        (f"CASE n WHEN 2 THEN false ELSE EXISTS (SELECT {ELEMENTS}) END", "{t,f,f}"),
        (f"CASE WHEN n = 1 THEN '5' IN (SELECT e::text {ELEMENTS} e) END", "{t,NULL,NULL}"),
        (f"CASE WHEN n = 1 THEN ARRAY(SELECT e::text {ELEMENTS} e ORDER BY 1 DESC)::text END", '{"{6,5}",NULL,NULL}'),
        ("CASE WHEN days <> 0 THEN CASE WHEN sold / days > 1 THEN (SELECT 6 / days) END END", "{2,NULL,NULL}"),
        ("CASE WHEN n < 2 THEN (SELECT n FROM generate_series(1, v.n) AS s (n)) END", "{1,NULL,NULL}"),
        ("CASE WHEN n > 3 THEN (SELECT generate_series(1, 2)) ELSE n END", "{1,2,3}"),
        ("CASE WHEN (SELECT count(*) FROM range(n)) > 1 THEN -1 ELSE (SELECT * FROM range(n)) END", "{0,-1,-1}"),
        ("coalesce(nullif(n, 1), (SELECT x FROM generate_series(1, n) x))", "{1,2,3}"),
        (
            "CASE WHEN n > 0 THEN (SELECT -x AS sold FROM generate_series(1, n) x ORDER BY sold LIMIT 1) END",
            "{-1,-2,-3}",
        ),
        ("CASE WHEN n > 0 THEN (SELECT s.n + 1 FROM (SELECT n) s) END", "{2,3,4}"),
        ("CASE WHEN n < 3 THEN (SELECT x FROM generate_series(1, n) x) END", "21000"),
    ],
)
def test_a_branch_guards_its_subquery(expression, wanted):
    assert first_row(f"array_agg(x ORDER BY n) FROM (SELECT n, {expression} AS x FROM {TRAITS}) rows") == wanted


@pytest.mark.parametrize(
    "rest",
    [
        "CASE WHEN count(*) = 1 THEN (SELECT n FROM t) END FROM v GROUP BY n ORDER BY 1",
        "CASE WHEN n % 2 = 1 THEN (SELECT id FROM t) END FROM v GROUP BY n % 2 ORDER BY 1",
        "CASE WHEN n = 1 THEN (SELECT id * n FROM t) END FROM v GROUP BY n ORDER BY 1",
        "CASE WHEN row_number() OVER (ORDER BY n) = 1 THEN (SELECT id FROM t) END FROM v ORDER BY 1",
        "DISTINCT CASE WHEN n = 1 THEN (SELECT id FROM t) END FROM v ORDER BY 1",
        "CASE WHEN true THEN (SELECT min(n) FROM t) END FROM v",
    ],
)
def test_a_guard_works_beside_groups_and_windows(rest):
    assert first_row(rest.replace("FROM v", f"FROM {TRAITS}")) == "1"


@pytest.mark.parametrize(
    "template", ["nullif({}, 'b')", "CASE {} WHEN 'b' THEN (SELECT 'c') WHEN 'a' THEN 'a' END", "lower(nullif({}, c))"]
)
def test_nested_calls_do_not_copy_their_operands(template):
    text = "c::text" if "lower" not in template else "'x'"
    for _ in range(16):
        text = template.format(text)
    assert first_row(f"{text} FROM t") == ("x" if "lower" in template else "a")
