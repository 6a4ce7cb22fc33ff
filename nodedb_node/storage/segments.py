"""Tracks which log segments can be deleted, by each group's highest entry index per segment. Pure.

Invariant: segments are deleted oldest first, and only when a synced checkpoint covers all their entries. Hard states
and configurations are not tracked here, because compaction rewrites them all before it deletes a segment.
"""

from collections.abc import Mapping


class SegmentUsage:
    """The closed segments, oldest first; the one being written to is not among them."""

    def __init__(self) -> None:
        self._closed: list[tuple[int, dict[int, int], int]] = []  # (number, highest index by group, bytes)
        self.bytes_ever = 0  # total size of all segments ever closed, including deleted ones

    def close_segment(self, number: int, last: Mapping[int, int], size: int) -> None:
        """Records a closed segment of `size` bytes. last[group] is an upper bound on the group's indexes in it."""
        assert not self._closed or number > self._closed[-1][0]
        self._closed.append((number, dict(last), size))
        self.bytes_ever += size

    @property
    def bytes(self) -> int:
        """The size of the closed segments' files."""
        return sum(size for _, _, size in self._closed)

    def dead_before(self, applied: Mapping[int, int], current: int) -> int:
        """Returns the number of the oldest segment that is still needed, given a synced checkpoint's indexes."""
        for number, last, _ in self._closed:
            if any(index > applied.get(group, 0) for group, index in last.items()):
                return number
        return current

    def forget_before(self, number: int) -> None:
        self._closed = [row for row in self._closed if row[0] >= number]
