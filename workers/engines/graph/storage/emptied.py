"""The list of parts that have lost all their nodes, which scans leave out. Pure.

Invariant: a listed part has no node and has used all its ids, so it stays empty. The list may lack such parts: it is
bounded, and older versions drop it when they write the counters.
"""

from __future__ import annotations

from collections.abc import Iterable

Runs = tuple[tuple[int, int], ...]  # Half-open ranges of part numbers, ascending, with gaps between them.

RUNS_MAX = 256  # Every commit writes the list.
REVIEWED_PARTS = 64  # When a part begins, so many earlier ones are checked for being empty.


def with_parts(runs: Runs, parts: Iterable[int]) -> Runs:
    """Adds parts to the list. If it gets too long, its shortest runs are left out."""
    merged: list[tuple[int, int]] = []
    for start, end in sorted([*runs, *((part, part + 1) for part in parts)]):
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], end)
        else:
            merged.append((start, end))
    longest = sorted(merged, key=lambda run: run[1] - run[0])[-RUNS_MAX:]
    return tuple(sorted(longest))


def other_parts(runs: Runs, count: int) -> list[int]:
    """Returns the parts below `count` that are not listed."""
    parts: list[int] = []
    first = 0
    for start, end in (*runs, (count, count)):
        parts += range(first, start)
        first = end
    return parts


def parts_to_review(runs: Runs, new_part: int) -> list[int]:
    """Returns the unlisted part before a new one, and a share of the others that moves on with each new part."""
    parts = other_parts(runs, new_part)
    first = new_part % (len(parts) // REVIEWED_PARTS + 1) * REVIEWED_PARTS
    return [*parts[first : first + REVIEWED_PARTS], *parts[-1:]]
