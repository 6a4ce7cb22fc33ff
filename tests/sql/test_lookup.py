"""Statements whose conditions fix `key` read only those rows, and give what they would give over whole tables."""

import asyncio
import itertools
import random
from unittest.mock import AsyncMock, MagicMock, Mock

import pyarrow as pa
import pytest

from tests.seeds import run_seed
from tests.sql.shards import LOOP, Shards, emptied, record
from workers.engines.sql import reply
from workers.engines.sql.deadlines import Watchdog
from workers.engines.sql.errors import SqlError
from workers.engines.sql.memory import columns
from workers.engines.sql.parse.ddl import parse
from workers.engines.sql.plan.plans import PlanCache
from workers.engines.sql.schema.namespaces import NameDirectory
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.session import session
from workers.engines.sql.values import rows
from workers.engines.sql.wire import DUCKDB, Dialect, FetchByKey, TakeSnapshot, Visible

VALUES = {
    '"Name" text': ["", "O'Neil", "é\\"],
    "small smallint": ["-32768", "1.0"],
    "n integer": ["7", "1e3"],
    "big bigint": ["-9223372036854775808", "0"],
    "price numeric(6, 2)": ["12.50", "-0.01"],
    "exact numeric": ["0.000000001", "5"],
    "r real": ["0.1", "inf"],
    "d double precision": ["nan", "-0", "1e22"],
    "ok boolean": ["t", "0"],
    "day date": ["2026-03-01", "infinity"],
    "since timestamp": ["2026-03-01 10:00:00.25", "-infinity"],
    "seen timestamptz": ["2026-07-01T10:00:00+01:00"],
    '"user" text': ["somebody"],
    '"current_date" text': ["then"],
}
TABLE = parse(f"CREATE TABLE t ({', '.join(VALUES)}) WITH (prefix = 't:')").table
OTHER = Table("other", 2, "hash", "o:", [Column("ref", "VARCHAR", "ref")])
KEYS = ["t:0", "t:1", "t:2", "t:3", "t:it's", "t:é\\", "t:$1"]
PARAMETERS = ["t:1", "t:it's", None]
EVERYWHERE = b"\xff" * 128
LOOKUPS = [
    "SELECT * FROM t WHERE key = 't:0'",
    "select * from T where KEY='t:it''s';",
    "SELECT * FROM public.t WHERE \"key\" = 't:none'",
    "SELECT * FROM t WHERE key IN ('t:0', 't:1', 't:2', 't:3', 't:é\\', 't:$1', 't:0', 'none')",
    'SELECT NAME, "Name", name AS "f(x)", n AS Key, n, n FROM t WHERE key = $1',
    "SELECT a.*, a.key, A.N FROM t AS a WHERE a.key IN ($1::VARCHAR, $2::text, $3, 't:2')",
    "SELECT t.user, t.current_date, n AS big, big FROM t WHERE t.key IN ($2) LIMIT 1",
    "SELECT key /* a */ FROM t WHERE key = 't:1'limit 0 -- b",
    "SELECT key FROM t WHERE n > 0 AND ('t:1' = key AND big IS NOT NULL)",
    "SELECT key FROM t WHERE key = 't:1' OFFSET 1",
    "SELECT key FROM t WHERE key = 't:'\n'1'",
    "SELECT key FROM t WHERE key = E't:\\x31'",
    "SELECT small, big, price, ok, day, since FROM t WHERE key = 't:0'",
]
RESTRICTED = [
    "SELECT user, current_date FROM t WHERE key = $2",
    "SELECT n + 1, count(*) FROM t WHERE key = 't:1' GROUP BY ALL",
    "SELECT DISTINCT ok FROM t WHERE key IN ($1, $2) ORDER BY 1",
    "SELECT * EXCLUDE (n) FROM t WHERE key = 't:1'",
    "SELECT t FROM t WHERE key = 't:0'",
    "SELECT a.key, ref FROM other FULL JOIN t a ON ref = a.key WHERE a.key IN ('t:1', 't:2')",
    "SELECT key FROM t WHERE key = 't:0' UNION ALL SELECT key FROM (FROM t WHERE key = 't:1')",
]
SCANS = [
    "SELECT key FROM t WHERE key = 't:1' OR n > 0",
    "SELECT key FROM t WHERE NOT key = 't:1'",
    "SELECT key FROM t WHERE key = 'T:1' COLLATE NOCASE",
    "SELECT key FROM t WHERE key = 't:' || n % 7",
    "SELECT key FROM t WHERE key = 't:10'::varchar[1:3]",
    "SELECT key FROM t WHERE key IN ('t:1', 't:' || 2)",
    "SELECT key FROM t WHERE key = 't:1' IS FALSE",
    "SELECT key FROM t WHERE key = ('t:1', 't:2')",
    "SELECT key FROM t WHERE true -- AND key = 't:1'",
    "SELECT key FROM t WHERE ok BETWEEN false AND key = 't:1'",
    "SELECT key FROM t a(k, key) WHERE key = 'O''Neil'",
    "SELECT (SELECT count(*) FROM t) FROM t WHERE key = 't:1'",
    "SELECT (SELECT count(*) FROM query_table(t)) FROM t WHERE key = 't:1'",
    "SELECT (SELECT count(*) FROM t WHERE o.key = 'o:1') FROM other o",
    "SELECT a.key, b.key FROM t a, t b WHERE a.key = 't:1'",
    "SELECT ref FROM other ASOF JOIN t ON ref >= t.key WHERE t.key = 't:0'",
    "SELECT ref FROM other LEFT JOIN t ON t.key = 't:1' WHERE ref IS NOT NULL",
    "WITH t AS (SELECT 't:1' AS key FROM t) SELECT * FROM t WHERE key = 't:1'",
    "SELECT key FROM t WHERE key = $4",
    "SELECT key FROM t WHERE key = 't:\0'",
    "SELECT key FROM t WHERE key = 't:1'; SELECT 1",
    "SELECT nothing FROM t WHERE key = 't:1' OR false",
]


