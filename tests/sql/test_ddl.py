"""CREATE TABLE and DROP TABLE, and the text of statements as the node reads it."""

import pytest

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.ddl import Create, Drop, parse
from workers.engines.sql.parse.duckdb_text import for_duckdb_parser
from workers.engines.sql.parse.postgres import split_statements
from workers.engines.sql.parse.scanner import tokens
from workers.engines.sql.schema.table import Column


def test_a_table_has_the_types_of_postgresql() -> None:
    text = """CREATE TABLE IF NOT EXISTS public."My Users" ( -- a comment
        name text, city BIGINT, price numeric(10, 2), score double precision, seen timestamp with time zone
    ) WITH (prefix = 'user''s:');"""
    found = parse(text)
    assert isinstance(found, Create) and found.unless_there
    assert (found.table.name, found.table.prefix, found.table.kind) == ("My Users", "user's:", "hash")
    kinds = ["VARCHAR", "BIGINT", "DECIMAL(10,2)", "DOUBLE", "TIMESTAMP WITH TIME ZONE"]
    assert [column.type for column in found.table.columns] == kinds


def test_columns_of_documents_have_paths() -> None:
    found = parse("CREATE TABLE d (a text, b bigint PATH '$.in.b') WITH (type = 'json', prefix = 'd:')")
    assert isinstance(found, Create)
    assert found.table.columns == [Column("a", "VARCHAR", '$["a"]'), Column("b", "BIGINT", "$.in.b")]


def test_tables_are_dropped_by_name() -> None:
    assert parse("drop table if exists a, public.b cascade") == Drop(["a", "b"], True)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("CREATE TABLE a (b text)", "42601"),
        ("CREATE TABLE a () WITH (prefix = 'a')", "42601"),
        ("CREATE TABLE a (b text) WITH (prefix = 'a') x", "42601"),
        ("CREATE TABLE a (b text, b text) WITH (prefix = 'a')", "42701"),
        ("CREATE TABLE a (key text) WITH (prefix = 'a')", "42701"),
        ("CREATE TABLE a (b text, \"B\" text) WITH (prefix = 'a')", "42701"),
        ("CREATE TABLE a (b nothing) WITH (prefix = 'a')", "42704"),
        ("CREATE TABLE a (b text) WITH (prefix = 'a', type = 'x')", "22023"),
        ("CREATE TABLE a (b text) WITH (color = 'a')", "22023"),
        (f"CREATE TABLE {'a' * 64} (b text) WITH (prefix = 'a')", "42622"),
        ("CREATE VIEW a AS SELECT 1", "0A000"),
        ("CREATE TABLE a (b bigint UNIT 's') WITH (prefix = 'a')", "22023"),
        ("CREATE TABLE a (b timestamp UNIT 'days') WITH (prefix = 'a')", "22023"),
        ("DROP TABLE", "42601"),
        ("CREATE TABLE other.a (b text) WITH (prefix = 'a')", "3F000"),
    ],
)
def test_what_cannot_be_declared_says_why(text: str, code: str) -> None:
    with pytest.raises(SqlError) as refused:
        parse(text)
    assert refused.value.code == code


@pytest.mark.parametrize("begun", ["/*", "$a$ $b", "'", '"', "e'", "$"])
def test_what_has_no_end_takes_no_time(begun: str) -> None:
    """One that looked for each end anew would take an hour."""
    with pytest.raises(SqlError, match="unterminated"):
        tokens("SELECT " + begun * 300_001 + " $end$")


@pytest.mark.parametrize("rest", ["/* a/*.csv */ WHERE n", "/*/", "'a''", '"a', "E'a\\'", "$$ a", "$a$ $b$"])
def test_what_has_no_end_is_a_syntax_error(rest: str) -> None:
    with pytest.raises(SqlError, match="unterminated") as refused:
        tokens(f"DELETE FROM t {rest}")
    assert refused.value.code == "42601"


def test_a_second_statement_is_seen() -> None:
    texts = {"SELECT 1;": False, "SELECT ';' /* ; */ ; ;": False, "SELECT 1; SELECT 2": True, "SELECT 1 --\r; x": True}
    texts |= {"SELECT 1 /* /* */ ; */": False, "SELECT 1 /* /* */ ' */; SELECT 2 --'": True}
    assert {text: len(split_statements(text)) > 1 for text in texts} == texts


def test_the_schema_public_needs_no_name() -> None:
    assert for_duckdb_parser('SELECT public.a.b, "public".a FROM public . a', False) == 'SELECT a.b, "public".a FROM a'
    assert for_duckdb_parser("FROM public.a SELECT public.a.b", False) == "FROM a SELECT a.b"
    assert for_duckdb_parser("SELECT 'public.a', a.public.b, public", False) == "SELECT 'public.a', a.public.b, public"
