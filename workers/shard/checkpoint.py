"""Decides when a worker writes its dirty rows to the store, and when its log may be compacted.

Invariant: the log is compacted up to an applied index only after the checkpoint with that index is durable. At most one
checkpoint runs at a time. A checkpoint starts when:

- the dirty rows reach their size limit;
- the log that it would free reaches its size limit, or any size while disk space is short;
- a split or a follower's snapshot needs a newer checkpoint;
- startup replayed entries, or found an oversized log that has since been applied.

So the log stays within its limit even if the node crashes repeatedly or keeps writing the same few rows. Both limits
shrink as free space nears the floor, because the floor must suffice to write the dirty rows. Below the floor, any
change starts a checkpoint, since deleted rows take space until then. Time alone never starts one, so an idle worker
writes nothing.

A checkpoint that finds the disk full calls `make_room` and is retried later. Any other failure stops the worker. A C
thread does the writing (csrc/store/store.h).
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from nodedb_node import log
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.native.store import GroupCut

RETRY_US = 2_000_000
DISK_PER_CHANGED = 4  # disk bytes that one dirty byte may need: pages are half full, and old ones remain
ROOM_UNLIMITED = (1 << 64) - 1
ROOM_SHARE = 16  # dirty rows may use 1/16 of the free-space floor when no space is left above it


class CheckpointStore(Protocol):
    """The part of nodedb_node.native.store.Store that a checkpoint needs."""

    def wants_checkpoint(self, asked: bool) -> bool: ...
    def room(self, size: int) -> None: ...
    def changed(self) -> bool: ...
    def checkpoint_begin(self, cuts: list[GroupCut]) -> None: ...
    def checkpoint_end(self) -> bool | None: ...


class CheckpointLog(Protocol):
    """The part of the worker's log that a checkpoint needs."""

    replayed: int  # number of entries replayed at startup

    def closed_bytes(self) -> int:
        """Returns the total size of all closed segments, including those found at startup or freed since."""

    def last(self, group: int) -> tuple[int, int]:
        """The index and the term of the group's last entry."""

    def nospace(self) -> bool:
        """Whether the disk's free space is below the configured floor."""

    def may_checkpoint(self) -> bool:
        """Returns False while the log has yet to record an installed snapshot. A checkpoint must wait for that."""

    def spare_bytes(self) -> int:
        """Returns the free disk space above the free-space floor."""

    def wants_checkpoint(self) -> bool:
        """Whether an operation is waiting for a newer checkpoint."""

    def raft_state_for_checkpoint(self, group: int, applied: int) -> bytes:
        """Returns the Raft state that the checkpoint stores with the group's rows: configuration, term and vote."""

    def compact(self, applied: dict[int, int]) -> None:
        """Frees each group's log up to applied[group], which a durable checkpoint now covers."""


class Limits(NamedTuple):
    """The settings from which the limits on dirty rows and log size are computed."""

    log_bytes_max: int
    floor_bytes: int
    workers: int  # number of workers that share the disk


