"""A PostgreSQL client is kept by a node that can serve, and sent away by one that cannot."""

import os
import signal
from contextlib import closing

import psycopg
import pytest

from tests.process.cluster import three_nodes
from tests.process.node import REPLY_S, wait_for
from tests.process.postgres_writers import login_error, open_session
from tests.process.test_postgresql import again
from tools.support.cluster import SQL_PORT_OFFSET

pytestmark = [pytest.mark.process, pytest.mark.cluster]


def passes_check(session):
    try:
        session.execute("SELECT 1")
    except psycopg.OperationalError:
        return False
    return True


def test_only_a_node_without_a_majority_sends_its_clients_away(tmp_path):
    with three_nodes(tmp_path, SQL_PORT="1", CLIENTS_DEADLINE_MS="60000") as cluster:
        port = cluster.port(1, SQL_PORT_OFFSET)
        with closing(open_session(port)) as session:
            again(lambda: session.execute("CREATE TABLE IF NOT EXISTS notes (id int PRIMARY KEY)"))
            cluster.signal(3, signal.SIGKILL)
            again(lambda: session.execute("INSERT INTO notes VALUES (1) ON CONFLICT DO NOTHING"))
            assert login_error(port) == ""

            os.kill(cluster.pid(2), signal.SIGTERM)
            wait_for(lambda: not passes_check(session), "the session to end", REPLY_S)
            assert "cannot reach a majority" in login_error(port)

        wait_for(lambda: not cluster.pid(2), "the node to stop", REPLY_S)
        cluster.spawn(2)
        wait_for(lambda: not cluster.readiness_problem(2), "the node to be ready", 120)
        assert "refused" not in login_error(cluster.port(2, SQL_PORT_OFFSET))
        with open_session(port) as session:
            assert again(lambda: session.execute("SELECT * FROM notes WHERE id = 1").fetchall()) == [(1,)]
