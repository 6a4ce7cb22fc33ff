"""A mirror of a node: its first copy, what it refuses, a gap, the switch, and a promotion."""

import json
import random
import shutil
import socket
import threading
from contextlib import suppress

import pytest
import redis

from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import StartError
from nodedb_node.membership import documents
from nodedb_node.membership.mirrors import MirroringStatus
from nodedb_node.mirror.secure import listening_socket
from nodedb_node.mirror.stream.records import DATA_DOCUMENTS
from nodedb_node.rpc.orders import GetMirroringStatus
from tests.process.accounts import balance, some_more, transfers
from tests.process.cluster import three_nodes
from tests.process.node import Node, retried, wait_for
from tests.process.test_archive import LIBRARY, await_archived, contents, restored, verb, write_some
from tests.seeds import run_seed
from tests.storage.rows import checkpoint_now, open_store
from tools.support import live
from tools.support.cluster import run_verb

pytestmark = [pytest.mark.process]
SHORT_LOG = {"store.log_bytes_max": 1 << 20, "wal.segment_bytes": 20 << 20, "mirror.log_bytes_max": 1}


def at(node):
    return "--data-dir", node.data_dir


def status(node):
    return json.loads(verb("mirror", "status", "--json", *at(node)))


def role(node):
    with suppress(StartError):
        return AdminClient(data_dir=str(node.data_dir)).send_request(GetMirroringStatus(), MirroringStatus).mirror.role


def new_node(directory, settings=None, workers=1):
    """Its mirror port is the same at every start, and lies among the ports that the node has reserved."""
    directory.mkdir()
    node = Node(directory, settings, workers=workers)
    node.settings["mirror.port"] = node.port + 15
    return node


def founded(node, *line):
    """The first start of a mirror also fills its directory."""
    node.start(*line, wait=False).wait_ready(120)
    return node


def is_equal(source, mirror):
    verb("mirror", "wait", "--timeout", 120, *at(mirror))
    return contents(mirror.client()) == contents(source.client())


def switch(data_dir):
    """On a busy machine the mirror may lag for longer than the command waits."""
    retried(lambda: run_verb("mirror", "switch", "--data-dir", str(data_dir)), "does not follow within a second")


def refuses_writes(client):
    script = "redis.call('set', KEYS[1], 1); redis.call('set', KEYS[2], 1)"
    for command in (
        ("SET", "a", 1),
        ("MSET", "a", 1, "b", 2),
        ("RENAME", "person:1", "a"),
        ("EVAL", script, 2, "a", "b"),
        ("EVAL", script, 2, "{a}1", "{a}2"),
        ("FLUSHALL",),
        ("FUNCTION", "FLUSH"),
        ("FT.DROPINDEX", "names"),
        ("ACL", "SETUSER", "other"),
    ):
        with pytest.raises(redis.ResponseError, match="read only replica"):
            client.execute_command(*command)
    for command in (("GRAPH.QUERY", "town", "CREATE (:Person)"), ("GRAPH.DELETE", "town")):
        with pytest.raises(redis.ReadOnlyError):
            client.execute_command(*command)


