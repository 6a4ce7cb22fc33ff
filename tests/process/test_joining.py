"""A cluster as its operators make and change it: nodes join one that runs, are replaced, and leave."""

import shutil
import signal
import time
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from nodedb_node.admin.status import StatusDocument
from nodedb_node.host.datadir import is_removed, read_member_list, read_node_identity
from tests.process.cluster import three_nodes
from tests.process.node import BUSY_MACHINE, wait_for
from tools.support.cluster import Failed, LocalCluster, down, run_verb
from tools.support.ports import free_ports

pytestmark = [pytest.mark.process, pytest.mark.cluster]


def numbers(document: StatusDocument) -> list[int]:
    return [node.number for node in document.nodes]


def says_that_it_was_removed(cluster: LocalCluster, node: int) -> None:
    cluster.spawn(node)
    line = f"nodedb-node: the node in {cluster.data_dir(node)} was removed from its cluster"
    wait_for(lambda: line in cluster.log_of(node) and not cluster.pid(node), "the removed node to say so and end", 90)


# Proves: M3, M4, M5, M11, M24, M41
def test_a_node_with_data_becomes_three_one_is_replaced_and_one_drained(tmp_path: Path) -> None:
    cluster = LocalCluster(str(tmp_path), 1, 2, free_ports(600) - 100, "mtls", dict(BUSY_MACHINE))
    first = ["--data-dir", str(cluster.data_dir(1))]

    def token(uses: int) -> list[str]:
        return run_verb("token", "create", "--uses", str(uses), *first).split()[2:]

    def audit_of_node_1() -> str:
        try:
            return run_verb("token", "audit", "--data-dir", str(cluster.data_dir(2)))
        except Failed:  # node 2 may still list the removed node
            return ""

    def whole() -> bool:
        """Every group has a member to lose, as far as node 1 leads it."""
        led = [group.can_lose for group in cluster.document(1).replicas if group.can_lose is not None]
        return all(led)

    try:
        cluster.up()
        with redis.Redis(port=cluster.port(1)) as one:
            for n in range(100):
                one.set(f"before{n}", n)
            one.execute_command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read")
        line = token(2)
        for node in (2, 3):
            cluster.spawn(node, *line)
        cluster.nodes = 3
        wait_for(lambda: not cluster.missing(), "three nodes with all their replicas", 60)
        with redis.Redis(port=cluster.port(3), username="reader", password="pw") as third:
            assert third.get("before7") == b"7", "a user of the first node reads by the third"

        lost = next(node.number for node in cluster.document(3).nodes if node.here)
        with pytest.raises(Failed, match="join another node first"):
            run_verb("node", "drain", str(lost), *first)
        with pytest.raises(Failed, match="hands its groups over first"):
            run_verb("node", "remove", str(lost), *first)
        cluster.signal(3, signal.SIGKILL)
        wait_for(lambda: any(node.reached == 0 for node in cluster.document(1).nodes), "the silence to show", 20)
        run_verb("node", "remove", str(lost), *first)
        cluster.spawn(4, *line)
        with pytest.raises(Failed, match="used up"):
            cluster.wait_until_serving(4, time.monotonic() + 30)
        audit = wait_for(audit_of_node_1, "node 2 to fetch the audit records", 60)
        assert audit.count("admitted as node") == 2 and "refused: this token was used up" in audit
        line = token(2)
        for node in (4, 5):
            cluster.spawn(node, *line)
        wait_for(lambda: len(cluster.document(1).nodes) == 4 and whole(), "every group to have three members", 60)
        holders = (1, 2, 4, 5)
        said = "its rows are deleted"
        wait_for(lambda: any(said in cluster.log_of(node) for node in holders), "copies that moved to be deleted", 60)
        says_that_it_was_removed(cluster, 3)

        run_verb("node", "drain", "1", "--data-dir", str(cluster.data_dir(4)))
        wait_for(lambda: not cluster.pid(1), "the drained node to end", 60)
        wait_for(lambda: 1 not in numbers(cluster.document(4)), "the others to know")
        says_that_it_was_removed(cluster, 1)
        assert "msg=ready" not in cluster.log_of(1), "a drained node knows it without asking"

        cluster.signal(5, signal.SIGTERM)
        wait_for(lambda: not cluster.pid(5), "a node to end that will start on another port", 30)
        cluster.spawn(5, "--port", str(cluster.port(6)))
        moved = f"127.0.0.1:{cluster.port(6)}"
        wait_for(lambda: moved in [node.clients for node in cluster.document(4).nodes], "its new port to be known", 30)
        with redis.Redis(port=cluster.port(6)) as last:
            assert [last.get(f"before{n}") for n in range(100)] == [b"%d" % n for n in range(100)]
    finally:
        cluster.nodes = 5
        down(cluster)


