"""A store whose file is damaged: checksums, marks, checkpoints in spite of them, the scrub and the salvage."""

import random
import shutil
import struct
import time
from collections import Counter, deque
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest

from nodedb_node.errors import StartError
from nodedb_node.lmdb_format import create_empty_file
from nodedb_node.multiraft.snapshot.spools import clear_group
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.native.move import VShardSnapshot, copy_vshard
from nodedb_node.native.scrub import lacks_checksums, scrub_vshard
from nodedb_node.native.store import DAMAGED, GroupCut, Store, StoreDamaged
from nodedb_node.rpc.orders import Scrub
from tests.seeds import run_seed
from tests.storage.rows import BOTH_PAGE_SIZES, checkpoint_now, contents, fill, keys_of_group, open_store, vshards_of
from tools.support.damage import flip, flip_bit, list_row_locations, overwrite, zero_page
from tools.support.node import wait_for
from workers.shard.rebuild import rebuild_store, store_path
from workers.shard.scrub import Scrubber, ScrubPass

GROUP = 3
VSHARDS = vshards_of(GROUP)
SHORT = keys_of_group(GROUP, 400)
ROWS = {key: key * 9 for key in SHORT} | {b"{%s}" % key + b"long" * 150: key * 900 for key in SHORT[:4]}


def vshard_of(key: bytes) -> int:
    return slot_of_key(key) // 16


def create(path: Path, checksums: bool = True) -> Path:
    with open_store(path, [GROUP]) as store:
        assert not checksums or store.use_checksums()
        fill(store, GROUP, list(ROWS.items()), 5)
    return path


