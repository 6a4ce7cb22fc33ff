"""At a planned stop, every command that is applied gets its reply."""
# Proves: M39, M45

import contextlib
import os
import random
import signal

import pytest

from tests.process.cluster import three_nodes
from tests.process.node import PATIENT, REPLY_S, Node, wait_for
from tests.process.pem import Authority
from tests.process.postgres_writers import login_error, open_session, postgres_writers
from tests.process.test_client_tls import TlsConnection, context, settings, tls_ports
from tests.process.test_leader_zones import names_master
from tests.process.test_safety import probe
from tests.process.writers import KINDS, Writer, create_table, writing
from tests.seeds import run_seed
from tools.support.cluster import SQL_PORT_OFFSET
from tools.support.wire import Connection, encode

pytestmark = pytest.mark.process

DRAIN_MS = 60_000
LATE = "the stop is overdue|child killed"
KEY_OF_WORKER = ("b", "a")


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("pem"))


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory, authority):
    tls = settings(authority, "both", tls_port=0, tls_worker_port=0)
    with Node(tmp_path_factory.mktemp("node"), PATIENT | tls | {"supervise.drain_ms": DRAIN_MS}, workers=2) as made:
        made.settings["sql.port"] = made.port + 9
        yield made


@pytest.fixture
def node(shared_node):
    return shared_node if shared_node.process else shared_node.start()


def wait_for_clean_exit(node):
    assert node.wait(REPLY_S) == 0
    assert not node.find_log(f"{LATE}|Traceback"), node.log()


def differences(writers, port):
    with Connection(port, REPLY_S) as link:
        return [line for writer in writers for line in writer.differences(link)]


def remaining_replies(link):
    replies = []
    with contextlib.suppress(ConnectionError):
        while True:
            replies.append(link.read())
    return replies


@pytest.mark.parametrize("trial", [0, *(pytest.param(number, marks=pytest.mark.slow) for number in range(1, 4))])
def test_the_stored_items_are_those_that_were_answered(node, authority, trial):
    rng = random.Random(f"{run_seed()} {trial}")
    writers = [Writer(kind, Connection(node.port, REPLY_S), rng) for kind in KINDS]
    writers += [Writer(kind, TlsConnection(tls_ports(node)[0], context(authority), REPLY_S), rng) for kind in KINDS]
    with Connection(node.port, REPLY_S) as operator:
        create_table(operator)
        sql_port = node.settings["sql.port"]
        writers += postgres_writers(sql_port, rng) + postgres_writers(sql_port, rng, "require")
        unfinished = open_session(sql_port)
        unfinished.execute("BEGIN")
        with writing(writers):
            if trial % 2:
                operator.send(("SHUTDOWN",))
            else:
                node.signal(signal.SIGTERM)
            wait_for(lambda: "is shutting down" in login_error(sql_port), "logins to be refused", REPLY_S)
            unfinished.execute(f"INSERT INTO items VALUES ('late', {trial}); COMMIT")
            wait_for_clean_exit(node)
        unfinished.close()
    assert differences(writers, node.start().port) == []
    assert [writer.errors for writer in writers if writer.errors] == []


def test_a_stop_waits_for_late_workers_and_late_readers_but_not_for_idle_clients(node):
    padding = bytes(1 << 20)
    with contextlib.ExitStack() as stack:

        def connect(port=node.worker_ports[0]):
            link = stack.enter_context(Connection(port, REPLY_S, receive_buffer=1 << 16))
            assert link.call("PING") == b"PONG"
            return link

        idle, blocked, subscriber, unfinished, late_reader, operator = (connect() for _ in range(6))
        writers = [connect(node.port) for _ in range(4)]  # the workers share them
        blocked.send(("BLPOP", f"{{{KEY_OF_WORKER[0]}}}:empty", 0))
        subscriber.call("SUBSCRIBE", "news")
        unfinished.socket.sendall(encode("PING")[:-1])
        late_reader.send(*[("ECHO", padding)] * 8, ("INCR", KEY_OF_WORKER[0]))
        late_reader.socket.sendall(encode("ECHO", padding)[:100])
        wait_for(lambda: idle.call("GET", KEY_OF_WORKER[0]), "the late reader's write")

        late_worker = node.pids()["worker-1"]
        os.kill(late_worker, signal.SIGSTOP)
        for writer in writers:
            writer.send(("INCR", KEY_OF_WORKER[0]), ("INCR", KEY_OF_WORKER[1]))
        wait_for(lambda: idle.call("GET", KEY_OF_WORKER[0]) != b"1", "a write to wait for the late worker")
        operator.send(("ECHO", padding), ("SHUTDOWN",), *[("ECHO", padding)] * 16)
        for link in (idle, blocked, subscriber, unfinished):
            assert remaining_replies(link) == []
        assert remaining_replies(operator) == [padding]
        late_reader.socket.sendall(padding * 16)  # more than the sockets hold
        assert remaining_replies(late_reader) == [padding] * 8 + [1]

        os.kill(late_worker, signal.SIGCONT)
        assert sorted(writer.read() for writer in writers) == [2, 3, 4, 5]
        assert sorted(writer.read() for writer in writers) == [1, 2, 3, 4]
        wait_for_clean_exit(node)