# Proves: M46, R20
def test_one_node_is_enough_to_go_on_from_a_backup_or_after_the_loss_of_the_others(tmp_path: Path) -> None:
    cluster = LocalCluster(str(tmp_path), 3, 2, free_ports(600) - 100, "mtls", dict(BUSY_MACHINE))

    def holds(node: int) -> None:
        with redis.Redis(port=cluster.port(node), username="reader", password="pw") as one:
            assert [one.get(f"key{n}") for n in range(100)] == [b"%d" % n for n in range(100)]

    try:
        cluster.up()
        with redis.Redis(port=cluster.port(1)) as one:
            for n in range(100):
                one.set(f"key{n}", n)
            one.execute_command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@all")
        run_verb("backup", str(tmp_path / "backup"), "--data-dir", str(cluster.data_dir(2)))
        cluster.signal(3, signal.SIGKILL)
        with redis.Redis(port=cluster.port(1), retry=Retry(ConstantBackoff(0.2), 300, (redis.RedisError,))) as one:
            assert one.set("after node 3", 1)
        for node in (1, 2):
            cluster.signal(node, signal.SIGKILL)
        run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(cluster.data_dir(4)))
        cluster.spawn(4)
        cluster.wait_until_serving(4, time.monotonic() + 30)
        holds(4)

        copy = str(shutil.copytree(cluster.data_dir(1), cluster.data_dir(6), ignore=shutil.ignore_patterns("*.sock")))
        before = read_member_list(copy)
        assert "nothing was changed" in run_verb("clone", "--data-dir", copy) and read_member_list(copy) == before
        run_verb("clone", "--yes", "--data-dir", copy)
        after = read_member_list(copy)
        assert before and after and len(after.nodes) == 1 and after.lane_epoch == before.lane_epoch + 1
        assert after.folders[-1] not in before.folders and read_node_identity(copy).folders == after.folders

        third = str(cluster.data_dir(3))
        assert "nothing was changed" in run_verb("recover", "--data-dir", third)
        with pytest.raises(Failed, match="another cluster, or to one that was recovered"):
            run_verb("recover", "--yes", "--data-dir", third, "--also", str(cluster.data_dir(4)))
        run_verb("recover", "--yes", "--data-dir", third, "--also", str(cluster.data_dir(1)))
        assert is_removed(str(cluster.data_dir(1)))
        cluster.spawn(3)
        cluster.wait_until_serving(3, time.monotonic() + 30)
        holds(3)
        with redis.Redis(port=cluster.port(3)) as one:
            assert one.get("after node 3") == b"1"
        cluster.spawn(5, *run_verb("token", "create", "--data-dir", third).split()[2:])
        cluster.wait_until_serving(5, time.monotonic() + 30)
        wait_for(lambda: len(cluster.document(5).nodes) == 2, "the new node to be told of both", 20)
        holds(5)
    finally:
        cluster.nodes = 5
        down(cluster)


def test_a_member_without_its_volume_stops_and_returns_with_it(tmp_path: Path) -> None:
    with three_nodes(tmp_path) as cluster:
        cluster.signal(3, signal.SIGTERM)
        volume = cluster.data_dir(3).rename(tmp_path / "volume")
        for _ in range(2):  # the second start is refused at once
            cluster.spawn(3)
            wait_for(lambda: "mount that member's volume" in cluster.log_of(3) and not cluster.pid(3), "it to end", 90)
        assert "worker serves" not in cluster.log_of(3)
        shutil.rmtree(cluster.data_dir(3))
        volume.rename(cluster.data_dir(3))
        cluster.spawn(3)
        wait_for(lambda: not cluster.missing(), "the member to be back", 90)
