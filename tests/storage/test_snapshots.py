"""Snapshot files against real stores: what arrives is what was cut, or nothing is switched."""

# Proves: M23

import errno
import hashlib
import os
import random
import re
import struct
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from redis.crc import key_slot

from nodedb_node.multiraft.snapshot.files import SnapshotFiles
from nodedb_node.multiraft.snapshot.messages import Manifest
from nodedb_node.multiraft.snapshot.spools import MANIFEST_BYTES, SLOT, IncomingSnapshotFile, OutgoingSnapshotFile
from nodedb_node.multiraft.snapshot.work import SnapshotDamaged
from nodedb_node.native.move import CommitWriter, GroupInstaller, VShardInstaller, VShardSnapshot, copy_vshard
from nodedb_node.native.store import GroupCut, GroupHeader, Store
from tests.storage.rows import checkpoint_now, contents, fill, keys_of_group, open_store, vshards_of

GROUP = 3
CHUNK = 10_000
STATE = b"the receiver's own"


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Store]:
    rng = random.Random(5)
    with open_store(tmp_path / "source", [GROUP]) as store:
        pairs = [(key, rng.randbytes(rng.choice((0, 10, 5000)))) for key in keys_of_group(GROUP, 300)]
        pairs.append((keys_of_group(GROUP, 301)[-1], rng.randbytes(700_000)))  # larger than a step
        fill(store, GROUP, pairs, 41)
        yield store


@pytest.fixture
def target(tmp_path: Path) -> Iterator[Store]:
    """Already holds other rows of the group, some only in memory."""
    with open_store(tmp_path / "target", [GROUP, GROUP + 1]) as store:
        keys = keys_of_group(GROUP, 200)
        fill(store, GROUP, [(key, b"old") for key in keys[:100]], 5)
        fill(store, GROUP, [(key, b"older") for key in keys[100:]], 6, checkpoint=False)
        yield store


@pytest.fixture
def spool(tmp_path: Path, source: Store) -> Iterator[OutgoingSnapshotFile]:
    made = OutgoingSnapshotFile(str(tmp_path / "group-3.snap"))
    for _ in made.build(source, GROUP, vshards_of(GROUP), CHUNK):
        pass
    yield made
    made.close()


def manifest(spool: OutgoingSnapshotFile) -> Manifest:
    assert spool.manifest is not None
    return spool.manifest


def receive(spool: OutgoingSnapshotFile, path: Path, numbers: list[int]) -> IncomingSnapshotFile:
    incoming = IncomingSnapshotFile.create(str(path), manifest(spool))
    for number in numbers:
        incoming.write(number, spool.read(number))
    return incoming


def shuffled(spool: OutgoingSnapshotFile) -> list[int]:
    numbers = list(range(manifest(spool).chunks))
    random.Random(1).shuffle(numbers)
    return numbers


def install(incoming: IncomingSnapshotFile, store: Store) -> None:
    for _ in incoming.install(store, STATE):
        pass


def test_what_arrives_is_what_was_cut(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, target: Store
) -> None:
    assert manifest(spool).index == 41 and manifest(spool).chunks > 100
    other = contents(target, GROUP + 1)
    incoming = receive(spool, tmp_path / "in", shuffled(spool))
    install(incoming, target)
    assert contents(target, GROUP) == contents(source, GROUP)
    assert target.group(GROUP) == GroupHeader(41, 2, STATE)
    assert contents(target, GROUP + 1) == other
    incoming.close(remove=True)
    assert not (tmp_path / "in").exists()


@pytest.mark.parametrize("run_bytes", [50_000, 1 << 26])
@pytest.mark.parametrize("ending", ["installed", "half staged", "split", "wrong digest"])
def test_rows_are_written_while_chunks_arrive(tmp_path, spool, source, target, run_bytes, ending) -> None:
    target.txn_bytes_max, old, chunks = run_bytes, contents(target, GROUP), manifest(spool).chunks
    offered = msgspec.structs.replace(manifest(spool), **{"digest": bytes(32)} if ending == "wrong digest" else {})
    incoming, writers = IncomingSnapshotFile.create(str(tmp_path / "in"), offered), set()
    for number in range(chunks):
        incoming.write(number, spool.read(number))
        while ending != "half staged" or number < chunks // 2:
            is_writing = target.writer is not None and target.writer.running
            if not (incoming.stage(target, vshards_of(GROUP)[:5] if ending == "split" else None) or is_writing):
                break
            writers.add(target.writer)
    assert contents(target, GROUP) == old and (ending != "installed" or any(writers))
    if ending == "wrong digest":
        with pytest.raises(SnapshotDamaged):
            install(incoming, target)
    else:
        install(incoming, target)
    incoming.close(remove=True)
    assert contents(target, GROUP) == (old if ending == "wrong digest" else contents(source, GROUP))


