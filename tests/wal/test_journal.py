"""The node's journal, with several workers' logs in one process. A worker that the test does not step is a stopped one.

The clock stands still unless a test moves it. A power cut is a copy of the files without their unsynced sectors.
"""

import errno
import mmap
import os
import random
import select
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nodedb_node._native import ffi, lib
from nodedb_node.backup.logs import copy_log
from nodedb_node.native import wal
from nodedb_node.native.walio import IoConfig, JournalLink, create_journal_timer, journal_shared_bytes
from nodedb_node.storage import inspect, journal
from nodedb_node.storage.directory import LogDirectory
from nodedb_node.storage.recovery import LogDamaged, LogTooNew, read_segment_header, recover
from tests.seeds import run_seed

WORKERS = 3
SEGMENT_BYTES = 128 << 10
PATIENCE_US = 3_000_000


class Worker:
    def __init__(self, host: Host, number: int) -> None:
        self.name = f"worker-{number}/wal"
        self.directory = LogDirectory(str(host.path / self.name))
        with closing(recover(self.directory)) as found:
            found.drop_unused()
            self.acknowledged = self.submitted = found.sequence
            place = (1, len(found.segments) + 1, found.sequence + 1, found.end.crc if found.end else 0)
        sizes = (512, SEGMENT_BYTES, SEGMENT_BYTES, 16384, 0, 0)
        self.io = self.directory.open_io(IoConfig(self.directory.path, host.backend, True, 7, *place, 0, *sizes), None)
        self.metrics = ffi.new("nd_metrics *")
        self.directory.join_journal(JournalLink(host.shared, host.bells, host.timer, number, True, self.metrics))

    @property
    def busy(self) -> bool:
        return self.acknowledged < self.submitted

    def submit(self, size: int = 100, kind: int = wal.PROBE) -> None:
        array, _keep = wal.to_c_record_array([wal.Record(kind, data=os.urandom(size))])
        self.submitted = self.io.append(array, 1, True)

    def step(self) -> None:
        self.acknowledged = self.io.reap() or self.acknowledged

    def append(self, size: int = 100, kind: int = wal.PROBE) -> None:
        self.submit(size, kind)
        finish(self)

    def unsynced_bytes(self) -> int:
        stats = ffi.new("nd_walio_stats *")
        lib.nd_walio_stats_get(self.io.handle, stats)
        return stats.unsynced_bytes


def finish(*workers: Worker) -> None:
    while any(worker.busy for worker in workers):  # the test's own time limit is the deadline
        for worker in workers:
            worker.step()
        select.select([worker.io.fd for worker in workers], [], [], 0.001)


class Host:
    def __init__(self, path: Path, backend: str) -> None:
        self.path, self.backend, self.now_us = path, backend, 1
        self.bells, self.timer = [os.eventfd(0) for _ in range(WORKERS)], create_journal_timer()
        path.mkdir()
        self.let_pass(0)
        self.start(WORKERS)

    def start(self, workers: int) -> None:
        journal.prepare(str(self.path / journal.NAME), WORKERS)
        self.shared = mmap.mmap(-1, journal_shared_bytes(WORKERS))
        self.workers = [Worker(self, number) for number in range(workers)]
        for worker in self.workers:
            worker.append()  # the first append of a segment does not use the journal

    def stop(self) -> None:
        while self.workers:
            self.workers.pop().directory.close()

    def let_pass(self, us: int) -> None:
        self.now_us += us
        lib.nd_clock_set(self.now_us)

    def cut_power(self, survives: Callable[[], bool] = lambda: False) -> Path:
        copy = self.path.with_name("cut")
        shutil.rmtree(copy, ignore_errors=True)
        for worker in self.workers:
            (copy / worker.name).mkdir(parents=True)
            for file in (self.path / worker.name).glob("wal-*"):
                shutil.copy(file, copy / worker.name)
            self._lose_unsynced_sectors(worker, copy / worker.name, survives)
        shutil.copy(self.path / journal.NAME, copy)
        return copy

    def _lose_unsynced_sectors(self, worker: Worker, log: Path, survives: Callable[[], bool]) -> None:
        with closing(LogDirectory(str(log))) as directory:  # the journal is not beside it yet
            appends = [(file, append) for file, _, append, _ in inspect.dump_log(directory)]
        left = worker.unsynced_bytes()
        if left and appends[-1][1].sequence < worker.submitted:
            left = 0  # the count may include an append that has yet to reach the page cache
        for name, append in reversed(appends):
            if left < append.bytes:
                return
            left -= append.bytes
            with open(name, "r+b") as file:
                for offset in range(append.off, append.off + append.bytes, wal.ALIGN):
                    if not survives():
                        os.pwrite(file.fileno(), bytes(wal.ALIGN), offset)

    def assert_nothing_lost(self, copy: Path) -> None:
        for worker in self.workers:
            assert worker.acknowledged <= last_append(copy / worker.name) <= worker.submitted


