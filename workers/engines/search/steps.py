"""The steps of an aggregation, each from a table to a table, and their division among processes. Pure.

Invariant: `split_shard_and_merge_steps` does not change the result. Sorting is stable and groups keep the
order of their first rows, so even ties come out the same wherever a step runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np

from workers.engines.search import reducers
from workers.engines.search.evaluation import Check, evaluate
from workers.engines.search.expression import Expression
from workers.engines.search.reducers import MERGEABLE, Reducer, RowGrouping
from workers.engines.search.table import Column, Floats, NumberColumn, Table, group_rows

INTERNAL = "\0\udcff"  # begins the names of internal columns


@dataclass(frozen=True)
class Apply:
    expression: Expression
    reads: Sequence[str]
    name: str

    def run(self, table: Table, check: Check) -> Table:
        return table.with_columns({self.name: evaluate(self.expression, table, check)})


@dataclass(frozen=True)
class Filter:
    expression: Expression
    reads: Sequence[str]

    def run(self, table: Table, check: Check) -> Table:
        return table.take(np.flatnonzero(evaluate(self.expression, table, check).truth_mask()))


@dataclass(frozen=True)
class Limit:
    first: int
    end: int
    reads: Sequence[str] = ()

    def run(self, table: Table, check: Check) -> Table:
        return table.take(np.arange(self.first, min(self.end, table.size)))


@dataclass(frozen=True)
class KeepColumns:
    """Drops the columns that no later step reads."""

    reads: Sequence[str]

    def run(self, table: Table, check: Check) -> Table:
        return table.select_columns(self.reads)


@dataclass(frozen=True)
class Sort:
    """The SORTBY step. Rows without a value come last in both directions."""

    reads: Sequence[str]
    down: Sequence[bool]
    most: int
    caseless: frozenset[str] = frozenset()

    def run(self, table: Table, check: Check) -> Table:
        rows, keys = np.arange(table.size), list[Floats]()
        for name, down in zip(self.reads, self.down, strict=True):
            check()
            column = table.column(name)
            ranks = (column.take(rows) if keys else column).sort_ranks(name in self.caseless)
            ranks = -ranks if down else ranks
            if not keys and self.most < table.size:  # the first key rules most rows out
                rows = np.flatnonzero(~(ranks > np.partition(ranks, self.most)[self.most]))
                ranks = ranks[rows]
            keys.append(ranks)
        return table.take((rows[np.lexsort(keys[::-1])] if keys else rows)[: self.most])


@dataclass(frozen=True)
class Group:
    """The GROUPBY step. A row whose key is a list belongs to the group of each element. The phase `part` gives the
    reducers' states instead of their results, and the phase `merge` takes such states."""

    keys: Sequence[str]
    reducers: Sequence[Reducer]
    phase: Literal["whole", "part", "merge"] = "whole"

    @property
    def reads(self) -> Sequence[str]:
        return [*(name for reducer in self.reducers for name in reducer.input_fields), *self.keys]

    def _state_names(self, at: int) -> list[str]:
        return [f"{INTERNAL}{at}.{part}" for part in range(MERGEABLE[self.reducers[at].kind])]

    def run(self, table: Table, check: Check) -> Table:
        table, keys = table if self.phase == "merge" else table.select_columns(self.reads), Table(table.size, {})
        for name in self.keys:
            rows, elements = reducers.unnest_lists(table.column(name), table.size)
            if len(rows) > table.size:
                table, keys = table.take(rows), keys.take(rows)
            keys = keys.with_columns({name: elements})
        numbers, firsts = group_rows((key.distinct_codes() for key in keys.columns.values()), table.size)
        groups, made = RowGrouping(numbers, len(firsts)), dict[str, Column]()
        for at, reducer in enumerate(self.reducers):
            check()
            if self.phase == "whole":
                made[reducer.label] = reducers.reduce_groups(reducer, table, groups)
            elif self.phase == "part":
                made |= zip(
                    self._state_names(at),
                    map(NumberColumn, reducers.partial_state(reducer, table, groups)),
                    strict=True,
                )
            else:
                states = [table.column(name).numbers() for name in self._state_names(at)]
                made[reducer.label] = reducers.finalize_state(reducer, reducers.merge_states(reducer, states, groups))
        return keys.take(firsts).with_columns(made)


Step = Apply | Filter | Limit | KeepColumns | Sort | Group


def run_steps(steps: Sequence[Step], table: Table, check: Check) -> Table:
    with np.errstate(all="ignore"):
        for step in steps:
            check()
            table = step.run(table, check)
    return table


def split_shard_and_merge_steps(steps: Sequence[Step], count: int) -> tuple[list[Step], list[Step]]:
    """The steps that each process runs on its own rows, and those that run on all of their results. Only the first
    `count` steps may run in each process."""
    for at, step in enumerate(steps[:count]):
        before, rest = steps[:at], steps[at:]
        if isinstance(step, Sort):
            return [*before, step], [*rest]
        if isinstance(step, Limit):
            return [*before, Limit(0, step.end)], [*rest]
        if isinstance(step, Group) and all(reducer.kind in MERGEABLE for reducer in step.reducers):
            return [*before, replace(step, phase="part")], [replace(step, phase="merge"), *rest[1:]]
        if isinstance(step, Group):
            return [*before, KeepColumns(step.reads)], [*rest]
    return [*steps[:count]], [*steps[count:]]
