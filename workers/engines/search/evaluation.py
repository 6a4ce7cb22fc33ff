"""Evaluates an expression for all rows of a table at once. Pure.

Invariant: the result is that of the functions in expression.py. Arithmetic, logic and comparisons of numbers run in
numpy; any other function is called once for each distinct combination of its arguments.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from workers.engines.search.expression import COMPARISONS, FUNCTIONS, Expression, Value, compare, numeric_function
from workers.engines.search.table import (
    CodedColumn,
    Column,
    Floats,
    NumberColumn,
    Table,
    column_from_values,
    group_rows,
)

Check = Callable[[], None]  # raises Refused once the query has timed out
CALLS_AT_ONCE = 4096  # function calls between two deadline checks


def _finite_or_nan(values: Floats) -> Floats:
    return np.where(np.isfinite(values), values, math.nan)


ARITHMETIC: dict[str, Callable[[Floats, Floats], Floats]] = {
    "+": np.add,
    "-": np.subtract,
    "*": np.multiply,
    "/": lambda a, b: np.where(b == 0, math.nan, a / b),
    "%": np.fmod,
}
OF_ONE_NUMBER: dict[str, Callable[[Floats], Floats]] = {  # faster forms of FUNCTIONS
    "abs": np.abs,
    "sqrt": np.sqrt,
    "floor": lambda values: _finite_or_nan(np.floor(values)),
    "ceil": lambda values: _finite_or_nan(np.ceil(values)),
    "minute": lambda at: at - at % 60,
    "hour": lambda at: at - at % 3600,
    "day": lambda at: at - at % 86_400,
    "to_number": lambda values: values,
}


def evaluate(expression: Expression, table: Table, check: Check) -> Column:
    check()
    if expression.kind == "constant":
        return CodedColumn(np.zeros(table.size, np.intp), [expression.value])
    if expression.kind == "field":
        return table.column(expression.name)
    arguments = (evaluate(argument, table, check) for argument in expression.arguments)
    with np.errstate(all="ignore"):
        if expression.kind == "call":
            return _evaluate_call(expression.name, [*arguments], table.size, check)
        found = next(arguments)
        for sign, right in zip(expression.signs, arguments, strict=True):
            found = _evaluate_operator(sign, found, right, table.size, check)
        return found


def _evaluate_call(name: str, arguments: list[Column], size: int, check: Check) -> Column:
    first = arguments[0]
    if name == "!":
        return NumberColumn((~first.truth_mask()).astype(np.float64))
    if name == "-":
        return NumberColumn(-first.numbers())
    if name in OF_ONE_NUMBER:
        return NumberColumn(OF_ONE_NUMBER[name](first.numbers()))
    if name == "exists":
        return NumberColumn(first.present_mask().astype(np.float64))
    if name == "case":
        condition = CodedColumn(first.truth_mask().astype(np.intp), [0.0, 1.0])
        if all(map(_is_numeric, arguments[1:])):
            return NumberColumn(np.where(condition.codes, arguments[1].numbers(), arguments[2].numbers()))
        arguments = [condition, *arguments[1:]]
    return _map_distinct_rows(FUNCTIONS[name][2], arguments, size, check)


def _evaluate_operator(sign: str, left: Column, right: Column, size: int, check: Check) -> Column:
    if sign in ("||", "&&"):
        both = np.logical_or if sign == "||" else np.logical_and
        return NumberColumn(both(left.truth_mask(), right.truth_mask()).astype(np.float64))
    if sign in ARITHMETIC:
        return NumberColumn(ARITHMETIC[sign](left.numbers(), right.numbers()))
    if sign == "^":
        return _map_distinct_rows(numeric_function(math.pow), (left, right), size, check)
    if not _is_numeric(left) or not _is_numeric(right):
        return _map_distinct_rows(partial(compare, sign), (left, right), size, check)
    a, b = left.numbers(), right.numbers()
    return NumberColumn(np.where(np.isnan(a) | np.isnan(b), math.nan, COMPARISONS[sign](a, b)))


def _is_numeric(column: Column) -> bool:
    """Whether the column holds only numbers, or is a constant number."""
    if isinstance(column, NumberColumn):
        return True
    return isinstance(column.values, list) and len(column.values) == 1 and isinstance(column.values[0], float)


def _map_distinct_rows(function: Callable[..., Value], arguments: Sequence[Column], size: int, check: Check) -> Column:
    groups, firsts = group_rows((argument.distinct_codes() for argument in arguments), size)
    columns, results = [argument.take(firsts).tolist() for argument in arguments], list[Value]()
    for at in range(0, len(firsts), CALLS_AT_ONCE):
        check()
        results += map(function, *(values[at : at + CALLS_AT_ONCE] for values in columns))
    return column_from_values(results).take(groups)
