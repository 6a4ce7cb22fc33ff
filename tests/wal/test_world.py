"""The log against the real world: io_uring forbidden by seccomp, a full file system, recovery of many small writes."""

import fcntl
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nodedb_node.multiraft.start import LogConfig, open_log
from nodedb_node.native import wal
from nodedb_node.native.wal import Record
from nodedb_node.storage.directory import LogDirectory
from tests.conformance.test_wal import held, propose
from tests.process.loopfs import LoopFilesystem, unavailable

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parent.parent.parent
MIB = 1024 * 1024

FORBID = """
import ctypes, os, sys
# BPF: load the system call's number; 425 (io_uring_setup) returns EPERM, everything else runs.
code = [(0x20, 0, 0, 0), (0x15, 0, 1, 425), (0x06, 0, 0, 0x00050000 | 1), (0x06, 0, 0, 0x7FFF0000)]
class Row(ctypes.Structure):
    _fields_ = [("code", ctypes.c_ushort), ("jt", ctypes.c_ubyte), ("jf", ctypes.c_ubyte), ("k", ctypes.c_uint)]
class Program(ctypes.Structure):
    _fields_ = [("len", ctypes.c_ushort), ("rows", ctypes.POINTER(Row))]
rows = (Row * len(code))(*(Row(*row) for row in code))
program = Program(len(code), rows)
libc = ctypes.CDLL(None, use_errno=True)
assert libc.prctl(38, 1, 0, 0, 0) == 0, "no_new_privs"
assert libc.prctl(22, 2, ctypes.byref(program)) == 0, os.strerror(ctypes.get_errno())
from nodedb_node import log
from nodedb_node.storage.directory import LogDirectory
from nodedb_node.multiraft.start import CheckpointedGroup, LogConfig, open_log
from tests.conformance.test_wal import held, propose
log.setup("child", "info")
config = LogConfig(sys.argv[2], True, 1 << 20, 1 << 20, floor_bytes=0)
opened = open_log(LogDirectory(sys.argv[1]), config, held([0]), lambda records, n: None, lambda: 1)
assert propose(opened, [(0, b"x")]) == [(0, 2, 2)]
print(opened.stats().backend)
opened.close(mark=True)
"""


def run_without_uring(path: Path, backend: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-c", FORBID, str(path), backend]
    return subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=60)


# Proves: S18
def test_a_forbidden_io_uring_gives_the_thread_and_one_log_line(tmp_path: Path) -> None:
    done = run_without_uring(tmp_path, "auto")
    assert (done.returncode, done.stdout) == (0, "thread\n"), done.stderr
    assert done.stderr.count("io_uring refused") == 1
    assert "Operation not permitted" in done.stderr


