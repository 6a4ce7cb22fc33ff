"""The rules that read members of JSON documents. Pure.

duckdb's own functions are many times as fast as json_values.py, but they drop the spaces of a member, and pass its
fractions through floats. Invariant: their result is used only where neither can change it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from workers.engines.sql.parse.scanner import quote_literal
from workers.engines.sql.parse.syntax_tree import Node, constant_text, fill_template, function_call_node, string_node
from workers.engines.sql.rewrite.binder import IS_STORED, cast_to
from workers.engines.sql.rewrite.bound_call import Call, JsonPath, expand
from workers.engines.sql.rewrite.json_semantics import json_operation_node, to_json
from workers.engines.sql.rewrite.sql_type import JSON, JSONB, TEXT, Family
from workers.engines.sql.schema.column_types import json_value

EXTRACTION = "extraction"  # the field for a node's position in Conversions.extractions
IS_MISREAD = r"""regexp_matches(y, '^([$/*]|$)|["\\]')"""  # duckdb takes such a key for a path
PLAIN_KEY = re.compile(r"\w[\w -]*")  # it needs no escapes in a path, a document or a pattern
NAMED_KEYS = re.compile(r"\['[^\W\d][\w -]*'(, '[^\W\d][\w -]*')*\]")  # a list without positions, in duckdb's spelling
TESTS_MAX = 8  # each test of a member parses the document again
# In these templates x is the document, y the path for duckdb, and z the path for json_values.py.
EXACT = "json_operation('#>', [x::VARCHAR, z::VARCHAR])"
ELEMENT_NUMBER = rf"""CASE WHEN regexp_matches(x::VARCHAR, '[ \[]-?(\d+\.\d*0\b|[\d.]{{17}}|0\.0000)')
    THEN {EXACT} ELSE json_extract_string(x, y) END"""
# The pattern u finds the numbers that follow the last key. As strings, they keep their digits.
KEYED_NUMBER = r"""json_extract_string(regexp_replace(x::VARCHAR, u, '\1"\2"', 'g'), y)"""
# An object or an array without fractions, whose strings have no separators or escapes.
PLAIN_CONTAINER = r"""([][{}:,\d-]|true|false|null|"[^",:\\]*")*"""
AS_TEXT = rf"""CASE WHEN NOT regexp_matches(coalesce(json_extract_string(x, y), ''), '^([[{{]|-?\d+[.e])')
    OR json_type(json_extract(x, y)) = 'VARCHAR' THEN json_extract_string(x, y)
    WHEN regexp_full_match(json_extract_string(x, y), '{PLAIN_CONTAINER}')
    THEN replace(replace(json_extract_string(x, y), ',', ', '), ':', ': ')
    WHEN json_type(json_extract(x, y)) = 'DOUBLE' THEN number ELSE {EXACT} END"""
AS_JSONB = f"""CASE WHEN json_type(json_extract(x, y)) IN ('VARCHAR', 'NULL') THEN json_extract(x, y)::VARCHAR
    ELSE {AS_TEXT} END"""
SCALAR_AS_ELEMENT = r"""CASE WHEN y IN (0, -1) AND NOT regexp_matches(x::VARCHAR, '^[[{]')
    THEN json_operation('sign', [x::VARCHAR, '[]']) END"""  # jsonb holds a scalar as an array of one element
# The result of -> may lack its spaces. It gets them when it is cast to text or sent to a client.
AS_COMPACT_JSONB = rf"""CASE WHEN NOT regexp_matches(coalesce(json_extract(x, y)::VARCHAR, ''), '(^|[[:,])-?\d+[.e]')
    THEN json_extract(x, y)::VARCHAR WHEN json_type(json_extract(x, y)) = 'DOUBLE' THEN number ELSE {EXACT} END"""


def member(call: Call) -> Node | str:
    """-> and ->>."""
    step, key = call.arguments[1], call.text(1) or ""
    is_position = call.kinds[1].family is Family.INTEGER
    if call.kinds[0] == JSON and not key.startswith(("$.", "$[")):
        return _member_as_written(call, key if PLAIN_KEY.fullmatch(key) else "", is_position)
    extracted = member_of_container(call)
    digits = (key or step.get("literal", {}).get("text", "")) if is_position else ""
    if call.kinds[0] != JSONB or not is_position or (digits.isdecimal() and int(digits)):
        return extracted
    assert not isinstance(extracted, str)
    sign, kind = ("#>>", TEXT) if _gives_text(call) else ("#>", JSONB)
    scalar = expand(SCALAR_AS_ELEMENT.replace("sign", sign), call.arguments)
    either = fill_template("coalesce(x::VARCHAR, y)", x=extracted, y=scalar)
    return cast_to(either, kind) | {field: extracted[field] for field in extracted.keys() & {EXTRACTION}}


