"""Statements run where the rows are, and answer what they do over rows that were brought together."""

import asyncio
import random
from datetime import date
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from tests.sql.shards import DB, Shards, holding, record
from tests.sql.statements import agree, rows_of
from workers.engines.sql.database import ENGINE
from workers.engines.sql.errors import SqlError
from workers.engines.sql.memory import tables
from workers.engines.sql.run import exchange, execute, fragments
from workers.engines.sql.run.peers import LocalProcess
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.wire import Fragment, Input, Piece, Question, Release, RowCounts, Scan, TakeSnapshot
from workers.sidecar.link import Refused

KINDS = {"plan": "VARCHAR", "age": "BIGINT", "rate": "FLOAT", "price": "DECIMAL(12,2)", "seen": "TIMESTAMP"}
SPLIT = """
SELECT count(*) FROM users
SELECT plan, count(*), sum(age), avg(age), min(plan), max(seen), avg(seen) FROM users GROUP BY plan ORDER BY plan
SELECT sum(rate), avg(rate), min(rate), sum(price), avg(price), stddev(price), var_pop(age), corr(age, rate) FROM users
SELECT upper(plan) AS plan, count(*) FROM users GROUP BY 1 ORDER BY plan DESC
SELECT u."age" % 3 + 1, count(*) + sum(AGE)::int FROM users AS u GROUP BY U.age % 3, 1 HAVING count(*) > 3 ORDER BY 1
SELECT plan, age % 2 AS odd, count(*) FROM users GROUP BY ROLLUP (plan, odd) ORDER BY 1, 2, 3
SELECT date_trunc('day', seen) AS t, avg(age) AS a, a + 1 FROM users WHERE t < seen GROUP BY t ORDER BY t LIMIT 3
SELECT plan FROM users GROUP BY ALL ORDER BY count(*) DESC, plan
SELECT count(*) FILTER (age > 5) AS f, sum(age) FROM users WHERE false
SELECT plan, count(*) FROM users WHERE false GROUP BY plan
SELECT max(age) FROM users HAVING count(*) > 1000
SELECT current_date > '2026-01-01', count(*) FROM users WHERE seen < now() GROUP BY 1
SELECT CASE WHEN age IN (1, 2) THEN 'a' END AS k, age::hugeint % 2 AS n, count(*) FROM users GROUP BY ALL ORDER BY k, n
SELECT seen::time AS t, interval (age % 2) day AS d, count(*) FROM users GROUP BY t, d ORDER BY t, d LIMIT 9
SELECT count(*) AS "a""b", count(*) FROM users LIMIT 1
SELECT count(DISTINCT plan), sum(DISTINCT age), count(*) FROM users
SELECT count(DISTINCT plan), count(*) FROM users WHERE age > 100
SELECT plan, count(DISTINCT plan), count(DISTINCT age % 4) FROM users GROUP BY ROLLUP (plan) ORDER BY 1, 2
SELECT key FROM users ORDER BY key LIMIT 3
SELECT * FROM users ORDER BY age DESC NULLS FIRST, key LIMIT '4'::integer OFFSET 2
SELECT * EXCLUDE (rate), -age AS age FROM users ORDER BY age, 1 LIMIT 40
SELECT key, age::hugeint << 70 FROM users ORDER BY 2 DESC, key LIMIT 10%
SELECT key FROM users ORDER BY key LIMIT 2 OFFSET 30
SELECT DISTINCT plan FROM users ORDER BY plan DESC LIMIT 3
SELECT key FROM users WHERE key LIKE '%77'
"""
WHOLE = """
SELECT count(DISTINCT plan) FILTER (age > 3) FROM users
SELECT median(age), string_agg(plan ORDER BY key) FROM users
SELECT plan, count(*) FROM users WHERE age < (SELECT avg(age) FROM users) GROUP BY plan ORDER BY plan
SELECT DISTINCT count(*) FROM users GROUP BY plan ORDER BY 1
SELECT plan, sum(count(*)) OVER () FROM users GROUP BY plan ORDER BY plan
SELECT random() < 2, count(*) FROM users GROUP BY 1
SELECT age AS plan, count(*) FROM users GROUP BY age HAVING plan > 7 ORDER BY 1
WITH old AS (SELECT * FROM users WHERE age > 9) SELECT count(*) FROM old
SELECT count(*) FROM users UNION ALL SELECT 1 ORDER BY 1
SELECT key FROM users WHERE age = 7
SELECT key, 1 AS one FROM users ORDER BY one, key DESC LIMIT 3
SELECT plan, count(*), 1 AS one FROM users GROUP BY plan ORDER BY one, plan DESC
SELECT plan AS p, count(*) FROM users GROUP BY ROLLUP (p), 1
SELECT plan, count(*) FROM users GROUP BY GROUPING SETS ((plan), (users.plan, age))
SELECT to_json(struct_pack(plan, n := count(*)))::text FROM users GROUP BY plan
SELECT alias(plan), count(*) FROM users GROUP BY plan
SELECT DISTINCT ON (plan) plan, key FROM users ORDER BY plan, key
SELECT DISTINCT age % 2 FROM users WHERE age < 2 ORDER BY age
SELECT * REPLACE (random() < 2 AS age) FROM users ORDER BY key LIMIT 3
SELECT count(*) FROM users GROUP BY plan COLLATE nocase ORDER BY 1
SELECT (age % 3)::bit AS b, count(*) FROM users GROUP BY b ORDER BY b
"""


