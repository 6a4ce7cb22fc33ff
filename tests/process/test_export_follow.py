"""`nodedb-node export --follow`: a redis-server ends up equal to a node that is being written."""

import contextlib
import random
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.clients import reference
from tests.process.cluster import three_nodes
from tests.process.node import ROOT, wait_for
from tests.process.test_import_follow import DISKLESS, LIBRARY, READS, Follower, redis
from tests.seeds import chosen
from tools.support.wire import Connection, ErrorReply
from tools.torturing import classic, keys

pytestmark = pytest.mark.process

DATABASES = (5, 1, 0)
EQUAL = "Redis equals the node"
LATE_MS = 4_000_000_000_000
Exporter = partial(Follower, verb="export")


@pytest.fixture
def ours(node):
    with Connection(node.port, 60) as link:
        link.pipeline([("FLUSHALL",), ("FUNCTION", "FLUSH")])
        yield link


def everything(link):
    found = {}
    for db in DATABASES:
        link.call("SELECT", db)
        for key in link.call("KEYS", "*"):
            kind = link.call("TYPE", key)
            value = link.call(*(key if word == "*" else word for word in READS[kind].split()))
            if kind == b"set":
                value = set(value)
            elif kind in (b"hash", b"zset"):
                value = dict(zip(value[::2], map(float if kind == b"zset" else bytes, value[1::2]), strict=True))
            elif kind == b"stream":
                value += [(one[:8], link.call("XPENDING", key, one[1])) for one in link.call("XINFO", "GROUPS", key)]
            found[db, key] = value, link.call("PEXPIRETIME", key)
    return found


def differing(ours, theirs):
    here, there = everything(ours), everything(theirs)
    return [key for key in here | there if here.get(key) != there.get(key)]


@contextlib.contextmanager
def torture_commands(port):
    """Runs the torture test's commands in three databases. Yields a function that waits for some more of them."""
    rng, stopping, rounds = random.Random(chosen("run")), threading.Event(), []

    def write():
        with Connection(port, 120) as link:
            while not stopping.wait(0.02):
                drawn = [keys.with_key_prefix(classic.command(rng), b"key~") for _ in range(20)]
                link.pipeline([("SELECT", rng.choice(DATABASES)), *drawn, ("INCR", "rounds")])
                rounds.append(1)

    def go_on():
        goal = len(rounds) + 30
        wait_for(lambda: len(rounds) >= goal or writer.done(), "more writes", 120)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            go_on()
            yield go_on
        finally:
            stopping.set()
        writer.result()


@pytest.mark.cluster
def test_a_live_redis_moves_to_three_nodes_and_back(tmp_path):
    classic.reset_generators()
    with (
        three_nodes(tmp_path) as cluster,
        redis(tmp_path, *DISKLESS, "--proto-max-bulk-len", "16mb") as (port, theirs),
        contextlib.ExitStack() as stack,
    ):
        theirs.call("FUNCTION", "LOAD", LIBRARY % ("lib", "f"))
        with torture_commands(port) as go_on:
            follower = stack.enter_context(Follower(cluster.node(1), port))
            follower.says("in sync")
            go_on()
        follower.stop("the node equals Redis")
        with torture_commands(cluster.port(2)) as go_on:
            exporter = stack.enter_context(Exporter(cluster.node(1), port, "--discard"))
            exporter.says("in sync")
            cluster.signal(3, signal.SIGKILL)
            go_on()
        exporter.stop(EQUAL)
        with Connection(cluster.port(1), 60) as ours:
            assert differing(ours, theirs) == []
        assert {db for db, _ in everything(theirs)} == set(DATABASES) and theirs.call("FCALL", "f", 0) == 1


