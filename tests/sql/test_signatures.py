"""Each line of the table of operators, casts and functions gives PostgreSQL's answer, or is refused."""

import itertools
import json
import math
import os
import random
import re

import duckdb
import psycopg
import pytest

from tests.process.postgresql import postgresql
from tests.sql.shards import DB
from workers.engines.sql.database import connect, fetch_typed_result, to_sql_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.pgwire.dialect import FUNCTIONS
from workers.engines.sql.rewrite import binder
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.signatures import ALL_SIGNATURES, GENERIC
from workers.engines.sql.rewrite.statement import prepare_query
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.values.types import oid_for_arrow_type
from workers.engines.sql.values.zones import ABBREVIATIONS
from workers.engines.sql.wire import Dialect

pytestmark = pytest.mark.slow

CALLS = int(os.environ.get("SQL_CALLS", "0"))  # random ones for each line, besides those that vary one argument
DOCUMENTS = ['{"a": {"b": [1, "é"]}, "k": null}', '[1, "a", null]', "{}", "[]"]
SAMPLES = {  # by family: a type, an ordinary value, and others
    "int": ("int", "2", "1", "0", "-3", "40"),
    "numeric": ("numeric(18, 2)", "2.50", "0", "-0.50", "9999999999.99"),
    "unscaled": ("numeric", "2.5", "0", "100"),
    "float": ("float8", "0.5", "0", "-2.5", "3", "1e20", "Infinity", "NaN"),
    "float4": ("float4", "0.1", "3", "-Infinity"),
    "text": ("text", "a", "", " Größe & e\u0301a\u00a0", "a_b%\na", "12", "1.5"),
    "regex": ("text", "a", r"\W+", r"(\w).", r"[\w&]+"),
    "similar": ("text", "a%", "_._", "(a|1)%"),
    "replacement": ("text", "-", r"<\&>", ""),
    "flags": ("text", "i", "n"),
    "fields": ("text", "YYYY-MM-DD"),
    "zone": ("text", "Asia/Tokyo", "UTC", "UTC+2", "-05:30", *ABBREVIATIONS),
    "bool": ("bool", "t", "off"),
    "bytea": ("bytea", "ab", "", r"\x00ff5c"),
    "uuid": ("uuid", "A0EEBC999C0B4EF8BB6D6BB9BD380A11"),
    "date": ("date", "2024-01-31", "2000-02-29", "1969-12-31"),
    "time": ("time", "10:20:30.5", "00:00"),
    "timestamp": ("timestamp", "2024-01-31 10:20:30.25", "1969-12-31 23:59:59.5", "2000-03-26"),
    "timestamptz": ("timestamptz", "2024-03-30 23:20:30.25+00", "2024-04-02 00:00+02"),
    "interval": ("interval", "1 day", "14 months 3 hours", "-90 minutes"),
    "inet": ("inet", "10.0.0.0/8", "10.1.2.3", "0.0.0.0/0", "2001:DB8:0::1/64", "::ffff:1.2.3.4"),
    "json": ("jsonb", *DOCUMENTS),
    "array": ("int[]", "{2,1,2}", "{}", "{NULL,1}"),
    "texts": ("text[]", "{a}", "{}", "{a,b,1}"),
}
SAMPLES |= {"int4": SAMPLES["int"], "jsonb": SAMPLES["json"], "element": SAMPLES["int"]}
UNITS = "hour second milliseconds day week month quarter year decade century"
WORDS = {  # for the text at a place of some functions
    ("extract date_part", 0): f"{UNITS} epoch dow isodow doy",
    ("date_trunc", 0): UNITS,
    ("::date ::timestamp ::timestamptz", 0): "2024-02-29 03/01/26",
    ("encode decode", 1): "hex base64",
    ("convert_to convert_from length", 1): "UTF8",
    ("format", 0): "%s%% %I %L %1$s%1$s",
    ("to_number", 0): "12 -1.5",
    ("to_number", 1): "S99.9",
    ("to_date to_timestamp", 0): "2024-02-29 2023-02-29",
}
FORMS = {
    "[]": "({})[{}]", "//": "{} / {}", "similar_to": "{} SIMILAR TO {}", "extract": "extract({} FROM {})",
    "position": "position({1} IN {0})", "quantile_cont": "percentile_cont(0.5) WITHIN GROUP (ORDER BY {})",
}  # fmt: skip
WINDOWS = ("first_value", "last_value", "lag", "lead", "nth_value", "ntile")
# These depend on the session, have no arguments, or are compared by tests/sql/scripts/.
ELSEWHERE = re.compile(
    r"(pg|has|inet|current|enum)_(?!typeof).*|.*(val|uuid.*|rank|(ment|clock|tion)_timestamp)|[<=>]=?|<->|now|pi|"
    r"random|setseed|mode|like.*|row_number|cume_dist|generate_subscripts|json_each|regexp_matches|(row|array)_to_json"
)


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


