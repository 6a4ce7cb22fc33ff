"""nodedb-node check, and what a node does with a damaged key.

golden/data-v4-damaged.tar.xz was made by the fourth release. Its list, hash, set and zset each got 304 elements beside
checkpoints, which stored wrong counts; ZPOPMIN left a popped member in `ranks`. Its log has one more RPUSH and HSET.

golden/data-v5-reserved.tar.xz was made by the fifth release, whose MOVE took a reserved key in place of a database.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from tests.old_data import unpack
from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process

COUNTS = {f'key "{key}": its length and ranks are wrong' for key in ("list", "hash", "set", "zset")}
DAMAGED = COUNTS | {'key "ranks": its members and their order disagree'}
HALTED = r"group \d+ is halted here.*nodedb-node check --repair"


def verb(*words: object) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "nodedb_node", *map(str, words)]
    return subprocess.run(argv, capture_output=True, text=True, timeout=120)


def check(node: Node, *words: str) -> subprocess.CompletedProcess[str]:
    return verb("check", "--data-dir", node.data_dir, *words)


def named(done: subprocess.CompletedProcess[str], verdict: str, code: int) -> set[str]:
    assert done.returncode == code, done.stdout + done.stderr
    return {line.removeprefix(verdict) for line in done.stdout.splitlines() if line.startswith(verdict)}


def assert_whole(client: redis.Redis, *pushed: bytes) -> None:
    numbers = range(1, 305)
    elements = [b"element-%d" % n for n in numbers]
    elements.insert(228, b"last")  # where the old RPUSH put it, since the list seemed to end there
    assert client.lrange("list", 0, -1) == [*elements, *pushed]
    assert client.hgetall("hash") == {b"field-%d" % n: b"%d" % n for n in numbers} | {b"last": b"0"}
    assert client.smembers("set") == {b"member-%d" % n for n in numbers} and client.scard("set") == 304
    assert client.zrange("zset", 0, -1) == [b"member-%d" % n for n in numbers] and client.zcard("zset") == 304
    assert client.zcard("ranks") == 40 and client.zscore("ranks", "member 000000040") is None
    assert client.mget("string", "after") == [b"kept", b"written"] and client.llen("whole") == 1000


def test_a_running_node_halts_the_group_of_a_damaged_key_until_it_is_repaired(tmp_path: Path) -> None:
    unpack("data-v4-damaged", tmp_path)
    with Node(tmp_path, workers=2).start() as node, node.client(retry=None) as client:
        assert named(check(node), "damaged: ", 65) == DAMAGED
        assert client.set("{set}beside", 1), "the check itself halts nothing"

        for _ in range(2):
            with pytest.raises(redis.ResponseError, match=HALTED):
                client.smembers("set")
        with pytest.raises(redis.ResponseError, match=HALTED):
            client.get("{set}beside")
        with pytest.raises(redis.ResponseError, match=HALTED):
            client.pipeline().incr("{set}beside").execute()
        with pytest.raises(redis.ResponseError, match=HALTED):
            client.eval("return redis.call('incr', KEYS[1])", 1, "{set}beside")
        assert client.delete("{set}beside") == 1
        node.wait_log('msg="group halted".*check --repair')
        status = "status", "--groups", "--data-dir", node.data_dir
        wait_for(lambda: "has a damaged key" in verb(*status).stdout, "the status to tell of it")

        assert client.rpush("list", "new") == 306, "a committed write repairs the counts that it needs"
        with pytest.raises(redis.ResponseError, match=HALTED):
            client.llen("list")

        repaired = named(check(node, "--repair"), "repaired: ", 0)
        assert repaired == {line for line in DAMAGED if '"list"' not in line}
        assert_whole(client, b"new")
        node.wait_log("group serves again")
        node.kill()
        assert_whole(node.start().client(), b"new")


def test_a_stopped_directory_and_its_backup_are_checked_and_the_directory_is_repaired(tmp_path: Path) -> None:
    unpack("data-v4-damaged", tmp_path)
    with Node(tmp_path) as node:
        assert named(check(node), "damaged: ", 65) == DAMAGED
        assert verb("backup", tmp_path / "copy", "--data-dir", node.data_dir).returncode == 0
        assert named(verb("verify", tmp_path / "copy", "--scratch", tmp_path), "damaged: ", 65) == DAMAGED
        assert verb("verify", tmp_path / "copy", "--checksums-only").returncode == 0
        assert not list(tmp_path.glob("nodedb-verify-*"))
        assert named(check(node, "--repair"), "repaired: ", 0) == DAMAGED
        assert_whole(node.start().client())


@pytest.mark.parametrize("running", [True, False])
def test_malformed_reserved_keys_are_hidden_until_a_repair_deletes_them(tmp_path: Path, running: bool) -> None:
    def assert_serves() -> None:
        zero, one = node.client(), node.client(db=1)
        assert sorted(zero.keys()) == [b"kept", b"timed"] and sorted(one.keys()) == [b"fifteen-bytes-!", b"kept"]

    unpack("data-v5-reserved", tmp_path)
    with Node(tmp_path) as node:
        if running:
            node.start()
            assert_serves()
        found = named(check(node), "damaged: ", 65)
        own = r'key "\x00once\x00'
        assert {line.partition('": ')[0] for line in found} == {rf"{own}\x11", f"{own}Ax", rf"{own}\x01{own[5:]}list"}
        assert named(check(node, "--repair"), "repaired: ", 0) == found
        if not running:
            node.start()
        assert_serves()
        assert node.client(db=1).dbsize() == 2


def test_every_type_of_an_undamaged_directory_passes(tmp_path: Path) -> None:
    unpack("data-v4", tmp_path)
    done = check(Node(tmp_path))
    assert (done.returncode, done.stdout, done.stderr) == (0, "ok: no key is damaged\n", "")


def flip(node: Node, value: bytes) -> None:
    """Flips a bit of this value in the node's store, whether it runs or not."""
    (path,) = [one for one in node.data_dir.glob("layout-*/worker-*/store/data.mdb") if value in one.read_bytes()]
    with path.open("r+b") as file:
        for found in re.finditer(re.escape(value), file.read()):
            file.seek(found.start())
            file.write(bytes([value[0] ^ 8]))


