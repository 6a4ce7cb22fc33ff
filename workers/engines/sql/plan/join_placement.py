"""Decides where the rows of a join meet. Each input stays in place, is broadcast to all processes, or is shuffled by
the hash of its keys. Pure.

Invariant: when every process joins its rows by such a plan, each row of the full join is produced exactly once.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

KEEPS_LEFT = ("INNER", "LEFT", "SEMI", "ANTI")  # each row of such a join is made of one row of its left side
KEEPS_RIGHT = ("INNER", "RIGHT")
KEYS_MAX = 10  # all combinations of up to this many join keys are tried
COPIES_MAX = 4  # a plan may move at most this multiple of the inputs' rows


class Key(NamedTuple):
    """One side of an equality."""

    input: int
    text: str  # a SELECT of the value over that input


class Join(NamedTuple):
    """A node of a join tree. An integer side is the number of an input."""

    kind: str
    left: Join | int
    right: Join | int
    equal: tuple[tuple[Key, Key], ...]  # the pairs of left and right keys that must be equal


Shape = Join | int
Plan = dict[int, Key | None]  # inputs that are shuffled by a key, or stay (None); all others are broadcast


class InvalidPlacement(Exception):
    """A placement would lose or duplicate rows of the join."""


def _partition_keys(shape: Shape, plan: Plan) -> frozenset[Key] | None:
    """Returns the keys by which a subtree's rows are partitioned, or None if every process has all its rows."""
    if isinstance(shape, int):
        return frozenset(filter(None, [plan[shape]])) if shape in plan else None
    left, right = _partition_keys(shape.left, plan), _partition_keys(shape.right, plan)
    if left is None and right is None:
        return None
    if left is None or right is None:
        if shape.kind not in (KEEPS_RIGHT if left is None else KEEPS_LEFT):
            raise InvalidPlacement  # no process could tell that a broadcast row has no match anywhere
        return right if left is None else left
    if not any(first in left and second in right for first, second in shape.equal):
        raise InvalidPlacement
    none = frozenset[Key]()  # the keys of a NULL-extended side do not locate the row
    return (left if shape.kind in KEEPS_LEFT else none) | (right if shape.kind in KEEPS_RIGHT else none)


def _join_keys(shape: Shape) -> list[Key]:
    if isinstance(shape, int):
        return []
    return [*_join_keys(shape.left), *_join_keys(shape.right), *itertools.chain(*shape.equal)]


def _candidate_placements(shape: Shape, inputs: int) -> Iterator[Plan]:
    for place in range(inputs):
        yield {place: None}
    keys = [*dict.fromkeys(_join_keys(shape))][:KEYS_MAX]
    for size in range(2, inputs + 1):
        for chosen in itertools.combinations(keys, size):
            if len({key.input for key in chosen}) == size:
                yield {key.input: key for key in chosen}


def _is_valid_placement(shape: Shape, plan: Plan) -> bool:
    try:
        _partition_keys(shape, plan)
    except InvalidPlacement:
        return False
    return True


def choose_placement(shape: Shape, rows: Sequence[int], staying: set[int], processes: int) -> Plan | None:
    """Returns the placement that moves the fewest rows, or None if one process should run the join. `rows` has each
    input's total size, and `staying` the inputs that cannot move."""

    def transferred_row_count(plan: Plan) -> int:
        return sum(n * (processes if place not in plan else plan[place] is not None) for place, n in enumerate(rows))

    plans = (
        plan for plan in _candidate_placements(shape, len(rows)) if all(plan.get(place, 0) is None for place in staying)
    )
    best = min((plan for plan in plans if _is_valid_placement(shape, plan)), key=transferred_row_count, default=None)
    return best if best is not None and transferred_row_count(best) <= COPIES_MAX * sum(rows) else None
