"""Clients that wait for lists and sorted sets: in their turn, over two workers, and nothing is lost on the way."""

import contextlib
import itertools
import os
import random
import signal
import socket
import struct
import threading
import time
from functools import partial

import pytest

from tests.process.node import Node, wait_for
from tests.process.test_once import new_token
from tests.seeds import chosen
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process

KEYS = [b"queue:%d" % i for i in range(6)]  # of both workers


def waiting(node: Node) -> int:
    """Clients that do, as each worker tells of its own."""
    n = 0
    for port in node.worker_ports:
        with RawConnection(port) as one:
            n += int(one.run(b"INFO", b"clients").partition(b"blocked_clients:")[2].split()[0])
    return n


def wait_in_line(node: Node, *argv: bytes) -> RawConnection:
    """A connection whose command waits by now."""
    before, one = waiting(node), RawConnection(node.port)
    one.socket.sendall(encode(argv))
    wait_for(lambda: waiting(node) == before + 1, "the command to wait")
    return one


def popped(key: bytes, value: bytes) -> bytes:
    return b"*2\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(key), key, len(value), value)


@pytest.mark.parametrize("key", KEYS[:2])
def test_who_came_first_is_served_first(node: Node, key: bytes) -> None:
    line = [wait_in_line(node, b"BLPOP", b"other", key, b"0") for _ in range(6)]
    with RawConnection(node.port) as pusher:
        for i, one in enumerate(line[:3]):
            pusher.run(b"RPUSH", key, b"%d" % i)
            assert one.next() == popped(key, b"%d" % i)
        pusher.run(b"RPUSH", key, b"a", b"b", b"c")
        assert sorted(one.next() for one in line[3:]) == [popped(key, value) for value in (b"a", b"b", b"c")]
        assert pusher.run(b"EXISTS", key) == b":0\r\n"
    assert waiting(node) == 0


@pytest.mark.parametrize("key", KEYS[:2])
def test_the_elements_of_one_push_are_dealt_in_order_of_arrival(node: Node, key: bytes) -> None:
    line, values = [wait_in_line(node, b"BLPOP", key, b"0") for _ in range(12)], [b"%d" % i for i in range(12)]
    with RawConnection(node.port) as pusher:
        pusher.run(b"RPUSH", key, *values)
    assert [one.next() for one in line] == [popped(key, value) for value in values]


def test_empty_queues_cost_no_log_append(node: Node) -> None:
    queues = [b"tasks:%d" % i for i in range(20)]
    with RawConnection(node.port) as pusher, wait_in_line(node, b"BRPOP", *queues, b"0") as one:
        before = node.metric("wal_sync_seconds_count")
        pusher.run(b"LPUSH", queues[-1], b"job")
        assert one.next() == popped(queues[-1], b"job")
    assert node.metric("wal_sync_seconds_count") - before < 8


def test_a_new_consumer_of_many_streams_is_created_in_few_log_appends(node: Node) -> None:
    streams = [b"tenant:%d" % i for i in range(50)]
    with RawConnection(node.port) as one:
        one.pipeline([(b"XGROUP", b"CREATE", stream, b"all", b"0", b"MKSTREAM") for stream in streams])
        before = node.metric("wal_sync_seconds_count")
        assert one.run(b"XREADGROUP", b"GROUP", b"all", b"me", b"STREAMS", *streams, *[b">"] * 50) == b"*-1\r\n"
        assert node.metric("wal_sync_seconds_count") - before < 12
        assert all(one.run(b"XINFO", b"CONSUMERS", stream, b"all").startswith(b"*1") for stream in streams)
        one.run(b"DEL", *streams)


def test_a_transaction_that_fills_two_keys_wakes_a_client_with_the_first(node: Node) -> None:
    with RawConnection(node.port) as pusher:
        for high, low in itertools.permutations(KEYS, 2):
            with wait_in_line(node, b"BLPOP", high, low, b"0") as one:
                pusher.pipeline([(b"MULTI",), (b"RPUSH", high, b"x"), (b"RPUSH", low, b"x"), (b"EXEC",)])
                assert one.next() == popped(high, b"x")
            assert pusher.run(b"DEL", low) == b":1\r\n"


def test_who_leaves_takes_nothing(node: Node) -> None:
    line = [wait_in_line(node, b"BLPOP", *KEYS, b"0") for _ in range(6)]
    for one in line[:5]:
        one.close()
    wait_for(lambda: waiting(node) == 1, "the others to be gone")
    with RawConnection(node.port) as pusher:
        pusher.run(b"RPUSH", KEYS[3], b"x", b"y")
        assert line[5].next() == popped(KEYS[3], b"x")
        assert pusher.run(b"LRANGE", KEYS[3], b"0", b"-1") == b"*1\r\n$1\r\ny\r\n"
        pusher.run(b"DEL", KEYS[3])


def test_the_first_key_that_has_something_counts(node: Node) -> None:
    with RawConnection(node.port) as one:
        for first in range(len(KEYS)):
            one.pipeline([(b"RPUSH", key, b"x") for key in KEYS[first:]])
            assert one.run(b"BRPOP", *KEYS, b"0") == popped(KEYS[first], b"x")
            one.pipeline([(b"DEL", key) for key in KEYS])


def test_times_are_kept(node: Node) -> None:
    with RawConnection(node.port) as one:
        for seconds in (0.01, 0.2):
            began = time.monotonic()
            assert one.run(b"BLPOP", *KEYS, b"%f" % seconds) == b"*-1\r\n"
            assert seconds <= time.monotonic() - began, "never early; tests/c/test_timeouts.c checks the exact time"
        # what stands behind it waits with it
        assert one.pipeline([(b"BZPOPMIN", b"z", b"0.05"), (b"PING",)]) == [b"*-1\r\n", b"+PONG\r\n"]


