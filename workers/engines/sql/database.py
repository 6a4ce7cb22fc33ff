"""Configures duckdb, limits the size of results, and maps errors to SQLSTATEs.

Invariant: no query can read files, settings or Python's variables.
"""

from __future__ import annotations

import re
from typing import Any

import duckdb
import pyarrow as pa

from workers.engines.sql.errors import CANCELLED, NOT_BOOLEAN, SqlError
from workers.engines.sql.parse.scanner import quote_identifier, quote_literal
from workers.engines.sql.values.result_types import extension_types, with_declared_types
from workers.engines.sql.wire import Dialect
from workers.sidecar.link import Refused

ROWS_MAX = 1_000_000  # rows in one result
ANSWER_BYTES_MAX = 256 << 20
BATCH_ROWS = 10_000
MESSAGE_MAX = 1_000  # characters of an error message, which may quote a long value
# Processes run each other's fragments only if this is equal: hashes and the states of aggregates change with duckdb.
ENGINE = f"fragments 10, duckdb {duckdb.__version__}"
POSTGRES = {"integer_division": "true", "ieee_floating_point_ops": "false", "default_null_order": "'postgres'"}
# The default zone must not depend on where the node runs. Only `connect` changes the settings that stay unlocked.
LOCK = f"SET GLOBAL TimeZone = 'UTC'; SET allowed_configs = {['TimeZone', *POSTGRES]}; SET lock_configuration = true"
LONG_INTERVAL = "error('SQLSTATE 22008: an interval with more than 2562046 hours is not supported')"
CHECKED_INTERVAL = f"CASE WHEN abs(hour({{0}})) > 2562046 THEN {LONG_INTERVAL} ELSE {{0}} END"
INTERVAL_CHECKS = {
    "INTERVAL": CHECKED_INTERVAL,
    "INTERVAL[]": f"list_transform({{0}}, lambda element: {CHECKED_INTERVAL.format('element')})",
}
JSONB = "CREATE TYPE jsonb AS JSON"
READ_ONLY = "0A000", "a query is read-only: only statements that begin with INSERT, UPDATE or DELETE write"
UNDERFLOW = "a product of numerics is too small for its scale"
NO_MATCHES = "0A000", "regexp_matches is not supported", "use the operator ~, or regexp_match"
DIVISION_BY_ZERO = re.compile("Division by zero|decimal_division: division by zero|.*ZeroDivisionError")
RAISED = re.compile(r"SQLSTATE ((?:22|42|54|0A)[0-9A-Z]{3}): (.*)")  # an error raised by a rewritten expression
NOT_IN_MEMORY = re.compile("the table (.* is out of memory|is still loading)")  # matches errors from other nodes
GROUPING_ERROR = "42803"
GROUPING_MESSAGES = ("must appear in the GROUP BY clause", "cannot contain aggregates")
STATES = {
    duckdb.ParserException: "42601",
    duckdb.SyntaxException: "42601",
    duckdb.BinderException: "42703",
    duckdb.CatalogException: "42883",
    duckdb.ConversionException: "22P02",
    duckdb.OutOfRangeException: "22003",
    duckdb.OutOfMemoryException: "53200",
    duckdb.InterruptException: "57014",
    duckdb.PermissionException: "42501",
    duckdb.InvalidInputException: "22023",
    duckdb.NotImplementedException: "0A000",
    duckdb.TransactionException: "25006",
}
REFUSALS = {
    "OVERLOAD": "53200",
    "DEADLINE": "57014",
    "UNKNOWN": "57014",
    "TRYAGAIN": "40001",
    "CLUSTERDOWN": "57P03",
    "NOPERM": "42501",
    "OOM": "53200",
    "NOSPACE": "53100",
    "READONLY": "25006",
    "TOOOLD": "72000",
}
WORDS = {  # Redis error prefixes by SQLSTATE; the default is ERR
    "42501": "NOPERM",
    "57014": "DEADLINE",
    "53200": "OVERLOAD",
    "40001": "TRYAGAIN",
    "40P01": "TRYAGAIN",
    "55P03": "TRYAGAIN",
    "40003": "UNKNOWN",
    "57P03": "CLUSTERDOWN",
}
TRANSIENT = ("40001", "57P03")  # SQLSTATEs that are retried; overload and timeouts go to the client


class NotInMemory(SqlError):
    """A table has outgrown its memory or is being loaded. Its rows can still be read from the store."""


class UnfitValue(SqlError):
    """A query needs a stored value that does not fit its column."""