def _member_as_written(call: Call, plain_key: str, is_position: bool) -> Node:
    """A member of json keeps its spelling, and the last of repeated keys counts."""
    template = f"json_text_operation('{call.name}', [x::VARCHAR, to_json(y)::VARCHAR])"
    if plain_key or is_position:
        usual = "json_extract_string(x, y)" if _gives_text(call) else "json_extract(x, y)::VARCHAR"
        doubts = [rf"regexp_matches({usual}, '^([[{{]|-?\d+[.e])')"]
        doubts += [] if _gives_text(call) else [r"contains(x::VARCHAR, '\')"]
        doubts += [] if is_position else [f"""regexp_matches(x::VARCHAR, '(?s)"{plain_key}".*"{plain_key}"')"""]
        template = f"CASE WHEN {' OR '.join(doubts)} THEN {template} ELSE {usual} END"
    return cast_to(expand(template, call.arguments), TEXT if _gives_text(call) else JSON)


def member_of_container(call: Call) -> Node | str:
    """-> and ->>, which are exact only for the objects and arrays of jsonb."""
    (document, step), key = call.arguments, call.text(1) or ""
    is_position = call.kinds[1].family is Family.INTEGER
    if not is_position and not PLAIN_KEY.fullmatch(key):
        return _member_by_any_key(call, key)
    if call.kinds[0] != JSONB:
        return "json_extract(x, y)" if call.name == "->" else call.node
    if not is_position:
        return _extract_constant_path(call, [key])
    if (digits := key or step.get("literal", {}).get("text", "")).isdecimal():
        return _extract_constant_path(call, [int(digits)])
    return _extract(call, ELEMENT_NUMBER, [document, step, expand("to_json([x::VARCHAR])", [step])])


def _member_by_any_key(call: Call, constant: str) -> Node:
    """Earlier releases read a constant such as '$.a' as a path. It still is one if the document lacks that key."""
    sign, function = ("#>>", "json_extract_string") if _gives_text(call) else ("#>", "json_extract")
    is_key, usual = IS_MISREAD, f"{function}(x, y)::VARCHAR"
    if constant.startswith(("$.", "$[")):
        is_key = "list_contains(json_keys(x), y)"
    elif constant.startswith(("$", "/")) or '"' in constant:
        return member_at_arguments(call)
    elif call.kinds[0] == JSONB:
        usual = (AS_TEXT if _gives_text(call) else AS_COMPACT_JSONB).replace("number", ELEMENT_NUMBER)
    template = f"CASE WHEN {is_key} THEN json_operation('{sign}', [x::VARCHAR, z::VARCHAR]) ELSE {usual} END"
    found = expand(template.replace("z::", "to_json([y::VARCHAR])::"), call.arguments)
    return cast_to(found, TEXT if _gives_text(call) else JSONB if call.kinds[0] == JSONB else JSON)


def member_at_arguments(call: Call) -> Node:
    """jsonb_extract_path and its kin. A step that looks like a number may be a key or a position."""
    keys = [constant_text(one) or "" for one in call.arguments[1:]]
    if call.name.startswith("json_") and keys[0].startswith(("$", "/")):  # duckdb's own function
        return call.node
    if call.kinds[0] == JSONB and all(PLAIN_KEY.fullmatch(key) and not key[0].isdecimal() for key in keys):
        return _extract_constant_path(call, [*keys])
    found = _extract_in_python(call, function_call_node("list_value", *call.arguments[1:]))
    return found if _gives_text(call) else cast_to(found, JSONB if call.kinds[0] == JSONB else JSON)


def member_at_array(call: Call) -> Node:
    """#> and #>>."""
    if call.kinds[0] == JSONB and NAMED_KEYS.fullmatch(listed := call.text(1) or ""):
        return _extract_constant_path(call, [*listed[2:-2].split("', '")])
    found = _extract_in_python(call, call.arguments[1])
    return found if _gives_text(call) else cast_to(found, JSON if call.kinds[0] == JSON else JSONB)


def _gives_text(call: Call) -> bool:
    return call.name.endswith((">>", "text"))


