"""Cypher's operators, each applied to whole columns of operands. AND and OR, which skip operands, are not here."""

from __future__ import annotations

import functools
import math
import operator
from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import re2

from workers.engines.graph.cypher import dates, values
from workers.engines.graph.cypher.lexer import INTEGER_MAX, INTEGER_MIN
from workers.engines.graph.cypher.runtime import Context
from workers.engines.graph.cypher.values import (
    ANY,
    DOTTED,
    ENTITY,
    KEYED,
    NUMBER,
    TEMPORAL,
    Types,
    equal,
    negate,
    require_types,
    type_mismatch,
)
from workers.engines.graph.model import GraphError, Value
from workers.engines.graph.temporal import Duration

Column = list[Value]


class Signature(NamedTuple):
    """An operator or a function. The caller checks the types of the operands; null is allowed for each."""

    apply: Callable[..., Column]  # Takes the context and one column for each operand.
    operands: tuple[Types, ...]
    result: type | None  # The result's type, or None if it varies.
    optional: int = 0  # How many of the last operands may be left out.


def vectorize(function: Callable[..., Value]) -> Callable[..., Column]:
    """Applies a function to each row of operands. A null operand makes the result null."""

    def apply(context: Context, *columns: Column) -> Column:
        for column in columns:
            if None in column:
                return [None if None in row else function(*row) for row in zip(*columns, strict=True)]
        return list(map(function, *columns))

    return apply


def vectorize_with_size_limit(function: Callable[..., Value]) -> Callable[..., Column]:
    """Like `vectorize`, for a function whose strings or lists can be larger than its operands."""

    def apply(context: Context, *columns: Column) -> Column:
        results: Column = []
        items = characters = 0
        for row in zip(*columns, strict=True):
            results.append(result := None if None in row else function(*row))
            if type(result) is str:
                values.check_character_count(characters := characters + len(result))
            elif type(result) is list:
                values.check_item_count(items := items + len(result))
        return values.check_value_sizes(results) if items else results

    return apply


# Arithmetic.


def check_overflow(number: int | float) -> int | float:
    if type(number) is int and not INTEGER_MIN <= number <= INTEGER_MAX:
        raise GraphError("Integer overflow")
    return number


def with_ieee_semantics(function: Callable[..., Value]) -> Callable[..., float]:
    """Wraps a function of numpy, which gives NaN or infinity where Python's would raise."""

    def apply(*numbers: float) -> float:
        with np.errstate(all="ignore"):
            return float(function(*map(float, numbers)))

    return apply


power = with_ieee_semantics(np.power)


def _add(left: Value, right: Value) -> Value:
    if type(left) in NUMBER and type(right) in NUMBER:
        return check_overflow(left + right)
    if type(left) is list or type(right) is list:
        return (left if type(left) is list else [left]) + (right if type(right) is list else [right])
    if type(left) is dict and type(right) is dict:
        return left | right
    if type(left) is str or type(right) is str:
        require_types((left, right), (str, int, float, bool, *TEMPORAL))
        return values.to_text(left) + values.to_text(right)
    if type(left) in TEMPORAL and type(right) in TEMPORAL:
        moved, duration = (left, right) if type(right) is Duration else (right, left)
        require_types((duration,), (Duration,))
        return moved.plus(duration.months, duration.seconds)
    if type(left) in TEMPORAL:
        raise type_mismatch((Duration,), type(right))
    raise type_mismatch((int, float, str, list), type(right) if type(left) in NUMBER else type(left))


def _subtract(left: Value, right: Value) -> Value:
    if type(left) in NUMBER and type(right) in NUMBER:
        return check_overflow(left - right)
    require_types((right,), NUMBER if type(left) in NUMBER else (Duration,))
    return left.plus(-right.months, -right.seconds)


def _divide(left: Value, right: Value) -> Value:
    if type(left) is float or type(right) is float:
        return left / right if right else with_ieee_semantics(np.divide)(left, right)
    if right == 0:
        raise GraphError("Division by zero")
    quotient = abs(left) // abs(right)
    return check_overflow(quotient if (left < 0) == (right < 0) else -quotient)


def _remainder(left: Value, right: Value) -> Value:
    if type(left) is float or type(right) is float:
        return math.fmod(left, right) if right and math.isfinite(left) else math.nan
    if right == 0:
        raise GraphError("Division by zero")
    return left % abs(right) if left >= 0 else -(-left % abs(right))


# Comparisons.


def _compares_as_python(left: Column, right: Column) -> bool:
    kinds = {*map(type, left), *map(type, right)}
    return kinds == {str} or kinds <= {int, float}


def _equal(context: Context, left: Column, right: Column) -> Column:
    return list(map(operator.eq if len(left) > 4 and _compares_as_python(left, right) else equal, left, right))


def _unequal(context: Context, left: Column, right: Column) -> Column:
    return list(map(negate, _equal(context, left, right)))


def _comparison_operator(test: Callable[[Value, Value], bool]) -> Signature:
    def apply(context: Context, left: Column, right: Column) -> Column:
        if _compares_as_python(left, right):
            return list(map(test, left, right))
        return [pair and test(*pair) for pair in map(values.comparable_pair, left, right)]

    return Signature(apply, (ANY, ANY), bool)


def _is_in_list(context: Context, items: Column, lists: Column) -> Column:
    results: Column = []
    current, members = None, None
    for item, candidates in zip(items, lists, strict=True):
        if candidates is not current:  # Usually all rows have the same list, and one set serves them all.
            current, members = candidates, None
            if candidates and {str, int}.issuperset(map(type, candidates)):
                members = set(candidates)
        if candidates is None:
            results.append(None)
        elif members is not None:
            results.append(None if item is None else type(item) in (str, int, float) and item in members)
        else:
            context.host.check_deadline()
            results.append(values.any_true(equal(item, candidate) for candidate in candidates))
    return results


