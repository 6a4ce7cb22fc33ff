"""Scripts that build their keys' names find them by reads, and commit in batches, on a node with two workers."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
import redis

from tests.process.node import Node
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process

JOBS = 300
APPENDS_MAX = 150  # of both workers; a round for each key or script takes twice as many
APART = "redis.call('mset', 'a', 1, 'b', 1) "
QUEUE = "'ready:' .. redis.call('hget', 'job:' .. id, 'queue')"
LOOPS = {
    "a range": f"for _, id in ipairs(redis.call('zrange', 'due', 0, -1)) do redis.call('rpush', {QUEUE}, id) end",
    "pops": f"for _ = 1, {JOBS} do local id = redis.call('zpopmin', 'due')[1] redis.call('rpush', {QUEUE}, id) end",
    "random pops": f"for _ = 1, {JOBS} do local id = redis.call('spop', 'ids') redis.call('rpush', {QUEUE}, id) end",
    "a linked list in pcall": f"""local id = redis.call('zrange', 'due', 0, 0)[1]
        while pcall(function() redis.call('rpush', {QUEUE}, id) end) do
            id = redis.call('hget', 'job:' .. id, 'next')
        end""",
}


@pytest.fixture
def client(node: Node) -> Iterator[redis.Redis]:
    with node.client(db=1) as one:
        one.flushall()
        yield one


def appends(node: Node) -> float:
    return node.metric("wal_sync_seconds_count")


@pytest.mark.parametrize("id_bytes", [12, 150], ids=["whole copies", "partial copies"])
@pytest.mark.parametrize("loop", LOOPS)
def test_finding_a_key_costs_no_log_append(node: Node, client: redis.Redis, loop: str, id_bytes: int) -> None:
    ids = [f"{len(loop)}-{n}".ljust(id_bytes, ".").encode() for n in range(JOBS + 1)]
    with client.pipeline() as pipe:
        for n in range(JOBS):
            pipe.hset(b"job:" + ids[n], mapping={"queue": "mail", "next": ids[n + 1]})
            pipe.zadd("due", {ids[n]: n}).sadd("ids", ids[n])
        pipe.execute()
    before = appends(node)
    with client.pipeline(transaction=id_bytes > 100) as pipe:
        pipe.eval(LOOPS[loop], 0).execute()
    assert appends(node) - before < APPENDS_MAX
    assert sorted(client.lrange("ready:mail", 0, -1)) == sorted(ids[:JOBS])


@pytest.mark.parametrize("declared", [0, 100])
def test_a_loop_over_large_values_runs_a_few_times(client: redis.Redis, declared: int) -> None:
    keys = [f"page:{declared}:{n}" for n in range(100)]
    client.mset(dict.fromkeys(keys, "x" * 20_000))
    script = "local bytes = 0 for _, key in ipairs(ARGV) do bytes = bytes + #redis.call('get', key) end return bytes"
    before = client.info("stats")["keyspace_hits"]
    assert client.eval(script, declared, *keys[:declared], *keys) == 100 * 20_000
    assert client.info("stats")["keyspace_hits"] - before < 10 * len(keys)


def test_keys_that_are_named_after_the_time(client: redis.Redis) -> None:
    script = "for i = 1, 9 do redis.call('incr', i .. ':' .. redis.call('time')[2]) end return redis.call('time')[2]"
    microseconds = client.eval(APART + script, 0)
    assert sorted(client.keys("?:*")) == [b"%d:%s" % (n, microseconds) for n in range(1, 10)]


def test_a_script_whose_keys_never_repeat_is_rolled_back(client: redis.Redis) -> None:
    with pytest.raises(redis.ResponseError, match="other keys in each run"):
        client.eval(APART + "redis.call('incr', 'at:' .. os.clock())", 0)
    assert client.dbsize() == 0


def test_an_endless_loop_after_the_keys_are_found_is_stopped(client: redis.Redis) -> None:
    client.mset({f"link:{n}": n + 1 for n in range(20)})
    script = "local n = 0 while n < 20 do n = 0 + redis.call('get', 'link:' .. n) end while true do end"
    with pytest.raises(redis.ResponseError, match="too much time"):
        client.eval(APART + script, 0)
    assert client.exists("a", "b") == 0


def run_together(node: Node, first: list[tuple[bytes, ...]], then: list[list[tuple[bytes, ...]]]) -> list[bytes]:
    """Each client sends one of `first`, and all then send their commands while the workers are stopped."""
    workers = [pid for name, pid in node.pids().items() if name.startswith("worker")]
    with ExitStack() as stack:
        links = [stack.enter_context(RawConnection(node.port)) for _ in first]
        for link, command in zip(links, first, strict=True):
            link.run(*command)
        with ExitStack() as stopped:
            for pid in workers:
                stopped.callback(os.kill, pid, signal.SIGCONT)
                os.kill(pid, signal.SIGSTOP)
            for link, commands in zip(links, then, strict=True):
                link.send(map(encode, commands))
        return [[link.next() for _ in commands][-1] for link, commands in zip(links, then, strict=True)]


@pytest.mark.parametrize("watches", [False, True])
@pytest.mark.parametrize("declared", [0, 1])
def test_scripts_on_an_undeclared_hot_key_share_batches(
    node: Node, client: redis.Redis, declared: int, watches: bool
) -> None:
    script = b"redis.call('set', ARGV[1], 1) redis.call('sadd', 'a', ARGV[1]) return redis.call('incr', 'b')"
    keys = [b"record:%d" % n for n in range(100)]
    calls = [(b"EVAL", script, b"%d" % declared, key, key) for key in keys]
    before = appends(node)
    first = [(b"WATCH" if watches else b"GET", key) for key in keys]
    replies = run_together(node, first, [[(b"MULTI",), call, (b"EXEC",)] if watches else [call] for call in calls])
    assert appends(node) - before < APPENDS_MAX
    assert sorted(int(reply.rpartition(b":")[2]) for reply in replies) == list(range(1, 101))


def test_of_the_scripts_that_watch_and_write_one_key_only_the_first_runs(node: Node, client: redis.Redis) -> None:
    call = (b"EVAL", b"redis.call('incr', 'a') return redis.call('incr', 'b')", b"0")
    replies = run_together(node, [(b"WATCH", b"a")] * 20, [[(b"MULTI",), call, (b"EXEC",)]] * 20)
    assert sorted(replies) == [b"*-1\r\n"] * 19 + [b"*1\r\n:1\r\n"]