def last_append(log: Path) -> int:
    with closing(LogDirectory(str(log))) as directory, closing(recover(directory)) as found:
        return found.sequence


@pytest.fixture
def host(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Host]:
    try:
        made = Host(tmp_path / "layout", getattr(request, "param", "auto"))
        yield made
        made.stop()
        for fd in (*made.bells, made.timer):
            os.close(fd)
    finally:
        lib.nd_clock_set(0)


def begin_shared_batch(host: Host) -> tuple[Worker, Worker, Worker]:
    """Leaves a batch with the appends of a leader and a follower in flight, beside one of the third worker."""
    other, follower, leader = host.workers
    for worker in host.workers:
        worker.submit()  # the last one has to wait, as two writes are in flight
    finish(follower)
    follower.submit()
    leader.step()
    return leader, follower, other


@pytest.mark.parametrize("host", ["auto", "thread"], indirect=True)
def test_a_power_cut_at_any_step_loses_nothing_acknowledged(host: Host) -> None:
    rng = random.Random(run_seed())
    while any(worker.io.segment() == 1 or worker.metrics.journal_appends < 5 for worker in host.workers):
        worker = rng.choice(host.workers)
        if worker.busy and rng.random() < 0.5:
            finish(*host.workers)
        elif worker.busy:
            worker.step()
        else:
            worker.submit(rng.choice((10, 700, 5000, 30_000, 30_000, 50_000)))
        host.assert_nothing_lost(host.cut_power(lambda: rng.random() < 0.5))


def test_appends_share_a_write(host: Host) -> None:
    leader, follower, _ = begin_shared_batch(host)
    finish(leader, follower)
    assert (follower.metrics.journal_appends, follower.metrics.journal_writes) == (2, 1)
    host.assert_nothing_lost(host.cut_power())


def test_space_is_reused_only_after_its_segments_are_synced(host: Host) -> None:
    leader, stopped, _ = begin_shared_batch(host)
    finish(*host.workers)
    for _ in range(160):
        leader.append(30_000)
    assert leader.metrics.journal_appends * 30_000 > (host.path / journal.NAME).stat().st_size
    assert stopped.unsynced_bytes()
    host.assert_nothing_lost(host.cut_power())
    while stopped.unsynced_bytes():  # it was asked to sync, and does so without an append
        stopped.step()


def test_no_batch_is_written_before_all_workers_have_replayed(host: Host) -> None:
    for worker in host.workers:
        worker.append()
    host.stop()
    before = (host.path / journal.NAME).read_bytes()
    host.start(WORKERS - 1)
    host.workers[0].append()
    assert (host.path / journal.NAME).read_bytes() == before


@pytest.mark.parametrize("has_written", [False, True])
def test_a_stopped_leader_blocks_nobody(host: Host, has_written: bool) -> None:
    other, follower, leader = host.workers
    for worker in host.workers:
        worker.submit()
    finish(other, follower)
    follower.submit()
    if has_written:
        leader.step()
    host.let_pass(PATIENCE_US)
    finish(follower)
    assert not follower.unsynced_bytes()
    follower.append(), other.append()
    assert follower.metrics.journal_appends == other.metrics.journal_appends == 2
    finish(leader)
    host.assert_nothing_lost(host.cut_power())


def test_the_records_of_a_dead_worker_do_not_reach_its_successor(host: Host) -> None:
    """A slow leader may write a dead worker's append after the successor has recovered the log without it."""
    dead, file = host.workers[0], host.path / journal.NAME
    dead.append()
    before = host.cut_power()
    dead.append()
    late = file.read_bytes()
    dead.directory.close()
    shutil.rmtree(host.path / dead.name)
    shutil.copytree(before / dead.name, host.path / dead.name)
    shutil.copy(before / journal.NAME, file)
    host.workers[0] = successor = Worker(host, 0)
    assert successor.acknowledged == 2
    successor.append()
    file.write_bytes(late)
    host.assert_nothing_lost(host.cut_power())


