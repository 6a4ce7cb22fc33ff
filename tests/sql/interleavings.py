"""Interleaves the transactions of several sessions at a node, and compares results and waits with PostgreSQL's.

At the node a statement really waits. PostgreSQL gives up its wait at once, and gets the statement again after each
step. So it shows what the node promises: a statement that has waited sees all rows as they are afterwards.

Above READ COMMITTED the node shows no old rows either. So PostgreSQL stays at that level, and the only other right
outcome is 40001, after another transaction has committed a write.
"""

import random
import select
import time
from collections.abc import Callable, Iterator

import psycopg
from psycopg import pq

WAITS = "55P03"
DEADLOCK = "40P01"
CONFLICT = "40001"
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
WRITES = ("INSERT", "UPDATE", "DELETE")
PATIENCE_S = 120
POLL_S = 0.002

CHILDREN = {
    "plain": "REFERENCES parents",
    "cascading": "REFERENCES parents ON DELETE CASCADE ON UPDATE CASCADE",
    "by_code": "REFERENCES parents (code) ON DELETE SET NULL",
    "postponed": "REFERENCES parents INITIALLY DEFERRED",
}
ALL_ROWS = [  # by key, which is much faster than a scan
    *(f"{name} WHERE id IN (1, 2, 3)" for name in (*CHILDREN, "parents")),
    "hashes WHERE key IN ('h:1', 'h:2', 'h:3')",
]
SCHEMA = [
    "CREATE TABLE parents (id int PRIMARY KEY, code int UNIQUE, n int CHECK (n < 9))",
    *(f"CREATE TABLE {name} (id int PRIMARY KEY, parent int {key})" for name, key in CHILDREN.items()),
]
NODE_SCHEMA = [*SCHEMA, "CREATE TABLE hashes (n int) WITH (prefix = 'h:')"]
WITNESS_SCHEMA = [*SCHEMA, "CREATE TABLE hashes (key text PRIMARY KEY, n int)"]
FIRST_ROWS = "INSERT INTO parents VALUES (1, 1, 1), (2, 2, 2); INSERT INTO hashes VALUES ('h:1', 1), ('h:2', 2)"

NEW_PARENT = "INSERT INTO parents VALUES ({a}, {b}, {c})"
ON_PARENTS = [
    NEW_PARENT,
    NEW_PARENT + " ON CONFLICT DO NOTHING",
    NEW_PARENT + " ON CONFLICT ({unique}) DO NOTHING",
    NEW_PARENT + ", ({c}, {c}, 0) ON CONFLICT DO NOTHING RETURNING id",
    NEW_PARENT + " ON CONFLICT ({unique}) DO UPDATE SET n = parents.n + 7 RETURNING *",
    NEW_PARENT + " ON CONFLICT ({unique}) DO UPDATE SET n = {c} WHERE parents.n <> {c}",
    "UPDATE parents SET n = {b} WHERE {column} = {a} RETURNING *",
    "UPDATE parents SET {unique} = {b} WHERE id = {a}",
    "DELETE FROM parents WHERE {unique} = {a} RETURNING *",
    "DELETE FROM parents WHERE id = {a}",
    "SELECT * FROM parents WHERE id = {a} AND n <> {b} + 1 FOR {strength}",
]
# PostgreSQL also locks the parent if a transaction updates a row twice and keeps the reference, which decides nothing.
OTHER_PARENT = "({child}.parent <> {a} OR {child}.parent IS NULL)"
ON_CHILDREN = [
    "INSERT INTO {child} VALUES (1, {a})",
    "INSERT INTO {child} VALUES (1, {a}) ON CONFLICT (id) DO UPDATE SET parent = {a} WHERE " + OTHER_PARENT,
    "UPDATE {child} SET parent = {a} WHERE id = 1 AND " + OTHER_PARENT,
    "DELETE FROM {child} WHERE parent = {a}",
    "SET CONSTRAINTS ALL IMMEDIATE",
    *ON_PARENTS[-5:],
]
NEW_HASH = "INSERT INTO hashes VALUES ('h:{a}', {b})"
ON_HASHES = [
    NEW_HASH,
    NEW_HASH + " ON CONFLICT DO NOTHING",
    NEW_HASH + " ON CONFLICT (key) DO UPDATE SET n = {b} WHERE hashes.n <> {b}",
    "UPDATE hashes SET n = n + 1 WHERE key = 'h:{a}'",
    "DELETE FROM hashes WHERE key = 'h:{a}'",
    "SELECT * FROM hashes WHERE key = 'h:{a}' FOR {strength}",
]


