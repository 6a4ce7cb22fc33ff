"""Deletes the segments of the write-ahead log that a checkpoint has made unnecessary. Does I/O.

Invariant: a segment is deleted only after all of its records that are still needed have been durably rewritten from
the WAL index.
"""

from collections.abc import Callable, Container, Mapping

from nodedb_node.ids import GroupId
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.alone import SingleMemberGroups
from nodedb_node.multiraft.parts import LogComponents
from nodedb_node.multiraft.retention import kept_bytes_max
from nodedb_node.native import wal
from nodedb_node.native.wal import Record
from nodedb_node.raft.messages import Position
from nodedb_node.raft.quorum import INFINITY


class LogCompactor:
    def __init__(
        self, parts: LogComponents, alone: SingleMemberGroups, halted: Container[GroupId], now_us: Callable[[], int]
    ) -> None:
        self._io, self._wal_index, self._segments = parts.io, parts.wal_index, parts.segments
        self._multi, self._groups = parts.multi, parts.groups
        self._alone, self._halted, self._now_us = alone, halted, now_us
        self.covered: dict[int, int] = {}  # by group: the last index that the latest checkpoint covers
        self._compact_to: dict[int, int] = {}  # by group: the index to compact up to, while that request is pending
        self._kept_to: dict[int, int] = {}  # the last request (group → index), repeated if the disk fills up
        self._marks: dict[GroupId, Position] = {}  # (index, term) of compaction points in the append in flight
        self._dead_before = 0  # segments before this one are deleted once the append in flight is durable

    @property
    def pending(self) -> bool:
        return bool(self._compact_to or self._dead_before)

    def request(self, applied: Mapping[int, int]) -> None:
        self.covered, self._compact_to = dict(applied), dict(applied)

    def repeat_if_disk_full(self) -> None:
        """Repeats the last compaction if the disk is full, to drop the entries kept for lagging members."""
        if self._kept_to and not self._compact_to and self._io.nospace():
            self._compact_to = self._kept_to

    def forget_group(self, group: GroupId) -> None:
        for table in (self._compact_to, self._kept_to, self.covered):
            table.pop(group, None)

    def records_to_rewrite(self, segment: int) -> list[Record]:
        """Returns fresh copies of the groups' Raft metadata records (term, vote, configuration) for the next append, so
        that old segments can be deleted. Returns none if no segment would be freed. `segment` is the current one."""
        if not self._compact_to:
            return []
        applied, self._compact_to = self._compact_to, {}
        self._kept_to = applied if (room := self._has_room_for_lagging_members()) else {}
        group_indexes = {group: self._wal_index.group(group) for group in self._groups}
        marks = {
            group: self._compaction_point(group, indexed, applied.get(group, 0), room)
            for group, indexed in group_indexes.items()
        }
        covered = {int(group): index for group, (index, _) in marks.items()}
        covered |= {int(group): INFINITY for group, indexed in group_indexes.items() if indexed.removed}
        dead_before = self._segments.dead_before(covered, segment)
        if dead_before <= self._io.stats().oldest_segment:
            return []
        self._dead_before, self._marks = dead_before, marks
        return [
            row for group, mark in marks.items() for row in wal_records.compaction_records(group, self._wal_index, mark)
        ]

    def _has_room_for_lagging_members(self) -> bool:
        """Whether there is room to keep entries that only lagging members need."""
        rafts = map(self._multi.peek, self._multi.groups())
        return not self._io.nospace() and self._segments.bytes < kept_bytes_max(rafts, self._io.spare_bytes())

    def _compaction_point(self, group: GroupId, indexed: wal.GroupIndex, index: int, room: bool) -> Position:
        """Returns the (index, term) up to which the group's entries may be dropped. Entries that members still need are
        kept while there is room."""
        if group not in self._alone.groups and group not in self._halted and room:
            index = min(index, self._multi.retained_index(self._now_us(), group))
        if indexed.removed or index < indexed.first or (group in self._halted and index > indexed.last):
            return indexed.compact_index, indexed.compact_term
        assert index <= indexed.last, "a checkpoint is never ahead of the log"
        return index, self._wal_index.entry(group, index).term

    def finish(self) -> None:
        """Completes a compaction: deletes the old segments if the append that has just become durable holds the copies
        of their still-needed records."""
        if not self._dead_before:
            return
        self._segments.forget_before(self._dead_before)
        self._io.drop_before(self._dead_before)
        self._dead_before = 0
        self._alone.sync_raft_state()
        self._multi.compacted(self._marks)