def connect(db: duckdb.DuckDBPyConnection, dialect: Dialect) -> duckdb.DuckDBPyConnection:
    """A new cursor with the dialect's settings."""
    settings = POSTGRES | {"TimeZone": quote_literal(dialect.zone)} if dialect.postgres else {}
    cursor = db.cursor()
    if settings:
        cursor.execute("; ".join(f"SET SESSION {name} = {value}" for name, value in settings.items()))
    return cursor


def to_sql_error(error: Exception) -> SqlError:
    """Converts an error of duckdb or of another process to an SqlError."""
    if isinstance(error, SqlError):
        return error
    if isinstance(error, Refused):
        word, _, rest = str(error).partition(" ")
        if word == "UNFIT":
            return UnfitValue("22P02", rest)
        return (NotInMemory if NOT_IN_MEMORY.match(rest) else SqlError)(REFUSALS.get(word, "58000"), rest)
    first, *others = str(error).split("\n")
    kind, _, message = first[:MESSAGE_MAX].partition(": ")
    hint = next((line for line in others if line.startswith("Did you mean")), "")
    code = _sqlstate_of(error, kind)
    if code == "42883" and message.startswith("Table with name"):
        return SqlError("42P01", f'relation "{message.split()[3]}" does not exist')
    if code == "22023" and (raised := RAISED.search(message)):
        return SqlError(raised[1], raised[2])
    if code == "22P02" and re.search("value is out of range( for the destination|!)", message):
        return SqlError("22003", message)
    if DIVISION_BY_ZERO.match(message):
        return SqlError("22012", "division by zero")
    if UNDERFLOW in message:
        return SqlError("22003", UNDERFLOW, "cast an operand to double precision")
    if message.startswith("More than one row returned by a subquery"):
        return SqlError("21000", "more than one row returned by a subquery used as an expression")
    if code == "42703" and any(words in message for words in GROUPING_MESSAGES):
        return SqlError(GROUPING_ERROR, message)
    if message == NOT_BOOLEAN:
        return SqlError("42804", message)
    if code == "57014":
        return SqlError(*CANCELLED)
    if code == "53200":
        return SqlError(code, "the query ran out of memory: read less data, or raise [index] memory_bytes_max")
    return SqlError(code, message or kind, hint)


def _sqlstate_of(error: Exception, heading: str) -> str:
    """An error that passes through an Arrow stream loses its class, but keeps its heading, such as "Binder Error"."""
    name = heading.replace(" ", "").lower().removesuffix("error") + "exception"
    found = (code for kind, code in STATES.items() if isinstance(error, kind) or kind.__name__.lower() == name)
    return next(found, "XX000")


def to_redis_error(error: SqlError) -> str:
    """Formats an error for Redis clients and other processes."""
    more = error.hint or error.fields.get("detail")
    return f"{WORDS.get(error.code, 'ERR')} {error.message}" + (f" ({more})" if more else "")


def bind_read_only(cursor: duckdb.DuckDBPyConnection, text: str) -> Any:
    """The relation of a query that statement.py has prepared. All clients share the database, so the query runs in a
    read-only transaction, which a single query cannot end."""
    cursor.execute("BEGIN TRANSACTION READ ONLY")
    found = cursor.sql(text)
    if found is None:
        raise SqlError(*READ_ONLY)
    return _with_checked_intervals(found)


def _with_checked_intervals(relation: Any) -> Any:
    """Arrow counts an interval's time in nanoseconds, and duckdb lets that count wrap around."""
    checks = [INTERVAL_CHECKS.get(str(kind), "{0}") for kind in relation.types]
    if {*checks} == {"{0}"}:
        return relation
    columns = enumerate(zip(checks, relation.columns, strict=True), 1)
    return relation.project(
        ", ".join(f"{check.format(f'#{place}')} AS {quote_identifier(name)}" for place, (check, name) in columns)
    )


def fetch_typed_result(relation: Any) -> pa.Table:
    """Fetches all rows of a relation, and restores the types that Arrow's output loses."""
    kinds = extension_types(relation)
    return with_declared_types(fetch_all(relation.to_arrow_reader(BATCH_ROWS)), kinds)


def fetch_all(reader: Any) -> pa.Table:
    """Fetches all rows from a reader. Raises SqlError if the result is too large."""
    found, rows, size = list[Any](), 0, 0
    for batch in reader:
        rows, size = rows + batch.num_rows, size + batch.nbytes
        if rows > ROWS_MAX or size > ANSWER_BYTES_MAX:
            raise SqlError(
                "54000", f"the result has more than {ROWS_MAX} rows or {ANSWER_BYTES_MAX >> 20} MiB", "add a LIMIT"
            )
        found.append(batch)
    return pa.Table.from_batches(found, schema=reader.schema)
