"""Clients that write by SQL, on both ports of all nodes, and check what became of their statements.

Some move money by UPDATE, beside plain commands, or by reading balances and writing new ones in isolated transactions;
the accounts must have the same sum in scans and lookups. Serializable transactions take a seat if they count a free
one, so write skew would overbook. Each client also writes batches of rows by INSERT and COPY, raises them by UPDATE,
and deletes them. Invariant: an acknowledged statement is applied once, a refused one never, and one whose outcome is
unknown completely or not at all. They also use tables that SQL owns (tools/drilling/owned_tables.py).
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Any

import psycopg

from nodedb_node.errors import NOT_APPLIED
from tools.drilling import owned_tables
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.queries import FIRST_S_MAX, fill
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply

ACCOUNTS = [f"ledger:{n}" for n in range(12)]
TABLES = (
    "ledger (balance bigint) WITH (prefix = 'ledger:')",
    "batches (n bigint) WITH (prefix = 'batch:')",
    "seats (client bigint) WITH (prefix = 'seat:')",
)
OPENING = 1000
SEATS = 2
GUARDS = {"SERIALIZABLE": "", "REPEATABLE READ": "", "READ COMMITTED": " FOR UPDATE"}  # each prevents lost updates
BATCH_ROWS, BATCHES_OPEN, BATCHES_KEPT = 5, 3, 30
THINK_S_MAX = 0.05
TURNS = 20  # on one connection
REFUSALS = {*NOT_APPLIED, "40001", "57P03", "57014", "53200"}
UNKNOWN = {"UNKNOWN", "40003"}
GONE = -1  # the value of a batch without rows


class Refused(Exception):
    """The statement changed nothing."""


class Unknown(Exception):
    """The statement may have been applied, or may be later."""


class Wrong(Exception):
    """The cluster has broken its word."""


def _failure(code: str, error: Exception) -> Exception:
    return Refused() if code in REFUSALS else Unknown() if code in UNKNOWN else Wrong(f"{code}: {error}")


def _listed(keys: Sequence[str]) -> str:
    return ", ".join(f"'{key}'" for key in keys)


class Ports:
    """One client's connections to both ports of a node. Methods raise Refused, Unknown and Wrong."""

    def __init__(self, port: int, sql_port: int, rng: random.Random) -> None:
        """Raises OSError and psycopg.OperationalError."""
        self.rng = rng
        self.tables = psycopg.connect(host="127.0.0.1", port=sql_port, user="default", autocommit=True)
        self.keys = Connection(port, REPLY_S_MAX)

    def close(self) -> None:
        self.keys.close()
        self.tables.close()

    def commands(self, *commands: tuple[str | int, ...]) -> Any:
        """The last reply."""
        try:
            reply = self.keys.pipeline(commands)[-1]
        except OSError:
            raise Unknown from None
        if isinstance(reply, ErrorReply):
            raise _failure(reply.kind, reply)
        return reply

    def on_sql_port(self, work: Callable[[psycopg.Cursor[Any]], Any]) -> Any:
        try:
            return work(self.tables.cursor())
        except psycopg.Error as error:
            raise Unknown if self.tables.closed else _failure(str(error.sqlstate), error) from None

    def on_owned_tables(self, step: Callable[[psycopg.Cursor[Any]], list[str]]) -> None:
        if wrong := self.on_sql_port(step):
            raise Wrong(wrong[0])

    def write(self, text: str) -> int:
        """The number of rows, by either port."""
        if self.rng.random() < 0.5:
            return int(self.commands(("SQL", text)))
        return int(self.on_sql_port(lambda cursor: cursor.execute(text).rowcount))

    def numbers(self, text: str) -> list[int]:
        """The only column, by either port."""
        if self.rng.random() < 0.5:
            return [row[0] for row in self.commands(("SQL", text))[1:]]
        return [row[0] for row in self.on_sql_port(lambda cursor: cursor.execute(text).fetchall())]


