"""What is computed for many rows at once must equal what is computed for each."""

import itertools

import pytest

from tests.seeds import rounds
from tests.sql.simulated_cluster import with_unordered_indexes
from workers.engines.sql.ddl.definitions import SchemaDraft
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import owned_ddl
from workers.engines.sql.pgwire.copying import CopyFormat
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.values.storing import FEW_VALUES, normalize_values
from workers.engines.sql.wire import Dialect
from workers.engines.sql.write import constraints

PIECES = [b"a", b"12", b"", b"\xc3\xa4", b"\\N", b"NULL"]
RARE_PIECES = [b"\\", b"\\\\", b"\\.", b'"', b'""', b"\r", b"\xff", b"\\n"]


def table_of(columns):
    draft = SchemaDraft([])
    draft.create(owned_ddl.parse(f"CREATE TABLE t ({columns})"))
    return with_unordered_indexes(draft.tables[0])


def until_error(items):
    taken = []
    try:
        taken.extend(items)
    except SqlError as error:
        taken.append(error.code)
    return taken


@pytest.mark.parametrize(
    "options", [{}, {"null": "NULL"}, {"null": "\\"}, {"format": "csv"}, {"format": "csv", "null": "\\N"}], ids=str
)
def test_lines_of_copy(options):
    at_once, by_line = CopyFormat(options), CopyFormat(options)
    by_line._split_plain_lines = lambda _: None
    for rng in rounds(300):
        signs = [b"\n", b"\t", b","] * 2 + PIECES + rng.sample(RARE_PIECES, rng.choice([0, 1, 2]))
        data = bytearray(b"".join(rng.choices(signs, k=20)))
        same_data = data.copy()
        assert until_error(at_once.take_rows(data)) == until_error(by_line.take_rows(same_data))
        assert data == same_data


@pytest.mark.parametrize("kind", ["smallint", "bigint", "text", "varchar(2)", "char(2)"])
def test_spellings_of_values(kind):
    table = table_of(f"v {kind}")

    def normalized(texts):
        return until_error(normalize_values(texts, table, table.columns[0], Dialect(True))[-1] for _ in [0])

    for text in (None, "", "-0", "+1", "01", " 1", "1_0", "٣", "32767", "32768", "-32769", "9" * 19, "abc", "a  "):
        assert normalized(["1"] * FEW_VALUES + [text]) == normalized([text]), text


def test_keys_and_commands_of_new_rows():
    table = table_of("a text, b text, c text, PRIMARY KEY (a, b)")
    names = key_builder(table, table.indexes[0])
    rows = [[*row] for row in itertools.product(["x", "", ":", "y" * 200, None], ["1", None], ["z", None])]
    for pair in itertools.product(rows, repeat=2):
        assert names.keys(pair) == [*map(names.key, pair)]
        keyed = [*zip("kl", pair, strict=True)]
        each = [command for key, row in keyed for command in constraints.row_write_commands(table, key, None, row)]
        assert constraints._new_row_commands(table, keyed) == each