# Proves: M28
def test_a_mirror_follows_switches_twice_and_is_promoted(tmp_path):
    rng = random.Random(run_seed())
    with new_node(tmp_path / "a", workers=2) as source, new_node(tmp_path / "b", workers=3) as mirror:
        one = source.start().client()
        write_some(one, rng, 100)
        one.function_load(LIBRARY)
        one.execute_command("FT.CREATE", "names", "PREFIX", 1, "person:", "SCHEMA", "name", "TAG")
        one.hset("person:1", "name", "ada")
        one.bf().madd("seen", *range(2000))
        one.execute_command("GRAPH.QUERY", "town", "CREATE (:Person {name: 'ada'})")
        _, _, _, address, _, token = verb("mirror", "token", *at(source)).split()
        for wrong, why in ((token[:-8] + "0" * 8, "not the cluster"), ("0" * 8 + token[8:], "not known")):
            assert why in verb("start", "--mirror", address, "--token", wrong, *at(mirror), fails=True)
        assert "its own mirror" in verb(
            "mirror", "follow", address, "--token", token, "--discard", *at(source), fails=True
        )

        other = founded(mirror, "--mirror", address, "--token", token).client()
        write_some(one, rng, 100)
        one.execute_command("GRAPH.QUERY", "town", "MATCH (a) CREATE (a)-[:KNOWS]->(:Person {name: 'bob'})")
        one.acl_setuser("auditor", enabled=True, passwords=["+secret"], commands=["+ping"])
        one.set("large", rng.randbytes(9 << 20))  # more than one transaction of the mirror takes at once
        assert is_equal(source, mirror)
        one.delete("large")
        assert other.fcall("seven", 0) == 7 and "auditor" in other.acl_users()
        assert "person:1" in str(other.execute_command("FT.SEARCH", "names", "@name:{ada}"))
        assert "bob" in str(other.execute_command("GRAPH.RO_QUERY", "town", "MATCH ()-[:KNOWS]->(b) RETURN b.name"))
        refuses_writes(other)
        assert "mirror switch" in verb("mirror", "promote", *at(mirror), fails=True)
        assert "1024 of 1024" in verb("mirror", "verify", *at(mirror))
        wait_for(lambda: [row["state"] for row in status(source)["mirrors"]] == ["following"], "the mirror's report")
        assert status(source)["mirrors"][0]["transport"] == status(mirror)["transport"] != ""

        for old, new in ((source, mirror), (mirror, source)):
            switch(old.data_dir)
            write_some(new.client(), rng, 40)
            new.client().function_load(LIBRARY.replace("7", str(new.workers)), replace=True)
            assert is_equal(new, old) and old.client().fcall("seven", 0) == new.workers
        verb("mirror", "verify", *at(mirror))
        refuses_writes(other)

        source.kill_all()
        mirror.kill_all()
        mirror.start("--mirror", address, "--token", token, wait=False)
        assert wait_for(lambda: role(mirror), "the first status") == "mirror"
        mirror.wait_ready()
        wait_for(lambda: status(mirror)["state"] == "disconnected", "the mirror to miss its source")
        assert "acknowledged before" in verb("mirror", "promote", *at(mirror))
        assert other.set("after", 1) and status(mirror)["role"] == "source"

        assert source.start().client().set("diverged", 1)
        line = verb("mirror", "token", *at(mirror)).split()[3:]
        assert "--discard" in verb("mirror", "follow", *line, *at(source), fails=True)
        by_http = "--http", f"127.0.0.1:{source.http_port}", "--token-file", source.data_dir / "admin.token"
        assert "Warning" not in verb("mirror", "follow", *line, "--discard", *by_http)
        assert is_equal(mirror, source)
        verb("mirror", "remove", status(mirror)["mirrors"][0]["name"], *at(mirror))
        wait_for(lambda: "was removed" in status(source)["problem"], "the mirror to be refused")


def test_a_mirror_loads_before_it_serves_keeps_its_rows_at_a_gap_and_refuses_a_restored_source(tmp_path):
    rng = random.Random(run_seed())
    slow = SHORT_LOG | {"mirror.rate_bytes_per_s": 64 << 10}
    with new_node(tmp_path / "a", slow) as source, new_node(tmp_path / "b") as mirror:
        one = source.start().client()
        one.mset({f"key:{number}": rng.randbytes(20_000) for number in range(500)})
        line = verb("mirror", "token", *at(source)).split()[2:]
        other = founded(mirror, *line).client(retry=None)
        with pytest.raises(redis.BusyLoadingError):
            other.get("key:1")
        assert "no complete copy" in verb("mirror", "promote", *at(mirror), fails=True)
        wait_for(lambda: status(mirror)["copied_vshards"], "the copy to begin")
        source.stop()
        del source.settings["mirror.rate_bytes_per_s"]
        assert is_equal(source.start(), mirror)
        assert "another mirror" in verb("start", *line, "--data-dir", tmp_path / "c", fails=True)

        mirror.stop()
        one.delete("key:1")
        (log,) = source.data_dir.glob("layout-*/worker-0/wal")
        needed = {path.name for path in log.glob("wal-*")}
        while needed & {path.name for path in live.files(log, "**/wal-*")}:
            one.set("large", rng.randbytes(1 << 20))
        assert "--discard" in verb("mirror", "wait", "--timeout", 120, *at(mirror.start()), fails=True)
        assert status(mirror)["state"] == "behind" and other.exists("key:1"), "a gap may hide a rollback"
        verb("mirror", "follow", *line[1:], "--discard", *at(mirror))
        assert is_equal(source, mirror)

        verb("backup", tmp_path / "backup", *at(source))
        source.stop()
        source.data_dir = tmp_path / "restored"
        verb("restore", tmp_path / "backup", *at(source))
        source.start().client().set("only there", 1)
        assert "--discard" in verb("mirror", "wait", "--timeout", 120, *at(mirror), fails=True)
        assert status(mirror)["state"] == "diverged" and other.exists("key:2") and not other.exists("only there")


