"""A single node on a disk that changes its files. DAMAGES=200 tries more of them, as `tools/test long` does."""

import os
import random
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import redis

from nodedb_node.errors import EXIT_TO_HEAL
from nodedb_node.native.kernels import slot_of_key
from tests.process.node import Node, wait_for
from tests.process.test_check import check, named, verb
from tests.process.test_check import flip as flip_value
from tests.seeds import run_seed
from tests.storage.rows import BOTH_PAGE_SIZES
from tools.support.damage import DIRTY_FLAG, flip, keys_by_page, overwrite, store_directories, zero_page
from workers.shard.rebuild import rebuild_store

pytestmark = pytest.mark.process

SETTINGS: dict[str, object] = {"wal.segment_bytes": 20 << 20}
STRINGS = {b"key:%d" % n: b"value of %05d;" % n * (400 if n % 200 == 0 else 3) for n in range(2000)}
ELEMENTS = [b"element %d" % n for n in range(3000)]
ANSWERS = {("GET", key): value for key, value in STRINGS.items()} | {
    ("GET", b"absent:%d" % n): None for n in range(200)
}
ANSWERS |= {("LRANGE", b"list", 0, -1): ELEMENTS, ("GET", b"counter"): b"12", ("GET", b"{key:77}counter"): b"12"}
DAMAGED = r"vShard \d+ is damaged"


