"""Commands whose rows are only on disk wait alone, and keep their order (csrc/groups/queues/parking.h)."""

import select
import socket
import subprocess
import uuid

import pytest

from nodedb_node.client import command
from tests.process.cluster import three_nodes
from tests.process.metrics import total, values
from tests.process.node import Node, retried, wait_for
from tests.seeds import rounds
from tools.bench.scrape import scrape
from tools.support.wire import Connection

pytestmark = pytest.mark.process

KEYS, FIELDS = 200, 5000
KINDS = ("get", "inline", "mget", "order", "multi", "script", "watch", "mset", "other")
COMMON = {"store.dirty_bytes_max": 1 << 16, "clients.deadline_ms": 120_000}
SLOW, NEVER = COMMON | {"store.fetch_delay_us": 2000}, COMMON | {"store.fetch_delay_us": 600_000_000}


def names(kind):
    return [f"{kind}:{i}" for i in range(KEYS)]


def numbers(offset=0):
    return [b"%d" % (i + offset) for i in range(KEYS)]


def restart_cold(one, client):
    """A large value for each worker, written last, starts checkpoints that leave nothing to replay."""
    for key in ("{a}large", "{b}large"):
        client.set(key, bytes(1 << 17))

    def is_on_disk():
        found = values(one)
        return total(found, "nodedb_store_rows") == keys and total(found, "nodedb_store_dirty_rows") == 0

    keys = sum(database["keys"] for database in client.info("keyspace").values())
    wait_for(is_on_disk, "checkpoints", 120)
    one.stop(60)
    one.start()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Two workers that have just started, so that each test finds its own keys on disk."""
    with Node(tmp_path_factory.mktemp("cold"), SLOW, workers=2) as one:
        with one.start().client() as client, one.client(db=3) as other:
            for kind in KINDS:
                unordered(
                    other if kind == "other" else client, [("SET", name, i) for i, name in enumerate(names(kind))]
                )
            for key in ("{a}hash", "{b}hash"):
                client.hset(key, mapping={f"field{i}": i for i in range(FIELDS)})
                other.hset(key, mapping=dict.fromkeys(range(FIELDS), "v" * 200))
            unordered(other, [("HSET", name, "a", 1) for name in names("long")])
            for _ in range(10):
                client.rpush("list", *[bytes(800)] * 4000)
            restart_cold(one, client)
        yield one


@pytest.fixture
def client(node):
    """Checks afterwards that the test's commands were parked."""
    before = node.metric("commands_parked_total")
    with node.client() as one:
        yield one
    wait_for(lambda: node.metric("commands_parked_total") > before, "a parked command")
    wait_for(lambda: node.metric("commands_parked_now") == 0, "no parked command")


def piped(client, commands, transaction=False):
    pipe = client.pipeline(transaction=transaction)
    for words in commands:
        pipe.execute_command(*words)
    return pipe.execute()


def unordered(client, commands):
    """Without a distributed transaction, whose steps are parked one by one, and whose cleanup leaves a dirty row."""
    return piped(client, [("CLIENT", "ORDER", "SLOT"), *commands, ("CLIENT", "ORDER", "STRICT")])[1:-1]


def test_a_pipeline_of_reads(client):
    assert piped(client, [("GET", name) for name in [*names("get"), "absent"]]) == [*numbers(), None]


def test_mget_and_mset_over_both_workers(client):
    assert client.mget(names("mget")) == numbers()
    assert client.mset(dict(zip(names("mset"), numbers(5), strict=True)))
    assert client.mget(names("mset")) == numbers(5)


def test_inline_commands_and_other_databases(node, client):
    with socket.create_connection(("127.0.0.1", node.port), timeout=60) as link, link.makefile("rb") as replies:
        link.sendall(b"SELECT 3\r\n" + b"".join(b"INCR %s\r\n" % name.encode() for name in names("other")[:20]))
        assert [replies.readline() for _ in range(21)] == [b"+OK\r\n"] + [b":%s\r\n" % n for n in numbers(1)[:20]]


