"""Clients that ask a cluster random SQL statements, and compare each answer with that of duckdb on all rows.

Invariant: whatever happens to the nodes, an answer is right, or it is an error that says to ask again. The tables are
large enough that statements are split, and do not change.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from nodedb_node.errors import NOT_APPLIED
from tests.sql import statements
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.threads import ClientThreads
from tools.support.cluster import Failed
from tools.support.wire import Connection, ErrorReply, Reply
from workers import resp
from workers.engines.sql import reply
from workers.engines.sql.session import Answer

USERS = 18_000
BALLAST = "x" * 600  # in a column that no statement reads: it makes the tables large, and the statements quick
FIRST_S_MAX = 120.0
PIPELINE = 500
LATE_MAX = 20  # times that a statement may miss its deadline: then it is too slow, and not disturbed
AGAIN = {*NOT_APPLIED, "UNKNOWN"} - {"OVERLOAD"}  # so few clients should never cause OVERLOAD
TYPES = {"string": "text", "int64": "bigint", "int32": "integer", "double": "double precision", "date32[day]": "date"}

Command = tuple[bytes | str, ...]


def filling(whole: dict[str, pa.Table]) -> Iterator[Command]:
    """The commands that write the rows and declare the tables; each may be sent again."""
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


def fill(port: int, commands: Iterable[Command]) -> None:
    """Sends them until each is done; raises Failed."""
    left, deadline = [*commands], time.monotonic() + FIRST_S_MAX
    with Connection(port, FIRST_S_MAX) as link:
        while left:
            some, left = left[:PIPELINE], left[PIPELINE:]
            refused = [pair for pair in zip(some, link.pipeline(some), strict=True) if isinstance(pair[1], ErrorReply)]
            if refused and time.monotonic() > deadline:
                raise Failed(f"the tables cannot be filled: {refused[0][1]}")
            left += [command for command, _ in refused]


def is_right(text: str, answer: Reply, wanted: pa.Table) -> bool:
    """Whether the reply to SQL has these rows."""
    fractions = [pa.types.is_floating(field.type) for field in wanted.schema]

    def rows(found: Any) -> list[list[Any]]:
        pairs = (zip(row, fractions, strict=True) for row in found[1:])
        return [[float(value) if fraction and value is not None else value for value, fraction in row] for row in pairs]

    return statements.agree(text, rows(answer), rows(resp.decode(reply.encoded(Answer("", wanted), 2, 1 << 30))))


class Queries(ClientThreads):
    """The clients that ask SQL."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = 0  # answers that were checked
        self.refused = Counter[str]()
        self._ports, self._seed = ports, seed
        super().__init__(partial(self._client, number) for number in range(count))

    def start(self) -> None:
        """Fills the tables and begins to ask, if there are any clients; raises Failed."""
        if self._threads:
            whole = statements.tables(random.Random(self._seed), USERS)
            fill(self._ports[0], filling(whole))
            self.ask_about(whole)

    def ask_about(self, whole: dict[str, pa.Table]) -> None:
        """Begins to ask about tables that have these rows."""
        self._plain = statements.plain(whole)
        super().start()

    def _client(self, number: int) -> None:
        rng, plain = random.Random(self._seed * 1000 + number), self._plain.cursor()
        while not self._stopping.is_set():
            text = statements.statement(rng)
            answer = self._answer(rng, text)
            if isinstance(answer, ErrorReply):
                self.strange.append(f"{text}: {answer}")
            elif answer is not None:
                self.done += 1
                if not is_right(text, answer, plain.sql(text).to_arrow_table()):
                    self.strange.append(f"{text}: the answer is not that of duckdb: {str(answer)[:300]}")

    def _answer(self, rng: random.Random, text: str) -> Reply:
        """Asks any node until there are rows, or an error that does not pass; None if the drill ends before."""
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
