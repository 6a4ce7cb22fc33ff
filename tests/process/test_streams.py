"""Streams on a running node of two workers: who waits hears of entries, groups give each of them once, and a crash
takes nothing. What the commands answer is compared with Redis elsewhere (tests/clients/differential_streams.py)."""

import random
import threading

import pytest
import redis

from tests.clients.differential_streams import untimed
from tests.process.node import Node, wait_for
from tests.process.test_blocking import wait_in_line, waiting
from tests.seeds import chosen
from tools.support.raw import RawConnection, encode

pytestmark = pytest.mark.process

STREAMS = [f"events:{i}" for i in range(4)]  # of both workers


def test_all_who_read_hear_of_an_entry(node: Node) -> None:
    """Also of the second of two streams, and with what "$" meant when they came."""
    one = node.client()
    for name in STREAMS:
        one.xadd(name, {"old": 1})
    keys = [name.encode() for name in STREAMS]
    readers = [wait_in_line(node, b"XREAD", b"BLOCK", b"0", b"STREAMS", *keys, *[b"$"] * 4) for _ in range(5)]
    added = one.xadd(STREAMS[2], {"new": 1})
    for reader in readers:
        lines = reader.next().split(b"\r\n")
        assert keys[2] in lines and added in lines and b"old" not in lines
    assert waiting(node) == 0


def test_an_entry_is_not_missed_while_the_reader_looks_at_other_streams(node: Node) -> None:
    def reads(client: redis.Redis) -> int:
        return int(client.info("commandstats").get("cmdstat_xread", {}).get("calls", 0))

    keys = [b"many:%d" % i for i in range(2000)]
    with RawConnection(node.port) as reader, node.client() as writer:
        writer.xadd(keys[-1], {"old": 1})
        before = reads(writer)
        reader.socket.sendall(encode([b"XREAD", b"BLOCK", b"0", b"STREAMS", *keys, *[b"$"] * 2000]))
        wait_for(lambda: reads(writer) > before, "its arrival")
        waiting(node)  # each worker takes another turn
        writer.xadd(keys[-1], {"new": 1})
        reply = reader.next()
        assert b"new" in reply and b"old" not in reply


def test_several_streams_answer_together(node: Node) -> None:
    one = node.client()
    ids = {name: one.xadd(name, {"a": 1}) for name in STREAMS}
    for options in ({}, {"block": 1000}):
        found = one.xread(dict.fromkeys([*STREAMS, "none"], "0"), **options)
        assert {name.decode(): entries[-1][0] for name, entries in found} == ids
    assert one.xread(dict.fromkeys(STREAMS, "$")) == [] == one.xread(dict.fromkeys(STREAMS, "$"), block=20)
    one.set("text", 1)
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        one.xread({STREAMS[0]: "$", "text": "$"}, block=1000)


def test_an_error_of_one_stream_is_told_unless_entries_would_be_lost(node: Node) -> None:
    one = node.client()
    one.delete(STREAMS[0])
    one.set("text", 1)
    added = one.xadd(STREAMS[0], {"a": 1})
    one.xgroup_create(STREAMS[0], "errors", 0)
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        one.xread({STREAMS[0]: "0", "text": "0"})
    assert one.xreadgroup("errors", "me", {STREAMS[0]: ">", "text": ">"})[0][1][0][0] == added
    for since in (">", "0"):
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            one.xreadgroup("errors", "me", {STREAMS[0]: since, "text": since})


def test_a_blocked_read_outlasts_a_key_of_another_type(node: Node) -> None:
    one = node.client()
    one.xadd("replaced", {"old": 1}, id="1")
    reader = wait_in_line(node, b"XREAD", b"BLOCK", b"0", b"STREAMS", b"replaced", b"$")
    one.set("replaced", "text")
    one.delete("replaced")
    one.xadd("replaced", {"new": 1}, id="2")
    assert b"new" in reader.next()


def consume(node: Node, name: str, seed: int, got: list[bytes]) -> None:
    """Takes and acknowledges until it gets an end."""
    rng, one = random.Random(seed), node.client()
    while True:
        streams = dict.fromkeys(rng.sample(STREAMS, rng.randint(1, 4)), ">")
        for stream, entries in one.xreadgroup("g", name, streams, count=rng.choice((1, 3, None)), block=20):
            got += [fields[b"n"] for _, fields in entries]
            assert one.xack(stream, "g", *(entry for entry, _ in entries)) == len(entries)
            if any(fields[b"n"] == b"end" for _, fields in entries):
                return


