"""The shared port and the PostgreSQL port spread their connections evenly, and still act as one server."""

import os
import signal
import socket
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import psycopg
import pytest
import redis

from tests.process.node import Node, wait_for
from tests.process.test_postgresql import BIKES, again, connected, rows
from tools.support import live
from workers.engines.sql.pgwire.server import RESERVED_CONNECTIONS

pytestmark = pytest.mark.process

WORKERS, CONNECTIONS_MAX = 2, 8


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node"), workers=WORKERS) as running:
        running.settings |= {"sql.port": running.port + 9, "sql.connections_max": CONNECTIONS_MAX}
        with connected(running.start()) as client:
            assert [*sql_processes(running)] == [0], "a node without tables needs one SQL process"
            again(lambda: client.execute(BIKES))
        yield running


def sql_processes(node: Node) -> dict[int, int]:
    children = (one for n in range(WORKERS) for one in live.children(node.pids()[f"worker-{n}"]).items())
    return {int(name[-1]): pid for pid, name in children if name.startswith("nodedb-sql-")}


def socket_owners(node: Node) -> dict[int, list[int]]:
    """The workers whose SQL processes have sockets of the port, by the client's port. Listening sockets have 0."""
    table = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    port = f":{node.settings['sql.port']:04X}"
    peers = {f"socket:[{row[9]}]": int(row[2][-4:], 16) for row in table if row[1].endswith(port)}
    owners = dict[int, list[int]]()
    for worker, pid in sql_processes(node).items():
        for fd in Path(f"/proc/{pid}/fd").glob("*"):
            with suppress(OSError, KeyError):
                owners.setdefault(peers[os.readlink(fd)], []).append(worker)
    return owners


@pytest.fixture
def clients(node: Node) -> Iterator[list[psycopg.Connection]]:
    """A connection to each worker's SQL process, and no others."""
    wait_for(lambda: socket_owners(node) == {0: [0, 1]}, "both processes to listen", 90)
    with ExitStack() as held:
        found = dict[int, psycopg.Connection]()

        def connect() -> bool:
            before, client = socket_owners(node).keys(), connected(node)
            held.callback(client.close)
            owners = [one for port, of in socket_owners(node).items() if port not in before for one in of]
            if len(owners) != 1 or found.setdefault(owners[0], client) is not client:
                client.close()
            return len(found) == WORKERS

        wait_for(connect, "a connection to each process", 90)
        yield [found[worker] for worker in range(WORKERS)]


def test_each_new_client_goes_to_the_worker_with_the_fewest(node: Node) -> None:
    def stays_even() -> bool:
        with ExitStack() as held:
            counts = Counter[int]()
            for _ in range(80):
                counts[held.enter_context(node.client()).client_id() >> 40] += 1
                if abs(counts[0] - counts[1]) > 1:
                    return False
        return True

    wait_for(stays_even, "even shares", 60)  # a worker that gets no CPU for a second is passed over


def test_the_limit_and_client_kill_cover_all_processes(node: Node, clients: list[psycopg.Connection]) -> None:
    clients += [connected(node) for _ in range(CONNECTIONS_MAX - WORKERS)]
    with node.client() as admin:
        admin.execute_command("ACL SETUSER app on nopass +sql")
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            psycopg.connect(clients[0].info.dsn, user="app")
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            for _ in range(WORKERS * RESERVED_CONNECTIONS + 1):
                clients.append(psycopg.connect(clients[0].info.dsn))
        assert len(clients) >= CONNECTIONS_MAX + RESERVED_CONNECTIONS, "administrators have a reserve"
        assert admin.client_kill_filter(user="default") >= CONNECTIONS_MAX
    for client in clients:
        with pytest.raises(psycopg.OperationalError):
            client.execute("SELECT 1")


def test_client_kill_does_not_deny_its_effect_when_a_process_hangs(
    node: Node, clients: list[psycopg.Connection]
) -> None:
    os.kill(hanging := sql_processes(node)[1], signal.SIGSTOP)
    try:
        with node.client() as admin, pytest.raises(redis.ResponseError, match=r"^UNKNOWN an SQL process"):
            admin.client_kill_filter(user="default")
    finally:
        os.kill(hanging, signal.SIGCONT)
    assert socket_is_closed(clients[0])


