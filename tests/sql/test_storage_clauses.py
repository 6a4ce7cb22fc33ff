"""Clauses that only tune storage are named in a notice. scripts/dumps.sql runs them on a node."""

import pytest

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import parse


@pytest.mark.parametrize(
    ("text", "ignored"),
    [
        ("CREATE TABLE t (fillfactor int)", ""),
        ("CREATE UNLOGGED TABLE t (a int) WITH (toast.autovacuum_enabled='false')", "UNLOGGED, autovacuum_enabled"),
        ("CREATE TABLE t (a text STORAGE MAIN, b text GENERATED ALWAYS AS (a))", "STORAGE, VIRTUAL"),
        ("ALTER TABLE t ALTER a SET (n_distinct=5), REPLICA IDENTITY FULL", "n_distinct, REPLICA IDENTITY"),
        ("ALTER TABLE t ALTER a ADD GENERATED ALWAYS AS IDENTITY (UNLOGGED)", "unlogged"),
        ("CREATE UNIQUE INDEX ON t (a) INCLUDE (b) WITH (buckets=2) TABLESPACE fast", "INCLUDE, TABLESPACE"),
    ],
)
def test_the_notice_names_each_ignored_clause(text: str, ignored: str) -> None:
    assert {*parse(text).notice.partition(": ")[2].split(", ")} == {*ignored.split(", ")}


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("CREATE TABLE t (a int) WITH (prefx = 't:')", "prefx"),
        ("ALTER TABLE t SET (prefix = 't:')", "prefix"),
        ("ALTER INDEX i SET (buckets = 2)", "buckets"),
        ("ALTER TABLE t ADD CHECK (a > 0) NOT ENFORCED", "NOT ENFORCED"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "ROW SECURITY"),
        ("CREATE TEMP TABLE t (a int)", "temporary"),
    ],
)
def test_a_clause_with_a_meaning_is_refused_by_name(text: str, name: str) -> None:
    with pytest.raises(SqlError, match=name):
        parse(text)
