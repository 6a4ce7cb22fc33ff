"""The types of SQL's own tables in queries on several processes, and as the PostgreSQL protocol sends them."""

import pytest

from tests.sql.shards import Shards, record
from workers.engines.sql.errors import SqlError
from workers.engines.sql.run import execute
from workers.engines.sql.schema.column_types import canonical_text, owned_column_type
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.values.types import postgres_type_for_arrow
from workers.engines.sql.wire import Dialect

ID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
TYPES = {"u": ("uuid", []), "j": ("json", []), "jb": ("jsonb", []), "b": ("bytea", []), "c": ("char", [3])}
GIVEN = {"u": ID.upper(), "j": '{"b":1, "a":2}', "jb": '{"b":1, "a":[2]}', "b": "a\\000", "c": "é    "}


def column(name: str) -> Column:
    kind, chars_max = owned_column_type(*TYPES[name])
    return Column(name, kind, name, chars_max=chars_max)


@pytest.fixture(scope="module")
def shards() -> Shards:
    found = Shards([Table("t", 1, "hash", "t:", [*map(column, TYPES)])], 2)
    found.shelves[1].buffer_changes(
        record("t:1", {at: canonical_text(GIVEN[name], column(name)) for at, name in enumerate(TYPES)})
    )
    found.shelves[0].buffer_changes(record("t:2", {4: "x"}))
    return found


def sent(shards: Shards, text: str, binary: bool = False) -> list[tuple[str, list[bytes | None]]]:
    rows = shards.ask(text, dialect=Dialect(postgres=True))
    return [
        (postgres_type_for_arrow(one.type).name, encode_column(one.combine_chunks(), binary).to_pylist())
        for one in rows.columns
    ]


@pytest.mark.parametrize("split_bytes", [0, 1 << 30], ids=["split", "pulled"])
def test_values_keep_their_types(shards: Shards, split_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execute, "SPLIT_BYTES", split_bytes)
    query = "SELECT u, j, jb, b, c AS padded, c || '' AS c2 FROM t ORDER BY key LIMIT 1"
    assert sent(shards, query) == [
        ("uuid", [ID.encode()]),
        ("json", [b'{"b":1, "a":2}']),
        ("jsonb", [b'{"a": [2], "b": 1}']),
        ("bytea", [b"\\x6100"]),
        ("bpchar", ["é  ".encode()]),
        ("text", ["é".encode()]),
    ]
    assert shards.way == ("pulled" if split_bytes else "split")
    binary = [values[0] for _, values in sent(shards, query, True)]
    assert binary[:4] == [bytes.fromhex(ID.replace("-", "")), b'{"b":1, "a":2}', b'\1{"a": [2], "b": 1}', b"a\0"]


@pytest.mark.parametrize(
    "condition",
    [f"u = '{ID.upper()}'", "b = '\\x6100'", "c IN ('é  ', 'y')", """jb = '{"b":1,"a":[2]}'""", "jb -> 'a' = '[ 2]'"],
)
def test_a_string_takes_the_type_of_its_column(shards: Shards, condition: str) -> None:
    assert sent(shards, f"SELECT key FROM t WHERE {condition}") == [("text", [b"t:1"])]


@pytest.mark.parametrize("expression", ["coalesce(b, '\\x00ff')", "CASE WHEN c = 'x' THEN '\\x00ff' ELSE b END"])
def test_a_string_beside_bytea_is_read_as_bytea(shards: Shards, expression: str) -> None:
    assert sent(shards, f"SELECT {expression} FROM t ORDER BY key") == [("bytea", [b"\\x6100", b"\\x00ff"])]


@pytest.mark.parametrize(
    ("name", "text", "code"),
    [("u", "1", "22P02"), ("j", "NaN", "22P02"), ("jb", '"\\u0000"', "22P05"), ("jb", "1e99999", "22003"),
     ("jb", '"\\ud800"', "22P02"), ("jb", "[" * 9999, "54001"), ("b", "\\x1", "22023"), ("b", "\\9", "22P02"),
     ("c", "abcd", "22001")],
    ids=lambda text: text[:9],
)  # fmt: skip
def test_wrong_values_are_refused(name: str, text: str, code: str) -> None:
    with pytest.raises(SqlError) as refused:
        canonical_text(text, column(name))
    assert refused.value.code == code
