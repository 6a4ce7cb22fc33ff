"""All nodes of a cluster that an old release left when it was killed start at once, and lose nothing.

killed_cluster.py had the releases write these directories. The logs differ in length, and transactions are open.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from nodedb_node.membership import levels
from tests.old_data import unpack
from tests.process.cluster import EQUAL
from tests.process.killed_cluster import ACKNOWLEDGED, KEYS, lists_of
from tests.process.node import BUSY_MACHINE, REPLY_S, retried, wait_for
from tools.support.cluster import LocalCluster, down, run_verb
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]

STORED_LEVELS = {"cluster-level-7": 7, "cluster-0.5": 9, "cluster-0.9": 13, "cluster-0.10-unfinished": 13}
WAIT_S = 120


def seeds_of(cluster: LocalCluster) -> dict[str, str]:
    """Returns the setting by which the nodes find each other, as their ports are not the stored ones."""
    return {"NODEDB_PEERS_SEEDS": ",".join(f"127.0.0.1:{cluster.port(node, 3)}" for node in cluster.numbers)}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three nodes that are not started yet."""
    nodes = LocalCluster(str(tmp_path), 3, 1, free_ports(400) - 100, "insecure", dict(BUSY_MACHINE))
    nodes.settings |= seeds_of(nodes)
    yield nodes
    down(nodes)


def check_and_extend_lists(client: redis.Redis, acknowledged: list[list[int]]) -> None:
    """Checks that the lists of a transaction are equal and have all that was acknowledged, then adds a number."""
    for writer, numbers in enumerate(acknowledged):
        keys = lists_of(writer)
        lists = [[*map(int, retried(lambda key=key: client.lrange(key, 0, -1)))] for key in keys]
        assert lists == [sorted({*lists[0], *numbers})] * len(keys)
        numbers.append(lists[0][-1] + 1)
        pipeline = client.pipeline()
        for key in keys:
            pipeline.rpush(key, numbers[-1])
        pipeline.execute()


def check_every_node(cluster: LocalCluster, acknowledged: list[list[int]]) -> None:
    for node in cluster.numbers:
        with redis.Redis(port=cluster.port(node), socket_timeout=REPLY_S) as client:
            check_and_extend_lists(client, acknowledged)
            assert [*map(int, client.mget(f"key:{number}" for number in range(KEYS)))] == [*range(KEYS)]
    options = "--peers", "insecure", "--timeout", "60", "--data-dir", str(cluster.data_dir(1))
    assert run_verb("hash", "compare", *options) == EQUAL


@pytest.mark.parametrize("name", STORED_LEVELS)
def test_a_killed_cluster_keeps_every_write_and_finishes_its_upgrade(cluster: LocalCluster, name: str) -> None:
    unpack(name, Path(cluster.directory))
    acknowledged = json.loads(Path(cluster.directory, ACKNOWLEDGED).read_text())
    cluster.up()
    wait_for(cluster.leaders_are_balanced, "each node to lead its share", WAIT_S)
    assert cluster.document(1).level == STORED_LEVELS[name]
    check_every_node(cluster, acknowledged)

    first = "--data-dir", str(cluster.data_dir(1))
    wait_for(lambda: "upgrade finish" in run_verb("node", "list", *first), "all nodes to report", WAIT_S)
    run_verb("upgrade", "finish", *first)
    wait_for(lambda: {cluster.document(node).level for node in cluster.numbers} == {levels.OWN}, "the level", WAIT_S)
    check_every_node(cluster, acknowledged)
