"""Clients that know nothing of clusters, each connected to one node: they need not know who leads their keys."""

import threading
from pathlib import Path

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.node import wait_for
from tools.support.cluster import LocalCluster, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]


def test_transactions_of_any_node(tmp_path: Path) -> None:
    with three_nodes(tmp_path) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        for node in (1, 2, 3):
            with redis.Redis(port=cluster.port(node)) as one, redis.Redis(port=cluster.port(node % 3 + 1)) as other:
                for n in range(16):
                    key = f"{{{node}-{n}}}"
                    assert one.pipeline().set(key, 1).incrby(key, n).get(key).execute() == [
                        True,
                        n + 1,
                        b"%d" % (n + 1),
                    ]
                    assert one.mset({key: "a", key + "b": "b"}) and other.mget(key, key + "b") == [b"a", b"b"]
                    pipe = one.pipeline()
                    pipe.watch(key)
                    other.set(key, "changed")
                    pipe.multi()
                    pipe.set(key, "not done")
                    with pytest.raises(redis.WatchError):
                        pipe.execute()
                    assert one.transaction(lambda pipe, key=key: pipe.multi() or pipe.append(key, "!"), key) == [8]


def test_nobody_notices_that_leaders_change(tmp_path: Path) -> None:
    errors: list[str] = []
    done: dict[int, int] = {}
    over = threading.Event()

    def work(cluster: LocalCluster, node: int) -> None:
        with redis.Redis(port=cluster.port(node), retry=None, socket_timeout=20) as one:
            count = 0
            while not over.wait(0.005) and not errors:
                key = f"{node}-{count % 50}"
                try:
                    before = int(one.get(key) or 0)
                    assert one.incr(key) == before + 1
                    assert one.pipeline().incr(key).get(key).execute() == [before + 2, b"%d" % (before + 2)]
                    assert one.pipeline(transaction=False).decr(key).get(key).execute() == [
                        before + 1,
                        b"%d" % (before + 1),
                    ]
                except (redis.RedisError, AssertionError) as error:
                    errors.append(f"node {node}, round {count}: {error}")
                count += 1
            done[node] = count

    with three_nodes(tmp_path) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        threads = [threading.Thread(target=work, args=(cluster, node)) for node in (1, 2, 3)]
        for thread in threads:
            thread.start()
        first = ["--data-dir", str(cluster.data_dir(1))]
        for group, leader in [(group, leader) for leader in (1, 2, 3) for group in (0, 3, 6)]:
            run_verb("group", "transfer", str(group), str(leader), *first)
        over.set()
        for thread in threads:
            thread.join(30)
        assert not errors, errors
        with redis.Redis(port=cluster.port(2)) as one:
            for node, count in done.items():
                assert sum(int(value or 0) for value in one.mget([f"{node}-{n}" for n in range(50)])) == count