@pytest.fixture(scope="module", params=BOTH_PAGE_SIZES)
def original(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A stopped node's directory, with rows in the store and later writes in the log."""
    with Node(tmp_path_factory.mktemp("original"), SETTINGS | {"store.page_bytes": request.param}).start() as node:
        pipeline = node.client().pipeline(transaction=False)
        for number, (key, value) in enumerate(STRINGS.items()):
            pipeline.set(key, value, ex=10**6 if number % 5 == 0 else None)
        pipeline.rpush("list", *ELEMENTS).set("counter", 11).set("{key:77}counter", 11).execute()
        node.stop()
        node.start().wait_log("msg=checkpoint ")
        assert [node.client().incr(key) for key in ("counter", "{key:77}counter")] == [12, 12]
        node.stop()
    return node.data_dir


def copy_of(original: Path, directory: Path) -> Node:
    node = Node(directory, SETTINGS)
    subprocess.run(["cp", "-a", "--sparse=always", original, node.data_dir], check=True)
    return node


def differences(node: Node) -> dict[bytes, object]:
    """The replies that are not the original's, by key."""
    with node.client(retry=None) as client:
        pipeline = client.pipeline(transaction=False)
        for command in ANSWERS:
            pipeline.execute_command(*command)
        replies = zip(ANSWERS, pipeline.execute(raise_on_error=False), strict=True)
    return {command[1]: reply for command, reply in replies if reply != ANSWERS[command]}


def refused(node: Node) -> set[bytes]:
    found = differences(node)
    for key, reply in found.items():
        assert f"vShard {slot_of_key(key) // 16} is damaged" in str(reply), key
    return set(found)


# Proves: S8b
def test_a_flipped_bit_costs_one_key(original: Path, tmp_path: Path) -> None:
    flip_value(node := copy_of(original, tmp_path), STRINGS[b"key:77"])
    with node.start(), node.client(retry=None) as client:
        pids = node.pids()
        assert client.incr("{key:77}acknowledged") == 1
        assert len(named(verb("scrub", "--data-dir", node.data_dir), "damaged on disk: ", 65)) == 1
        client.execute_command("FT.CREATE", "index", "SCHEMA", "field", "TAG")
        for command in (
            ["APPEND", "key:77", "x"],
            ["MGET", "key:1", "key:77"],
            ["MSET", "key:1", "x", "key:77", "x"],
            ["COPY", "key:77", "absent:1"],
            ["EVAL", "redis.call('del', 'key:1') return redis.pcall('get', 'key:77')", 0],
            ["BLPOP", "key:77", 0],
            ["LMPOP", 2, "key:77", "list", "LEFT"],
            ["KEYS", "*"],
            ["FT.SEARCH", "index", "*"],
        ):
            with pytest.raises(redis.ResponseError, match=DAMAGED):
                print(command, client.execute_command(*command))
        assert {slot_of_key(key) // 16 for key in refused(node)} == {slot_of_key(b"key:77") // 16}
        assert client.ping() and client.info()["db0"]["keys"] == client.dbsize()
        wait_for(lambda: node.metric("store_damaged_vshards") == 1, "the metric")
        assert node.pids().items() >= pids.items()
        node.kill()
        assert named(check(node, "--repair"), "lost: ", 65) == {'key "key:77"'}
        assert differences(node.start()) == {b"key:77": None}
        assert node.client().get("{key:77}acknowledged") == b"1"
        assert verb("scrub", "--data-dir", node.data_dir).returncode == 0


def test_compact_keeps_the_evidence_of_damage(original: Path, tmp_path: Path) -> None:
    flip_value(node := copy_of(original, tmp_path), STRINGS[b"key:77"])
    done = node.run("compact")
    assert done.returncode == 0 and "only its free pages are dropped" in done.stderr, done.stderr
    assert not [*node.data_dir.glob("layout-*/*/store.*")]
    assert named(check(node, "--repair"), "lost: ", 65) == {'key "key:77"'}
    with node.start():
        assert differences(node) == {b"key:77": None}


def test_a_node_keeps_starting_after_writes_to_a_zeroed_page(original: Path, tmp_path: Path) -> None:
    node = copy_of(original, tmp_path)
    hit = zero_page(store_directories(node.data_dir)[0], random.Random(1), [slot_of_key(b"key:500") // 16])
    with node.start():
        pipeline = node.client(retry=None).pipeline(transaction=False)
        pipeline.execute_command("CLIENT", "ORDER", "SLOT")  # or the first refusal would end the pipeline
        for key, value in STRINGS.items():
            pipeline.set(key, value)
        errors = [reply for reply in pipeline.execute(raise_on_error=False)[1:] if reply is not True]
        assert errors and all(re.search(DAMAGED, str(error)) for error in errors)
        node.kill()
        node.start().wait_log("msg=checkpoint ")
        failing = refused(node)
        assert failing and {slot_of_key(key) // 16 for key in failing} <= set(hit)
        node.stop()
        lost = sum(int(line.split()[0]) for line in named(check(node, "--repair"), "lost: ", 65))
        gone = differences(node.start())
        assert len(gone) == lost and gone.keys() <= failing and not any(gone.values())


def test_a_node_starts_although_its_first_checkpoint_meets_a_zeroed_page(original: Path, tmp_path: Path) -> None:
    """LMDB would merge a page that has become almost empty with the one before it, which nothing has read."""
    with copy_of(original, tmp_path).start() as node:
        node.wait_log("msg=checkpoint ")
        (store,) = store_directories(node.data_dir)
        (before, _), (_, keys) = list(keys_by_page(store).items())[2:4]
        assert all(node.client().delete(key) for key in keys[1:])
        node.kill()
        overwrite(store / "data.mdb", before, bytes(4096))
        node.start().wait_log("msg=checkpoint ")
        node.wait_log("vShards are damaged on disk")
        assert not node.find_log("child died") and node.client().lrange("list", 0, -1) == ELEMENTS


def test_a_node_starts_although_its_first_checkpoint_crashes_lmdb(original: Path, tmp_path: Path) -> None:
    """LMDB changes a page with the dirty flag in place, in its read-only map."""
    with copy_of(original, tmp_path).start() as node:
        node.wait_log("msg=checkpoint ")
        (store,) = store_directories(node.data_dir)
        page, keys = list(keys_by_page(store).items())[3]
        assert node.client().delete(keys[1])
        node.kill()
        offset, bit = DIRTY_FLAG
        flip(store / "data.mdb", page + offset, bit)
        node.start().wait_log("msg=checkpoint ")
        assert node.find_log(f"code={EXIT_TO_HEAL}") and node.client().lrange("list", 0, -1) == ELEMENTS


def test_a_repair_lists_the_intact_keys_of_a_logged_write_that_failed(original: Path, tmp_path: Path) -> None:
    with copy_of(original, tmp_path).start() as node:
        node.wait_log("msg=checkpoint ")
        assert node.client().copy("key:77", "{key:77}counter", replace=True)
        node.kill()
        flip_value(node, STRINGS[b"key:77"])
        node.start().wait_log("msg=checkpoint ")
        node.stop()
    rebuild_store(str(store_directories(node.data_dir)[0].parent), accepts_loss=False)
    repair = check(node, "--repair")
    assert named(repair, "may be wrong or outdated: ", 65) == {'key "{key:77}counter"'}
    assert named(repair, "not applied: ", 65) and not list(node.data_dir.rglob("failed-writes-*"))


def test_a_collection_that_has_lost_a_page_is_named_and_can_be_deleted(original: Path, tmp_path: Path) -> None:
    flip_value(node := copy_of(original, tmp_path), b"element 1500")
    with node.start():
        pids = node.pids()
        with pytest.raises(redis.ResponseError, match=DAMAGED):
            node.client(retry=None).ltrim("list", 1500, 1600)
        assert b"list" in refused(node) and node.pids() == pids
        node.stop()
        assert named(check(node, "--repair"), "cannot be restored: ", 65) == {
            'key "list": pages are missing or malformed'
        }
        node.settings |= {"clients.stage_bytes": 1024, "clients.copy_bytes_max": 0}
        with pytest.raises(redis.RedisError, match="damaged"):
            node.start().client(retry=None).rename("list", "renamed")
        check(node, "--repair")  # the read may have halted the group
        assert node.client().delete("list", "renamed") == 1
        assert differences(node) == {b"list": []} and check(node).returncode == 0


def test_a_zeroed_page_of_headers_loses_nothing(original: Path, tmp_path: Path) -> None:
    node = copy_of(original, tmp_path)
    file, name = store_directories(node.data_dir)[0] / "data.mdb", b"V" + (slot_of_key(b"key:500") // 16).to_bytes(4)
    for found in re.finditer(re.escape(b"\x34\0\0\0\0\0\5\0" + name), file.read_bytes()):  # after LMDB's lengths
        overwrite(file, found.start() // 4096 * 4096, bytes(4096))
    with node.start():
        assert node.find_log("damaged store rebuilt") and not differences(node)


def damage(file: Path, rng: random.Random) -> str:
    """Damages a part of the file that is in use, and says how."""
    data = file.read_bytes()
    at = rng.choice([at for at in range(0, len(data), 512) if data[at : at + 512].strip(b"\0")] or [0])
    how = rng.choice(["flip", "flip", "zeroes", "garbage", "cut"])
    if how == "flip":
        flip(file, at := at + rng.randrange(len(data[at : at + 512].rstrip(b"\0")) or 1), rng.randrange(8))
    elif how == "cut":
        os.truncate(file, at)
    elif how == "zeroes":
        overwrite(file, at := at // 4096 * 4096, bytes(len(data[at : at + 4096])))
    else:
        overwrite(file, at, rng.randbytes(len(data[at : at + 512])))
    return f"{how} at {at} of {file}"


@pytest.mark.parametrize("number", range(int(os.environ.get("DAMAGES", "4"))))
def test_damage_to_any_file_gives_right_answers_or_is_named(original: Path, tmp_path: Path, number: int) -> None:
    rng, node = random.Random(f"{run_seed()} {number}"), copy_of(original, tmp_path)
    files = sorted(path for path in node.data_dir.rglob("*") if path.is_file() and path.stat().st_size)
    files = [path for path in files if path.name != "reserve"]  # it has no contents
    file = rng.choices(
        files, [{"store/data.mdb": 10, "catalog/data.mdb": 3}.get("/".join(one.parts[-2:]), 1) for one in files]
    )[0]
    print(damage(file, rng))
    with node.start(wait=False):
        wait_for(lambda: not node.running or node.find_log("process=supervisor msg=ready"), "a start or its end", 120)
        if node.running:
            node.wait_ready()
            refused(node)
        else:
            place = file if file.parent == node.data_dir else file.parent
            assert str(place) in node.log() or file.name in node.log(), node.log()
    shutil.rmtree(node.data_dir)
