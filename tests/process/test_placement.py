"""Groups move between real nodes while a client writes: by hand, by the planner, and through crashes."""

# Proves: M27, M43

import json
import os
import re
import signal
import threading
import time
from collections import Counter
from contextlib import contextmanager

import pytest
import redis
from redis.crc import key_slot

from tests.process.node import BUSY_MACHINE, REPLY_S, wait_for
from tools.support.cluster import Failed, LocalCluster, down
from tools.support.ports import free_ports
from tools.support.raw import RawConnection, encode

pytestmark = [pytest.mark.process, pytest.mark.cluster]

SETTINGS = BUSY_MACHINE | {
    "NODEDB_CLIENTS_DEADLINE_MS": "15000",
    "NODEDB_PLACEMENT_TARGET_SILENT_MS": "6000",
    "NODEDB_STORE_DIRTY_BYTES_MAX": str(1 << 20),
}
KEYS = 400
WAIT_S = 90


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = str(tmp_path_factory.mktemp("cluster"))
    found = LocalCluster(directory, 5, 1, free_ports(700) - 100, "mtls", SETTINGS, zones=list("abcab"))
    try:
        found.up()
        with redis.Redis(port=found.port(3)) as one:
            one.mset({f"key{n}": n for n in range(KEYS)})
        yield found
    finally:
        down(found)


def verb(cluster, line, node=3):
    return cluster.node(node).verb(*line.split())


def settled(cluster):
    """Waits until the planner rests and every key can be read; returns the groups."""
    wait_for(lambda: cluster.overview(3).status.settled, "placement to settle", WAIT_S)
    with redis.Redis(port=cluster.port(3)) as one:
        assert one.mget([f"key{n}" for n in range(KEYS)]) == [b"%d" % n for n in range(KEYS)]
    return cluster.overview(3).groups


def a_group(groups, node):
    """One that the node holds, and leads if possible; not group 0, which has five voters."""
    return max((row for row in groups[1:] if node in row.voters), key=lambda row: row.leader == node).group


@contextmanager
def writing(cluster, searches=0):
    """A client of the shared port counts in all groups meanwhile. It must see no error and lose no increment.
    searches: how many documents it must also find."""
    stop, errors = threading.Event(), []

    def write():
        with redis.Redis(port=cluster.port(3), retry=None, socket_timeout=REPLY_S) as one:
            counts = [int(one.get(f"counter{n}") or 0) for n in range(32)]
            while not stop.wait(0.01):
                for n in range(32):
                    counts[n] += 1
                    try:
                        assert one.incr(f"counter{n}") == counts[n]
                        if searches and n % 8 == 0:
                            assert one.ft("moving").search("@word:{yes}").total == searches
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
    assert (groups[0].vshards, groups[0].voters, groups[0].learners) == ((0, 0), (1, 2, 3, 4, 5), ())
    assert Counter(node for row in groups[1:] for node in row.voters) == {1: 8, 2: 8, 3: 16, 4: 8, 5: 8}
    assert sorted(Counter(row.leader for row in groups[1:]).values()) == [3, 3, 3, 3, 4]
    assert json.loads(verb(cluster, "placement status --json", 5)) == {"paused": False, "settled": True, "moves": []}


def test_a_group_moved_by_hand_is_pinned_and_the_planner_evens_the_rest(cluster):
    groups = settled(cluster)
    group = a_group(groups, 1)
    verb(cluster, "placement pause")
    with writing(cluster):
        verb(cluster, f"group move {group} --from 1 --to 4")

        def moved():
            row = json.loads(verb(cluster, "group list --json", 5))[group]
            return row["pinned"] and not row["learners"] and 1 not in row["voters"] and row

        row = wait_for(moved, "node 5 to hear of it")
        assert list(row) == ["group", "vshards", "leader", "voters", "learners", "pinned"]
        assert row["vshards"] == list(groups[group].vshards) and 4 in row["voters"]
        with pytest.raises(Failed, match="two copies in zone b"):
            verb(cluster, f"group move {group} --from 4 --to {2 if 5 in row['voters'] else 5}")
        step = r"count: node 4 holds 57\d vShards, node 1 holds 44\d"
        wait_for(lambda: re.search(step, verb(cluster, "placement plan")), "the move's new leader, and a plan", WAIT_S)
        wait_for(lambda: any(one.commands_per_second for one in cluster.overview(3).vshards), "the load to be counted")
        verb(cluster, "placement resume")
        groups = settled(cluster)
    assert 4 in groups[group].voters and sum(4 in one.voters for one in groups[1:]) == 8
    verb(cluster, f"group move {group} --auto")
    wait_for(lambda: not cluster.overview(3).groups[group].pinned, "node 3 to hear of it")


