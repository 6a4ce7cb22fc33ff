"""Takes values of the type json apart. Unlike those of jsonb, the parts keep their spelling and their order. Pure.

Operands and results are text, and a list of parts is a JSON array of texts. Functions raise SqlError.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress

import msgspec

from workers.engines.sql.rewrite.json_values import array_index, require_type
from workers.engines.sql.schema.column_types import json_value

SEPARATORS = re.compile(r"[\s,:]*")
DECODER = json.JSONDecoder(parse_int=str, parse_float=str)
OBJECT_DECODER = msgspec.json.Decoder(dict[str, msgspec.Raw])  # several times as fast as _parts


def _parts(text: str) -> Iterator[str]:
    """The elements of a valid array, or the keys and values of an object in turn."""
    inside = text.strip()[1:-1]
    end = 0
    while (gap := SEPARATORS.match(inside, end)) and gap.end() < len(inside):
        _, end = DECODER.raw_decode(inside, gap.end())
        yield inside[gap.end() : end]


def _members(text: str, kind: type = object) -> list[tuple[str | None, str]]:
    """The keys and values of an object. As in duckdb's json_each, an array has positions and a scalar no key."""
    with suppress(msgspec.DecodeError, RecursionError):
        members = {key: str(part, "utf-8") for key, part in OBJECT_DECODER.decode(text).items()}
        if text.count('"') == 2 * len(members) + "".join(members.values()).count('"'):  # no repeated key was dropped
            return [*members.items()]
    match _checked(text, kind)[0]:
        case "{":
            parts = [*_parts(text)]
            return [*zip(map(json.loads, parts[::2]), parts[1::2], strict=True)]
        case "[":
            return [(str(place), part) for place, part in enumerate(_parts(text))]
    return [(None, text.strip())]


def _checked(text: str, kind: type = object) -> str:
    require_type(json_value(text), kind)
    return text.strip()


def _as_text(part: str | None) -> str | None:
    if part is None or part == "null":
        return None
    return str(json.loads(part)) if part.startswith('"') else part


def _at_path(text: str, path: str) -> str | None:
    part: str | None = text.strip()
    for step in json.loads(path):
        if part is None or step is None:
            return None
        members = _members(part)
        part = dict(members).get(str(array_index(members, step)) if part.startswith("[") else step)
    return part


def _at_step(text: str, step: str) -> str | None:
    """The step is a key or a position, in JSON."""
    is_position = not step.startswith('"')
    return _at_path(text, json.dumps([str(json.loads(step))])) if text.lstrip()[0] == "{["[is_position] else None


def _without_nulls(text: str) -> str:
    """It drops the spaces and needless escapes of a valid text, but keeps the digits of numbers."""
    if text.startswith("["):
        return f"[{','.join(map(_without_nulls, _parts(text)))}]"
    if text.startswith("{"):
        parts = [*map(_without_nulls, _parts(text))]
        members = zip(parts[::2], parts[1::2], strict=True)
        return "{" + ",".join(f"{key}:{part}" for key, part in members if part != "null") + "}"
    return json.dumps(json.loads(text), ensure_ascii=False) if text.startswith('"') else text


OPERATIONS: dict[str, Callable[..., str | None]] = {
    "->": _at_step,
    "->>": lambda text, step: _as_text(_at_step(text, step)),
    "#>": _at_path,
    "#>>": lambda text, path: _as_text(_at_path(text, path)),
    "strip_nulls": lambda text: _without_nulls(_checked(text)),
    "keys": lambda text: json.dumps([key for key, _ in _members(text, dict)]),
    "keys or positions": lambda text: json.dumps([key for key, _ in _members(text)]),
    "members": lambda text: json.dumps([part for _, part in _members(text)]),
    "members as text": lambda text: json.dumps([_as_text(part) for _, part in _members(text, dict)]),
    "elements": lambda text: json.dumps([*_parts(_checked(text, list))]),
    "elements as text": lambda text: json.dumps([*map(_as_text, _parts(_checked(text, list)))]),
}
