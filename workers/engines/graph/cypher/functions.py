"""Cypher's scalar functions, by their names in lower case. Unless it says otherwise, a null argument gives null."""

from __future__ import annotations

import decimal
import math
import re
import uuid
from collections.abc import Callable
from types import NoneType

import numpy as np

from workers.engines.graph.cypher import dates, values
from workers.engines.graph.cypher.lexer import INTEGER_MAX, INTEGER_MIN
from workers.engines.graph.cypher.operations import (
    Column,
    Signature,
    check_overflow,
    power,
    property_maps,
    regex_for,
    vectorize,
    vectorize_with_size_limit,
    with_ieee_semantics,
)
from workers.engines.graph.cypher.runtime import Context
from workers.engines.graph.cypher.values import ANY, ENTITY, KEYED, NUMBER, TEMPORAL, Types
from workers.engines.graph.model import Direction, Edge, GraphError, Node, Path, Value, Vector
from workers.engines.graph.temporal import EPOCH, Date, DateTime, Duration, Instant, Time, add_duration

_TEXT: Types = (str,)
_LIST: Types = (list,)
_INTEGER: Types = (int,)
_SCALAR: Types = (str, int, float, bool)
_WHOLE_NUMBER = re.compile(r"[-+]?[0-9]{1,30}")
_REAL_NUMBER = re.compile(r"[-+]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][-+]?[0-9]++)?|Infinity)|NaN")


# Nodes and edges.


def node_labels(context: Context, nodes: Column) -> Column:
    present = [node for node in nodes if node is not None]
    context.check_not_deleted(present)
    found = iter(context.graph.labels(present))
    return [None if node is None else list(next(found)) for node in nodes]


def _edge_type_names(context: Context, edges: Column) -> Column:
    names = context.graph.type_names()
    return [None if edge is None else names[edge.type] for edge in edges]


def _property_keys(context: Context, subjects: Column) -> Column:
    return [None if entries is None else list(entries) for entries in property_maps(context, subjects)]


def _has_labels(context: Context, nodes: Column, wanted: Column) -> Column:
    test = vectorize(lambda labels, names: all(name in labels for name in names))
    return test(context, node_labels(context, nodes), wanted)


def _degree_function(direction: Direction) -> Signature:
    def apply(context: Context, nodes: Column, types: Column | None = None) -> Column:
        if types is None:
            found = iter(context.graph.degrees([node for node in nodes if node is not None], direction))
            return [None if node is None else next(found) for node in nodes]

        def degree(node: Node, names: str | list[Value]) -> int:
            names = [names] if isinstance(names, str) else names
            values.require_types(names, _TEXT)
            return len(context.graph.neighbours([node], direction, names)[0])

        return vectorize(degree)(context, nodes, types)

    return Signature(apply, ((Node,), (str, list)), int, optional=1)


# Conversions. A string that does not spell a value of the type gives null.


def _to_float(value: Value) -> float | None:
    return None if type(value) is str and not _REAL_NUMBER.fullmatch(value.strip()) else float(value)


def _to_integer(value: Value) -> int | None:
    if type(value) is str:
        value = int(value) if _WHOLE_NUMBER.fullmatch(value.strip()) else _to_float(value)
    if value is None or not math.isfinite(value):
        return None
    if not INTEGER_MIN <= value <= INTEGER_MAX:
        raise GraphError("Integer overflow")
    return int(value)


def _to_boolean(value: Value) -> bool | None:
    return {"true": True, "false": False}.get(value.strip().lower()) if type(value) is str else bool(value)


def _conversion_functions(
    name: str, convert: Callable[[Value], Value], accepted: Types, result: type
) -> dict[str, Signature]:
    def or_null(value: Value) -> Value:
        return convert(value) if type(value) in accepted else None

    return {
        name: Signature(vectorize(convert), (accepted,), result),
        f"{name}ornull": Signature(vectorize(or_null), (ANY,), result),
        f"{name}list": Signature(vectorize_with_size_limit(lambda items: list(map(or_null, items))), (_LIST,), list),
    }


# Lists and strings.


def integer_range(first: int, last: int, step: int = 1) -> range:
    if step == 0:
        raise GraphError("The step of range() must not be 0")
    return range(first, last + (1 if step > 0 else -1), step)


