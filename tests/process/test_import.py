"""`nodedb-node import dump.rdb`: everything that a redis-server has saved is in a running node, or nothing is."""

import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from nodedb_node.native.rdb import dump_payload_crc64
from tests.clients import reference
from tests.clients.differential_streams import untimed
from tests.process.node import ROOT, Node
from tests.process.values import commands_for_all_types, read_all_types
from tests.seeds import chosen
from tools.support.raw import RawConnection

pytestmark = pytest.mark.process

DATABASES = (0, 3, 15)


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with reference.redis_server("--dir", str(tmp_path_factory.mktemp("redis"))) as port:
        yield port


@pytest.fixture(scope="module")
def dump(redis_port: int) -> Path:
    """With values of every kind in three databases; large ones, and some that expire."""
    rng = random.Random(chosen("run"))
    with RawConnection(redis_port) as theirs:
        for number in DATABASES:
            theirs.run(b"SELECT", b"%d" % number)
            for i in range(10):
                theirs.pipeline(commands_for_all_types(rng, b"%d:" % i))
            theirs.run(b"RPUSH", b"large{x", *(b"%d" % i * 30 for i in range(20_000)))
            theirs.run(b"ZADD", b"large}", *(b"%d" % (i // 2) for i in range(40_000)))
            theirs.run(b"PEXPIREAT", b"large}", b"4000000000000")
            theirs.run(b"SET", b"mortal", b"x", b"PXAT", b"4000000000001")
            theirs.run(b"SET", b"dead", b"x", b"PX", b"1")
        assert theirs.run(b"SAVE") == b"+OK\r\n"
        directory = theirs.run(b"CONFIG", b"GET", b"dir").split(b"\r\n")[4].decode()
    return Path(directory) / "dump.rdb"


def run(node: Node, path: Path, *options: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "nodedb_node", "import", str(path), "--to", f"127.0.0.1:{node.port}", *options]
    return subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=120, env=node.environment())


def test_all_that_was_saved_is_there(node: Node, redis_port: int, dump: Path) -> None:
    done = run(node, dump)
    assert done.returncode == 0 and " keys in " in done.stderr, done.stderr
    assert "[clients] standalone is off" in done.stderr
    with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
        for number in DATABASES:
            for one in (ours, theirs):
                one.run(b"SELECT", b"%d" % number)
            for i in range(10):
                assert read_all_types(ours, b"%d:" % i) == read_all_types(theirs, b"%d:" % i)
            for sent in (
                (b"LRANGE", b"large{x", b"0", b"-1"),
                (b"ZRANGE", b"large}", b"0", b"-1", b"WITHSCORES"),
                (b"PEXPIRETIME", b"large}"),
                (b"PEXPIRETIME", b"mortal"),
                (b"EXISTS", b"dead"),
                (b"DBSIZE",),
            ):
                assert ours.run(*sent) == theirs.run(*sent), sent


def test_what_is_there_is_kept_unless_asked(node: Node, dump: Path) -> None:
    with RawConnection(node.port) as ours:
        ours.pipeline([(b"FLUSHALL",), (b"SET", b"mortal", b"own")])
        done = run(node, dump)
        assert done.returncode == 69 and "--replace" in done.stderr and len(done.stderr.splitlines()) == 1
        assert ours.run(b"GET", b"mortal") == b"$3\r\nown\r\n"
        assert run(node, dump, "--replace").returncode == 0
        assert ours.run(b"GET", b"mortal") == b"$1\r\nx\r\n"


def test_a_file_that_is_not_whole_changes_nothing(node: Node, dump: Path, tmp_path: Path) -> None:
    whole, spoiled = dump.read_bytes(), tmp_path / "spoiled.rdb"
    newer = whole[:5] + b"0016" + whole[9:]
    flipped = bytearray(whole)
    flipped[len(whole) // 2] ^= 1
    with RawConnection(node.port) as ours:
        ours.run(b"FLUSHALL")
        wrong = {
            b"": "empty",
            b"text": "not a Redis or Valkey dump",
            newer: "version 16",
            bytes(flipped): "damaged",
            whole[:-3]: "damaged",
        }
        wrong |= {whole[: len(whole) * part // 7]: "cut short" for part in range(1, 7)}
        for data, why in wrong.items():
            spoiled.write_bytes(data)
            done = run(node, spoiled)
            assert done.returncode == 65 and why in done.stderr and len(done.stderr.splitlines()) == 1, done.stderr
        assert ours.run(b"DBSIZE") == b":0\r\n"


@pytest.mark.parametrize("name", ["redis-12", "redis-14", "valkey-80"])
def test_dumps_of_newer_servers_are_taken(node: Node, name: str) -> None:
    with RawConnection(node.port) as ours:
        ours.run(b"FLUSHALL")
        done = run(node, ROOT / f"tests/golden/{name}.rdb", "--without-streams")
        assert done.returncode == 0 and done.stderr.startswith("7 keys"), done.stderr
        assert ours.run(b"SISMEMBER", b"set", b"b") == ours.run(b"SISMEMBER", b"set", b"c") == b":1\r\n"
        assert ours.run(b"HGET", b"hash", b"b") == ours.run(b"HGET", b"long", b"b") == b"$1\r\n2\r\n"
        assert ours.run(b"HLEN", b"hash") == b":2\r\n"
        assert ours.run(b"LINDEX", b"list", b"0") == b"$16378\r\n" + b"y" * 16378 + b"\r\n"
        assert ours.run(b"PEXPIRETIME", b"mortal") == b":4000000000001\r\n"


@pytest.mark.parametrize(("kind", "error"), [(b"\0", ""), (b"\x1f", "a hash with a template")])
def test_format_15_is_read_unless_its_type_is_new(node: Node, tmp_path: Path, kind: bytes, error: str) -> None:
    (dump := tmp_path / "dump.rdb").write_bytes(b"REDIS0015" + kind + b"\1a\1v\xff" + bytes(8))
    payload = kind + b"\1v\x0f\0"
    with RawConnection(node.port) as ours:
        ours.run(b"FLUSHALL")
        reply = ours.run(b"RESTORE", b"b", b"0", payload + dump_payload_crc64(payload).to_bytes(8, "little"))
        assert error in run(node, dump).stderr and error in reply.decode()
        assert ours.run(b"GET", b"a") == ours.run(b"GET", b"b") == (b"$-1\r\n" if error else b"$1\r\nv\r\n")


def test_keys_that_cannot_be_taken_are_named_and_can_be_skipped(node: Node) -> None:
    """Redis 8.8 wrote the dump. It has two arrays, a vector set, and a stream with entries that XNACK handed back."""
    dump = ROOT / "tests/golden/redis-14-more.rdb"
    with node.client(decode_responses=True) as link:
        link.flushall()
        done = run(node, dump)
        assert done.returncode == 65 and "3 keys cannot be imported, first key 'arr2'" in done.stderr
        assert "--skip-unsupported" in done.stderr and link.dbsize() == 0
        done = run(node, dump, "--skip-unsupported")
        assert done.returncode == 0 and "4 keys" in done.stderr and "3 keys were skipped" in done.stderr
        assert "skipped key 'vs' of database 0: it is a vector set" in done.stderr
        assert sorted(link.keys()) == ["after", "before", "x"]
        pending = link.xpending_range("x", "g", "-", "+", 10)
        assert [(one["message_id"], one["consumer"]) for one in pending] == [("1-1", ""), ("2-1", "c"), ("3-1", "")]
        assert link.xautoclaim("x", "g", "d", 10**12, justid=True) == ["1-1", "3-1"]


def test_data_that_a_module_keeps_outside_of_keys_is_left_out(node: Node, tmp_path: Path) -> None:
    """RediSearch writes such a record even without an index."""
    module = b"\x81" + bytes.fromhex("b1c76dca97b4d002")
    record = b"\xf7" + module + b"\x02\x01" + b"\x05\x03abc" + b"\x04" + bytes(8) + b"\x03" + bytes(4) + b"\x00"
    (tmp_path / "stack.rdb").write_bytes(b"REDIS0012" + record + b"\xfe\x00\x00\x01k\x01v\xff" + bytes(8))
    with node.client() as link:
        link.flushall()
        done = run(node, tmp_path / "stack.rdb")
        assert done.returncode == 0 and "left out (scdtype00)" in done.stderr and link.get("k") == b"v"


def test_streams_are_left_out_when_asked(node: Node, redis_port: int, dump: Path) -> None:
    with RawConnection(redis_port) as theirs, RawConnection(node.port) as ours:
        ours.run(b"FLUSHALL")
        theirs.pipeline([(b"FLUSHALL",), (b"SET", b"a", b"1"), (b"SET", b"z", b"1")])
        theirs.run(b"XADD", b"stream", b"*", b"f", b"v")
        theirs.run(b"FUNCTION", b"LOAD", b"#!lua name=l\nredis.register_function('f', function() return 1 end)")
        theirs.run(b"SAVE")
        done = run(node, dump, "--without-streams")
        assert done.returncode == 0 and "1 function libraries" in done.stderr
        assert "1 streams were left out" in done.stderr and ours.run(b"FCALL", b"f", b"0") == b":1\r\n"
        assert ours.run(b"DBSIZE") == b":2\r\n"
        for one in (ours, theirs):
            assert one.run(b"FUNCTION", b"FLUSH") == b"+OK\r\n"


def test_a_large_key_is_left_out_whole_if_a_piece_is_refused(node: Node, redis_port: int, dump: Path) -> None:
    with RawConnection(redis_port) as theirs, RawConnection(node.port) as ours:
        ours.run(b"FLUSHALL")
        members = [word for n in range(40_000) for word in (b"%d" % n, b"member %d" % n)]
        theirs.pipeline([(b"FLUSHALL",), (b"ZADD", b"z", *members, b"5", bytes(2 << 20)), (b"SAVE",)])
        done = run(node, dump, "--skip-unsupported")
        assert done.returncode == 0 and "skipped key 'z'" in done.stderr, done.stderr
        assert ours.run(b"DBSIZE") == b":0\r\n"


def test_a_long_stream_arrives_whole(node: Node, redis_port: int, dump: Path) -> None:
    """Larger than one command may be: its entries, groups and consumers come in pieces."""
    with RawConnection(redis_port) as theirs, RawConnection(node.port) as ours:
        ours.run(b"FLUSHALL")
        value = random.Random(chosen("run")).randbytes(2000)
        theirs.pipeline([(b"FLUSHALL",), *((b"XADD", b"s", b"%d" % i, b"f", value) for i in range(1, 2000))])
        theirs.pipeline([(b"XGROUP", b"CREATE", b"s", b"g", b"0"), (b"XDEL", b"s", b"1999")])
        theirs.run(b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"100", b"STREAMS", b"s", b">")
        theirs.run(b"SAVE")
        done = run(node, dump)
        assert done.returncode == 0, done.stderr
        asked = (b"XINFO", b"STREAM", b"s", b"FULL", b"COUNT", b"0")
        assert untimed(ours.run(*asked)) == untimed(theirs.run(*asked))


def test_a_standalone_port_answers_as_the_single_redis_did(redis_port: int, dump: Path, tmp_path: Path) -> None:
    lines = b"CLUSTER INFO,CLUSTER SLOTS,CLUSTER NODES,CLUSTER COUNTKEYSINSLOT 1,READONLY,READWRITE,INFO cluster"
    lines += b",CONFIG GET cluster-enabled,MULTI,CLUSTER SHARDS,EXEC"
    with Node(tmp_path, {"clients.standalone": "true"}) as node:
        done = run(node.start(), dump)
        assert done.returncode == 0 and "standalone" not in done.stderr, done.stderr
        with RawConnection(node.port) as ours, RawConnection(redis_port) as theirs:
            for line in lines.split(b","):
                assert ours.run(*line.split()) == theirs.run(*line.split()), line
            assert ours.run(b"READONLY", b"100") == ours.run(b"READWRITE") == b"+OK\r\n"
            assert b"non-cluster mode" in ours.run(*b"HOTKEYS START METRICS 1 NET SLOTS 1 5".split())
        with RawConnection(node.worker_ports[0]) as worker:
            assert b"cluster_state:ok" in worker.run(b"CLUSTER", b"INFO")
