"""duckdb as statements may use it: what it may do, how much it may answer, and its errors as PostgreSQL has them.

Invariant: no question reads files, settings or Python's variables, whatever its text is.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import duckdb
import pyarrow as pa

from workers.sidecar.link import Refused
from workers.sql.cancellation import CANCELLED
from workers.sql.lexer import SqlError

ROWS_MAX = 1_000_000  # of an answer
ANSWER_BYTES_MAX = 256 << 20
BATCH_ROWS = 10_000
MESSAGE_MAX = 1_000  # letters of an error, in which duckdb may quote any value
# Processes run each other's fragments only if this is equal: hashes and the states of aggregates change with duckdb.
ENGINE = f"fragments 2, duckdb {duckdb.__version__}"
CLOSED: dict[str, str | bool | int | float | list[str]] = {
    "threads": 1,  # or one query would take the workers' cores
    "enable_external_access": "false",
    "python_enable_replacements": "false",
    "temp_directory": "",
}
UTC = "SET GLOBAL TimeZone = 'UTC'"  # or times would depend on where the node is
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
}
WORDS = {  # by SQLSTATE; all others are ERR
    "42501": "NOPERM",
    "57014": "DEADLINE",
    "53200": "OVERLOAD",
    "40001": "TRYAGAIN",
    "57P03": "CLUSTERDOWN",
}
PASSING = ("40001", "57P03")  # to be asked again in a moment
CALL = re.compile(r'"?([a-z_]\w*)"?\(.*\)$', re.DOTALL)


def open_database(bytes_max: int) -> duckdb.DuckDBPyConnection:
    """One for all queries of a process."""
    db = duckdb.connect(config=CLOSED | {"memory_limit": f"{max(64, bytes_max >> 20)}MiB"})
    db.execute(f"{UTC}; SET lock_configuration = true")
    return db


def explained(error: Exception) -> SqlError:
    """duckdb's error, or that of another process, as PostgreSQL would have it."""
    if isinstance(error, SqlError):
        return error
    if isinstance(error, Refused):
        word, _, rest = str(error).partition(" ")
        return SqlError(REFUSALS.get(word, "58000"), rest)
    first, *others = str(error).split("\n")
    kind, _, message = first[:MESSAGE_MAX].partition(": ")
    hint = next((line for line in others if line.startswith("Did you mean")), "")
    code = next((code for kind_, code in STATES.items() if isinstance(error, kind_)), "XX000")
    if code == "42883" and message.startswith("Table with name"):
        return SqlError("42P01", f'relation "{message.split()[3]}" does not exist')
    if code == "57014":
        return SqlError(*CANCELLED)
    if code == "53200":
        return SqlError(
            code, "the query needs more memory than it may have: ask for less, or raise [index] memory_bytes_max"
        )
    return SqlError(code, message or kind, hint)


def refusal(error: SqlError) -> str:
    """The error as the Redis protocol has it, and as another process is told."""
    return f"{WORDS.get(error.code, 'ERR')} {error.message}" + (f" ({error.hint})" if error.hint else "")


def named(schema: pa.Schema) -> list[str]:
    """The names of an answer's columns, where the client gave none as PostgreSQL has them: `count`, not
    `count_star()`."""
    calls = (CALL.match(name) for name in schema.names)
    return [call[1].removesuffix("_star") if call else name for call, name in zip(calls, schema.names, strict=True)]


def bound(cursor: duckdb.DuckDBPyConnection, text: str, parameters: Sequence[str | None] = ()) -> Any:
    """A question as duckdb understands it. What it would write is refused: all clients share the database."""
    cursor.execute("BEGIN TRANSACTION READ ONLY")
    found = cursor.sql(text, params=list(parameters) or None)
    if found is None:
        raise SqlError("0A000", "this statement has no rows: this SQL reads, and rows are written as keys")
    return found


def collected(reader: Any) -> pa.Table:
    """All rows of an answer; raises SqlError when they are too many."""
    found, rows, size = list[Any](), 0, 0
    for batch in reader:
        rows, size = rows + batch.num_rows, size + batch.nbytes
        if rows > ROWS_MAX or size > ANSWER_BYTES_MAX:
            raise SqlError(
                "54000", f"the answer has more than {ROWS_MAX} rows or {ANSWER_BYTES_MAX >> 20} MiB", "add a LIMIT"
            )
        found.append(batch)
    return pa.Table.from_batches(found, schema=reader.schema).rename_columns(named(reader.schema))
