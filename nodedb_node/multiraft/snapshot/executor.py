"""Executes the disk and store work of snapshots: runs each Work item on a SnapshotDisk, and reports the results to
TransferManager. Does I/O.

Invariant: a step is one small disk operation, so a few steps per loop iteration delay no client. Long jobs (making and
installing snapshots, deleting rows) take many steps, which alternate with short jobs so that transfers keep moving.
Jobs of each kind run in order, and a long job begins only after all short jobs queued before it. An install that is
discarded before it ends is abandoned. Nothing is retried here: TransferManager decides what to do about failures.
"""

import errno
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from nodedb_node import log
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.snapshot.messages import RefusalReason
from nodedb_node.multiraft.snapshot.receiver import CreateFile, DiscardFile, WriteChunk
from nodedb_node.multiraft.snapshot.sender import ReadChunk
from nodedb_node.multiraft.snapshot.transfers import TransferManager
from nodedb_node.multiraft.snapshot.work import (
    BuildSnapshot,
    CancelSnapshotBuild,
    DeleteReplicaRows,
    InstallReceivedSnapshot,
    ReleaseSnapshot,
    SaveReplicaRows,
    SnapshotDamaged,
    SnapshotDisk,
    Work,
)
from nodedb_node.raft.messages import Micros

SNAPSHOT_US = 1_000  # time spent on snapshot I/O before clients are served again
IDLE_STEP_US = 50  # a snapshot step that takes less time than this is assumed to have done no work
# Snapshot I/O pauses while a log append has been in flight for longer than DISK_HANGS_US, and checks again every
# DISK_LOOK_S.
DISK_HANGS_US, DISK_POLL_S = 30_000, 0.02
CHECKPOINT_POLL_S = 0.005  # how often making or installing a snapshot polls for the end of a checkpoint

Long = BuildSnapshot | InstallReceivedSnapshot | DeleteReplicaRows | SaveReplicaRows
Short = ReadChunk | ReleaseSnapshot | CreateFile | WriteChunk | DiscardFile


