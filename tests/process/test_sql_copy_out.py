"""COPY TO sends its rows while it computes them."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pytest

from tests.process.node import PATIENT, Node
from tests.process.test_postgresql import connected
from workers.engines.sql.database import ROWS_MAX
from workers.engines.sql.run.execute import QUERIES_MAX

pytestmark = pytest.mark.process

ENDLESS = "COPY (SELECT repeat('x', 500) FROM range(1000000000000)) TO STDOUT"
ROW_COUNT = 200


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), PATIENT, workers=2) as running:
        running.settings["sql.port"] = running.port + 9
        with connected(running.start()) as client:
            client.execute("CREATE TABLE t (id int PRIMARY KEY, c char(2))")
            client.execute(f"INSERT INTO t SELECT range, 'a' FROM range({ROW_COUNT})")
        yield running


def copied(client: psycopg.Connection[Any], text: str) -> list[bytes]:
    with client.cursor().copy(text) as copy:
        return [*map(bytes, copy)]


def test_more_rows_than_a_result_may_have_come_from_one_snapshot(node: Node) -> None:
    repeats = ROWS_MAX // ROW_COUNT + 1
    with connected(node) as reader, connected(node) as writer:
        connection = reader.pgconn
        connection.exec_(f"COPY (SELECT c FROM t, range({repeats})) TO STDOUT (HEADER)".encode())
        assert connection.get_copy_data(0)[1] == b"c\n"
        writer.execute("UPDATE t SET c = 'b'")
        assert all(connection.get_copy_data(0)[1] == b"a \n" for _ in range(repeats * ROW_COUNT))
        assert connection.get_copy_data(0)[0] == -1
        assert connection.get_result().command_tuples == repeats * ROW_COUNT
        assert connection.get_result() is None


def test_clients_that_do_not_read_hold_up_no_query(node: Node) -> None:
    with ExitStack() as stack:
        for _ in range(2 * QUERIES_MAX):
            stalled = stack.enter_context(closing(connected(node)))
            assert stalled.pgconn.exec_(ENDLESS.encode()).status == psycopg.pq.ExecStatus.COPY_OUT
        with connected(node) as client:
            assert client.execute("SELECT count(c) FROM t").fetchall() == [(ROW_COUNT,)]


def test_the_connection_outlives_an_error_after_some_rows(node: Node) -> None:
    with connected(node) as client:
        with pytest.raises(psycopg.errors.DivisionByZero):
            copied(client, "COPY (SELECT 1 / (range - 200000) FROM range(200001)) TO STDOUT")
        with pytest.raises(psycopg.errors.QueryCanceled), client.cursor().copy(ENDLESS) as copy:
            client.cancel()
            all(copy)
        assert copied(client, "COPY (SELECT id FROM t WHERE c = '') TO STDOUT (HEADER)") == [b"id\n"]
        assert len(copied(client, "COPY (SELECT * FROM t FOR UPDATE) TO STDOUT")) == ROW_COUNT
        assert len(client.execute("SELECT * FROM t").fetchall()) == ROW_COUNT
