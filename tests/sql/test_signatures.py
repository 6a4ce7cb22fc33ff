"""Each line of the table of operators, casts and functions gives PostgreSQL's answer, or a listed refusal."""

import itertools
import json
import math
import os
import re

import duckdb
import psycopg
import pytest

from tests.process.postgresql import postgresql
from tests.sql.shards import DB
from tests.sql.signature_samples import ELSEWHERE, calls_of
from workers.engines.sql.database import connect, fetch_typed_result, to_sql_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.dialect import FUNCTIONS
from workers.engines.sql.rewrite import binder, statement
from workers.engines.sql.rewrite.postgres_semantics import QueryContext, Rewriter
from workers.engines.sql.rewrite.signatures import ALL_SIGNATURES
from workers.engines.sql.rewrite.statement import prepare_query
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.values.types import oid_for_arrow_type
from workers.engines.sql.wire import Dialect

pytestmark = pytest.mark.slow

# What the node may refuse although PostgreSQL answers: a pattern of calls, and a part of the message.
REFUSALS = [
    (r"'NaN'::float8::numeric", "Could not convert"),
    (r"'03/01/26'", "unsupported date or time format"),
    (r"'(-\d+|40|2147483647)'::int <<|<< '(-\d+|40|2147483647)'", "shift"),
    (r"^cot\('0'|^factorial\('40'", "out of range"),
    (r"^(round|trunc|regexp_\w+)\(.*, NULL::\w+\)$", "must not be NULL"),
    (r"^to_number\(.*, NULL", "only a constant format"),
    (r"^format\('%[IL1]", "supports only %s and %%"),
    (r"^make_(date|timestamp|timestamptz)\('-3'", "invalid value for a parameter"),
    (r"^'\[\]'::jsonb #- '\{a", "not an integer"),
]


@pytest.fixture(scope="module")
def witness():
    with postgresql() as address, psycopg.connect(address, autocommit=True) as first:
        first.execute("CREATE DATABASE unicode TEMPLATE template0 LC_CTYPE 'C.UTF-8'")
        with psycopg.connect(address, dbname="unicode", autocommit=True, options="-c TimeZone=Europe/Berlin") as client:
            yield client


@pytest.fixture(scope="module")
def cursor():
    with connect(DB, Dialect(True, "Europe/Berlin")) as found:
        yield found


def of_postgresql(witness, call):
    """The SQLSTATE, or the type and the values."""
    found = witness.pgconn.exec_(f"SELECT {call}".encode())
    if state := found.error_field(psycopg.pq.DiagnosticField.SQLSTATE):
        return state.decode()
    return found.ftype(0), [found.get_value(row, 0) for row in range(found.ntuples)]


def of_node(cursor, calls):
    try:
        query = prepare_query(cursor, f"SELECT {', '.join(calls)}", (), Dialect(True), QueryContext({}))
        rows = query.with_client_column_names(fetch_typed_result(cursor.sql(query.text)))
    except (SqlError, duckdb.Error, OSError) as error:
        return (
            [one for call in calls for one in of_node(cursor, [call])] if calls[1:] else [to_sql_error(error).message]
        )
    assert all(kind or "NULL" in call for kind, call in zip(query.types, calls, strict=True)), "a type is missing"
    columns = (one.combine_chunks() for one in rows.columns)
    return [(oid_for_arrow_type(one.type), encode_column(one, False).cast("binary").to_pylist()) for one in columns]


def is_same(oid, wanted, found):
    if wanted == found or None in (wanted, found):
        return wanted == found
    if oid in (700, 701, 1700):
        return math.isclose(float(wanted), float(found), rel_tol=1e-14, abs_tol=1e-16)
    return oid == 114 and json.loads(wanted) == json.loads(found)


def is_allowed_refusal(call, message):
    return any(re.search(calls, call, re.DOTALL) and words in message for calls, words in REFUSALS)


def differences(witness, cursor, signature):
    for calls in calls_of(signature):
        wanted = {call: of_postgresql(witness, call) for call in calls}
        single = [call for call, one in wanted.items() if not isinstance(one, str) and len(one[1]) == 1]
        found = dict(zip(single, of_node(cursor, single), strict=True)) if single else {}
        for call, right in wanted.items():
            if right in ("42883", "42725", "0A000"):  # only duckdb has it for these types
                continue
            own = found.get(call) or of_node(cursor, [call])[0]
            if signature.implementation.startswith("@refused"):
                is_right = isinstance(own, str) and own.startswith(signature.name)
            elif isinstance(own, str) or isinstance(right, str):
                is_right = isinstance(own, str) and (isinstance(right, str) or is_allowed_refusal(call, own))
            else:
                is_right = len(own[1]) == len(right[1]) and all(
                    map(is_same, itertools.repeat(right[0]), right[1], own[1])
                )
                is_right &= own[0] == right[0] or not signature.result
            if not is_right:
                yield f"{call!r}: {right!s:.80}, not {own!s:.120}"


def test_each_line_gives_postgresql_s_answer_or_a_listed_refusal(witness, cursor):
    lines = [one for one in ALL_SIGNATURES if not ELSEWHERE.fullmatch(one.name)]
    lines = [one for one in lines if re.search(os.environ.get("SQL_NAMES", ""), one.name)]
    wrong = [text for one in lines for text in itertools.islice(differences(witness, cursor, one), 4)]
    if wrong:
        pytest.fail("\n".join(wrong), pytrace=False)