@pytest.fixture(params=BOTH_PAGE_SIZES)
def path(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    (tmp_path / "store").mkdir()
    create_empty_file(str(tmp_path / "store"), request.param)
    return create(tmp_path / "store")


def stored(store: Store, vshards: list[int] = VSHARDS) -> dict[bytes, bytes]:
    rows = {}
    for vshard in vshards:
        with VShardSnapshot(store, vshard) as cut:
            data, at = b"".join(iter(lambda: cut.read(1 << 20), b"")), 0
        while at < len(data):
            key_len, size = struct.unpack_from("<II", data, at)
            at += 20 + key_len + size
            rows[data[at - size - key_len : at - size]] = data[at - size : at]
    return rows


def scrubbed(store: Store) -> list[int]:
    return [vshard for vshard in VSHARDS if scrub_vshard(store, vshard, False)[0]]


def test_a_mark_survives_a_restart_until_an_install_or_a_drop(path: Path, tmp_path: Path) -> None:
    for vshard in VSHARDS[2:]:
        flip_bit(path, random.Random(1), [vshard])
    with open_store(path, [GROUP]) as store:
        with pytest.raises(OSError, match=f"vShard {VSHARDS[2]}: its rows are damaged") as error:
            stored(store)
        assert error.value.errno == DAMAGED and scrubbed(store) == VSHARDS[2:]
    with open_store(path, [GROUP]) as store, open_store(create(tmp_path / "other"), [GROUP]) as other:
        assert store.damaged() == VSHARDS[2:] and not store.file_damaged()
        copy_vshard(other, store, VSHARDS[3], GROUP)
        assert scrubbed(store) == [VSHARDS[2]] and stored(store, VSHARDS[3:]) == stored(other, VSHARDS[3:])
        deque(clear_group(store, GROUP, VSHARDS))
    with open_store(path, [GROUP]) as store:
        assert not store.damaged() and not store.file_damaged()


def test_a_replica_that_was_cleared_between_checkpoints_applies_the_whole_log_again(path: Path) -> None:
    with open_store(path, [GROUP]) as store:
        before = contents(store, GROUP)
        store.checkpoint_begin([GroupCut(GROUP, 5, 2, b"")])
        for step, _ in enumerate(clear_group(store, GROUP, VSHARDS)):  # the engine has the old index until the end
            if store.install_is_committing:
                assert not store.wants_checkpoint(True)
            elif step:
                checkpoint_now(store, GROUP, 5)
            else:
                wait_for(store.checkpoint_end, "the first checkpoint")
        assert store.group(GROUP).applied_index == 0 and contents(store, GROUP) != before
        fill(store, GROUP, list(ROWS.items()), 5)
        assert contents(store, GROUP) == before


def test_no_flip_in_a_key_or_head_makes_a_row_absent(path: Path, tmp_path: Path) -> None:
    with list_row_locations(path) as rows:
        row = next(row for row in rows[150:] if len(row.head) == 10)
    for offset in (*row.key, *row.head):
        flip(shutil.copytree(path, copy := tmp_path / str(offset)) / "data.mdb", offset, offset % 8)
        with open_store(copy, [GROUP]) as store:
            before = contents(store, GROUP)
            fill(store, GROUP, list(ROWS.items()), 6, checkpoint=False)
            assert row.vshard in store.damaged()
            assert contents(store, GROUP) == before, "a SET that missed its row would have added one"


@pytest.mark.parametrize("txn_bytes_max", [1 << 20, 2000], ids=["whole", "staged"])
def test_writes_above_a_zeroed_page_are_kept_for_the_repair(path: Path, txn_bytes_max: int) -> None:
    with list_row_locations(path) as rows:
        row = rows[150]
    with open_store(path, [GROUP], txn_bytes_max) as store:
        fill(store, GROUP, [(key, b"second") for key in ROWS], 6, checkpoint=False)
        overwrite(path / "data.mdb", row.key.start // 4096 * 4096, bytes(4096))
        fill(store, GROUP, [(SHORT[0], b"second")], 7)
        assert row.vshard in store.damaged() and store.file_damaged()
    with open_store(path, [GROUP], txn_bytes_max) as store:
        fill(store, GROUP, [(key, b"third") for key in SHORT[::2]], 8)
    copy = shutil.copytree(path, path.parent / "backup/store", ignore=shutil.ignore_patterns("damaged-*"))
    assert not any(saved.keys_lost or saved.doubtful for saved in rebuild_store(str(path.parent), accepts_loss=True))
    with open_store(path, [GROUP]) as store:
        assert stored(store) == dict.fromkeys(ROWS, b"second") | dict.fromkeys(SHORT[::2], b"third")
    with open_store(copy, [GROUP]) as store:
        assert row.vshard in store.damaged(), "LMDB's file alone has outdated rows"
    assert any(saved.doubtful for saved in rebuild_store(str(copy.parent), accepts_loss=True))


def test_a_rebuild_loses_only_the_damaged_page_and_hides_no_loss(path: Path) -> None:
    with list_row_locations(path) as rows:
        assert len(rows) == len(ROWS)
    zero_page(path, random.Random(1))
    after = (path / "data.mdb").read_bytes()
    lost = Counter(row.vshard for row in rows if not any(after[row.key.start : row.key.stop]))
    assert {saved.vshard: saved.keys_lost for saved in rebuild_store(str(path.parent), accepts_loss=False)} == lost
    with open_store(path, [GROUP]) as store:
        assert store.damaged() == sorted(lost) and not store.file_damaged()
        figures = contents(store, GROUP)
        fill(store, GROUP, list(ROWS.items()), 6)
        assert contents(store, GROUP) == figures
    assert {saved.vshard: saved.keys_lost for saved in rebuild_store(str(path.parent), accepts_loss=True)} == lost


def test_an_interrupted_rebuild_is_finished(path: Path) -> None:
    shutil.copytree(path, f"{path}.new")
    path.rename(f"{path}.old")
    assert store_path(str(path.parent)) == str(path) and list(path.parent.iterdir()) == [path]


# Proves: S8c
@pytest.mark.parametrize("vanishes", [True, False])
def test_the_scrub_finds_a_lost_write(path: Path, vanishes: bool) -> None:
    options = {"max_dbs": 3, "lib_version": 0, "map_size": 1 << 30}
    with lmdb.open(str(path), **options) as environment, environment.begin(environment.open_db(b"rows")) as txn:
        key, old = next(row for row in txn.cursor() if row[0].endswith(SHORT[7] + b"\0"))
    with open_store(path, [GROUP]) as store:
        fill(store, GROUP, [(SHORT[7], b"new")], 6)
    with lmdb.open(str(path), **options) as env, env.begin(env.open_db(b"rows"), write=True) as txn:
        assert txn.delete(key) if vanishes else txn.put(key, old)
    with open_store(path, [GROUP]) as store:
        assert scrubbed(store) == store.damaged() == [vshard_of(SHORT[7])]
    (saved,) = rebuild_store(str(path.parent), accepts_loss=True)
    assert saved.keys_lost == 1 if vanishes else SHORT[7] in saved.doubtful


@pytest.mark.parametrize("damaged", [False, True])
def test_old_rows_get_checksums_only_if_their_vshard_is_intact(tmp_path: Path, damaged: bool) -> None:
    def without_checksums() -> set[int | None]:
        with list_row_locations(path) as rows:
            return {row.vshard for row in rows if len(row.head) == 2}

    path = create(tmp_path / "store", checksums=False)
    assert without_checksums() == set(VSHARDS)
    spoiled = [flip_bit(path, random.Random(1))] if damaged else []
    with open_store(path, [GROUP]) as store:
        assert store.use_checksums() and lacks_checksums(store)
        (scrub := ScrubPass(store, 500, float("inf"))).start()
        scrub.join()
    assert without_checksums() == set(spoiled)
    with open_store(path, [GROUP]) as store:
        assert (store.damaged(), lacks_checksums(store)) == (spoiled, damaged)
        assert damaged or stored(store) == ROWS


def test_a_scrub_begins_when_due_is_paced_and_yields_to_a_request(path: Path) -> None:
    metrics, week = SimpleNamespace(scrubs=0, scrub_bytes=0), 7 * 86_400
    with open_store(path, [GROUP]) as store:
        for age_s, due in ((week - 3600, False), (week + 1, True)):
            (path.parent / "scrub.json").write_text(f'{{"ended_s": {time.time() - age_s}}}')
            scrubber = Scrubber(store, str(path.parent), week, 1, metrics)
            assert scrubber.handle_request(Scrub()).done != due
        with closing(scrubber):
            while not metrics.scrub_bytes:
                scrubber.step()
            first = sum(len(key + value) for key, value in ROWS.items() if vshard_of(key) == VSHARDS[0])
            assert metrics.scrub_bytes == first, "at a byte per second, it rests after the first vShard"
            state = scrubber.handle_request(Scrub(start=True, fast=True))
            while not state.done:
                time.sleep(0.01)
                state = scrubber.handle_request(Scrub())
    assert (metrics.scrubs, metrics.scrub_bytes) == (1, first + sum(len(key + value) for key, value in ROWS.items()))


@pytest.mark.slow
def test_two_hundred_damages_of_rows_give_no_wrong_row_and_no_silent_loss(path: Path, tmp_path: Path) -> None:
    rng, whole, noticed = random.Random(run_seed()), (path / "data.mdb").read_bytes(), 0
    with list_row_locations(path) as rows:
        pages = sorted({part.start // 4096 * 4096 for row in rows for part in (row.key, row.head)})
    for _ in range(200):
        (file := tmp_path / "copy/store/data.mdb").parent.mkdir(parents=True)
        file.write_bytes(whole)
        if size := rng.choice([0, 0, 512, 4096]):
            overwrite(file, rng.choice(pages) + rng.randrange(0, 4096, size), rng.choice([bytes, rng.randbytes])(size))
        else:
            flip(file, rng.choice(pages) + rng.randrange(rng.choice([64, 4096])), rng.randrange(8))
        with open_store(file.parent, [GROUP]) as store:
            intact = sorted(set(VSHARDS) - set(scrubbed(store)))
            assert stored(store, intact) == {key: value for key, value in ROWS.items() if vshard_of(key) in intact}
        if intact != VSHARDS:
            noticed += 1
            lost = sum(saved.keys_lost for saved in rebuild_store(str(file.parents[1]), accepts_loss=True))
            with open_store(file.parent, [GROUP]) as store:
                left = stored(store)
            assert left.items() <= ROWS.items() and len(left) == len(ROWS) - lost
        shutil.rmtree(file.parents[1])
    assert noticed > 50


@pytest.mark.parametrize("name", [b"V" + VSHARDS[1].to_bytes(4), b"G" + GROUP.to_bytes(4), b"F\x0a\0\0\0"])
def test_a_damaged_header_is_replaced_by_its_copy(path: Path, name: bytes) -> None:
    def spoil(start: bytes) -> None:
        file = path / "data.mdb"
        file.write_bytes(file.read_bytes().replace(b"\0" + start, b"\0" + start[:3] + b"\1" + start[4:]))

    spoil(name)
    with pytest.raises(StoreDamaged):
        open_store(path, [GROUP])
    assert not rebuild_store(str(path.parent), accepts_loss=False)
    with open_store(path, [GROUP]) as store:
        assert stored(store) == ROWS and store.group(GROUP) == (5, 2, b"state")
    spoil(name)
    spoil(name.lower())
    with pytest.raises(StartError, match="restore a backup"):
        rebuild_store(str(path.parent), accepts_loss=True)
    assert list(path.parent.iterdir()) == [path]
