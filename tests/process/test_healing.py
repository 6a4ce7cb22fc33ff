"""Damaged replicas are refilled from the other nodes, while clients get right answers or errors."""

# Proves: R31, S26, S27

import mmap
import os
import random
import re
import shutil
import signal
import time
from contextlib import contextmanager, suppress
from itertools import cycle

import pytest
import redis

from nodedb_node.native.kernels import slot_of_key
from tests.process.cluster import EQUAL, three_nodes
from tests.process.node import retried, wait_for
from tools.drilling.disks import damage_all, wait_healed
from tools.support import damage
from tools.support.cluster import Failed, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]

VALUES = {b"key:%d" % n: b"value of %05d;" % n * 20 for n in range(3000)}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with filled_cluster(tmp_path_factory.mktemp("healing")) as made:
        yield made


@contextmanager
def filled_cluster(directory):
    with three_nodes(directory, STORE_DIRTY_BYTES_MAX="65536", WAL_JOURNAL="on") as made:
        wait_for(lambda: all(reply is True for reply in run_on_all(made, 1, "SET", VALUES.get)), "the keys")
        wait_for(lambda: all(stored_rows(made, node) > 2000 for node in made.numbers), "checkpoints", 120)
        yield made


def store_of(cluster, node):
    return damage.store_directories(cluster.data_dir(node))[0]


def stored_rows(cluster, node):
    with damage.list_row_locations(store_of(cluster, node)) as rows:
        return len(rows)


def run_on_all(cluster, node, command, *arguments):
    with suppress(redis.ConnectionError), redis.Redis(port=cluster.port(node), retry=None, socket_timeout=90) as client:
        pipeline = client.pipeline(transaction=False)
        for key in VALUES:
            pipeline.execute_command(command, key, *(argument(key) for argument in arguments))
        return pipeline.execute(raise_on_error=False)
    return [redis.ConnectionError()] * len(VALUES)


def serves_all(cluster, node):
    """The write changes no byte, but every replica has to read the row for it."""
    run_on_all(cluster, node, "SETRANGE", lambda _: 0, lambda _: b"v")
    pairs = list(zip(run_on_all(cluster, node, "GET"), VALUES.values(), strict=True))
    assert all(reply == value or isinstance(reply, redis.RedisError) for reply, value in pairs)
    return all(reply == value for reply, value in pairs)


def heals(cluster, *nodes):
    for node in nodes:
        cluster.spawn(node)
    wait_for(lambda: serves_all(cluster, nodes[0]), "all keys to be served", 180)
    for node in nodes:
        wait_healed(cluster, node)
    assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL


def test_every_node_is_damaged_and_some_groups_twice(cluster):
    for node in cluster.numbers:
        cluster.signal(node, signal.SIGKILL)
    for node, groups in {1: (0, 1, 6), 2: (2, 3, 6, 0), 3: (4, 5)}.items():
        for group in groups:
            vshards = range(128 * group, 128 * group + 128) if group else range(1)
            assert damage.flip_bit(store_of(cluster, node), random.Random(node), vshards) is not None
    heals(cluster, 1, 2, 3)
    assert all("a replica is damaged" in cluster.log_of(node) for node in cluster.numbers)