class Writer:
    """One client."""

    def __init__(self, number: int, rng: random.Random, done: Counter[str]) -> None:
        self._number, self._rng, self._done = number, rng, done
        self._values = dict[int, set[int]]()  # that the rows of each batch may have
        self._open = list[int]()  # batches that are written again
        self._next = 0

    def transfer(self, ports: Ports) -> None:
        (source, target), amount = self._rng.sample(ACCOUNTS, 2), self._rng.randint(1, 99)
        changes = (source, -amount), (target, amount)

        def in_block(cursor: psycopg.Cursor[Any]) -> None:
            with cursor.connection.transaction():
                for key, change in changes:
                    cursor.execute("UPDATE ledger SET balance = balance + %s WHERE key = %s", (change, key))
                    if self._rng.random() < 0.1:
                        raise psycopg.Rollback

        change = f"CASE key WHEN '{source}' THEN -{amount} ELSE {amount} END"
        way = self._rng.choice(("UPDATE", "transaction block", "MULTI"))
        if way == "MULTI":
            ports.commands(("MULTI",), *(("HINCRBY", key, "balance", change) for key, change in changes), ("EXEC",))
        elif way == "transaction block":
            ports.on_sql_port(in_block)
        elif ports.write(f"UPDATE ledger SET balance = balance + {change} WHERE key IN ('{source}', '{target}')") != 2:
            raise Wrong(f"an UPDATE of {source} and {target} has not changed two rows")
        self._done[f"transfers by {way}"] += 1

    def isolated_transfer(self, ports: Ports) -> None:
        """The client computes the balances, so a weaker level would lose updates."""
        accounts, amount = self._rng.sample(ACCOUNTS, 2), self._rng.randint(1, 99)
        level, lock = self._rng.choice([*GUARDS.items()])

        def in_block(cursor: psycopg.Cursor[Any]) -> None:
            with cursor.connection.transaction():
                cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
                read = f"SELECT balance FROM ledger WHERE key = %s{lock}"
                balances = [cursor.execute(read, [key]).fetchall()[0][0] for key in accounts]
                for key, balance, change in zip(accounts, balances, (-amount, amount), strict=True):
                    cursor.execute("UPDATE ledger SET balance = %s WHERE key = %s", (balance + change, key))

        ports.on_sql_port(in_block)
        self._done[f"transfers under {level}{lock}"] += 1

    def take_seat(self, ports: Ports) -> None:
        """Or frees one. Each seat is a new key, so only the scan can make two transactions conflict."""

        def in_block(cursor: psycopg.Cursor[Any]) -> None:
            with cursor.connection.transaction():
                cursor.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                taken = cursor.execute("SELECT key FROM seats").fetchall()
                if len(taken) > SEATS:
                    raise Wrong(f"serializable transactions have taken {len(taken)} of {SEATS} seats")
                if len(taken) < SEATS:
                    cursor.execute("INSERT INTO seats (client) VALUES (%s)", [self._number])
                else:
                    cursor.execute("DELETE FROM seats WHERE key = %s", self._rng.choice(taken))

        ports.on_sql_port(in_block)
        self._done["serializable scans with a write"] += 1

    def check_sum(self, ports: Ports) -> None:
        text = "SELECT balance FROM ledger" + self._rng.choice(("", f" WHERE key IN ({_listed(ACCOUNTS)})"))
        balances = ports.numbers(text)
        if len(balances) != len(ACCOUNTS) or sum(balances) != len(ACCOUNTS) * OPENING:
            raise Wrong(f"{text}: the accounts have {sum(balances)} together: {balances}")
        self._done["sums of accounts"] += 1

    def _keys(self, batch: int) -> list[str]:
        return [f"batch:{self._number}:{batch}:{row}" for row in range(BATCH_ROWS)]

    def change_batch(self, ports: Ports) -> None:
        """A batch whose statement has an unknown outcome is never written again."""
        if len(self._open) < BATCHES_OPEN:
            self._next += 1
            self._open.append(self._next)
            self._values[self._next] = {GONE}
        batch = self._rng.choice(self._open)
        (before,), keys = self._values[batch], self._keys(batch)
        verb = self._rng.choice(("INSERT", "COPY") if before == GONE else ("UPDATE", "UPDATE", "upsert", "DELETE"))
        after = GONE if verb == "DELETE" else before + 1
        try:
            count = self._write_batch(ports, verb, keys)
        except Unknown:
            self._values[batch].add(after)
            self._open.remove(batch)
            raise
        self._values[batch] = {after}
        if count != BATCH_ROWS:
            raise Wrong(f"{verb} of {keys[0]} and its batch has changed {count} rows")
        self._done[f"batches by {verb}"] += 1

    def _write_batch(self, ports: Ports, verb: str, keys: list[str]) -> int:
        def copy(cursor: psycopg.Cursor[Any]) -> int:
            with cursor.copy("COPY batches FROM STDIN") as rows:
                rows.write("".join(f"{key}\t0\n" for key in keys))
            return cursor.rowcount

        if verb == "COPY":
            return int(ports.on_sql_port(copy))
        insert = "INSERT INTO batches VALUES " + ", ".join(f"('{key}', 0)" for key in keys)
        statements = {
            "INSERT": insert,
            "upsert": f"{insert} ON CONFLICT (key) DO UPDATE SET n = batches.n + 1",
            "UPDATE": f"UPDATE batches SET n = n + 1 WHERE {self._condition(keys)}",
            "DELETE": f"DELETE FROM batches WHERE {self._condition(keys)}",
        }
        return ports.write(statements[verb])

    def _condition(self, keys: list[str]) -> str:
        return self._rng.choice((f"key IN ({_listed(keys)})", f"starts_with(key, '{keys[0][:-1]}')"))

    def check_batch(self, ports: Ports) -> None:
        if not self._values:
            return
        batch = self._rng.choice([*self._values][-BATCHES_KEPT:] if self._rng.random() < 0.5 else self._open or [1])
        keys = self._keys(batch)
        condition = self._condition(keys)
        if self._rng.random() < 0.3:
            keys = [self._rng.choice(keys)]
            condition = f"key = '{keys[0]}'"
        found = ports.numbers(f"SELECT n FROM batches WHERE {condition}")
        if found not in [[] if value == GONE else [value] * len(keys) for value in self._values[batch]]:
            raise Wrong(f"the rows with {condition} have {found}, and may have {sorted(self._values[batch])}")
        self._done["reads of batches"] += 1