@pytest.mark.parametrize("new_writes", [0, 60])
def test_a_source_that_was_rolled_back_is_not_continued(tmp_path, new_writes):
    url, small = f"file://{tmp_path}/archive", {"wal.segment_bytes": 20 << 20}
    with new_node(tmp_path / "a", small) as source, new_node(tmp_path / "b") as mirror:
        one = source.start().client()
        founded(mirror, *verb("mirror", "token", *at(source)).split()[2:])
        verb("archive", "start", url, *at(source))
        assert is_equal(source, mirror)
        source.stop()
        shutil.copytree(source.data_dir, tmp_path / "snapshot", ignore=shutil.ignore_patterns("*.sock"))
        source.start()
        for number in range(20):
            one.set(f"{{a}}lost:{number}", 1)
        assert is_equal(source, mirror)
        await_archived(source)
        before = contents(one)
        source.stop()
        mirror.stop()  # it comes back when the source has used the same indexes again

        source.data_dir = tmp_path / "snapshot"
        source.start()
        for number in range(new_writes):
            one.set(f"{{a}}new:{number}", 1)
        assert "rolled back" in verb("mirror", "wait", "--timeout", 120, *at(mirror.start()), fails=True)
        assert status(mirror)["state"] == "diverged" and contents(mirror.client()) == before
        await_archived(source)
        assert verb("archive", "list", url).count("from") == 2
        with restored(tmp_path / "new", url) as other:
            assert contents(other.client()) == contents(one)
        source.stop()
        shutil.rmtree(max(path for path in (tmp_path / "archive").iterdir() if path.is_dir()))
        assert "is missing; --at" in verb("restore", url, "--data-dir", tmp_path / "older", fails=True)


def forget_functions(stopped):
    """Changes the rows behind the log's back."""
    (path,) = stopped.data_dir.glob("layout-*/worker-0/store")
    with open_store(path, [0]) as store:
        header = store.group(0)
        store.put_document(documents.FUNCTIONS, 100, DATA_DOCUMENTS[documents.FUNCTIONS])
        checkpoint_now(store, 0, header.applied_index, header.state, header.applied_term)


def test_a_mirror_is_verified_under_writes_and_its_backup_takes_writes(tmp_path):
    rng = random.Random(run_seed())
    with new_node(tmp_path / "a") as source, new_node(tmp_path / "b", workers=2) as mirror:
        one = source.start().client()
        write_some(one, rng, 50)
        one.function_load(LIBRARY)
        founded(mirror, *verb("mirror", "token", *at(source)).split()[2:])
        write_some(one, rng, 50)
        with transfers([source.port]):
            assert "1024 of 1024" in verb("mirror", "verify", *at(mirror))
        assert "not a mirror" in verb("mirror", "verify", *at(source), fails=True)

        assert is_equal(source, mirror)
        verb("backup", tmp_path / "backup", *at(mirror))
        with restored(tmp_path / "new", tmp_path / "backup") as other:
            wait_for(lambda: role(other) == "source", "the restored backup to leave the source", 60)
            assert contents(other.client()) == contents(one) and other.client().set("own", 1)

        source.stop()
        forget_functions(source)  # the first copy has put them into a checkpoint
        source.start()
        said = verb("mirror", "verify", *at(mirror), fails=True)
        assert "DIFFERS from its source in vShard 0:" in said and "1023 of 1024" in said


def test_the_mirror_port_takes_both_families_and_probes_silent_connections():
    if not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    with (
        listening_socket("::", 0) as listening,
        socket.create_connection(("127.0.0.1", listening.getsockname()[1])),
        listening.accept()[0] as accepted,
    ):
        assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


@pytest.mark.cluster
def test_a_node_mirrors_a_cluster_that_splits_and_loses_a_node(tmp_path):
    with three_nodes(tmp_path) as cluster, new_node(tmp_path / "b", workers=2) as mirror:
        here, sums, stop = ("--data-dir", cluster.data_dir(1)), set(), threading.Event()

        def read():
            while not stop.wait(0.01):
                with suppress(redis.RedisError):  # a deadline on a busy machine
                    sums.add(balance(mirror.client()))

        with transfers([cluster.port(node) for node in cluster.numbers] + [mirror.port]) as done:
            founded(mirror, *verb("mirror", "token", *here).split()[2:])
            verb("mirror", "wait", "--timeout", 120, *at(mirror))
            reader = threading.Thread(target=read)
            reader.start()
            try:
                verb("group", "split", 3, *here)
                verb("group", "split", 0, *at(mirror))
                verb("mirror", "verify", *at(mirror))
                cluster.signal(1, 9)
                some_more(done)
                switch(cluster.data_dir(2))
                some_more(done)
            finally:
                stop.set()
                reader.join()
        verb("mirror", "wait", "--timeout", 120, "--data-dir", cluster.data_dir(3))
        assert sums == {0} and contents(redis.Redis(port=cluster.port(3))) == contents(mirror.client())


# Proves: S6
def test_a_cluster_below_its_disk_floor_does_not_follow_and_can_still_change_its_role(tmp_path):
    with new_node(tmp_path / "a") as source, new_node(tmp_path / "b", workers=2) as mirror:
        one = source.start().client()
        one.set("before", 1)
        founded(mirror, *verb("mirror", "token", *at(source)).split()[2:])
        verb("mirror", "wait", "--timeout", 120, *at(mirror))
        source.stop()
        source.settings["wal.floor_bytes"] = 1 << 40
        assert "NOSPACE" in verb("mirror", "switch", *at(source.start()))
        assert mirror.client().set("after", 1)
        assert "--force" in verb("mirror", "promote", *at(source), fails=True)
        verb("mirror", "promote", "--force", *at(source))
        assert not one.exists("after") and one.delete("before") == 1
