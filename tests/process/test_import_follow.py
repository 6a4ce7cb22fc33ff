"""`nodedb-node import --follow`: a node stays equal to a redis-server that is being written."""

import contextlib
import random
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodedb_node import client
from nodedb_node.follow.stream import FIELDS, KEYS, ReplicationStreamParser, rewrite_command
from nodedb_node.follow.target import ReplicationPosition, TargetNode
from tests.clients import reference
from tests.process.node import ROOT, Node, wait_for
from tests.seeds import chosen
from tools.support.wire import Connection, encode

pytestmark = pytest.mark.process

DISKLESS = ("--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0")
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return 1 end)"
READS = {b"string": "GET *", b"list": "LRANGE * 0 -1", b"set": "SMEMBERS *", b"hash": "HGETALL *"}
READS |= {b"zset": "ZRANGE * 0 -1 WITHSCORES", b"stream": "XRANGE * - +"}
WRITES = """INCR n@; INCRBYFLOAT f@ 0.1; APPEND t@ #
SET e@ # EX 9000; SET e@ # KEEPTTL; GETEX e@ PX 8000000; PERSIST e@
EXPIRE l@ 7000 GT; SET gone@ # PX 5; RPUSH l@ # #; LMOVE l@ l@ LEFT RIGHT; BLPOP l@ 0.001
SPOP s@; SUNIONSTORE s@ s@ s@; HINCRBYFLOAT h@ f# 0.1; ZINCRBY z@ 0.5 #; RENAME t@ t@; COPY h@ h@ DB 3 REPLACE
MOVE n@ 3; MSET t@ # t@ #; DEL z@ s@; XADD x MAXLEN ~ 5 LIMIT 500 * k #; XREADGROUP GROUP g c@ COUNT 2 STREAMS x >
ZPOPMIN z@; EXPIRE h@ 7000; PUBLISH news #; SETBIT b@ # 1; SORT s@ STORE l@; GEOADD g@ 13.# 52.# m#
PFADD p@ # ##; PFCOUNT p@; LPOP l@ 2; RPOP l@ #; ZPOPMAX z@ 2; SADD s@ # # #; SELECT 0; SELECT 0; SELECT 3"""
RENEW = "redis.call('incr', 'session'); redis.call('pexpire', 'session', ARGV[1])"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), {"clients.deadline_ms": 30_000}, workers=2) as running:
        yield running.start()


@pytest.fixture
def ours(node):
    with Connection(node.port, 60) as link:
        link.pipeline([("FLUSHALL",), ("FUNCTION", "FLUSH")])
        yield link


@contextlib.contextmanager
def redis(tmp_path, *options):
    with reference.redis_server("--dir", str(tmp_path), *options) as port, Connection(port, 60) as link:
        yield port, link


class Follower:
    """The command of the guide, in a process of its own."""

    def __init__(self, node, port, *options, login="", verb="import"):
        self._log = node.directory / f"follower-{port}.log"
        line = re.search(rf"nodedb-node ({verb} --follow .*)", (ROOT / "docs/migrating.md").read_text())[1]
        line = line.replace("127.0.0.1:6379", f"127.0.0.1:{node.port}")
        line = re.sub("(old|new):6379", f"{login}127.0.0.1:{port}", line)
        words = [*line.split(), *options]
        with self._log.open("w") as log:
            argv = [sys.executable, "-m", "nodedb_node", *words]
            self.process = subprocess.Popen(argv, cwd=ROOT, env=node.environment(), stdout=log, stderr=log)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def says(self, text):
        wait_for(lambda: text in self._log.read_text() or self.process.poll() is not None, text, 120)
        assert text in self._log.read_text()

    def ends(self, code, text):
        assert (self.process.wait(120), text in self._log.read_text()) == (code, True), self._log.read_text()

    def stop(self, text="expiry times restored"):
        self.process.send_signal(signal.SIGINT)
        self.ends(0, text)


def everything(link):
    found = {}
    for db in (3, 0):
        link.call("SELECT", db)
        for key in link.call("KEYS", "*"):
            kind = link.call("TYPE", key)
            value = link.call(*(key if word == "*" else word for word in READS[kind].split()))
            if key.startswith(b"p"):  # Redis caches a HyperLogLog's count in its value
                value = link.call("PFCOUNT", key)
            if kind in (b"hash", b"set"):
                value = sorted(zip(value[::2], value[1::2], strict=True) if kind == b"hash" else value)
            found[db, key] = value, link.call("PEXPIRETIME", key)
    return found


