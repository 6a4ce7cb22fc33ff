"""Runs the scripts of random_statements.py on PostgreSQL and on a node, and shrinks those that differ. Does I/O."""

import re
from collections import Counter
from decimal import Decimal
from typing import Any, NamedTuple

import psycopg
from psycopg.pq import DiagnosticField

from tests.sql.random_statements import IN_ORDER, SETUP, Term

Connection = psycopg.Connection[Any]
NUMERIC, FLOAT = 1700, 701
# An error of the node is a refusal unless it blames the data, as a guard that is ignored does, or the node itself.
# CREATE TABLE has no data yet, but may refuse a constant default on which PostgreSQL would fail later.
FALSE_ERROR = re.compile(r"2[1235]|3B|XX")
GUARD = re.compile(r"CASE|coalesce|WHERE|JOIN")
SHRINK_ATTEMPTS_MAX = 400


class Outcome(NamedTuple):
    """`state` is the SQLSTATE of an error, or else empty."""

    state: str
    message: str  # the error, or the command's tag
    rows: list[tuple[object, ...]]


class Difference(NamedTuple):
    statements: list[str]  # the last one differs
    expected: Outcome
    actual: Outcome

    def __str__(self) -> str:
        lines = [f"{text};" for text in self.statements]
        for name, own, other in (("PostgreSQL", self.expected, self.actual), ("node", self.actual, self.expected)):
            rows = [*(Counter(own.rows) - Counter(other.rows))] or own.rows
            lines.append(f"-- {name}: {own.state} {own.message} {rows!s:.300}")
        return "\n".join(lines)


def comparable(raw: bytes | None, type_oid: int) -> object:
    """A numeric may have more trailing zeros on the node, and a float other last digits."""
    if raw is None:
        return None
    if type_oid == NUMERIC:
        return Decimal(raw.decode()).as_integer_ratio() if raw[-1:].isdigit() else raw.decode()
    return f"{float(raw) + 0:.13g}" if type_oid == FLOAT else raw.decode()


def execute(connection: Connection, text: str) -> Outcome:
    result = connection.pgconn.exec_(text.encode())
    assert not connection.broken, f"the connection was closed by: {text}"
    if state := result.error_field(DiagnosticField.SQLSTATE):
        return Outcome(state.decode(), (result.error_field(DiagnosticField.MESSAGE_PRIMARY) or b"").decode(), [])
    rows = [
        tuple(comparable(result.get_value(row, column), result.ftype(column)) for column in range(result.nfields))
        for row in range(result.ntuples)
    ]
    return Outcome(
        "", (result.command_status or b"").decode(), rows if text.endswith(IN_ORDER) else sorted(rows, key=repr)
    )


class Comparison:
    """Two connections in autocommit mode, with the same tables."""

    def __init__(self, witness: Connection, node: Connection) -> None:
        self.witness, self.node = witness, node
        self.verdicts = Counter[str]()
        self.refusals = Counter[str]()
        for connection in (witness, node):
            for text in SETUP:
                connection.execute(text.encode())

    def check(self, script: Term) -> Difference | None:
        """Counts the verdicts on the script's statements, and returns its first difference, shrunk."""
        difference = self.run(script, self.verdicts, self.refusals)
        return difference and self.shrink(script, difference)

    def run(self, script: Term, verdicts: Counter[str], refusals: Counter[str]) -> Difference | None:
        statements = [text for text in map(str, script.parts) if text]
        has_failed = False
        try:
            for count, text in enumerate(statements, 1):
                if has_failed:  # it is undefined how many numbers a failed statement draws
                    reset = f"SELECT setval('serials', {100 * count})"
                    has_failed = any([execute(connection, reset).state for connection in (self.witness, self.node)])  # noqa: C419
                actual = execute(self.node, text)
                is_refused = bool(actual.state) and (text.startswith("CREATE") or not FALSE_ERROR.match(actual.state))
                expected = execute(self.witness, "SELECT 1 / 0" if is_refused else text)
                has_failed |= bool(actual.state)
                if is_refused:
                    verdicts["refused"] += 1
                    refusals[f"{actual.state} {actual.message:.100}"] += 1
                elif expected.state and actual.state:
                    verdicts["failed on both"] += 1
                elif expected == actual:
                    verdicts["same"] += 1
                elif self.is_undefined(text, expected):
                    verdicts["undefined"] += 1
                    return None
                else:
                    verdicts["different"] += 1
                    return Difference(statements[:count], expected, actual)
                if actual.state and text.startswith("CREATE"):
                    return None
            return None
        finally:
            if len(statements) > 1:
                for connection in (self.witness, self.node):
                    execute(connection, "ROLLBACK")

    def is_undefined(self, text: str, expected: Outcome) -> bool:
        """Whether PostgreSQL's planner has failed: on a constant that no row need reach, or on a FULL JOIN that it
        cannot run. It also refuses generated columns whose functions depend on settings or lack a collation."""
        if expected.state in ("0A000", "42P17", "42P22"):
            return True
        if not (expected.state.startswith("22") and GUARD.search(text)):
            return False
        execute(self.witness, "ROLLBACK")
        return execute(self.witness, f"EXPLAIN {text}").state == expected.state

    def shrink(self, script: Term, difference: Difference) -> Difference:
        """Tries simpler terms, the outermost first, and keeps those with which both servers end as before."""
        states = difference.expected.state, difference.actual.state
        tried = set[tuple[Term, Term]]()
        while len(tried) < SHRINK_ATTEMPTS_MAX:
            changes = ((term, simpler) for term in script.descendants() for simpler in term.simpler_terms())
            if not (change := next((change for change in changes if change not in tried), None)):
                break
            tried.add(change)
            candidate = script.replaced(*change)
            smaller = self.run(candidate, Counter(), Counter())
            if smaller and (smaller.expected.state, smaller.actual.state) == states:
                script, difference = candidate, smaller
        return difference

    def summary(self) -> str:
        lines = [", ".join(f"{count} {verdict}" for verdict, count in self.verdicts.most_common())]
        return "\n".join(lines + [f"{count:5} {refusal}" for refusal, count in self.refusals.most_common()])
