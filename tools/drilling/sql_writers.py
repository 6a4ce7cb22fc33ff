"""Clients that write by SQL, on both ports of all nodes, and check what became of their statements.

Some move money by UPDATE, beside plain commands, or by reading balances and writing new ones in isolated transactions;
the accounts must have the same sum in scans and lookups. Serializable transactions take a seat if they count a free
one, so write skew would overbook. Each client also writes batches of rows by INSERT and COPY, raises them by UPDATE,
and deletes them. Invariant: an acknowledged statement is applied once, a refused one never, and one whose outcome is
unknown completely or not at all. They also use tables that SQL owns (tools/drilling/owned_tables.py), and
commit jobs with their rows (tools/drilling/sql_jobs.py).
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
from tools.drilling import owned_tables, sql_jobs, tenants
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX
from tools.drilling.queries import FIRST_S_MAX, send_with_retries
from tools.drilling.threads import ClientThreads
from tools.support.node import wait_for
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
TURNS = 20  # the steps that a client runs before it reconnects
REFUSALS = {*NOT_APPLIED, "40001", "40P01", "57P03", "57014", "53200"}
UNKNOWN = {"UNKNOWN", "40003"}
GONE = -1  # the value of a batch without rows


class Refused(Exception):
    """The statement changed nothing."""


class Unknown(Exception):
    """The statement may have been applied, or may be later."""


class InvariantViolation(Exception):
    """A result violates one of the cluster's guarantees."""


def _classify_error(code: str, error: Exception) -> Exception:
    return Refused() if code in REFUSALS else Unknown() if code in UNKNOWN else InvariantViolation(f"{code}: {error}")


def _sql_string_list(keys: Sequence[str]) -> str:
    return ", ".join(f"'{key}'" for key in keys)


class NodeConnections:
    """One client's connections to both ports of a node. Methods raise Refused, Unknown and InvariantViolation."""

    def __init__(self, port: int, sql_port: int, rng: random.Random) -> None:
        """Raises OSError and psycopg.OperationalError."""
        self.rng = rng
        self.tables = psycopg.connect(host="127.0.0.1", port=sql_port, user="default", autocommit=True)
        self.keys = Connection(port, REPLY_S_MAX)

    def close(self) -> None:
        self.keys.close()
        self.tables.close()

    def run_pipeline(self, *commands: tuple[str | int, ...]) -> Any:
        """Sends a pipeline to the Redis port, and returns its last reply."""
        try:
            reply = self.keys.pipeline(commands)[-1]
        except OSError:
            raise Unknown from None
        if isinstance(reply, ErrorReply):
            raise _classify_error(reply.kind, reply)
        return reply

    def on_sql_port(self, work: Callable[[psycopg.Cursor[Any]], Any]) -> Any:
        try:
            return work(self.tables.cursor())
        except psycopg.Error as error:
            raise Unknown if self.tables.closed else _classify_error(str(error.sqlstate), error) from None

    def on_owned_tables(self, step: Callable[[psycopg.Cursor[Any]], list[str]]) -> None:
        if wrong := self.on_sql_port(step):
            raise InvariantViolation(wrong[0])

    def check_jobs(self, jobs: sql_jobs.JobClient) -> None:
        self.on_owned_tables(partial(jobs.check_queue, call=self.run_pipeline))

    def in_second_database(self, step: Callable[[psycopg.Cursor[Any]], list[str]]) -> None:
        main = self.tables
        try:
            with psycopg.connect(main.info.dsn, dbname=tenants.DATABASE, autocommit=True) as self.tables:
                self.on_owned_tables(step)
        finally:
            self.tables = main

    def write(self, text: str) -> int:
        """Runs a write on either port at random, and returns the number of changed rows."""
        if self.rng.random() < 0.5:
            return int(self.run_pipeline(("SQL", text)))
        return int(self.on_sql_port(lambda cursor: cursor.execute(text).rowcount))

    def query_numbers(self, text: str) -> list[int]:
        """Runs a query on either port at random, and returns its only column."""
        if self.rng.random() < 0.5:
            return [row[0] for row in self.run_pipeline(("SQL", text))[1:]]
        return [row[0] for row in self.on_sql_port(lambda cursor: cursor.execute(text).fetchall())]


