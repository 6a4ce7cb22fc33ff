"""Queues committed entries until the engine can apply them, and then tells Raft that they are applied.

Invariant: an entry counts as applied only once the engine has it, because a new leader's read lease depends on that.
Groups on the fast path are asked for their commits only when the engine is ready to take them.
"""

from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.native.wal import GROUPS_MAX


class CommitQueue:
    """The commit queue of one process. The array that take_for_engine() returns may be changed by the next call."""

    def __init__(self, multi: MultiRaft) -> None:
        self._multi = multi
        self._rows, self._cap = ffi.new("nd_commit[]", GROUPS_MAX), GROUPS_MAX
        self._noted = 0  # queued commits not yet given to the engine
        self._given = 0  # commits given to the engine, but not yet reported to Raft as applied

    def enqueue(self, group: int, first: int, last: int) -> None:
        """Queues the group's committed entries first..last."""
        self._ensure_capacity(self._noted + 1)
        row = self._rows[self._noted]
        row.group, row.first, row.last = group, first, last
        self._noted += 1

    @property
    def is_idle(self) -> bool:
        """Whether every queued commit has been applied."""
        return not (self._noted or self._given)

    def has_queued(self, group: int) -> bool:
        """Whether commits of the group are still queued for the engine."""
        return any(row.group == group for row in self._rows[0 : self._noted])

    def take_for_engine(self, records: Any = None, n: int = 0) -> tuple[Any, int]:
        """Returns (nd_commit array, length) of all pending commits. The engine must apply them before any other call.

        records: n durable records that bypassed Raft because no group had other members.
        MultiRaft.record_bypassed_entries reports them to Raft.
        """
        assert not self._given, "commits were given and not applied"
        given, self._noted = self._noted, 0
        self._given = given
        self._ensure_capacity(given + max(n, GROUPS_MAX))
        if n:
            return self._rows, given + lib.nd_wal_commit_ranges(records, n, self._rows + given)
        return self._rows, given + lib.nd_fast_path_take_committed_ranges(
            self._multi.fast_path.handle, self._rows + given
        )

    def mark_applied(self) -> None:
        """Tells Raft that the engine has applied the commits that take_for_engine() returned."""
        given, self._given = self._given, 0
        for row in self._rows[0:given]:
            self._multi.applied(GroupId(row.group), row.last)

    def _ensure_capacity(self, count: int) -> None:
        if count > self._cap:
            grown = ffi.new("nd_commit[]", 2 * count)
            ffi.memmove(grown, self._rows, self._cap * ffi.sizeof("nd_commit"))
            self._rows, self._cap = grown, 2 * count
