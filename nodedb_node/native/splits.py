"""The engine's part of splits (csrc/groups/split.h)."""

from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.ids import GroupId

ENTRY_SPLITS: int = lib.ND_ENTRY_SPLITS


class AppliedSplit(NamedTuple):
    """A split that was applied here, with the index and the term of its entry."""

    parent: GroupId
    child: GroupId
    first: int
    at: int
    term: int


def group_created_by_entry(entry: bytes) -> int | None:
    """The group that a log entry creates; None if it is no split."""
    splits = int.from_bytes(entry[2:4], "little") & ENTRY_SPLITS
    return int.from_bytes(entry[-4:-2], "little") if splits else None


class SplitEngine:
    """The engine's functions for splitting groups. It borrows the nd_engine."""

    def __init__(self, handle: Any) -> None:
        self._handle, self._split = handle, ffi.new("nd_split *")

    def propose(self, child: int, first: int) -> bool:
        return bool(lib.nd_engine_split_propose(self._handle, child, first))

    def is_splitting(self, group: int) -> bool:
        return bool(lib.nd_engine_splitting(self._handle, group))

    def next(self) -> AppliedSplit | None:
        row = self._split
        if not lib.nd_engine_next_applied_split(self._handle, row):
            return None
        return AppliedSplit(row.parent, row.child, row.first, row.index, row.term)

    def update_routes(self, child: int, first: int) -> bool:
        return bool(lib.nd_engine_split_update_routes(self._handle, child, first))

    def transfer_vshards_to_child(self, child: int, first: int) -> None:
        lib.nd_engine_split_transfer_vshards(self._handle, child, first)

    def first_vshard(self, group: int) -> int:
        """The group's first vShard; 0 if there is no such group here."""
        return self.stored_vshards(group).start if group < lib.ND_GROUPS_MAX else 0

    def stored_vshards(self, group: int) -> range:
        """The vShards whose rows the group has here."""
        first, end = ffi.new("uint32_t *"), ffi.new("uint32_t *")
        lib.nd_engine_stored_vshard_range(self._handle, group, first, end)
        return range(first[0], end[0])

    def has_rows(self, group: int) -> bool:
        return bool(lib.nd_engine_has_rows(self._handle, group))

    def reset_applied(self, group: int) -> None:
        """Resets the group's applied index to 0. The caller must delete its rows, if any."""
        lib.nd_engine_applied_set(self._handle, group, 0, 0)
