"""Races between SQL sessions, in an order that the test chooses."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from tests.process.lock_probes import NODE_FAULTS, PAUSED_USER, TRANSACTION_BYTES, LockProbes
from tests.process.node import ROOT, Node, wait_for
from tests.process.postgresql import postgresql
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_blocks import outcome
from tests.seeds import rounds
from tests.sql.interleavings import LEVELS, NODE_SCHEMA, WITNESS_SCHEMA, Interleaving, SessionPair

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def probes(tmp_path_factory):
    return LockProbes(tmp_path_factory.mktemp("probes"))


@pytest.fixture(scope="module")
def node(tmp_path_factory, probes):
    with Node(tmp_path_factory.mktemp("node"), workers=1, env=probes.node_environment(ROOT)) as running:
        running.settings |= {"sql.port": running.port + 9, "clients.deadline_ms": 30_000}
        yield running.start()


# ---- a lost advisory lock ----

SESSION_LOCK = "SELECT pg_advisory_lock(1)"
BLOCK_LOCK = "BEGIN; SELECT pg_advisory_xact_lock(1)"
COUNT = "SELECT count(*) FROM t"
LARGE_INSERT = f"INSERT INTO t SELECT repeat('x', {TRANSACTION_BYTES // 3}) FROM range(3)"
MANY_ROWS = f"INSERT INTO t SELECT 'x' FROM range({TRANSACTION_BYTES // 70})"
COMMITS = {  # what precedes the commit; the commit; a query that shows it. {0} differs with each point.
    "block": (f"{BLOCK_LOCK}; INSERT INTO t VALUES ('a')", "COMMIT", COUNT),
    "shared lock": ("SELECT pg_advisory_lock_shared(1); BEGIN; INSERT INTO t VALUES ('a')", "COMMIT", COUNT),
    "statement": (SESSION_LOCK, "INSERT INTO t VALUES ('a')", COUNT),
    "copy": (SESSION_LOCK, "COPY t FROM STDIN", COUNT),
    "large write": (SESSION_LOCK, LARGE_INSERT, COUNT),
    "large truncate": (f"{MANY_ROWS}; {SESSION_LOCK}", "TRUNCATE t", COUNT),
    "setval": (SESSION_LOCK, "SELECT setval('s', 10 + {0})", "SELECT last_value FROM s"),
    "ddl in a block": (BLOCK_LOCK + "; CREATE TABLE a{0} (n int)", "COMMIT", "SHOW TABLES"),
    "create": (SESSION_LOCK, "CREATE TABLE b{0} (n int)", "SHOW TABLES"),
    "declare": (SESSION_LOCK, "CREATE TABLE c{0} (n int) WITH (prefix = 'c:')", "SHOW TABLES"),
    "alter": (SESSION_LOCK, "ALTER TABLE altered ADD n{0} int", "SELECT n{0} FROM altered"),
}
SLOW = ("large truncate", "declare", "alter")


@pytest.fixture(scope="module")
def successor(node):
    with connected(node) as session, node.client() as keys:
        keys.execute_command(f"ACL SETUSER {PAUSED_USER} on >secret ~* +@all")
        again(lambda: session.execute("CREATE TABLE t (s text); CREATE TABLE altered (s text); CREATE SEQUENCE s"))
        yield session


def execute_or_copy(session, text):
    if text.startswith("COPY"):
        with session.cursor().copy(text) as copy:
            copy.write("a\n")
    else:
        session.execute(text)


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=pytest.mark.slow) if kind in SLOW else kind for kind in COMMITS]
)
def test_nothing_is_committed_after_the_next_holder_has_an_advisory_lock(node, probes, successor, kind):
    """The holder loses its lock at each point of its commit in turn, and finally at none."""
    for point in itertools.count():
        preparation, commit, query = (text.format(point) for text in COMMITS[kind])
        probes.closed.unlink(missing_ok=True)
        with connected(node, user=PAUSED_USER, password="secret") as holder, ThreadPoolExecutor(1) as pool:
            holder.execute(preparation)
            before = outcome(successor, query)
            probes.countdown.write_text(str(point))
            committing = pool.submit(execute_or_copy, holder, commit)
            wait_for(lambda done=committing.done: done() or probes.pause.exists(), "the pause", 90)
            probes.countdown.unlink(missing_ok=True)
            was_paused = probes.pause.exists()
            try:
                if was_paused:
                    successor.execute("SELECT pg_advisory_xact_lock(1)")
                seen = outcome(successor, query)
            finally:
                probes.pause.unlink(missing_ok=True)
        wait_for(probes.closed.exists, "the end of the session", 90)
        assert outcome(successor, query) == seen, point
        assert committing.exception() or seen != before, point
        if not was_paused:
            assert point > 0 and not committing.exception()
            return


def test_a_block_that_has_lost_the_lock_of_its_update_does_not_commit(node, probes, successor):
    """The successor only locks the row, so no mark of the holder ends."""
    successor.execute("CREATE TABLE guards (id int PRIMARY KEY, n int); INSERT INTO guards VALUES (1, 0)")
    with connected(node, user=PAUSED_USER, password="secret") as holder, ThreadPoolExecutor(1) as pool:
        holder.execute("BEGIN; UPDATE guards SET n = 1 WHERE id = 1; INSERT INTO guards VALUES (2, 0)")
        probes.countdown.write_text("0")
        committing = pool.submit(outcome, holder, "COMMIT")
        wait_for(probes.pause.exists, "the pause", 90)
        try:
            successor.execute("BEGIN; SELECT * FROM guards WHERE id = 1 FOR UPDATE; COMMIT")
        finally:
            probes.pause.unlink()
        assert committing.result() == "40001"


def test_the_holder_of_an_advisory_lock_builds_an_index_and_undoes_a_failed_one(node):
    with connected(node) as holder:
        holder.execute(f"{SESSION_LOCK}; CREATE TABLE twice (n int); INSERT INTO twice VALUES (1), (1)")
        assert outcome(holder, "CREATE UNIQUE INDEX by_n ON twice (n)") == "23505"
        holder.execute("CREATE INDEX CONCURRENTLY by_n ON twice (n)")
        assert "by_n" in str(outcome(holder, "EXPLAIN SELECT * FROM twice WHERE n = 1"))
        holder.execute("DROP TABLE twice")


def test_a_large_write_has_the_replica_role_too(node):
    with connected(node, options="-c session_replication_role=replica") as loader:
        loader.execute("CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree, s text)")
        orphans = f"SELECT i, 9, repeat('x', {TRANSACTION_BYTES // 3}) FROM range(3) r(i)"
        assert outcome(loader, f"INSERT INTO tree {orphans}") == 3


# ---- interleavings, compared with PostgreSQL ----


@pytest.fixture(scope="module")
def sessions(node):
    with postgresql(more_settings=["--autovacuum=off"]) as address, ExitStack() as stack:
        pairs = [
            SessionPair(
                stack.enter_context(connected(node, prepare_threshold=None)),
                stack.enter_context(psycopg.connect(address, autocommit=True)),
            )
            for _ in range(3)
        ]
        again(lambda: pairs[0].node.execute("; ".join(NODE_SCHEMA)))
        pairs[0].witness.execute("; ".join(WITNESS_SCHEMA))
        yield pairs


@pytest.mark.parametrize("level", [LEVELS[0], *(pytest.param(level, marks=pytest.mark.slow) for level in LEVELS[1:])])
def test_random_interleavings(sessions, probes, level):
    for rng in rounds(25):
        with Interleaving(sessions[: rng.choice([2, 3])], probes.count_waiters, level) as interleaving:
            interleaving.run_randomly(rng, 16)


@pytest.mark.slow
@pytest.mark.parametrize("fault", NODE_FAULTS)
def test_random_interleavings_find_a_fault_that_is_put_back(sessions, probes, fault):
    (probes.faults / fault).touch()
    try:
        with pytest.raises(AssertionError, match="PostgreSQL: "):
            for seed in range(1_000):
                print("seed", seed)
                with Interleaving(sessions, probes.count_waiters) as interleaving:
                    interleaving.run_randomly(random.Random(seed), 16)
    finally:
        (probes.faults / fault).unlink()


DELETE_PARENT = "DELETE FROM parents WHERE id = 1"
RACES = [  # the statements of an open block, and then that of another session
    (DELETE_PARENT, "INSERT INTO parents VALUES (1, 3, 0) ON CONFLICT DO NOTHING"),
    (DELETE_PARENT, "INSERT INTO parents VALUES (3, 1, 0)"),
    (DELETE_PARENT, "UPDATE parents SET code = 2 WHERE id = 1"),
    ("DELETE FROM hashes WHERE key = 'h:1'", "INSERT INTO hashes VALUES ('h:1', 0) ON CONFLICT DO NOTHING"),
    ("INSERT INTO parents VALUES (3, 3, 0)", "INSERT INTO parents VALUES (3, 1, 0) ON CONFLICT (id) DO NOTHING"),
    ("SELECT * FROM parents WHERE id = 1 FOR UPDATE", "INSERT INTO parents VALUES (1, 1, 0) ON CONFLICT DO NOTHING"),
    ("SELECT * FROM parents WHERE id = 1 FOR KEY SHARE", "UPDATE parents SET n = 5 WHERE id = 1"),
    ("SELECT * FROM parents WHERE id = 1 FOR KEY SHARE", "UPDATE parents SET code = 3 WHERE id = 1"),
    ("SELECT * FROM parents WHERE id = 1 FOR UPDATE", "INSERT INTO by_code VALUES (1, 1)"),
    (
        "UPDATE parents SET n = 5 WHERE id = 1",
        "INSERT INTO parents VALUES (1, 1, 1) ON CONFLICT (id) DO UPDATE SET n = 1 WHERE parents.n <> 1",
    ),
    ("DELETE FROM plain WHERE id = 1", "DELETE FROM parents WHERE id = 2"),
    ("TRUNCATE plain", "DELETE FROM parents WHERE id = 2"),
    ("TRUNCATE plain", "INSERT INTO plain VALUES (1, 1) ON CONFLICT DO NOTHING"),
    ("INSERT INTO postponed VALUES (1, 1); SET CONSTRAINTS ALL IMMEDIATE", DELETE_PARENT),
]


@pytest.mark.parametrize(("first", "second"), RACES)
def test_an_outcome_waits_for_the_rows_that_decide_it(sessions, probes, first, second):
    with Interleaving(sessions[:2], probes.count_waiters) as interleaving:
        interleaving.run(0, "INSERT INTO plain VALUES (1, 2)")
        interleaving.run(0, f"BEGIN; {first}")
        interleaving.run(1, second)
        interleaving.finish()


LOCK_PARENT = "SELECT * FROM parents WHERE id = 1 FOR UPDATE"
UPDATE_PARENT = "UPDATE parents SET n = 5 WHERE id = 1"
BESIDE_A_WAITER = [  # a block's statement; one that waits for it; a session, and its statement that must not wait
    (LOCK_PARENT, DELETE_PARENT, 0, DELETE_PARENT),
    (LOCK_PARENT, DELETE_PARENT, 0, "DELETE FROM cascading WHERE parent = 1"),
    (LOCK_PARENT, DELETE_PARENT, 0, "UPDATE by_code SET parent = 2 WHERE id = 1"),
    (LOCK_PARENT, "UPDATE parents SET code = 3 WHERE id = 1", 0, "UPDATE parents SET code = 4 WHERE id = 1"),
    (UPDATE_PARENT, "UPDATE parents SET code = 3 WHERE id = 1", 0, DELETE_PARENT),
    (UPDATE_PARENT, DELETE_PARENT, 2, "INSERT INTO cascading VALUES (2, 1)"),
]


@pytest.mark.parametrize(("first", "waiting", "number", "last"), BESIDE_A_WAITER)
def test_a_write_that_waits_for_a_row_is_in_nobodys_way(sessions, probes, first, waiting, number, last):
    with Interleaving(sessions, probes.count_waiters) as interleaving:
        interleaving.run(0, "INSERT INTO cascading VALUES (1, 1); INSERT INTO by_code VALUES (1, 1)")
        interleaving.run(0, f"BEGIN; {first}")
        interleaving.run(1, f"BEGIN; {waiting}")
        sessions[1].has_waited = False  # which would excuse waits and deadlocks that PostgreSQL does not have
        interleaving.run(number, last)
        interleaving.finish()