def test_the_table_has_every_name_that_both_know(witness, cursor):
    both = {*witness.execute("SELECT proname FROM pg_proc UNION SELECT oprname FROM pg_operator")}
    both &= {*cursor.sql("SELECT function_name FROM duckdb_functions()").fetchall()}
    listed = {"/", *FUNCTIONS, *(one.name for one in ALL_SIGNATURES)}
    assert {name for (name,) in both if name not in listed and not ELSEWHERE.fullmatch(name)} == set()


def test_duckdb_is_not_asked_again_for_other_values(cursor, monkeypatch):
    monkeypatch.setattr(binder, "_answers", {})  # a full cache would be emptied
    text = "sum(n * {0}.5) / {0} + length('{0}') FROM (VALUES ({0})) v (n) WHERE n + {0} IN (4, 6)"
    assert of_node(cursor, [text.format(2)])[0][0] == 1700
    monkeypatch.setattr(binder, "print_query", None)
    assert float(of_node(cursor, [text.format(3)])[0][1][0]) == 4.5


@pytest.mark.parametrize(
    ("text", "answers", "bindings"),
    [
        ("$1 + 1 WHERE now() > '2020-01-01'", {"1": "2", "5": "6", "1.5": "22P02"}, 1),
        ("upper($1) || '$1'", {"a": "A$1", "'; --\\": "'; --\\$1", None: "None"}, 2),
        ("$1::date", {"2026-01-02": "2026-01-02", "2026-01-03": "2026-01-03", "01/02/26": "22007"}, 1),
        ("1.5 + $1", {"1.5": "3.0", "2.5": "4.0", "0.125": "1.625"}, 2),
        ("2 = ANY ($1)", {"{1,2}": "True", "{3}": "False"}, 1),
        ("'a_' LIKE $1", {"a%": "True", "b%": "False", r"a\_": "True"}, 2),
        ("substring('ab', $1::text)", {"a.": "ab", "b": "b", "a(.)": "b"}, 2),
        ("date_part($1, time '1:02:03.5')", {"minute": "2.0", "second": "3.5"}, 2),
    ],
)
def test_a_shape_is_bound_again_only_for_values_that_change_its_meaning(cursor, monkeypatch, text, answers, bindings):
    def answer(value):
        try:
            query = prepare_query(cursor, f"SELECT {text}", [value], Dialect(True), QueryContext({}))
        except SqlError as error:
            return error.code
        return str(cursor.sql(query.text).fetchall()[0][0])

    bound = []
    monkeypatch.setattr(statement, "_prepared", {})
    monkeypatch.setattr(statement, "Rewriter", lambda *given: bound.append(given) or Rewriter(*given))
    assert [*map(answer, [*answers] * 2)] == [*answers.values()] * 2
    assert len(bound) == bindings


def test_narrowed_patterns_match_each_row_as_in_postgresql(witness, cursor):
    rows = "(VALUES (1, 'Müller/例え'), (2, 'Ö\u00d7Ø/a'), (3, 'a/b'), (4, NULL), (5, 'É-é/ß')) AS v (n, t)"
    long = r"'^[\w-]{1,255}/\w{1,255}$'"
    for call in (f"t ~ {long}", r"t ~* '^mÜ\w'", "t ~ '^[[:upper:]][[:lower:]]'", f"regexp_replace(t, {long}, '')"):
        query = f"{call} FROM {rows} ORDER BY n"
        assert of_node(cursor, [query]) == [of_postgresql(witness, query)]


def test_an_argument_is_computed_once(cursor):
    nested = "upper(" * 20 + "'a'" + ")" * 20
    drawn = "bool_and(substr('ab', (random() * 2)::int - 1, 1) IN ('', 'a')) FROM range(200)"
    assert of_node(cursor, [nested, drawn]) == [(25, [b"A"]), (16, [b"t"])]


@pytest.mark.parametrize(
    ("call", "wanted"),
    [
        ("format('{:.2f}', 1.5::float8)", b"1.50"),
        ("json_object('a', 'b')", b'{"a":"b"}'),
        ("list_transform([f], lambda f: f + 1)[1]::text FROM (SELECT 1::float8 AS f)", b"2"),
        ("s.f || '' FROM (SELECT * EXCLUDE (n) FROM (SELECT 1 AS n, {'f': 1::float8} AS s))", b"1"),
        ("b::text FROM (WITH t AS (SELECT 1::float8 AS a) SELECT * RENAME (a AS b) FROM t)", b"1"),
        ("b::text FROM (SELECT 'b' AS k, 1::float8 AS v) PIVOT (sum(v) FOR k IN ('b'))", b"1"),
        ("length([1, 2]) + cardinality(MAP {1: 2}) + ([0.0] <-> [1.0])", b"4"),
        ("b::text FROM (WITH t AS (SELECT 1::float8 AS a) FROM (SELECT * RENAME (a AS b) FROM t))", b"1"),
        ("column_name FROM (DESCRIBE SELECT 1 AS a)", b"a"),
        ("regexp_full_match('ab', 'a.')", b"t"),
    ],
)
def test_duckdb_s_own_syntax_keeps_working(cursor, call, wanted):
    (found,) = of_node(cursor, [call])
    assert found[1] == [wanted], found