class SnapshotExecutor:
    """Runs one process's snapshot work, in order and in small steps."""

    def __init__(self, disk: SnapshotDisk, transfers: TransferManager) -> None:
        self._disk, self._transfers = disk, transfers
        self._short: deque[Short] = deque()
        # Queued multi-step jobs, each with the number of single-step jobs that must be done before it starts.
        self._long: deque[tuple[Long, int]] = deque()
        self._came = self._done = 0  # counts of single-step jobs queued and done
        self._steps: Iterator[None] | None = None  # remaining steps of the multi-step job in progress
        self._long_next = False

    def restore(self, now_us: Micros) -> None:
        """Tells TransferManager, at start-up, of the partial snapshots that earlier processes left on disk."""
        for manifest, chunks in self._disk.find_partial_snapshots():
            self._transfers.restore(now_us, manifest, chunks)

    def close(self) -> None:
        """Abandons unfinished work and closes the files."""
        self._steps = None
        self._short.clear()
        self._long.clear()
        self._disk.close()

    def wants_checkpoint(self) -> bool:
        """Whether making a snapshot has to wait for a newer checkpoint."""
        return self._disk.wants_checkpoint()

    @property
    def idle(self) -> bool:
        return not (self._short or self._long)

    @property
    def is_blocked(self) -> bool:
        """Whether all remaining work waits for a checkpoint, or for another thread to finish writing."""
        return not self._short and bool(self._long) and self._disk.is_blocked()

    def run_slice(self, now_us: Callable[[], Micros], append_age_us: Callable[[], int]) -> float | None:
        """Does queued snapshot work for up to SNAPSHOT_US. Returns the seconds until the next call, or None if idle."""
        began_us = at_us = now_us()
        while at_us < began_us + SNAPSHOT_US:
            if not self.idle and append_age_us() > DISK_HANGS_US:
                return DISK_POLL_S  # the disk is stalled, so snapshot I/O would block all groups
            before_us, goes_on = at_us, self.step(at_us)
            at_us = now_us()
            if at_us < before_us + IDLE_STEP_US and self.is_blocked:
                return CHECKPOINT_POLL_S
            if not goes_on:
                return None
        return 0.0

    def enqueue(self, work: Iterable[Work]) -> None:
        """Queues snapshot jobs. A cancellation (CancelSnapshotBuild, DiscardFile) drops the job that makes or installs
        its snapshot."""
        for row in work:
            if isinstance(row, Long):
                self._long.append((row, self._came))
                continue
            if isinstance(row, CancelSnapshotBuild):
                self._cancel_job(row)
                continue
            if isinstance(row, DiscardFile):
                self._cancel_job(row)
            self._short.append(row)
            self._came += 1

    def _cancel_job(self, by: DiscardFile | CancelSnapshotBuild) -> None:
        if self._long and _is_cancelled_by(self._long[0][0], by):
            self._steps = None
        self._long = deque(row for row in self._long if not _is_cancelled_by(row[0], by))

    def step(self, now_us: Micros) -> bool:
        """Does one step. Returns False if there was nothing to do."""
        may_begin = bool(self._long) and self._long[0][1] <= self._done
        if may_begin and (self._long_next or not self._short):
            self._long_next = False
            self._step_long_job(now_us, self._long[0][0])
        elif self._short:
            self._long_next = True
            self._done += 1
            self._step_short_job(now_us, self._short.popleft())
        else:
            return self._disk.stage()
        return True

    def _step_short_job(self, now_us: Micros, row: Short) -> None:
        if isinstance(row, ReadChunk):
            self._read_chunk(now_us, row)
        elif isinstance(row, CreateFile | WriteChunk):
            self._write(now_us, row)
        else:
            self._delete_file(row)

    def _step_long_job(self, now_us: Micros, row: Long) -> None:
        try:
            if self._steps is None:
                self._steps = self._start_long_job(row)
            next(self._steps)
        except StopIteration:
            self._finish_long_job(now_us, row, None)
        except SnapshotDamaged:
            self._finish_long_job(now_us, row, RefusalReason.CORRUPT)
        except OSError as error:
            self._finish_long_job(now_us, row, _refusal_reason(error))

    def _start_long_job(self, row: Long) -> Iterator[None]:
        if isinstance(row, BuildSnapshot):
            return self._disk.build_snapshot(row.group, row.begin, self._transfers.limits.chunk_bytes)
        if isinstance(row, DeleteReplicaRows):
            return self._disk.clear(row.group)
        if isinstance(row, SaveReplicaRows):
            return self._disk.save(row.group, row.least, row.path)
        return self._disk.install(row.manifest, row.state)

    def _finish_long_job(self, now_us: Micros, row: Long, reason: RefusalReason | None) -> None:
        self._steps = None
        self._long.popleft()
        if isinstance(row, BuildSnapshot):
            made = self._disk.take_built_manifest(row.group) if reason is None else None
            self._transfers.on_snapshot_built(now_us, GroupId(row.group), made)
        elif isinstance(row, DeleteReplicaRows | SaveReplicaRows):
            row.ended(reason is None)
        elif reason is None:
            self._transfers.installed(now_us, row.manifest)
        else:
            self._transfers.install_failed(now_us, row.manifest, reason)

    def _read_chunk(self, now_us: Micros, row: ReadChunk) -> None:
        try:
            data = self._disk.read(row.manifest, row.number)
        except OSError:
            self._transfers.read(now_us, row.transfer, row.number, None)
        else:
            self._transfers.read(now_us, row.transfer, row.number, data)

    def _write(self, now_us: Micros, row: CreateFile | WriteChunk) -> None:
        try:
            if isinstance(row, CreateFile):
                self._disk.begin(row.manifest)
                return
            self._disk.write(row.manifest, row.number, row.data)
        except OSError as error:
            self._transfers.write_failed(now_us, row.manifest, _refusal_reason(error))
        else:
            self._transfers.written(now_us, row.manifest, row.number)

    def _delete_file(self, row: DiscardFile | ReleaseSnapshot) -> None:
        """Deletes a snapshot's file. A failure is only logged: the file merely takes space until the next start."""
        try:
            if isinstance(row, DiscardFile):
                self._disk.discard(row.manifest)
            else:
                self._disk.release(row.manifest)
        except OSError as error:
            log.warning("a snapshot's file cannot be removed", group=row.manifest.group, why=error)


def _is_cancelled_by(row: Long, by: DiscardFile | CancelSnapshotBuild) -> bool:
    """Whether `by` cancels `row`, a job that makes or installs a snapshot."""
    if isinstance(row, BuildSnapshot):
        return isinstance(by, CancelSnapshotBuild) and by.group == row.group
    return isinstance(row, InstallReceivedSnapshot) and isinstance(by, DiscardFile) and by.manifest == row.manifest


def _refusal_reason(error: OSError) -> RefusalReason:
    return RefusalReason.NO_SPACE if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG) else RefusalReason.FAILED
