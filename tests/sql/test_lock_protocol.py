"""Real sessions and the real lock table under seeded faults. Former faults are put back, and must be found."""

import asyncio
import itertools
from collections import Counter
from contextlib import suppress

import pytest

from tests.seeds import rounds
from tests.sql.lock_faults import FAULTS
from tests.sql.simulated_cluster import Cluster, simulate
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.session_locks import key_lock_name
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.session.state import CommitMode

SCHEMA = [f"CREATE TABLE {name} (id int PRIMARY KEY, n int, writer int)" for name in ("counters", "guards")]
ROWS = range(1, 10)
GUARDS = {  # by the row of `counters` that they protect
    1: ["SELECT n FROM guards WHERE id = 1 FOR UPDATE", "UPDATE guards SET n = n + 1 WHERE id = 1"],
    2: ["LOCK TABLE guards IN EXCLUSIVE MODE"],
}
ADVISORY_ROW, HOT_ROW, OWN_ROW, REPLACED_ROW, PARENT_ROW = 3, 4, 5, 6, 7


class Workload:
    """Each write of a counter adds one, and names its writer."""

    def __init__(self, seed):
        self.cluster = Cluster(seed, SCHEMA)
        self.rng = self.cluster.rng
        self.writers = itertools.count(1)
        self.outcomes = {}  # by writer
        for table, row in itertools.product(("counters", "guards"), ROWS):
            self.cluster.store.run(b"HSET", f"sql:table:{table}:{row}".encode(), b"id", b"%d" % row, b"n", b"0")

    def session(self, mode=CommitMode.AT_ONCE):
        session = self.rng.choice(self.cluster.processes).session()
        session.mode = mode
        return session

    async def think(self):
        await asyncio.sleep(self.rng.choice([0, 0, 0.02, 1]))

    async def read_and_increment(self, session, row, writer):
        """Only a lock keeps this from losing an update."""
        found = await session.run_statement("SELECT n FROM counters WHERE id = $1", [str(row)])
        await self.think()
        values = found.table["n"][0].as_py() + 1, writer, row
        await session.run_statement("UPDATE counters SET n = $1, writer = $2 WHERE id = $3", [*map(str, values)])

    async def increment(self, session, row, writer):
        """With the second condition, a block must read the row before it may wait for it."""
        text = "UPDATE counters SET n = n + 1, writer = $1 WHERE id = $2" + self.rng.choice(["", " AND n >= 0"])
        await session.run_statement(text, [str(writer), str(row)])

    async def under_guard(self, session, writer, row):
        session.mode = CommitMode.DEFERRED
        await session.run_statement(self.rng.choice(GUARDS[row]))
        await self.read_and_increment(session, row, writer)
        await session.commit()

    async def under_row_lock(self, session, writer):
        await self.under_guard(session, writer, 1)

    async def under_table_lock(self, session, writer):
        await self.under_guard(session, writer, 2)

    async def under_advisory_lock(self, session, writer):
        await session.locks.acquire_advisory("advisory 1", Strength.UPDATE, None, True)
        await self.read_and_increment(session, ADVISORY_ROW, writer)

    async def on_hot_row(self, session, writer):
        session.mode = self.rng.choice([CommitMode.AT_ONCE, CommitMode.DEFERRED])
        await self.increment(session, HOT_ROW, writer)
        await self.think()
        await session.commit()

    async def before_nowait(self, session, writer):
        """An answered statement has no locks left."""
        await self.increment(session, OWN_ROW, writer)
        if not self.cluster.is_stormy:
            other = self.session()
            lock = {key_lock_name(f"sql:table:counters:{OWN_ROW}"): Strength.UPDATE}
            assert await other.locks.acquire(lock, 0, waits=False)
            await other.close()

    async def beside_key_share(self, session, writer):
        session.mode = CommitMode.DEFERRED
        await session.run_statement(f"SELECT n FROM counters WHERE id = {PARENT_ROW} FOR KEY SHARE")
        await self.increment(session, PARENT_ROW + 1, writer)
        await self.run_alone(f"UPDATE counters SET n = n + 1 WHERE id = {PARENT_ROW}")
        await session.commit()

    async def beside_delete(self, session, writer):
        """An insert that meets an uncommitted deletion takes effect after it."""
        session.mode = CommitMode.DEFERRED
        insert = f"INSERT INTO guards VALUES ({REPLACED_ROW}, 0, 0) ON CONFLICT DO NOTHING"
        await self.run_alone(insert)
        deleted = await session.run_statement(f"DELETE FROM guards WHERE id = {REPLACED_ROW}")
        await self.increment(session, REPLACED_ROW, writer)
        inserting = asyncio.create_task(self.run_alone(insert))
        try:
            await self.think()
            await session.commit()
        except SqlError:
            await session.abort()
            with suppress(SqlError):
                await inserting
            raise
        with suppress(SqlError):
            has_inserted = (await inserting).written
            assert has_inserted or not deleted.written or self.cluster.is_stormy, "an insert was dropped"

    async def run_alone(self, text):
        try:
            return await self.session().run_statement(text)
        except SqlError as error:
            assert self.cluster.is_stormy, f"{text}: {error.code}"
            raise SqlError("40003", "another session has failed") from None

    async def client(self, action, count):
        for _ in range(count):
            session, writer = self.session(), next(self.writers)
            try:
                await action(session, writer)
                self.outcomes[writer] = "committed"
            except SqlError as error:
                self.outcomes[writer] = error.code
            await session.close()

    async def run(self, actions, is_stormy):
        self.cluster.is_stormy = is_stormy
        if is_stormy:
            self.cluster.start(self.cluster.change_leaders())
        await asyncio.gather(*(self.client(getattr(self, action), 6) for action in actions))
        self.cluster.is_stormy = False
        await asyncio.sleep(30)
        self.check_counters()
        assert is_stormy or {*self.outcomes.values()} == {"committed"}
        assert not self.cluster.lock_server._leases._table._requests, "a lock was left behind"
        return Counter(self.outcomes.values())

    def check_counters(self):
        applied = Counter()
        for row in ROWS:
            versions = self.cluster.store.history[b"sql:table:counters:%d" % row]
            assert [int(version[b"n"]) for version in versions] == [*range(len(versions))], "an update was lost"
            applied.update(int(version[b"writer"]) for version in versions if b"writer" in version)
        for writer, outcome in self.outcomes.items():
            assert applied[writer] in {"committed": [1], "40003": [0, 1]}.get(outcome, [0]), (writer, outcome)


