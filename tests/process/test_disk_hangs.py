"""A disk that stops answering: nothing is acknowledged early, reads and health go on, writes return with the disk.

Needs root: an ext4 of its own is frozen, so that its syncs wait.
"""

import fcntl
import os
import re
import signal
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.loopfs import LoopFilesystem, unavailable
from tests.process.node import Node, retried, wait_for
from tools.support import live
from tools.support.cluster import LocalCluster
from tools.support.wire import Connection, ErrorReply

FIFREEZE = 0xC0045877
FITHAW = 0xC0045878
DEADLINE_MS = 500

pytestmark = [
    pytest.mark.process,
    pytest.mark.cluster,
    pytest.mark.skipif(bool(unavailable()), reason=unavailable() or "-"),
]


@contextmanager
def frozen(path: Path) -> Iterator[None]:
    """No write reaches the file system's disk in the block; what waits for one goes on after it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.ioctl(descriptor, FIFREEZE, 0)
        try:
            yield
        finally:
            fcntl.ioctl(descriptor, FITHAW, 0)
    finally:
        os.close(descriptor)


@pytest.fixture
def disk() -> Iterator[LoopFilesystem]:
    with closing(LoopFilesystem(512)) as filesystem:
        yield filesystem


@pytest.fixture(scope="module")
def cluster_disk() -> Iterator[LoopFilesystem]:
    with closing(LoopFilesystem(512)) as filesystem:
        yield filesystem


@pytest.fixture(scope="module")
def cluster(cluster_disk: LoopFilesystem, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Node 1 has its data on cluster_disk."""
    with three_nodes(tmp_path_factory.mktemp("cluster"), disk=cluster_disk.path) as running:
        yield running


def waits_for_disk(pid: int, thread_name: str) -> bool:
    """Whether a thread whose name starts like this is in an uninterruptible sleep."""
    return any(re.search(rf"\({thread_name}.*\) D ", stat) for stat in live.thread_files(pid, "stat").values())


def stuck_groups(node: Node) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics", timeout=10) as answer:
        rows = [line for line in answer.read().decode().splitlines() if line.startswith("nodedb_groups_stuck{")]
    return sum(float(row.rpartition(" ")[2]) for row in rows)


# Proves: S13, S14
def test_a_disk_that_hangs_delays_writes_and_nothing_else(disk: LoopFilesystem, tmp_path: Path) -> None:
    with Node(tmp_path, {"clients.deadline_ms": DEADLINE_MS}) as one:
        one.data_dir = disk.path / "data"
        one.start()
        client = one.client(retry=None)
        retried(lambda: client.set("old", "1"))
        with frozen(disk.path):
            with pytest.raises(redis.ResponseError, match=r"UNKNOWN|DEADLINE"):
                client.set("new", "1")
            with pytest.raises(redis.ResponseError, match=r"UNKNOWN|DEADLINE|OVERLOAD"):
                client.set("newer", "1")
            assert one.client().get("old") == b"1"
            with pytest.raises(redis.ResponseError, match="DEADLINE"):
                client.get("new")  # its write may still land
            with urllib.request.urlopen(f"http://127.0.0.1:{one.http_port}/livez", timeout=10) as answer:
                assert answer.status == 200
            wait_for(lambda: stuck_groups(one) > 0, "the groups to say that their disk does not answer")
        wait_for(lambda: stuck_groups(one) == 0, "the groups to move again")

        def written() -> bool:
            try:
                return bool(client.set("after", "1"))
            except redis.ResponseError:
                return False

        wait_for(written, "writes to go on once the disk answers")
        assert one.client().get("new") in (None, b"1")
        assert one.client().get("old") == b"1"


# Proves: S14
def test_readers_are_served_while_more_is_written_than_a_hanging_disk_leaves_room_for(
    disk: LoopFilesystem, tmp_path: Path
) -> None:
    """Each of 48 clients writes a MiB, of which the node gathers 32: all are told by the deadline what became of it."""
    with Node(tmp_path, {"clients.deadline_ms": 2000}) as one, ExitStack() as stack:
        one.data_dir = disk.path / "data"
        one.start()
        assert retried(lambda: one.client().set("old", "1"))
        links = [stack.enter_context(Connection(one.port)) for _ in range(48)]
        with frozen(disk.path):
            for number, link in enumerate(links):
                link.send(("SET", f"key:{number}", bytes(1 << 20)))
            with Connection(one.port, timeout_s=1.5) as client:
                assert client.call("GET", "old") == b"1"
            replies = [link.read() for link in links]
            kinds = {reply.kind for reply in replies if isinstance(reply, ErrorReply)}
            assert len(replies) == 48 and kinds == {"UNKNOWN", "OVERLOAD"}
            with Connection(one.port, timeout_s=1.5) as client:
                refused = client.call("SET", "new", "1")
                assert isinstance(refused, ErrorReply) and refused.kind == "OVERLOAD", "at once, while the disk hangs"

        def written() -> bool:
            with Connection(one.port) as client:
                return client.call("SET", "after", "1") == b"OK"

        wait_for(written, "writes to go on once the disk answers")