def random_statements(rng: random.Random, child: str) -> Iterator[str]:
    templates = rng.choice([ON_PARENTS, ON_PARENTS, ON_CHILDREN, ON_CHILDREN, ON_HASHES])
    while True:
        yield rng.choice(templates).format(
            **{name: rng.choice([1, 1, 1, 2, 3]) for name in "abc"},
            child=child,
            unique=rng.choice(["id", "code"]),
            column=rng.choice(["id", "id", "id", "code", "code", "n"]),
            strength=rng.choice(["UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"]),
        )


def outcome_of(result) -> str:
    """The SQLSTATE, or the command's tag and its sorted rows."""
    if code := result.error_field(pq.DiagnosticField.SQLSTATE):
        return code.decode()
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return f"{result.command_status.decode()} {sorted(rows, key=str)}"


class Incomparable(Exception):
    """A statement had passed a row before it began to wait, and PostgreSQL's new attempt meets a later writer there."""


class SessionPair:
    """A session at the node, and its twin at PostgreSQL."""

    def __init__(self, node: psycopg.Connection, witness: psycopg.Connection) -> None:
        self.node = node
        self.witness = witness
        self.statement = ""  # the running one
        self.has_waited = False  # in this transaction
        self.is_overtaken = False  # others have read or written during the statement's wait
        self.has_written = False  # in this transaction
        self.may_conflict = False  # it is isolated, and another transaction has committed a write since its start
        witness.execute("SET lock_timeout = 1")

    @property
    def is_in_block(self) -> bool:
        return self.witness.pgconn.transaction_status != pq.TransactionStatus.IDLE

    def is_busy(self) -> bool:
        self.node.pgconn.consume_input()
        return bool(self.node.pgconn.is_busy())

    def take_outcome(self) -> str:
        self.statement = ""
        return outcome_of([*iter(self.node.pgconn.get_result, None)][-1])

    def ask_witness(self, text: str) -> str:
        return outcome_of(self.witness.pgconn.exec_(text.encode()))

    def try_at_witness(self) -> str:
        """The outcome of the running statement, whose effects are undone."""
        begin, undo = ("SAVEPOINT trial", "ROLLBACK TO trial") if self.is_in_block else ("BEGIN", "ROLLBACK")
        texts = [begin] if self.statement == "COMMIT" else [begin, self.statement]
        if self.statement == "COMMIT" or not self.is_in_block:
            texts.append("SET CONSTRAINTS ALL IMMEDIATE")
        outcome = self.ask_witness("; ".join(texts))
        self.ask_witness(undo)
        return outcome

    def roll_back(self) -> None:
        if self.statement:
            while self.is_busy():
                self.node.cancel()
                select.select([self.node], [], [], 1)
            self.take_outcome()
        self.node.execute("ROLLBACK")
        self.ask_witness("ROLLBACK")
        self.end_transaction()

    def end_transaction(self) -> None:
        self.has_waited = self.has_written = self.may_conflict = False


