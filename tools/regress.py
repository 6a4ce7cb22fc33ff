"""Runs the statements of PostgreSQL's regression tests on a node and on PostgreSQL, and prints the silent differences.

    apt-get source postgresql-15
    python -m tools.regress postgresql-15-*/src/test/regress [SCRIPT …]

Both servers keep the same tables: each statement is its own transaction, and PostgreSQL commits it only if the node has
accepted it too. Does I/O.
"""

from __future__ import annotations

import math
import re
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import click
import psycopg
from psycopg.pq import ExecStatus

from tools.support.node import READY_S, Node, wait_for
from tools.support.ports import free_ports
from tools.support.postgresql import HOME, running_postgresql

SETUP = "test_setup"  # its tables serve all other scripts
TOKEN = re.compile(
    r"""--[^\n]*|/\*.*?\*/|\b[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(\$(?!\d)\w*\$).*?\1|\\[^\n]*|\w+|.""", re.DOTALL
)
QUERY = re.compile(r"\(|(select|values|table|with)\b", re.IGNORECASE)
CHANGE = re.compile(
    r"(insert|update|delete|truncate|copy \w+ (\(.*\) )?from (stdin|:'filename')|set (session )?time ?zone|reset time|"
    r"(create|alter|drop) (unique )?(table|type|sequence|index))\b",
    re.IGNORECASE,
)
# The answers to these describe the server or the moment, and differ between two PostgreSQL servers too.
# No rollback follows set_config if the node accepts it, and an empty search_path would make all later scripts fail.
OF_THE_SERVER = re.compile(
    r"\b(pg_(?!typeof|catalog\.(?!pg_))\w+|information_schema|reg(class|type|proc)\w*|tableoid|ctid|xmin|random|"
    r"gen_random_uuid|version|current_(user|schema|catalog|database|setting)|session_user|txid_\w+|tablesample|"
    r"has_\w+_privilege|set_config)\b",
    re.IGNORECASE,
)
HAS_EFFECTS = re.compile(r"\b(insert|update|delete|nextval)\b", re.IGNORECASE)
TEMPORARY = re.compile(r"^create temp(orary)? ", re.IGNORECASE)
NAME_TYPE = re.compile(r"(?<=\d)\s+name\b")  # the columns stringu1 and so on of the shared tables
FRACTION_TYPES = (700, 701, 1700)
SHOWN_ROWS = 4
SHUFFLES = 8
Row = tuple[str | None, ...]
Connection = psycopg.Connection[Any]


class Verdict(StrEnum):
    """How the node's answer compares with PostgreSQL's."""

    SAME = "same"
    REFUSED = "refused by the node"
    DIGITS = "same numbers with other digits"
    ORDER = "same rows in another order"
    UNDEFINED = "undefined in PostgreSQL too"
    DIFFERENT = "different"


class Statement(NamedTuple):
    """A statement of a script."""

    line: int
    text: str
    copied: str | None  # the input of COPY


class Answer(NamedTuple):
    """The result of a statement. A write without RETURNING has its tag as the only row."""

    rows: list[Row]
    types: list[int]


def statements_of(directory: Path, script: str) -> Iterator[Statement]:
    source = (directory / "sql" / f"{script}.sql").read_text(errors="replace")
    position = 0
    text = data_file = ""
    while token := TOKEN.match(source, position):
        position = token.end()
        if named := re.match(r"\\set filename :abs_srcdir '/(.*)'", token[0]):
            data_file = named[1]
        elif token[0].startswith("\\g"):
            text = ""
        elif token[0] != ";":
            text += " " if token[0].startswith(("--", "/*", "\\")) or token[0].isspace() else token[0]
            text = text.removesuffix(" ") if text.endswith("  ") else text
        else:
            line = source.count("\n", 0, position) + 1
            copied = None
            if re.match(r" ?copy .* from stdin", text, re.IGNORECASE) and (end := source.find("\n\\.", position)) > 0:
                copied = source[source.index("\n", position) + 1 : end + 1]
                position = end
            elif re.match(r" ?copy .* from :'filename'", text, re.IGNORECASE) and data_file:
                copied = (directory / data_file).read_text()
                text = text.replace(":'filename'", "STDIN")
            yield Statement(line, NAME_TYPE.sub(" text", TEMPORARY.sub("CREATE ", text.strip())), copied)
            text = ""


