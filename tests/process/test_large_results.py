"""Results that are staged in chunks (csrc/groups/scripts/large_results.h). A low threshold makes all values large."""

import itertools
import select
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.process.cluster import three_nodes
from tests.process.node import Node, wait_for
from tests.process.test_archive import verb
from tests.process.test_cold_reads import restart_cold
from tools.support.wire import Connection

pytestmark = pytest.mark.process

LOW = {"clients.stage_bytes": 1024, "clients.copy_bytes_max": 0}
WORDS = [b"%0200d" % i for i in range(400)]
LATER_MS = 4_000_000_000_000
# How to fill a key of each type, and how to read it. None stands for the key.
TYPES = {
    "string": ([("SET", None, b"".join(WORDS))], ("GET", None)),
    "json": ([("JSON.SET", None, "$", str([*range(5000)]))], ("JSON.GET", None)),
    "list": ([("RPUSH", None, *WORDS, bytes(2 << 20))], ("LRANGE", None, 0, -1)),
    "set": ([("SADD", None, *WORDS)], ("SMISMEMBER", None, "absent", *WORDS)),
    "zset": ([("ZADD", None, int(word) % 7, word) for word in WORDS], ("ZMSCORE", None, *WORDS)),
    "hash": ([("HSET", None, *WORDS)], ("HMGET", None, *WORDS)),
    "timed": (
        [("HSET", None, *WORDS), ("HPEXPIREAT", None, LATER_MS, "FIELDS", 50, *WORDS[:50])],
        ("HPEXPIRETIME", None, "FIELDS", len(WORDS), *WORDS),
    ),
    "stream": ([("XADD", None, "*", "f", word) for word in WORDS], ("XRANGE", None, "-", "+")),
    "series": ([("TS.ADD", None, i * i, repr(1 / i)) for i in range(1, 900)], ("TS.RANGE", None, "-", "+")),
    "vectors": (
        [("VADD", None, "VALUES", 2, 1, int(word), word) for word in WORDS],
        ("VSIM", None, "VALUES", 2, 1, 0, "COUNT", 3),
    ),
    "bloom": ([("BF.MADD", None, *WORDS, *range(5000))], ("BF.MEXISTS", None, *WORDS)),
}


