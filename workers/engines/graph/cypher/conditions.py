"""Recognizes the WHERE conditions that an index or a lookup by id can answer."""

from __future__ import annotations

from collections.abc import Iterator, Set
from typing import NamedTuple

from workers.engines.graph.cypher import syntax
from workers.engines.graph.cypher.syntax import Expression, Operation, Property, Variable

_MIRRORED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


class Comparison(NamedTuple):
    """A condition in the form `subject operator value`, whose subject is a variable's id or one of its properties."""

    condition: Expression
    key: str | None  # The property's name, or None if the id is compared.
    operator: str  # IN, STARTS WITH, IS NOT NULL, `=`, or an inequality other than `<>`
    value: Expression

    @property
    def is_equality(self) -> bool:
        return self.operator in ("=", "IN")


def extract_comparisons(condition: Expression, name: str, known: Set[str]) -> Iterator[Comparison]:
    """Yields each way to read a condition as a comparison of variable `name` with an expression of `known`
    variables."""
    if not isinstance(condition, Operation):
        return
    if condition.operator == "OR":
        yield from _or_as_in_list(condition, name, known)
        return
    readings = []
    if condition.operator in (*_MIRRORED, "IN", "STARTS WITH"):
        readings.append((condition.operands[0], condition.operator, condition.operands[1]))
    if condition.operator in _MIRRORED:
        readings.append((condition.operands[1], _MIRRORED[condition.operator], condition.operands[0]))
    for subject, operator, value in readings:
        key = subject.key if isinstance(subject, Property) and subject.subject == Variable(name) else None
        is_subject = key is not None or subject == syntax.Call("id", (Variable(name),))
        if is_subject and syntax.free_variables(value) <= known and not syntax.calls_random_function(value):
            yield Comparison(condition, key, operator, value)


def _or_as_in_list(condition: Operation, name: str, known: Set[str]) -> Iterator[Comparison]:
    """Rewrites `x = a OR x = b` as `x IN [a, b]`."""
    keys, items = set(), list[Expression]()
    for operand in condition.operands:
        found = next(extract_comparisons(operand, name, known), None)
        if found and found.operator == "=":
            items.append(found.value)
        elif found and found.operator == "IN" and isinstance(found.value, syntax.ListLiteral):
            items += found.value.items
        else:
            return
        keys.add(found.key)
    if len(keys) == 1:
        yield Comparison(condition, keys.pop(), "IN", syntax.ListLiteral(tuple(items)))