def ask(connection: Connection, statement: Statement) -> Answer | None:
    """Returns None after an error."""
    if statement.copied is not None:
        with suppress(psycopg.DatabaseError):
            with connection.cursor().copy(statement.text.encode()) as copy:
                copy.write(statement.copied)
            return Answer([], [])
        return None
    result = connection.pgconn.exec_(statement.text.encode())
    if result.status == ExecStatus.COMMAND_OK:
        return Answer([((result.command_status or b"").decode(),)], [0])
    if result.status != ExecStatus.TUPLES_OK:
        return None
    columns = range(result.nfields)
    values = ([result.get_value(row, column) for column in columns] for row in range(result.ntuples))
    rows = [tuple(None if value is None else value.decode(errors="replace") for value in row) for row in values]
    return Answer(rows, [*map(result.ftype, columns)])


def _has_same_numbers(expected: Answer, rows: list[Row]) -> bool:
    def as_values(row: Row) -> list[tuple[str, float]]:
        pairs = zip(row, expected.types, strict=True)
        return [
            ("", float(text)) if kind in FRACTION_TYPES and text not in (None, "NaN") else (repr(text), 0)
            for text, kind in pairs
        ]

    with suppress(ValueError):
        pairs = zip(sorted(map(as_values, expected.rows)), sorted(map(as_values, rows)), strict=True)
        return all(
            left[0] == right[0] and math.isclose(left[1], right[1], rel_tol=1e-12)
            for pair in pairs
            for left, right in zip(*pair, strict=True)
        )
    return False


def judge(text: str, expected: Answer, actual: Answer | None) -> Verdict:
    if actual is None:
        return Verdict.REFUSED
    if actual.rows == expected.rows:
        return Verdict.SAME
    if Counter(actual.rows) == Counter(expected.rows):
        outermost = text
        while (shorter := re.sub(r"\([^()]*\)", "", outermost)) != outermost:
            outermost = shorter
        return Verdict.ORDER if "order by" in outermost.lower() else Verdict.SAME
    return Verdict.DIGITS if _has_same_numbers(expected, actual.rows) else Verdict.DIFFERENT


def depends_on_row_order(witness: Connection, statement: Statement, expected: Answer) -> bool:
    """Whether PostgreSQL itself answers a query differently with shuffled tables or another plan, as for ties."""
    words = {*re.findall(r"\w+", statement.text.lower())}
    tables = [name for kind, name in (one.split(" ", 1) for one in created_objects(witness)) if kind == "TABLE"]
    for attempt in range(SHUFFLES):
        with suppress(psycopg.DatabaseError), witness.transaction(force_rollback=True):
            witness.execute(f"SELECT setseed({attempt / SHUFFLES}); SET enable_hashagg = {attempt % 2}")
            for name in words.intersection(tables):
                taken = f"WITH taken AS (DELETE FROM {name} RETURNING *)"
                witness.execute(f"{taken} INSERT INTO {name} SELECT * FROM taken ORDER BY random()")
            if judge(statement.text, expected, ask(witness, statement)) in (Verdict.ORDER, Verdict.DIFFERENT):
                return True
    return False


def sequence_resets(witness: Connection) -> bytes:
    """The statements that bring all sequences back to their present values, which no rollback does."""
    sequences = witness.execute("SELECT oid, oid::regclass FROM pg_class WHERE relkind = 'S'").fetchall()
    reads = (f"SELECT {oid}, last_value, is_called FROM {name}" for oid, name in sequences)
    return ";".join(f"SELECT setval{witness.execute(read).fetchone()}" for read in reads).encode()