@pytest.mark.parametrize("magic", [b"NDSNAP01", b"NDSNAP02"])
def test_both_formats_are_installed(tmp_path: Path, source: Store, target: Store, magic: bytes) -> None:
    files = SnapshotFiles(str(tmp_path / "snapshots"), source, vshards_of)
    list(files.build_snapshot(GROUP, 41, CHUNK))
    made = files.take_built_manifest(GROUP)
    chunks = [files.read(made, number) for number in range(made.chunks)]
    if not chunks[0].startswith(magic):
        chunks[0] = magic + chunks[0][len(magic) :]
        made = replace(made, digest=hashlib.blake2b(b"".join(chunks), digest_size=32).digest())
    incoming = IncomingSnapshotFile.create(str(tmp_path / "in"), made)
    for number, chunk in enumerate(chunks):
        incoming.write(number, chunk)
    install(incoming, target)
    assert contents(target, GROUP) == contents(source, GROUP)
    incoming.close(remove=True)
    files.close()


@pytest.mark.parametrize(("later_rows", "ratio_max"), [(0, 1.4), (1, 1.4), (30, 1.5), (500, 2.2)])
def test_an_install_fills_its_pages_and_keeps_the_rows_after_them(tmp_path, later_rows, ratio_max) -> None:
    """The vShard that begins first sorts first, but is written last."""
    tags = {key_slot(key) // 16: key for key in keys_of_group(GROUP, 100)}
    (first, first_tag), (later, later_tag) = list(tags.items())[:2]
    pairs = [(b"{%s}%d" % (first_tag, n), bytes(1024)) for n in range(3000)]
    pairs += [(b"{%s}%d" % (later_tag, n), bytes([n % 256]) * (1500, 10, 9000)[n % 3]) for n in range(later_rows)]
    with open_store(tmp_path / "one", [GROUP], 32 << 20) as one, open_store(tmp_path / "two", [GROUP], 32 << 20) as two:
        fill(one, GROUP, pairs, 41)
        with VShardInstaller(two, first, GROUP) as begun, VShardSnapshot(one, first) as cut:
            copy_vshard(one, two, later, GROUP)
            before, rows = (tmp_path / "two/data.mdb").stat().st_size, cut.read(8 << 20)
            begun.write(rows)
            begun.commit(cut.seal)
        assert (tmp_path / "two/data.mdb").stat().st_size - before < ratio_max * len(rows)
        assert all(rows_of(two, vshard) == rows_of(one, vshard) for vshard in (first, later))


def test_a_row_larger_than_a_log_entry_arrives(tmp_path: Path, source: Store, target: Store) -> None:
    fill(source, GROUP, [(keys_of_group(GROUP, 1)[0], bytes(24 << 20))], 42)
    spool = OutgoingSnapshotFile(str(tmp_path / "large.snap"))
    for _ in spool.build(source, GROUP, vshards_of(GROUP), 1 << 20):
        pass
    assert manifest(spool).size_bytes > 24 << 20
    incoming = receive(spool, tmp_path / "in", shuffled(spool))
    install(incoming, target)
    assert contents(target, GROUP) == contents(source, GROUP)
    incoming.close(remove=True)
    spool.close()


def test_an_installed_snapshot_survives_a_checkpoint_and_a_restart(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, target: Store
) -> None:
    install(receive(spool, tmp_path / "in", shuffled(spool)), target)
    checkpoint_now(target, GROUP, 41)
    target.close()
    with open_store(tmp_path / "target", [GROUP]) as again:
        assert contents(again, GROUP) == contents(source, GROUP)


def test_a_restart_finds_the_checked_prefix(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, target: Store
) -> None:
    path = tmp_path / "in"
    incoming = receive(spool, path, [0, 1, 2, 3, 4, 6])
    incoming.close(remove=False)
    with open(path, "r+b") as file:  # chunk 3 rots
        file.seek(MANIFEST_BYTES + 3 * (SLOT.size + CHUNK) + 100)
        old = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([old ^ 0xFF]))
    found = IncomingSnapshotFile.restore(str(path))
    assert found is not None
    again, chunks = found
    assert chunks == 3 and again.manifest == manifest(spool)
    for number in range(3, manifest(spool).chunks):
        again.write(number, spool.read(number))
    install(again, target)
    assert contents(target, GROUP) == contents(source, GROUP)