def test_changes_arrive_while_it_runs_and_after_a_restart(node, ours, tmp_path):
    rules = re.search(r"That user needs `(.*?)`", (ROOT / "docs/migrating.md").read_text())[1].replace("\\", "")
    ours.call("ACL", "SETUSER", "leaving", "on", ">pw", *rules.split())
    (tmp_path / "pw").write_text("pw")
    login = "--user", "leaving", "--password-file", str(tmp_path / "pw")
    ours.pipeline([("MSET", "gone", 1, "timed", 1), ("XADD", "x", 1, "k", 1), ("XGROUP", "CREATE", "x", "g", 0)])
    with redis(tmp_path) as (port, theirs), Exporter(node, port, *login) as exporter:
        exporter.says("in sync")
        ours.pipeline([("DEL", "gone"), ("PEXPIREAT", "timed", LATE_MS), ("COPY", "timed", "timed", "DB", 5)])
        ours.call("FUNCTION", "LOAD", LIBRARY % ("lib", "f"))
        reads = [("SELECT", 5), ("PEXPIRETIME", "timed"), ("SELECT", 0), ("EXISTS", "gone"), ("FCALL", "f", 0)]
        wait_for(lambda: theirs.pipeline(reads) == ours.pipeline(reads), "the changes", 60)
        ours.pipeline([("SELECT", 5), ("FLUSHDB",)])
        wait_for(lambda: theirs.pipeline(reads) == ours.pipeline(reads), "the flush", 60)
        node.stop()
        with Connection(node.start().port, 60) as again:
            again.call("SET", "later", 1)
            wait_for(lambda: theirs.call("EXISTS", "later"), "a write after the restart", 60)
            again.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">")
            theirs.pipeline([("SET", "stray", 1), ("SET", "later", 2), ("PERSIST", "timed")])
            exporter.stop(EQUAL)
            assert differing(again, theirs) == []


def test_large_collections_and_expiring_fields(node, ours, tmp_path):
    reference.program(reference.NEWER)
    for n in range(1, 621):
        text = b"%30000d" % n
        writes = [("RPUSH", "l", text), ("SADD", "s", text), ("HSET", "h", n, text), ("ZADD", "z", n / 7, text)]
        ours.pipeline([*writes, ("XADD", "x", n, "k", text)])
    lines = f"""XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 9 STREAMS x >; XTRIM x MINID 3; XDEL x 5
        ; XNACK x g FAIL IDS 1 7; PEXPIREAT l {LATE_MS}; HSET small 1 a 2 b
        ; HPEXPIREAT h {LATE_MS} FIELDS 1 2; HPEXPIREAT small {LATE_MS} FIELDS 1 2"""
    assert not any(isinstance(one, ErrorReply) for one in ours.pipeline([line.split() for line in lines.split(";")]))
    assert all(isinstance(ours.call("DUMP", key), ErrorReply) for key in "lshzx")
    with reference.redis_server(version=reference.NEWER) as port, Exporter(node, port) as exporter:
        exporter.says("in sync")
        ours.pipeline([("LSET", "l", 600, "changed"), ("HDEL", "h", 9)])
        exporter.stop(EQUAL)
        with Connection(port, 60) as theirs:
            assert differing(ours, theirs) == []
            assert all(theirs.call("HPEXPIRETIME", key, "FIELDS", 2, 1, 2) == [-1, LATE_MS] for key in ("h", "small"))


def test_it_fails_unless_both_end_up_equal(node, ours, tmp_path):
    ours.pipeline([("SET", "plain", 1), ("TS.ADD", "series", 1, 1), ("JSON.SET", "document", "$", "1")])
    with Exporter(node, node.port, "--discard") as exporter:
        exporter.ends(65, "names a node")
    with redis(tmp_path) as (port, theirs):
        theirs.call("SET", "own", 1)
        with Exporter(node, port) as exporter:
            exporter.ends(65, "--discard")
        assert theirs.call("KEYS", "*") == [b"own"]
        with Exporter(node, port, "--discard") as exporter:
            exporter.says("in sync")
            exporter.says("time series")
            exporter.says("ReJSON-RL")
            exporter.process.send_signal(signal.SIGINT)
            exporter.ends(65, "differs from the node in 2 keys")
        assert theirs.call("KEYS", "*") == [b"plain"]
        with Exporter(node, port, "--discard") as exporter:
            exporter.says("in sync")
            exporter.process.send_signal(signal.SIGINT)
            wait_for(lambda: ours.call("INCR", "plain") and exporter.process.poll() is not None, "its end", 120)
            exporter.ends(75, "still being written")