def test_a_connection_keeps_its_order(client):
    """Each command depends on the one before it, whose fetch may end later than its own."""
    commands = []
    for name in names("order"):
        commands += [("GET", name), ("APPEND", name, "x"), ("COPY", name, f"{{{name}}}copy"), ("DEL", name)]
        commands += [("GET", f"{{{name}}}copy"), ("GET", name)]
    replies = piped(client, commands)
    assert replies[0::6] == numbers()
    assert replies[4::6] == [number + b"x" for number in numbers()]
    assert replies[5::6] == [None] * KEYS


def test_transactions_and_scripts(client):
    assert piped(client, [("INCR", name) for name in names("multi")], transaction=True) == [*range(1, KEYS + 1)]
    script = "return redis.call('INCRBY', KEYS[1], 2)"
    assert piped(client, [("EVAL", script, 1, name) for name in names("script")[:20]]) == [*range(2, 22)]
    with client.pipeline() as pipe:
        pipe.watch(*names("watch")[:4])
        pipe.multi()
        assert pipe.incr("watch:7").execute() == [8]


def test_pages_of_a_collection(client):
    for key in ("{a}hash", "{b}hash"):
        assert client.hincrby(key, "field77", 1) == 78
        assert sum(map(int, client.hgetall(key).values())) == sum(range(FIELDS)) + 1


def settled(node, name):
    """A counter, once both workers have published what has happened so far."""
    with node.client() as client:
        piped(client, [("SET", f"{{{tag}}}{uuid.uuid4()}", 1) for tag in "ab"])
        rows = sum(database["keys"] for database in client.info("keyspace").values())
    wait_for(lambda: node.metric("store_rows") == rows, "fresh metrics")
    return node.metric(name)


@pytest.mark.parametrize(
    "commands",
    [
        [("HSET", "{a}hash", i, "new") for i in range(KEYS)],
        [("HSET", "{b}hash", i, "new") for i in range(KEYS)],
        [("HDEL", name, *"bcdefghijk") for name in names("long")],
    ],
    ids=["pages of one worker", "pages of the other", "long commands"],
)
def test_the_commands_of_a_pipeline_wait_together(node, commands):
    before = settled(node, "commands_parked_total")
    with node.client(db=3) as client:
        assert unordered(client, commands) == [0] * KEYS
    assert 0 < settled(node, "commands_parked_total") - before < KEYS / 4


def test_a_long_range_does_not_block_the_worker(node, client):
    before = settled(node, "store_blocking_reads_total")
    assert len(client.lrange("list", 0, -1)) == 40_000
    assert settled(node, "store_blocking_reads_total") - before < 100


def test_a_pipeline_that_progresses_outlasts_the_deadline(tmp_path):
    """One thread needs about four seconds for these rows."""
    with Node(tmp_path, COMMON, workers=2) as one:
        with one.start().client() as client:
            unordered(client, [("SET", f"{{{tag}}}{i}", i) for tag in "ab" for i in range(2000)])
            one.settings |= {"store.fetch_delay_us": 2000, "store.fetch_threads": 1, "clients.deadline_ms": 3000}
            restart_cold(one, client)
        with one.client(socket_timeout=120) as client:
            tag = "b" if client.client_id() >> 40 else "a"  # not the client's worker
            assert piped(client, [("INCR", f"{{{tag}}}{i}") for i in range(2000)]) == [*range(1, 2001)]


