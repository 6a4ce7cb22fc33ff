"""What Cypher says about values: their types, equality, order, and which of them can be properties.

Python's own equality is not Cypher's: there `true` equals 1, a node equals its id, and nothing is unknown. Cypher's
logic has three values, and None is the third.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Hashable, Iterable, Sequence
from itertools import chain, repeat
from types import NoneType

import numpy as np

from workers.engines.graph import temporal
from workers.engines.graph.model import Edge, GraphError, Node, Path, Value, Vector

NESTING_MAX = 64  # The maximum depth of nested lists and maps.
ITEMS_MAX = 1 << 24  # The limit on list and map items that one expression builds for one batch of rows.
CHARACTERS_MAX = 1 << 28  # The limit on string characters that one expression builds for one batch of rows.

Types = tuple[type, ...]
NUMBER: Types = (int, float)
ENTITY: Types = (Node, Edge)
KEYED: Types = (dict, Node, Edge)
TEMPORAL: Types = temporal.TYPES
DOTTED: Types = (*KEYED, *TEMPORAL)  # What `.key` can be applied to.

# The types' names, in the ascending order of ORDER BY. Integers and floats sort together, and NaN after them.
TYPE_NAMES: dict[type, str] = {
    dict: "Map",
    Node: "Node",
    Edge: "Edge",
    list: "List",
    Path: "Path",
    Vector: "Vectorf32",
    temporal.DateTime: "Datetime",
    temporal.Date: "Date",
    temporal.Time: "Time",
    temporal.Duration: "Duration",
    str: "String",
    bool: "Boolean",
    int: "Integer",
    float: "Float",
    NoneType: "Null",
}
ANY: Types = tuple(TYPE_NAMES)
_RANKS = {kind: rank for rank, kind in enumerate(TYPE_NAMES)}
_NAN_RANK = _RANKS[float]
_RANKS[float] = _RANKS[int]
_ORDERED = frozenset((int, float, str, bool, *TEMPORAL))
_OWN_KEYS = frozenset((str, int, NoneType, Edge))
_CONTAINERS = frozenset((list, dict))
_STORABLE = frozenset((bool, int, float, str, Vector, *TEMPORAL))


def type_mismatch(expected: Iterable[type], found: type) -> GraphError:
    names = [TYPE_NAMES[kind] for kind in expected]
    listed = names[0] if len(names) == 1 else f"{', '.join(names[:-1])} or {names[-1]}"
    return GraphError(f"Type mismatch: expected {listed} but was {TYPE_NAMES[found]}")


def require_types(values: Iterable[Value], expected: Types) -> set[type]:
    """Raises unless each value is null or has an expected type. Returns the types that occur."""
    found = set(map(type, values))
    for kind in found:
        if kind not in expected and kind is not NoneType:
            raise type_mismatch(expected, kind)
    return found


def equal(left: Value, right: Value) -> bool | None:
    kind = type(left)
    if left is None or right is None:
        return None
    if kind is not type(right):
        return kind in NUMBER and type(right) in NUMBER and bool(left == right)
    if kind is list:
        return len(left) == len(right) and all_true(map(equal, left, right))
    if kind is dict:
        return left.keys() == right.keys() and all_true(equal(item, right[key]) for key, item in left.items())
    return bool(left == right)


def all_true(truths: Iterable[bool | None]) -> bool | None:
    result: bool | None = True
    for truth in truths:
        if truth is False:
            return False
        if truth is None:
            result = None
    return result


def any_true(truths: Iterable[bool | None]) -> bool | None:
    return negate(all_true(map(negate, truths)))


def negate(truth: bool | None) -> bool | None:
    return None if truth is None else not truth


def comparable_pair(left: Value, right: Value) -> tuple[Value, Value] | None:
    """Returns two values that Python's `<` orders as Cypher's orders these, or None if the order is unknown."""
    if _RANKS[type(left)] != _RANKS[type(right)]:
        return None
    if type(left) is list:
        for one, other in zip(left, right, strict=False):
            if not equal(one, other):
                return comparable_pair(one, other)
        return len(left), len(right)
    return (left, right) if type(left) in _ORDERED else None


def order_key(value: Value) -> tuple[int, Value]:
    """The key by which ORDER BY sorts. Values with equal keys are also one value for DISTINCT and for grouping."""
    kind = type(value)
    if kind is list:
        return _RANKS[list], tuple(map(order_key, value))
    if kind is dict:
        return _RANKS[dict], tuple(sorted((key, order_key(item)) for key, item in value.items()))
    if kind is float and math.isnan(value):
        return _NAN_RANK, 0
    return _RANKS[kind], 0 if value is None else value


def order_keys(values: list[Value]) -> list[Value]:
    """Sort keys that are comparable within this list only."""
    kinds = set(map(type, values))
    if kinds == {str} or kinds == {int} or (kinds <= {int, float} and not any(map(math.isnan, values))):
        return values
    return list(map(order_key, values))


def distinct_keys(values: list[Value]) -> Sequence[Hashable]:
    """Returns hashable keys that are equal where DISTINCT considers the values equal."""
    kinds = set(map(type, values))
    if kinds <= _OWN_KEYS:
        return values
    if kinds == {Node}:
        return list(zip(repeat(_RANKS[Node]), values))  # What `order_key` gives, without a call for each.
    return [
        value if type(value) in _OWN_KEYS or (type(value) is float and not math.isnan(value)) else order_key(value)
        for value in values
    ]


def check_value_sizes(values: list[Value]) -> list[Value]:
    """Returns the values, unless their lists and maps are too large or too deep.

    Every expression that builds lists or maps passes them through here. Without that, a few steps that each double a
    value would make one that no comparison and no reply could ever finish with.
    """
    level: Collection[Value] = [value for value in values if type(value) in _CONTAINERS]
    items = 0
    for _ in range(NESTING_MAX + 1):
        if not level:
            return values
        items += sum(map(len, level))
        check_item_count(items)
        contents = [container.values() if type(container) is dict else container for container in level]
        if _CONTAINERS.isdisjoint(map(type, chain.from_iterable(contents))):
            return values
        level = [item for item in chain.from_iterable(contents) if type(item) in _CONTAINERS]
    raise GraphError(f"A value is nested more than {NESTING_MAX} levels deep")


def check_item_count(count: int) -> None:
    if count > ITEMS_MAX:
        raise GraphError(f"An expression builds lists of more than {ITEMS_MAX} items")


def check_character_count(count: int) -> None:
    if count > CHARACTERS_MAX:
        raise GraphError(f"An expression builds strings of more than {CHARACTERS_MAX} characters")


def is_storable_as_property(value: Value) -> bool:
    if type(value) is list:
        return _STORABLE.issuperset(map(type, value)) or all(map(is_storable_as_property, value))
    return type(value) in _STORABLE


def check_properties(values: Iterable[Value]) -> None:
    for value in values:
        if type(value) not in _STORABLE and value is not None and not is_storable_as_property(value):
            raise GraphError("Property values can only be of primitive types or arrays of primitive types")


def make_vector(numbers: list[Value]) -> Vector:
    if NoneType in require_types(numbers, NUMBER):
        raise type_mismatch(NUMBER, NoneType)
    with np.errstate(over="ignore"):
        array = np.array(numbers, "<f4")
    if not np.isfinite(array).all():
        raise GraphError("The elements of a vector must be finite 32-bit floats")
    return Vector(array.tobytes())


def to_text(value: bool | int | float | str | temporal.Temporal) -> str:
    if type(value) is bool:
        return "true" if value else "false"
    if type(value) is float and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    return str(value)
