"""The clauses of writes in both dialects, and texts that the parser's library cannot take as they are."""

import pytest

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import dml, owned_ddl, postgres


@pytest.mark.parametrize(
    "one",
    [
        "(1 + 2) * f()",
        "a IS DISTINCT FROM 'é, where'",
        "(SELECT a FROM u WHERE b) = t.where",
        "CASE WHEN a THEN -1 END::double precision",
        "INTERVAL '1' DAY /* , */ + DATE '2026-01-01'",
        " || ".join("a" * 100),
        "['é', 'b'][n]",
        "{'a': 1, 'b': 2}.a",
        "now() - INTERVAL 1 DAY",
        "list_transform(a, lambda x, i: x + i)",
        "try_cast(a AS int) IS NULL",
    ],
)
def test_expressions_keep_their_texts(one: str) -> None:
    clauses = f"SET a = {one}, (b, c) = ({one}, {one}), d = DEFAULT"
    sources = f"(SELECT {one}) u, v JOIN w USING (a)"
    update = dml.parse(f"UPDATE t {clauses} FROM {sources} WHERE {one} RETURNING {one} AS x, *; -- end").write
    insert = dml.parse(
        f"INSERT INTO t (a) VALUES ({one}), (DEFAULT) ON CONFLICT (a) DO UPDATE {clauses} WHERE {one}"
    ).write
    for found in (update, insert.on_conflict):
        assert found.assignments["d"] is dml.DEFAULT
        assert [*map(str, found.assignments.values()), str(found.where)] == [one, one, one, "NULL", one]
    assert (str(update.sources), str(update.returning)) == (sources, f"{one} AS x, *")
    assert (str(insert.values[0][0]), insert.values[1]) == (one, [dml.DEFAULT])
    assert str(dml.parse(f"DELETE FROM t USING {sources} WHERE {one}").write.sources) == sources
    for query in (f"SELECT {one}", f"(SELECT {one}) UNION SELECT 1", f"FROM u SELECT {one}"):
        assert dml.parse(f"INSERT INTO t (a) {query} ON CONFLICT DO NOTHING").write.query == query
        assert dml.parse(f"INSERT INTO t {query} RETURNING a").write.query == query


def test_expressions_of_duckdb_mix_with_targets_that_it_refuses() -> None:
    text = "INSERT INTO order (a, desc) VALUES ([1][1], 2) ON CONFLICT ON CONSTRAINT é DO UPDATE SET desc = [3][1]"
    insert = dml.parse(text).write
    assert (insert.table, insert.columns, insert.conflict_constraint) == ("order", ["a", "desc"], "é")
    assert [*map(str, insert.values[0]), str(insert.on_conflict.assignments["desc"])] == ["[1][1]", "2", "[3][1]"]
    assert str(dml.parse("UPDATE order SET a = 1, end = [2][1]").write.assignments["end"]) == "[2][1]"


def test_a_conversion_never_reads_values_that_its_statement_has_converted() -> None:
    first, second = "ALTER a TYPE int USING a / 100", "ALTER b TYPE int USING a % 100"
    assert owned_ddl.parse(f"ALTER TABLE t {second}, {first}")
    with pytest.raises(SqlError, match='reading column "a"'):
        owned_ddl.parse(f"ALTER TABLE t {first}, {second}")


def test_reserved_words_and_other_spaces_are_accepted_where_they_are_clear() -> None:
    insert = dml.parse("INSERT INTO order (user, Desc) VALUES (1, 2)").write
    assert (insert.table, insert.columns) == ("order", ["user", "desc"])
    assert str(dml.parse("DELETE FROM t WHERE\xa0a").write.where) == "a"
    assert postgres.parse("SET statement_timeout = 5s").fields["args"][0]["A_Const"]["sval"] == {"sval": "5s"}


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("DELETE FROM t LIMIT", "42601"),
        ("DELETE FROM t WHERE", "42601"),
        ("DELETE FROM t), u AS (SELECT 1", "42601"),
        ("DELETE FROM t\0 WHERE a", "22021"),
        ("DELETE FROM other.t", "3F000"),
        ("DELETE FROM t WHERE CURRENT OF c", "0A000"),
        ("INSERT OR REPLACE INTO t VALUES ([1])", "42601"),
        ("INSERT INTO t BY NAME SELECT 1 AS a", "42601"),
        ("INSERT INTO t VALUES (1) ON CONFLICT (upper(a)) DO NOTHING", "0A000"),
        ("UPDATE t SET a[1] = 2", "0A000"),
    ],
)
def test_no_clause_is_ignored(text: str, code: str) -> None:
    with pytest.raises(SqlError) as refused:
        dml.parse(text)
    assert refused.value.code == code


def test_extreme_texts_neither_crash_nor_stall_the_library() -> None:
    for text, code in (("1" + "+1" * 200_000, "54001"), ("(" * 50_000, "54001"), ("+" * 500_000 + "1", "54000")):
        with pytest.raises(SqlError) as refused:
            postgres.parse(f"SELECT {text}").raise_if_unparsed()
        assert refused.value.code == code
    assert postgres.parse(f"SELECT '{'+' * 500_000}'").kind == "SelectStmt"