def test_zeroed_pages_that_a_node_meets_before_it_is_ready(cluster):
    cluster.signal(2, signal.SIGKILL)
    with damage.list_row_locations(store_of(cluster, 2)) as rows:  # every start reads the shared documents in vShard 0
        pages = {row.key.start // mmap.PAGESIZE for row in rows if row.vshard in (0, 700)}
    for page in pages:
        damage.overwrite(store_of(cluster, 2) / "data.mdb", page * mmap.PAGESIZE, bytes(mmap.PAGESIZE))
    heals(cluster, 2)


def test_deletions_beside_a_zeroed_page_while_a_node_catches_up(cluster):
    """LMDB would overwrite the heap if it merged a page with the zeroed one before it."""
    wait_for(lambda: checkpoint_all(cluster), "every key to be stored", 120)
    cluster.signal(2, signal.SIGKILL)
    (before, _), (_, keys) = list(damage.keys_by_page(store_of(cluster, 2)).items())[10:12]
    damage.overwrite(store_of(cluster, 2) / "data.mdb", before, bytes(mmap.PAGESIZE))
    wait_for(lambda: run_on_all(cluster, 1, "GET") == list(VALUES.values()), "the failover")
    with redis.Redis(port=cluster.port(1), socket_timeout=90) as client:
        assert client.delete(*keys[1:])
        for _ in range(20):
            client.set(b"{%s}filler" % keys[-1], bytes(100_000))
    cluster.spawn(2)
    cluster.wait_until_serving(2, time.monotonic() + 120)
    wait_healed(cluster, 2)
    wait_for(lambda: all(reply is True for reply in run_on_all(cluster, 1, "SET", VALUES.get)), "the keys")


def test_a_store_that_cannot_be_opened(cluster):
    cluster.signal(3, signal.SIGKILL)
    damage.overwrite(store_of(cluster, 3) / "data.mdb", 0, bytes(1 << 17))
    heals(cluster, 3)
    assert "set-aside/1.layout-1.worker-0" in cluster.log_of(3)


def test_a_truncated_log_and_catalog_heal_before_clients_are_admitted(cluster):
    with redis.Redis(port=cluster.port(1), socket_timeout=90) as client:
        client.execute_command("ACL", "SETUSER", "ann", "on", ">secret", "+ping")
    cluster.signal(3, signal.SIGKILL)
    os.truncate(min(cluster.data_dir(3).glob("layout-*/worker-0/wal/wal-*[1-9]*")), 8192)
    os.truncate(cluster.data_dir(3) / "catalog/data.mdb", 8192)
    heals(cluster, 3)
    log = cluster.log_of(3)
    assert log.index("the catalog is refilled") < log.index("worker serves") and "authority was created" not in log
    with redis.Redis(port=cluster.port(3), username="ann", password="secret", socket_timeout=90) as client:
        assert client.ping()


def test_a_truncated_journal_heals_like_a_log(cluster):
    cluster.signal(2, signal.SIGKILL)
    os.truncate(next(cluster.data_dir(2).glob("layout-*/journal")), 8192)
    heals(cluster, 2)
    assert re.search("the other nodes refill it.*the journal was removed, truncated", cluster.log_of(2))


def test_all_nodes_are_damaged_at_once_and_twice(cluster):
    damage_all(cluster)
    wait_for(lambda: run_on_all(cluster, 1, "GET") == list(VALUES.values()), "all keys to be served", 180)


def test_a_member_from_a_snapshot_stops_and_says_what_to_do(cluster, tmp_path):
    directory = cluster.data_dir(3)
    cluster.signal(3, signal.SIGKILL)
    snapshot = shutil.copytree(directory, tmp_path / "snapshot", ignore=shutil.ignore_patterns("*.sock"))
    cluster.spawn(3)
    wait_for(lambda: not cluster.readiness_problem(3), "node 3 to be back", 120)
    cluster.signal(3, signal.SIGKILL)
    shutil.rmtree(directory)
    snapshot.rename(directory)
    for _ in range(2):  # the second start has a generation that the peers would accept
        cluster.spawn(3)
        wait_for(lambda: "empty that directory" in cluster.log_of(3) and not cluster.pid(3), "node 3 to stop", 120)


def test_recover_saves_a_group_whose_replicas_are_all_damaged(tmp_path):
    with filled_cluster(tmp_path) as cluster:
        wait_for(lambda: checkpoint_all(cluster), "every key to be stored", 120)
        for node in cluster.numbers:
            cluster.signal(node, signal.SIGKILL)
            vshard = damage.flip_bit(store_of(cluster, node), random.Random(1), [vshard_of(b"key:0")])
            (store_of(cluster, node) / f"damaged-{vshard}").touch()  # found one by one, each could heal from the log
        for node in cluster.numbers:
            cluster.spawn(node)
        for node in cluster.numbers:
            cluster.wait_until_serving(node, time.monotonic() + 120)
        nodes = cycle(cluster.numbers)
        wait_for(lambda: "no intact replica" in write_error(cluster, next(nodes)), "an error that names damage", 120)
        wait_for(lambda: "DAMAGED" in str(cluster.document(1).warnings), "a warning")
        for node in cluster.numbers:
            cluster.signal(node, signal.SIGKILL)
        assert damage.flip_bit(store_of(cluster, 1), random.Random(1), range(640, 768)) is not None
        recover = (
            "recover",
            "--yes",
            f"--data-dir={cluster.data_dir(1)}",
            *(f"--also={cluster.data_dir(n)}" for n in (2, 3)),
        )
        with pytest.raises(Failed, match="recover --repair"):
            run_verb(*recover)
        (lost,) = re.findall(rb'lost: key "(.*)"', run_verb(*recover, "--repair").encode())
        assert vshard_of(lost) == vshard_of(b"key:0")
        cluster.spawn(1)
        wait_for(lambda: run_on_all(cluster, 1, "GET") == list((VALUES | {lost: None}).values()), "the other keys", 120)


def checkpoint_all(cluster):
    """Writes enough to start a checkpoint, and returns whether every store has all keys."""
    with suppress(redis.RedisError), redis.Redis(port=cluster.port(1), retry=None) as client:
        client.set("filler", random.randbytes(100_000))
    counts = []
    for node in cluster.numbers:
        with damage.list_row_locations(store_of(cluster, node)) as rows:
            counts.append(sum(len(row.value) == len(VALUES[b"key:0"]) for row in rows))
    return min(counts) >= len(VALUES)


def vshard_of(key):
    return slot_of_key(key) // 16


def write_error(cluster, node):
    """Writes to an intact vShard in the group of key:0."""
    key = next(key for key in VALUES if 0 < vshard_of(key) ^ vshard_of(b"key:0") < 128)
    with redis.Redis(port=cluster.port(node), retry=None, socket_timeout=90) as client:
        return str(client.pipeline(transaction=False).set(key, VALUES[key]).execute(raise_on_error=False)[0])


def test_a_replica_that_differs_heals_and_fails_the_cluster_that_had_it(tmp_path):
    right = b"the balance is 100"
    wrong = (int.from_bytes(right) ^ 0xF176EC0501).to_bytes(len(right))  # that is the polynomial, so the CRC stays
    with pytest.raises(Failed, match="outvoted"), three_nodes(tmp_path) as cluster:
        # A replica that has joined by a snapshot may be a copy of wrong rows, until all have agreed with it once.
        wait_for(lambda: not any(tmp_path.glob("node-*/comparisons/*.json")), "the new replicas to be compared", 120)
        with redis.Redis(port=cluster.port(1), socket_timeout=90) as client:
            assert retried(lambda: client.set("account", right))
        find = cluster.data_dir(3).glob
        (file,) = wait_for(lambda: [one for one in find("layout-*/*/wal/wal-*") if right in one.read_bytes()], "a copy")
        cluster.signal(3, signal.SIGKILL)
        file.write_bytes(file.read_bytes().replace(right, wrong))
        cluster.spawn(3)
        wait_for(lambda: "group has a new replica here" in cluster.log_of(3), "a refill", 120)
        wait_healed(cluster, 3)
        assert run_verb("hash", "compare", "--data-dir", str(cluster.data_dir(1))) == EQUAL
        assert [wrong in one.read_bytes() for one in find("differing/*.snapshot")] == [True]
        assert any("replicas differ" in line for line in cluster.document(3).warnings)
