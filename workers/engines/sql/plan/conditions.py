"""Finds the conditions of a WHERE or ON that an index could serve. Pure.

Invariant: every row that meets the whole clause meets each of them. Whatever is not recognised restricts nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from workers.engines.sql.parse.postgres import Tree, without_text_cast
from workers.engines.sql.plan.bounds import compile_bound, compile_bounds
from workers.engines.sql.plan.expressions import (
    COMPARISONS,
    PLANNED_KEYS_MAX,
    Compiler,
    Compute,
    EvaluationInputs,
    row_comparison,
    row_equalities,
)
from workers.engines.sql.values.ordered_keys import (
    ENCODERS,
    INVALID_TEXT,
    encode_text,
    has_encoded_order,
    value_encoder,
)
from workers.engines.sql.values.scalars import BOOLEAN, TEXT, UnsupportedByPlan, format_value

MIRRORED = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
BEGINS_WITH, NOT_NULL = "begins with", "not null"


def conjuncts(condition: Tree | None) -> list[Tree]:
    if condition is None:
        return []
    if condition.get("BoolExpr", {}).get("boolop") == "AND_EXPR":
        return [term for inner in condition["BoolExpr"]["args"] for term in conjuncts(inner)]
    return [condition]


def alternatives(term: Tree, is_postgres: bool) -> list[Tree]:
    """The branches of OR or of `(a, b) IN (…)`; none for another condition. duckdb's own rows treat NULL as a value."""
    if term.get("BoolExpr", {}).get("boolop") == "OR_EXPR":
        return [branch for inner in term["BoolExpr"]["args"] for branch in alternatives(inner, is_postgres) or [inner]]
    return row_equalities(term) if is_postgres else []


def equality_conditions(condition: Tree | None) -> Iterator[tuple[Tree, Tree, Tree]]:
    """Yields each conjunct with =, IN or = ANY, its tested expression, and the list or array of its values."""
    for term in conjuncts(condition):
        match term.get("A_Expr"):
            case {"kind": kind, "name": [{"String": {"sval": "="}}], "lexpr": left, "rexpr": right}:
                if kind in ("AEXPR_IN", "AEXPR_OP_ANY"):
                    yield term, left, right
                elif kind == "AEXPR_OP":
                    yield from ((term, left, {"List": {"items": [right]}}), (term, right, {"List": {"items": [left]}}))


def tested_column(node: Tree, compiler: Compiler, kind: str = "") -> int:
    """The position of a column, which must have the type if one is given. Raises UnsupportedByPlan."""
    inner = without_text_cast(node)
    place, kind = compiler.column_position(inner), kind or TEXT * (inner is not node)
    if place is None or (kind and (compiler.column_at(place).type != kind or compiler.column_at(place).labels)):
        raise UnsupportedByPlan
    return place


class Equality(NamedTuple):
    """A condition that lists a column's values."""

    values: Compute  # for an ordered index they are encoded, and None stands for IS NULL
    term: Tree


class FixedColumns:
    """The columns whose values a clause lists, either outright or in each of some alternatives."""

    def __init__(
        self, where: Tree | None, is_postgres: bool, find: Callable[[Tree | None], dict[int, Equality]]
    ) -> None:
        """`find` gives the equalities among a condition's conjuncts, by their columns."""
        self._plain = find(where)
        self.places = {*self._plain}
        self._choices = list[tuple[Tree, list[Tree], list[dict[int, Equality]]]]()
        count = 1
        for term in conjuncts(where):
            if 0 < count * len(branches := alternatives(term, is_postgres)) <= PLANNED_KEYS_MAX:
                equalities = [*map(find, branches)]
                if common := {*equalities[0]}.intersection(*equalities) - self.places:
                    self._choices.append((term, branches, [{at: own[at] for at in common} for own in equalities]))
                    self.places |= common
                    count *= len(branches)

    def select(self, places: Sequence[int]) -> tuple[list[list[Compute]], list[Tree]]:
        """The values of these columns in each alternative, and the conjuncts that all rows with such values meet."""
        merged = [self._plain]
        served = [self._plain[place].term for place in places if place in self._plain]
        for term, branches, equalities in self._choices:
            if used := equalities[0].keys() & places:
                merged = [earlier | own for earlier in merged for own in equalities]
                if all(len(conjuncts(branch)) == len(used) for branch in branches):
                    served.append(term)
        return [[own[place].values for place in places] for own in merged], served


class Bound(NamedTuple):
    """A condition that limits a column, or a row of columns. It is never true if the first is NULL."""

    sign: str
    places: list[int]
    values: list[Compute]
    term: Tree | None = None  # the conjunct, unless it must still be tested


