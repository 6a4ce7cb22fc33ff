"""Scripts that only read keys of several workers: they write no log, and still see one moment."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.process import metrics
from tools.drilling.transfers import AUDIT, MOVE
from tools.support.wire import Connection

pytestmark = pytest.mark.process

NAMES = [f"name:{n}" for n in range(300)]
FINDS = "return redis.call('get', redis.call('hget', KEYS[1], ARGV[1]))"
# The keys a and b belong to different workers.
READS = {
    "return redis.call('mget', 'a', 'b', 'none')": [b"1", b"2", None],
    "redis.call('mget', 'a', 'a') return redis.call('mget', 'name:1', 'name:2', 'name:3', 'b')[4]": b"2",
    "redis.call('mget', 'b', 'b') return redis.call('mget', 'a', 'b')": [b"1", b"2"],
    "local n = 0 for i = 0, 299 do n = n + redis.call('get', 'name:' .. i) end return n": sum(range(300)),
    "local n = 0 while redis.call('exists', 'name:' .. n) == 1 do n = n + 1 end return n": 300,
    "local n = 0 for _ = 1, 40 do n = redis.call('get', 'name:' .. n) + 1 end return n": 40,
    "return redis.pcall('llen', 'a').err:sub(1, 9) .. redis.call('get', 'b')": b"WRONGTYPE2",
    "local n = redis.call('exists', 'a', 'b') redis.call('select', 1) return {n, redis.call('exists', 'a')}": [2, 0],
    "local n = redis.call('get', 'b') redis.setresp(3) return {n, redis.call('hgetall', '{a}h').map.f}": [b"2", b"v"],
    "local now = redis.call('time')[2] return redis.call('zcount', '{a}z', 0, now) + redis.call('get', 'b')": 2,
    "return redis.call('exists', 'a', 'b', 'x' .. math.random(1e9))": 2,
    """local seen, n = {}, redis.call('exists', 'a', 'b')
       for _ = 1, 40 do seen[redis.call('hrandfield', 'folder')] = true end
       return next(seen, (next(seen))) ~= nil""": 1,
}


@pytest.fixture
def link(node):
    with Connection(node.port, 60) as one:
        one.call("CLIENT", "ORDER", "SLOT")  # a commit record is deleted later, by a step that a test would count
        one.pipeline([("SET", name, n) for n, name in enumerate(NAMES)])
        one.pipeline([("HSET", "folder", n, name) for n, name in enumerate(NAMES)])
        one.pipeline([("SET", "a", 1), ("SET", "b", 2), ("HSET", "{a}h", "f", "v")])
        one.call("CLIENT", "ORDER", "STRICT")
        yield one


def protocol_steps(node):
    return metrics.total(metrics.values(node), "nodedb_orders_steps_total")


def test_they_take_no_locks(node, link):
    before = protocol_steps(node)
    for script, wanted in READS.items():
        for keys in ((), ("a",), ("b",), ("a", "b")):
            assert link.call("EVAL", script, len(keys), *keys) == wanted, script
    assert [link.call("EVAL", FINDS, 1, "folder", n) for n in range(20)] == [b"%d" % n for n in range(20)]
    calls = [("EVAL_RO", FINDS, 2, "folder", name, n) for n, name in enumerate(NAMES[:20])]
    assert link.pipeline([("MULTI",), *calls, ("MGET", "a", "b"), ("EXEC",)])[-1][-2:] == [b"19", [b"1", b"2"]]
    assert link.pipeline([("EVAL_RO", "return redis.call('exists', 'a', 'b')", 2, "a", "b")] * 50) == [2] * 50
    assert protocol_steps(node) == before
    link.call("EVAL", MOVE, 2, "a", "b", 1)
    assert protocol_steps(node) > before


def test_a_script_that_sometimes_writes_keeps_its_place_in_a_pipeline(link):
    script = "local n = redis.call('get', 'a') + redis.call('get', 'b') if ARGV[1] then redis.call('incr', 'b') end"
    total = 3
    for keys in [("a",), ("b",), ("a", "b")] * 5:
        read = ("EVAL", f"{script} return n", len(keys), *keys)
        assert [link.call(*read) for _ in range(5)] == [total] * 5
        replies = link.pipeline([(*read, "write"), read, ("INCR", "a"), read, (*read, "write"), read])
        assert [reply - total for reply in replies[:2] + replies[3:]] == [0, 1, 2, 2, 3]
        total += 3


def test_neither_a_sum_nor_an_error_comes_from_half_a_transfer(node, link):
    stopping = threading.Event()

    def transfer():
        with Connection(node.port, 60) as own:
            while not stopping.is_set():
                own.call("EVAL", MOVE, 2, "a", "b", 1)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(transfer)
        try:
            for n in range(1000):  # a script that has met conflicts takes locks for a while, so the text varies
                reply = link.call("EVAL", f"{AUDIT} -- {n // 5}", 0, 3, *("ab" if n % 2 else "ba"))
                assert isinstance(reply, list), reply
        finally:
            stopping.set()
        writer.result()


def test_time_is_chosen_after_the_reads(node, link):
    """A first run that is still computing has not sent its reads, so its TIME would precede the next heartbeat."""
    now = "local t = redis.call('time') local now = t[1] * 1e6 + t[2] "
    beat = now + "return redis.call('set', KEYS[1], string.format('%.0f', now))"
    age = f"local last = math.max(redis.call('get', KEYS[1]), redis.call('get', KEYS[2])) {now}"
    age += "for _ = 1, 300000 do end return now - last"
    with Connection(node.port, 60) as other:
        for n in range(100):
            keys = "ab" if n % 2 else "ba"
            link.send(("EVAL_RO", f"{age} -- {n}", 2, *keys))
            other.call("EVAL", beat, 1, keys[1])
            assert link.read() >= 0
