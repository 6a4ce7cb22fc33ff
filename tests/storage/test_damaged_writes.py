"""Checkpoints that make LMDB split and merge pages, one of which has been damaged since its rows were last read."""

import os
import random
import re
import shutil
from functools import partial
from itertools import product

import lmdb
import pytest

from nodedb_node.lmdb_format import create_empty_file, read_page_bytes
from nodedb_node.native.store import StoreDamaged
from tests.seeds import run_seed
from tests.storage.rows import BOTH_PAGE_SIZES, apply_entry, checkpoint_now, command_entry, open_store
from tests.storage.test_damage import GROUP, SHORT, stored
from tools.support.damage import DIRTY_FLAG, flip, free_list_root, keys_by_page, list_row_locations, overwrite
from workers.shard.rebuild import rebuild_store

PADDING = b"." * 370  # long keys make a deep tree, whose branches are rebalanced too
KEYS = [b"{%s}%d%s" % (tag, number, PADDING) for tag in SHORT for number in range(2)]
EXPIRING = KEYS[::2]
LARGE_VALUE = b"large" * 8000  # has pages of its own
VALUES = dict.fromkeys(KEYS, b"value") | dict.fromkeys(KEYS[::100], LARGE_VALUE)
FAR_FUTURE_MS = b"%d" % (1 << 45)
# In a page's header and first offsets. The dirty flag makes LMDB fault, which test_disk_damage.py covers.
FLIPS = [place for place in product(range(32), range(8)) if place != DIRTY_FLAG]
TRIALS = int(os.environ.get("DAMAGES", "30"))


@pytest.fixture(scope="module", params=BOTH_PAGE_SIZES)
def original(request, tmp_path_factory):
    path = tmp_path_factory.mktemp("original")
    create_empty_file(str(path), request.param)
    commands = [(b"set", *row) for row in VALUES.items()] + [(b"pexpireat", key, FAR_FUTURE_MS) for key in EXPIRING]
    with open_store(path, [GROUP]) as store:
        assert store.use_checksums()
        apply_entry(store, GROUP, command_entry(commands), 5)
        checkpoint_now(store, GROUP, 5)
    return path


def write_and_damage(original, directory, deleted, added, damage):
    """Damages the file between the writes and their checkpoint, and checks what a repair saves. Returns whether the
    checkpoint noticed the damage."""
    path = shutil.copytree(original, directory / "store")
    commands = [(b"del", key) for key in deleted] + [(b"set", key, b"value") for key in added]
    with open_store(path, [GROUP]) as store:
        apply_entry(store, GROUP, command_entry(commands), 6)
        damage(path / "data.mdb")
        checkpoint_now(store, GROUP, 6)
        is_noticed = store.file_damaged()
    results = rebuild_store(str(directory), accepts_loss=True)
    with open_store(path, [GROUP]) as store:
        saved = stored(store)
    expected = {key: VALUES[key] for key in VALUES.keys() - deleted} | dict.fromkeys(added, b"value")
    assert saved.items() <= expected.items()
    assert len(saved) == len(expected) - sum(result.keys_lost for result in results)
    shutil.rmtree(directory)
    return is_noticed


@pytest.mark.parametrize(("emptied", "zeroed"), [(0, 1), (3, 2)])
def test_a_page_is_not_merged_with_a_zeroed_one(original, tmp_path, emptied, zeroed):
    offsets, keys = zip(*keys_by_page(original).items(), strict=True)
    assert write_and_damage(
        original, tmp_path / "copy", keys[emptied][:-1], [], lambda file: overwrite(file, offsets[zeroed], bytes(4096))
    )


def test_a_deletion_that_leaves_its_page_full_reads_no_other(original, tmp_path):
    offsets, keys = zip(*keys_by_page(original).items(), strict=True)
    assert not write_and_damage(
        original, tmp_path / "copy", keys[3][1:2], [], lambda file: overwrite(file, offsets[2], bytes(4096))
    )


