"""The objects that start-up passes to the worker's log, and the blocking append for start-up and shutdown. Does I/O."""

import errno
from collections.abc import Sequence
from typing import Any, NamedTuple

from nodedb_node.ids import GroupId
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.exchange import StateMachine
from nodedb_node.multiraft.snapshot.work import SnapshotDisk
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.native.wal import WalIndex
from nodedb_node.native.walio import WalDisk
from nodedb_node.storage.directory import SegmentFiles
from nodedb_node.storage.segments import SegmentUsage

END_WAIT_MS = 30_000


class LogComponents(NamedTuple):
    """The objects from which start.py builds a RaftLog."""

    source: SegmentFiles
    io: WalDisk
    wal_index: WalIndex
    segments: SegmentUsage
    multi: MultiRaft
    groups: list[GroupId]
    last: dict[int, int]  # highest index that the log ever held, by group
    snapshots: SnapshotDisk | None  # None: this process keeps no store (a tool, a test)
    machine: StateMachine | None  # the C engine; None if no group has members on other nodes
    gone: Sequence[GroupId] = ()  # groups that have a tombstone in the log
    splits: SplitTable | None = None  # None: this process has no rows to split


def append_and_wait(io: WalDisk, records: Any, n: int, path: str) -> None:
    """Appends the records and blocks until they are durable. For start-up and shutdown."""
    if not io.append(records, n, True):
        raise OSError(errno.ENOSPC, "no disk space for the log; free some and start again", path)
    if not io.wait(END_WAIT_MS):
        raise OSError(errno.ETIMEDOUT, "the disk does not answer", path)
