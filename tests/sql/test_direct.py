"""A direct read gives up if a write between its two reads has made its guess wrong."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from tests.sql.test_ordered_keys import drafted
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import parse
from workers.engines.sql.plan.plans import PlanCache
from workers.engines.sql.plan.selects import plan_select, queried_tables
from workers.engines.sql.read.direct import DirectQuery
from workers.engines.sql.txn.marks import ConnectionPool, KeyClient
from workers.engines.sql.values.ordered_keys import ordered_indexes
from workers.engines.sql.wire import Dialect

(DRAFT,) = drafted("id int PRIMARY KEY, a int, b text", "a").tables
TABLE = structs.replace(DRAFT, version=1, indexes=[structs.replace(one, is_ready=True) for one in DRAFT.indexes])
ROWS = {"1": ("10", "x"), "2": ("20", "y"), "3": ("30", "z")}


def reply(values, command):
    rows = {TABLE.prefix + key: [key, *row] for key, row in values.items() if row}
    name, key, *words = command
    if name == b"HMGET":
        return [text and text.encode() for text in rows.get(key.decode(), [None] * 3)]
    entries = (index.entry(*row) for index in ordered_indexes(TABLE) for row in rows.items())
    members = sorted(member for bucket, member in entries if bucket == key and words[0][1:] <= member < words[1][1:])
    return len(members) if name == b"ZLEXCOUNT" else members[: int(words[-1])]


class ChangingStore(KeyClient):
    def __init__(self, changes, before=ROWS):
        super().__init__(ConnectionPool(None))
        self._before, self._later = before, before | changes

    async def call(self, commands):
        return [reply(self._before, one) for one in commands]

    async def read_atomically(self, reads, names=()):
        return [reply(self._later, one) for one in reads], dict.fromkeys(names)


def prepared(limit):
    statement = parse(f"SELECT b FROM t ORDER BY a LIMIT {limit}")
    bound = PlanCache().bind(statement, (), Dialect(True), None)
    build = partial(plan_select, statement.fields, queried_tables(statement)[0], [TABLE], bound.frame)
    query = DirectQuery(bound.compiled_query([TABLE], "SELECT", build))

    def run(store):
        found = asyncio.run(query.run(store, AsyncMock(), bound.frame))
        return found and b"".join(found.cells[0])

    return run


@pytest.mark.parametrize(
    ("limit", "changes", "shown"),
    [
        (2, {}, b"xy"),
        (2, {"2": ("20", "w"), "3": None, "4": ("21", "w")}, b"xw"),
        (2, {"4": ("15", "w")}, None),
        (2, {"1": None}, None),
        (2, {"1": None, "4": ("10", "w")}, None),
        (2, {"1": ("20", "x"), "2": ("10", "y")}, None),
        (2, {"1": ("30", "x"), "3": ("10", "z")}, None),
        (9, {}, b"xyz"),
        (9, {"4": (None, "w")}, None),
    ],
)
def test_only_an_exact_guess_gives_rows(limit, changes, shown):
    assert prepared(limit)(ChangingStore(changes)) == shown


def test_a_steady_range_is_listed_again_only_after_a_change():
    run, store = prepared(2), ChangingStore({})
    store.call = AsyncMock(wraps=store.call)
    assert [run(store) for _ in range(4)] == [b"xy"] * 4 and store.call.await_count == 2
    assert run(ChangingStore({}, ROWS | {"4": ("5", "w")})) == b"wx"


def test_a_refused_transaction_leaves_the_query_to_the_other_ways():
    store = ChangingStore({})
    store.read_atomically = AsyncMock(side_effect=SqlError("53100", "the disk is full"))
    assert prepared(2)(store) is None
