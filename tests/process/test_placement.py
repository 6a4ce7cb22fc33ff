"""Groups move between real nodes while a client writes: by hand, by the planner, and through crashes."""

# Proves: M27, M43

import json
import os
import signal
import threading
import time
from collections import Counter
from contextlib import contextmanager

import pytest
import redis

from tests.process.node import wait_for
from tools.bench.servers import free_ports
from tools.cluster import Failed, Local, down, run_verb

pytestmark = [pytest.mark.process, pytest.mark.cluster]

SETTINGS = {
    "NODEDB_PLACEMENT_DISK_HIGH_PERCENT": "100",
    "NODEDB_PLACEMENT_DISK_TARGET_PERCENT": "100",
    "NODEDB_PLACEMENT_TARGET_SILENT_MS": "6000",
}
KEYS = 400
WAIT_S = 90


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = str(tmp_path_factory.mktemp("cluster"))
    found = Local(directory, 5, 1, free_ports(600) - 100, "mtls", SETTINGS, zones=list("abcab"))
    try:
        found.up()
        with redis.Redis(port=found.port(3)) as one:
            one.mset({f"key{n}": n for n in range(KEYS)})
        yield found
    finally:
        down(found)


def verb(cluster, line, node=3):
    return run_verb(*line.split(), "--data-dir", str(cluster.data_dir(node)))


def settled(cluster):
    """Waits until the planner rests and every key can be read; returns the groups."""
    wait_for(lambda: cluster.overview(3).status.settled, "placement to settle", WAIT_S)
    with redis.Redis(port=cluster.port(3)) as one:
        assert one.mget([f"key{n}" for n in range(KEYS)]) == [b"%d" % n for n in range(KEYS)]
    return cluster.overview(3).groups


def a_group(groups, node, led=False):
    return next(row.group for row in groups if row.group and node in row.voters and (not led or row.leader == node))


@contextmanager
def writing(cluster):
    """A client of the shared port counts in all groups meanwhile. It must see no error and lose no increment."""
    stop, errors = threading.Event(), []

    def write():
        with redis.Redis(port=cluster.port(3), retry=None) as one:
            counts = [int(one.get(f"counter{n}") or 0) for n in range(32)]
            while not stop.wait(0.01):
                for n in range(32):
                    counts[n] += 1
                    try:
                        assert one.incr(f"counter{n}") == counts[n]
                    except (redis.RedisError, AssertionError) as error:
                        errors.append(error)
                        return

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert errors == []


def test_a_new_cluster_spreads_over_its_zones(cluster):
    groups = settled(cluster)
    assert [(node.number, node.zone) for node in cluster.document(5).nodes] == list(enumerate("abcab", 1))
    assert all(cluster.places(cluster.document(1))[node] == node for node in cluster.numbers)
    assert Counter(node for row in groups for node in row.voters) == {1: 4, 2: 4, 3: 8, 4: 4, 5: 4}
    assert sorted(Counter(row.leader for row in groups).values()) == [1, 1, 2, 2, 2]
    assert json.loads(verb(cluster, "placement status --json", 5)) == {"paused": False, "settled": True, "moves": []}


def test_a_group_moved_by_hand_is_pinned_and_the_planner_evens_the_rest(cluster):
    group = a_group(settled(cluster), 1, led=True)
    verb(cluster, "placement pause")
    with writing(cluster):
        verb(cluster, f"group move {group} --from 1 --to 4")
        row = json.loads(verb(cluster, "group list --json", 5))[group]
        assert list(row) == ["group", "vshards", "leader", "voters", "learners", "pinned"]
        assert row["vshards"] == [128 * group, 128 * group + 127] and row["pinned"] and row["learners"] == []
        assert 4 in row["voters"] and 1 not in row["voters"]
        with pytest.raises(Failed, match="two copies in zone b"):
            verb(cluster, f"group move {group} --from 4 --to {2 if 5 in row['voters'] else 5}")
        assert "count: node 4 holds 640 vShards, node 1 holds 384" in verb(cluster, "placement plan")
        assert max(cluster.overview(3).vshards, key=lambda one: one.commands_per_second).commands_per_second
        verb(cluster, "placement resume")
        groups = settled(cluster)
    assert 4 in groups[group].voters and sum(4 in one.voters for one in groups) == 4
    verb(cluster, f"group move {group} --auto")
    assert not cluster.overview(3).groups[group].pinned


def test_a_move_outlives_crashes_and_is_undone_if_its_target_stays_away(cluster):
    before = settled(cluster)
    group = a_group(before, 2)
    verb(cluster, "placement pause")
    worker = next(one.pid for one in cluster.document(5).processes if one.name == "worker-0")
    os.kill(worker, signal.SIGSTOP)  # the copy cannot arrive
    verb(cluster, f"group move {group} --from 2 --to 5 --no-wait")
    cluster.signal(5, signal.SIGKILL)
    wait_for(lambda: cluster.overview(3).undone, "the move to be undone", WAIT_S)
    found = cluster.overview(3)
    assert "node 5 did not answer" in found.undone[-1].why and not found.groups[group].pinned
    with pytest.raises(Failed, match="node 5 does not answer"):
        verb(cluster, f"group move {group} --from 2 --to 5")
    cluster.spawn(5)
    cluster.wait_serves(5, time.monotonic() + WAIT_S)
    assert settled(cluster)[group].voters == before[group].voters

    verb(cluster, f"group move {group} --from 2 --to 5 --no-wait")
    cluster.signal(2, signal.SIGKILL)
    cluster.spawn(2)
    cluster.wait_serves(2, time.monotonic() + WAIT_S)
    assert {2, 5} & set(settled(cluster)[group].voters) == {5}


def test_a_drained_node_gives_its_groups_to_its_own_zone(cluster):
    settled(cluster)
    with writing(cluster):
        verb(cluster, "node drain 1 --wait")
        wait_for(lambda: not cluster.pid(1), "the drained node to end", WAIT_S)
    assert all(4 in row.voters and 1 not in row.learners for row in settled(cluster))