# Proves: P5
def test_a_write_that_was_durable_in_time_is_not_unknown_because_the_worker_stood_still(
    disk: LoopFilesystem, tmp_path: Path
) -> None:
    """Its append ends while the process does not run; then the deadline and the news of it wait side by side."""
    with Node(tmp_path, {"clients.deadline_ms": 1500}) as one:
        one.data_dir = disk.path / "data"
        one.start()
        client, worker = one.client(retry=None), one.pids()["worker-0"]
        retried(lambda: client.set("old", "1"))
        wire = client.connection_pool.get_connection()
        appender = "iou-wrk" if one.find_log("wal=uring") else "nodedb-worker"
        for number in range(3):
            with frozen(disk.path):
                wire.send_command("SET", f"key:{number}", "1")
                # SIGSTOP also stops io_uring's threads, so an append that has not begun would not end.
                wait_for(lambda: waits_for_disk(worker, appender), "the append to begin")
                os.kill(worker, signal.SIGSTOP)
            wait_for(lambda: not waits_for_disk(worker, appender), "the append to reach the disk")
            subprocess.run(["sync", "--file-system", disk.path], check=True)
            end = time.monotonic() + 1.6
            wait_for(lambda end=end: time.monotonic() > end, "the deadline to pass")
            os.kill(worker, signal.SIGCONT)
            assert wire.read_response() == b"OK"


# Proves: S13
def test_a_disk_that_is_slow_but_answers_leaves_no_write_unknown(disk: LoopFilesystem, tmp_path: Path) -> None:
    """Appends of a quarter of the deadline, one after the other: each write is answered by what became of it."""
    deadline_s = 8  # a stall of this process lengthens a freeze, which must still end before the deadline
    with Node(tmp_path, {"clients.deadline_ms": 1000 * deadline_s}) as one:
        one.data_dir = disk.path / "data"
        one.start()
        done = threading.Event()

        def slow() -> None:
            while not done.is_set():
                with frozen(disk.path):
                    done.wait(deadline_s / 4)
                done.wait(0.02)

        freezer = threading.Thread(target=slow)
        freezer.start()
        try:
            answers, end = [], time.monotonic() + 2 * deadline_s
            with one.client(retry=None) as client:
                while time.monotonic() < end or len(answers) < 100:
                    pipe = client.pipeline(transaction=False)
                    for number in range(20):
                        pipe.set(f"key:{number}", len(answers))
                    answers += pipe.execute(raise_on_error=False)
        finally:
            done.set()
            freezer.join()
        assert all(answer is True for answer in answers)


def test_clients_of_a_leader_whose_disk_hangs_now_and_then_wait(
    cluster_disk: LoopFilesystem, cluster: LocalCluster
) -> None:
    """For the disk or for the next leader: none is told of a full queue."""
    wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
    wrong, done, stop = list[str](), [0] * 12, threading.Event()

    def write(number: int) -> None:
        with redis.Redis(port=cluster.port(number % 3 + 1), retry=None, socket_timeout=20) as plain:
            while not stop.is_set():
                try:
                    plain.incr(f"count{number}")
                    done[number] += 1
                except redis.ResponseError as error:
                    wrong.append(str(error))

    writers = [threading.Thread(target=write, args=(number,)) for number in range(12)]
    for writer in writers:
        writer.start()
    try:
        for seconds in (0.4, 0.8, 1.2, 1.6, 2.0):
            with frozen(cluster_disk.path):
                stop.wait(seconds)
            before = tuple(done)
            # Each of them: a disk that hangs again before it has taken what waited has hung all the time.
            wait_for(lambda before=before: all(map(int.__gt__, done, before)), "every client to go on", 20)
    finally:
        stop.set()
        for writer in writers:
            writer.join()
    assert not wrong, wrong[:3]


def test_a_node_whose_disk_hangs_answers_probes(cluster_disk: LoopFilesystem, cluster: LocalCluster) -> None:
    """Control needs the disk only to store a change, such as the certificates of a cluster that has just formed."""

    def answers_during_a_hang() -> bool:
        end = time.monotonic() + 2.5  # two of control's ticks
        with frozen(cluster_disk.path), suppress(TimeoutError):
            while time.monotonic() < end:
                urllib.request.urlopen(f"http://127.0.0.1:{cluster.port(1, 1)}/livez", timeout=1).close()
            return True
        return False

    wait_for(answers_during_a_hang, "control to have stored all changes", 90)
