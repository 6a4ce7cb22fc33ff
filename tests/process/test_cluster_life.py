"""One cluster of three nodes goes through transactions, a failover, a split and a backup, and loses nothing.

The tests share the cluster. Each leaves it healthy, and the accounts' sum is 0 throughout.
"""

import signal

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from tests.process.accounts import ACCOUNTS, balance, some_more, transfers
from tests.process.cluster import three_nodes
from tests.process.moments import assert_reads_see_whole_transactions
from tests.process.node import PATIENT, node, wait_for
from tools.support.cluster import run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]

WAIT_S = 120
KEYS = [f"key:{number}" for number in range(100)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("cluster"), workers=2) as started:
        wait_for(started.leaders_are_balanced, "each node to lead its share", WAIT_S)
        yield started


def retried(cluster, number, action):
    """Returns the result of an idempotent action on a client of this node, which may fail during an election."""

    def attempt():
        with redis.Redis(port=cluster.port(number), retry=Retry(ConstantBackoff(0.1), 3)) as client:
            try:
                return [action(client)]
            except redis.RedisError as error:
                print(f"node {number}: {error!r}")
                return []

    return wait_for(attempt, f"node {number} to answer", WAIT_S)[0]


def write_keys(cluster, number, value):
    retried(cluster, number, lambda client: client.mset(dict.fromkeys(KEYS, value)))


def check_data(cluster, number, value):
    assert retried(cluster, number, lambda client: client.mget(KEYS)) == [value] * len(KEYS)
    assert retried(cluster, number, balance) == 0


def test_no_reader_sees_half_a_transaction(cluster):
    with transfers([cluster.port(number) for number in cluster.numbers]) as done:
        for number in cluster.numbers:
            some_more(done, 10)
            assert retried(cluster, number, balance) == 0
    assert any(retried(cluster, 1, lambda client: client.mget([f"account:{n}" for n in range(ACCOUNTS)])))


def test_listings_and_searches_see_whole_transactions(cluster):
    with redis.Redis(port=cluster.port(1)) as writer, redis.Redis(port=cluster.port(2), protocol=2) as reader:
        assert_reads_see_whole_transactions(writer, reader, 15)


def test_latest_reaches_a_source_that_another_node_leads(cluster):
    with redis.Redis(port=cluster.port(1)) as client:
        for number in range(8):
            source, target = f"meter:{number}", f"hourly:{number}"
            client.ts().create(source), client.ts().create(target)
            client.ts().createrule(source, target, "sum", 3_600_000)
            client.ts().add(source, 1000, 7)
            assert client.ts().get(target, latest=True) == (0, 7.0)
            client.delete(source, target)


def test_two_nodes_serve_all_keys_when_the_third_is_killed(cluster):
    write_keys(cluster, 3, b"before")
    with transfers([cluster.port(1), cluster.port(2)]) as done:
        some_more(done, 10)
        cluster.signal(3, signal.SIGKILL)
        check_data(cluster, 1, b"before")
        write_keys(cluster, 2, b"after")
        some_more(done, 10)
    cluster.spawn(3)
    wait_for(lambda: not cluster.missing(), "the killed node to be back", WAIT_S)
    check_data(cluster, 3, b"after")
    wait_for(cluster.leaders_are_balanced, "each node to lead its share again", WAIT_S)


def test_a_group_splits_under_transactions(cluster):
    write_keys(cluster, 1, b"split")
    groups = cluster.document(1).groups
    with transfers([cluster.port(2)]) as done:
        cluster.node(1).verb("group", "split", "1")
        some_more(done, 10)
    check_data(cluster, 3, b"split")
    assert f"{groups + 1} of {groups + 1} groups are equal" in cluster.node(1).verb(
        "hash", "compare", "--timeout", "60"
    )


def test_a_backup_under_transactions_restores_whole(cluster, tmp_path):
    write_keys(cluster, 2, b"saved")
    with transfers([cluster.port(2), cluster.port(3)]) as done:
        some_more(done, 10)
        cluster.node(1).verb("backup", str(tmp_path / "backup"))
    run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "data"))
    with node(tmp_path, PATIENT, workers=2) as restored, restored.client() as client:
        assert client.mget(KEYS) == [b"saved"] * len(KEYS) and balance(client) == 0