class IndexConditions:
    """The conditions on the compiler's table whose values `outer` can compute."""

    def __init__(self, where: Tree | None, compiler: Compiler, outer: Compiler) -> None:
        self._compiler, self._outer = compiler, outer
        self.equalities, self.bounds = dict[int, Equality](), list[Bound]()
        for term, node, others in equality_conditions(where):
            with suppress(UnsupportedByPlan):
                place = tested_column(node, self._compiler)
                self.equalities[place] = Equality(compile_bounds(others, compiler.column_at(place), outer), term)
        for term in conjuncts(where):
            with suppress(UnsupportedByPlan):
                self._add_condition(term)

    def _add_condition(self, term: Tree) -> None:
        match term:
            case {"NullTest": {"arg": node, "nulltesttype": "IS_NULL"}}:
                self.equalities[tested_column(node, self._compiler)] = Equality(lambda _: [None], term)
            case {"NullTest": {"arg": node}}:
                self.bounds.append(Bound(NOT_NULL, [tested_column(node, self._compiler)], [], term))
            case ({"ColumnRef": _} as node) | {"BoolExpr": {"boolop": "NOT_EXPR", "args": [node]}}:
                truth = ENCODERS[BOOLEAN](format_value(node is term))
                self.equalities[tested_column(node, self._compiler, BOOLEAN)] = Equality(lambda _: [truth], term)
            case {"A_Expr": {"lexpr": {"RowExpr": _}}} if self._compiler.dialect.postgres:
                sign, pairs = row_comparison(term)
                self.bounds.append(self._compile_bound(sign[0] + "=", pairs, None))
            case {"A_Expr": {"kind": form, "name": [{"String": {"sval": sign}}], "lexpr": left, "rexpr": right}}:
                self.bounds += self._operator_bounds(form, sign, left, right, term)

    def _operator_bounds(self, form: str, sign: str, left: Tree, right: Tree, term: Tree) -> list[Bound]:
        if form == "AEXPR_BETWEEN":
            low, high = right["List"]["items"]
            return [self._compile_bound(">=", [(left, low)], term), self._compile_bound("<=", [(left, high)], term)]
        if (form, sign) == ("AEXPR_LIKE", "~~"):
            prefix = partial(_encoded_prefix, self._outer.compile_pattern(right))
            return [Bound(BEGINS_WITH, [tested_column(left, self._compiler, TEXT)], [prefix])]
        if form != "AEXPR_OP" or sign not in MIRRORED:
            return []
        with suppress(UnsupportedByPlan):
            return [self._compile_bound(sign, [(left, right)], term)]
        return [self._compile_bound(MIRRORED[sign], [(right, left)], term)]

    def _compile_bound(self, sign: str, pairs: list[tuple[Tree, Tree]], term: Tree | None) -> Bound:
        found = Bound(sign, [], [], term)
        for node, value in pairs:
            found.places.append(place := tested_column(node, self._compiler))
            if not has_encoded_order(column := self._compiler.column_at(place), self._compiler.dialect.postgres):
                raise UnsupportedByPlan
            found.values.append(compile_bound(value, column, self._outer))
        return found


def compile_filter_term(term: Tree, compiler: Compiler) -> Compute:
    """Compiles a conjunct. `(a, b) > (1, 2)` is tested by encodings, which exist for all values that indexes sort."""
    is_row = compiler.table.is_owned and "RowExpr" in term.get("A_Expr", {}).get("lexpr", ())
    if not is_row or not (bounds := IndexConditions(term, compiler, compiler.without_row()).bounds):
        return compiler.compile_condition(term)
    _, places, values, _ = bounds[0]
    compare = COMPARISONS[row_comparison(term)[0]]
    encoders = [value_encoder(compiler.column_at(place)) for place in places]

    def compute(frame: EvaluationInputs) -> bool | None:
        if compute not in frame.cases:
            frame.cases[compute] = {at: value(frame) for at, value in enumerate(values)}
        for place, encode, bound in zip(places, encoders, frame.cases[compute].values(), strict=True):
            if (text := frame.row[place]) is None or bound is None:
                return None
            try:
                if (own := encode(text)) != bound:
                    break
            except INVALID_TEXT:
                raise UnsupportedByPlan from None
        return bool(compare(own, bound))

    return compute


def _encoded_prefix(pattern: Compute, frame: EvaluationInputs) -> bytes | None:
    return None if (found := pattern(frame)) is None else encode_text(found.prefix)[:-2]