def values_of(name, place, family):
    if family == "row":
        return ["(1, 'a b')", r"""ROW(NULL::int, '', true, 'q"\', ARRAY[1, 2], (0.5::float8, 'x,y'))"""]
    kind, *texts = SAMPLES[family]
    for (names, at), words in WORDS.items():
        texts = words.split() if name in names.split() and (at, family) == (place, "text") else texts
    if family == "int" and not name[0].isalpha():
        texts += ["2147483647", "-2147483648"]
    if family == "float" and re.match(r"\^|pow|exp|stddev|var|regr|corr", name):  # docs/sql.md lists the difference
        texts = texts[:4]
    if name == "chr":  # the texts of a table over a prefix may have NUL
        texts = ["65", "233", "-3"]
    if (name, family) == ("generate_series", "timestamp"):
        texts = texts[:1]
    if (name, place) == ("extract", 0):
        return texts
    kind = "json" if kind == "jsonb" and name.startswith("json_") else kind
    return [f"{quote_literal(text)}::{kind}" for text in (*texts, None)]


def written(name, arguments):
    if name in FORMS:
        return FORMS[name].format(*arguments)
    if name.startswith("::"):
        return f"{arguments[0]}::{SAMPLES[name[2:]][0]}"
    if not name[0].isalpha():
        return " ".join([*arguments[:-1], name, arguments[-1]])
    return f"{name}({', '.join(arguments)}){' OVER ()' * (name in WINDOWS)}"


def calls_of(signature):
    """Yields lists of calls with the same types. The first call of each is an ordinary one."""
    count = len(signature.parameters) + "".join(signature.parameters[:1]).endswith("...")
    for chosen, generic in itertools.product(itertools.product(*signature.families(count)), ("text", "float", "bool")):
        families = [generic if one in GENERIC - {"element"} else one for one in chosen]
        if generic == "text" or families != [*chosen]:
            columns = [values_of(signature.name, *one) for one in enumerate(families)]
            first, rng = [column[0] for column in columns], random.Random(0)
            rows = [[*first[:at], one, *first[at + 1 :]] for at, column in enumerate(columns) for one in column]
            rows += [[*map(rng.choice, columns)] for _ in range(CALLS)]
            yield [*dict.fromkeys(written(signature.name, row) for row in rows)]


def of_postgresql(witness, call):
    """The SQLSTATE, or the type and the values."""
    found = witness.pgconn.exec_(f"SELECT {call}".encode())
    if state := found.error_field(psycopg.pq.DiagnosticField.SQLSTATE):
        return state.decode()
    return found.ftype(0), [found.get_value(row, 0) for row in range(found.ntuples)]


def of_node(cursor, calls):
    try:
        query = prepare_query(cursor, f"SELECT {', '.join(calls)}", (), Dialect(True), QueryContext({}, is_strict=True))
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
                is_right = isinstance(own, str) and (isinstance(right, str) or call != calls[0])
            else:
                is_right = len(own[1]) == len(right[1]) and all(
                    map(is_same, itertools.repeat(right[0]), right[1], own[1])
                )
                is_right &= own[0] == right[0] or not signature.result or signature.name == "pg_typeof"
            if not is_right:
                yield f"{call!r}: {right!s:.80}, not {own!s:.120}"


def test_each_line_gives_postgresql_s_answer_or_an_error(witness, cursor):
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
    text = "sum(n * {0}.5) / {0} + length('{0}') FROM (VALUES ({0})) v (n) WHERE n + {0} IN (4, 6)"
    assert of_node(cursor, [text.format(2)])[0][0] == 1700
    monkeypatch.setattr(binder, "print_query", None)
    assert float(of_node(cursor, [text.format(3)])[0][1][0]) == 4.5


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
        ("column_name FROM (DESCRIBE SELECT 1 AS a)", b"a"),
        ("regexp_full_match('ab', 'a.')", b"t"),
    ],
)
def test_duckdb_s_own_syntax_keeps_working(cursor, call, wanted):
    (found,) = of_node(cursor, [call])
    assert found[1] == [wanted], found
