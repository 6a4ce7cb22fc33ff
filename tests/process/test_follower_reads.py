"""READONLY at three real nodes: the connected node answers reads, while it knows that its values are as new as the
client wants them."""

import contextlib
import os
import re
import signal
import time
import urllib.request
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.cluster import LoadBalancingStrategy, RedisCluster
from redis.retry import Retry

from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tools.support.cluster import LocalCluster
from tools.support.wire import Connection, Reply

pytestmark = [pytest.mark.process, pytest.mark.cluster]

STALE_MS = 1500


def led_by(cluster: LocalCluster, node: int) -> bytes:
    """A key whose group that node leads."""
    with Connection(cluster.port(node, 10)) as link:
        return next(key for key in (b"key%d" % n for n in range(10_000)) if link.call("GET", key) is None)


# Proves: M1, M6, M20
def test_the_connected_node_answers_reads_until_they_would_be_too_old(tmp_path: Path) -> None:
    with three_nodes(tmp_path, READS_STALE_MS="60000") as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 60)
        replicas_answer(cluster)
        key = led_by(cluster, 2)
        with Connection(cluster.port(1, 10)) as link, redis.Redis(port=cluster.port(2)) as other:

            def read() -> Reply:
                return link.call("GET", key)

            other.set(key, 1)
            assert str(read()).startswith("MOVED")
            assert link.call("READONLY", "0") == b"OK" and str(read()).startswith("MOVED")
            assert (
                "up to 600000" in str(link.call("READONLY", "600001")) and str(link.call("READONLY", "x"))[:3] == "ERR"
            )
            assert link.call("READONLY", str(STALE_MS)) == b"OK"
            wait_for(lambda: read() == b"1", "node 1 to know how old its values are", 30)
            assert link.call("READWRITE") == b"OK" and str(read()).startswith("MOVED")
            link.call("READONLY", str(STALE_MS))
            stand_still(cluster, key, other)
            wait_for(lambda: read() == b"2", "node 1 to have heard of it", 30)
            for node in (2, 3):
                cluster.signal(node, signal.SIGKILL)
            gone = asked = time.monotonic()
            while read() == b"2":
                assert asked - gone <= STALE_MS / 1000, "nobody may answer such old values"
                time.sleep(0.02)
                asked = time.monotonic()
        with redis.Redis(port=cluster.port(1), retry=Retry(ConstantBackoff(0), 0)) as plain:
            plain.execute_command("READONLY", STALE_MS)
            with pytest.raises(redis.RedisError):
                plain.get(key)


def stand_still(cluster: LocalCluster, key: bytes, other: redis.Redis) -> None:
    """Node 3 does not know what was written meanwhile, and does not answer as if nothing had been."""
    with Connection(cluster.port(3, 10)) as link:
        link.call("READONLY", str(STALE_MS))
        wait_for(lambda: link.call("GET", key) == b"1", "node 3 to know how old its values are", 30)
        for pid in (pids := cluster.pids(3)):
            os.kill(pid, signal.SIGSTOP)
        wait_for(lambda: wrote(other, key), "the others to take a write", 30)
        time.sleep(STALE_MS / 1000)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
        assert link.call("GET", key) != b"1"


def wrote(client: redis.Redis, key: bytes) -> bool:
    with contextlib.suppress(redis.RedisError):
        return bool(client.set(key, 2))
    return False


def replicas_answer(cluster: LocalCluster) -> None:
    """Cluster clients that read from replicas say READONLY, and `[reads] stale_ms` says what that means."""
    host, port = cluster.clients[0].split(":")
    patient, any_copy = Retry(ConstantBackoff(0.2), 100), LoadBalancingStrategy.ROUND_ROBIN
    with RedisCluster(host=host, port=int(port), retry=patient, load_balancing_strategy=any_copy) as one:
        keys = [f"new{n}" for n in range(20)]
        before = served(cluster)
        assert len(one.get_primaries()) == 3, "each node leads something"
        for key in keys:
            one.set(key, key)

        def all_answer() -> bool:
            found = all(one.get(key) == key.encode() for key in keys)
            return found and all(now > then for now, then in zip(served(cluster), before, strict=True))

        wait_for(all_answer, "all nodes to have the keys, and to answer for others", 30)


def served(cluster: LocalCluster) -> list[float]:
    """By node the reads that it answered for groups led elsewhere."""
    texts = []
    for node in cluster.numbers:
        with urllib.request.urlopen(f"http://127.0.0.1:{cluster.port(node, 1)}/metrics") as answer:
            texts.append(answer.read().decode())
    return [sum(map(float, re.findall(r"^nodedb_stale_reads_total\S* (\S+)", text, re.MULTILINE))) for text in texts]
