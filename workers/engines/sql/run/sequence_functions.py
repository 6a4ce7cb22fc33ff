"""nextval and its kin as functions of duckdb. Does I/O: a call waits for the session whose query runs in its thread."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any

import duckdb
import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.stored_expressions import relation_name

# Takes a function's name with its arguments, and the number of calls.
Handler = Callable[[list[str], int], Coroutine[Any, Any, list[str | None]]]

MACROS = """CREATE TYPE regclass AS VARCHAR;
CREATE MACRO nextval(s) AS sequence_call(['nextval', s::VARCHAR])::BIGINT;
CREATE MACRO currval(s) AS sequence_call(['currval', s::VARCHAR])::BIGINT;
CREATE MACRO lastval() AS sequence_call(['lastval'])::BIGINT;
CREATE MACRO setval(s, n) AS sequence_call(['setval', s::VARCHAR, n::VARCHAR, 'true'])::BIGINT,
  (s, n, used) AS sequence_call(['setval', s::VARCHAR, n::VARCHAR, used::BOOLEAN::VARCHAR])::BIGINT;
CREATE MACRO pg_get_serial_sequence(t, c) AS sequence_call(['pg_get_serial_sequence', t::VARCHAR, c::VARCHAR])"""


class SequenceCallBridge:
    """Passes the calls of one query from its thread to the event loop, in which it must be made."""

    def __init__(self, handler: Handler, timeout_s: float) -> None:
        self._handler, self._loop, self._timeout_s = handler, asyncio.get_running_loop(), timeout_s
        self._error: SqlError | None = None  # the original error, of which duckdb keeps only the text
        self._changed = set[str]()  # the sequences that a call has changed for several rows at once
        self._read = set[str]()  # those that one has read for several rows; lastval reads ""

    def run[T](self, work: Callable[[], T]) -> T:
        token = CALLER.set(self)
        try:
            return work()
        except SqlError as error:
            raise self._error or error from None
        finally:
            CALLER.reset(token)

    def call(self, words: list[str], count: int) -> list[str | None]:
        if count > 1:
            self._check_batch(*words[:2])
        future = asyncio.run_coroutine_threadsafe(self._handler(words, count), self._loop)
        try:
            return future.result(self._timeout_s)
        except SqlError as error:
            self._error = error
            raise
        finally:
            future.cancel()

    def _check_batch(self, function: str, sequence: str = "") -> None:
        """duckdb finishes one call for many rows before the next call, so all rows would read the same number."""
        name = sequence and relation_name(sequence)
        if function == "nextval":
            self._changed |= {name, ""}
        elif function in ("currval", "lastval"):
            self._read.add(name)
        if self._changed & self._read:
            message = "currval and lastval are not supported beside nextval for several rows"
            self._error = SqlError("0A000", message, "call nextval in a subquery, and use its column twice")
            raise self._error


CALLER = ContextVar[SequenceCallBridge]("caller")


def register_sequence_functions(db: duckdb.DuckDBPyConnection) -> None:
    types: list[Any] = ["VARCHAR[]"]
    options: dict[str, Any] = {
        "type": "arrow",
        "null_handling": "special",
        "side_effects": True,
        "return_type": "VARCHAR",
    }
    db.create_function("sequence_call", _call_sequence_function, types, **options)
    db.execute(MACROS)


def _call_sequence_function(rows: pa.Array) -> pa.Array:
    found = list[str | None]()
    for words, same in itertools.groupby(rows.to_pylist()):
        count = len([*same])
        found += [None] * count if None in words else CALLER.get().call(words, count)
    return pa.array(found, pa.string())