def tag_of(row):
    return next(f"{{{n}}}" for n in range(1000) if row.vshards[0] <= key_slot(b"%d" % n) // 16 <= row.vshards[1])


def names_the_change(cluster, reader, read, key):
    """Whether the invalidation after a read names the key. It may flush the cache instead, but it must come."""
    replies = [reader.run(*read[0])] if len(read) == 1 else reader.pipeline(read)
    with redis.Redis(port=cluster.port(3)) as writer:
        writer.incr(key)
    reader.socket.sendall(encode((b"ECHO", b"written")))
    while not all(any(word in reply for reply in replies) for word in (b"written", b"invalidate")):
        replies.append(reader.next())
    return any(b"invalidate" in reply and key in reply for reply in replies)


def test_a_node_without_a_replica_tells_tracking_clients_of_changes(cluster):
    row = next(row for row in settled(cluster)[1:] if 1 not in row.voters)
    key = f"{tag_of(row)}tracked".encode()
    script = b"EVAL_RO", b"return redis.call('get', KEYS[1])", b"1", key
    reads = [(b"GET", key)], [(b"MGET", key, b"a", b"b")], [(b"MULTI",), (b"GET", key), (b"EXEC",)], [script]
    with RawConnection(cluster.port(1)) as reader:
        reader.run(b"HELLO", b"3")
        reader.run(b"CLIENT", b"TRACKING", b"ON")
        for read in reads:
            wait_for(lambda read=read: names_the_change(cluster, reader, read, key), "the key to be named", WAIT_S)
    with RawConnection(cluster.port(1)) as reader:
        reader.run(b"HELLO", b"3")
        reader.run(b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", key)
        wait_for(lambda: names_the_change(cluster, reader, [(b"PING",)], key), "the key to be broadcast", WAIT_S)


def test_planned_hand_overs_of_group_0_fail_no_transaction(cluster):
    settled(cluster)
    stop, errors = threading.Event(), []

    def pay(node):
        with redis.Redis(port=cluster.port(node), retry=None, socket_timeout=REPLY_S) as one:
            while not stop.is_set():
                try:
                    one.pipeline().decr(f"payer{node}").incr(f"payee{node}").execute()
                    one.eval("redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2])", 2, f"payer{node}", "bank")
                except redis.RedisError as error:
                    errors.append(str(error))

    threads = [threading.Thread(target=pay, args=(node,)) for node in (1, 2, 3)]
    for thread in threads:
        thread.start()
    try:
        for node in (2, 3, 1) * 3:
            verb(cluster, f"group transfer 0 {node}")
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    verb(cluster, "group transfer 0 --auto")
    assert not errors, "\n".join(errors)


def test_a_copy_that_arrives_disturbs_no_watch_no_eviction_and_no_search(cluster):
    groups = settled(cluster)
    verb(cluster, "placement pause")
    target = next(node for node in (4, 1) if any(row.leader == node for row in groups[1:]))
    own = tag_of(next(row for row in groups[1:] if row.leader == target))
    group = a_group(groups, 5 - target)
    with (
        redis.Redis(port=cluster.port(3), retry=None, socket_timeout=REPLY_S) as one,
        redis.Redis(port=cluster.port(target)) as there,
    ):
        one.execute_command("FT.CREATE", "moving", "PREFIX", 1, "doc", "SCHEMA", "word", "TAG")
        for n in range(100):
            one.hset(f"doc{n}", "word", "yes")
        for n in range(24):  # more than a segment of the log, so that the copy is a snapshot
            one.set(f"{tag_of(groups[group])}large{n}", os.urandom(1 << 20))
        with one.pipeline() as watching, writing(cluster, searches=100):
            watching.watch(f"{own}watched")
            verb(cluster, f"group move {group} --from {5 - target} --to {target}")
            watching.multi()
            assert watching.set(f"{own}watched", 1).execute() == [True]

        # The source keeps the rows for some seconds, but no longer has a vote.
        with redis.Redis(port=cluster.port(5 - target)) as source:
            source.config_set("maxmemory", 1 << 40)
            wait_for(lambda: 0 < cluster.node(5 - target).metric("maxmemory_counted_bytes") < 1 << 20, "a count")
            wait_for(lambda: uncounted_bytes(cluster, target) < 1 << 19, "the new copy to count")
            there.config_set("maxmemory", 0)
        one.delete(*(f"{tag_of(groups[group])}large{n}" for n in range(24)))
        one.execute_command("FT.DROPINDEX", "moving")
    verb(cluster, f"group move {group} --auto")


def uncounted_bytes(cluster, node):
    """The store only estimates the size of installed rows, so their count is compared with its own total."""
    return cluster.node(node).metric("store_data_bytes") - cluster.node(node).metric("maxmemory_counted_bytes")


def test_a_move_outlives_crashes_and_is_undone_if_its_target_stays_away(cluster):
    before = settled(cluster)
    group = a_group(before, 2)
    verb(cluster, "placement pause")
    worker = next(one.pid for one in cluster.document(5).processes if one.name == "worker-0")
    os.kill(worker, signal.SIGSTOP)  # the copy cannot arrive
    verb(cluster, f"group move {group} --from 2 --to 5 --no-wait")
    cluster.signal(5, signal.SIGKILL)
    wait_for(lambda: cluster.node(3).metric("moves_blocked") or cluster.overview(3).undone, "the move to be blocked")
    wait_for(lambda: cluster.overview(3).undone, "the move to be undone", WAIT_S)
    found = cluster.overview(3)
    assert "node 5 did not answer" in found.undone[-1].why and not found.groups[group].pinned
    with pytest.raises(Failed, match="node 5 does not answer"):
        verb(cluster, f"group move {group} --from 2 --to 5")
    cluster.spawn(5)
    cluster.wait_until_serving(5, time.monotonic() + WAIT_S)
    assert settled(cluster)[group].voters == before[group].voters

    verb(cluster, f"group move {group} --from 2 --to 5 --no-wait")
    cluster.signal(2, signal.SIGKILL)
    cluster.spawn(2)
    cluster.wait_until_serving(2, time.monotonic() + WAIT_S)
    assert {2, 5} & set(settled(cluster)[group].voters) == {5}


def knows_user(cluster, node):
    """Polling by logins would trip the limit on failed ones."""
    with redis.Redis(port=cluster.port(node), decode_responses=True) as one:
        return "anna" in one.acl_users()


def can_log_in(cluster, node):
    try:
        with redis.Redis(
            port=cluster.port(node), username="anna", password="pw", retry=None, socket_timeout=REPLY_S
        ) as one:
            return one.ping()
    except redis.AuthenticationError:
        return False


# Proves: M26
def test_a_sixth_node_has_no_replica_of_group_0_and_fetches_the_shared_documents(cluster):
    library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)"
    verb(cluster, "placement pause")
    with redis.Redis(port=cluster.port(3)) as one:
        one.execute_command("ACL", "SETUSER", "anna", "on", ">pw", "~*", "+@all")
        one.function_load(library)
        cluster.spawn(6, "--zone", "b", *verb(cluster, "token create").split()[2:])
        cluster.nodes = 6
        cluster.wait_until_serving(6, time.monotonic() + WAIT_S)
        wait_for(lambda: not cluster.readiness_problem(6) and knows_user(cluster, 6), "the users to arrive", WAIT_S)
        assert can_log_in(cluster, 6)
        one.execute_command("ACL", "DELUSER", "anna")
        wait_for(lambda: not any(knows_user(cluster, node) for node in cluster.numbers), "the user to be gone")
        assert not can_log_in(cluster, 6)
    with redis.Redis(port=cluster.port(6)) as sixth:
        assert sixth.fcall("seven", 0) == 7 and sixth.mset({f"key{n}": n for n in range(KEYS)})
        sixth.execute_command("ACL", "SETUSER", "anna", "on", ">pw", "~*", "+@all")
        assert can_log_in(cluster, 6)
    wait_for(lambda: knows_user(cluster, 2), "a user of the sixth node to arrive")
    first = settled(cluster)[0]
    assert (first.voters, first.learners) == ((1, 2, 3, 4, 5), ())
    copy = cluster.data_dir(6) / "documents" / "3"
    wait_for(lambda: copy.exists() and b"seven" in copy.read_bytes(), "the functions to be stored")


def test_a_node_is_not_removed_while_its_groups_need_another_one_that_is_down(cluster):
    row = next(row for row in settled(cluster)[1:] if {1, 2} <= set(row.voters) or {4, 5} <= set(row.voters))
    pair = (1, 2) if {1, 2} <= set(row.voters) else (4, 5)
    for node in pair:
        cluster.signal(node, signal.SIGKILL)
    wait_for(lambda: not any(one.reached for one in cluster.document(3).nodes if one.number in pair), "silence", WAIT_S)
    with pytest.raises(Failed, match=rf"groups? [\d, ]*\b{row.group}\b.* no majority: .*node {pair[1]} .*--force"):
        verb(cluster, f"node remove {pair[0]}")
    for node in pair:
        cluster.spawn(node)
    settled(cluster)


def test_a_drained_node_gives_its_groups_to_its_own_zone(cluster):
    settled(cluster)
    with writing(cluster):
        verb(cluster, "node drain 1 --wait")
        wait_for(lambda: not cluster.pid(1), "the drained node to end", WAIT_S)
    assert all(4 in row.voters and 1 not in row.learners for row in settled(cluster))


def test_the_copies_of_a_removed_node_are_made_again_also_while_paused(cluster):
    verb(cluster, "placement pause")
    cluster.signal(5, signal.SIGKILL)
    wait_for(lambda: not any(node.reached for node in cluster.document(3).nodes if node.number == 5), "silence", WAIT_S)
    wait_for(lambda: all(row.leader not in (0, 5) for row in cluster.overview(3).groups), "other leaders", WAIT_S)
    verb(cluster, "node remove 5")
    assert {row.voters for row in settled(cluster)} == {(2, 3, 4), (3, 4, 6)}