class SqlClient:
    """The operations and checks of one SQL client."""

    def __init__(self, number: int, rng: random.Random, done: Counter[str]) -> None:
        self._number, self._rng, self._done = number, rng, done
        self._values = dict[int, set[int]]()  # the values that the rows of each batch may have
        self._open = list[int]()  # batches that are written again
        self._next = 0

    def transfer(self, ports: NodeConnections) -> None:
        (source, target), amount = self._rng.sample(ACCOUNTS, 2), self._rng.randint(1, 99)
        changes = (source, -amount), (target, amount)

        def run_transaction(cursor: psycopg.Cursor[Any]) -> None:
            with cursor.connection.transaction():
                for key, change in changes:
                    cursor.execute("UPDATE ledger SET balance = balance + %s WHERE key = %s", (change, key))
                    if self._rng.random() < 0.1:
                        raise psycopg.Rollback

        change = f"CASE key WHEN '{source}' THEN -{amount} ELSE {amount} END"
        way = self._rng.choice(("UPDATE", "transaction block", "MULTI"))
        if way == "MULTI":
            ports.run_pipeline(("MULTI",), *(("HINCRBY", key, "balance", change) for key, change in changes), ("EXEC",))
        elif way == "transaction block":
            ports.on_sql_port(run_transaction)
        elif ports.write(f"UPDATE ledger SET balance = balance + {change} WHERE key IN ('{source}', '{target}')") != 2:
            raise InvariantViolation(f"an UPDATE of {source} and {target} has not changed two rows")
        self._done[f"transfers by {way}"] += 1

    def isolated_transfer(self, ports: NodeConnections) -> None:
        """Transfers money by reading and then writing balances, which would lose updates without isolation."""
        accounts, amount = self._rng.sample(ACCOUNTS, 2), self._rng.randint(1, 99)
        level, lock = self._rng.choice([*GUARDS.items()])

        def run_transaction(cursor: psycopg.Cursor[Any]) -> None:
            with cursor.connection.transaction():
                cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
                read = f"SELECT balance FROM ledger WHERE key = %s{lock}"
                balances = [cursor.execute(read, [key]).fetchall()[0][0] for key in accounts]
                for key, balance, change in zip(accounts, balances, (-amount, amount), strict=True):
                    cursor.execute("UPDATE ledger SET balance = %s WHERE key = %s", (balance + change, key))

        ports.on_sql_port(run_transaction)
        self._done[f"transfers under {level}{lock}"] += 1

    def take_seat(self, ports: NodeConnections) -> None:
        """Takes a seat, or frees one if all are taken. Each seat is a new key, so only the scan can cause a
        conflict."""

        def run_transaction(cursor: psycopg.Cursor[Any]) -> None:
            with cursor.connection.transaction():
                cursor.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                taken = cursor.execute("SELECT key FROM seats").fetchall()
                if len(taken) > SEATS:
                    raise InvariantViolation(f"serializable transactions have taken {len(taken)} of {SEATS} seats")
                if len(taken) < SEATS:
                    cursor.execute("INSERT INTO seats (client) VALUES (%s)", [self._number])
                else:
                    cursor.execute("DELETE FROM seats WHERE key = %s", self._rng.choice(taken))

        ports.on_sql_port(run_transaction)
        self._done["serializable scans with a write"] += 1

    def check_sum(self, ports: NodeConnections) -> None:
        text = "SELECT balance FROM ledger" + self._rng.choice(("", f" WHERE key IN ({_sql_string_list(ACCOUNTS)})"))
        balances = ports.query_numbers(text)
        if len(balances) != len(ACCOUNTS) or sum(balances) != len(ACCOUNTS) * OPENING:
            raise InvariantViolation(f"{text}: the accounts have {sum(balances)} together: {balances}")
        self._done["sums of accounts"] += 1

    def _batch_keys(self, batch: int) -> list[str]:
        return [f"batch:{self._number}:{batch}:{row}" for row in range(BATCH_ROWS)]

    def change_batch(self, ports: NodeConnections) -> None:
        """Inserts, updates or deletes a batch of rows. After an unknown outcome, that batch is never written again."""
        if len(self._open) < BATCHES_OPEN:
            self._next += 1
            self._open.append(self._next)
            self._values[self._next] = {GONE}
        batch = self._rng.choice(self._open)
        (before,), keys = self._values[batch], self._batch_keys(batch)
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
            raise InvariantViolation(f"{verb} of {keys[0]} and its batch has changed {count} rows")
        self._done[f"batches by {verb}"] += 1

    def _write_batch(self, ports: NodeConnections, verb: str, keys: list[str]) -> int:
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
            "UPDATE": f"UPDATE batches SET n = n + 1 WHERE {self._where_condition(keys)}",
            "DELETE": f"DELETE FROM batches WHERE {self._where_condition(keys)}",
        }
        return ports.write(statements[verb])

    def _where_condition(self, keys: list[str]) -> str:
        return self._rng.choice((f"key IN ({_sql_string_list(keys)})", f"starts_with(key, '{keys[0][:-1]}')"))

    def check_batch(self, ports: NodeConnections) -> None:
        if not self._values:
            return
        batch = self._rng.choice([*self._values][-BATCHES_KEPT:] if self._rng.random() < 0.5 else self._open or [1])
        keys = self._batch_keys(batch)
        condition = self._where_condition(keys)
        if self._rng.random() < 0.3:
            keys = [self._rng.choice(keys)]
            condition = f"key = '{keys[0]}'"
        found = ports.query_numbers(f"SELECT n FROM batches WHERE {condition}")
        if found not in [[] if value == GONE else [value] * len(keys) for value in self._values[batch]]:
            raise InvariantViolation(
                f"the rows with {condition} have {found}, and may have {sorted(self._values[batch])}"
            )
        self._done["reads of batches"] += 1


