"""A store's file as a whole: reading it ahead, its page size, and its free space."""

import errno
import os
import resource
import time
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest

from nodedb_node.backup import disk_guard, restore
from nodedb_node.lmdb_format import create_empty_file, read_page_bytes
from nodedb_node.native.copy import StoreCopy
from nodedb_node.native.move import VShardSnapshot
from nodedb_node.native.salvage import repack
from nodedb_node.native.store import PAGE_POLL_S
from tests.process.seccomp import filtered
from tests.storage.rows import fill, keys_of_group, open_store
from tests.storage.test_damage import GROUP, SHORT, VSHARDS, stored
from tools.support.damage import flip, list_row_locations
from tools.support.node import wait_for
from workers.shard.preload import COLD_READS, Preloader

MIB = 1 << 20
ROWS = {b"{%s}%d" % (key, n): key * (9 if n else 1500) for key in SHORT for n in range(20)}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    with open_store(tmp_path / "store", [GROUP]) as store:
        assert store.use_checksums()
        for part in range(4):  # this scatters the pages
            fill(store, GROUP, list(ROWS.items())[part::4], 1 + part)
    return tmp_path / "store"


def drop_from_page_cache(path: Path) -> None:
    with open(path / "data.mdb", "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def major_faults() -> int:
    return resource.getrusage(resource.RUSAGE_THREAD).ru_majflt


def test_a_snapshot_that_waits_for_its_pages_does_not_wait_for_the_disk(path: Path) -> None:
    drop_from_page_cache(path)
    with open_store(path, [GROUP]) as store:
        before, longest_s = major_faults(), 0.0
        for vshard in VSHARDS:
            with VShardSnapshot(store, vshard) as cut:
                while True:
                    began_s = time.monotonic()
                    while not cut.is_cached(1 << 16):
                        time.sleep(PAGE_POLL_S)
                    longest_s = max(longest_s, time.monotonic() - began_s)
                    if not cut.read(1 << 16):
                        break
        has_given_up = longest_s >= 0.5  # on a stalled disk, walks read by themselves
        assert has_given_up or major_faults() - before < 30
        assert stored(store) == ROWS


def test_pages_are_also_requested_where_mincore_is_forbidden(path: Path) -> None:
    with filtered(denied=["mincore"]) as (run, refused):
        run(test_a_snapshot_that_waits_for_its_pages_does_not_wait_for_the_disk, path)
    assert refused == {"mincore"}


def test_a_walk_need_not_wait_for_pages_that_never_appear(path: Path) -> None:
    drop_from_page_cache(path)
    with open_store(path, [GROUP]) as store:
        store.disable_page_waits()
        for vshard in VSHARDS:
            with VShardSnapshot(store, vshard) as cut:
                assert cut.is_cached(MIB) and cut.read(MIB)


def test_a_store_is_preloaded_if_it_fits_and_is_needed(path: Path) -> None:
    drop_from_page_cache(path)
    too_small, preloader = Preloader(str(path), MIB), Preloader(str(path), 1024 * MIB)
    too_small.start_if_needed(COLD_READS)
    preloader.start_if_needed(COLD_READS - 1)
    assert too_small.thread is preloader.thread is None
    preloader.start_if_needed(COLD_READS)
    preloader.thread.join()
    with open_store(path, [GROUP]) as store:
        before = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
        assert stored(store) == ROWS
        assert (resource.getrusage(resource.RUSAGE_THREAD).ru_inblock - before) * 512 < MIB


def test_a_restore_converts_pages_that_this_lmdb_cannot_write(path: Path, tmp_path: Path, monkeypatch) -> None:
    """The lmdb package brings a library of its own, which can write them."""
    (large := tmp_path / "large").mkdir()
    create_empty_file(str(large), 32768)
    options = {"max_dbs": 3, "map_size": 1 << 30, "lib_version": 0}
    with lmdb.open(str(path), **options) as source, lmdb.open(str(large), **options) as target:
        for name in (b"rows", b"meta", b"expiry"):
            with source.begin(source.open_db(name)) as read, target.begin(target.open_db(name), write=True) as write:
                write.cursor().putmulti(read.cursor())
        assert target.stat()["psize"] == read_page_bytes(str(large)) == 32768
    (large / "lock.mdb").unlink()
    monkeypatch.setattr(restore, "supports_large_pages", lambda: False)
    restore._shrink_unsupported_pages(str(large))
    with open_store(large, [GROUP]) as store:
        assert (read_page_bytes(str(large)), store.group(GROUP).applied_index, stored(store)) == (4096, 4, ROWS)


def test_a_damaged_store_is_not_converted(path: Path) -> None:
    with list_row_locations(path) as rows:
        offset = next(row for row in rows[150:] if row.vshard in VSHARDS).key[-2]
    flip(path / "data.mdb", offset, 1)
    before = (path / "data.mdb").read_bytes()
    with pytest.raises(OSError, match="are damaged"):
        repack(str(path), 4096)
    assert (path / "data.mdb").read_bytes() == before and list(path.parent.iterdir()) == [path]


def test_the_space_that_a_copy_has_held_comes_back_and_the_copy_is_whole(path: Path, tmp_path: Path) -> None:
    def allocated() -> int:
        return (path / "data.mdb").stat().st_blocks * 512

    changed = {key: value.upper() for key, value in ROWS.items()}
    (tmp_path / "copy").mkdir()
    with open_store(path, [GROUP]) as store:
        with StoreCopy(str(path)) as copy:
            for index in range(5, 10):
                fill(store, GROUP, list(changed.items()), index)
            grown = allocated()
            (tmp_path / "copy/data.mdb").write_bytes(copy.stream.read())
            copy.end()
        wait_for(lambda: allocated() < grown / 2, "holes", 120)
        assert stored(store) == changed
    with open_store(tmp_path / "copy", [GROUP]) as store:
        assert stored(store) == ROWS


@pytest.mark.parametrize(("at_first", "too_little"), [(1000, 199), (140, 119), (80, 39)])
def test_a_copy_that_nobody_reads_ends_before_the_disk_is_full(path: Path, monkeypatch, at_first, too_little) -> None:
    disk = SimpleNamespace(free=at_first)
    monkeypatch.setattr(disk_guard.shutil, "disk_usage", lambda _: disk)
    with StoreCopy(str(path)) as copy, pytest.raises(OSError) as raised, disk_guard.DiskGuard(str(path), 100) as guard:
        guard.watch(copy)
        disk.free = too_little
        copy.end()
    assert raised.value.errno == errno.ENOSPC


def test_a_copy_has_no_deleted_values_behind_large_ones(tmp_path: Path) -> None:
    keys = keys_of_group(GROUP, 300)
    with open_store(tmp_path / "store", [GROUP]) as store:
        large = b"y" * (read_page_bytes(str(tmp_path / "store")) * 6 // 10)
        fill(store, GROUP, [(key, b"SECRET" * 20) for key in keys], 1)
        fill(store, GROUP, [(key, large) for key in keys], 2)
    with StoreCopy(str(tmp_path / "store")) as copy:
        assert b"SECRET" not in copy.stream.read()