MIXES = {
    "row locks": ["under_row_lock"] * 3 + ["under_table_lock"],
    "advisory locks": ["under_advisory_lock"] * 3,
    "writes": ["on_hot_row"] * 3 + ["before_nowait", "beside_key_share", "beside_delete"],
}


def run_mix(seed, mix, is_stormy):
    async def main():
        return await Workload(seed).run(MIXES[mix], is_stormy)

    return simulate(main())


@pytest.mark.parametrize("mix", MIXES)
def test_without_faults_every_transaction_commits(mix):
    for rng in rounds(2):
        run_mix(rng.getrandbits(32), mix, is_stormy=False)


@pytest.mark.parametrize("mix", MIXES)
def test_pauses_new_leaders_and_lost_replies_lose_no_update(mix):
    outcomes = sum((run_mix(rng.getrandbits(32), mix, is_stormy=True) for rng in rounds(6)), Counter())
    assert outcomes["committed"] and outcomes["40003"], outcomes


@pytest.mark.parametrize(
    "text",
    [
        "INSERT INTO counters VALUES (10 + {}, 0, 0)",
        "UPDATE counters SET n = n + 1 WHERE id = {}",
        "DELETE FROM counters WHERE id = {}",
    ],
)
@pytest.mark.parametrize("mode", [CommitMode.AT_ONCE, CommitMode.DEFERRED])
def test_a_write_by_key_locks_once_and_reads_once(text, mode):
    async def main():
        workload = Workload(1)
        session, calls = workload.session(mode), workload.cluster.calls
        for row in ROWS[:5]:  # registers the process, and confirms all fences
            await session.run_statement(text.format(row))
            await asyncio.sleep(1)
        calls.clear()
        for row in ROWS[5:]:
            assert (await session.run_statement(text.format(row))).written == 1
        return {**calls}

    commits = 4 if mode is CommitMode.AT_ONCE else 0
    assert simulate(main()) == {"lock table": 4, "store": 4 + commits}


def test_a_block_waits_for_the_writer_of_its_row_and_then_reads_once():
    async def main():
        workload = Workload(1)
        first, second = (workload.cluster.processes[0].session() for _ in range(2))
        first.mode = second.mode = CommitMode.DEFERRED
        text = "UPDATE counters SET n = n + 1 WHERE id = 1"
        await first.run_statement(text)
        workload.cluster.calls.clear()
        waiting = asyncio.create_task(second.run_statement(text))
        await asyncio.sleep(5)
        assert not waiting.done() and workload.cluster.calls == {"lock table": 1}
        await first.abort()
        assert (await waiting).written == 1
        assert workload.cluster.calls["store"] == 1

    simulate(main())


@pytest.mark.parametrize("delay_s", [3, 6])
@pytest.mark.parametrize("mode", [CommitMode.AT_ONCE, CommitMode.DEFERRED])
def test_a_lock_table_whose_replies_take_seconds_still_serves(mode, delay_s):
    async def main():
        workload = Workload(1)
        workload.cluster.lock_reply_delay_s = delay_s
        session = workload.session(mode)
        for writer in range(3):
            await workload.increment(session, HOT_ROW, writer)
            await session.commit()
        assert workload.cluster.store.rows[b"sql:table:counters:%d" % HOT_ROW][b"n"] == b"3"

    simulate(main())


FINDING_RUNS = {  # by fault: the mix, and whether it is stormy
    "a lost advisory lock is not fenced": ("advisory locks", True),
    "a lost row lock is not fenced": ("row locks", True),
    "the lock table is not asked": ("row locks", True),
    "a commit outlives its locks": ("advisory locks", True),
    "a changed row's mark is renewed": ("writes", True),
    "an insert is skipped without a wait": ("writes", False),
    "FOR KEY SHARE checks the whole row": ("writes", False),
    "a row is not read again after a wait": ("writes", False),
    "NOWAIT meets a release under way": ("writes", False),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_that_is_put_back_is_found(monkeypatch, fault):
    monkeypatch.setattr(*FAULTS[fault])
    with pytest.raises(AssertionError):
        for seed in range(200):
            run_mix(seed, *FINDING_RUNS[fault])
