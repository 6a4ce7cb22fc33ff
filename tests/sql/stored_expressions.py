"""Has a release write a directory with a default and a check for each line of the signature table that it accepts.

    python -m tests.sql.stored_expressions BUILT_CHECKOUT tests/golden/expressions-0.7.tar.xz

Each table has one row, with the values that this release computed. tests/process/test_old_directory.py adds another.
"""

import re
import sys
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

import psycopg

from tests.process.node import PATIENT, Node
from tests.process.test_postgresql import connected
from tests.sql.signature_samples import ELSEWHERE, calls_of
from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.rewrite.signatures import ALL_SIGNATURES

COLUMNS = 50
FURTHER = [r"'www.example.com' ~ '^([\w-]{1,63}\.){1,10}\w{2,}$'", r"'é' !~ '^\w{1,255}/\w{1,255}$'"]
# In 0.6.0 these had another meaning in a definition than in a query.
DIGESTS = """CREATE TABLE digests (data bytea DEFAULT 'a', short text DEFAULT substr(sha256('a'), 1, 8),
    whole text DEFAULT lower(sha256('a'::bytea)) CHECK (whole = sha256(data)),
    CHECK (sha256(data) LIKE short || '%'))"""
# 0.6.0 gave wrong results for these calls, and a definition does not say which version stored it.
CORRECTED = re.compile(r"(\)|\[\])::text$|^acosh|^json_(array_length|strip_nulls)|->>? 'a'")
# A default uses a result in a way that needs its type. The keys are the object ids of text, integer and bigint.
USES = {25: "substr({}, 1, 8)", 23: "repeat('a', ({}) % 3)", 20: "repeat('a', ({}) % 3)"}


def accepted_columns(client, is_before_binder):
    calls = (next(calls_of(one))[0] for one in ALL_SIGNATURES if not ELSEWHERE.fullmatch(one.name))
    for call in dict.fromkeys([*FURTHER, *(re.sub("::(text|bytea)(?=[,)])", "", one) for one in calls)]):
        with suppress(psycopg.Error):
            found = client.execute(f"SELECT {call} WHERE ({call}) IS NOT NULL").pgresult  # WHERE refuses aggregates
            if found.ntuples == 1 and not (is_before_binder and CORRECTED.search(call)):
                default = USES.get(found.ftype(0), "{}").format(call)
                check = f"({call}) = {quote_literal(found.get_value(0, 0).decode())}"
                if client.execute(f"SELECT {default} HAVING count(*) FILTER ({check}) = 1").rowcount:
                    yield f"text DEFAULT ({default})" + f" CHECK ({check})" * holds_as_check(client, check)


def holds_as_check(client, condition):
    """In 0.10.0 some calls had another meaning in a definition than in a query."""
    client.execute(f"CREATE TABLE probe (n int CHECK ({condition}))")
    try:
        return bool(client.execute("INSERT INTO probe VALUES (1)").rowcount)
    except psycopg.errors.CheckViolation:
        return False
    finally:
        client.execute("DROP TABLE probe")


def main(checkout, target):
    with (
        tempfile.TemporaryDirectory() as directory,
        Node(Path(directory), PATIENT, env={"PYTHONPATH": checkout}) as node,
    ):
        node.settings["sql.port"] = node.port + 9
        with connected(node.start()) as client:
            if is_before_binder := not Path(checkout, "workers/engines/sql/rewrite/binder.py").exists():
                client.execute(DIGESTS)
                client.execute("INSERT INTO digests DEFAULT VALUES")
            columns = [f"c{number} {one}" for number, one in enumerate(accepted_columns(client, is_before_binder))]
            for at in range(0, len(columns), COLUMNS):
                client.execute(f"CREATE TABLE t{at} ({', '.join(columns[at : at + COLUMNS])})")
                client.execute(f"INSERT INTO t{at} DEFAULT VALUES")
        assert node.stop() == 0
        with tarfile.open(target, "w:xz") as packed:
            packed.add(node.data_dir, "data")


if __name__ == "__main__":
    main(*sys.argv[1:])