def test_a_failed_batch_fails_all_its_appends_and_ends_the_use_of_the_journal(host: Host) -> None:
    with open("/dev/full", "wb") as full:
        os.dup2(full.fileno(), host.workers[2].directory._journal_fd)
    leader, follower, other = begin_shared_batch(host)
    for worker in (leader, follower):
        with pytest.raises(OSError, match="Input/output"):
            finish(worker)
    finish(other)
    other.append()
    assert other.metrics.journal_appends == 1 and not other.unsynced_bytes()
    host.assert_nothing_lost(host.cut_power())


def damage_append(copy: Path, worker: Worker, index: int) -> None:
    """Flips a bit in the journal's copy of one of the worker's appends."""
    appends = sorted(journal.JournaledAppends(str(copy / worker.name)).appends.items())
    data = bytearray((copy / journal.NAME).read_bytes())
    data[data.index(appends[index][1][:64]) + 100] ^= 1
    (copy / journal.NAME).write_bytes(data)


def test_only_the_last_batch_can_be_torn(host: Host) -> None:
    first, last, _ = host.workers
    for worker in (first, first, first, last):
        worker.append()
    damage_append(copy := host.cut_power(), last, 0)
    assert last_append(copy / last.name) == last.acknowledged - 1
    for index in range(3):
        damage_append(copy := host.cut_power(), first, index)
        with pytest.raises(LogDamaged):
            last_append(copy / first.name)
        assert last_append(copy / last.name) == last.acknowledged
        with closing(LogDirectory(str(copy / first.name))) as directory:
            inspect.truncate_log_at_damage(directory, inspect.summarize_log(directory).damage)
        assert last_append(copy / first.name) == 1 + index
    damage_append(copy := host.cut_power(survives=lambda: True), first, 1)
    host.assert_nothing_lost(copy)  # the segment has that append


@pytest.mark.parametrize("name", [journal.NAME, f"worker-0/wal/{journal.SESSION_FILE}"])
@pytest.mark.parametrize("size", [0, 4000, None])
def test_a_truncated_or_zeroed_file_stays_damaged(host: Host, name: str, size: int | None) -> None:
    host.workers[0].append()
    copy = host.cut_power()
    data = (copy / name).read_bytes()
    (copy / name).write_bytes(bytes(len(data)) if size is None else data[:size])
    for _ in range(2):
        with pytest.raises(LogDamaged):
            last_append(copy / "worker-0/wal")
        with pytest.raises(LogDamaged):
            copy_log(str(copy / "worker-0/wal"), 1 << 47, None)
        journal.prepare(str(copy / journal.NAME), WORKERS)
        with closing(LogDirectory(str(copy / "worker-0/wal"))) as directory:
            directory.replay_journal()


@pytest.mark.parametrize("name", [journal.NAME, f"worker-0/wal/wal-{1:016d}"])
def test_an_unreadable_sector_is_damage_that_a_cut_ends(host: Host, name: str, monkeypatch) -> None:
    host.workers[0].append()
    copy, preadv = host.cut_power(), os.preadv
    os.link(copy / name, copy / "keeps-the-inode")
    bad = (copy / name).stat()

    def fail_near_the_end(fd, views, offset):
        if os.path.samestat(os.fstat(fd), bad) and offset <= bad.st_size - 8000 < offset + len(views[0]):
            raise OSError(errno.EIO, "bad sector")
        return preadv(fd, views, offset)

    monkeypatch.setattr(os, "preadv", fail_near_the_end)
    with pytest.raises(LogDamaged, match="cannot read"):
        last_append(copy / "worker-0/wal")
    journal.prepare(str(copy / journal.NAME), WORKERS)
    with closing(LogDirectory(str(copy / "worker-0/wal"))) as directory:
        inspect.truncate_log_at_damage(directory, inspect.summarize_log(directory).damage)
    assert last_append(copy / "worker-0/wal") == host.workers[0].acknowledged
    assert not os.path.samestat((copy / name).stat(), bad)
    assert [os.path.samestat(one.stat(), bad) for one in copy.glob("*.unreadable-*")] == [True] * (name == journal.NAME)


def test_a_log_is_refused_by_older_versions_until_it_is_independent(host: Host) -> None:
    clean, crashed, _ = host.workers
    clean.append(), crashed.append(), clean.append(0, wal.MARK)
    copy = host.cut_power()
    host.stop()
    assert not (host.path / clean.name / journal.SESSION_FILE).exists()
    first = min((host.path / crashed.name).glob("wal-*"))
    with pytest.raises(LogTooNew):  # version 0.6.0 does this with every file named like a segment
        read_segment_header(str(first), memoryview(first.read_bytes()), 0)
    with closing(LogDirectory(str(copy / crashed.name))) as directory:
        directory.replay_journal()
    (copy / journal.NAME).unlink()
    assert last_append(copy / crashed.name) == 2