def test_a_transaction_wakes_after_its_end(node: Node) -> None:
    waiter = wait_in_line(node, b"BLMOVE", b"{q}from", b"{q}to", b"LEFT", b"RIGHT", b"0")
    with RawConnection(node.port) as one:
        gone = [(b"MULTI",), (b"RPUSH", b"{q}from", b"a"), (b"DEL", b"{q}from"), (b"EXEC",)]
        assert one.pipeline(gone)[3] == b"*2\r\n:1\r\n:1\r\n"
        there = [(b"MULTI",), (b"SET", b"{q}x", b"a"), (b"RENAME", b"{q}x", b"{q}from"), (b"EXEC",)]
        one.pipeline(there)  # not what it waits for
        assert waiting(node) == 1
        one.pipeline([(b"DEL", b"{q}from"), (b"RPUSH", b"{q}new", b"b"), (b"RENAME", b"{q}new", b"{q}from")])
        assert waiter.next() == b"$1\r\nb\r\n"
        assert one.run(b"LRANGE", b"{q}to", b"0", b"-1") == b"*1\r\n$1\r\nb\r\n"
        held = [(b"MULTI",), (b"BLPOP", b"{q}none", b"0"), (b"BZMPOP", b"0", b"1", b"{q}none", b"MIN"), (b"EXEC",)]
        assert one.pipeline(held)[3] == b"*2\r\n*-1\r\n*-1\r\n"


def consume(port: int, seed: int, got: list[bytes]) -> None:
    """Takes until it gets an end."""
    rng = random.Random(seed)
    with RawConnection(port) as one:
        while True:
            keys = rng.sample(KEYS, rng.randint(1, len(KEYS)))
            sent = rng.choice(
                [
                    (b"BLPOP", *keys, b"0.02"),
                    (b"BRPOP", *KEYS, b"0"),
                    (b"BLMPOP", b"1", b"%d" % len(keys), *keys, b"LEFT", b"COUNT", b"2"),
                ]
            )
            values = one.run(*sent).split(b"\r\n")
            got += [value for value in values if value[:1] in b"v" and value]
            if b"end" in values:
                return


def test_everything_is_taken_once(node: Node) -> None:
    rng = random.Random(chosen("run"))
    taken: list[list[bytes]] = [[] for _ in range(12)]
    consumers = [
        threading.Thread(target=consume, args=(node.port, rng.randrange(1 << 32), got), daemon=True) for got in taken
    ]
    for one in consumers:
        one.start()
    sent = [b"v%d" % i for i in range(3000)]
    with RawConnection(node.port) as pusher:
        at = 0
        while at < len(sent):
            some = sent[at : at + rng.randint(1, 30)]
            pusher.pipeline([(rng.choice([b"RPUSH", b"LPUSH"]), rng.choice(KEYS), value) for value in some])
            at += len(some)
        wait_for(lambda: sum(map(len, taken)) == len(sent), "all to be taken")
        while any(one.is_alive() for one in consumers):
            pusher.run(b"RPUSH", KEYS[0], b"end")
        pusher.run(b"DEL", KEYS[0])
    assert sorted(value for got in taken for value in got) == sorted(sent)


def test_a_client_that_is_cut_off_leaves_its_place(node: Node) -> None:
    one = wait_in_line(node, b"BLPOP", KEYS[0], b"0")
    one.socket.shutdown(socket.SHUT_WR)
    wait_for(lambda: waiting(node) == 0, "its end to be noticed")


@pytest.mark.parametrize("reset", [False, True])
def test_commands_of_a_client_that_has_left_run_until_one_would_wait(node: Node, reset: bool) -> None:
    commands = [(b"SELECT", b"0"), (b"CLIENT", b"SETNAME", b"cron"), (b"MSET", *KEYS), (b"DEL", *KEYS)]
    commands += [(b"INCR", b"ran"), (b"BLPOP", b"never", b"0"), (b"INCR", b"ran")]
    with node.client() as client:
        client.delete("ran")
        before = client.info("clients")["connected_clients"]
        for _ in range(10):
            with RawConnection(node.port) as one:
                one.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
                one.socket.sendall(b"".join(map(encode, commands)))
        wait_for(lambda: client.get("ran") == b"10", "the commands to run")
        wait_for(lambda: client.info("clients")["connected_clients"] <= before, "the connections to end")
        assert client.getdel("ran") == b"10" and waiting(node) == 0


def pushed(node: Node, key: bytes, token: bytes) -> bool:
    """A push that got UNKNOWN from a slow restart is still applied afterwards, so a retry needs the same token."""
    with contextlib.suppress(OSError), RawConnection(node.port) as pusher:
        return pusher.run(b"ONCE", token, b"RPUSH", key, b"x")[:1] == b":"
    return False


def test_a_killed_worker_takes_its_own_clients_only(node: Node) -> None:
    line = [wait_in_line(node, b"BLPOP", *KEYS, b"0") for _ in range(8)]
    killed = node.pids()["worker-1"]
    os.kill(killed, signal.SIGKILL)
    wait_for(lambda: node.pids().get("worker-1", killed) != killed, "its restart")
    for i in range(8):
        wait_for(partial(pushed, node, KEYS[i % len(KEYS)], new_token().encode()), "the key's worker to serve")
    served = 0
    for one in line:
        with contextlib.suppress(ConnectionResetError):
            served += one.next()[:4] == b"*2\r\n"
    with RawConnection(node.port) as one:
        left = sum(int(one.run(b"LLEN", key)[1:]) for key in KEYS)
        assert served + left == 8 and waiting(node) == 0
        one.pipeline([(b"DEL", key) for key in KEYS])