def _range(first: int, last: int, step: int = 1) -> list[int]:
    numbers = integer_range(first, last, step)
    values.check_item_count((last - first) // step + 1)
    return list(numbers)


def _require_non_negative(number: int) -> int:
    if number < 0:
        raise GraphError("A position or length in a string must be a non-negative integer")
    return number


def _substring(text: str, start: int, length: int = INTEGER_MAX) -> str:
    return text[_require_non_negative(start) : start + _require_non_negative(length)]


def _replace_substring(text: str, old: str, new: str) -> str:
    values.check_character_count(len(text) + text.count(old) * (len(new) - len(old)))
    return text.replace(old, new)


def _split_string(text: str, separator: str) -> list[str]:
    values.check_item_count(text.count(separator))
    return text.split(separator) if separator else list(text)


def _join_strings(texts: list[Value], separator: str = "") -> str:
    if NoneType in values.require_types(texts, _TEXT):
        raise values.type_mismatch(_TEXT, NoneType)
    values.check_character_count(sum(map(len, texts)) + len(texts) * len(separator))
    return separator.join(texts)


def _match_regex(context: Context, texts: Column, patterns: Column) -> Column:
    def matches(text: str, pattern: str) -> list[list[str]]:
        found = []
        for match in regex_for(context, pattern, text).finditer(text):
            context.host.check_deadline()
            found.append([match.group(0), *(group for group in match.groups() if group is not None)])
            context.check_row_limit(len(found))
        return found

    return vectorize_with_size_limit(matches)(context, texts, patterns)


def _deduplicate_list(items: list[Value]) -> list[Value]:
    firsts: dict[object, Value] = {}
    for key, item in zip(values.distinct_keys(items), items, strict=True):
        firsts.setdefault(key, item)
    return list(firsts.values())


def _sort_list(items: list[Value], ascending: bool = True) -> list[Value]:
    return sorted(items, key=values.order_key, reverse=not ascending)


# Numbers and vectors.


def _round(number: float, digits: int = 0) -> float:
    """Rounds halves away from zero, as the number is written in decimal."""
    if not math.isfinite(number) or digits > 340:
        return float(number)
    exact = decimal.Context(prec=700, rounding=decimal.ROUND_HALF_UP)
    return float(exact.quantize(decimal.Decimal(repr(number)), decimal.Decimal(f"1e{-max(digits, -340)}")))


def _decode_vector_pair(left: Vector, right: Vector) -> tuple[Value, Value]:
    if len(left) != len(right):
        raise GraphError(f"Vector dimension mismatch, expected {len(left) // 4} but got {len(right) // 4}")
    return np.frombuffer(left, "<f4").astype(float), np.frombuffer(right, "<f4").astype(float)


def _cosine_distance(left: Vector, right: Vector) -> float:
    one, other = _decode_vector_pair(left, right)
    lengths = math.sqrt(one.dot(one) * other.dot(other))
    return 1 - float(one.dot(other)) / lengths if lengths else math.nan


def _euclidean_distance(left: Vector, right: Vector) -> float:
    one, other = _decode_vector_pair(left, right)
    difference = one - other
    return math.sqrt(difference.dot(difference))


def _to_vector(value: Value) -> Value:
    return value if type(value) is Vector else values.make_vector(value)


def _float_function(function: Callable[..., Value], operands: int = 1) -> Signature:
    return Signature(vectorize(with_ieee_semantics(function)), (NUMBER,) * operands, float)


def _string_function(function: Callable[[str], str]) -> Signature:
    return Signature(vectorize_with_size_limit(function), (_TEXT,), str)


FUNCTIONS: dict[str, Signature] = {
    "id": Signature(vectorize(lambda entity: int(entity) if type(entity) is Node else entity.id), (ENTITY,), int),
    "labels": Signature(node_labels, ((Node,),), list),
    "haslabels": Signature(_has_labels, ((Node,), _LIST), bool),
    "type": Signature(_edge_type_names, ((Edge,),), str),
    "properties": Signature(property_maps, (KEYED,), dict),
    "keys": Signature(_property_keys, (KEYED,), list),
    "startnode": Signature(vectorize(lambda edge: Node(edge.source)), ((Edge,),), Node),
    "endnode": Signature(vectorize(lambda edge: Node(edge.target)), ((Edge,),), Node),
    "indegree": _degree_function(Direction.IN),
    "outdegree": _degree_function(Direction.OUT),
    "nodes": Signature(vectorize(lambda path: list(path.nodes)), ((Path,),), list),
    "relationships": Signature(vectorize(lambda path: list(path.edges)), ((Path,),), list),
    "length": Signature(vectorize(lambda path: len(path.edges)), ((Path,),), int),
    "typeof": Signature(lambda context, column: [values.TYPE_NAMES[type(value)] for value in column], (ANY,), str),
    **_conversion_functions("tointeger", _to_integer, _SCALAR, int),
    **_conversion_functions("tofloat", _to_float, (str, int, float), float),
    **_conversion_functions("toboolean", _to_boolean, (str, bool, int), bool),
    **_conversion_functions("tostring", values.to_text, (*_SCALAR, *TEMPORAL), str),
    "size": Signature(vectorize(len), ((list, str),), int),
    "isempty": Signature(vectorize(lambda value: not value), ((list, str, dict),), bool),
    "head": Signature(vectorize(lambda items: items[0] if items else None), (_LIST,), None),
    "last": Signature(vectorize(lambda items: items[-1] if items else None), (_LIST,), None),
    "tail": Signature(vectorize_with_size_limit(lambda items: items[1:]), (_LIST,), list),
    "reverse": Signature(vectorize_with_size_limit(lambda items: items[::-1]), ((list, str),), None),
    "range": Signature(vectorize_with_size_limit(_range), (_INTEGER,) * 3, list, optional=1),
    "list.dedup": Signature(vectorize_with_size_limit(_deduplicate_list), (_LIST,), list),
    "list.sort": Signature(vectorize_with_size_limit(_sort_list), (_LIST, (bool,)), list, optional=1),
    "tolower": _string_function(str.lower),
    "toupper": _string_function(str.upper),
    "trim": _string_function(str.strip),
    "ltrim": _string_function(str.lstrip),
    "rtrim": _string_function(str.rstrip),
    "left": Signature(
        vectorize_with_size_limit(lambda text, count: text[: _require_non_negative(count)]), (_TEXT, _INTEGER), str
    ),
    "right": Signature(
        vectorize_with_size_limit(lambda text, count: text[max(len(text) - _require_non_negative(count), 0) :]),
        (_TEXT, _INTEGER),
        str,
    ),
    "substring": Signature(vectorize_with_size_limit(_substring), (_TEXT, _INTEGER, _INTEGER), str, optional=1),
    "replace": Signature(vectorize_with_size_limit(_replace_substring), (_TEXT,) * 3, str),
    "split": Signature(vectorize_with_size_limit(_split_string), (_TEXT, _TEXT), list),
    "string.join": Signature(vectorize_with_size_limit(_join_strings), (_LIST, _TEXT), str, optional=1),
    "string.matchregex": Signature(_match_regex, (_TEXT, _TEXT), list),
    "abs": Signature(vectorize(lambda number: check_overflow(abs(number))), (NUMBER,), None),
    "sign": Signature(vectorize(lambda number: (number > 0) - (number < 0)), (NUMBER,), int),
    "round": Signature(vectorize(_round), (NUMBER, _INTEGER), float, optional=1),
    "isnan": Signature(vectorize(math.isnan), (NUMBER,), bool),
    "pow": Signature(vectorize(power), (NUMBER, NUMBER), float),
    **{name: _float_function(getattr(np, name)) for name in ("ceil", "floor", "sqrt", "exp", "log", "log10")},
    **{name: _float_function(getattr(np, name)) for name in ("sin", "cos", "tan", "degrees", "radians")},
    "asin": _float_function(np.arcsin),
    "acos": _float_function(np.arccos),
    "atan": _float_function(np.arctan),
    "atan2": _float_function(np.arctan2, 2),
    "cot": _float_function(lambda angle: 1 / np.tan(angle)),
    "haversin": _float_function(lambda angle: (1 - np.cos(angle)) / 2),
    "date": Signature(vectorize(dates.temporal_constructor(Date)), ((str, dict, Date, DateTime),), Date),
    "localtime": Signature(vectorize(dates.temporal_constructor(Time)), ((str, dict, Time, DateTime),), Time),
    "localdatetime": Signature(
        vectorize(dates.temporal_constructor(DateTime)), ((str, dict, Date, DateTime),), DateTime
    ),
    "duration": Signature(vectorize(dates.temporal_constructor(Duration)), ((str, dict),), Duration),
    "vecf32": Signature(vectorize(_to_vector), ((list, Vector),), Vector),
    "vec.cosinedistance": Signature(vectorize(_cosine_distance), ((Vector,), (Vector,)), float),
    "vec.euclideandistance": Signature(vectorize(_euclidean_distance), ((Vector,), (Vector,)), float),
}


def _timestamp(context: Context) -> int:
    if context.started_ms is None:
        context.started_ms = context.host.now_ms()
    return context.started_ms


def _now(kind: type[Instant]) -> tuple[Callable[[Context], Value], type]:
    return lambda context: kind.from_datetime(add_duration(EPOCH, 0, _timestamp(context) // 1000)), kind


def _random_uuid(context: Context) -> str:
    words = [int(context.host.random() * (1 << 32)).to_bytes(4) for _ in range(4)]
    return str(uuid.UUID(bytes=b"".join(words), version=4))


# Functions without arguments, and the types of their results. They are called once for each row.
NULLARY_FUNCTIONS: dict[str, tuple[Callable[[Context], Value], type]] = {
    "e": (lambda context: math.e, float),
    "pi": (lambda context: math.pi, float),
    "rand": (lambda context: context.host.random(), float),
    "randomuuid": (_random_uuid, str),
    "timestamp": (_timestamp, int),
    **dict.fromkeys(("date", "date.transaction"), _now(Date)),
    **dict.fromkeys(("localtime", "localtime.transaction"), _now(Time)),
    **dict.fromkeys(("localdatetime", "localdatetime.transaction"), _now(DateTime)),
}

# Functions of Cypher whose types of values the engine lacks.
UNSUPPORTED_FUNCTIONS = {
    "time": "time zones are not supported; use localtime(), which is in UTC",
    "datetime": "time zones are not supported; use localdatetime(), which is in UTC",
    **dict.fromkeys(("point", "distance"), "points are not supported"),
}