def test_a_slow_catalog_query_reports_its_timeout(clients: list[psycopg.Connection]) -> None:
    clients[0].execute("SELECT count(*) FROM pg_type")  # so that the time is not spent on building the catalog
    clients[0].execute("SET statement_timeout = 300")
    with pytest.raises(psycopg.errors.QueryCanceled, match="statement timeout"):
        clients[0].execute("SELECT max(n % typlen) FROM pg_type, generate_series(1, 1000000000000) AS numbers(n)")


def test_a_large_catalog_query_reports_its_own_memory_limit(clients: list[psycopg.Connection]) -> None:
    tables = ", ".join(f"pg_type {alias}" for alias in "abcdefgh")
    with pytest.raises(psycopg.errors.OutOfMemory, match="system catalog may use only 64MB"):
        clients[0].execute(f"SELECT max(a.oid + f.oid) FROM {tables}")


def test_a_cancel_request_finds_its_process(node: Node, clients: list[psycopg.Connection]) -> None:
    with connected(node), ThreadPoolExecutor() as pool:  # all requests go to the process without this one
        for holder, waiter in (clients, clients[::-1]):
            rows(holder, "SELECT pg_advisory_lock(1)")
            waiter.execute("SET lock_timeout = '60s'")
            waiting = pool.submit(waiter.execute, "SELECT pg_advisory_lock(1)")
            while not wait([waiting], timeout=0.1).done:  # a request before the statement has no effect
                waiter.cancel_safe()
            assert isinstance(waiting.exception(), psycopg.errors.QueryCanceled)
            rows(holder, "SELECT pg_advisory_unlock(1)")


def test_a_crash_frees_its_locks_and_spares_other_connections(node: Node, clients: list[psycopg.Connection]) -> None:
    survivor, victim = clients
    rows(victim, "SELECT pg_advisory_lock(2)")
    os.kill(sql_processes(node)[1], signal.SIGKILL)
    with ExitStack() as held:
        for _ in range(CONNECTIONS_MAX - 1):
            held.enter_context(connected(node))
    survivor.execute("SELECT pg_advisory_lock(2)")


def test_a_lock_has_one_holder_after_the_lock_table_restarts(node: Node, clients: list[psycopg.Connection]) -> None:
    holder = clients[1]
    rows(holder, "SELECT pg_advisory_lock(3)")
    os.kill(node.pids()["worker-0"], signal.SIGKILL)
    wait_for(lambda: socket_is_closed(clients[0]), "the end of worker 0", 60)
    with connected(node) as rival:
        assert rows(rival, "SELECT pg_try_advisory_lock(3)") == [(False,)] or socket_is_closed(holder)


def socket_is_closed(client: psycopg.Connection) -> bool:
    with suppress(psycopg.OperationalError):
        client.execute("SELECT 1")
    return client.closed


@contextmanager
def restart_with_worker_1_held(node: Node) -> Iterator[None]:
    node.stop()
    node.start(wait=False)
    held = wait_for(lambda: node.pids().get("worker-1"), "worker 1 to start", 90)
    os.kill(held, signal.SIGSTOP)
    try:
        node.wait_log('process=worker-0 msg="worker serves"', 90)
        yield
    finally:
        os.kill(held, signal.SIGCONT)


def test_a_worker_that_starts_slowly_keeps_no_client_out(node: Node) -> None:
    with restart_with_worker_1_held(node), node.client() as client:
        assert client.ping()


def test_a_starting_node_tells_a_load_balancer_to_keep_its_clients(node: Node) -> None:
    def status_of(path: str) -> int | None:
        with suppress(httpx.TransportError):
            return httpx.get(f"http://127.0.0.1:{node.http_port}{path}", timeout=60).status_code

    with restart_with_worker_1_held(node):
        wait_for(lambda: status_of("/readyz?transient-404") == 404, "the status of a node in transition")
        assert status_of("/readyz") == 503


def test_pools_that_reconnect_during_a_start_are_spread(node: Node) -> None:
    def is_spread_after_restart() -> bool:
        with ExitStack() as held:
            with restart_with_worker_1_held(node):
                plain = [held.enter_context(socket.create_connection(("127.0.0.1", node.port))) for _ in range(8)]
            for _ in range(CONNECTIONS_MAX // 2):
                held.enter_context(connected(node))
            processes = {owners[0] for port, owners in socket_owners(node).items() if port}
            for link in plain:
                link.sendall(b"CLIENT ID\r\n")
            return {int(link.recv(99)[1:]) >> 40 for link in plain} == processes == {0, 1}

    wait_for(is_spread_after_restart, "even shares", 180)  # a process that needs seconds longer is not waited for