@pytest.mark.parametrize("size", [0, 3, 100, MANIFEST_BYTES - 1])
def test_a_file_cut_in_its_manifest_is_removed(tmp_path: Path, spool: OutgoingSnapshotFile, size: int) -> None:
    path = tmp_path / "in"
    receive(spool, path, [0]).close(remove=False)
    os.truncate(path, size)
    found = IncomingSnapshotFile.restore(str(path))
    assert (found is None) == (size < 100)
    assert path.exists() == (size >= 100)


def test_a_place_whose_head_never_reached_the_disk_is_removed(tmp_path: Path, spool: OutgoingSnapshotFile) -> None:
    """Power loss: its length was in the file system's journal before its bytes were written."""
    path = tmp_path / "in"
    IncomingSnapshotFile.create(str(path), manifest(spool)).close(remove=False)
    path.write_bytes(bytes(path.stat().st_size))
    assert IncomingSnapshotFile.restore(str(path)) is None
    assert not path.exists()


def test_bytes_that_differ_from_the_digest_switch_nothing(
    tmp_path: Path, spool: OutgoingSnapshotFile, target: Store
) -> None:
    before = contents(target, GROUP), target.group(GROUP)
    incoming = receive(spool, tmp_path / "in", shuffled(spool))
    data = bytearray(spool.read(5))
    data[7] ^= 1
    incoming.write(5, bytes(data))  # with a checksum of its own
    with pytest.raises(SnapshotDamaged, match="digest"):
        install(incoming, target)
    assert (contents(target, GROUP), target.group(GROUP)) == before


def test_a_snapshot_of_another_group_is_not_installed(
    tmp_path: Path, spool: OutgoingSnapshotFile, target: Store
) -> None:
    before = contents(target, GROUP)
    other = msgspec.structs.replace(manifest(spool), group=GROUP + 1)
    incoming = IncomingSnapshotFile.create(str(tmp_path / "in"), other)
    for number in range(other.chunks):
        incoming.write(number, spool.read(number))
    with pytest.raises(SnapshotDamaged, match="another"):
        install(incoming, target)
    assert contents(target, GROUP) == before


def test_an_install_given_up_half_way_can_be_done_again(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, target: Store
) -> None:
    incoming = receive(spool, tmp_path / "in", shuffled(spool))
    steps = incoming.install(target, STATE)
    while target.writer is None:
        next(steps)
    writer = target.writer
    steps.close()
    assert not writer.running and target.writer is None
    assert target.group(GROUP).applied_index == 5, "the group's header comes last"
    install(incoming, target)
    assert contents(target, GROUP) == contents(source, GROUP)


def test_a_store_can_be_closed_while_an_install_writes(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, target: Store
) -> None:
    incoming = receive(spool, tmp_path / "in", shuffled(spool))
    steps = incoming.install(target, STATE)
    while target.writer is None:
        next(steps)
    target.close()
    steps.close()
    with open_store(tmp_path / "target", [GROUP]) as again:
        assert again.group(GROUP).applied_index == 5
        install(incoming, again)
        assert contents(again, GROUP) == contents(source, GROUP)


def rows_of(store: Store, vshard: int) -> list[bytes]:
    """As LMDB holds them."""
    with VShardSnapshot(store, vshard) as cut:
        data, rows, at = b"".join(iter(lambda: cut.read(1 << 20), b"")), [], 0
    while at < len(data):
        size = 20 + sum(struct.unpack_from("<II", data, at))
        rows.append(data[at : at + size])
        at += size
    return sorted(rows)


