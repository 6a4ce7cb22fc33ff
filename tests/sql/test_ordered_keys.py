"""The stored form of ordered indexes."""

from itertools import pairwise, product

import pytest

from tests.sql.random_ranges import ASCENDING
from workers.engines.sql.ddl.definitions import SchemaDraft
from workers.engines.sql.parse.owned_ddl import parse
from workers.engines.sql.schema.table import Direction
from workers.engines.sql.txn.marks import ConnectionPool, KeyClient
from workers.engines.sql.values.ordered_keys import (
    OrderedIndex,
    directed,
    new_entries,
    ordered_indexes,
    row_key_of_member,
    value_encoder,
)

STORED = {
    "smallint": "7fffffffffffffff",
    "bigint": "7fffffffffffff00",
    "numeric(20, 2)": "007eceff",
    "real": "4007ffffffffffff",
    "float8": "001e330c7a14375f",
    "boolean": "01",
    "text": "200000",
    "char(3)": "610000",
    "bytea": "00ff0000",
    "uuid": "77777777000000000000777777777777",
    "date": "7ffffffffff506c6",
    "timestamp": "7f23400100d44000",
    "timestamptz": "7ffffffffff85ee0",
    "time": "8000000000000001",
    "interval": "7ffffffffffffffffffffffffff0bdc0",
    "inet": "303430303030313030313030303030303030303030303030303030303030303030312030393030303030310000",
}


def drafted(columns, index):
    draft = SchemaDraft([])
    draft.create(parse(f"CREATE TABLE t ({columns})"))
    draft.alter("t", *parse(f"CREATE INDEX i ON t ({index})").actions)
    return draft


@pytest.mark.parametrize("kind", ASCENDING)
def test_encoded_values_keep_their_order_and_their_bytes(kind):
    values = [*map(value_encoder(drafted(f"a {kind}", "a").tables[0].columns[0]), ASCENDING[kind])]
    assert values[1].hex() == STORED[kind]
    for descends, nulls_first in product((False, True), repeat=2):
        ordered = values[:: -1 if descends else 1]
        ordered.insert(0 if nulls_first else len(ordered), None)
        for low, high in pairwise(directed(one, Direction(descends, nulls_first)) for one in ordered):
            assert low < high and not high.startswith(low)


def test_an_entry_keeps_its_bytes():
    (table,) = drafted("a int, b text, c int", "a, b DESC, c").tables
    bucket, member = OrderedIndex(table, table.indexes[0]).entry("sql:table:t:42", ["7", "a", None])
    assert (bucket, member) == (b"sql:index:t:order:1:0", bytes.fromhex("018000000000000007 019effff 02 02 3432 0002"))
    assert row_key_of_member(table, member) == "sql:table:t:42"


@pytest.mark.parametrize("kind", ASCENDING)
@pytest.mark.parametrize("index", ["a, b, id", "b, a DESC, id DESC"])
def test_a_batch_gets_the_entries_of_its_single_rows(kind, index):
    (table,) = drafted(f"id int PRIMARY KEY, a {kind}, b text", index).tables
    for texts in (ASCENDING[kind], [None, *ASCENDING[kind]]):
        rows = {f"sql:table:t:{at}": [str(at), text, "same"] for at, text in enumerate(texts)}
        single = [one.entry(*row) for one in ordered_indexes(table) for row in rows.items()]
        assert [*new_entries(table, [*rows], [*rows.values()])] == single


@pytest.mark.parametrize(("vshards", "order"), [(range(512), "2301"), (range(512, 1024), "0123"), (range(0), "0123")])
def test_a_worker_reads_its_own_buckets_first(vshards, order):
    buckets = tuple(b"sql:index:jobs:order:0:%d" % number for number in range(4))
    assert KeyClient(ConnectionPool(None, vshards)).local_first(buckets) == tuple(buckets[int(at)] for at in order)
