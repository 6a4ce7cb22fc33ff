"""Committed entries on their way to the engine: noted as the groups hand them out, given when the engine can take them,
applied when it says so.

Invariant: an entry counts as applied when the engine has it, never before, as a new leader's lease for reads rests on
that. Groups that C runs are asked for their commits only when these can be given.
"""

from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId
from nodedb_node.multiraft.core import MultiRaft
from nodedb_node.native.wal import GROUPS_MAX


class Commits:
    """The commits of one process. Those that were given stand in one array, which the next call may change."""

    def __init__(self, multi: MultiRaft) -> None:
        self._multi = multi
        self._rows, self._cap = ffi.new("nd_commit[]", GROUPS_MAX), GROUPS_MAX
        self._noted = 0  # the engine has still to be given them
        self._given = 0  # Raft does not know yet that they are applied

    def note(self, group: int, first: int, last: int) -> None:
        """The entries first..last of the group are committed."""
        self._room(self._noted + 1)
        row = self._rows[self._noted]
        row.group, row.first, row.last = group, first, last
        self._noted += 1

    @property
    def calm(self) -> bool:
        """Nothing was noted that is still to be applied."""
        return not (self._noted or self._given)

    def waits(self, group: int) -> bool:
        """The engine has still to be given entries of the group."""
        return any(row.group == group for row in self._rows[0 : self._noted])

    def give(self, records: Any = None, n: int = 0) -> tuple[Any, int]:
        """(nd_commit array, length): everything for the engine, which applies it before anything else is asked.

        records: n that are durable, and were written while every group was alone; Raft is told of them another way.
        """
        assert not self._given, "commits were given and not applied"
        given, self._noted = self._noted, 0
        self._given = given
        self._room(given + max(n, GROUPS_MAX))
        if n:
            return self._rows, given + lib.nd_wal_commits(records, n, self._rows + given)
        return self._rows, given + lib.nd_fast_path_commits(self._multi.fast_path.handle, self._rows + given)

    def applied(self) -> None:
        """The engine has applied what it was given."""
        given, self._given = self._given, 0
        for row in self._rows[0:given]:
            self._multi.applied(GroupId(row.group), row.last)

    def _room(self, count: int) -> None:
        if count > self._cap:
            grown = ffi.new("nd_commit[]", 2 * count)
            ffi.memmove(grown, self._rows, self._cap * ffi.sizeof("nd_commit"))
            self._rows, self._cap = grown, 2 * count