def write(port, stopping):
    rng, lines = random.Random(chosen("run")), WRITES.replace("\n", ";").split(";")
    with Connection(port, 60) as link:
        while not stopping.wait(0.02):
            drawn = [rng.choice(lines) for _ in range(12)]
            commands = ["".join(str(rng.randrange(6)) if c in "@#" else c for c in line).split() for line in drawn]
            link.pipeline([*commands[:8], ["MULTI"], *commands[8:], ["EXEC"], ["EVAL", RENEW, 0, 300]])


@pytest.mark.parametrize("options", [DISKLESS, ("--repl-diskless-sync", "no")], ids=["diskless", "disk"])
def test_a_redis_under_load_is_equal_key_by_key(node, ours, tmp_path, options):
    stopping = threading.Event()
    with redis(tmp_path, "--repl-backlog-size", "64mb", *options) as (port, theirs), ThreadPoolExecutor() as pool:
        theirs.pipeline([("XGROUP", "CREATE", "x", "g", "$", "MKSTREAM"), ("FUNCTION", "LOAD", LIBRARY % ("a", "a"))])
        theirs.pipeline([("SET", "far", 1, "PXAT", 5 << 42), ("SET", "decade", 1, "EX", 315_360_000)])

        def advances():
            before = ours.call("GET", f"nodedb:follow:127.0.0.1:{port}")
            wait_for(lambda: ours.call("GET", f"nodedb:follow:127.0.0.1:{port}") != before, "another batch", 60)

        writing = pool.submit(write, port, stopping)
        try:
            with Follower(node, port) as first:
                first.says("copied")
                advances(), advances()
                theirs.call("CLIENT", "KILL", "TYPE", "replica")
                ours.call("CLIENT", "KILL", "TYPE", "normal")
                advances(), advances()
            with Follower(node, port) as second:  # the first one was killed
                second.says("continuing from offset")
                theirs.call("FUNCTION", "LOAD", LIBRARY % ("b", "b"))
                advances(), advances()
                stopping.set()
                writing.result()
                second.says("in sync")
                assert ours.call("PEXPIRETIME", "decade") == theirs.call("PEXPIRETIME", "decade") + KEYS.by_ms
                for db in (3, 0):
                    theirs.pipeline([("SELECT", db), ("PERSIST", "session"), ("DEL", *(f"gone{n}" for n in range(6)))])
                second.stop()
        finally:
            stopping.set()
        assert everything(ours) == everything(theirs)
        assert [ours.call("FCALL", name, 0) for name in "ab"] == [1, 1]
        assert ours.call("XPENDING", "x", "g") == theirs.call("XPENDING", "x", "g")


def test_a_restarted_redis_does_not_empty_the_node_without_discard(node, ours, tmp_path):
    with contextlib.ExitStack() as stack:
        with redis(tmp_path, *DISKLESS) as (port, theirs):
            theirs.call("SET", "old", 1, "PXAT", 4_000_000_000_000)
            follower = stack.enter_context(Follower(node, port))
            follower.says("in sync")
            theirs.pipeline([("FLUSHALL",), ("SET", "kept", 1, "PXAT", 4_000_000_000_000)])
            assert theirs.call("WAIT", 1, 50_000) == 1 and ours.call("EXISTS", "old", "kept") == 1
        follower.says("lost Redis")
        with redis(tmp_path, *DISKLESS) as (_, theirs):
            theirs.pipeline([("SET", "new", 1), ("CONFIG", "SET", "port", port)])
            follower.ends(65, "--discard")
            assert everything(ours) == {(0, b"kept"): (b"1", 4_000_000_000_000)}
            stack.enter_context(Follower(node, port)).ends(65, "the node already has keys")
            again = stack.enter_context(Follower(node, port, "--discard"))
            again.says("in sync")
            theirs.pipeline([("SET", "before", 1), ("SWAPDB", 0, 1), ("SET", "after", 1)])
            again.ends(65, "SWAPDB")
            assert sorted(ours.call("KEYS", "*")) == [b"before", b"new"]


def test_a_redis_that_forbids_psync_is_refused_and_several_can_be_followed(node, ours, tmp_path):
    with redis(tmp_path, *DISKLESS) as (one, first), redis(tmp_path, *DISKLESS) as (two, second):
        first.pipeline([("SET", "a", 1, "EX", 9000), ("ACL", "SETUSER", "default", "-psync")])
        first.call("ACL", "SETUSER", "copy", "on", ">pw", "+psync", "+replconf", "+info")
        second.call("SET", "b", 1, "EX", 9000)
        with Follower(node, one) as refused:
            refused.ends(69, "import a dump")
        assert ours.call("DBSIZE") == 0
        with Follower(node, one, login="copy:pw@") as early:
            early.says("in sync")
            with Follower(node, two, "--replace") as late:
                late.says("in sync")
                early.stop(f"127.0.0.1:{two} has not stopped")
                second.call("FLUSHALL")
                late.ends(65, "would delete the node's other keys")
        assert ours.call("DBSIZE") == 2 and all(0 < ours.call("TTL", key) <= 9000 for key in "ab")


