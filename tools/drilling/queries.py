"""Clients that send random SQL queries to a cluster, and compare each result with DuckDB's on the same rows.

Invariant: under any fault, a query gives the right result or a retryable error. The tables never change, and are large
enough for queries to be distributed.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from nodedb_node.client import SLOT_ORDER
from nodedb_node.errors import NOT_APPLIED
from tests.sql import statements
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.threads import ClientThreads
from tools.support.cluster import Failed
from tools.support.wire import Connection, ErrorReply, Reply
from workers import resp
from workers.engines.sql import reply
from workers.engines.sql.session.state import StatementResult

USERS = 18_000
BALLAST = "x" * 600  # fills a column that no query reads, so that tables are large but queries fast
FIRST_S_MAX = 120.0
PIPELINE = 500
LATE_MAX = 20  # a query that misses its deadline this often counts as a failure
AGAIN = {*NOT_APPLIED, "UNKNOWN"} - {"OVERLOAD"}  # so few clients should never cause OVERLOAD
TYPES = {"string": "text", "int64": "bigint", "int32": "integer", "double": "double precision", "date32[day]": "date"}

Command = tuple[bytes | str, ...]


def fill_commands(whole: dict[str, pa.Table]) -> Iterator[Command]:
    """Yields idempotent commands that write the rows and declare the tables."""
    for name, table in whole.items():
        if name == statements.SERIES:
            yield from map(tuple, statements.adding(table))
            columns, more = "host text, rack text", ", type = 'series'"
        else:
            for key, *values in statements.rows_of(table):
                fields = zip(table.column_names[1:], values, strict=True)
                words = (str(word) for field in fields if field[1] is not None for word in field)
                yield ("HSET", key, "ballast", BALLAST, *words)
            typed = (f"{one.name} {TYPES[str(one.type)]}" for one in [*table.schema][1:])
            columns, more = ", ".join([*typed, "ballast text"]), ""
        yield ("SQL", f"CREATE TABLE IF NOT EXISTS {name} ({columns}) WITH (prefix = '{name}:'{more})")


def send_with_retries(port: int, commands: Iterable[Command]) -> None:
    """Sends the commands, and repeats the refused ones. Raises Failed after FIRST_S_MAX."""
    left, deadline = [*commands], time.monotonic() + FIRST_S_MAX
    with Connection(port, FIRST_S_MAX) as link:
        link.call(*SLOT_ORDER)
        while left:
            some, left = left[:PIPELINE], left[PIPELINE:]
            refused = [pair for pair in zip(some, link.pipeline(some), strict=True) if isinstance(pair[1], ErrorReply)]
            if refused and time.monotonic() > deadline:
                raise Failed(f"the tables cannot be filled: {refused[0][1]}")
            left += [command for command, _ in refused]


def result_matches(text: str, answer: Reply, wanted: pa.Table) -> bool:
    """Returns whether the reply to the query `text` has the rows of `wanted`."""
    fractions = [pa.types.is_floating(field.type) for field in wanted.schema]

    def rows(found: Any) -> list[list[Any]]:
        pairs = (zip(row, fractions, strict=True) for row in found[1:])
        return [[float(value) if fraction and value is not None else value for value, fraction in row] for row in pairs]

    return statements.agree(
        text, rows(answer), rows(resp.decode(reply.encode_result(StatementResult("", wanted), 2, 1 << 30)))
    )


class QueryClients(ClientThreads):
    """The client threads that run random SQL queries."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = 0  # answers that were checked
        self.refused = Counter[str]()
        self._ports, self._seed = ports, seed
        super().__init__(partial(self._run_client, number) for number in range(count))

    def start(self) -> None:
        """Fills the tables and starts the clients, if there are any. Raises Failed."""
        if self._threads:
            whole = statements.tables(random.Random(self._seed), USERS)
            send_with_retries(self._ports[0], fill_commands(whole))
            self.start_on_tables(whole)

    def start_on_tables(self, whole: dict[str, pa.Table]) -> None:
        """Starts the clients on existing tables, whose rows `whole` gives."""
        self._plain = statements.plain(whole)
        super().start()

    def _run_client(self, number: int) -> None:
        rng, plain = random.Random(self._seed * 1000 + number), self._plain.cursor()
        while not self._stopping.is_set():
            text = statements.statement(rng)
            answer = self._query_with_retries(rng, text)
            if isinstance(answer, ErrorReply):
                self.strange.append(f"{text}: {answer}")
            elif answer is not None:
                self.done += 1
                if not result_matches(text, answer, plain.sql(text).to_arrow_table()):
                    self.strange.append(f"{text}: the answer is not that of duckdb: {str(answer)[:300]}")

    def _query_with_retries(self, rng: random.Random, text: str) -> Reply:
        """Retries a query on random nodes until it gives rows or a final error. Returns None if the drill ends
        first."""
        late = 0
        while not self._stopping.is_set():
            try:
                with Connection(rng.choice(self._ports), REPLY_S_MAX) as link:
                    answer = link.call("SQL", text)
                if not isinstance(answer, ErrorReply) or answer.kind not in AGAIN or late == LATE_MAX:
                    return answer
                late += answer.kind == "DEADLINE"
                self.refused[answer.kind] += 1
            except OSError:
                self.refused["no connection"] += 1
            self._stopping.wait(RECONNECT_S)
        return None