class SqlWriters(ClientThreads):
    """The clients that write by SQL."""

    def __init__(self, ports: Sequence[tuple[int, int]], count: int, seed: int, is_upgraded: bool = True) -> None:
        """`ports` has the Redis port and the PostgreSQL port of each node. The last release has neither jobs nor a
        second database."""
        self._is_upgraded = is_upgraded
        self.done = Counter[str]()
        self._ports, self._seed = ports, seed
        super().__init__(partial(self._run_client, number) for number in range(count))

    def start(self) -> None:
        """Declares the tables and opens the accounts, if there are any clients. Raises Failed."""
        if self._threads:
            send_with_retries(self._ports[0][0], [("HSET", key, "balance", str(OPENING)) for key in ACCOUNTS])
            send_with_retries(self._ports[0][0], [("SQL", f"CREATE TABLE IF NOT EXISTS {table}") for table in TABLES])
            for statement in (*owned_tables.SETUP, sql_jobs.SETUP):
                send_with_retries(self._ports[0][0], [("SQL", statement)])
            if self._is_upgraded:
                wait_for(self._set_up_tenants, "the second database", FIRST_S_MAX)
            super().start()

    def _set_up_tenants(self) -> bool:
        try:
            tenants.set_up("127.0.0.1", self._ports[0][1])
        except psycopg.OperationalError:  # this includes the errors that ask for a retry
            return False
        return True

    def check_all(self) -> None:
        """After the drill, compares the owned tables with their constraints and indexes."""
        deadline = time.monotonic() + FIRST_S_MAX
        while self._threads:
            try:
                with closing(NodeConnections(*self._ports[0], random.Random())) as ports:
                    ports.on_owned_tables(partial(owned_tables.find_violations, checks_indexes=True))
                    if self._is_upgraded:
                        ports.in_second_database(tenants.find_violations)
                return
            except (OSError, psycopg.OperationalError, Refused, Unknown, InvariantViolation) as error:
                if isinstance(error, InvariantViolation) or time.monotonic() > deadline:
                    self.strange.append(f"the last check of the owned tables: {error!r}")
                    return
            time.sleep(RECONNECT_S)

    def _run_client(self, number: int) -> None:
        rng = random.Random(self._seed * 1000 + number)
        writer = SqlClient(number, rng, self.done)
        steps = writer.transfer, writer.check_sum, writer.change_batch, writer.check_batch
        isolated = writer.isolated_transfer, writer.take_seat
        owned = [
            partial(NodeConnections.on_owned_tables, step=one)
            for one in owned_tables.OwnedTableClient(number, rng, self.done).steps
        ]
        if self._is_upgraded:
            jobs = sql_jobs.JobClient(number, rng, self.done)
            owned += [partial(NodeConnections.on_owned_tables, step=jobs.enqueue)] * 3
            owned.append(partial(NodeConnections.check_jobs, jobs=jobs))
            owned += [partial(NodeConnections.in_second_database, step=tenants.TenantClient(rng, self.done).step)] * 2
        while not self._stopping.wait(RECONNECT_S):
            try:
                with closing(NodeConnections(*rng.choice(self._ports), rng)) as ports:
                    for step in rng.choices((*steps, *isolated, *owned), k=TURNS):
                        if self._stopping.wait(rng.uniform(0, THINK_S_MAX)):
                            return
                        step(ports)
            except OSError, psycopg.OperationalError:
                pass  # The node is down.
            except (Refused, Unknown) as error:
                self.done[f"SQL statements with the outcome {type(error).__name__.lower()}"] += 1
            except InvariantViolation as error:
                self.strange.append(str(error))
