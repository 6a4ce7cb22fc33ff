"""The ways in which indexes can find the rows of a WHERE or ON. Pure.

Invariant: a row matches if it belongs to one of a search's entries or ranges, and passes its filter. Constructors and
methods raise UnsupportedByPlan.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from workers.engines.sql.parse.postgres import Tree
from workers.engines.sql.plan.by_index import evaluate_rows
from workers.engines.sql.plan.conditions import (
    BEGINS_WITH,
    NOT_NULL,
    Bound,
    Equality,
    FixedColumns,
    IndexConditions,
    compile_filter_term,
    conjuncts,
    equality_conditions,
)
from workers.engines.sql.plan.expressions import PLANNED_KEYS_MAX, Compiler, EvaluationInputs, compile_and_or
from workers.engines.sql.plan.index_choice import IndexChoice
from workers.engines.sql.schema.table import INTEGERS, Direction, Index
from workers.engines.sql.values.ordered_keys import (
    VALUE,
    KeyRange,
    OrderedIndex,
    directed,
    has_encoded_order,
    successor,
)
from workers.engines.sql.values.scalars import DOUBLE, UnsupportedByPlan
from workers.engines.sql.values.storing import Texts

Order = tuple[tuple[int, Direction], ...]  # the positions of the columns of ORDER BY

NO_SEARCH = "a condition is not simple, or needs several indexes"
SEARCHES_MAX = 3  # so many indexes are tried before the table is scanned


class Clause(NamedTuple):
    """A WHERE or ON. Of joined tables, the first is searched."""

    where: Tree | None
    compiler: Compiler
    outer: Compiler  # has the tables whose columns may give the values
    is_loose: bool = False  # further rows do no harm, so there is no filter

    def key_equalities(self, condition: Tree | None) -> dict[int, Equality]:
        """The equalities with values from which the names of keys follow."""
        equalities = dict[int, Equality]()
        for term, node, others in equality_conditions(condition):
            if (place := self.compiler.column_position(node)) is not None:
                with suppress(UnsupportedByPlan):
                    kind, _, column, _ = self.compiler.compile(node)
                    if kind != DOUBLE:
                        equalities[place] = Equality(self.outer.compile_elements(others, kind, column), term)
        return equalities

    def encoded_equalities(self, condition: Tree | None) -> dict[int, Equality]:
        return IndexConditions(condition, self.compiler, self.outer).equalities


class FilteredSearch:
    """The conditions that an index leaves to be tested."""

    def __init__(self, clause: Clause, served: Iterable[Tree | None]) -> None:
        self.table, known = clause.compiler.table, {*map(id, served)}
        rest = [term for term in conjuncts(clause.where) if id(term) not in known and not clause.is_loose]
        tests = [compile_filter_term(term, clause.compiler) for term in rest]
        self.filter = compile_and_or(False, tests).compute if tests else None

    def filter_rows(self, frame: EvaluationInputs, rows: Mapping[str, Texts]) -> dict[str, Texts]:
        if self.filter is None:
            return dict(rows)
        truths = evaluate_rows(self.filter, frame, [*rows.items()], len(self.table.columns))
        return dict(itertools.compress(rows.items(), truths))


class IndexSearch(FilteredSearch):
    """Finds rows by `key`, or by the values of all columns of an index that is unique or has no order."""

    rank = (1,)  # above that of any range

    def __init__(self, clause: Clause) -> None:
        fixed = FixedColumns(clause.where, clause.compiler.dialect.postgres, clause.key_equalities)
        self._choice = choice = IndexChoice(clause.compiler.table, fixed.places)
        if choice.index and choice.index.is_ordered and not choice.index.is_unique:
            raise UnsupportedByPlan
        self._alternatives, served = fixed.select(choice.places)
        super().__init__(clause, served)
        self.index, self.entry_of, self.names_rows = choice.index, choice.entry_of, choice.names_rows
        is_one_list = self.index is not None and len(self._alternatives) == len(choice.places) == 1
        self._has_integer_keys = is_one_list and self.table.columns[choice.places[0]].type in INTEGERS

    def index_entry_keys(self, frame: EvaluationInputs) -> list[str]:
        """The keys of the index's entries, which for a primary key are those of the rows."""
        if self._has_integer_keys and self.entry_of is not None:
            integers = self._alternatives[0][0](frame)
            if len(integers) <= PLANNED_KEYS_MAX and None not in integers:
                return self.entry_of.keys_of_integers(integers)
        keys = list[str]()
        for values in self._alternatives:
            keys += self._choice.keys([compute(frame) for compute in values], PLANNED_KEYS_MAX - len(keys))
        return keys if len(self._alternatives) == 1 else [*dict.fromkeys(keys)]


