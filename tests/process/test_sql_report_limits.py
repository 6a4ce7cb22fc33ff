"""The snapshot of a read-only transaction ends with its age, its session or a node, and then gives a clear error."""

import signal
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest

from tests.process.cluster import three_nodes
from tests.process.node import REPLY_S, wait_for
from tests.process.postgres_writers import open_session
from tests.process.test_postgresql import again
from tools.support.cluster import SQL_PORT_OFFSET, LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.cluster]
REPORT = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"
TOTAL = "SELECT sum(cents) FROM tills"
# A cluster keeps two snapshots, and one is old after two seconds if it was taken while the file `brief` existed.
SMALL_LIMITS = """
import os, sys

if "workers.engines.sql" in sys.orig_argv:
    from workers.engines.sql.memory import kept_snapshots
    from workers.engines.sql.session import read_only_snapshot as module

    kept_snapshots.KEPT_MAX = 2
    module.LEASE_MS = 12_000
    module.RENEWAL_S = 0.5
    take = module.ReadOnlySnapshot.take

    def take_with_age(*arguments):
        is_brief = os.path.exists(os.path.join(os.path.dirname(__file__), "brief"))
        module.AGE_MAX_MS = 2000 if is_brief else 3_600_000
        return take(*arguments)

    module.ReadOnlySnapshot.take = take_with_age
elif "--boot-fd" not in sys.orig_argv:
    from nodedb_node.supervisor import run

    run.ROOT = os.environ["PYTHONPATH"]  # the children's path
"""


@dataclass
class SmallLimits(LocalCluster):
    def environment(self, node):
        return super().environment(node) | {"PYTHONPATH": f"{self.directory}:{self.checkout}"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("reports")
    (directory / "sitecustomize.py").write_text(SMALL_LIMITS)
    with three_nodes(directory, kind=SmallLimits, SQL_PORT="1") as running:
        wait_for(running.leaders_are_balanced, "the leaders to settle", 120)
        with closing(open_session(running.port(1, SQL_PORT_OFFSET))) as session:
            again(lambda: session.execute("CREATE TABLE IF NOT EXISTS tills (id int PRIMARY KEY, cents int)"))
            fill = "INSERT INTO tills SELECT n, 100 FROM generate_series(1, 50) n ON CONFLICT DO NOTHING"
            again(lambda: session.execute(fill))
        yield running


@pytest.fixture
def connect(cluster):
    with ExitStack() as sessions:
        yield lambda node: sessions.enter_context(closing(open_session(cluster.port(node, SQL_PORT_OFFSET))))


def total(session):
    """Returns the sum, or the SQLSTATE."""
    try:
        return session.execute(TOTAL).fetchone()[0]
    except psycopg.DatabaseError as error:
        return error.sqlstate


def begin_report(session):
    session.execute(f"ROLLBACK; {REPORT}")
    return total(session)


def await_report(session, outcome=5000):
    wait_for(lambda: begin_report(session) == outcome, f"a report to give {outcome}", REPLY_S)
    return session


def test_a_commit_and_a_closed_connection_make_room_below_the_cap(connect):
    first, second, third = await_report(connect(1)), await_report(connect(2)), connect(3)
    assert begin_report(third) == "53200"
    first.execute("COMMIT")
    await_report(third)
    assert begin_report(first) == "53200"
    second.close()
    await_report(first)
    assert total(third) == 5000


def test_an_old_snapshot_is_refused_and_makes_room(cluster, connect):
    old = connect(1)
    brief = Path(cluster.directory, "brief")
    brief.touch()
    await_report(old)
    brief.unlink()
    await_report(connect(2))
    await_report(connect(3))
    assert old.execute("SELECT 1").fetchone() == (1,)
    with pytest.raises(psycopg.errors.SnapshotTooOld, match="can keep it for 60 minutes"):
        old.execute(TOTAL)


def test_a_lost_node_fails_reports_and_takes_its_own_snapshots_along(cluster, connect):
    survivor = await_report(connect(1))
    await_report(connect(3))
    survivor.execute("SAVEPOINT whole")
    cluster.signal(3, signal.SIGKILL)
    assert total(survivor) == "40001", "the sum must not lack the node's rows"
    later = await_report(connect(2))
    await_report(connect(1), "53200")  # the survivor's lease is older than the one that has ended
    cluster.spawn(3)
    wait_for(lambda: not cluster.missing(), "the node to be back", 120)

    def total_after_error():
        survivor.execute("ROLLBACK TO whole")
        return total(survivor)

    assert wait_for(lambda: {total_after_error()} - {"40001"}, "the restarted node's answer", REPLY_S) == {"72000"}
    assert total(later) == 5000
