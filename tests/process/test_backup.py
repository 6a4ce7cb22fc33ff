"""Backups of a running node: of one moment, checked byte by byte, restored into another number of workers."""

# Proves: M46

import io
import subprocess
import sys
import threading
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from nodedb_node.backup.logs import copy_log
from nodedb_node.backup.restore import restore, verify_backup
from nodedb_node.backup.take import take_backup
from nodedb_node.backup.targets import DirectoryTarget, members_of_directory, members_of_stream
from nodedb_node.errors import ExitCode, StartError
from tests.process.node import Node, node, wait_for
from tools.support.wire import Connection, slot

CLI = [sys.executable, "-m", "nodedb_node"]


def run(*words, **options):
    return subprocess.run([*CLI, *map(str, words)], capture_output=True, timeout=120, **options)


def key_of_worker(worker, workers=2):
    """A key whose slot is in this worker's part."""
    return next(f"k{i}" for i in range(1000) if slot(f"k{i}".encode()) * workers // 16384 == worker)


class Chain(threading.Thread):
    """Writes n to one worker's key, then to the other's, again and again: the second is never ahead of the first."""

    def __init__(self, port, first, second):
        super().__init__(daemon=True)
        self.port, self.keys, self.done, self.ended = port, (first, second), 0, threading.Event()

    def run(self):
        with Connection(self.port) as link:
            while not self.ended.is_set():
                for key in self.keys:
                    assert link.call("SET", key, self.done + 1) == b"OK"
                self.done += 1


@pytest.fixture(scope="module")
def taken(tmp_path_factory):
    """A backup in a directory, taken under load, with what had been acknowledged before."""
    base = tmp_path_factory.mktemp("backup")
    with node(base, workers=2) as one:
        with Connection(one.port) as link:
            for begin in range(0, 4000, 500):
                link.pipeline(("SET", f"filled:{i}", "v" * 300) for i in range(begin, begin + 500))
        chain = Chain(one.port, key_of_worker(0), key_of_worker(1))
        chain.start()
        wait_for(lambda: chain.done > 100, "some writes", 30)
        before = chain.done
        done = run("backup", base / "copy", "--data-dir", one.data_dir)
        assert done.returncode == 0, done.stderr
        assert one.client().set("after", 1)
        chain.ended.set()
        chain.join()
    return base / "copy", before, chain


def test_a_backup_under_load_is_of_one_moment_and_fits_another_number_of_workers(taken, tmp_path):
    copy, before, chain = taken
    for workers in (1, 2):
        other = Node(tmp_path / str(workers), workers=workers)
        other.directory.mkdir()
        restore(members_of_directory(str(copy)), str(other.data_dir))
        with other.start() as one:
            client = one.client()
            first, second = (int(client.get(key)) for key in chain.keys)
            assert before <= second <= first <= second + 1
            assert client.dbsize() == 4002, "nothing that was written after the backup began to end"


def test_a_stream_is_the_same_backup_and_a_cut_one_is_none(taken, tmp_path):
    copy, _, _ = taken
    made = run("backup", "-", "--data-dir", copy.parent / "data")
    assert made.returncode == 0, made.stderr
    assert run("verify", "-", input=made.stdout).returncode == 0
    for cut in (0, 100, len(made.stdout) // 2, len(made.stdout) - 12_000):
        with pytest.raises(StartError) as short:
            restore(members_of_stream(io.BytesIO(made.stdout[:cut])), str(tmp_path / "cut"))
        assert short.value.code is ExitCode.DATA and "\n" not in str(short.value)
        assert not list(tmp_path.iterdir())
    restore(members_of_stream(io.BytesIO(made.stdout)), str(tmp_path / "new"))
    assert (tmp_path / "new" / "node.json").exists()


def test_a_volume_is_filled_in_place_also_after_an_interrupted_attempt(taken, tmp_path):
    volume = tmp_path / "data"
    for name in ("lost+found", "new.partial/catalog", "layout-7"):
        (volume / name).mkdir(parents=True)
    before = volume.stat().st_ino, tmp_path.stat().st_mtime_ns
    restore(members_of_directory(str(taken[0])), str(volume))
    assert (volume.stat().st_ino, tmp_path.stat().st_mtime_ns) == before, "a mount point, in a read-only parent"
    names = {path.name for path in volume.iterdir()}
    assert {"node.json", "lost+found", "layout-1"} <= names and not names & {"new.partial", "layout-7"}
    (volume / "new.partial").mkdir()
    with pytest.raises(StartError, match="not empty"):
        restore(members_of_directory(str(taken[0])), str(volume))
    assert (volume / "node.json").exists()


def test_one_changed_bit_anywhere_is_found_and_nothing_is_restored(taken, tmp_path):
    copy, _, _ = taken
    for file in sorted(path for path in copy.rglob("*") if path.is_file()):
        whole = file.read_bytes()
        changed = bytearray(whole)
        changed[len(whole) // 2] ^= 1
        file.write_bytes(changed)
        try:
            with pytest.raises(StartError) as found:
                restore(members_of_directory(str(copy)), str(tmp_path / "new"))
        finally:
            file.write_bytes(whole)
        assert found.value.code is ExitCode.DATA, file
        assert not list(tmp_path.iterdir())


def test_what_cannot_be_done_is_one_line_and_leaves_nothing(taken, tmp_path):
    copy, _, _ = taken
    head = (copy / "backup.json").read_bytes()
    with pytest.raises(StartError, match="format 9"):
        verify_backup(iter([("backup.json", head.replace(b'"format":4', b'"format":9'))]))
    with pytest.raises(StartError, match="places of 1 vShards"):
        verify_backup(iter([("backup.json", head.replace(b'"places":[]', b'"places":[7]'))]))
    with pytest.raises(StartError, match="not empty"):
        restore(members_of_directory(str(copy)), str(copy))
    nothing = run("backup", tmp_path / "x", "--data-dir", tmp_path)
    assert nothing.returncode == 66 and nothing.stderr.count(b"\n") == 1
    assert not list(tmp_path.iterdir())


def test_a_log_that_drops_segments_meanwhile_is_read_anew(taken, tmp_path, monkeypatch):
    """The copied stores lack what only those had: such a backup would never start."""
    copy, _, _ = taken
    (wal,) = (copy.parent / "data").glob("layout-*/worker-0/wal")
    monkeypatch.setattr("nodedb_node.backup.take.read_cluster_file", lambda *_: SimpleNamespace(nodes=(), replicas=3))
    asked = []

    def find(cluster):
        """The log is gone at the first time, and back at the second."""
        asked.append(cluster)
        source, target = (wal, tmp_path / "wal") if len(asked) == 1 else (tmp_path / "wal", wal)
        target.mkdir(exist_ok=True)
        for segment in source.iterdir():
            segment.rename(target / segment.name)
        return ()

    others = SimpleNamespace(find=find, with_all_replicas=lambda _: nullcontext())
    take_backup(str(copy.parent / "data"), DirectoryTarget(str(tmp_path / "x")), 0, lambda *_: None, others)
    assert len(asked) == 2 and list((tmp_path / "x").glob("layout-*/worker-0/wal/*"))


def test_a_disk_that_fills_before_the_first_byte_ends_the_backup(taken, tmp_path, monkeypatch):
    """The stores are held from the start, and copying the logs may take long."""
    disk = SimpleNamespace(free=1000)
    monkeypatch.setattr("nodedb_node.backup.disk_guard.shutil.disk_usage", lambda _: disk)
    monkeypatch.setattr("nodedb_node.backup.take.read_cluster_file", lambda *_: SimpleNamespace(nodes=(), replicas=3))

    def find(cluster):
        disk.free = 10
        wait_for(lambda: all(one.name != "disk guard" for one in threading.enumerate()), "the guard to notice")
        return ()

    others = SimpleNamespace(find=find, with_all_replicas=lambda _: nullcontext())
    with pytest.raises(OSError, match="nearly full"):
        take_backup(str(taken[0].parent / "data"), DirectoryTarget(str(tmp_path / "x")), 0, print, others, 100)


def test_a_log_that_goes_on_while_it_is_copied_has_no_gap(tmp_path, monkeypatch):
    """Its second segment begins between two reads."""
    for number in (1, 2):
        (tmp_path / f"wal-{number:016d}").touch()
    written = [2, 0]

    def read(name, number, moment_ms, _journaled: object):
        found = written[number - 1]
        written[:] = [4, 1]
        return memoryview(bytes(4)), found, 0  # nothing follows

    monkeypatch.setattr("nodedb_node.backup.logs._read_stable_segment", read)
    first, second = (file.size for file in copy_log(str(tmp_path), 0, None))
    assert first == 4 or not second


def test_a_key_that_a_renewal_deletes_meanwhile_is_left_out(taken, tmp_path, monkeypatch):
    data = taken[0].parent / "data"
    (data / "tls").mkdir(0o700, exist_ok=True)
    (pending := data / "tls/next.key").touch(0o600)

    def open_after_renewal(path, mode):
        if path == str(pending):
            pending.unlink()
        return open(path, mode)

    monkeypatch.setattr("nodedb_node.backup.take.open", open_after_renewal, raising=False)
    others = SimpleNamespace(find=lambda _: (), with_all_replicas=lambda _: nullcontext())
    take_backup(str(data), DirectoryTarget(str(tmp_path / "x")), 0, lambda *_: None, others)
    verify_backup(members_of_directory(str(tmp_path / "x")))
    assert not pending.exists() and not (tmp_path / "x/tls/next.key").exists()


def test_a_full_disk_leaves_no_backup(taken, tmp_path):
    """The limit of a file's size stands for the disk's."""
    copy, _, _ = taken
    words = [*CLI, "backup", str(tmp_path / "x"), "--data-dir", str(copy.parent / "data")]
    done = subprocess.run(["prlimit", "--fsize=100000", *words], capture_output=True, timeout=60)
    assert done.returncode == 73 and done.stderr.count(b"\n") == 1 and b"no backup was made" in done.stderr
    assert not list(tmp_path.iterdir())