class RangeSearch(FilteredSearch):
    """Finds rows in an ordered index, by the values of its first columns and a range of the next."""

    def __init__(
        self, clause: Clause, index: Index, columns: FixedColumns, bounds: list[Bound], order: Order | None
    ) -> None:
        """`order` is None unless only the first rows are needed."""
        self.index, self.layout = index, OrderedIndex(clause.compiler.table, index)
        fixed = [*itertools.takewhile(columns.places.__contains__, self.layout.places)]
        self._alternatives, served = columns.select(fixed)
        self._free = [*zip(self.layout.places, self.layout.directions, strict=True)][len(fixed) :]
        self._bounds = [one for one in bounds if self._free and one.places[0] == self._free[0][0]]
        super().__init__(clause, [*served, *(one.term for one in self._bounds)])
        self.backwards = self._splits_nulls = False
        self._own_order = tuple(
            itertools.takewhile(
                lambda one: has_encoded_order(self.table.columns[one[0]], clause.compiler.dialect.postgres), self._free
            )
        )
        wanted = [one for one in order or () if one[0] not in fixed]
        matched = self._match_order(wanted, clause.compiler.dialect.postgres)
        self.is_sorted = order is not None and (matched > 0 or not wanted)  # the first rows of each range suffice
        self.has_ties = matched < len(wanted)  # further columns sort the rows that are equal in `sorted_columns`
        self.sorted_columns = len(fixed) + matched
        is_limited = any(one.sign != NOT_NULL for one in self._bounds)
        if not (fixed or self._bounds or matched or (self.is_sorted and self.filter is None)):
            raise UnsupportedByPlan
        self.rank = 0, len(fixed), is_limited, self.is_sorted, matched, -len(index.columns)

    def _match_order(self, wanted: list[tuple[int, Direction]], is_postgres: bool) -> int:
        """Chooses the direction, and returns how many columns of ORDER BY the index then sorts."""
        for at, ((place, asked), (own, stored)) in enumerate(zip(wanted, self._free, strict=False)):
            if place != own or not has_encoded_order(column := self.table.columns[place], is_postgres):
                return at
            backwards = asked.descends != stored.descends
            nulls_agree = column.not_null or (asked.nulls_first != stored.nulls_first) == backwards
            if not at:
                self.backwards, self._splits_nulls = backwards, not (nulls_agree or self._bounds)
            elif backwards != self.backwards or not nulls_agree:
                return at
        return min(len(wanted), len(self._free))

    def gives_order(self, order: Order) -> bool:
        """Whether the entries of one range come in the query's order."""
        return not self.has_ties if self.is_sorted else order == self._own_order[: len(order)]

    def ranges(self, frame: EvaluationInputs) -> list[KeyRange]:
        """Disjoint ranges of sort keys."""
        combinations = dict[tuple[bytes | None, ...], None]()
        for computes in self._alternatives:
            values = [dict.fromkeys(compute(frame)) for compute in computes]
            if len(combinations) + math.prod(map(len, values)) > PLANNED_KEYS_MAX:
                raise UnsupportedByPlan
            combinations |= dict.fromkeys(itertools.product(*values))
        whole = [*map(self.layout.range_of, combinations)]
        ends = self._free_ranges(frame)
        if ends is None:
            return whole
        return [KeyRange(one.buckets, one.low + low, one.low + high) for one in whole for low, high in ends]

    def _free_ranges(self, frame: EvaluationInputs) -> list[tuple[bytes, bytes]] | None:
        """The ranges of what follows the fixed columns in a sort key, or None for all."""
        if not (self._bounds or self._splits_nulls):
            return None
        low, high, direction = VALUE, successor(VALUE), self._free[0][1]
        if self._splits_nulls:
            return [(low, high), (null := directed(None, direction), successor(null))]
        for sign, places, computes, _ in (one for one in self._bounds if one.values):
            key = b""
            for place, value, (own, stored) in zip(places, [one(frame) for one in computes], self._free, strict=False):
                if value is None or place != own or stored.descends != direction.descends:
                    break
                key += directed(value, stored)
            if not key:
                high = low
            elif sign == BEGINS_WITH:
                low, high = max(low, key), min(high, successor(key))
            elif sign.startswith(">") != direction.descends:
                low = max(low, key if "=" in sign else successor(key))
            else:
                high = min(high, successor(key) if "=" in sign else key)
        return [(low, high)] * (low < high)


Search = IndexSearch | RangeSearch


def plan_searches(clause: Clause, order: Order | None = None) -> list[Search]:
    """The searches to try, with the most promising first. Tables have no statistics, so one may find too many rows."""
    found, ranges = list[Search](), list[RangeSearch]()
    with suppress(UnsupportedByPlan):
        found.append(IndexSearch(clause))
    if indexes := [index for index in clause.compiler.table.indexes if index.is_ordered]:
        fixed = FixedColumns(clause.where, clause.compiler.dialect.postgres, clause.encoded_equalities)
        bounds = IndexConditions(clause.where, clause.compiler, clause.outer).bounds
        for index in indexes:
            with suppress(UnsupportedByPlan):
                ranges.append(RangeSearch(clause, index, fixed, bounds, order))
    ranges.sort(key=lambda one: one.rank, reverse=True)
    found += ranges
    if not found:
        raise UnsupportedByPlan(NO_SEARCH)
    return found[:SEARCHES_MAX]