class SqlWriters(ClientThreads):
    """The clients that write by SQL."""

    def __init__(self, ports: Sequence[tuple[int, int]], count: int, seed: int) -> None:
        """ports: those of each node for the Redis and the PostgreSQL protocol."""
        self.done = Counter[str]()
        self._ports, self._seed = ports, seed
        super().__init__(partial(self._client, number) for number in range(count))

    def start(self) -> None:
        """Declares the tables and opens the accounts, if there are any clients. Raises Failed."""
        if self._threads:
            fill(self._ports[0][0], [("HSET", key, "balance", str(OPENING)) for key in ACCOUNTS])
            fill(self._ports[0][0], [("SQL", f"CREATE TABLE IF NOT EXISTS {table}") for table in TABLES])
            for statement in owned_tables.SETUP:
                fill(self._ports[0][0], [("SQL", statement)])
            super().start()

    def check_all(self) -> None:
        """After the drill, compares the owned tables with their constraints and indexes."""
        deadline = time.monotonic() + FIRST_S_MAX
        while self._threads:
            try:
                with closing(Ports(*self._ports[0], random.Random())) as ports:
                    ports.on_owned_tables(partial(owned_tables.violations, checks_indexes=True))
                return
            except (OSError, psycopg.OperationalError, Refused, Unknown, Wrong) as error:
                if isinstance(error, Wrong) or time.monotonic() > deadline:
                    self.strange.append(f"the last check of the owned tables: {error!r}")
                    return
            time.sleep(RECONNECT_S)

    def _client(self, number: int) -> None:
        rng = random.Random(self._seed * 1000 + number)
        writer = Writer(number, rng, self.done)
        steps = writer.transfer, writer.check_sum, writer.change_batch, writer.check_batch
        isolated = writer.isolated_transfer, writer.take_seat
        owned = [partial(Ports.on_owned_tables, step=one) for one in owned_tables.Member(number, rng, self.done).steps]
        while not self._stopping.wait(RECONNECT_S):
            try:
                with closing(Ports(*rng.choice(self._ports), rng)) as ports:
                    for step in rng.choices((*steps, *isolated, *owned), k=TURNS):
                        if self._stopping.wait(rng.uniform(0, THINK_S_MAX)):
                            return
                        step(ports)
            except (OSError, psycopg.OperationalError):
                pass  # The node is down.
            except (Refused, Unknown) as error:
                self.done[f"SQL statements with the outcome {type(error).__name__.lower()}"] += 1
            except Wrong as error:
                self.strange.append(str(error))
