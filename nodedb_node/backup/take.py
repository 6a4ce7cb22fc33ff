"""Takes a backup of a data directory, whether or not its node is running. Does I/O.

Invariant: the backup is one point in time for all workers. It has every write acknowledged before then, and no write
that causally follows one that it lacks. A single node is not contacted; only its files are read.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from typing import BinaryIO, Protocol

import msgspec
from msgspec import Struct

from nodedb_node import __version__
from nodedb_node.backup.disk_guard import DiskGuard
from nodedb_node.backup.logs import TRIES, LogChanged, LogFile, copy_log, oldest_segment_header
from nodedb_node.backup.members import (
    CONTENTS,
    FORMAT,
    FORMAT_ALONE,
    FORMAT_WITH_PLACES,
    FORMAT_WITHOUT_PLACES,
    HEAD,
    PART_BYTES,
    BackedUpFile,
    BackupHeader,
    FilePart,
    Manifest,
    encode_manifest,
    file_part_name,
    file_part_with_checksum,
)
from nodedb_node.backup.targets import BackupDestination
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import LayoutFile, lock_holder, read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.membership.cluster import Cluster
from nodedb_node.native import background
from nodedb_node.native.copy import StoreCopy
from nodedb_node.native.store import allocated_bytes

SMALL = ("node.json", "layout", "cluster.json", "admin.token", "tls")
"""Files and directories that are copied as they are."""
NICENESS = 10  # gives about a tenth of a busy core; the lowest priority would starve there
Progress = Callable[[int, int], None]
EVERYTHING_MS = 1 << 47  # later than any timestamp


class ClusterAccess(Protocol):
    """The operations on the cluster that the backup of a member needs."""

    def with_all_replicas(self, cluster: Cluster) -> AbstractContextManager[None]:
        """Within this context the node has a replica of every group. Raises StartError if that is impossible."""
        ...

    def find(self, cluster: Cluster) -> tuple[int, ...]:
        """Returns each vShard's log index at one consistent point, once this node has reached it; () if unknown."""
        ...


class Throttle:
    """Counts the bytes written, and sleeps to keep them below a rate."""

    def __init__(self, bytes_per_second: float, progress: Progress, expected: int) -> None:
        self._rate, self._progress, self._expected = bytes_per_second, progress, expected
        self.done = 0
        self._began = time.monotonic()

    def record_and_wait(self, count: int) -> None:
        self.done += count
        self._progress(self.done, max(self.done, self._expected))
        if self._rate:
            time.sleep(max(0.0, self._began + self.done / self._rate - time.monotonic()))


class BackupResult(Struct, frozen=True):
    """The backup that was written."""

    head: BackupHeader
    files: int
    size: int
    seconds: float


def take_backup(
    data_dir: str,
    target: BackupDestination,
    bytes_per_second: float,
    progress: Progress,
    others: ClusterAccess,
    floor_bytes: int = 0,
) -> BackupResult:
    """Writes the whole backup. A failure leaves nothing in the target that could be mistaken for one.
    floor_bytes: the free space that the node needs for its writes."""
    began = time.monotonic()
    with suppress(OSError):  # a read-only directory has no lock to ask
        if running := lock_holder(data_dir):
            background.attach_to_node(running.pid)
    try:
        head, files, size = _Backup(
            data_dir, target, Throttle(bytes_per_second, progress, estimate_size(data_dir)), others
        ).run(floor_bytes)
        target.finish()
    except BaseException:
        target.undo()
        raise
    return BackupResult(head, files, size, time.monotonic() - began)


def estimate_size(data_dir: str) -> int:
    """Estimates the backup's size from the files' disk usage."""
    found = (os.path.join(base, name) for base, _, names in os.walk(data_dir) for name in names)
    total = 0
    for path in found:
        if os.path.basename(path) == "data.mdb" or "/wal-" in path:
            try:
                total += allocated_bytes(path)
            except FileNotFoundError:  # a segment that was dropped just now
                continue
    return total


def _read_part(source: BinaryIO) -> bytes:
    """Reads up to PART_BYTES, in turns with the node's own background work."""
    pieces, missing = [], PART_BYTES
    while missing:
        with background.turn():
            piece = source.read(min(missing, background.TURN_BYTES))
        if not piece:
            break
        pieces.append(piece)
        missing -= len(piece)
    return b"".join(pieces)