def large_value_pages(original):
    """Returns the offset of each large value's first page."""
    page_bytes = read_page_bytes(str(original))
    with list_row_locations(original) as rows:
        return [row.head.start // page_bytes * page_bytes for row in rows if len(row.value) == len(LARGE_VALUE)]


@pytest.mark.parametrize("overwrites", [False, True])
@pytest.mark.parametrize(("offset", "bit"), [(0, 5), (4, 0), (12, 0), (12, 1), (12, 4), (15, 6)])
def test_a_large_value_with_a_wrong_page_number_or_count_frees_no_page(original, tmp_path, overwrites, offset, bit):
    page = large_value_pages(original)[0]
    keys = [key for key, value in VALUES.items() if value == LARGE_VALUE]
    deleted, added = ([], keys) if overwrites else (keys, [])
    assert write_and_damage(original, tmp_path / "copy", deleted, added, lambda file: flip(file, page + offset, bit))


def test_a_root_with_a_wrong_page_number_frees_no_page(original, tmp_path):
    with lmdb.open(str(original), readonly=True, lib_version=0) as environment, environment.begin() as txn:
        root = int.from_bytes(txn.get(b"rows")[-8:], "little") * read_page_bytes(str(original))
    assert write_and_damage(original, tmp_path / "copy", KEYS[:1], [], lambda file: flip(file, root, 3))


def damage_page(file, rng, page, page_bytes):
    match rng.choice(["zeroes", "zeroes", "garbage", "flip"]):
        case "zeroes":
            overwrite(file, page + rng.choice([0, rng.randrange(0, page_bytes, 4096)]), bytes(4096))
        case "garbage":
            overwrite(file, page + rng.choice([0, rng.randrange(0, page_bytes, 512)]), rng.randbytes(512))
        case "flip":
            offset, bit = rng.choice(FLIPS)
            flip(file, page + offset, bit)


def test_random_writes_beside_random_damage_crash_nothing_and_hide_no_loss(original, tmp_path):
    rng = random.Random(run_seed())
    page_bytes = read_page_bytes(str(original))
    matches = re.finditer(re.escape(PADDING), (original / "data.mdb").read_bytes())
    pages = sorted({match.start() // page_bytes * page_bytes for match in matches})  # of rows and of expiry times
    pages += large_value_pages(original)
    ordered_keys = [key for keys in keys_by_page(original).values() for key in keys]
    noticed = 0
    for _ in range(TRIALS):
        first = rng.randrange(len(KEYS) // 2)
        deleted = rng.choice([[], ordered_keys[first : first + len(KEYS) // 2], rng.sample(KEYS, len(KEYS) * 9 // 10)])
        added = [key + b"new" for key in rng.sample(KEYS, rng.choice([1, len(KEYS) // 2]))]
        damage = partial(damage_page, rng=rng, page=rng.choice(pages), page_bytes=page_bytes)
        noticed += write_and_damage(original, tmp_path / "copy", deleted, added, damage)
    assert noticed


def test_a_damaged_free_list_is_found_before_any_write_and_costs_no_row(original, tmp_path):
    rng, page_bytes, refused = random.Random(run_seed()), read_page_bytes(str(original)), 0
    aged = shutil.copytree(original, tmp_path / "aged")
    with open_store(aged, [GROUP]) as store:
        assert store.verifies_writes()
        for index in range(6, 10):
            apply_entry(store, GROUP, command_entry([(b"set", *row) for row in VALUES.items()][index::2]), index)
            checkpoint_now(store, GROUP, index)
    for trial in range(TRIALS):
        path = shutil.copytree(aged, tmp_path / "copy" / "store")
        if trial % 2:
            damage_page(path / "data.mdb", rng, free_list_root(path), page_bytes)
        else:  # among the page numbers
            overwrite(path / "data.mdb", free_list_root(path) + page_bytes - rng.randint(16, 200), rng.randbytes(16))
        try:
            open_store(path, [GROUP]).close()
        except StoreDamaged:
            refused += 1
            rebuild_store(str(path.parent), accepts_loss=False, only_whole=True)
        with open_store(path, [GROUP]) as store:
            apply_entry(store, GROUP, command_entry([(b"set", key, VALUES[key]) for key in KEYS[::3]]), 10)
            checkpoint_now(store, GROUP, 10)
            assert not store.file_damaged() and stored(store) == VALUES
        shutil.rmtree(path.parent)
    assert refused >= TRIALS // 2
