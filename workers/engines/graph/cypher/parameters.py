"""Reads the parameters that clients put before a query: `CYPHER name='Ann' ids=[1, 2] MATCH …`.

The values are literals. They can be megabytes of rows or embeddings, so they bypass the parser and its syntax tree.
"""

from __future__ import annotations

import math
import re

import msgspec

from workers.engines.graph.cypher import lexer
from workers.engines.graph.cypher.values import NESTING_MAX, make_vector
from workers.engines.graph.model import GraphError, Value

_NAME = rf"(\w++|{lexer.QUOTED_NAME})"
_HEADER = re.compile(rf"{lexer.SPACE}CYPHER\b", re.IGNORECASE | re.DOTALL)
_ASSIGNMENT = re.compile(rf"\s*+{_NAME}\s*+=")
_KEY = re.compile(rf"\s*+(?:{_NAME}|({lexer.STRING}))\s*+:", re.DOTALL)
_VALUE = re.compile(
    rf"\s*+(?:(?P<string>{lexer.STRING})|(?P<small>-?[1-9][0-9]{{0,17}}+(?![\w.]))|(?P<number>-?{lexer.NUMBER})"
    r"|(?P<map>\{\s*+)|(?P<list>\[\s*+)|(?P<vector>(?i:vecf32)\s*+\()|(?P<word>-?\w++))",
    re.DOTALL,
)
_SEPARATOR = re.compile(r"\s*+([,\]})])")
_NUMBERS = re.compile(r"[-+0-9.eE,\s]++\]")
_WORDS = {"null": None, "true": True, "false": False, "nan": math.nan}
_WORDS |= {"inf": math.inf, "-inf": -math.inf, "infinity": math.inf, "-infinity": -math.inf}


def split_parameters(text: str) -> tuple[str, dict[str, Value]]:
    """Returns the query without its header, and the parameters."""
    parameters: dict[str, Value] = {}
    position = 0
    while header := _HEADER.match(text, position):
        position = header.end()
        while assignment := _ASSIGNMENT.match(text, position):
            parameters[lexer.unquote_name(assignment[1])], position = _parse_value(text, assignment.end(), 0)
    return text[position:].lstrip() if position else text, parameters


def _invalid_parameter_error(text: str, position: int) -> GraphError:
    return GraphError(f"Invalid parameter at '{text[position : position + 30]}': expected a literal, a list or a map")


def _parse_value(text: str, position: int, depth: int) -> tuple[Value, int]:
    """Returns the value that begins at the position, and where it ends."""
    match = _VALUE.match(text, position)
    if match is None:
        raise _invalid_parameter_error(text, position)
    kind, end = match.lastgroup, match.end()
    if kind == "string":
        return lexer.string_value(match[kind]), end
    if kind == "small":
        return int(match[kind]), end
    if kind == "number":
        return lexer.number_value(match[kind]), end
    if kind == "word":
        if match[kind].lower() not in _WORDS:
            raise _invalid_parameter_error(text, position)
        return _WORDS[match[kind].lower()], end
    if depth >= NESTING_MAX:
        raise GraphError(f"A parameter is nested more than {NESTING_MAX} levels deep")
    if kind == "map":
        return _parse_map(text, end, depth + 1)
    if kind == "list":
        return _parse_number_list(text, end) or _parse_list(text, end, "]", depth + 1)
    arguments, end = _parse_list(text, end, ")", depth + 1)
    if len(arguments) != 1 or type(arguments[0]) is not list:
        raise _invalid_parameter_error(text, position)
    return make_vector(arguments[0]), end


def _parse_number_list(text: str, position: int) -> tuple[list[Value], int] | None:
    """Reads a list of numbers as JSON, which is many times faster. Returns None for any other list."""
    match = _NUMBERS.match(text, position)
    if match is None:
        return None
    try:
        numbers = msgspec.json.decode("[" + match[0])
    except msgspec.DecodeError:
        return None
    in_range = numbers and min(numbers) >= lexer.INTEGER_MIN and max(numbers) <= lexer.INTEGER_MAX
    return (numbers, match.end()) if in_range else None


def _parse_list(text: str, position: int, closer: str, depth: int) -> tuple[list[Value], int]:
    items: list[Value] = []
    if text.startswith(closer, position):
        return items, position + 1
    while True:
        item, position = _parse_value(text, position, depth)
        items.append(item)
        separator = _SEPARATOR.match(text, position)
        if separator is None or separator[1] not in (",", closer):
            raise _invalid_parameter_error(text, position)
        position = separator.end()
        if separator[1] == closer:
            return items, position


def _parse_map(text: str, position: int, depth: int) -> tuple[dict[str, Value], int]:
    entries: dict[str, Value] = {}
    if text.startswith("}", position):
        return entries, position + 1
    while key := _KEY.match(text, position):
        name = lexer.unquote_name(key[1]) if key[1] else lexer.string_value(key[2])
        entries[name], position = _parse_value(text, key.end(), depth)
        separator = _SEPARATOR.match(text, position)
        if separator is None or separator[1] not in ",}":
            break
        position = separator.end()
        if separator[1] == "}":
            return entries, position
    raise _invalid_parameter_error(text, position)
