"""The size of a store's keys and values, which `maxmemory` limits, stays exact across restarts."""

from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest

from nodedb_node.native.salvage import repack
from tests.storage.rows import PAGE_BYTES, checkpoint_now, fill, keys_of_group, open_store
from tools.support.node import wait_for
from workers.shard.scrub import Scrubber

GROUP = 3
KEYS = keys_of_group(GROUP, 400)
SIZE = sum(len(key) + 1 for key in KEYS)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A store whose values have shrunk, so that its pages are nearly empty."""
    with open_store(tmp_path / "store", [GROUP]) as store:
        fill(store, GROUP, [(key, b"x" * 900) for key in KEYS], 1)
        fill(store, GROUP, [(key, b"x") for key in KEYS], 2)
        assert store.data_bytes() == SIZE
    return tmp_path / "store"


def test_the_size_is_the_same_after_a_restart(path: Path) -> None:
    with open_store(path, [GROUP]) as store:
        assert store.data_bytes() == SIZE


def test_repacking_keeps_the_size_and_shrinks_the_file(path: Path) -> None:
    before = (path / "data.mdb").stat().st_size
    repack(str(path), 4096)
    assert (path / "data.mdb").stat().st_size < before / 4
    with open_store(path, [GROUP]) as store:
        assert store.data_bytes() == SIZE


@pytest.mark.skipif(PAGE_BYTES > 4096, reason="the test's LMDB may be older than the node's")
@pytest.mark.parametrize("is_outdated", [False, True], ids=["never stored", "written by an older version since"])
def test_the_scrub_measures_the_store_of_an_older_version(path: Path, is_outdated: bool) -> None:
    with lmdb.open(str(path), max_dbs=3) as env, env.begin(db=env.open_db(b"meta"), write=True) as txn:
        for key in [key for key, _ in txn.cursor() if key.startswith(b"B")]:
            assert txn.put(key, bytes(16)) if is_outdated else txn.delete(key)
    with open_store(path, [GROUP]) as store:
        assert store.data_bytes() > 2 * SIZE
        fill(store, GROUP, [(KEYS[0], b"xx")], 3)
        fill(store, GROUP, [(KEYS[1], b"xx")], 4, checkpoint=False)
        (path.parent / "scrub.json").write_text('{"ended_s": 0}')
        scrubber = Scrubber(store, str(path.parent), 1 << 40, float("inf"), SimpleNamespace(scrub_bytes=0, scrubs=0))
        wait_for(lambda: scrubber.step() or store.data_bytes() == SIZE + 2, "the exact size")
        scrubber.close()
        checkpoint_now(store, GROUP, 4)
    with open_store(path, [GROUP]) as store:
        assert store.data_bytes() == SIZE + 2