def test_a_replica_is_followed_in_its_database_until_it_writes_to_one_that_the_node_lacks(node, ours, tmp_path):
    options = (*DISKLESS, "--databases", "32")
    with (
        redis(tmp_path, *options) as (master, theirs),
        redis(tmp_path, *options, "--replicaof", "127.0.0.1", str(master)) as (port, replica),
    ):
        wait_for(lambda: b"master_link_status:up" in replica.call("INFO"), "the replica", 60)
        theirs.pipeline([("SET", "k", 0), ("SELECT", 3), ("SET", "k", "old"), ("WAIT", 1, 50_000)])
        with Follower(node, port) as follower:
            follower.says("in sync")
            theirs.pipeline([("SET", "k", "new"), ("SELECT", 20), ("SET", "k", 20), ("FLUSHDB",)])
            follower.ends(65, "in database 20")
    assert everything(ours) == {(0, b"k"): (b"0", -1), (3, b"k"): (b"new", -1)}


def test_pops_and_replies_beyond_the_limits_of_the_node_are_followed(node, ours, tmp_path):
    with redis(tmp_path, *DISKLESS) as (port, theirs), Follower(node, port) as follower:
        follower.says("in sync")
        theirs.pipeline([("RPUSH", "jobs", b"%d" % n + bytes(1 << 20)) for n in range(20)])
        theirs.call("EVAL", "for _ = 1, 70 do redis.call('RPOPLPUSH', 'jobs', 'jobs') end", 0)
        theirs.call("LPOP", "jobs", 18)
        follower.stop("the node equals Redis")
    assert ours.call("LLEN", "jobs") == 2


def test_the_comparison_names_each_key_that_differs(node, ours, tmp_path):
    made = """SET s a; SET t a EX 9000; SET u a; RPUSH l a b; SADD set a; HSET h a 1; HSET f a 1; ZADD z 1 a; PFADD p a
    XADD x 1-1 a 1; XADD g 1-1 a 1; XGROUP CREATE g g 0; XADD o 1-1 a 1; XGROUP CREATE o g 0; SET gone a; SET type a
    XREADGROUP GROUP g c STREAMS o >; XGROUP CREATE equal g $ MKSTREAM"""
    spoiled = """SET s b; PERSIST t; EXPIRE u 9000; LSET l 1 c; SADD set b; HSET h a 2; HEXPIRE f 9000 FIELDS 1 a
    ZADD z 2 a; PFADD p b; XDEL x 1-1; XGROUP SETID g g $; XCLAIM o g d 0 1-1; DEL gone type; SADD type a; SET more a"""
    with redis(tmp_path, *DISKLESS) as (port, theirs):
        theirs.pipeline([line.split() for line in re.split("[;\n]", made)])
        theirs.call("FUNCTION", "LOAD", LIBRARY % ("a", "a"))
        with Follower(node, port) as follower:
            follower.says("in sync")
            ours.pipeline([line.split() for line in re.split("[;\n]", spoiled + "; FUNCTION DELETE a")])
            follower.process.send_signal(signal.SIGINT)
            follower.ends(65, "differs from Redis in 16 keys or libraries")
            for key in (*"stulhfzpxgo", "set", "gone", "type", "more"):
                follower.says(f"key '{key}' of database 0")


def test_a_writer_that_was_not_stopped_is_reported_and_the_follower_can_continue(node, ours, tmp_path):
    with redis(tmp_path, *DISKLESS, "--rdb-key-save-delay", "300000") as (port, theirs):
        theirs.call("SET", "n", 0, "EX", 9000)
        with Follower(node, port) as first:
            first.says("in sync")
            first.process.send_signal(signal.SIGINT)
            wait_for(lambda: theirs.call("INCR", "n") and first.process.poll() is not None, "its end", 120)
            first.ends(75, "Redis is still being written (INCR n in database 0)")
        with Follower(node, port) as second:
            second.says("in sync")
            second.stop("the node equals Redis")
        assert everything(ours) == everything(theirs)


def test_a_run_that_only_completes_the_end_says_so(node, ours):
    TargetNode(lambda: client.Connection.to("127.0.0.1", node.port), "127.0.0.1:1").store_position(
        ReplicationPosition("finishing", "", 0, 0, False)
    )
    with Follower(node, 1) as follower:
        follower.ends(0, "does not compare")


