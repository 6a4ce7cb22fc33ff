"""Large results on a cluster whose slow syncs make every transfer last: commands that wait for one, and faults."""

import itertools
import select
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import StartError
from nodedb_node.routing.table import vshard_of_slot
from nodedb_node.rpc.orders import SplitGroup, SplitStarted
from tests.process.cluster import three_nodes
from tests.process.node import retried, wait_for
from tests.process.test_archive import restored, verb
from tests.process.test_large_results import WORDS, alone, in_multi
from tests.process.test_mirror import at, founded, new_node
from tools.support.cluster import LocalCluster
from tools.support.delays import InjectedDelays
from tools.support.wire import Connection, slot

pytestmark = [pytest.mark.process, pytest.mark.cluster]

COORDINATORS_KEY = next(key for key in map(str, itertools.count()) if vshard_of_slot(slot(key.encode())) == 0)


@pytest.fixture(scope="module")
def delays(tmp_path_factory):
    return InjectedDelays(tmp_path_factory.mktemp("delays"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, delays):
    class Delayed(LocalCluster):
        def environment(self, node):
            return super().environment(node) | delays.settings

    low = {"CLIENTS_STAGE_BYTES": "1024", "CLIENTS_COPY_BYTES_MAX": "0", "CLIENTS_DEADLINE_MS": "4000"}
    with three_nodes(tmp_path_factory.mktemp("slow"), kind=Delayed, **low) as started:
        wait_for(started.leaders_are_balanced, "leaders on all nodes", 120)
        yield started


def group_of(cluster, key):
    vshard = vshard_of_slot(slot(key.encode()))
    return next(row for row in cluster.overview(1).groups if row.vshards[0] <= vshard <= row.vshards[1])


def leader_of(cluster, key):
    return wait_for(lambda: cluster.places(cluster.document(1)).get(group_of(cluster, key).leader), "a leader", 120)


def split_group_of(cluster, key):
    row = group_of(cluster, key)

    def is_split():
        with suppress(StartError):  # the group is busy, or has been split
            AdminClient(data_dir=str(cluster.data_dir(1))).send_request(
                SplitGroup(row.group, row.vshards[0] + 1), SplitStarted
            )
        return group_of(cluster, key).vshards != row.vshards

    wait_for(is_split, "the split", 120)


def test_commands_that_wait_for_a_stored_result_outlast_their_deadline(cluster, delays):
    """While a sync takes more than an eighth of the deadline, chunks shrink to one page, so the transfer goes on."""
    coordinator = leader_of(cluster, COORDINATORS_KEY)
    with ExitStack() as stack:

        def connect(node):
            return stack.enter_context(Connection(cluster.port(node), 120))

        slow, neighbour, observer = connect(coordinator % 3 + 1), connect(coordinator % 3 + 1), connect(coordinator)
        retried(lambda: connect(coordinator).call("SADD", "a", *(b"%0500d" % i for i in range(3000))))
        ok = retried(lambda: connect(coordinator).call("SET", "{b}1", 1))
        waiting = {
            ("SCARD", "b"): 3000,
            ("SREM", "a", "absent"): 0,
            ("EXISTS", "a", "b"): 2,
            ("MSET", "{a}1", 1, "{b}1", 1): ok,
            ("EVAL", "return redis.call('scard', KEYS[1])", 1, "b"): 3000,
        }
        links = [(connect(node), command) for node in cluster.numbers for command in waiting]
        delays.set(200)
        stack.callback(delays.set, 0)
        slow.send(("SUNIONSTORE", "b", "a"))
        wait_for(lambda: b"page_requests:0" not in observer.call("INFO", "stats"), "the locks", 120)
        delays.set(510)
        for link, command in links:
            link.send(command)
        split_group_of(cluster, COORDINATORS_KEY)
        for _ in range(10):  # together they take longer than the deadline
            assert neighbour.call("SET", COORDINATORS_KEY, 1) == ok
        assert not select.select([slow.socket], [], [], 0)[0]
        delays.set(0)
        assert slow.read() == 3000
        assert [link.read() for link, _ in links] == [waiting[command] for _, command in links]


def test_a_planned_change_of_the_coordinator_fails_no_slow_transaction(cluster, delays):
    successor, stop = leader_of(cluster, COORDINATORS_KEY) % 3 + 1, threading.Event()

    def write(node):
        with Connection(cluster.port(node), 120) as link:
            while not stop.is_set():
                assert link.call("MSET", "{a}1", node, "{b}1", node) == b"OK"

    with ThreadPoolExecutor(3) as pool, ExitStack() as stack:
        delays.set(400)
        stack.callback(delays.set, 0)
        stack.callback(stop.set)
        writers = [pool.submit(write, node) for node in cluster.numbers]
        cluster.node(1).verb("group", "transfer", "0", str(successor))
        wait_for(lambda: leader_of(cluster, COORDINATORS_KEY) == successor, "the new coordinator", 120)
    for writer in writers:
        writer.result()


@contextmanager
def moving_list(cluster):
    """Moves a list between `a` and `b` all the time. Yields a function that waits until it has moved again."""
    stop, moves = threading.Event(), []
    store = "if redis.call('exists', KEYS[1]) == 1 then redis.call('sort', KEYS[1], 'store', KEYS[2]) end"

    def move():
        for node in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(cluster.numbers)):
            with suppress(OSError), Connection(cluster.port(node), 120) as link:
                link.call("RENAME", "a", "b")
                moves.append(link.call("EVAL", f"{store} return redis.call('del', KEYS[1])", 2, "b", "a"))

    def wait_for_move():
        seen = len(moves)
        wait_for(lambda: 1 in moves[seen:] or (mover.done() and mover.result()), "the list to move", 120)

    with ThreadPoolExecutor() as pool:
        mover = pool.submit(move)
        try:
            yield wait_for_move
        finally:
            stop.set()


