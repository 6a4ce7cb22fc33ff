"""Who leads a group, as operators and clients may ask for: it happens soon, and stays so."""

# Proves: M9

from collections.abc import Iterator

import pytest
import redis
from redis.cluster import ClusterNode

from tests.process.cluster import client, three_nodes
from tests.process.node import wait_for
from tools.support.cluster import Failed, LocalCluster, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with three_nodes(tmp_path_factory.mktemp("cluster")) as running:
        yield running


def leaders(cluster: LocalCluster, node: int) -> dict[int, int]:
    """Group → leader, as the node has it."""
    return {group.group: group.leader for group in cluster.document(node).replicas}


def test_a_group_is_led_by_whom_operators_name_until_they_say_otherwise(cluster: LocalCluster) -> None:
    with client(cluster) as one:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        first = ["--data-dir", str(cluster.data_dir(1))]
        before = leaders(cluster, 1)
        chosen = next(group for group, leader in before.items() if leader != 1)
        run_verb("group", "transfer", str(chosen), "1", *first)
        assert leaders(cluster, 1)[chosen] == 1 and one.set("key", "value")
        with pytest.raises(Failed, match="there is no node 9"):
            run_verb("group", "transfer", "0", "9", *first)
        with pytest.raises(Failed, match="they are 0 to 7"):
            run_verb("group", "transfer", "8", "1", *first)

        cluster.signal(1, 9)
        wait_for(lambda: leaders(cluster, 2)[chosen] in (2, 3), "somebody else to lead while it is away", 30)
        cluster.spawn(1)
        wait_for(lambda: not cluster.missing(), "it to be back", 30)
        wait_for(lambda: leaders(cluster, 2)[chosen] == 1, "what operators want to outlast that", 30)
        wait_for(lambda: "led as asked for" in run_verb("group", "list", *first).splitlines()[chosen + 1], "its remark")
        run_verb("group", "transfer", str(chosen), "--auto", *first)
        wait_for(lambda: leaders(cluster, 2) == before, "the leaders to be spread as they were", 30)


def test_a_replica_takes_over_from_its_master(cluster: LocalCluster) -> None:
    with client(cluster) as one:
        wait_for(cluster.leaders_are_balanced, "each node to lead its share", 30)
        first = ["--data-dir", str(cluster.data_dir(1))]
        with redis.Redis(port=cluster.port(1, 10)) as master:
            with pytest.raises(redis.ResponseError, match="You should send CLUSTER FAILOVER to a replica"):
                master.execute_command("CLUSTER FAILOVER")
            with pytest.raises(redis.ResponseError, match="without a majority"):
                master.execute_command("CLUSTER FAILOVER", "TAKEOVER")
        for group, leader in leaders(cluster, 1).items():
            if leader == 3:
                run_verb("group", "transfer", str(group), "1", *first)
        document = cluster.document(1)
        place = {node.number: int(node.clients.rpartition(":")[2]) + 10 for node in document.nodes}

        def replica() -> ClusterNode | None:
            one.nodes_manager.initialize()
            return next(iter(one.get_replicas()), None)

        wait_for(lambda: replica() is not None, "a node to lead nothing")
        with redis.Redis(port=place[3]) as third:
            wait_for(lambda: third.execute_command("ROLE")[0] == b"slave", "that node to know it")
            master_port = third.execute_command("ROLE")[2]
            taken = [g for g, leader in leaders(cluster, 1).items() if place[leader] == master_port]
            assert third.execute_command("CLUSTER FAILOVER") is True
        wait_for(lambda: {leaders(cluster, 1)[group] for group in taken} == {3}, "the replica to lead")
        for n in range(50):
            assert one.set(f"key{n}", n)