def test_pipelines_of_one_slot_finish_although_their_rows_exceed_memory(tmp_path):
    """The replies are large, so the leader asks for shorter runs, and each of those waits for the disk again."""
    settings = SLOW | {"store.memory_bytes_max": 1 << 20}
    with Node(tmp_path, settings) as node, node.start().client(retry=None) as client:
        for rng in rounds(3):
            stored = {f"{{t}}{number}": rng.randbytes(rng.randint(4000, 12_000)) for number in range(1500)}
            piped(client, [("SET", key, value) for key, value in stored.items()])
            wait_for(lambda: node.metric("store_dirty_bytes") < 1 << 17, "checkpoints", 120)
            commands = [rng.choice((("GETDEL", key), ("GETSET", key, ""))) for key in stored]
            assert piped(client, commands) == list(stored.values())


def test_scan(client):
    assert sorted(client.scan_iter("inline:*", count=1000)) == sorted(name.encode() for name in names("inline"))


def test_a_dump_waits_for_its_rows(node, client, tmp_path):
    subprocess.run(["redis-cli", "-p", str(node.port), "--rdb", tmp_path / "dump.rdb"], check=True, capture_output=True)
    dump = (tmp_path / "dump.rdb").read_bytes()
    assert all(name.encode() in dump for name in names("inline"))


def test_info_and_flushdb_do_not_block_the_worker(tmp_path):
    """One vShard needs several steps, and another has more long names than fit in one."""
    keys = [*names("short"), *(f"{{a}}{i}" for i in range(700)), *(f"{{b}}{i:1000}" for i in range(150))]
    with Node(tmp_path, COMMON | {"store.fetch_delay_us": 200}, workers=2) as one:
        with one.start().client() as client, one.client(db=1) as other:
            for database in (client, other):
                unordered(database, [("SET", key, 1, "EX", 9000) for key in keys])
            restart_cold(one, client)
        with one.client() as client, one.client(db=1) as other:
            before = settled(one, "store_blocking_reads_total")
            for _ in range(20):
                assert client.info("keyspace")["db1"]["expires"] == len(keys)
            assert other.flushdb() and other.dbsize() == 0
            assert settled(one, "store_blocking_reads_total") - before < 20
        one.stop(60)
        with one.start().client() as client, one.client(db=1) as other:
            assert (client.exists(*keys), other.dbsize()) == (len(keys), 0)


def test_walks_fetch_large_values_and_pages(tmp_path):
    """Each walk needs hundreds of rows. The simulated disk counts a few of its steps as blocking too."""

    def build_index(client):
        client.execute_command("FT.CREATE", "index", "PREFIX", 1, "{a}hash", "SCHEMA", "7", "TAG", "9", "TAG")
        assert retried(lambda: client.execute_command("FT.SEARCH", "index", "*", "LIMIT", 0, 0), "") == [100]
        client.execute_command("FT.DROPINDEX", "index")

    def dump(_):
        subprocess.run(["redis-cli", "-p", str(one.port), "--rdb", tmp_path / "dump"], check=True, capture_output=True)
        assert (tmp_path / "dump").read_bytes().count(b"{a}hash") == 100

    def evict(client):
        client.config_set("maxmemory-policy", "allkeys-lru", "maxmemory", 1)
        wait_for(lambda: client.dbsize() < 100, "evictions", 120)
        client.config_set("maxmemory", 0)

    with Node(tmp_path, COMMON | {"store.fetch_delay_us": 200}, workers=2) as one:
        with one.start().client() as client:
            fields = [word for n in range(20) for word in (n, "v" * 200)]
            piped(client, [("HSET", f"{{a}}hash{i}", *fields) for i in range(100)])
            piped(client, [("SET", f"{{b}}{i}", bytes(5000)) for i in range(100)])
        for walk in (build_index, dump, evict):
            restart_cold(one, one.client())
            before = settled(one, "store_blocking_reads_total")
            walk(one.client(protocol=2))
            blocking = settled(one, "store_blocking_reads_total") - before
            assert one.metric("store_fetches_total") > max(100, 2 * blocking), walk.__name__


