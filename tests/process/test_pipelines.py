"""The operations of one connection share log appends, and keep their order, their replies and their failures."""

import os
import random
import re
import signal
from contextlib import ExitStack
from itertools import count

import pytest
from redis.crc import key_slot

from tests.process.node import PATIENT, Node, wait_for
from tests.seeds import SEED
from tools.drilling.bench_check import BenchCheck
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process

INCR = "return redis.call('incr', KEYS[1])"
TRANSFER = "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])"
TOO_LARGE = "redis.call('incr', KEYS[1]) redis.call('setrange', KEYS[1], 2^25, 'x')"
SLOW = "for i = 1, 1e6 do end " + INCR
NESTED = "return {KEYS[1], {}, {false, {ok = 'a'}, {err = 'b'}}, {map = {k = 'v'}}, {set = {x = 1}}, {double = 1.5}}"
OK = b"+OK\r\n"
SETUPS = {"one-worker": (1, "default"), "two-workers": (2, None), "slot": (2, "slot")}


@pytest.fixture(scope="module", params=SETUPS)
def node(request, tmp_path_factory):
    workers, order = SETUPS[request.param]
    settings = PATIENT | {"clients.output_bytes_max": 20 << 20} | ({"clients.pipeline_order": order} if order else {})
    with Node(tmp_path_factory.mktemp("node"), settings, workers=workers) as running:
        yield running.start()


@pytest.fixture
def link(node):
    with connect(node) as connection:
        assert connection.run(b"FLUSHALL") == OK
        yield connection


def connect(node):
    """Returns a connection to the shared port that worker 0 serves."""
    with ExitStack() as others:
        for _ in range(100):
            connection = RawConnection(node.port)
            if b"nodedb_worker:0" in connection.run(b"INFO", b"server"):
                return connection
            others.callback(connection.close)
    raise AssertionError("worker 0 accepts no connection")


def is_strict(node):
    return node.settings.get("clients.pipeline_order") != "slot"


def as_bytes(commands):
    return [[str(word).encode() for word in command] for command in commands]


def run(link, commands):
    return link.pipeline(as_bytes(commands))


