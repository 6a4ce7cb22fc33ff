"""Three real nodes as clients of a cluster meet them: one database, whoever leads."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

from tests.process.cluster import EQUAL, client, three_nodes
from tests.process.loopfs import MIB, LoopFilesystem, unavailable
from tests.process.node import wait_for
from tests.seeds import run_seed
from tools.support.cluster import ROOT, run_verb
from tools.support.node import alive
from tools.support.wire import Connection

MASTERS = RedisCluster.PRIMARIES
pytestmark = [pytest.mark.process, pytest.mark.cluster]

DISK_MIB = 512
FLOOR_MIB = 64


# Proves: R18, M4, M21, M29, M31, M42
def test_a_cluster_client_keeps_its_keys_through_the_loss_of_a_node(tmp_path: Path) -> None:
    with three_nodes(tmp_path, workers=2) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        keys = [f"key{n}" for n in range(60)]
        with client(cluster) as one:
            for key in keys:
                assert one.set(key, key)
            assert one.dbsize(target_nodes=MASTERS) == len(keys) == len(list(one.scan_iter()))
            for node in cluster.numbers:
                with redis.Redis(port=cluster.port(node)) as plain, plain.pipeline(transaction=False) as pipe:
                    for key in keys:
                        pipe.append(key, str(node)).get(key)
                    assert plain.execute_command("WAIT", 1, 0) == 1, "another node has each answered write"
                    seen = [f"{key}123"[: len(key) + node].encode() for key in keys]
                    assert pipe.execute()[1::2] == seen, "the shared port serves what other nodes lead, in order"
            with redis.Redis(port=cluster.port(1)) as plain:
                assert plain.mget("none", *keys) == [None, *(f"{key}123".encode() for key in keys)]
                assert plain.exists("none", *keys, keys[0]) == len(keys) + 1
                assert plain.mset({"{a}1": 1, "{a}2": 2}) and plain.delete("{a}1", "none", "{a}2") == 2
            with redis.Redis(port=cluster.port(3)) as plain, plain.pubsub() as listener:
                listener.subscribe("news")
                listener.psubscribe("new*")
                assert [listener.get_message(timeout=5)["type"] for _ in range(2)] == ["subscribe", "psubscribe"]
                for node in cluster.numbers:
                    with redis.Redis(port=cluster.port(node)) as other:
                        other.publish("news", f"of {node}")
                    heard = [listener.get_message(timeout=5) for _ in range(2)]
                    assert [(one["type"], one["data"]) for one in heard if one] == [
                        ("message", b"of %d" % node),
                        ("pmessage", b"of %d" % node),
                    ]
            for node in cluster.numbers:
                with redis.Redis(port=cluster.port(node)) as plain:
                    assert plain.dbsize() == len(keys), "the shared port speaks for the whole database"
            checked = subprocess.run(
                ["redis-cli", "--cluster", "check", f"127.0.0.1:{cluster.port(2, 10)}"],
                capture_output=True,
                text=True,
                check=False,
            )
            assert checked.returncode == 0 and "All 16384 slots covered" in checked.stdout, checked.stdout
            lost = max(cluster.numbers, key=cluster.count_led_groups().__getitem__)
            cluster.signal(lost, 9)
            for key in keys:
                assert one.get(key) == f"{key}123".encode()
                assert one.set(key, b"again")
            left = next(node for node in cluster.numbers if node != lost)
            with redis.Redis(port=cluster.port(left)) as plain:
                assert plain.dbsize() == len(keys) == len(set(plain.scan_iter())) == len(plain.keys())
            cluster.spawn(lost)
            wait_for(lambda: not cluster.missing(), "the lost node to be back", 30)
            assert one.get(keys[0]) == b"again"
            wait_for(lambda: cluster.document(2).nodes_to_lose == 1, "any node to be one that may fail", 20)
            equal = run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(lost)))
            assert equal == EQUAL
            with redis.Redis(port=cluster.port(left)) as plain:
                assert plain.flushall() and plain.dbsize() == 0
            assert one.dbsize(target_nodes=MASTERS) == 0


# Proves: R35
def test_transactions_go_on_while_the_coordinators_node_lacks_a_worker(tmp_path: Path) -> None:
    with three_nodes(tmp_path, workers=2) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        node = cluster.places(cluster.document(1))[cluster.overview(1).groups[0].leader]
        pid = next(row.pid for row in cluster.document(node).processes if row.name == "worker-1")
        os.kill(pid, signal.SIGSTOP)
        try:
            with Connection(cluster.port(node % 3 + 1), 120) as link:
                assert link.call("MSET", *(word for n in range(50) for word in (f"key{n}", n))) == b"OK"
            assert alive(pid), "the transaction has waited until the worker was replaced"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


def test_a_node_says_whom_it_lacks_and_all_find_each_other_at_other_places(tmp_path: Path) -> None:
    with three_nodes(tmp_path) as cluster:
        for node in (2, 3):
            cluster.signal(node, 9)

        def refusal() -> str:
            with redis.Redis(port=cluster.port(1), retry=Retry(ConstantBackoff(0), 0)) as plain:
                try:
                    plain.set("k", "v")
                except (redis.RedisError, OSError) as error:
                    return str(error)
            return ""

        wait_for(lambda: "needs 2 of 3 nodes, and node 2 and node 3 cannot be reached" in refusal(), "a refusal", 20)
        wait_for(lambda: "groups have no leader" in cluster.readiness_problem(1), "unready")
        cluster.signal(1, 9)
        cluster.base_port += 15  # nobody is where anybody was
        cluster.up()
        with redis.Redis(port=cluster.port(1)) as plain:
            assert plain.set("k", "v")
        wait_for(lambda: cluster.document(2).nodes[0].clients.endswith(f":{cluster.port(1)}"), "the list to follow")


# Proves: S6
@pytest.mark.skipif(bool(unavailable()), reason=unavailable() or "-")
def test_a_full_disk_of_one_member_stops_nobody(tmp_path: Path) -> None:
    """It leads no more, and what it led goes on elsewhere; when there is space again it has everything."""
    disk = LoopFilesystem(DISK_MIB)
    sizes = {"WAL_FLOOR_BYTES": str(FLOOR_MIB * MIB), "WAL_SEGMENT_BYTES": str(20 * MIB)}
    try:
        with three_nodes(tmp_path, disk=disk.path, **sizes) as cluster, client(cluster) as one:
            ballast = disk.path / "ballast"
            with ballast.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, disk.free_bytes() - FLOOR_MIB * MIB // 2)
            wait_for(lambda: (led := cluster.count_led_groups(1)) and not {0, 1} & led.keys(), "the others to lead", 20)
            for n in range(100):
                assert one.set(f"key{n}", n)
            ballast.unlink()
            wait_for(lambda: not cluster.missing(), "all to serve", 20)
            wait_for(lambda: cluster.document(2).nodes_to_lose == 1, "any node to be one that may fail", 20)
            equal = run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(2)))
            assert equal == EQUAL
    finally:
        disk.close()


# Proves: R21
def test_a_drill_of_all_faults_finds_nothing(tmp_path: Path) -> None:
    """Kill, pause, wipe, partition, transfer, replace, restart: histories are linearizable, replicas equal."""
    words = [sys.executable, "-m", "tools.drilling.drill", "mixed", "--times", "10", "--no-sql", "--no-arrays"]
    words += ["--no-graphs", "--clients", "4", "--seed", str(run_seed()), "--dir", str(tmp_path / "drill")]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


# Proves: R19
def test_a_node_that_restarts_refuses_nobody(tmp_path: Path) -> None:
    """Clients of all nodes write on; where their connection ends, the next one takes over."""
    with three_nodes(tmp_path, workers=2) as cluster:
        wrong, stop = list[str](), threading.Event()

        def write(number: int) -> None:
            node = number
            while not stop.is_set():
                with contextlib.suppress(redis.ConnectionError), redis.Redis(port=cluster.port(node % 3 + 1)) as plain:
                    while not stop.is_set():
                        try:
                            plain.incr(f"count{number}")
                        except redis.ResponseError as error:
                            wrong.append(str(error))
                node += 1

        writers = [threading.Thread(target=write, args=(number,)) for number in range(6)]
        for writer in writers:
            writer.start()
        try:
            for node in (1, 2):
                cluster.signal(node, signal.SIGTERM)
                wait_for(lambda node=node: not cluster.pid(node), "the node to end", 20)
                cluster.spawn(node)
                wait_for(lambda: not cluster.missing(), "it to be back", 30)
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        assert not wrong, wrong[:3]