def test_a_group_gives_each_entry_once(node: Node) -> None:
    rng, one = random.Random(chosen("run")), node.client()
    for name in STREAMS:
        one.delete(name)
        one.xgroup_create(name, "g", mkstream=True)
    taken: list[list[bytes]] = [[] for _ in range(8)]
    consumers = [
        threading.Thread(target=consume, args=(node, f"c{i}", rng.random(), got)) for i, got in enumerate(taken)
    ]
    for each in consumers:
        each.start()
    for at in range(0, 1500, 15):
        pipe = one.pipeline(transaction=False)
        for i in range(at, at + 15):
            pipe.xadd(rng.choice(STREAMS), {"n": i}, maxlen=2000)
        pipe.execute()
    wait_for(lambda: sum(map(len, taken)) >= 1500, "all to be taken")
    while any(each.is_alive() for each in consumers):
        one.xadd(STREAMS[0], {"n": "end"})
    found = [n for got in taken for n in got if n != b"end"]
    assert sorted(map(int, found)) == list(range(1500))
    assert all(one.xpending(name, "g")["pending"] == 0 for name in STREAMS[1:])


def test_a_group_that_goes_is_told_to_who_waits(node: Node) -> None:
    one = node.client()
    one.xgroup_create("short", "g", mkstream=True)
    asked = (b"XREADGROUP", b"GROUP", b"g", b"c", b"BLOCK", b"0", b"STREAMS", b"short", b">")
    first = wait_in_line(node, *asked)
    one.xgroup_destroy("short", "g")
    assert first.next().startswith(b"-NOGROUP ")
    one.xgroup_create("short", "g")
    second = wait_in_line(node, *asked)
    one.delete("short")
    assert second.next().startswith(b"-NOGROUP ")


def test_everything_is_there_after_a_crash(node: Node) -> None:
    """From the log and, at the second start, from a checkpoint too."""
    one = node.client()
    for i in range(1000):
        one.xadd("kept", {"n": i, "text": "x" * (i % 50)}, maxlen=800, approximate=False)
    one.xgroup_create("kept", "g", 0)
    one.xreadgroup("g", "anna", {"kept": ">"}, count=300)
    one.xack("kept", "g", *(entry for entry, _ in one.xrange("kept", count=100)))
    one.xautoclaim("kept", "g", "bert", 0, count=50)
    asked = (b"XINFO", b"STREAM", b"kept", b"FULL", b"COUNT", b"0")
    with RawConnection(node.port) as before:
        told = before.run(*asked)
    for _ in range(2):
        node.kill_all()
        node.start()
        with RawConnection(node.port) as after:
            assert after.run(*asked) == told and untimed(told) != told


def test_plus_on_an_empty_stream_waits_for_all_that_comes(node: Node) -> None:
    reader = wait_in_line(node, b"XREAD", b"BLOCK", b"0", b"STREAMS", b"empty", b"+")
    node.client().pipeline().xadd("empty", {"a": 1}, "1-1").xadd("empty", {"a": 2}, "2-2").execute()
    assert {b"1-1", b"2-2"} <= set(reader.next().split(b"\r\n"))


def test_a_blocked_claim_gets_entries_that_are_released_or_become_idle(node: Node) -> None:
    one = node.client()
    for name in ("jobs:a", "jobs:b"):
        one.xadd(name, {"a": 1}, "1-1")
        one.xgroup_create(name, "g", 0)
        one.xreadgroup("g", "slow", {name: ">"})
    claim = b"XREADGROUP GROUP g other BLOCK %d CLAIM 600000 STREAMS jobs:a jobs:b > >"
    with RawConnection(node.port) as brief:
        assert brief.run(*(claim % 250).split()) == b"*-1\r\n"
    reader = wait_in_line(node, *(claim % 0).split())
    assert one.execute_command("XNACK", "jobs:b", "g", "FAIL", "IDS", 1, "1-1") == 1
    assert b"jobs:b" in reader.next()
    reader = wait_in_line(node, *(claim % 0).split())
    one.xclaim("jobs:a", "g", "slow", 0, ["1-1"], idle=599_700)
    assert b"jobs:a" in reader.next() and waiting(node) == 0


def test_a_stream_that_moves_between_vshards_keeps_active_times(node: Node) -> None:
    one = node.client()
    one.xgroup_create("moving", "g", 0, mkstream=True)
    one.xreadgroup("g", "waiting", {"moving": ">"})
    one.rename("moving", "moved")
    assert [(found["name"], found["inactive"]) for found in one.xinfo_consumers("moved", "g")] == [(b"waiting", -1)]


def test_streams_that_are_read_together_keep_their_order_and_their_entries(node: Node) -> None:
    one, names = node.client(), [f"part:{n}" for n in range(32)]
    for name in names:
        one.xgroup_create(name, "g", 0, mkstream=True)
    filled = [name for n, name in enumerate(names) if n % 5 and one.xadd(name, {"in": name}, "1-1")]
    asked = dict.fromkeys([*names[:9], "part:without-group", *names[9:]], ">")
    assert one.xreadgroup("g", "c", asked) == [[name.encode(), [(b"1-1", {b"in": name.encode()})]] for name in filled]
    with pytest.raises(redis.ResponseError, match="NOGROUP"):
        one.xreadgroup("g", "c", asked)
