"""A column has the stored value or NULL, and each NULL for a stored value is counted."""

from datetime import date, datetime
from decimal import Decimal

import msgspec
import pyarrow as pa
import pytest

from tests.sql.shards import Shards, record
from tests.sql.statements import rows_of
from workers.engines.sql.parse.ddl import parse
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.values.conversion import convert_texts

TEN = datetime(2026, 3, 1, 10)
UNIX = 1_772_359_200  # the same time
VALUES = {
    "BIGINT": {"12": 12, " +12 ": 12, "12.0": 12, "1e2": 100, str(2**63 - 1): 2**63 - 1},
    "SMALLINT": {"-32768": -32768, "007": 7},
    "DECIMAL(5,2)": {
        "999.99": Decimal("999.99"),
        "1.500": Decimal("1.5"),
        ".5": Decimal("0.5"),
        "1e-2": Decimal(".01"),
    },
    "DECIMAL(38,15)": {"0.0004": Decimal("0.0004"), "9" * 23 + "." + "9" * 15: Decimal("9" * 23 + "." + "9" * 15)},
    "DOUBLE": {"0.1": 0.1, "1e300": 1e300, "-inf": float("-inf")},
    "FLOAT": {"0.5": 0.5},
    "BOOLEAN": {"true": True, "0": False, "No": False},
    "DATE": dict.fromkeys(("2026-03-01", "2026/3/1", "2026-03-01T00:00:00Z"), date(2026, 3, 1)),
    "TIMESTAMP": dict.fromkeys(
        (
            *("2026-03-01 10:00:00", "2026-03-01T10:00:00Z", "2026-03-01 10:00", "2026-03-01T10:00:00.000000000Z"),
            *("2026-03-01 11:00:00 +0100", "2026-03-01T04:30:00-05:30", "2026-03-01 11:00:00 Europe/Berlin"),
        ),
        TEN,
    )
    | {"2026-03-01 10:00 PM": TEN.replace(hour=22), "2026-03-01 12:00 am": TEN.replace(hour=0)},
    "TIMESTAMP s": {str(UNIX): TEN, f"{UNIX}.25": TEN.replace(microsecond=250_000), "2026-03-01 10:00": TEN},
    "TIMESTAMP ms": {f"{UNIX}000": TEN, "-1000": datetime(1969, 12, 31, 23, 59, 59)},
    "TIMESTAMP us": {f"{UNIX}000000": TEN},
    "TIMESTAMP ns": {f"{UNIX}000000000": TEN},
}
MISFITS = {
    "BIGINT": ["12.99", "0x10", "1_000", str(2**63), "1e9999", "\u0661", "nan"],
    "SMALLINT": ["0xFFFF", "32768"],
    "DECIMAL(5,2)": ["1.005", "1000", "1e-3"],
    "DECIMAL(38,15)": ["1e-16", "1" + "0" * 23, "1." + "0" * 70 + "1"],
    "DOUBLE": ["1e999", "1e-999", "1,5"],
    "FLOAT": ["1e39", "1e-50"],
    "BOOLEAN": ["2"],
    "DATE": ["03/01/26", "26-03-01", "2026-02-30", "2026-03-01 10:00", "20260301"],
    "TIMESTAMP": [str(UNIX), "2026-03-01 13:00 PM", "2026-03-01 10:00 CST", "2026-03-01 10:00:00.0000001", "10:00"],
    "TIMESTAMP s": [f"{UNIX}000"],
    "TIMESTAMP ms": [f"{UNIX}000000"],
    "TIMESTAMP us": ["1.5"],
    "TIMESTAMP ns": [f"{UNIX}000000001"],
}


@pytest.mark.parametrize("declared", VALUES)
def test_a_value_is_exact_or_null_whatever_else_is_in_its_batch(declared: str) -> None:
    kind, _, unit = declared.partition(" ")
    wanted = VALUES[declared] | dict.fromkeys([*MISFITS[declared], "", "soon", None])
    for texts in ([*wanted], [*VALUES[declared]], [], *([text] for text in wanted)):
        found = convert_texts(pa.array(texts, pa.string()), kind, unit).to_pylist()
        assert dict(zip(texts, found, strict=True)) == {text: wanted[text] for text in texts}


def test_an_unquoted_name_with_capitals_reads_the_field_as_typed_or_in_lower_case() -> None:
    table = parse("CREATE TABLE t (userId bigint, \"Name\" text, at timestamptz UNIT 's') WITH (prefix = 't:')").table
    assert table.field_paths == ["userid", "Name", "at", "userId"]
    shards = Shards([table], 1)
    shards.shelves[0].buffer_changes(record("t:1", {3: "7", 0: "1", 2: str(UNIX)}) + record("t:2", {0: "8"}))
    assert rows_of(shards.ask('SELECT userId, hour("at") FROM t ORDER BY key')) == [(7, 10), (8, None)]


def test_text_that_is_not_utf8_is_counted() -> None:
    tables = Shards([Table("t", 1, "hash", "t:", [Column("a", "VARCHAR", "a")])], 1).shelves[0]
    tables.buffer_changes(record("t:1", {0: "fine"}) + record("t:2", {0: "??"}).replace(b"??", b"\xff\xfe"))
    assert (tables.table_statistics(1).rows, tables.table_statistics(1).refused) == (2, 1)


def test_a_declaration_of_the_previous_release_opens() -> None:
    stored = {"name": "t", "number": 3, "kind": "hash", "prefix": "t:", "columns": [["fee", "DECIMAL(18,3)", "fee"]]}
    table = msgspec.msgpack.decode(msgspec.msgpack.encode(stored), type=Table)
    assert table == Table("t", 3, "hash", "t:", [Column("fee", "DECIMAL(18,3)", "fee")])
