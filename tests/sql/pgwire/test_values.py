"""Values on their way to PostgreSQL's clients and back."""

import struct
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from tests.seeds import rounds
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.statements import count_parameters, split_statements
from workers.engines.sql.values import rows, types
from workers.engines.sql.values.parameters import parameter_to_text

TEXTS = {
    "true": b"t",
    "1.5::float": b"1.5",
    "'-inf'::double": b"-Infinity",
    "'nan'::double": b"NaN",
    "-1.50::decimal(5, 2)": b"-1.50",
    "0.0000001::decimal(20, 10)": b"0.0000001000",
    "date '2026-01-02'": b"2026-01-02",
    "date 'infinity'": b"infinity",
    "timestamptz '-infinity'": b"-infinity",
    "time '12:00:01.5'": b"12:00:01.5",
    "timestamp '2026-01-02 00:00:00'": b"2026-01-02 00:00:00",
    "timestamptz '2026-01-02 00:00:00.25+01'": b"2026-01-01 23:00:00.25+00",
    "interval '1 year 3 days 5 seconds'": b"1 year 3 days 00:00:05",
    "'\\xAA'::blob": b"\\xaa",
    "[1, NULL]": b"{1,NULL}",
    "['a b', '', 'NULL', 'q\"']": b'{"a b","","NULL","q\\""}',
    "{'a': 1}": b'{"a": 1}',
    "map {'a': 1}": b'{"a": 1}',
    "'x'::enum('x', 'y')": b"x",
    "18446744073709551615::ubigint": b"18446744073709551615",
}


def cell(text, binary):
    table = duckdb.connect().execute("SET TimeZone = 'UTC'").sql(f"SELECT {text} AS v").to_arrow_table()
    return rows.encode_column(table["v"].chunk(0), binary)[0].as_py(), types.oid_for_arrow_type(table["v"].type)


@pytest.mark.parametrize(("text", "wanted"), TEXTS.items())
def test_values_are_written_as_postgresql_writes_them(text, wanted) -> None:
    assert cell(text, False)[0] == wanted


@pytest.mark.parametrize("text", [text for text in TEXTS if text != "'nan'::double" and "{" not in text])
def test_a_value_in_binary_form_comes_back_the_same(text) -> None:
    """As a parameter, which duckdb casts to the type that the value had."""
    data, oid = cell(text, True)
    back, kind = parameter_to_text(oid, True, data), types.duckdb_cast_type(oid)
    kind = "DECIMAL(38, 10)" if kind == "DECIMAL" else kind  # a statement gets the size from the value
    same = duckdb.connect().execute(f"SELECT CAST($1 AS {kind or 'VARCHAR'}) = {text}", [back]).fetchone()
    assert same in [(True,), (None,)] or "NULL" in text, back


def test_numbers_of_any_length_come_back_the_same() -> None:
    for draw in rounds(500):
        digits = draw.randrange(-(10 ** draw.randrange(1, 38)), 10 ** draw.randrange(1, 38))
        value = Decimal(digits).scaleb(-draw.randrange(0, 38))
        assert Decimal(parameter_to_text(types.NUMERIC.oid, True, rows.encode_binary_numeric(value))) == value


def test_rows_are_the_same_in_one_piece_and_in_many(monkeypatch) -> None:
    table = duckdb.connect().sql("SELECT i, repeat('x', i) t, NULL n FROM range(300) r(i)").to_arrow_table()
    whole = b"".join(rows.data_row_messages(table, [False] * 3))
    monkeypatch.setattr(rows, "ROWS", 70)
    monkeypatch.setattr(rows, "BYTES", 1000)
    assert b"".join(rows.data_row_messages(table, [False] * 3)) == whole
    at, seen = 0, 0
    while at < len(whole):
        size, columns, length = struct.unpack_from(">ihi", whole, at + 1)
        assert (whole[at : at + 1], columns, whole[at + 11 : at + 11 + length]) == (b"D", 3, str(seen).encode())
        at, seen = at + 1 + size, seen + 1
    assert seen == 300


@pytest.mark.parametrize(
    ("oid", "data"),
    [(23, b"x"), (1082, b"\x7f\xff\xff\xfe"), (1700, b"\0"), (1007, b"\0\0\0\2" + bytes(16)), (600, b"")],
)
def test_parameters_that_are_not_what_they_say_are_refused(oid, data) -> None:
    with pytest.raises(SqlError):
        parameter_to_text(oid, True, data)


def test_statements_end_where_a_semicolon_is_none_of_a_text() -> None:
    text = """select ';', ";", $$;$$ /* ; */ -- ;
      ; ;select $2 || '$3';"""
    assert split_statements(text) == ["""select ';', ";", $$;$$ /* ; */ -- ;""", "select $2 || '$3'"]
    assert count_parameters(text) == 2


def test_columns_without_rows_have_a_type() -> None:
    assert types.oid_for_arrow_type(pa.null()) == types.TEXT.oid
    assert list(rows.data_row_messages(pa.table({"a": pa.array([], pa.int64())}), [True])) == []