def multi(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


def key_at(worker, prefix):
    return next(key for n in count() if key_slot((key := f"{prefix}{n}").encode()) // 8192 == worker)


OPERATIONS = {
    "multi": lambda a, b: multi(("INCR", a), ("EXPIRE", a, 3600)),
    "multi with a script": lambda a, b: multi(("INCR", a), ("EVAL", INCR, 1, b)),
    "mset": lambda a, b: [("MSET", a, 1, b, 2)],
    "set, mget": lambda a, b: [("SET", a, 1), ("MGET", a, b)],
    "set, publish": lambda a, b: [("SET", a, 1), ("PUBLISH", "changes", a)],
    "script": lambda a, b: [("EVAL", INCR, 1, a)],
    "script, get, publish": lambda a, b: [("EVAL", TRANSFER, 2, a, b), ("GET", a), ("PUBLISH", "changes", a)],
    "hset, sadd": lambda a, b: [("HSET", "h" + a, b, 1), ("SADD", "s" + b, a)],
    "del, rpush, expire": lambda a, b: [("DEL", a), ("RPUSH", a, b), ("EXPIRE", a, 3600)],
    "rpush, lmove": lambda a, b: [("RPUSH", a, 1, 2), ("LMOVE", a, b, "LEFT", "RIGHT")],
    "set, rename": lambda a, b: [("SET", a, b), ("RENAME", a, b)],
    "ts.add": lambda a, b: [("TS.ADD", "t" + a, 1, 1, "ON_DUPLICATE", "SUM")],
    "ts.incrby": lambda a, b: [("TS.INCRBY", "c" + a, 1, "TIMESTAMP", 1)],
    "get, set": lambda a, b: [("GET", a), ("SET", a, 1)],
    "rpush, lpop": lambda a, b: [("RPUSH", "q" + a, 1), ("LPOP", "q" + a)],
    "sadd, sunion": lambda a, b: [("SADD", "u" + a, 1), ("SUNION", "u" + a, "u" + b)],
}
ODDITIES = (
    lambda a, b: [("EVAL", TOO_LARGE, 1, a)],
    lambda a, b: [("EVAL", "redis.call('incr', KEYS[1]) error('on purpose')", 1, a)],
    lambda a, b: [("EVAL", NESTED, 1, a)],
    lambda a, b: [("HGETALL", "h" + a), ("SMEMBERS", "s" + b), ("DEL", a, b)],
    lambda a, b: multi(("INCR", a), ("NOSUCH",)),
    lambda a, b: [("WATCH", a), ("INCR", b), *multi(("INCR", a))],
    lambda a, b: [("COPY", a, b), ("RPOP", b)],
)


@pytest.mark.parametrize("name", OPERATIONS)
def test_operations_share_appends(node, link, name):
    before = node.metric("wal_sync_seconds_count")  # unlike wal_appends_total, it is never behind
    replies = run(link, [command for n in range(200) for command in OPERATIONS[name](f"a{n}", f"b{n}")])
    assert not [reply for reply in replies if reply.startswith(b"-")]
    assert 0 < node.metric("wal_sync_seconds_count") - before < 100


@pytest.mark.parametrize("worker", [0, 1])
def test_large_replies_on_one_key_may_exceed_the_output_limit_together(link, worker):
    key, value = key_at(worker, "large"), b"v" * (2 << 20)
    link.run(b"SET", key.encode(), value)
    replies = run(link, [("EXPIRE", key, 3600), ("GET", key)] * 16)
    assert [len(reply) > len(value) for reply in replies[1::2]] == [True] * 16


@pytest.mark.parametrize("worker", [0, 1])
def test_pops_beyond_the_output_limit_lose_no_element(link, worker):
    key, element = key_at(worker, "jobs"), "v" * (1 << 20)
    run(link, [("RPUSH", key, element)] * 80)
    before = link.run(b"INFO", b"commandstats")
    assert [len(reply) > len(element) for reply in run(link, [("LPOP", key)] * 80)] == [True] * 80
    assert calls_of(b"lpop", link.run(b"INFO", b"commandstats")) - calls_of(b"lpop", before) == 80


def calls_of(name, statistics):
    match = re.search(rb"cmdstat_%b:calls=(\d+)" % name, statistics)
    return int(match[1]) if match else 0


@pytest.mark.parametrize("worker", [0, 1])
def test_reads_of_a_value_that_their_pipeline_has_enlarged_are_all_answered(link, worker):
    key = key_at(worker, "grown")
    replies = run(link, [("SETRANGE", key, 1 << 20, "v"), *[("GET", key)] * 80, ("DEL", key)])
    assert [len(reply) > 1 << 20 for reply in replies[1:-1]] == [True] * 80


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_pipeline_replies_as_single_commands_do(link, protocol):
    rng, commands = random.Random(protocol), []
    for _ in range(20):
        kinds = [*rng.sample(list(OPERATIONS.values()), 3), rng.choice(ODDITIES)]
        for kind in rng.choices(kinds, k=12):
            commands += kind(*rng.choices("abcdef", k=2))
    run(link, [("HELLO", protocol)])
    together = run(link, commands)
    link.run(b"FLUSHALL")
    assert together == [link.run(*command) for command in as_bytes(commands)]


def test_slow_scripts_run_once_each(link):
    replies = run(link, [("SET", "a", 0), *[("EVAL", SLOW, 1, key) for key in "ab" * 10]])
    assert replies[1:] == [b":%d\r\n" % (1 + n // 2) for n in range(20)]


@pytest.mark.parametrize("write", [("MSET", "a", 1, "b", 1), ("EVAL", INCR, 1, "a")], ids=["mset", "script"])
def test_replies_may_exceed_the_output_limit_together(link, write):
    value = b"v" * (2 << 20)
    link.run(b"SET", b"large", value)
    replies = run(link, [write, ("GET", "large")] * 16)
    assert [len(reply) > len(value) for reply in replies[1::2]] == [True] * 16


@pytest.mark.parametrize("before", [2, 40])
def test_reads_before_a_write_of_their_key_lose_no_reply(link, before):
    value = b"v" * (2 << 20)
    link.run(b"SET", b"large", value)
    replies = run(link, [*(("SET", n, 1) for n in range(before)), *[("GET", "large")] * 12, ("DEL", "large")])
    assert [len(reply) > len(value) for reply in replies[before:-1]] == [True] * 12


def test_pops_that_suddenly_grow_lose_no_element(link):
    element = "v" * (2 << 20)
    for values in (["small"] * 100, [element] * 14):
        run(link, [("RPUSH", n, value) for n, value in enumerate(values)])
        replies = run(link, [("LPOP", n) for n in range(len(values))])
        assert [reply.endswith(b"%b\r\n" % values[0].encode()) for reply in replies] == [True] * len(values)


def test_messages_keep_their_order_and_count_their_receivers(node, link):
    rng = random.Random(1)
    ways = (
        lambda n: [("SET", n, 1), ("PUBLISH", "news", n)],
        lambda n: multi(("SET", n, 1), ("PUBLISH", "news", n)),
        lambda n: [("EVAL", "redis.call('set', KEYS[1], 1) redis.call('publish', 'news', KEYS[1]) return 1", 1, n)],
    )
    with RawConnection(node.port) as subscriber:
        subscriber.run(b"SUBSCRIBE", b"news")
        replies = run(link, [command for n in range(150) for command in rng.choices(ways, (8, 1, 4))[0](n)])
        assert set(replies) == {OK, b"+QUEUED\r\n", b":1\r\n", b"*2\r\n+OK\r\n:1\r\n"}
        assert [int(subscriber.next().split()[-1]) for _ in range(150)] == list(range(150))


def test_keys_that_merged_operations_read_are_tracked(node, link):
    run(link, [("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
    run(link, [("MSET", "x", 1, "y", 1), ("GET", "a"), *multi(("GET", "b"), ("INCR", "x")), ("MGET", "c", "d")] * 4)
    with RawConnection(node.port) as writer:
        for key in (b"a", b"b", b"c", b"d"):
            writer.run(b"INCR", key)
            assert link.next() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\n%s\r\n" % key


@pytest.fixture
def stopped_worker(node, link):
    """Stops worker 1, and yields its process id and a second connection to worker 0."""
    if node.workers == 1:
        pytest.skip("needs a second worker")
    pid = node.pids()["worker-1"]
    with connect(node) as observer:
        os.kill(pid, signal.SIGSTOP)
        yield pid, observer
    if node.pids().get("worker-1") == pid:
        os.kill(pid, signal.SIGCONT)


def send_behind_stalled_write(link, observer, command):
    """Returns when the command would have been applied, if it did not wait."""
    mark = key_at(0, "mark")
    link.send(map(encode, as_bytes([("SET", mark, 1), ("HSET", key_at(1, "job"), "state", "new"), command])))
    assert link.next() == OK
    assert run(observer, [("INCR", mark)]) == [b":2\r\n"]


@pytest.mark.parametrize("choice", [(), ("SLOT",), ("STRICT",), ("SLOT", "RESET"), ("STRICT", "RESET")], ids=str)
def test_a_write_waits_for_earlier_ones_under_strict_order(node, link, stopped_worker, choice):
    (pid, observer), key = stopped_worker, key_at(0, "ready")
    replies = run(link, [(word,) if word == "RESET" else ("CLIENT", "ORDER", word) for word in choice])
    assert set(replies) <= {OK, b"+RESET\r\n"}
    waits = choice == ("STRICT",) if len(choice) == 1 else is_strict(node)
    send_behind_stalled_write(link, observer, ("SET", key, 1))
    assert run(observer, [("EXISTS", key)]) == [b":%d\r\n" % (not waits)]
    os.kill(pid, signal.SIGCONT)
    assert [link.next(), link.next()] == [b":1\r\n", OK]


def test_an_unknown_order_is_refused(link):
    assert run(link, [("CLIENT", "ORDER", "NONE")]) == [b"-ERR syntax error\r\n"]


def test_only_strict_order_ends_a_pipeline_at_a_lost_write(node, link, stopped_worker):
    (pid, observer), key = stopped_worker, key_at(0, "jobs")
    send_behind_stalled_write(link, observer, ("LPUSH", key, "job"))
    os.kill(pid, signal.SIGKILL)
    assert link.next().startswith((b"-UNKNOWN", b"-TRYAGAIN"))
    if is_strict(node):
        assert link.next().startswith(b"-TRYAGAIN an earlier write")
        assert link.answers(as_bytes([("LPUSH", key, "job")])) == [b""]
    else:
        assert link.next() == b":1\r\n"
    assert run(observer, [("LLEN", key)]) == [b":%d\r\n" % (not is_strict(node))]
    wait_for(lambda: run(observer, [("EXISTS", key_at(1, "job"))]) == [b":0\r\n"], "the worker to restart")


def test_streamed_commands_keep_their_order(node, link):
    clients = BenchCheck([node.port], SEED, pipelines=8, gap_s=0.001)
    clients.start()
    try:
        for replies in range(1000, 20_000, 1000):
            wait_for(lambda wanted=replies: clients.strange or clients.done.total() > wanted, "more replies")
    finally:
        clients.stop()
    clients.check_all()
    assert not clients.strange
    assert not any(session.errors for session in clients.sessions)
