"""Whatever both PostgreSQL and DuckDB have gives PostgreSQL's result for edge values, or an error.

The calls come from the two catalogs, so a new version of DuckDB cannot add a meaning of its own unnoticed.
"""

import os
import re

import duckdb
import pytest

from tests.process.node import ROOT
from tests.sql.catalog_calls import calls_of, shared_overloads
from tests.sql.test_signatures import cursor, is_same, witness  # noqa: F401 - fixtures
from workers.engines.sql.database import fetch_typed_result
from workers.engines.sql.errors import SqlError
from workers.engines.sql.rewrite.json_semantics import SETS
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.signatures import ALL_SIGNATURES
from workers.engines.sql.rewrite.statement import prepare_query
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.wire import Dialect

pytestmark = pytest.mark.slow

# These depend on the session, the time or chance.
UNREPEATABLE = re.compile(
    r"(pg|has|inet|current|txid|session)_(?!size_pretty).*|.*(val|uuid.*|_description|(ment|clock|tion)_timestamp)|"
    r"now|random|setseed|version|format_type"
)
FURTHER_NAMES = {
    "percentile_cont",
    "percentile_disc",
    *(f"{kind}_{name}" for kind in ("json", "jsonb") for name in SETS),
}
# The calls that may differ, and the words with which the manual's table of differences says so.
DIFFERENCES = {
    r"\b(stddev|var)\w*\(.*::(int|numeric)": "`stddev`, a power with a fraction as its exponent, and a constant",
    r"^extract\('julian'": "and `extract(julian …)` six",
    r"::int2 <<": "`<<` on a `smallint` gives an `integer`",
}
FAULT_OF_POSTGRESQL = re.compile(r"^right\(.*'-2147483648'")  # it overflows when it negates the count
COMPARED_MIN = 5_000  # so that the test cannot pass by errors alone


def columns_of_postgresql(client, call):
    """The type and the values of each column, or None after an error."""
    result = client.pgconn.exec_(f"SELECT {call}".encode())
    if result.error_message:
        return None
    rows = range(result.ntuples)
    return [(result.ftype(at), [result.get_value(row, at) for row in rows]) for at in range(result.nfields)]


def columns_of_node(duckdb_cursor, call):
    """The values of each column, or None after an error."""
    try:
        query = prepare_query(duckdb_cursor, f"SELECT {call}", (), Dialect(True), QueryContext({}))
        rows = query.with_client_column_names(fetch_typed_result(duckdb_cursor.sql(query.text)))
        return [encode_column(column.combine_chunks(), False).cast("binary").to_pylist() for column in rows.columns]
    except SqlError, duckdb.Error, OSError:
        return None


def results_of_node(duckdb_cursor, calls, gives_rows):
    """Scalar calls share one query, unless one of them fails."""
    if not gives_rows and (columns := columns_of_node(duckdb_cursor, ", ".join(calls))):
        return [[column] for column in columns]
    return [columns_of_node(duckdb_cursor, call) for call in calls]


def are_same(wanted, found):
    if [len(values) for _, values in wanted] != [*map(len, found)]:
        return False
    columns = zip(wanted, found, strict=True)
    return all(is_same(oid, *pair) for (oid, values), own in columns for pair in zip(values, own, strict=True))


def test_edge_values_give_postgresql_s_result_or_an_error(witness, cursor):  # noqa: F811
    names = {name for (name,) in cursor.sql("SELECT function_name FROM duckdb_functions()").fetchall()}
    names |= {signature.name for signature in ALL_SIGNATURES} | FURTHER_NAMES
    overloads = shared_overloads(witness, [name for name in names if not UNREPEATABLE.fullmatch(name)])
    sources = cursor.sql("SELECT function_name FROM duckdb_functions() WHERE function_type LIKE 'table%'").fetchall()
    overloads += [one._replace(kind="set") for one in overloads if one.kind == "f" and (one.name,) in sources]
    selection = os.environ.get("SQL_NAMES", "")
    compared = 0
    differing = {}
    for overload in (overload for overload in overloads if re.search(selection, str(overload))):
        wanted = {call: columns for call in calls_of(overload) if (columns := columns_of_postgresql(witness, call))}
        results = results_of_node(cursor, wanted, overload.kind == "set") if wanted else []
        for (call, right), own in zip(wanted.items(), results, strict=True):
            compared += own is not None
            if own is not None and not are_same(right, own):
                differing[call] = f"{call}: {right!s:.80}, not {own!s:.80}"
    allowed = re.compile("|".join([*DIFFERENCES, FAULT_OF_POSTGRESQL.pattern]))
    if wrong := [message for call, message in differing.items() if not allowed.search(call)]:
        pytest.fail("\n".join(wrong), pytrace=False)
    print(f"{len(overloads)} overloads, {compared} calls compared, {len(differing)} documented differences")
    if not selection:
        assert compared > COMPARED_MIN
        assert [pattern for pattern in DIFFERENCES if not any(re.search(pattern, call) for call in differing)] == []


def test_the_manual_lists_each_difference():
    manual = (ROOT / "docs" / "sql.md").read_text()
    assert [words for words in DIFFERENCES.values() if words not in manual] == []