def lines(text: str) -> list[str]:
    return text.strip().splitlines()


@pytest.fixture(scope="module")
def users() -> Shards:
    table = Table("users", 1, "hash", "u:", [Column(name, kind, name) for name, kind in KINDS.items()])
    shards = Shards([table], 3)
    for n in range(300):
        seen = f"{date(2026, 1, 1 + n % 9)} {n % 24:02}:00:00"
        fields = {0: f"p{n % 7}", 1: str(n % 50), 2: f"{n / 8}", 3: f"{n}.25", 4: seen}
        shards.shelves[n % 2].buffer_changes(record(f"u:{n:03}", {k: v for k, v in fields.items() if (n + k) % 11}))
    return shards


def answers(shards: Shards, text: str, split: bool, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(execute, "SPLIT_BYTES", 0 if split else 1 << 30)
    return shards.ask(text)


def check(shards: Shards, text: str, way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The statement takes this way, and answers what it does as it was typed."""
    whole, split = (answers(shards, text, split, monkeypatch) for split in (False, True))
    assert shards.way == way
    assert split.schema == whole.schema and agree(text, rows_of(split), rows_of(whole))


@pytest.mark.parametrize("text", [*lines(SPLIT), *lines(WHOLE)])
def test_split_statements_answer_the_same(users: Shards, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    check(users, text, "split" if text in lines(SPLIT) else "pulled", monkeypatch)


JOINS = """
broadcast: SELECT kind, count(*) FROM big JOIN small USING (n) GROUP BY kind
broadcast: SELECT small.name, sum(big.n) FROM small, big WHERE big.n < small.n GROUP BY small.name ORDER BY name
broadcast: SELECT count(*), count(kind) FROM small RIGHT JOIN big ON big.n = small.n
broadcast: SELECT count(key) FROM big ANTI JOIN small USING (n)
broadcast: SELECT count(*) FROM big NATURAL LEFT JOIN small
broadcast: SELECT * FROM big JOIN small USING (n) ORDER BY big.key LIMIT 20
shuffled: SELECT kind, count(*), count(big.n) FROM small LEFT JOIN big USING (n) GROUP BY kind
shuffled: SELECT n, count(*) FROM big FULL JOIN small USING (n) GROUP BY n ORDER BY n
shuffled: SELECT count(*) FROM small SEMI JOIN big ON small.n = big.n + 1
shuffled: SELECT count(*) FROM big, other WHERE other.n = big.n AND big.name < other.name
shuffled: SELECT a.key, b.key FROM big a JOIN big b ON a.key = 'big:' || b.n
shuffled: SELECT count(*) FROM big JOIN other USING (n) JOIN big AS third USING (n) JOIN small USING (n)
shuffled: SELECT b.n FROM big a LEFT JOIN other b USING (n) ORDER BY n DESC NULLS FIRST LIMIT 150
shuffled: SELECT count(*), count(a.key), count(b.key) FROM big a FULL JOIN other b ON a.zero = b.zero AND a.n < 5
shuffled: SELECT count(*) FROM big FULL JOIN other ON -big.n = -other.n
pulled: SELECT count(*) FROM big FULL JOIN small ON big.n < small.n
pulled: SELECT count(*) FROM big FULL JOIN other ON big.n = other.n::double
pulled: SELECT count(*) FROM big FULL JOIN other ON big.n IS NOT DISTINCT FROM other.n
pulled: SELECT count(*) FROM big FULL JOIN other ON big.name = other.name COLLATE nocase
pulled: SELECT count(*) FROM big a RIGHT JOIN other b ON ifnull(a.n, 3) = b.n FULL JOIN big c ON ifnull(a.n, 3) = c.n
pulled: SELECT count(*) FROM big a FULL JOIN other b ON a.n < b.n WHERE coalesce(a.n, 0) = coalesce(b.n, 0)
pulled: SELECT sum(small.n) FROM big ASOF JOIN small ON big.n >= small.n
pulled: SELECT big.n, n, count(*) FROM big JOIN small USING (n) GROUP BY ROLLUP (big.n), n
pulled: SELECT count(*) FROM big POSITIONAL JOIN small
pulled: SELECT count(*) FROM big JOIN range(5) ON n = range
again: SELECT count(*) FROM big a JOIN other b ON a.name::int = b.n WHERE a.name = '3'
"""


@pytest.fixture(scope="module")
def joined() -> Shards:
    """Two large tables and a small one on four shelves. Numbers have different types, and zeros different signs."""
    rng = random.Random(1)

    def table(name: str, rows: int, of: pa.DataType, **more: list[Any]) -> pa.Table:
        numbers = pa.array([None if n % 9 == 4 else n * 7 % 300 for n in range(rows)], of)
        names = [rng.choice(("a", "A", "3")) for _ in range(rows)]
        return pa.table({"key": [f"{name}:{n}" for n in range(rows)], "n": numbers, "name": names, **more})

    whole = {"big": table("big", 400, pa.int64(), zero=[0.0] * 400)}
    whole["other"] = table("other", 350, pa.int32(), zero=[-0.0] * 350)
    whole["small"] = table("small", 20, pa.int64(), kind=[n % 3 for n in range(20)])
    return holding(whole, 4, rng.choice)


@pytest.mark.parametrize("line", lines(JOINS))
def test_joins_meet_where_the_fewest_rows_move(joined: Shards, line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    way, _, text = line.partition(": ")
    check(joined, text, way, monkeypatch)


def test_only_ascii_letters_of_names_have_no_case(monkeypatch: pytest.MonkeyPatch) -> None:
    shards = holding({"Ü": pa.table({"key": ["a", "b"], "Ä": [1, 2], "ä": [30, 40]})}, 2, random.Random(1).choice)
    check(shards, 'SELECT sum("Ä"), sum("Ü"."ä") FROM "Ü"', "split", monkeypatch)


def test_a_process_without_vshards_has_the_others_join(joined: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joined, "serving", joined.homes[1:])
    check(joined, "SELECT count(*) FROM big JOIN other USING (n)", "shuffled", monkeypatch)
    check(joined, "SELECT big.n FROM big JOIN small USING (n) WHERE big.n > 1000", "broadcast", monkeypatch)


def test_a_join_may_have_more_rows_than_one_process_takes(joined: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    text = "SELECT max(a.key || b.key || a.name || b.name), sum(a.zero + b.zero) FROM big a JOIN other b USING (n)"
    whole = answers(joined, text, False, monkeypatch)
    monkeypatch.setattr(exchange, "MOVED_BYTES_MAX", 15_000)
    assert answers(joined, text, True, monkeypatch) == whole
    with pytest.raises(SqlError, match="rows from other processes"):
        answers(joined, text, False, monkeypatch)


@pytest.mark.parametrize("split", [False, True])
def test_the_smaller_side_of_a_join_is_read_first(joined: Shards, split: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """duckdb keeps the side that it reads first in memory."""
    read, scan = list[str](), exchange.RowExchange._scan_rows

    def noting(self: exchange.RowExchange, wanted: Input, *rest: Any) -> Any:
        read.append(wanted.table.name)
        return scan(self, wanted, *rest)

    monkeypatch.setattr(exchange.RowExchange, "_scan_rows", noting)
    for text in ("SELECT count(*) FROM small JOIN big USING (n)", "SELECT count(*) FROM big JOIN small USING (n)"):
        read.clear()
        answers(joined, text, split, monkeypatch)
        assert read[0] == "small"
    assert not DB.cursor().sql("SELECT * FROM duckdb_views() WHERE NOT internal").fetchall(), "others would see them"


def test_explain_tells_how_the_rows_meet(joined: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    text = "SELECT count(*) FROM big JOIN other USING (n) JOIN small ON small.n = other.n + 1"
    steps = dict(rows_of(answers(joined, f"explain {text}", True, monkeypatch)))
    assert [steps[f"input{n}"].split(" by ")[0] for n in range(3)] == [
        "big is shuffled",
        "other is shuffled",
        "small is broadcast",
    ]
    assert joined.way == "pulled" and "analyzed" not in steps, "nothing has run"
    assert dict(rows_of(joined.ask(f"EXPLAIN ANALYZE {text}")))["analyzed"].startswith("1 rows")
    assert "Hash Join" in rows_of(answers(joined, f"EXPLAIN {text}", False, monkeypatch))[0][1]


def test_an_error_is_that_of_the_whole_statement(users: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    for text in ("SELECT sum(plan::int) FROM users", "SELECT plan, sum(nothing) FROM users GROUP BY plan"):
        errors = set()
        for split in (False, True):
            with pytest.raises(SqlError) as refused:
                answers(users, text, split, monkeypatch)
            errors.add((refused.value.code, refused.value.message))
        assert len(errors) == 1


def test_groups_that_are_larger_than_their_rows_do_no_harm(users: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    text = "SELECT key, count(*), sum(age), avg(age), min(age), max(age) FROM users GROUP BY key ORDER BY key LIMIT 3"
    monkeypatch.setattr(exchange, "MOVED_BYTES_MAX", 10_000)
    check(users, text, "again", monkeypatch)


@pytest.mark.parametrize("lost", [Fragment, Scan])
def test_without_one_process_there_is_no_answer(joined: Shards, lost: type, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process that took the statement may hear of it, or one that wants its bucket."""

    async def said(home: LocalProcess, question: bytes) -> Any:
        if home is joined.homes[2] and isinstance(msgspec.msgpack.decode(question, type=Question), lost):
            raise Refused("TRYAGAIN the process has ended")
        return await Shards.said(joined, home, question)

    monkeypatch.setattr(joined, "said", said)
    with pytest.raises(SqlError, match="ended") as refused:
        answers(joined, "SELECT count(*) FROM big JOIN other USING (n)", True, monkeypatch)
    assert refused.value.code == "40001" and joined.way == "shuffled"


def test_rows_are_let_go_although_not_all_processes_held_theirs(users: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a statement is tried many times a second, and a process holds rows for only so many."""
    monkeypatch.setattr(tables, "MOMENTS_MAX", 2)

    async def said(home: LocalProcess, question: bytes) -> Any:
        if home is users.homes[2]:
            raise Refused("TRYAGAIN the process starts")
        return await Shards.said(users, home, question)

    monkeypatch.setattr(users, "said", said)
    for _ in range(5):
        with pytest.raises(SqlError, match="starts"):
            users.ask("SELECT count(*) FROM users")


@pytest.mark.parametrize("older", [[400], RowCounts([400])])
def test_processes_of_other_versions_get_no_fragments(
    users: Shards, older: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def said(home: LocalProcess, question: bytes) -> Any:
        found = await Shards.said(users, home, question)
        return older if home is users.homes[1] and isinstance(found, RowCounts) else found

    monkeypatch.setattr(users, "said", said)
    check(users, "SELECT count(*) FROM users", "pulled", monkeypatch)
    assert users.shelves[2].handle_request(TakeSnapshot(1, [1], 0), bytes(128)) == [0], "and they are told to send none"
    users.shelves[2].handle_request(Release(1), bytes(128))


def test_a_query_asks_again_until_there_are_rows(joined: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever waits for an answer for longer than a few seconds takes the other side for dead."""
    monkeypatch.setattr(fragments, "WAIT_S", 0)
    check(joined, "SELECT count(*) FROM big JOIN other USING (n)", "shuffled", monkeypatch)
    assert any(isinstance(one, Scan) and not one.table for one in joined.asked)


@pytest.mark.parametrize("released", [True, False])
def test_a_fragment_ends_with_its_query(users: Shards, released: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is told so, or is asked no more, as the query's process has died."""
    monkeypatch.setattr(fragments, "WAIT_S", 0.01)
    monkeypatch.setattr(fragments, "FORGOTTEN_S", 3600 if released else 0.01)
    home, endless = users.homes[0], "SELECT sum(a.range % 7 * b.range) FROM range(10000000000) a, range(1000) b"

    async def ask(question: Any) -> Any:
        return await users.said(home, msgspec.msgpack.encode(question))

    async def work() -> None:
        await ask(TakeSnapshot(1, [1], 1000, ENGINE))
        assert await ask(Fragment(1, 1, endless, [], [home.place])) == Piece(b"", True)
        rows = home.shelf.snapshot_rows(1).working[1].rows
        if released:
            await ask(Release(1))
        await asyncio.wait_for(rows, 60)

    with pytest.raises(SqlError, match="canceling"):
        asyncio.run(work())