class Interleaving:
    """One history. Only one session stays waiting, since the order in which several go on is not defined."""

    def __init__(self, sessions: list[SessionPair], count_waiters: Callable[[], int], level: str = LEVELS[0]) -> None:
        self._level = level  # of the node's blocks
        self._sessions = sessions
        self._count_waiters = count_waiters
        self._history = list[str]()

    def __enter__(self) -> Interleaving:
        self.run(0, "".join(f"DELETE FROM {rows}; " for rows in ALL_ROWS) + FIRST_ROWS)
        return self

    def __exit__(self, kind: type | None, *_: object) -> bool:
        for session in sorted(self._sessions, key=lambda one: not one.statement):
            session.roll_back()
        return kind is Incomparable

    def run_randomly(self, rng: random.Random, steps: int) -> None:
        child = rng.choice([*CHILDREN])
        statements = random_statements(rng, child)
        self.run(0, f"INSERT INTO {child} VALUES (1, {rng.choice([1, 2, 'NULL'])})")
        for _ in range(steps):
            ready = [number for number, session in enumerate(self._sessions) if not session.statement]
            number = rng.choice(ready)
            ending_chance = 0.1 if len(ready) == len(self._sessions) else 0.6
            if self._sessions[number].is_in_block and rng.random() < ending_chance:
                self.run(number, rng.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
                continue
            if not self._sessions[number].is_in_block and rng.random() < 0.8:
                self.run(number, "BEGIN")
            self.run(number, next(statements))
        self.finish()

    def finish(self) -> None:
        """Commits all transactions, and compares the tables."""
        while ready := [at for at, one in enumerate(self._sessions) if one.is_in_block and not one.statement]:
            self.run(ready[0], "COMMIT")
        assert not any(one.statement for one in self._sessions), "\n".join(self._history)
        for rows in ALL_ROWS:
            self.run(0, f"SELECT * FROM {rows}")

    def run(self, number: int, text: str) -> None:
        session = self._sessions[number]
        waiter = next((one for one in self._sessions if one.statement), None)
        session.statement = text
        session.is_overtaken = False
        at_node = f"BEGIN ISOLATION LEVEL {self._level}" if text == "BEGIN" else text
        session.node.pgconn.send_query(at_node.encode())
        self._compare(session)
        if waiter:
            waiter.is_overtaken |= text not in ("BEGIN", "COMMIT", "ROLLBACK")
            if session.statement:
                self._history.append(f"{number}: is cancelled")
                session.roll_back()
            self._compare(waiter)

    def _settle(self) -> None:
        """Returns when each running statement has its reply, or waits in the lock table."""
        deadline = time.monotonic() + PATIENCE_S
        while len(busy := [one.node for one in self._sessions if one.is_busy()]) != self._count_waiters():
            assert time.monotonic() < deadline, "\n".join([*self._history, "a statement neither ends nor waits"])
            select.select(busy, [], [], POLL_S)

    def _compare(self, session: SessionPair) -> None:
        self._settle()
        text = session.statement
        outcome = WAITS if session.is_busy() else session.take_outcome()
        self._history.append(f"{self._sessions.index(session)}: {text} -> {outcome}")
        # A statement that has waited may keep or await locks that only its first attempt needed.
        has_spare_locks = any(one.has_waited for one in self._sessions)
        if outcome == WAITS:
            expected = WAITS if has_spare_locks else session.try_at_witness()
            session.has_waited = True
        elif outcome == DEADLOCK and has_spare_locks:
            expected = DEADLOCK
        elif outcome == CONFLICT and session.may_conflict:
            expected = CONFLICT
        else:
            expected = session.ask_witness(text)
            if expected == WAITS and session.is_overtaken:
                raise Incomparable
        assert outcome == expected, "\n".join([*self._history, f"PostgreSQL: {expected}"])
        session.has_written |= outcome.startswith(WRITES)
        if outcome in (DEADLOCK, CONFLICT) or session.node.pgconn.transaction_status == pq.TransactionStatus.INERROR:
            session.roll_back()
        elif not (session.statement or session.is_in_block):
            if session.has_written and text != "ROLLBACK" and self._level != LEVELS[0]:
                for other in self._sessions:
                    other.may_conflict |= other.is_in_block
            session.end_transaction()