def assert_one_whole_list(port):
    def read_both():
        replies = in_multi(link, ("LRANGE", "a", 0, -1), ("LRANGE", "b", 0, -1))
        return isinstance(replies, list) and replies

    with Connection(port, 120) as link:
        assert sorted(wait_for(read_both, "both keys", 120)) == [[], WORDS]


def test_a_moving_value_stays_whole_in_a_mirror_a_backup_a_split_and_a_crash(cluster, delays, tmp_path):
    here = "--data-dir", cluster.data_dir(1)
    with Connection(cluster.port(1), 120) as link:
        assert alone(link, ("FLUSHALL",), ("RPUSH", "a", *WORDS))[1] == len(WORDS)

    def start_mirror():
        founded(mirror, *verb("mirror", "token", *here).split()[2:])
        verb("mirror", "wait", "--timeout", 120, *at(mirror))

    def crash_leader_of(key):
        node = leader_of(cluster, key)
        cluster.signal(node, signal.SIGKILL)
        cluster.spawn(node)
        wait_for(lambda: not cluster.missing(), "the node to be back", 120)

    delays.set(30)
    with new_node(tmp_path / "mirror") as mirror:
        with moving_list(cluster) as wait_for_move:
            for step in (
                start_mirror,
                lambda: verb("backup", *here, tmp_path / "backup"),
                lambda: split_group_of(cluster, "b"),
                lambda: crash_leader_of("b"),
                lambda: crash_leader_of(COORDINATORS_KEY),
            ):
                step()
                wait_for_move()
                assert_one_whole_list(cluster.port(1))
                assert_one_whole_list(mirror.port)
        delays.set(0)
        verb("mirror", "wait", "--timeout", 120, *at(mirror))
        assert "1024 of 1024" in verb("mirror", "verify", *at(mirror))
    with restored(tmp_path / "restored", tmp_path / "backup") as node:
        assert_one_whole_list(node.port)
        verb("check", *at(node))
