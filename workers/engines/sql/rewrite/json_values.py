"""The operations on JSON that duckdb lacks. Pure.

Operands and results are text. An array of texts is passed as a JSON array.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.column_types import format_jsonb, sorted_jsonb_keys

ABSENT: Any = object()  # SQL's NULL, since None is JSON's null
TYPE_NAMES = {type(None): "null", str: "string", Decimal: "number", bool: "boolean", list: "array", dict: "object"}
RANKS = {kind: str(rank) for rank, kind in enumerate(TYPE_NAMES, 1)}  # in the order of jsonb
EXPONENT_BIAS = 5 * 10**18
COMPLEMENTS = str.maketrans("0123456789", "9876543210")
Path = list[str | None]


def _as_json(value: Any) -> str | None:
    return None if value is ABSENT else format_jsonb(value)


def _as_text(value: Any) -> str | None:
    return value if value is None or isinstance(value, str) else _as_json(value)


def require_type(value: Any, *kinds: type) -> Any:
    if not isinstance(value, kinds):
        wanted = " or ".join(TYPE_NAMES[kind] for kind in kinds)
        raise SqlError("22023", f"this operation needs a JSON {wanted}, not a value of type {TYPE_NAMES[type(value)]}")
    return value


def array_index(array: list[Any], step: str | None) -> int | None:
    """Converts a path step to an array index, or None if it is no integer. A negative step counts from the end."""
    if step is None or not step.isascii() or not step.lstrip().removeprefix("-").removeprefix("+").isdecimal():
        return None
    return int(step) + len(array) * (int(step) < 0)


def _get_path(value: Any, path: Path) -> Any:
    for step in path:
        if isinstance(value, list):
            place = array_index(value, step)
            value = value[place] if place is not None and 0 <= place < len(value) else ABSENT
        else:
            value = value.get(step, ABSENT) if isinstance(value, dict) else ABSENT
    return value


def _replace_path(value: Any, path: Path, new: Any, creates: bool) -> Any:
    """Returns a copy with a new value at the path. ABSENT removes the value."""
    if not path:
        return value
    step, *rest = path
    if step is None:
        raise SqlError("22004", "a path element is null")
    if isinstance(value, dict) and (step in value or (creates and not rest)):
        changed = value | {step: _replace_path(value[step], rest, new, creates) if rest else new}
        return {key: one for key, one in changed.items() if one is not ABSENT}
    if not isinstance(value, list):
        return value
    if (place := array_index(value, step)) is None:
        raise SqlError("22P02", f'a path element is not an integer: "{step[:64]}"')
    if 0 <= place < len(value):
        element = _replace_path(value[place], rest, new, creates) if rest else new
        return [*value[:place], *[element] * (element is not ABSENT), *value[place + 1 :]]
    return value if rest or not creates else [new, *value] if place < 0 else [*value, new]


def _jsonb_set(value: Any, path: Path, new: Any, creates: bool = True) -> str | None:
    return _as_json(_replace_path(require_type(value, dict, list), path, new, creates))


def _remove_members(value: Any, removed: Any) -> Any:
    """Returns a copy without an array position, a key or a list of keys."""
    if isinstance(removed, Decimal):
        return _replace_path(require_type(value, list), [str(removed)], ABSENT, False)
    keys = _as_list(removed)
    if isinstance(require_type(value, dict, list), dict):
        return {key: one for key, one in value.items() if key not in keys}
    return [one for one in value if not (isinstance(one, str) and one in keys)]


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _concatenate(left: Any, right: Any) -> Any:
    return left | right if isinstance(left, dict) and isinstance(right, dict) else _as_list(left) + _as_list(right)


def _has_key(value: Any, key: str) -> bool:
    return key in (value if isinstance(value, dict) else _as_list(value))


def _contains_recursively(value: Any, part: Any) -> bool:
    if type(value) is not type(part):
        return False
    if isinstance(part, dict):
        return all(_contains_recursively(value.get(key, ABSENT), one) for key, one in part.items())
    if isinstance(part, list):
        return all(any(_contains_recursively(element, one) for element in value) for one in part)
    return bool(value == part)


def _contains(value: Any, part: Any) -> str:
    """Implements @>. Only the outermost array contains a bare scalar."""
    return str(
        _contains_recursively(value, _as_list(part) if isinstance(value, list) and not isinstance(part, dict) else part)
    )


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(one) for key, one in value.items() if one is not None}
    return [*map(_without_nulls, value)] if isinstance(value, list) else value


def _without_trailing_zeros(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_trailing_zeros(member) for key, member in value.items()}
    if isinstance(value, Decimal) and "." in (digits := f"{value:f}"):
        return Decimal(digits.rstrip("0"))
    return [*map(_without_trailing_zeros, value)] if isinstance(value, list) else value


def _sort_key(value: Any) -> str:
    """Returns a prefix-free string that sorts as the value does in jsonb."""
    match value:
        case dict():
            rest = f"{len(value):010}" + "".join(
                _sort_key(key) + _sort_key(value[key]) for key in sorted_jsonb_keys(value)
            )
        case list():
            rest = f"{len(value):010}" + "".join(map(_sort_key, value))
        case str():
            rest = value.encode().hex() + "."
        case Decimal() if value:
            digits = str(value.adjusted() + EXPONENT_BIAS) + "".join(map(str, value.as_tuple().digits)).rstrip("0")
            rest = f"1{digits}." if value > 0 else f"-{digits.translate(COMPLEMENTS)}~"
        case _:
            rest = "1" if value else "0"
    return RANKS[type(value)] + rest


OPERATIONS: dict[str, Callable[..., str | None]] = {
    "jsonb": _as_json,
    "sort key": lambda value: "0" if value == [] else _sort_key(value),  # PostgreSQL sorts an empty array first
    "group key": lambda value: _as_json(_without_trailing_zeros(value)),
    "#>": lambda value, path: _as_json(_get_path(value, path)),
    "#>>": lambda value, path: _as_text(_get_path(value, path)),
    "#-": lambda value, path: _jsonb_set(value, path, ABSENT, False),
    "-": lambda value, removed: _as_json(_remove_members(value, removed)),
    "||": lambda left, right: _as_json(_concatenate(left, right)),
    "@>": _contains,
    "<@": lambda part, value: _contains(value, part),
    "?": lambda value, key: str(_has_key(value, key)),
    "?|": lambda value, keys: str(any(_has_key(value, key) for key in keys if key is not None)),
    "?&": lambda value, keys: str(all(_has_key(value, key) for key in keys if key is not None)),
    "set": _jsonb_set,
    "typeof": lambda value: TYPE_NAMES[type(value)],
    "array_length": lambda value: str(len(require_type(value, list))),
    "strip_nulls": lambda value: _as_json(_without_nulls(value)),
    "keys": lambda value: json.dumps([*require_type(value, dict)]),
    "members": lambda value: json.dumps([*map(_as_json, require_type(value, dict).values())]),
    "members as text": lambda value: json.dumps([*map(_as_text, require_type(value, dict).values())]),
    "elements": lambda value: json.dumps([*map(_as_json, require_type(value, list))]),
    "elements as text": lambda value: json.dumps([*map(_as_text, require_type(value, list))]),
}
