"""What a SnapshotExecutor makes of a disk that is slow or fails."""

import errno
from collections.abc import Iterator
from typing import Any

import pytest

from nodedb_node.multiraft.snapshot.executor import SnapshotExecutor
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.multiraft.snapshot.messages import Manifest
from nodedb_node.multiraft.snapshot.receiver import DiscardFile, WriteChunk
from nodedb_node.multiraft.snapshot.sender import ReadChunk
from nodedb_node.multiraft.snapshot.work import BuildSnapshot, InstallReceivedSnapshot, ReleaseSnapshot
from tests.multiraft.snapshot.link import manifest_of

MANIFEST = manifest_of(bytes(5000))


class Answers:
    """Takes every answer."""

    limits = SnapshotLimits()

    def __getattr__(self, name: str) -> Any:
        return lambda *_: None


class Disk:
    """Notes what it is asked, and does it or fails."""

    def __init__(self) -> None:
        self.done: list[str] = []
        self.fails = False

    def build_snapshot(self, group: int, index: int, chunk_bytes: int) -> Iterator[None]:
        for _ in range(20):
            self.done.append("cut")
            yield

    def stage(self) -> bool:
        return False

    def install(self, manifest: Manifest, state: bytes) -> Iterator[None]:
        for _ in range(20):
            self.done.append("install")
            yield

    def __getattr__(self, name: str) -> Any:
        def call(*_: Any) -> bytes:
            self.done.append(name)
            if self.fails:
                raise OSError(errno.EIO, "the disk failed")
            return bytes(1000)

        return call


def test_a_file_that_cannot_be_removed_ends_nothing(caplog: pytest.LogCaptureFixture) -> None:
    disk = Disk()
    disk.fails = True
    executor = SnapshotExecutor(disk, None)  # type: ignore[arg-type]
    executor.enqueue([DiscardFile(MANIFEST), ReleaseSnapshot(MANIFEST)])
    assert executor.step(0) and executor.step(0) and not executor.step(0)
    assert disk.done == ["discard", "release"]
    assert caplog.text.count("cannot be removed") == 2


def test_reads_and_writes_do_not_wait_for_cuts_and_installs() -> None:
    """They stood behind all of them: a transfer began when the last of many groups was cut, and stalled meanwhile."""
    disk = Disk()
    executor = SnapshotExecutor(disk, Answers())  # type: ignore[arg-type]
    executor.enqueue([BuildSnapshot(7, 1), BuildSnapshot(8, 1), InstallReceivedSnapshot(MANIFEST, b"")])
    executor.step(0)
    executor.enqueue([ReadChunk(1, MANIFEST, 0), WriteChunk(MANIFEST, 0, b""), ReadChunk(1, MANIFEST, 1)])
    for _ in range(6):
        executor.step(0)
    assert disk.done == ["cut", "read", "cut", "write", "cut", "read", "cut"]
    while executor.step(0):
        pass
    assert disk.done.count("cut") == 40 and disk.done[-21:] == ["take_built_manifest", *["install"] * 20]


def test_a_cut_begins_behind_what_was_asked_before() -> None:
    """A cut that is made again may be the very file that is to be removed."""
    disk = Disk()
    executor = SnapshotExecutor(disk, Answers())  # type: ignore[arg-type]
    executor.enqueue([ReadChunk(1, MANIFEST, 0), ReleaseSnapshot(MANIFEST), BuildSnapshot(1, 1)])
    while executor.step(0):
        pass
    assert disk.done[:3] == ["read", "release", "cut"]


def test_an_install_that_is_taken_back_is_given_up() -> None:
    disk = Disk()
    executor = SnapshotExecutor(disk, Answers())  # type: ignore[arg-type]
    executor.enqueue([InstallReceivedSnapshot(MANIFEST, b""), InstallReceivedSnapshot(manifest_of(b"", 2), b"")])
    executor.step(0)
    executor.enqueue([DiscardFile(MANIFEST)])
    while executor.step(0):
        pass
    assert disk.done == ["install", "discard", *["install"] * 20]


def test_nothing_is_done_while_the_disk_hangs() -> None:
    """A step would wait for it, and with it the process, whose peers would take it for dead."""
    disk, inflight_us = Disk(), [31_000]
    executor = SnapshotExecutor(disk, Answers())  # type: ignore[arg-type]
    assert executor.run_slice(lambda: 0, lambda: inflight_us[0]) is None, (
        "and nobody looks again where there is nothing to do"
    )
    executor.enqueue([ReleaseSnapshot(MANIFEST)])
    assert executor.run_slice(lambda: 0, lambda: inflight_us[0]) and not disk.done
    inflight_us[0] = 0
    assert executor.run_slice(lambda: 0, lambda: inflight_us[0]) is None and disk.done == ["release"]
