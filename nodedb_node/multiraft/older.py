"""Reads entries that are no longer in the engine's in-memory log (the "tail") from the log files, to send them to
lagging members or to apply them here. Also keeps the committed entries that wait for the store. Does I/O.

Invariant: the engine gets a group's entries in order. While some are still to be read, all later ones wait, even if
they are in the tail.
"""

from collections.abc import Callable
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.commits import CommitQueue
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.exchange import StateMachine
from nodedb_node.native.wal import WalIndex
from nodedb_node.raft.messages import LogIndex, Micros
from nodedb_node.storage.directory import SegmentFiles

Apply = Callable[[Any, int], dict[int, int] | None]
"""Applies (records, n); after the start, only until the store is full. Returns {group: index} for the groups that
stopped at an entry that cannot be applied."""


PIECE_US = 50_000  # long enough for a piece's rows to be requested from the disk together
FIRST_PIECE_ENTRIES = 8


class DiskEntryReader:
    """Reads the entries of one worker's log that are no longer in memory."""

    def __init__(
        self,
        source: SegmentFiles,
        wal_index: WalIndex,
        machine: StateMachine | None,
        multi: MultiRaft,
        commits: CommitQueue,
        apply: Apply,
        stop: Callable[[GroupId, LogIndex], None],
        now_us: Callable[[], Micros],
    ) -> None:
        """stop: called with the group and index of an entry that cannot be applied."""
        self._stop, self._now_us = stop, now_us
        self._piece_entries = FIRST_PIECE_ENTRIES  # how many entries are likely to be applied within PIECE_US
        self.may_apply: Callable[[int], bool] = lambda group: True  # whether the replica's state allows it
        self._source, self._wal_index, self._machine = source, wal_index, machine
        self._multi, self._commits, self._apply = multi, commits, apply
        self._left: dict[int, tuple[int, int]] = {}  # group → (first, last) committed entries still to be applied
        self._turns: dict[int, int] = {}  # group → the entry at which it last waited; the longest wait comes first

    def __bool__(self) -> bool:
        """Whether committed entries are still to be applied."""
        return bool(self._left)

    @property
    def can_apply(self) -> bool:
        """Whether some of them need wait for no checkpoint, no snapshot's installation and no rows from disk."""
        return any(map(self._is_ready, self._left)) and not self._is_store_full()

    @property
    def is_behind(self) -> bool:
        """Whether they wait for more than a few rows from disk."""
        return any(self.is_backlog_full(group) or not self._awaits_rows(group) for group in self._left)

    def _is_ready(self, group: int) -> bool:
        return self.may_apply(group) and not self._awaits_rows(group)

    def _awaits_rows(self, group: int) -> bool:
        return self._machine is not None and self._machine.awaits_rows(group)

    def _is_store_full(self) -> bool:
        return self._machine is not None and self._machine.is_store_full()

    def is_backlog_full(self, group: int) -> bool:
        """Whether the group's entries that wait in memory have reached the size of a leader's window."""
        if group not in self._left or self._machine is None:
            return False
        (first, last), config = self._left[group], self._multi.config.group
        first = max(first, self._machine.kept_from(group) or last + 1)
        if last - first >= config.inflight_entries_max:
            return True
        return first <= last and self._machine.entries_bytes(group, first, last) > config.inflight_bytes_max

    def collect_postponed(self) -> None:
        """Takes back the entries that the engine has just left unapplied, because the store is full or slow."""
        for group, first, last in self._machine.take_postponed() if self._machine is not None else ():
            self._multi.postponed(GroupId(group), first)
            self._wait_at(group, first, max(last, self._left.get(group, (0, 0))[1]))

    def _wait_at(self, group: int, first: LogIndex, last: LogIndex) -> None:
        self._left[group] = first, last
        if self._turns.get(group) != first:
            self._turns.pop(group, None)
            self._turns[group] = first

    def read_for_sending(self, group: int, first: LogIndex, last: LogIndex) -> bytes:
        """Returns the entries first..last in wire format, or nothing if some have been compacted away."""
        if first < self._wal_index.group(group).first:
            return b""
        parts = []
        while first <= last:
            array, n, _payloads = self._read(group, first, last)
            buffer = ffi.new("uint8_t[]", lib.nd_encode_log_entries(array, n, ffi.NULL))
            lib.nd_encode_log_entries(array, n, buffer)
            parts.append(bytes(ffi.buffer(buffer)))
            first += n
        return b"".join(parts)

    def queue_committed(self, group: int, first: LogIndex, last: LogIndex) -> None:
        """Queues committed entries of a replicated group, to be applied from memory or else from the log files."""
        assert self._machine is not None
        if group in self._left:
            self._left[group] = self._left[group][0], last
            return
        kept = self._machine.kept_from(group)
        if kept and first >= kept:
            self._commits.enqueue(group, first, last)
        else:
            self._wait_at(group, first, last)

    def forget_group(self, group: int) -> None:
        """Forgets the pending entries of a replica that is gone."""
        self._left.pop(group, None)

    def apply_next_entries(self, is_late: Callable[[], bool]) -> None:
        """Reads from the log files, and applies, the next few committed entries of each group that is behind, until
        `is_late`. Entries that the engine still has in memory are queued for it instead."""
        for group in map(GroupId, list(self._turns)):
            if group in self._left and self._is_ready(group) and not self._is_store_full():
                first, last = self._left[group]
                self._apply_piece(group, max(first, self._multi.peek(group).applied + 1), last)  # after a snapshot
                if is_late():
                    return

    def _apply_piece(self, group: int, first: LogIndex, last: LogIndex) -> None:
        assert self._machine is not None
        kept = self._machine.kept_from(group)
        if first <= last and (kept == 0 or first < kept):
            array, n, _payloads = self._read(group, first, min(last, kept - 1) if kept else last)
            n, began_us = min(n, self._piece_entries), self._now_us()
            stops = self._apply(array, n) or {}
            fitting = n * PIECE_US // (self._now_us() - began_us + 1)
            self._piece_entries = max(1, min(fitting, max(self._piece_entries, 2 * n)))
            is_cut = self._is_store_full() and not self._machine.stopped_at(group)
            first = self._machine.applied(group)[0] + 1 if is_cut else first + n
            self._multi.applied(GroupId(group), first - 1)
            for stopped, index in stops.items():
                self._stop(GroupId(stopped), index)
                first, last = 1, 0
        if first <= last and (kept == 0 or first < kept):
            self._wait_at(group, first, last)
            return
        del self._left[group]
        if first <= last:
            self._commits.enqueue(group, first, last)

    def _read(self, group: int, first: LogIndex, last: LogIndex) -> tuple[Any, int, Any]:
        """Reads some of the entries from `first` on. Returns (records, count, object that keeps the payloads alive)."""
        return self._wal_index.read(group, first, last, self._source.part)
