"""Keys that are on disk only: their expiry, the check of its index, and the filter for absent keys."""

import time

import lmdb
import pytest

from tests.old_data import unpack
from tests.process.node import Node, wait_for
from tests.process.test_check import check, named

pytestmark = pytest.mark.process

KEYS = 5000


def stop_with_all_on_disk(node):
    """A start that replays the log ends with a checkpoint."""
    assert node.stop() == 0
    node.start().wait_log("msg=checkpoint ", 120)
    assert node.stop() == 0


def indexed_keys(node, erase=False):
    """The keys that the index of expiry times names, in the stores of a stopped node."""
    keys = []
    for path in node.data_dir.glob("layout-*/worker-*/store"):
        with lmdb.open(str(path), max_dbs=3, lib_version=0, map_size=1 << 30) as environment:
            index = environment.open_db(b"expiry")
            with environment.begin(index, write=True) as txn:
                keys += [key for _, key in txn.cursor()]
                if erase:
                    txn.drop(index, delete=False)
    return keys


def test_cold_keys_and_fields_expire_after_their_index_is_repaired(tmp_path):
    with Node(tmp_path, workers=1).start() as node:
        with node.client() as client:
            client.mset({f"lasting:{n}": n for n in range(KEYS)})
            client.set("far", 1, ex=100_000)
            due_ms = int(time.time() * 1000) + 5000
            writes = client.pipeline().set("{a}soon", 1, pxat=due_ms).hset("{a}hash", "field", 1)
            writes.hpexpireat("{a}hash", due_ms, "field").execute()
        stop_with_all_on_disk(node)
        assert b"far" in indexed_keys(node, erase=True)
        with node.start().client() as client:
            damaged = named(check(node), "damaged: ", 65)
            assert damaged and all(line.startswith("the index of expiry times in vShard") for line in damaged)
            assert named(check(node, "--repair"), "repaired: ", 0) & damaged
            wait_for(lambda: client.dbsize() == KEYS + 1, "the key and the hash to be deleted", 120)


def test_cold_keys_that_expire_are_counted_once(tmp_path):
    """A key is found again while its deletion waits for the disk."""
    with Node(tmp_path, workers=1).start() as node:
        with node.client() as client:
            client.eval("for n = 1, 50 do redis.call('set', '{a}' .. n, 1, 'px', 5000) end", 0)
        stop_with_all_on_disk(node)
        node.settings |= {"store.fetch_delay_us": 1_000_000}
        with node.start().client() as client:
            wait_for(lambda: client.dbsize() == 0, "the keys to be deleted", 120)
            assert client.info("stats")["expired_keys"] <= 50  # on a slow machine, an earlier start has deleted some


def test_a_directory_of_the_first_version_gets_its_index(tmp_path):
    unpack("data-v1", tmp_path)
    with Node(tmp_path, workers=2) as node:
        wait_for(lambda: node.start().stop() == 0 and indexed_keys(node) == [b"far"], "the index", 120)
        assert named(check(node), "damaged: ", 0) == set()


def test_absent_keys_are_hardly_looked_for_on_disk_after_a_restart(tmp_path):
    with Node(tmp_path, workers=1).start() as node:
        node.client().mset({f"{{{n % 8}}}{n}": n for n in range(KEYS)})
        stop_with_all_on_disk(node)
        client = node.start().client()
        assert client.exists(*(f"{{{n}}}absent" for n in range(8))) == 0
        wait_for(lambda: node.metric("store_filter_builds_total") == 8, "the filters", 120)
        before = node.metric("store_absent_reads_total")
        assert not any(client.mget(f"{{{n % 8}}}absent{n}" for n in range(KEYS)))
        wait_for(lambda: node.metric("store_filter_skips_total") >= 0.97 * KEYS, "the metrics", 120)
        assert node.metric("store_absent_reads_total") - before <= 0.03 * KEYS
        assert node.metric("store_filter_bytes") > 0
        assert client.mget(f"{{{n % 8}}}{n}" for n in range(KEYS)) == [b"%d" % n for n in range(KEYS)]