def test_a_flipped_bit_fails_the_check_the_backup_and_its_verification(tmp_path: Path) -> None:
    unpack("data-v4-damaged", tmp_path)
    flip(node := Node(tmp_path), b"kept")
    assert len(named(check(node), "damaged on disk: ", 65)) == 1
    done = verb("backup", tmp_path / "copy", "--data-dir", node.data_dir)
    assert done.returncode == 65 and "the backup was written, but" in done.stderr
    assert len(named(verb("verify", tmp_path / "copy", "--scratch", tmp_path), "damaged on disk: ", 65)) == 1


def peer_ports(node: Node) -> list[str]:
    return ["--peer-port", str(node.port + 8), "--peer-worker-port", str(node.port + 10)]


@pytest.mark.cluster
def test_a_repair_at_one_node_reaches_every_replica(tmp_path: Path) -> None:
    unpack("data-v4-damaged", tmp_path)
    (tmp_path / "second").mkdir()
    with Node(tmp_path) as first, Node(tmp_path / "second") as second:
        first.start(*peer_ports(first))
        second.start(*peer_ports(second), *verb("token", "create", "--data-dir", first.data_dir).stdout.split()[2:])
        wait_for(lambda: check(second).stdout.count("damaged: ") == len(DAMAGED), "the damage to be replicated", 60)
        with pytest.raises(redis.ResponseError, match=HALTED):
            first.client(retry=None).smembers("set")
        for node in (first, second):  # one of them forwards the command to the leader
            with pytest.raises(redis.ResponseError, match=HALTED):
                node.client(retry=None).get("{set}beside")
        assert named(check(second, "--repair"), "repaired: ", 0) == DAMAGED
        wait_for(lambda: check(first).returncode == 0, "the first node to be whole")
        assert verb("hash", "compare", "--data-dir", first.data_dir).returncode == 0
        assert_whole(second.client())

        flip(second, b"kept")
        assert len(named(verb("hash", "compare", "--data-dir", first.data_dir), "node 2 is DAMAGED", 65)) == 1
        assert len(named(check(second), "damaged on disk: ", 65)) == 1