class Node:
    """A process that leads all keys."""

    timeout_ms, fences, locks, latest_definitions = 60_000, None, MagicMock(), None

    def __init__(self) -> None:
        self.shards, self.plans, self.connections, self.lookups = Shards([TABLE, OTHER], 1), PlanCache(), Mock(), 0
        self.home, self.watchdog = self.shards.homes[0], Watchdog()
        self.statement_counts = [0] * 4
        self.stored, self.connections.take = {}, AsyncMock(return_value=self)
        for number, key in enumerate(KEYS):
            fields = {place: values[number % len(values)] for place, values in enumerate(VALUES.values())}
            self.home.shelf.buffer_changes(record(key, fields := fields if number != 3 else {2: "3"}))
            self.stored[key] = [fields[at].encode() if at in fields else None for at in range(len(VALUES))]
            self.home.shelf.buffer_changes(record(f"o:{number}", {0: f"t:{number}"}, place=1))

    async def list_names(self, _):
        return NameDirectory()

    async def visible_tables(self, *_):
        return Visible([TABLE, OTHER], [])

    async def run_pipeline(self, commands):
        """It is also the connection to the worker."""
        self.lookups += 1
        return [self.stored.get(one[1].decode()) if one[0] == b"HMGET" else b"" for one in commands]

    def answer(self, text: str, dialect: Dialect, uses_indexes: bool = True):
        """The error, or the schema and the sorted rows as both ports encode them. Sets `way`."""

        async def run():
            client = session.Session(self, b"ann")
            client.dialect = dialect
            client.uses_indexes = uses_indexes
            try:
                return await client.run_statement(text, PARAMETERS)
            finally:
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

        self.lookups, self.shards.asked, self.way = 0, [], "scan"
        try:
            answer = LOOP.run(run())
        except SqlError as error:
            return error.code, error.message
        if self.lookups or any(TABLE.number in one.keys for one in self.shards.asked if isinstance(one, TakeSnapshot)):
            self.way = "lookup" if self.lookups else "restricted"
        lines = [answer.table.slice(at, 1) for at in range(answer.table.num_rows)]
        forms = [[binary] * answer.table.num_columns for binary in (False, True)]
        encoded = [[*rows.data_row_messages(line, form)] for line in lines for form in forms]
        assert b"".join(rows.data_row_messages(answer.table, forms[0])) == b"".join(one for (one,) in encoded[::2])
        encoded += [[reply.encode_result(session.StatementResult("", line), 3, 1 << 20)] for line in lines]
        return answer.tag, answer.table.schema, sorted(encoded)