@pytest.mark.parametrize("txn_bytes_max", [20_000, 300_000, 600_000, 1 << 20, 32 << 20])
def test_the_rows_arrive_however_runs_divide_the_vshards(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, txn_bytes_max: int
) -> None:
    with open_store(tmp_path / "fresh", [GROUP], txn_bytes_max) as fresh:
        install(receive(spool, tmp_path / "in", list(range(manifest(spool).chunks))), fresh)
    with open_store(tmp_path / "fresh", [GROUP]) as again:
        assert contents(again, GROUP) == contents(source, GROUP)
        assert all(rows_of(again, vshard) == rows_of(source, vshard) for vshard in vshards_of(GROUP))


def test_an_install_writes_each_page_about_once(tmp_path: Path) -> None:
    """The two stores order their rows differently. Written piece by piece, these took ten times their size."""

    def written() -> int:
        return int(re.findall(r"wchar: (\d+)", Path("/proc/self/io").read_text())[0])

    tag = keys_of_group(GROUP, 1)[0]
    with open_store(tmp_path / "one", [GROUP], 32 << 20) as one, open_store(tmp_path / "two", [GROUP], 32 << 20) as two:
        fill(one, GROUP, [(b"{%s}%d" % (tag, n), bytes(64)) for n in range(40_000)], 41)
        spool = OutgoingSnapshotFile(str(tmp_path / "x.snap"))
        list(spool.build(one, GROUP, vshards_of(GROUP), 1 << 18))
        incoming = receive(spool, tmp_path / "in", list(range(manifest(spool).chunks)))
        before = written()
        install(incoming, two)
        assert written() - before < 2.5 * manifest(spool).size_bytes
        assert contents(two, GROUP) == contents(one, GROUP)


@pytest.mark.parametrize("fault", ["wrong seal", "repeated rows", "cut row", "unwritten rows"])
def test_one_wrong_vshard_switches_none_of_its_transaction(source: Store, target: Store, fault: str) -> None:
    before = contents(target, GROUP)
    with pytest.raises(OSError) as refused, GroupInstaller(target, GROUP) as installs:
        for vshard in vshards_of(GROUP):
            wrong = fault if vshard == vshards_of(GROUP)[-1] else ""
            with VShardSnapshot(source, vshard) as cut:
                installs.begin(vshard, cut.seal._replace(digest=1) if wrong == "wrong seal" else cut.seal)
                rows = cut.read(8 << 20)
            installs.add({"repeated rows": rows * 2, "cut row": rows[:-1]}.get(wrong, rows))
        installs.write(3 if fault == "unwritten rows" else 4)
        list(installs.wait())
        list(installs.commit(4))
    assert refused.value.errno == errno.EBADMSG and contents(target, GROUP) == before


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_the_loop_goes_on_while_a_commit_waits_for_the_disk(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, target: Store, monkeypatch, is_abandoned: bool
) -> None:
    written, may_end, write = threading.Event(), threading.Event(), CommitWriter._write
    monkeypatch.setattr(CommitWriter, "_write", lambda self: (write(self), written.set(), may_end.wait(60)))
    before = contents(target, GROUP)
    steps = receive(spool, tmp_path / "in", shuffled(spool)).install(target, STATE)
    while not written.is_set():
        next(steps)
    next(steps)
    assert contents(target, GROUP) == before and not target.wants_checkpoint(True)
    may_end.set()
    steps.close() if is_abandoned else list(steps)
    switched = slice(1 if is_abandoned else None)  # the first commit has only one vShard
    assert contents(target, GROUP)[switched] == contents(source, GROUP)[switched] and target.wants_checkpoint(True)


def test_a_spool_given_up_half_way_leaves_nothing(tmp_path: Path, source: Store) -> None:
    steps = OutgoingSnapshotFile(str(tmp_path / "x.snap")).build(source, GROUP, vshards_of(GROUP), CHUNK)
    next(steps)
    steps.close()
    assert not list(tmp_path.glob("x.snap*"))


