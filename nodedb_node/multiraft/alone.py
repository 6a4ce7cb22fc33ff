"""Lets groups bypass Raft while they are "alone": the local replica is the only member and leads, as on a single node.

While this holds for every group, a durable entry is committed, so writes need not go through Raft, and C usually runs
the whole loop iteration. Raft is updated later: at a tick between appends, or before any other operation on a group.
"""

from collections.abc import Sequence, Set
from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.multiraft.rows import RecordArray
from nodedb_node.native import wal


class SingleMemberGroups:
    def __init__(self, multi: MultiRaft) -> None:
        self._multi = multi
        self.groups: set[GroupId] = set()
        self.proposed: RecordArray | None = (
            None  # records that bypassed Raft (all groups have one member), until durable
        )
        self.terms, self.ends = (
            wal.to_c_array_by_group(),
            wal.to_c_array_by_group(),
        )  # by group: its term and its last index
        self._ends_view = memoryview(ffi.buffer(self.ends))
        self._settled = b""  # copy of `ends` (the groups' last indexes) as last reported to Raft

    def propose(self, records: Any, n: int) -> RecordArray:
        """Gives each record its term and index without asking Raft."""
        lib.nd_wal_assign_indexes(records, n, wal.GROUPS_MAX, self.terms, self.ends)
        self.proposed = RecordArray(records, n, None)
        return self.proposed

    def sync_raft_state(self) -> None:
        """Updates each single-member group's Raft state with the entries that bypassed Raft. They are all durable."""
        assert self.proposed is None
        ends = self._ends_view.tobytes()
        if ends != self._settled:
            self._settled = ends
            for group in self.groups:
                self._multi.record_bypassed_entries(group, self.ends[group])

    def refresh(self, groups: Sequence[GroupId], shared: Set[GroupId]) -> None:
        """Recomputes which groups are led here and have no other member. Call it after Raft has produced any output."""
        if len(shared) == len(groups):
            self.groups.clear()
            return
        for group in groups:
            position = None if group in shared else self._multi.alone(group)
            if position is None:
                self.groups.discard(group)
            else:
                self.groups.add(group)
                self.ends[group], self.terms[group] = position