# Strings.


def _string_predicate(test: Callable[[str, str], bool]) -> Signature:
    def apply(context: Context, left: Column, right: Column) -> Column:
        pairs = zip(left, right, strict=True)
        return [test(text, part) if type(text) is str and type(part) is str else None for text, part in pairs]

    return Signature(apply, (ANY, ANY), bool)


REGEX_WORK_MAX = 1 << 30  # The length of a text times the size of the compiled pattern, which bounds one match.


@functools.lru_cache(maxsize=64)
def _compile_regex(pattern: str) -> Value:
    options = re2.Options()
    options.log_errors = False
    options.max_mem = 1 << 20
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else error.args[0]
        raise GraphError(f"Invalid regular expression: {reason[:100]}") from None


def regex_for(context: Context, pattern: str, text: str) -> Value:
    """Compiles a pattern with RE2, which never backtracks. A match cannot be interrupted, so its work is bounded."""
    context.host.check_deadline()
    regex = _compile_regex(pattern)
    if regex.programsize * len(text) > REGEX_WORK_MAX:
        raise GraphError("The regular expression is too large for a text of this length")
    return regex


def _matches_regex(context: Context, texts: Column, patterns: Column) -> Column:
    test = _string_predicate(lambda text, pattern: regex_for(context, pattern, text).fullmatch(text) is not None)
    return test.apply(context, texts, patterns)


# Properties and subscripts.


def property_values(context: Context, subjects: Column, key: str) -> Column:
    """The value under one key of each map, node or edge, or a component of each date, time or duration."""
    if require_types(subjects, DOTTED).issubset(ENTITY):
        context.check_not_deleted(subjects)
        return context.graph.property_values(subjects, key)
    entities = [subject for subject in subjects if type(subject) in ENTITY]
    stored = iter(property_values(context, entities, key) if entities else ())

    def non_map_property(subject: Value) -> Value:
        return (
            None
            if subject is None
            else next(stored)
            if type(subject) in ENTITY
            else dates.temporal_component(subject, key)
        )

    return [subject.get(key) if type(subject) is dict else non_map_property(subject) for subject in subjects]


def property_maps(context: Context, subjects: Column) -> Column:
    """All properties of each node or edge. Maps and nulls stay as they are."""
    entities = [subject for subject in subjects if type(subject) in ENTITY]
    if not entities:
        return subjects
    context.check_not_deleted(entities)
    stored = iter(context.graph.properties(entities))
    return [next(stored) if type(subject) in ENTITY else subject for subject in subjects]


def _subscript(context: Context, subjects: Column, keys: Column) -> Column:
    results: Column = [None] * len(subjects)
    positions_by_key: dict[str, list[int]] = {}
    for position, (subject, key) in enumerate(zip(subjects, keys, strict=True)):
        if subject is None or key is None:
            continue
        if (type(subject) is list) != (type(key) is int):
            raise type_mismatch((int if type(subject) is list else str,), type(key))
        if type(key) is str:
            positions_by_key.setdefault(key, []).append(position)
        elif -len(subject) <= key < len(subject):
            results[position] = subject[key]
    for key, positions in positions_by_key.items():
        found = property_values(context, [subjects[position] for position in positions], key)
        for position, value in zip(positions, found, strict=True):
            results[position] = value
    return results


def _exclusive_or(*truths: bool) -> bool:
    return sum(truths) % 2 == 1


def exclusive_or(count: int) -> Signature:
    return Signature(vectorize(_exclusive_or), ((bool,),) * count, bool)


OPERATORS: dict[str, Signature] = {
    "+": Signature(vectorize_with_size_limit(_add), (ANY, ANY), None),
    "-": Signature(vectorize(_subtract), ((*NUMBER, *TEMPORAL), (*NUMBER, Duration)), None),
    "*": Signature(vectorize(lambda left, right: check_overflow(left * right)), (NUMBER, NUMBER), None),
    "/": Signature(vectorize(_divide), (NUMBER, NUMBER), None),
    "%": Signature(vectorize(_remainder), (NUMBER, NUMBER), None),
    "^": Signature(vectorize(power), (NUMBER, NUMBER), float),
    "unary -": Signature(vectorize(lambda number: check_overflow(-number)), (NUMBER,), None),
    "unary +": Signature(lambda context, numbers: numbers, (NUMBER,), None),
    "=": Signature(_equal, (ANY, ANY), bool),
    "<>": Signature(_unequal, (ANY, ANY), bool),
    "<": _comparison_operator(operator.lt),
    "<=": _comparison_operator(operator.le),
    ">": _comparison_operator(operator.gt),
    ">=": _comparison_operator(operator.ge),
    "NOT": Signature(vectorize(operator.not_), ((bool,),), bool),
    "IS NULL": Signature(lambda context, column: [value is None for value in column], (ANY,), bool),
    "IS NOT NULL": Signature(lambda context, column: [value is not None for value in column], (ANY,), bool),
    "IN": Signature(_is_in_list, (ANY, (list,)), bool),
    "STARTS WITH": _string_predicate(str.startswith),
    "ENDS WITH": _string_predicate(str.endswith),
    "CONTAINS": _string_predicate(operator.contains),
    "=~": Signature(_matches_regex, (ANY, ANY), bool),
    "[]": Signature(_subscript, ((list, *KEYED), (int, str)), None),
    "[..]": Signature(
        vectorize_with_size_limit(lambda items, low, high: items[low:high]), ((list,), (int,), (int,)), list
    ),
}