@pytest.mark.parametrize("dialect", [DUCKDB, Dialect(True, "Europe/Berlin")], ids=["duckdb", "postgresql"])
def test_fixed_keys_change_nothing_but_the_work(dialect: Dialect) -> None:
    node = Node()
    for way, texts in {"lookup": LOOKUPS, "restricted": RESTRICTED, "scan": SCANS}.items():
        for text in texts:
            found = node.answer(text, dialect)
            assert node.way == way, (text, found)
            assert found == node.answer(text, dialect, uses_indexes=False), text
            assert node.way == "scan"


def test_few_rows_are_encoded_like_many() -> None:
    rng = random.Random(run_seed())
    floats = [rng.choice((1, -1, rng.random())) * 10.0 ** rng.randint(-7, 17) for _ in range(200)]
    times = pa.array([rng.randrange(-(7 * 10**10), 3 * 10**11) * rng.choice((1, 10**3, 10**6)) for _ in floats])
    zoned = [times.cast(pa.timestamp("us", zone)) for zone in (None, "UTC", "Europe/London")]
    days = pa.array([rng.randrange(-800_000, 3_000_000) for _ in floats], pa.date32())
    drawn = pa.table([floats, days, *zoned], [*"abcde"])
    stored = Node().shards.ask("SELECT *, [n], n::UBIGINT, NULL, TIMESTAMP_NS '2026-01-01 00:00:00.000000001' FROM t")
    for table, binary in itertools.product((stored, drawn), (False, True)):
        forms = [binary] * table.num_columns
        few = b"".join(one for at in range(table.num_rows) for one in rows.data_row_messages(table.slice(at, 1), forms))
        assert few * 3 == b"".join(rows.data_row_messages(pa.concat_tables([table] * 3), forms))


def test_picked_rows_follow_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rows move between the tail and segments, expire, and lie in vShards that are emptied or not served."""
    monkeypatch.setattr(columns, "SEGMENT_ROWS", 16)
    monkeypatch.setattr(columns, "CHUNKS_MAX", 4)
    shards, rng, model = Shards([OTHER], 1), random.Random(run_seed()), dict[int, str]()
    shelf, served, values = shards.shelves[0], b"\x07" + bytes(127), map(str, itertools.count())
    for _ in range(300):
        for number in rng.choices(range(60), k=rng.randrange(6)):
            value, expires = next(values) * (rng.random() < 0.8), rng.choice((0, 0, shards.now_ms, shards.now_ms + 1))
            shelf.buffer_changes(record(f"o:{number}", {0: value} if value else {}, number % 4, expires))
            model[number] = value if expires != shards.now_ms and number % 4 < 3 else ""
        if rng.random() < 0.03:
            shelf.buffer_changes(emptied(1))
            model = {number: value for number, value in model.items() if number % 4 != 1}
        wanted = rng.sample(range(60), 8)
        found = shelf.rows_for_keys(FetchByKey(OTHER.number, [f"o:{number}" for number in wanted], [1]), served)
        assert [value for one in found for value in one["ref"].to_pylist()] == [*filter(None, map(model.get, wanted))]