def run_script(directory: Path, script: str, witness: Connection, node: Connection) -> Counter[Verdict]:
    counts = Counter[Verdict]()
    for statement in statements_of(directory, script):
        if not (QUERY.match(statement.text) or CHANGE.match(statement.text)) or OF_THE_SERVER.search(statement.text):
            continue
        resets = sequence_resets(witness) if HAS_EFFECTS.search(statement.text) else b""
        witness.pgconn.exec_(b"BEGIN")
        expected = ask(witness, statement)
        actual = expected and ask(node, statement)
        witness.pgconn.exec_(b"COMMIT" if actual else b"ROLLBACK;" + resets)
        if node.broken:
            raise click.ClickException(f"{script}:{statement.line}: the node has closed the connection")
        if expected is None:
            continue
        verdict = judge(statement.text, expected, actual)
        is_query = expected.types != [0] and not HAS_EFFECTS.search(statement.text)
        if verdict in (Verdict.ORDER, Verdict.DIFFERENT) and is_query:
            verdict = Verdict.UNDEFINED if depends_on_row_order(witness, statement, expected) else verdict
        counts[verdict] += 1
        if actual and verdict is not Verdict.SAME:
            print(f"{script}:{statement.line}: {verdict}: {statement.text}")
            for name, own, other in (("PostgreSQL", expected, actual), ("node", actual, expected)):
                rows = [*(Counter(own.rows) - Counter(other.rows))] or own.rows
                print(f"    {name}, {len(own.rows)} rows: {str(rows[:SHOWN_ROWS])[:400]}", flush=True)
    return counts


def created_objects(witness: Connection) -> set[str]:
    """They are named as DROP needs them."""
    text = """SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END || oid::regclass FROM pg_class
        WHERE relkind IN ('r', 'S') UNION SELECT 'TYPE ' || oid::regtype FROM pg_type WHERE typtype = 'e'"""
    return {name for (name,) in witness.execute(text)}


def connect_to_node(port: int) -> Connection | None:
    with suppress(psycopg.OperationalError):
        return psycopg.connect(f"host=127.0.0.1 port={port} user=default", autocommit=True)
    return None


@click.command(help=__doc__)
@click.argument("directory", type=click.Path(exists=True, path_type=Path))
@click.argument("scripts", nargs=-1)
@click.option("--postgresql", "binaries", type=click.Path(path_type=Path), default=HOME / "15/bin", show_default=True)
def main(directory: Path, scripts: tuple[str, ...], binaries: Path) -> None:
    schedule = re.findall(r"^test: (.*)", (directory / "parallel_schedule").read_text(), re.MULTILINE)
    port = free_ports(1)
    totals = Counter[Verdict]()
    with (
        tempfile.TemporaryDirectory(prefix="regress-") as scratch,
        running_postgresql(binaries, ["--fsync=off", "--statement_timeout=5s"]) as postgresql,
        Node(Path(scratch), {"sql.port": port}).start(),
        psycopg.connect(postgresql.address, autocommit=True) as witness,
        wait_for(partial(connect_to_node, port), "the PostgreSQL port", READY_S) as node,
    ):
        run_script(directory, SETUP, witness, node)
        shared = created_objects(witness)
        for script in scripts or [name for name in " ".join(schedule).split() if name != SETUP]:
            counts = run_script(directory, script, witness, node)
            totals += counts
            print(f"{script}: " + ", ".join(f"{counts[verdict]} {verdict}" for verdict in counts), flush=True)
            drops = [f"DROP {name} CASCADE" for name in sorted(created_objects(witness) - shared, reverse=True)]
            for text in [*sorted(drops, key=lambda drop: not drop.startswith("DROP TABLE")), "RESET TimeZone"]:
                for connection in (witness, node):
                    connection.pgconn.exec_(text.encode())
    print("in all: " + ", ".join(f"{totals[verdict]} {verdict}" for verdict in Verdict))


if __name__ == "__main__":
    main()