@pytest.mark.cluster
def test_commands_between_nodes_are_answered(tmp_path):
    """The stopping node forwards its clients' commands, and runs those of another node's."""
    rng = random.Random(run_seed())
    limits = {"SUPERVISE_DRAIN_MS": str(DRAIN_MS), "CLIENTS_DEADLINE_MS": "60000"}
    with three_nodes(tmp_path, workers=2, SQL_PORT="1", **limits) as cluster:
        with Connection(cluster.port(1), REPLY_S) as link:
            create_table(link)
        for stopping, staying in ((1, 2), (2, 3)):
            wait_for(lambda: not cluster.missing() and cluster.leaders_are_balanced(), "balanced leaders", 120)
            ports = cluster.port(stopping), cluster.port(staying)
            writers = [Writer(kind, Connection(port, REPLY_S), rng) for port in ports for kind in KINDS]
            writers += postgres_writers(cluster.port(stopping, SQL_PORT_OFFSET), rng)
            holder = open_session(cluster.port(stopping, SQL_PORT_OFFSET))
            holder.execute(f"SELECT pg_advisory_lock({stopping})")
            with contextlib.closing(holder), writing(writers):
                os.kill(cluster.pid(stopping), signal.SIGTERM)
                wait_for(lambda number=stopping: not cluster.pid(number), "the node to stop", REPLY_S)
            with open_session(cluster.port(staying, SQL_PORT_OFFSET)) as successor:
                assert successor.execute(f"SELECT pg_try_advisory_lock({stopping})").fetchone() == (True,)
            assert differences(writers, cluster.port(staying)) == []
            assert not cluster.node(stopping).find_log(LATE)
            cluster.spawn(stopping)
            wait_for(lambda: not cluster.missing(), "the node to be back", 120)


@pytest.mark.cluster
def test_a_node_is_unready_but_serves_before_it_stops(tmp_path):
    with three_nodes(tmp_path, SQL_PORT="1", CLIENTS_SENTINEL_PORT="1") as cluster:
        cluster.signal(3, signal.SIGTERM)
        cluster.settings |= {"NODEDB_SUPERVISE_UNREADY_MS": "60000", "NODEDB_CLIENTS_SENTINEL_MASTER": "each"}
        cluster.spawn(3)
        wait_for(lambda: not cluster.missing() and names_master(cluster, 3, 3), "node 3 to serve", 120)
        wait_for(lambda: probe(cluster, 1, "/stopz")[0] == 200, "node 1 to be spare", 120)

        os.kill(cluster.pid(3), signal.SIGTERM)
        wait_for(lambda: "drain" in cluster.readiness_problem(3), "node 3 to be unready", REPLY_S)
        assert not names_master(cluster, 3, 3)
        code, text = probe(cluster, 1, "/stopz")
        assert code == 503 and "node 3 running" in text
        with cluster.node(3).client() as client, open_session(cluster.port(3, SQL_PORT_OFFSET)) as session:
            assert client.set("key", "value")
            session.execute("CREATE TABLE late (id int PRIMARY KEY)")
        assert not cluster.node(3).find_log("msg=draining")

        cluster.signal(3, signal.SIGTERM)
        assert cluster.node(3).find_log("msg=draining") and not cluster.node(3).find_log("child killed")