def test_a_flush_in_a_transaction_fetches_its_vshards(tmp_path):
    with Node(tmp_path, SLOW, workers=2) as one:
        with one.start().client() as client, one.client(db=1) as other:
            for database in (client, other):
                unordered(database, [("SET", name, 1) for name in names("key")])
            restart_cold(one, client)
        with one.client() as client, one.client(db=1) as other:
            assert piped(other, [("FLUSHDB",)], transaction=True) == [True]
            assert (client.dbsize(), other.dbsize()) == (KEYS + 2, 0)
        assert settled(one, "store_fetches_total") > KEYS * 3 / 4


def test_others_are_served_while_the_disk_does_not_answer(tmp_path):
    waiting = [
        [(b"GET", b"{a}1")],
        [(b"GET", b"{b}1")],
        [(b"SET", b"{a}2", b"new"), (b"PING",)],
        [(b"MGET", b"{a}3", b"{b}3")],
        [(b"MSET", b"{a}4", b"new", b"{b}4", b"new")],
        [(b"EVAL", b"return redis.call('GET', KEYS[1])", b"1", b"{b}5")],
        [(b"KEYS", b"*")],
    ]
    with Node(tmp_path, NEVER, workers=2) as one:
        with one.start().client() as client:
            unordered(client, [("SET", f"{{{tag}}}{i}", "old") for tag in "ab" for i in range(9)])
            restart_cold(one, client)
        with one.client(socket_timeout=60) as client:
            links = []
            for commands in waiting:
                before = one.metric("commands_parked_now")
                links.append(socket.create_connection(("127.0.0.1", one.port)))
                links[-1].sendall(b"".join(command(*words) for words in commands))
                wait_for(lambda n=before: one.metric("commands_parked_now") > n, f"{commands} to be parked")
            for key in ("warm", "c", "d", "e"):  # of both workers, in vShards without rows on disk
                assert client.incr(key) == 1
                assert client.get(key) == b"1"
            assert select.select(links, [], [], 0)[0] == []
            for link in links:
                link.close()


def test_a_write_that_is_parked_beyond_its_deadline_does_not_run(tmp_path):
    """Its client was told to read before it writes again, so it must not change the key later."""
    with Node(tmp_path, COMMON, workers=2) as one:
        with one.start().client() as client:
            piped(client, [("SET", key, "old") for key in ("{a}1", "{b}1")])
            one.settings |= {"store.fetch_delay_us": 2_500_000, "clients.deadline_ms": 1000}
            restart_cold(one, client)
        with Connection(one.port, 60) as link:
            key, owner = ("{b}1", 0) if link.call("CLIENT", "ID") >> 40 else ("{a}1", 1)  # not the client's worker
            assert link.call("SET", key, "late").kind == "UNKNOWN"
            wait_for(lambda: one.metric("store_fetches_total"), "the fetch to end", 60)
            with Connection(one.worker_ports[owner], 60) as direct:
                assert direct.call("GET", key) == b"old"


@pytest.mark.cluster
def test_leaders_and_followers_fetch_the_rows_of_writes(tmp_path):
    def counted(name):
        return [scrape(cluster.port(number, 1)).total(name) for number in cluster.numbers]

    def call_all(*words):
        with Connection(cluster.port(1), 60) as link:
            return [link.call(words[0], name, *words[1:]) for name in names("key")]

    tiny = {"STORE_MEMORY_BYTES_MAX": "1MB", "STORE_DIRTY_BYTES_MAX": "64KB", "STORE_FETCH_DELAY_US": "500"}
    with three_nodes(tmp_path, **tiny) as cluster:
        call_all("SET", "x" * 20_000)
        wait_for(lambda: min(counted("store_evictions_total")) >= KEYS // 2, "rows to leave memory", 60)
        assert call_all("APPEND", "y") == [20_001] * KEYS
        wait_for(lambda: min(counted("store_fetches_total")) >= KEYS // 4, "fetches on all nodes", 60)
        assert call_all("GETRANGE", "-2", "-1") == [b"xy"] * KEYS