def _extract_in_python(call: Call, steps: Node) -> Node:
    sign = "#>>" if _gives_text(call) else "#>"
    keeps_spelling = call.kinds[0] == JSON and not call.name.startswith("jsonb")
    return json_operation_node(sign, call.arguments[0], to_json(steps), keeps_spelling=keeps_spelling)


def _path_text(path: JsonPath) -> str:
    return "$" + "".join(f"[{step}]" if isinstance(step, int) else f'."{step}"' for step in path)


def _origin(call: Call) -> tuple[Node, JsonPath]:
    """The document from which the first argument was extracted, and the path to it."""
    value = call.arguments[0]
    return call.rewriter.extractions[value[EXTRACTION]] if EXTRACTION in value else (value, [])


def _extract_constant_path(call: Call, steps: JsonPath) -> Node:
    """A chain such as body->'user'->>'country' becomes one extraction."""
    document, before = _origin(call)
    path, extractions = [*before, *steps], call.rewriter.extractions
    texts = _path_text(path), json.dumps([*map(str, path)]), rf'([{{, ]"{path[-1]}": ?)(-?\d[\d.e+-]*)'
    found = _extract(
        call, ELEMENT_NUMBER if isinstance(path[-1], int) else KEYED_NUMBER, [document, *map(string_node, texts)]
    )
    extractions.append((document, path))
    return found if _gives_text(call) else found | {EXTRACTION: len(extractions) - 1}


def _extract(call: Call, number: str, arguments: list[Node]) -> Node:
    template, kind = (
        (AS_TEXT, TEXT) if _gives_text(call) else (AS_COMPACT_JSONB if call.name == "->" else AS_JSONB, JSONB)
    )
    return cast_to(expand(template.replace("number", number), arguments), kind)


def canonical_text(call: Call) -> Node:
    """A table stores jsonb as PostgreSQL prints it."""
    (value,) = call.arguments
    return value if value.get(IS_STORED) else json_operation_node("jsonb", value)


def has_key(call: Call) -> Node | str:
    """The operator ?, which also finds the strings of an array."""
    exact = "json_operation('?', [x::VARCHAR, to_json(y)::VARCHAR])::BOOLEAN"
    if call.kinds[0] != JSONB or not PLAIN_KEY.fullmatch(key := call.text(1) or ""):
        return exact
    return f"""CASE WHEN NOT contains(x::VARCHAR, '"{key}"') THEN false
        WHEN starts_with(x::VARCHAR, '{{') THEN json_exists(x, '{_path_text([key])}') ELSE {exact} END"""


def contains(call: Call) -> str:
    """The operator @>. A constant's members are compared first, so that few documents are left for Python."""
    exact = "json_operation('@>', [x::VARCHAR, y::VARCHAR])::BOOLEAN"
    if call.kinds[0] != JSONB or (part := call.text(1)) is None:
        return exact
    tests = [*_containment_tests(json_value(part), [])]
    condition = " AND ".join(test for test, _ in tests[:TESTS_MAX])
    is_decided = len(tests) <= TESTS_MAX and all(is_sufficient for _, is_sufficient in tests)
    return f"CASE WHEN x IS NULL THEN NULL WHEN {condition} THEN {'true' if is_decided else exact} ELSE false END"


def _containment_tests(part: Any, path: JsonPath) -> Iterator[tuple[str, bool]]:
    """Yields conditions that a document must meet to contain the part at this path, and whether each is sufficient."""
    found = f"json_extract(x, '{_path_text(path)}')"
    if isinstance(part, dict) and part and all(map(PLAIN_KEY.fullmatch, part)):
        for key, value in part.items():
            yield from _containment_tests(value, [*path, key])
    elif isinstance(part, list) and part and all(map(_scalar_literal, part)):
        elements = f"json_extract(x, '{_path_text(path)}[*]')::VARCHAR[]"
        yield f"list_has_all({elements}, [{', '.join(map(_scalar_literal, part))}])", True
    elif path and (literal := _scalar_literal(part)):
        yield f"{found}::VARCHAR = {literal}", True
    elif path and isinstance(part, Decimal) and abs(part.adjusted()) < 300:
        yield f"TRY_CAST({found}::VARCHAR AS DOUBLE) = '{part}'::DOUBLE", False
    else:
        yield f"{found} IS NOT NULL", False


def _scalar_literal(value: Any) -> str:
    """The JSON text of a value that has only one spelling, as a literal. It is empty for other values."""
    is_plain = value is None or isinstance(value, bool) or (isinstance(value, str) and value.isprintable())
    return quote_literal(json.dumps(value, ensure_ascii=False)) if is_plain else ""
