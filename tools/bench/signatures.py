"""The cost of each line of SQL's signature table beside PostgreSQL's. Does I/O: processes and sockets.

Each call runs on the rows of a table, alone and with itself as its first argument. That argument is a column, and the
others are constants. The binder and duckdb run in this process, so the figures leave out a node's snapshot. All
rows are equal, so the operations that Python computes parse a document only once for each batch.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import psycopg
import pyarrow as pa

from tests.process.postgresql import postgresql
from tests.sql.signature_samples import ELSEWHERE, arguments_of, written
from workers.engines.sql.database import connect, fetch_typed_result, to_sql_error
from workers.engines.sql.errors import SqlError
from workers.engines.sql.rewrite.postgres_semantics import QueryContext
from workers.engines.sql.rewrite.signatures import ALL_SIGNATURES, Signature
from workers.engines.sql.rewrite.statement import prepare_query
from workers.engines.sql.run.execute import open_database
from workers.engines.sql.values.result_types import DECLARED
from workers.engines.sql.wire import Dialect

RATIO_MAX = 10
DIALECT = Dialect(True)
OPTION_FIRST = ("extract", "date_part", "date_trunc", "date_bin", "timezone", "format")  # their second argument varies


class ComparedEngines:
    """The same tables in duckdb and in PostgreSQL."""

    def __init__(self, peer: psycopg.Connection[Any], rows: int) -> None:
        self._database = open_database(1 << 30)  # it owns the Python functions, so it must outlive the cursor
        self._peer, self._rows, self._cursor = peer, rows, connect(self._database, DIALECT)
        self._tables = dict[str, tuple[str, pa.Schema]]()  # by the value of their rows

    def _table(self, value: str) -> tuple[str, pa.Schema]:
        if value not in self._tables:
            name, text = f"t{len(self._tables)}", f"SELECT {value} AS v FROM generate_series(1, {self._rows})"
            self._peer.execute(f"CREATE TABLE {name} AS {text}")
            self._peer.execute(f"VACUUM {name}")
            query = prepare_query(self._cursor, text, (), DIALECT, QueryContext({}))
            self._cursor.register(name, rows := fetch_typed_result(self._cursor.sql(query.text)))
            self._tables[value] = name, pa.schema([rows.field(0).with_metadata({DECLARED: str(query.types[0])})])
        return self._tables[value]

    def _peer_cpu_ms(self) -> float:
        return int(Path(f"/proc/{self._peer.info.backend_pid}/schedstat").read_text().split()[0]) / 1e6

    def cpu_ms(self, call: str, value: str) -> tuple[float, float]:
        """The node's time for a call on the column v, and PostgreSQL's."""
        name, schema = self._table(value)
        text, begun_ms = f"SELECT count(r) FROM (SELECT {call} AS r FROM {name}) AS results", self._peer_cpu_ms()
        self._peer.execute(text)
        query = prepare_query(self._cursor, text, (), DIALECT, QueryContext({name: schema}))
        begun_s = time.process_time()
        self._cursor.execute(query.text).fetchall()
        return (time.process_time() - begun_s) * 1000, self._peer_cpu_ms() - begun_ms


def _measure_line(engines: ComparedEngines, signature: Signature) -> Iterator[str]:
    arguments, place = next(arguments_of(signature))[0], int(signature.name in OPTION_FIRST)
    value, call = arguments[place], "v"
    for _ in ("alone", "nested"):
        call = written(signature.name, [*arguments[:place], f"({call})", *arguments[place + 1 :]])
        try:
            own_ms, peer_ms = engines.cpu_ms(call, value)
        except psycopg.Error:  # most often, the result is no valid argument
            return
        except (SqlError, duckdb.Error) as error:
            yield f"refused: {call}: {to_sql_error(error).message}"
            return
        ratio, kind = own_ms / max(peer_ms, 0.1), value.rpartition("::")[2]
        yield f"{own_ms:8.1f} {peer_ms:10.1f} {ratio:6.1f}{' !'[ratio > RATIO_MAX]} {call} of {kind}"


def measure(programs: Path, names: str, rows: int) -> Iterator[str]:
    """Yields the lines of the table."""
    with postgresql(programs) as address, psycopg.connect(address, autocommit=True) as peer:
        engines = ComparedEngines(peer, rows)
        yield f" node ms PostgreSQL  ratio  (! above {RATIO_MAX})"
        for signature in ALL_SIGNATURES:
            if re.search(names, signature.name) and not ELSEWHERE.fullmatch(signature.name):
                yield from _measure_line(engines, signature)