class _Backup:
    """The state of a backup in progress."""

    def __init__(self, data_dir: str, target: BackupDestination, pace: Throttle, others: ClusterAccess) -> None:
        self._dir, self._target, self._pace, self._others = os.path.abspath(data_dir), target, pace, others
        self._files: list[BackedUpFile] = []
        # A priority belongs to a thread, and child processes inherit it. Readers that started with a low one would
        # take long to load on a busy machine, so only the threads that move the bytes have it.
        self._background = ThreadPoolExecutor(2, "backup", os.nice, (NICENESS,))

    def run(self, floor_bytes: int) -> tuple[BackupHeader, int, int]:
        node, layout = read_node_identity(self._dir), read_current_layout(self._dir)
        cluster = read_cluster_file(self._dir, node, layout)
        with ExitStack() as stack:
            stack.enter_context(self._background)
            with self._others.with_all_replicas(cluster) if cluster else nullcontext():
                guard = stack.enter_context(DiskGuard(self._dir, floor_bytes))
                moment_ms, places, stores, logs = self._snapshot_stores_and_logs(stack, layout, cluster, guard)
            guard.check()
            oldest_format = FORMAT_WITH_PLACES if places else FORMAT_WITHOUT_PLACES if cluster else FORMAT_ALONE
            head = BackupHeader(
                format=FORMAT if node.families else oldest_format,
                version=__version__,
                moment_ms=moment_ms,
                node_id=node.node_id,
                cluster_id=node.cluster_id,
                generation=node.generation,
                workers=layout.workers,
                groups=layout.groups,
                places=places,
                families=node.families,
            )
            raw = msgspec.json.encode(head)
            self._target.write(HEAD, raw)
            for path, log in logs:
                self._add_file(os.path.join(path, log.name), log.file, log.length)
                log.file.close()
                guard.check()
            for path, store in stores:
                self._add_file(os.path.join(path, "data.mdb"), store.stream)
                store.end()
            with StoreCopy(os.path.join(self._dir, "catalog")) as catalog:
                self._add_file("catalog/data.mdb", catalog.stream)
                catalog.end()
            self._copy_small_files()
        if read_node_identity(self._dir) != node or read_current_layout(self._dir) != layout:
            raise StartError(ExitCode.TEMPORARY, "the node restarted meanwhile: take the backup again")
        contents = Manifest(file_part_with_checksum(HEAD, raw), tuple(self._files))
        self._target.write(CONTENTS, encode_manifest(contents))
        return head, len(self._files), self._pace.done

    def _snapshot_stores_and_logs(
        self, stack: ExitStack, layout: LayoutFile, cluster: Cluster | None, guard: DiskGuard
    ) -> tuple[int, tuple[int, ...], list[tuple[str, StoreCopy]], list[tuple[str, LogFile]]]:
        """Takes a snapshot of every store, chooses the backup's time, and copies the logs from the snapshots up to it.
        If log indexes define that point, the copied logs may extend beyond it."""
        base = f"layout-{layout.number}"
        workers = [os.path.join(base, f"worker-{worker}") for worker in range(layout.workers)]
        for _ in range(TRIES):
            guard.check()
            with ExitStack() as attempt, suppress(LogChanged):
                begins = [oldest_segment_header(os.path.join(self._dir, path, "wal")) for path in workers]
                stores = [
                    (
                        os.path.join(path, "store"),
                        guard.watch(attempt.enter_context(StoreCopy(os.path.join(self._dir, path, "store")))),
                    )
                    for path in workers
                ]
                places = self._others.find(cluster) if cluster else ()
                moment_ms = time.time_ns() // 1_000_000
                until_ms = EVERYTHING_MS if places else moment_ms
                logs = [
                    (os.path.join(path, "wal"), log)
                    for path, begin in zip(workers, begins, strict=True)
                    for log in self._copy_log(os.path.join(self._dir, path, "wal"), until_ms, begin)
                ]
                stack.enter_context(attempt.pop_all())
                return moment_ms, places, stores, logs
        raise StartError(
            ExitCode.TEMPORARY, "the logs are compacted faster than they can be read; try again with less load"
        )

    def _copy_log(self, path: str, until_ms: int, begin: bytes | None) -> list[LogFile]:
        return self._background.submit(copy_log, path, until_ms, begin).result()

    def _copy_small_files(self) -> None:
        for name in SMALL:
            path = os.path.join(self._dir, name)
            found = [os.path.join(name, inner) for inner in sorted(os.listdir(path))] if os.path.isdir(path) else [name]
            for relative in found:
                if not os.path.isfile(source := os.path.join(self._dir, relative)):
                    continue
                with ExitStack() as stack:
                    try:
                        file = stack.enter_context(open(source, "rb"))
                    except FileNotFoundError:  # a certificate renewal has just deleted or renamed it
                        continue
                    self._add_file(relative, file)

    def _add_file(self, path: str, source: BinaryIO, length: int = 0) -> None:
        """Adds a file to the backup in parts. `length` is its full size if zeros follow the source's data."""
        parts = tuple(self._write_parts(path, source))
        self._files.append(BackedUpFile(path, max(length, sum(part.size for part in parts)), parts))

    def _write_parts(self, path: str, source: BinaryIO) -> Iterator[FilePart]:
        """Reads each part while the one before it is hashed and written, so that the disk never rests."""

        def write(number: int, data: bytes) -> FilePart:
            part = file_part_with_checksum(file_part_name(path, number), data)
            self._target.write(part.name, data)
            return part

        number, reading = 0, self._background.submit(_read_part, source)
        while data := reading.result():
            reading = self._background.submit(_read_part, source)
            part = self._background.submit(write, number, data).result()
            self._pace.record_and_wait(part.size)
            yield part
            number += 1
