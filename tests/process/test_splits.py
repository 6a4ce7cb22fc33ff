"""Groups split on real nodes while clients write, and nothing that was acknowledged is lost."""

# Proves: M38

import contextlib
import json
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.process.cluster import three_nodes
from tests.process.node import PATIENT, node, wait_for
from tools.support.cluster import Failed, LocalCluster, run_verb

pytestmark = pytest.mark.process

KEYS = 600
ACCOUNTS = [f"account:{i}" for i in range(40)]
PAY = "redis.call('decrby', KEYS[1], 1) return redis.call('incrby', KEYS[2], 1)"


class Load:
    """Clients that pipeline increments, move money in transactions and scripts, and count the keys."""

    def __init__(self, client: redis.Redis) -> None:
        self.client, self.rounds, self.errors = client, 0, []
        client.mset({**dict.fromkeys(ACCOUNTS, 0), **{f"n:{i}": 0 for i in range(KEYS)}})

    def count(self) -> None:
        pipe = self.client.pipeline(transaction=False)
        for i in range(KEYS):
            pipe.incr(f"n:{i}").get(f"n:{i}").incr(f"n:{i}")
        first = 2 * self.rounds + 1
        assert pipe.execute() == [first, b"%d" % first, first + 1] * KEYS
        self.rounds += 1

    def pay(self) -> None:
        for source, target in zip(ACCOUNTS, ACCOUNTS[7:], strict=False):
            self.client.pipeline().decrby(source, 3).incrby(target, 3).execute()
            self.client.eval(PAY, 2, target, source)
        assert sum(map(int, self.client.mget(ACCOUNTS))) == 0

    def look(self) -> None:
        assert self.client.dbsize() == len(set(self.client.keys())) == KEYS + len(ACCOUNTS)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """No client may get an error or a wrong reply during the block."""
        done = threading.Event()

        def repeat(work) -> None:
            try:
                while not done.is_set():
                    work()
            except (redis.RedisError, AssertionError) as error:
                self.errors.append(f"{work.__name__}: {type(error).__name__}: {error}"[:500])

        threads = [threading.Thread(target=repeat, args=(work,)) for work in (self.count, self.pay, self.look)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            done.set()
            for thread in threads:
                thread.join()
        assert not self.errors

    def check(self, client: redis.Redis) -> None:
        self.client = client
        assert set(client.mget([f"n:{i}" for i in range(KEYS)])) == {b"%d" % (2 * self.rounds)}
        assert sum(map(int, client.mget(ACCOUNTS))) == 0
        assert len(set(client.scan_iter(count=50))) == KEYS + len(ACCOUNTS)
        self.look()


def ranges(directory: Path) -> list[list[int]]:
    return [row["vshards"] for row in json.loads(run_verb("group", "list", "--json", "--data-dir", str(directory)))]


def test_a_lone_node_splits_and_keeps_its_groups(tmp_path: Path) -> None:
    with node(tmp_path, PATIENT, workers=2) as one:
        at = ("--data-dir", str(one.data_dir))
        load = Load(one.client())
        with load.running():
            assert run_verb("group", "split", "0", *at).strip() == "group 8 has vShards 64 to 127"
            run_verb("group", "split", "8", "--at", "70", *at)
            run_verb("group", "split", "7", *at)
        with pytest.raises(Failed, match="group 8 has vShards 64 to 69: give --at as 65 to 69"):
            run_verb("group", "split", "8", "--at", "70", *at)
        before = ranges(one.data_dir)
        assert before[8:] == [[64, 69], [70, 127], [960, 1023]]
        one.kill_all()
        one.workers = 3
        one.start()
        load.check(one.client())
        assert ranges(one.data_dir) == before
        one.workers = 5  # eight founding groups are too few for even shares
        for _ in range(2):
            load.count()
            one.kill_all()
            load.check(one.start().client())
        assert ranges(one.data_dir) == [[first, first + 31] for first in range(0, 1024, 32)]
        load.client.flushall()
        assert load.client.dbsize() == 0


def client_of(cluster: LocalCluster, number: int) -> redis.Redis:
    return redis.Redis(port=cluster.port(number), retry=None, socket_timeout=60)


def restart(cluster: LocalCluster, *numbers: int) -> None:
    for number in numbers:
        cluster.signal(number, signal.SIGKILL)
    for number in numbers:
        cluster.spawn(number)
    wait_for(lambda: not cluster.missing(), "all nodes serve", 90)


@pytest.mark.cluster
def test_a_cluster_splits_and_moves_a_vshard_under_load(tmp_path: Path) -> None:
    """The fourth node has no replica of some parents, and gets a child by a snapshot. A backup has all groups."""
    with three_nodes(tmp_path, nodes=4, CLIENTS_DEADLINE_MS="30000") as cluster:
        at = ("--data-dir", str(cluster.data_dir(2)))
        wait_for(lambda: cluster.overview(1).status.settled, "placement settles", 90)
        run_verb("placement", "pause", *at)
        parent = next(row for row in cluster.overview(1).groups if row.group and 4 not in row.voters)
        load = Load(client_of(cluster, 4))
        with load.running():
            run_verb("group", "split", "0", *at)
            run_verb("group", "split", str(parent.group), *at)
            moved = run_verb("vshard", "move", str(parent.vshards[0] + 9), "--to", "4", *at)
        child = int(moved.split()[-1]), (parent.vshards[0] + 9,) * 2, 4, True
        wait_for(
            lambda: child in [(row.group, row.vshards, row.leader, row.pinned) for row in cluster.overview(1).groups],
            "node 1 to hear of the move",
        )
        restart(cluster, *cluster.numbers)
        load.check(client_of(cluster, 3))
        load.count()
        assert "12 of 12 groups are equal" in run_verb("hash", "compare", "--timeout", "30", *at)
        run_verb("backup", *at, str(tmp_path / "backup"))
    run_verb("restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "data"))
    with node(tmp_path) as restored:
        load.check(restored.client())
        assert len(ranges(restored.data_dir)) == 12