def test_a_large_stream_keeps_pending_entries_that_were_trimmed(node, ours, tmp_path):
    with redis(tmp_path, *DISKLESS, "--rdbcompression", "no") as (port, theirs):
        theirs.pipeline([("XADD", "x", f"{n}-1", "f", bytes(100_000)) for n in range(1, 16)])
        lines = "XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 11 STREAMS x >; XTRIM x MINID 3; XDEL x 10-1"
        theirs.pipeline([line.split() for line in lines.split(";")])
        with Follower(node, port) as follower:
            follower.says("in sync")
            follower.stop("the node equals Redis")
        assert ours.call("XPENDING", "x", "g") == theirs.call("XPENDING", "x", "g")
        assert everything(ours) == everything(theirs)


def test_discard_drops_functions_and_finish_needs_no_redis(node, ours, tmp_path):
    ours.call("FUNCTION", "LOAD", LIBRARY % ("old", "f"))
    with redis(tmp_path, *DISKLESS) as (port, theirs):
        theirs.pipeline([("SET", "k", 1, "EX", 9000), ("FUNCTION", "LOAD", LIBRARY % ("new", "f"))])
        with Follower(node, port, "--discard") as follower:
            follower.says("in sync")
            follower.process.terminate()
            follower.ends(75, "--finish")
    with Follower(node, port) as again:
        again.ends(69, "--finish restores the expiry times")
    with Follower(node, port, "--finish") as last:
        last.ends(0, "1 expiry times restored")
    assert ours.call("DBSIZE") == len(ours.call("FUNCTION", "LIST")) == 1 and 0 < ours.call("TTL", "k") <= 9000


def test_the_times_of_fields_are_postponed_and_restored(node, ours):
    """Redis 7.0 has no such times, so the value comes from the node, and the stream is made here."""
    ours.pipeline([("HSET", "h", "kept", 1), ("HSETEX", "h", "PXAT", 1 << 41, "FIELDS", 1, "late", 1)])
    data = encode("RESTORE", "copy", 0, ours.call("DUMP", "h")) + encode("HPEXPIREAT", "copy", 5, "FIELDS", 1, "kept")
    target = TargetNode(lambda: client.Connection.to("127.0.0.1", node.port), "r")
    start = ReplicationPosition("following", "", 0, 0, False)
    target.store_position(start)
    position = target.apply(start, list(ReplicationStreamParser(0, 0).feed(data, 0)), "")
    times = ("HPEXPIRETIME", "copy", "FIELDS", 2, "kept", "late")
    assert ours.call(*times) == [FIELDS.by_ms + 5, FIELDS.by_ms + (1 << 41)]
    assert target.finish(position) == 2
    assert ours.call(*times) == [-2, 1 << 41] and ours.call("DBSIZE") == 2


@pytest.mark.parametrize(
    ("sent", "run"),
    [
        ("SET k EX NX PX 5", "SET k EX NX PXAT +1005"),
        ("SETEX k 2 v", "SET k v PXAT +3000"),
        ("EXPIREAT k 7 GT", "PEXPIREAT k +7000"),
        ("RESTORE k 5 data REPLACE", "RESTORE k +1005 data ABSTTL REPLACE"),
        ("RESTORE k 5 data ABSTTL", "RESTORE k +5 data ABSTTL"),
        ("RESTORE k 0 data", "RESTORE k 0 data ABSTTL"),
        ("MSETEX 1 PX 1 PXAT 9", "MSETEX 1 PX 1 PXAT +9"),
        ("HPEXPIREAT h 9 FIELDS 1 PX", f"HPEXPIREAT h {FIELDS.by_ms + 9} FIELDS 1 PX"),
        ("HSETEX h FNX PXAT 9 FIELDS 1 PX 1", f"HSETEX h FNX PXAT {FIELDS.by_ms + 9} FIELDS 1 PX 1"),
        ("HSETEX h FIELDS 1 PX 1", "HSETEX h FIELDS 1 PX 1"),
        ("XADD x MAXLEN = 5 LIMIT 9 1-1 LIMIT 1", "XADD x MAXLEN = 5 1-1 LIMIT 1"),
    ],
)
def test_each_way_to_give_an_expiry_is_postponed(sent, run):
    words = sent.encode().split()
    wanted = [b"%d" % (KEYS.by_ms + int(word)) if word[:1] == b"+" else word for word in run.encode().split()]
    assert rewrite_command(words[0], words, 1000) == wanted


def test_a_transaction_is_one_unit_however_its_bytes_arrive():
    data = b"".join(encode(*line.split()) for line in ("PING", "MULTI", "SELECT 2", "incr a", "DEL b", "EXEC"))
    stream = ReplicationStreamParser(100, 0)
    units = [unit for at in range(len(data)) for unit in stream.feed(data[at : at + 1], 0)]
    assert units == [([], 114, 0), ([(2, [b"INCR", b"a"]), (2, [b"DEL", b"b"])], 100 + len(data), 2)]