@pytest.fixture(scope="module", params=[1, 4, pytest.param("cluster", marks=pytest.mark.cluster)])
def ports(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("large")
    if request.param == "cluster":
        with three_nodes(directory, CLIENTS_STAGE_BYTES="1024", CLIENTS_COPY_BYTES_MAX="0") as cluster:
            yield itertools.cycle(cluster.port(number) for number in cluster.numbers)
        return
    with Node(directory, LOW, workers=request.param) as node:
        yield itertools.repeat(node.start().port)
        wait_for(lambda: node.metric("transactions_staged_bytes_total"), "staged bytes")
        verb("check", "--data-dir", node.data_dir)


@pytest.fixture
def link(ports):
    with Connection(next(ports), 120) as one:
        one.call("FLUSHALL")
        yield one


def on(key, command):
    return tuple(key if word is None else word for word in command)


def alone(link, *commands):
    return link.pipeline(commands)


def in_multi(link, *commands):
    return link.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def in_script(link, *commands):
    calls = ", ".join(f"redis.call{tuple(map(str, command))}" for command in commands)
    return link.call("EVAL", f"return {{{calls}}}", 0)


WAYS = (alone, in_multi, in_script)


@pytest.mark.parametrize("kind", TYPES)
def test_every_type_is_renamed_copied_and_moved(link, kind):
    fill, read = TYPES[kind]
    link.pipeline(on("a", command) for command in [*fill, ("PEXPIREAT", None, LATER_MS)])
    expected, ok = link.call(*on("a", read)), link.call("SET", "b", "old")
    for way in WAYS:
        commands = ("RENAME", "a", "b"), ("EXISTS", "a"), ("COPY", "b", "c"), ("COPY", "c", "a"), ("MOVE", "c", 1)
        assert way(link, *commands) == [ok, 0, 1, 1, 1]
        for db, key in ((1, "c"), (0, "b"), (0, "a")):
            assert alone(link, ("SELECT", db), on(key, read), ("PEXPIRETIME", key)) == [ok, expected, LATER_MS]
        assert way(link, ("COPY", "a", "b", "REPLACE"), ("EXISTS", "b")) == [1, 1]
        assert alone(link, ("DBSIZE",), ("SELECT", 1), ("DEL", "c"), ("SELECT", 0)) == [2, ok, 1, ok]


@pytest.mark.parametrize("way", WAYS)
def test_a_copy_and_its_source_change_independently(link, way):
    link.call("RPUSH", "a", *WORDS)
    way(link, ("LSET", "a", 9, "x"), ("COPY", "a", "b"), ("LSET", "b", 200, "y"), ("LTRIM", "a", 0, 299))
    expected = [*WORDS[:9], b"x", *WORDS[10:]]
    assert link.call("LRANGE", "a", 0, -1) == expected[:300]
    assert link.call("LRANGE", "b", 0, -1) == [*expected[:200], b"y", *expected[201:]]


@pytest.mark.parametrize("way", WAYS)
def test_stored_results(link, way):
    alone(link, ("SADD", "a", *WORDS[:300]), ("SADD", "b", *WORDS[100:]))
    commands = [("ZUNIONSTORE", "new", 2, "a", "b"), ("SDIFFSTORE", "a", "a", "b"), ("SORT", "b", "STORE", "list")]
    assert way(link, *commands, ("RENAMENX", "new", "live")) == [400, 100, 300, 1]
    assert link.call("ZRANGE", "live", 0, -1) == WORDS[:100] + WORDS[300:] + WORDS[100:300]
    assert sorted(link.call("SMEMBERS", "a")) == WORDS[:100]
    assert link.call("LRANGE", "list", 0, -1) == WORDS[100:]


def test_labelling_a_series_does_not_need_the_copies_of_others(link):
    assert in_script(link, ("TS.ADD", "b", 0, 1, "LABELS", "room", "hall"), ("INCR", "{a}")) == [0, 1]
    link.pipeline(on("b", command) for command in TYPES["series"][0])
    assert in_script(link, ("EXISTS", "b"), ("INCR", "{a}")) == [1, 2]
    assert in_script(link, ("TS.ADD", "a", 0, 1, "LABELS", "room", "hall"), ("INCR", "{b}")) == [0, 1]
    link.call("RENAME", "b", "c")
    assert sorted(link.call("TS.QUERYINDEX", "room=hall")) == [b"a", b"c"]


def test_a_move_within_a_renamed_set_keeps_its_expiry(link):
    only = b"".join(WORDS)
    alone(link, ("SADD", "a", only), ("PEXPIREAT", "a", LATER_MS))
    assert in_multi(link, ("RENAME", "a", "b"), ("SMOVE", "b", "b", only), ("SMOVE", "b", "b", 2))[1:] == [1, 0]
    assert link.call("PEXPIRETIME", "b") == LATER_MS


def test_above_maxmemory_the_true_size_decides_whether_a_value_can_move(tmp_path):
    with Node(tmp_path, workers=2) as node, Connection(node.start().port, 120) as link:
        link.call("RPUSH", "small", *WORDS * 5, bytes(100_000))  # its last element suggests 200 MB
        for _ in range(80):
            link.call("RPUSH", "large", *[bytes(1000)] * 1000)
        link.call("CONFIG", "SET", "maxmemory", 1)
        wait_for(lambda: all("OOM" in str(link.call("SET", key, 1)) for key in "abcd"), "the limit")
        assert in_script(link, ("DEL", "a"), ("COPY", "small", "a"), ("LLEN", "a"))[1:] == [1, 2001]
        assert "OOM" in str(link.call("RENAME", "large", "b"))
        assert link.call("LLEN", "large") == 80_000
        wait_for(lambda: node.metric("transactions_copied_bytes_total") > 17 << 20, "the counter")
        assert node.metric("transactions_copied_bytes_total") < 60 << 20


def test_a_rename_loses_no_concurrent_write(ports, link):
    done, found = threading.Event(), set()

    def write():
        with Connection(next(ports), 120) as other:
            return sum(other.call("SADD", "a", i) for i, _ in enumerate(iter(done.is_set, True)))

    with ThreadPoolExecutor() as pool:
        written = pool.submit(write)
        try:
            for _ in range(10):
                found.update(alone(link, ("SADD", "a", *WORDS), ("RENAME", "a", "b"), ("SMEMBERS", "b"))[-1])
        finally:
            done.set()
    assert found.union(link.call("SMEMBERS", "a")) == {*WORDS, *(b"%d" % i for i in range(written.result()))}


def test_a_rename_loses_no_progress_of_a_consumer_group(ports, link):
    """XREADGROUP changes a stream without changing its WATCH version."""
    link.pipeline(on("a", command) for command in TYPES["stream"][0])
    link.call("XGROUP", "CREATE", "a", "g", 0)
    read = ("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "NOACK", "STREAMS", None, ">")
    replies = [link.call(*on("a", read))]
    with Connection(next(ports), 120) as other, ThreadPoolExecutor() as pool:
        for old, new in ("ab", "ba") * 2:
            renamed = pool.submit(other.call, "RENAME", old, new)
            while not renamed.done():
                replies += alone(link, on(old, read))
    delivered = [reply[0][1][0][1][1] for reply in replies if isinstance(reply, list)]
    assert delivered == WORDS[: len(delivered)]


def test_watch_notices_samples_for_a_small_series_and_a_large_one(link):
    alone(link, *(on("{a}large", command) for command in TYPES["series"][0]), ("TS.CREATE", "{a}small"))
    for time in (1_000_000, 1_000_001):
        alone(link, ("WATCH", "{a}large"), ("TS.MADD", "{a}small", time, 1, "{a}large", time, 1))
        assert in_multi(link, ("SET", "{a}", 1)) is None


def test_watch_notices_a_move_from_a_small_list_to_a_large_one(link):
    alone(link, ("RPUSH", "{a}large", *WORDS), ("RPUSH", "{a}small", 1, 2), ("WATCH", "{a}large"))
    link.call("RPOPLPUSH", "{a}small", "{a}large")
    assert in_multi(link, ("SET", "{a}", 1)) is None


def test_a_slow_rename_survives_the_deadline_blocks_nobody_and_leaves_nothing_after_a_crash(tmp_path):
    """The source is on a disk from which reading it takes about six seconds."""
    with Node(tmp_path, LOW | {"store.dirty_bytes_max": 1 << 16}, workers=2) as node:
        with node.start().client() as client:
            client.rpush("a", *[bytes(800)] * 1500)
            client.set("b", "old")
            node.settings |= {"store.fetch_delay_us": 4000, "store.fetch_threads": 1, "clients.deadline_ms": 4000}
            restart_cold(node, client)
        with Connection(node.port, 120) as slow, node.client() as client:
            slow.send(("RENAME", "a", "b"))
            wait_for(lambda: node.metric("transactions_staged_bytes_total") > 50_000, "some chunks")
            assert client.mset({"{a}1": 1, "{b}1": 1}) and client.get("b") == b"old"
            assert not select.select([slow.socket], [], [], 0)[0]
            node.kill_all()
        with node.start().client(socket_timeout=120) as client:
            assert (client.llen("a"), client.get("b"), client.dbsize()) == (1500, b"old", 6)
            assert client.rename("a", "b") and (client.llen("a"), client.llen("b")) == (0, 1500)
            verb("check", "--data-dir", node.data_dir)
            wait_for(lambda: node.metric("store_hidden_rows") == 0, "the staging row to expire", 120)


def test_an_abandoned_transfer_frees_its_pages(tmp_path):
    """LPUSH makes the value differ from the source, so the copy that was staged first is of no use."""
    with Node(tmp_path, LOW) as node, Connection(node.start().port, 120) as link:
        link.call("RPUSH", "a", *WORDS)
        in_multi(link, ("LPUSH", "a", 1), ("RENAME", "a", "b"))
        wait_for(lambda: node.metric("transactions_staged_bytes_total") > 2 * sum(map(len, WORDS)), "two copies")
        wait_for(lambda: node.metric("store_data_bytes") > 50_000, "the value to be counted")
        assert link.call("DEL", "b") == 1
        wait_for(lambda: node.metric("store_data_bytes") < 2000, "all pages to be freed")