# Proves: S6
def test_neither_side_takes_the_space_that_belongs_to_the_log(
    tmp_path: Path, spool: OutgoingSnapshotFile, source: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What arrived took all the disk had, and the node refused its clients' writes below the floor."""
    needed, floor = manifest(spool).size_bytes, 1 << 20
    real = os.statvfs(tmp_path)

    def left(free_bytes: int) -> None:
        fields = [*real]
        fields[1], fields[4] = 1, free_bytes  # f_frsize, f_bavail
        monkeypatch.setattr(os, "fstatvfs", lambda fd: os.statvfs_result(fields))

    left(floor + needed)
    with pytest.raises(OSError, match="floor") as refused:
        IncomingSnapshotFile.create(str(tmp_path / "in"), manifest(spool), floor)
    assert refused.value.errno == errno.ENOSPC
    left(floor + needed + 2 * MANIFEST_BYTES)
    IncomingSnapshotFile.create(str(tmp_path / "in"), manifest(spool), floor).close(remove=True)
    left(floor)
    with pytest.raises(OSError, match="floor"):
        list(OutgoingSnapshotFile(str(tmp_path / "x.snap"), floor).build(source, GROUP, vshards_of(GROUP), CHUNK))
    assert not [*tmp_path.glob("x.snap*"), *tmp_path.glob("in")]


def test_rows_that_change_while_spooling_are_not_mixed_in_a_vshard(tmp_path: Path, source: Store) -> None:
    """Each vShard is of one moment, never older than the manifest's index."""
    made = OutgoingSnapshotFile(str(tmp_path / "x.snap"))
    steps = made.build(source, GROUP, vshards_of(GROUP), CHUNK)
    next(steps)
    next(steps)
    fill(source, GROUP, [(key, b"new") for key in keys_of_group(GROUP, 300)], 42)
    for _ in steps:
        pass
    assert made.manifest is not None and made.manifest.index == 41
    with open_store(tmp_path / "fresh", [GROUP]) as fresh:
        install(receive(made, tmp_path / "in", list(range(made.manifest.chunks))), fresh)
        assert fresh.group(GROUP).applied_index == 41
        # What the log brings next: vShards that were cut late skip it, the first one takes it.
        fill(fresh, GROUP, [(key, b"new") for key in keys_of_group(GROUP, 300)], 42)
        assert contents(fresh, GROUP) == contents(source, GROUP)


def test_a_vshard_that_a_checkpoint_is_merging_is_waited_for(tmp_path: Path) -> None:
    rng = random.Random(6)
    pairs = [(key, rng.randbytes(1000)) for key in keys_of_group(GROUP, 400)]
    with open_store(tmp_path / "slow", [GROUP], txn_bytes_max=65536, pause_us=20_000) as store:
        fill(store, GROUP, pairs, 41, checkpoint=False)
        store.checkpoint_begin([GroupCut(GROUP, 41, 2, b"state")])
        waited, made = False, OutgoingSnapshotFile(str(tmp_path / "x.snap"))
        while store.checkpoint_end() is False:
            try:
                VShardSnapshot(store, vshards_of(GROUP)[0]).__exit__()
            except OSError as error:
                assert error.errno == errno.EAGAIN
                waited = True
                break
        assert waited, "the checkpoint ended before it was seen merging"
        for _ in made.build(store, GROUP, vshards_of(GROUP), CHUNK):
            pass
        made.close()


@pytest.mark.slow
def test_no_step_of_an_install_waits_for_a_checkpoint(tmp_path: Path, spool: OutgoingSnapshotFile) -> None:
    """Heartbeats of all groups would wait with it; and one that began just before the last step failed the install."""
    other = GROUP + 1
    rows = [(key, bytes(1000)) for key in keys_of_group(other, 2000)]
    with open_store(tmp_path / "slow", [GROUP, other], txn_bytes_max=50_000, pause_us=20_000) as store:
        fill(store, other, rows, 9, checkpoint=False)
        store.checkpoint_begin([GroupCut(GROUP, 0, 0, b"old"), GroupCut(other, 9, 2, b"")])
        steps = receive(spool, tmp_path / "in", shuffled(spool)).install(store, STATE)
        beside = 0
        while store.checkpoint_end() is False:
            next(steps)
            beside += 1
        assert beside > 100 and store.group(GROUP).applied_index == 0
        while store.housekeep(1000):
            pass
        for _ in steps:
            pass
        assert store.group(GROUP).applied_index == manifest(spool).index