class Checkpointer:
    """Drives the checkpoints of one worker."""

    def __init__(
        self,
        rows: CheckpointStore,
        kept: CheckpointLog,
        groups: Sequence[int],
        applied: Callable[[int], tuple[int, int]],
        limits: Limits,
        make_room: Callable[[], object],
        splits: SplitTable | None = None,
    ) -> None:
        """applied(group) = (index, term); make_room() is called when a checkpoint found the disk full. Splits add to
        `groups`."""
        self._splits = splits or SplitTable()
        self._rows = rows
        self._kept = kept
        self._groups = groups
        self._applied = applied
        self._limits = limits
        self._make_room = make_room
        self.requested = False  # set by other components to start a checkpoint soon
        self._after_replay = kept.replayed > 0
        # Each group's last index, if the log was oversized at startup, until a checkpoint covers it. A follower applies
        # these entries only when it learns the commit index, which is after the checkpoint that the log's size
        # triggers.
        too_long = kept.closed_bytes() > limits.log_bytes_max
        self._found = {group: kept.last(group)[0] for group in groups if too_long}
        self._closed = 0  # log bytes that the last durable checkpoint allowed to be freed
        self._closed_cut = 0  # log bytes that the running checkpoint will allow to be freed
        self._cut: dict[int, int] = {}
        self._began_us = 0
        self._retry_us = 0

    @property
    def running(self) -> bool:
        return bool(self._cut)

    def is_awaited(self) -> bool:
        """Whether writes wait for disk space, or an operation for the running checkpoint."""
        return self._kept.nospace() or (self.running and self._kept.wants_checkpoint())

    def log_debt(self, allowed_bytes: int) -> float:
        """Returns how much of its limit the log has grown during the running checkpoint. The limit is the larger of
        log_bytes_max and allowed_bytes, as far as the disk has room."""
        spare = self._kept.spare_bytes() // (2 * self._limits.workers)
        limit = min(max(self._limits.log_bytes_max, allowed_bytes), spare)
        return (self._kept.closed_bytes() - self._closed_cut) / max(1, limit) if self.running else 0.0

    def maybe_begin(self, now_us: int) -> bool:
        """Starts a checkpoint if one is due and none is running. Returns whether it did."""
        self._rows.room(self._dirty_bytes_limit())
        if self._cut or now_us < self._retry_us or not self._kept.may_checkpoint():
            return False
        if not self._rows.wants_checkpoint(self.requested or self._due_by_log() or self._due_by_deletes(now_us)):
            return False
        self.begin(now_us)
        return True

    def _dirty_bytes_limit(self) -> int:
        """Returns how many dirty bytes the disk can take. Below the free-space floor there is no limit, because writes
        are refused and deletes must not wait."""
        if self._kept.nospace():
            return ROOM_UNLIMITED
        least = self._limits.floor_bytes // ROOM_SHARE
        return max(least, self._kept.spare_bytes() // DISK_PER_CHANGED) // self._limits.workers

    def _due_by_log(self) -> bool:
        closed = self._kept.closed_bytes() - self._closed
        if self._after_replay or self._kept.wants_checkpoint():
            return True
        if self._found and all(self._applied(group)[0] >= index for group, index in self._found.items()):
            return True
        spare = self._kept.spare_bytes() // (2 * self._limits.workers)
        return closed > min(self._limits.log_bytes_max, spare)

    def _due_by_deletes(self, now_us: int) -> bool:
        """Whether deletes need a checkpoint. Below the free-space floor they are the only writes, and are too small to
        fill a log segment."""
        return self._kept.nospace() and now_us >= self._began_us + RETRY_US and self._rows.changed()

    def begin(self, now_us: int) -> None:
        """Freezes the applied state and starts writing it."""
        assert not self._cut
        cuts = []
        for group in self._groups:
            index, term = self._applied(group)
            cuts.append(GroupCut(group, index, term, self._kept.raft_state_for_checkpoint(group, index)))
            self._cut[group] = index
        self._closed_cut = self._kept.closed_bytes()
        self._began_us, self.requested = now_us, False
        self._rows.checkpoint_begin(cuts + self._splits.checkpoint_headers())

    def on_thread_wakeup(self, now_us: int) -> int | None:
        """Handles a wake-up from the checkpoint thread. Returns the duration in ms if a checkpoint became durable."""
        done = self._rows.checkpoint_end()
        if done is False:
            return None
        cut, self._cut = self._cut, {}
        if done is None:
            self._retry_us = now_us + RETRY_US
            log.warning("checkpoint found no disk space", retry_ms=RETRY_US // 1000)
            self._make_room()
            return None
        self._after_replay, self._closed = False, self._closed_cut
        self._found = {group: index for group, index in self._found.items() if cut[group] < index}
        self._splits.on_checkpoint_durable()
        self._kept.compact(cut)
        return (now_us - self._began_us) // 1000