def test_io_uring_demanded_and_forbidden_fails_with_the_reason(tmp_path: Path) -> None:
    done = run_without_uring(tmp_path, "uring")
    assert done.returncode != 0
    assert "Operation not permitted" in done.stderr


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 16 MiB."""
    mount = tmp_path / "small"
    mount.mkdir()
    if os.geteuid() != 0:
        pytest.skip("mounting a small file system needs root")
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=16m", "none", str(mount)], capture_output=True, text=True
    )
    if done.returncode:
        pytest.skip(f"mount refused: {done.stderr.strip()}")
    yield mount
    subprocess.run(["umount", str(mount)], check=True)


# Proves: S6
@pytest.mark.parametrize("backend", ["uring", "thread"])
def test_a_full_disk_refuses_writes_keeps_the_reserve_and_recovers(small_disk: Path, backend: str) -> None:
    config = LogConfig(backend, True, 1 * MIB, 1 * MIB, floor_bytes=4 * MIB)
    log = open_log(LogDirectory(str(small_disk / "wal")), config, held([0]), lambda records, n: None, lambda: 1)
    assert propose(log, [(0, b"before")])
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(11 * MIB))
    refused = None
    for _ in range(1000):
        refused = propose(log, [(0, bytes(100_000))])
        if refused is None:
            break
    assert refused is None, "never refused"
    assert log.nospace()
    assert propose(log, [(0, b"reserve")], reserve=True)
    ballast.unlink()
    while log.nospace():  # asked again after 100 ms; the test's own time limit is the deadline
        pass
    assert propose(log, [(0, b"after")])
    log.close(mark=True)


def test_writes_go_on_after_the_reserve_was_used_up(small_disk: Path) -> None:
    """No room for the next segment: the append in flight waits, and is written when there is room."""
    config = LogConfig("thread", True, 2 * MIB, 1 * MIB, floor_bytes=0)
    log = open_log(LogDirectory(str(small_disk / "wal")), config, held([0]), lambda records, n: None, lambda: 1)
    free = os.statvfs(small_disk)
    wanted = free.f_bavail * free.f_frsize
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(max(0, wanted - 2 * MIB)))
    array, keep = wal.to_c_record_array([Record(wal.ENTRY, 0, kind=wal.DATA, data=bytes(900_000))])
    n = 0
    while log.inflight_us() < 300_000:  # an append that waits this long waits for room
        if not log.busy:
            assert log.propose(array, 1, True)
            n += 1
        log.reap()
        log.applied()
    ballast.unlink()
    while log.busy:
        log.reap()
        log.applied()
    assert log.last(0) == (n + 1, 1)
    del keep
    log.close(mark=True)


# Proves: S18
@pytest.mark.skipif(bool(unavailable()), reason=unavailable() or "-")
def test_a_disk_with_large_sectors_is_written_through_the_page_cache() -> None:
    """It takes O_DIRECT at the opening, and refuses writes of 512 bytes later."""
    disk = LoopFilesystem(32, sector_bytes=4096)
    try:
        for backend in ("auto", "thread"):
            config = LogConfig(backend, True, 1 * MIB, 1 * MIB, floor_bytes=0)
            directory = LogDirectory(str(disk.path / backend))
            log = open_log(directory, config, held([0]), lambda records, n: None, lambda: 1)
            assert propose(log, [(0, b"x")]) == [(0, 2, 2)]
            assert not log.stats().direct
            log.close(mark=True)
    finally:
        disk.close()


HOLD = """
import fcntl, sys
segment = open(sys.argv[1], "r+b")
fcntl.flock(segment, fcntl.LOCK_EX)
print("held", flush=True)
sys.stdin.read()
"""


# Proves: S24
def test_a_start_waits_for_the_last_write_of_the_life_before(tmp_path: Path) -> None:
    """The kernel may still have it when the process is gone; it holds the segment's lock for so long."""
    config = LogConfig("auto", True, 1 * MIB, 1 * MIB, floor_bytes=0)
    log = open_log(LogDirectory(str(tmp_path)), config, held([0]), lambda records, n: None, lambda: 1)
    segment = log.stats().segment
    with open(tmp_path / f"wal-{segment:016d}", "rb") as file, pytest.raises(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    log.close(mark=True)
    argv = [sys.executable, "-c", HOLD, str(tmp_path / f"wal-{segment:016d}")]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdin and writer.stdout and writer.stdout.readline() == b"held\n"
        opened: list[LogDirectory] = []
        start = threading.Thread(target=lambda: opened.append(LogDirectory(str(tmp_path))))
        start.start()
        start.join(0.3)
        assert not opened
        writer.stdin.close()
        start.join(10)
        assert opened
    opened[0].close()


def test_a_crash_does_not_cost_another_file_full_of_zeros(tmp_path: Path) -> None:
    """The segment made ready for a life that ended before it came to it is the next life's."""
    config = LogConfig("auto", True, 2 * MIB, 1 * MIB, floor_bytes=0)
    made = []
    for life in range(1, 4):
        log = open_log(LogDirectory(str(tmp_path)), config, held([0]), lambda records, n: None, lambda: 1)
        assert propose(log, [(0, b"x")]) == [(0, 2 * life, 2 * life)]
        ready = tmp_path / f"wal-{life + 1:016d}"
        while not ready.exists():  # the test's own time limit is the deadline
            pass
        made.append(ready.stat().st_ino)
        log.close(mark=False)
    assert len(set(made)) == 1
    log = open_log(LogDirectory(str(tmp_path)), config, held([0]), lambda records, n: None, lambda: 1)
    assert log.last(0) == (7, 4)
    log.close(mark=True)


def test_what_was_made_ready_for_later_can_go_and_what_holds_an_append_stays(tmp_path: Path) -> None:
    config = LogConfig("thread", True, 1 << 20, 1 << 20, floor_bytes=0)
    opened = open_log(LogDirectory(str(tmp_path)), config, held([0]), lambda records, n: None, lambda: 1)
    propose(opened, [(0, b"x")])
    while len(list(tmp_path.glob("wal-*"))) < 2:  # the next one
        pass
    opened.close(mark=False)
    (tmp_path / "spare-0").write_bytes(bytes(1 << 20))
    directory = LogDirectory(str(tmp_path))
    directory.remove_unused()
    assert [path.name for path in tmp_path.iterdir()] == ["wal-0000000000000001"]
    got: list[int] = []
    open_log(directory, config, held([0]), lambda records, n: got.append(n), lambda: 1).close(mark=True)
    assert got


def test_many_small_turns_come_back_in_batches(tmp_path: Path) -> None:
    config = LogConfig("auto", False, 64 * MIB, 64 * MIB, floor_bytes=0)
    log = open_log(LogDirectory(str(tmp_path)), config, held([0, 1, 2, 3]), lambda records, n: None, lambda: 1)
    for i in range(3000):
        propose(log, [(group, b"%d" % i) for group in range(4)])
    log.close(mark=False)
    calls: list[int] = []
    seen: dict[int, int] = dict.fromkeys(range(4), 0)

    def apply(records: Any, n: int) -> None:
        calls.append(n)
        for i in range(n):
            assert records[i].index == seen[records[i].group] + 1
            seen[records[i].group] += 1

    log = open_log(LogDirectory(str(tmp_path)), config, held([0, 1, 2, 3]), apply, lambda: 1)
    log.close(mark=True)
    assert seen == dict.fromkeys(range(4), 3002)  # and each term's first
    assert len(calls) <= 4 + 4


def test_segments_start_small_and_grow_at_once_for_a_large_append(tmp_path: Path) -> None:
    config = LogConfig("auto", True, 2 * MIB, 64 << 10, floor_bytes=0)
    opened = open_log(LogDirectory(str(tmp_path)), config, held([0]), lambda records, n: None, lambda: 1)
    for size in (50_000, 100_000, 200_000, MIB, MIB):
        propose(opened, [(0, b"x" * size)])
    opened.close(mark=False)
    assert [path.stat().st_size >> 10 for path in sorted(tmp_path.glob("wal-*"))][:5] == [64, 128, 256, 2048, 2048]
    reopened = open_log(LogDirectory(str(tmp_path)), config, held([0]), lambda records, n: None, lambda: 1)
    assert reopened.replayed == 5
    reopened.close(mark=True)
