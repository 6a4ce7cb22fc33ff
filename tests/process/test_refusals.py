"""A script, a transaction or an element move that the node refuses at any of its calls does all or nothing."""

import itertools
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.old_data import unpack
from tests.process.node import Node, wait_for
from tools.support.raw import RawConnection, elements
from tools.support.wire import slot

pytestmark = pytest.mark.process

Command = tuple[bytes, ...]
JOBS = [b"%d" % number for number in range(500)]
SLOTS_PER_WORKER, SLOTS_PER_VSHARD = 8192, 16
DAMAGED = b"set"  # in golden/data-v4-damaged.tar.xz
ROLLED_BACK = b"was rolled back"


class Keys(NamedTuple):
    """Two lists that every attempt pops, and the keys that the refused call uses."""

    first: bytes
    second: bytes
    counter: bytes
    members: bytes
    moved: bytes


def keys_on(*workers: int) -> Keys:
    """Keys of different vShards, on these workers in turn, and outside the group of the damaged key."""
    names = (b"key%d" % number for number in itertools.count())
    apart = (name for name in names if abs(slot(name) - slot(DAMAGED)) > SLOTS_PER_WORKER // 2)
    found: dict[int, bytes] = {}
    while len(found) < len(Keys._fields):
        name = next(apart)
        if slot(name) // SLOTS_PER_WORKER == workers[len(found) % len(workers)]:
            found.setdefault(slot(name) // SLOTS_PER_VSHARD, name + b"{%s}%d" % (name, len(workers)))
    return Keys(*found.values())


NEAR = slot(DAMAGED) // SLOTS_PER_WORKER
ONE_WORKER, TWO_WORKERS = keys_on(NEAR), keys_on(1 - NEAR, NEAR)
ONE_VSHARD = Keys(*(ONE_WORKER.first + name.encode() for name in Keys._fields))
PLACES = (ONE_VSHARD, ONE_WORKER, TWO_WORKERS)


def fill(link: RawConnection) -> None:
    for keys in PLACES:
        link.pipeline([(b"RPUSH", keys.first, *JOBS), (b"RPUSH", keys.second, *JOBS), (b"SADD", keys.members, *JOBS)])


def state(link: RawConnection, keys: Keys) -> list[bytes]:
    reads = (b"LLEN", b"LLEN", b"GET", b"SCARD", b"DUMP")
    return link.pipeline(list(zip(reads, keys, strict=True)))


def lua(call: Command | str, function: str = "call") -> str:
    if isinstance(call, str):
        return call
    return f"redis.{function}({', '.join(json.dumps(word.decode()) for word in call)})"


def script(keys: Keys, calls: Sequence[Command | str], function: str = "call") -> Command:
    return b"EVAL", " ".join(lua(call, function) for call in calls).encode(), b"2", keys.first, keys.second


def attempts(keys: Keys, refused: Command | str, *ways: str) -> Iterator[tuple[str, int, list[Command]]]:
    """The way, the position of the refused call among two pops, and the requests."""
    for way, at in itertools.product(ways, range(3)):
        calls: list = [(b"LPOP", keys.first), (b"LPOP", keys.second)]
        calls.insert(at, refused)
        if way in ("call", "pcall"):
            yield way, at, [script(keys, calls, way)]
            continue
        if way == "script in MULTI":
            calls[at] = script(keys, [refused])
        elif way == "MULTI with script":
            calls.append(script(keys, []))
        yield way, at, [(b"MULTI",), *calls, (b"EXEC",)]


def assert_nothing(link: RawConnection, keys: Keys, requests: list[Command], words: bytes) -> None:
    before, (*queued, reply) = state(link, keys), link.pipeline(requests)
    if reply.startswith(b"-EXECABORT"):
        reply = next((one for one in queued if one.startswith(b"-OOM")), reply)
    assert reply.startswith(b"-") and words in reply, (repr(requests)[:500], reply)
    assert state(link, keys) == before, repr(requests)[:500]


def assert_all(link: RawConnection, keys: Keys, requests: list[Command]) -> None:
    before, reply = state(link, keys), link.pipeline(requests)[-1]
    after = state(link, keys)
    assert not any(one.startswith(b"-") for one in (elements(reply) if reply.startswith(b"*") else [reply])), reply
    assert [int(new[1:]) - int(old[1:]) for old, new in zip(before[:2], after[:2], strict=True)] == [-1, -1]
    assert after[2] != before[2], requests


def move(keys: Keys) -> Command:
    return b"LMOVE", keys.first, keys.moved, b"LEFT", b"LEFT"


IN_SCRIPTS = ("call", "pcall", "script in MULTI")
EVERY_WAY = (*IN_SCRIPTS, "MULTI with script", "MULTI")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings = {"clients.deadline_ms": 120_000, "clients.script_ms_max": 5000}
    with Node(tmp_path_factory.mktemp("node"), settings, workers=2) as running:
        with RawConnection(running.start().port) as link:
            fill(link)
        yield running


@pytest.mark.parametrize("keys", PLACES)
def test_a_size_limit_changes_nothing(node: Node, keys: Keys) -> None:
    member, huge = "string.rep(string.rep('x', 1100), 1000)", "string.rep('x', 100)"
    limits = {
        f"redis.pcall('zadd', '{keys.moved.decode()}', 1, {member})": b"at most 1048568 bytes",
        "redis.pcall('set', string.rep('k', 70000), 1)": b"key is longer",
        f"redis.pcall('bf.reserve', '{keys.moved.decode()}', 1e-30, 9)": b"at least 1e-15",
        "redis.pcall('json.mget', KEYS[1], KEYS[2], string.rep('a', 70000))": b"a path has at most",
        f"pcall(function() local s = {huge} for _ = 1, 3 do s = {'..'.join('s' * 100)} end end)": b"64 MB of memory",
    }
    with RawConnection(node.port) as link:
        for call, words in limits.items():
            for *_, requests in attempts(keys, call, "call", "script in MULTI"):
                assert_nothing(link, keys, requests, words)
        for *_, requests in attempts(keys, (b"SETRANGE", keys.counter, b"20000000", b"x"), *EVERY_WAY[:-1]):
            assert_nothing(link, keys, requests, ROLLED_BACK)


def test_an_error_that_redis_has_too_keeps_the_earlier_writes(node: Node) -> None:
    with RawConnection(node.port) as link:
        for keys in PLACES:
            calls = [(b"INCR", keys.counter), (b"LPOP", keys.first), (b"INCR", keys.first), (b"LPOP", keys.second)]
            assert_all(link, keys, [script(keys, calls, "pcall")])


def test_an_ordinary_error_that_reads_like_a_limit_can_be_caught(node: Node) -> None:
    text, document, stream = b"an upgrade of at most one", b"{near}document", b"{near}stream"
    failing = [
        (b"EXPIRE", document, b"1", text),
        (b"HGETEX", b"{near}hash", text, b"FIELDS", b"1", b"field"),
        (b"XCLAIM", stream, b"group", b"consumer", b"0", b"1-1", text),
        (b"XNACK", stream, b"group", b"FAIL", b"IDS", b"1", b"1-1", text),
        (b"JSON.GET", document, b'.["%s"]' % text),
        (b"BF.RESERVE", b"{near}filter", b"0.1", b"0"),
    ]
    body = b"redis.call('INCR', KEYS[1]) return redis.pcall(unpack(ARGV)).err"
    with RawConnection(node.port) as link:
        link.run(b"JSON.SET", document, b"$", b"{}")
        link.run(b"XGROUP", b"CREATE", stream, b"group", b"0", b"MKSTREAM")
        for call, keys in itertools.product(failing, PLACES):
            link.run(b"DEL", keys.counter)
            error = link.run(*call)
            assert error.startswith(b"-ERR ") and link.run(b"EVAL", body, b"1", keys.counter, *call).endswith(error[1:])
            assert link.run(b"GET", keys.counter) == b"$1\r\n1\r\n", call


def test_above_maxmemory_a_script_finishes_once_it_has_written(node: Node) -> None:
    with RawConnection(node.port) as link:
        link.run(b"CONFIG", b"SET", b"maxmemory", b"1")
        try:
            probes = [(b"INCR", keys.counter) for keys in PLACES] + [(b"INCR", key + b"n") for key in TWO_WORKERS]
            wait_for(lambda: all(reply.startswith(b"-OOM") for reply in link.pipeline(probes)), "the limit to count")
            library = b"#!lua name=late\nredis.register_function('late', function() end)"
            replies = link.pipeline([(b"FUNCTION", b"LOAD", library), (b"MULTI",), probes[0], (b"EXEC",)])
            assert [reply.split()[0] for reply in replies] == [b"-OOM", b"+OK", b"-OOM", b"-EXECABORT"]
            for keys in PLACES:
                for way, at, requests in attempts(keys, (b"INCR", keys.counter), "call", *EVERY_WAY[2:]):
                    if at > 0 and way in IN_SCRIPTS:
                        assert_all(link, keys, requests)
                    else:
                        assert_nothing(link, keys, requests, b"-OOM")
                assert_nothing(link, keys, [move(keys)], b"-OOM")
                assert_nothing(link, keys, [script(keys, [move(keys)])], b"-OOM")
        finally:
            link.run(b"CONFIG", b"SET", b"maxmemory", b"0")
            wait_for(lambda: not any(reply.startswith(b"-") for reply in link.pipeline(probes)), "the limit to end")


def test_a_full_disk_changes_nothing_and_lets_scripts_delete(node: Node) -> None:
    node.stop()
    node.settings["wal.floor_bytes"] = 1 << 40
    with RawConnection(node.start().port) as link:
        probes = [(b"INCR", key + b"n") for key in TWO_WORKERS]
        assert all(reply.startswith(b"-NOSPACE") for reply in link.pipeline(probes))
        node.wait_log("writes refused: no disk space")
        for keys in PLACES:
            for refused in ((b"INCR", keys.counter), move(keys)):
                for *_, requests in attempts(keys, refused, *EVERY_WAY):
                    assert_nothing(link, keys, requests, b"-NOSPACE")
            assert_nothing(link, keys, [move(keys)], b"-NOSPACE")
            before = link.run(b"LLEN", keys.first)
            assert link.run(*script(keys, [(b"LPOP", keys.first), (b"LPOP", keys.second)])) == b"$-1\r\n"
            assert link.run(b"LLEN", keys.first) != before
    node.stop()
    del node.settings["wal.floor_bytes"]
    node.start()


def test_the_time_limit_and_a_damaged_key_change_nothing(tmp_path: Path) -> None:
    unpack("data-v4-damaged", tmp_path)
    settings = {"clients.deadline_ms": 120_000, "clients.script_ms_max": 50}
    with Node(tmp_path, settings, workers=2) as node, RawConnection(node.start().port) as link:
        link.run(b"CLIENT", b"ORDER", b"SLOT")  # strict order would end the connection at the halted group
        fill(link)
        finds_the_damage = script(ONE_WORKER, [(b"LPOP", ONE_WORKER.first), (b"SMEMBERS", DAMAGED)], "pcall")
        assert_nothing(link, ONE_WORKER, [finds_the_damage], b"damaged key")
        for keys in PLACES:
            for *_, requests in attempts(keys, "while true do end", "call", "script in MULTI"):
                assert_nothing(link, keys, requests, b"too much time")
            for refused in ((b"SMEMBERS", DAMAGED), (b"SMOVE", keys.members, DAMAGED, b"1")):
                for *_, requests in attempts(keys, refused, *EVERY_WAY):
                    assert_nothing(link, keys, requests, b"damaged key")
            assert_nothing(link, keys, [(b"SMOVE", keys.members, DAMAGED, b"1")], b"damaged key")
            assert_all(
                link, keys, [script(keys, [(b"INCR", keys.counter), (b"LPOP", keys.first), (b"LPOP", keys.second)])]
            )
