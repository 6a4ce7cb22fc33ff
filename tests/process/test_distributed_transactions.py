"""Transactions on any keys of three real nodes: whole or not at all, at any node, whichever one is killed."""

import contextlib
import random
import threading
from collections import Counter
from pathlib import Path

import pytest
import redis

from tests.process.accounts import ACCOUNTS, OPENING, transfer
from tests.process.cluster import EQUAL, three_nodes
from tests.process.cluster import client as cluster_client
from tests.process.node import wait_for
from tests.seeds import chosen
from tools.support.cluster import LocalCluster, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]

KEYS = [f"account:{n}" for n in range(ACCOUNTS)]
MOVE = """
redis.call('set', KEYS[1], redis.call('get', KEYS[1]) - ARGV[2])
redis.call('set', ARGV[1], redis.call('get', ARGV[1]) + ARGV[2])
"""


def test_any_keys_at_any_node(tmp_path: Path) -> None:
    with three_nodes(tmp_path, workers=2) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        keys = [f"key{n}" for n in range(16)]
        other = redis.Redis(port=cluster.port(3))
        for node in cluster.numbers:
            one = redis.Redis(port=cluster.port(node))
            transactions(one, other, keys)
            assert one.sadd("{a}s", *"xyz") and one.sadd("{b}s", *"yz") and one.rpush("list", *"ab")
            assert one.sinterstore("both", "{a}s", "{b}s") == 2 and one.smembers("both") == {b"y", b"z"}
            assert one.lmove("list", "other") == b"a" and one.blmove("list", "other", 5) == b"b"
            assert one.lrange("other", 0, -1) == [b"a", b"b"]
            assert one.rpush("b", "near") and one.lmove("b", "f") == b"near", "two vShards of one group"
            assert (one.exists("b"), one.lrange("f", 0, -1)) == (0, [b"near"])
            assert one.pipeline().lmove("f", "b").eval("return 1", 1, "b").execute() == [b"near", 1]
            pipelines(one)
            for key in keys[:4]:  # the script names no key, and the transaction's other key may be led anywhere
                count = "return redis.call('incr', ARGV[1])"
                assert one.pipeline().eval(count, 0, key).set("beside", 1).execute() == [1, True]
            for key in keys:  # the leader of the declared key finds another key, and passes the script on
                one.eval("redis.call('set', KEYS[1], 1) redis.call('incr', ARGV[1])", 1, key, "found")
            assert one.get("found") == b"16"
            one.flushall()
        with cluster_client(cluster) as aware:
            for first in keys[:3]:  # a client that knows the cluster asks who leads the first key
                leader = aware.get_node_from_key(first)
                with redis.Redis(host=leader.host, port=int(leader.port)) as one:
                    transactions(one, other, [first, *(key for key in keys if key != first)])
        assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL


def pipelines(one: redis.Redis) -> None:
    """The operations of a pipeline are merged within one group, and over several."""
    for target in ("f", "elsewhere"):
        pipe = one.pipeline(transaction=False)
        for _ in range(10):
            pipe.lmove("b", target).lmove(target, "b").eval("return redis.call('llen', KEYS[1])", 1, "b")
        assert pipe.execute() == [b"near", b"near", 1] * 10


def transactions(one: redis.Redis, other: redis.Redis, keys: list[str]) -> None:
    assert one.mset(dict.fromkeys(keys, "1"))
    assert one.pipeline().incr(keys[0]).rename(keys[1], keys[2]).mget(keys[:3]).execute() == [
        *(2, True),
        [b"2", None, b"1"],
    ]
    assert one.pipeline().get(keys[0]).get(keys[3]).execute() == [b"2", b"1"]
    one.eval(MOVE, 1, keys[0], keys[3], 1)
    assert one.pipeline().eval(MOVE, 1, keys[0], keys[3], -1).mget(keys[0], keys[3]).execute() == [None, [b"2", b"1"]]
    for changes in (False, True):
        pipe = one.pipeline()
        pipe.watch(keys[0])
        pipe.watch(keys[5])
        pipe.multi()
        pipe.mset(dict.fromkeys(keys[3:], "done"))
        if changes:
            other.incr(keys[0])
            with pytest.raises(redis.WatchError):
                pipe.execute()
        else:
            assert pipe.execute() == [True]
    assert not one.msetnx({keys[0]: "x", "new": "x"}) and one.delete(keys[0], "new") == 1
    assert one.delete(*keys) == len(keys) - 2


# Proves: R18
def test_the_sum_of_accounts_stays_whichever_node_is_killed(tmp_path: Path) -> None:
    """Clients of all nodes move money, and see the sum at any moment."""
    done, wrong, stop = Counter[int](), list[int](), threading.Event()

    def work(cluster: LocalCluster, node: int, number: int) -> None:
        rng = random.Random(f"{chosen('run')} {node} {number}")
        while not stop.is_set():
            with (
                contextlib.suppress(redis.RedisError, OSError),  # of unknown outcome, as a node died
                redis.Redis(port=cluster.port(node), socket_timeout=10, retry=None) as one,
            ):
                while not stop.is_set():
                    with contextlib.suppress(redis.WatchError):
                        if rng.random() < 0.3:
                            one.pipeline().eval(MOVE, 1, *rng.sample(KEYS, 2), rng.randint(1, 50)).execute()
                        else:
                            transfer(one, rng)
                    if (total := sum(map(int, one.mget(KEYS)))) != ACCOUNTS * OPENING:
                        wrong.append(total)
                    done[node] += 1
            stop.wait(0.05)

    def go_on(cluster: LocalCluster, gone: int = 0) -> None:
        enough = {node: done[node] + 20 for node in cluster.numbers if node != gone}
        wait_for(lambda: all(done[node] >= count for node, count in enough.items()), "transfers at each node", 60)

    with three_nodes(tmp_path) as cluster:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        with redis.Redis(port=cluster.port(1)) as one:
            assert one.mset(dict.fromkeys(KEYS, OPENING))
        threads = [threading.Thread(target=work, args=(cluster, node, n)) for node in cluster.numbers for n in range(2)]
        for thread in threads:
            thread.start()
        try:
            for node in cluster.numbers:  # one of them leads the orders
                go_on(cluster)
                cluster.signal(node, 9)
                go_on(cluster, gone=node)
                cluster.spawn(node)
                wait_for(lambda: not cluster.missing(), "the lost node to be back", 60)
            go_on(cluster)
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        with redis.Redis(port=cluster.port(2)) as one:
            assert sum(map(int, one.mget(KEYS))) == ACCOUNTS * OPENING
        assert not wrong
        assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL
