"""PostgreSQL's operators, functions and aggregates for json and jsonb, for postgres_semantics.py. Pure.

Values are built as text, because duckdb's own functions turn numerics into floats and print times differently.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from itertools import pairwise

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.scanner import Edit, apply_edits
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    constant_node,
    function_call_node,
    renamed_call,
    string_constant_value,
    walk_nodes,
)
from workers.engines.sql.rewrite.json_values import OPERATION
from workers.engines.sql.rewrite.numeric_semantics import TRIMMED
from workers.engines.sql.rewrite.type_semantics import BYTEA_TEXT, Template, TypeOf, array_constant
from workers.engines.sql.schema.table import PLAIN_NUMERIC

# duckdb's parser lacks these operators, or binds them too loosely. It gives their stand-ins PostgreSQL's precedence.
SPELLINGS = {"->": "<->", "#>": "@@>", "#>>": "@@>>", "#-": "@@<", "?": "@@=", "?|": "@@|", "?&": "@@&"}
OPERATORS = {spelling: name for name, spelling in SPELLINGS.items()}
BY_PATH = {SPELLINGS["->"]: "#>", "->>": "#>>"}
MISREAD_KEY = re.compile(r"|\$[^.\[].*", re.DOTALL)  # duckdb takes '' and '$ref' for paths
OVERLOADED = ("||", "-", "@>", "<@")  # operators that also apply to other types than JSON
SIGNATURES = {  # the result's type, and the operands: JSON, an array of texts, or a scalar
    "#>": ("JSON", "ja"), "#>>": ("VARCHAR", "ja"), "#-": ("JSON", "ja"), "-": ("JSON", "js"), "||": ("JSON", "jj"),
    "@>": ("BOOLEAN", "jj"), "<@": ("BOOLEAN", "jj"), "?": ("BOOLEAN", "js"), "?|": ("BOOLEAN", "ja"),
    "?&": ("BOOLEAN", "ja"), "set": ("JSON", "jajs"), "typeof": ("VARCHAR", "j"), "array_length": ("INTEGER", "j"),
    "strip_nulls": ("JSON", "j"), "jsonb": ("JSON", "j"), "sort key": ("VARCHAR", "j"),
}  # fmt: skip
EXISTENCE = {"exists": "?", "exists_any": "?|", "exists_all": "?&"}
SETS = {  # functions that return rows: the name, operation and type of each column
    "array_elements": [("value", "elements", "JSON")],
    "array_elements_text": [("value", "elements as text", "VARCHAR")],
    "object_keys": [("", "keys", "VARCHAR")],
    "each": [("key", "keys", "VARCHAR"), ("value", "members", "JSON")],
    "each_text": [("key", "keys", "VARCHAR"), ("value", "members as text", "VARCHAR")],
}
FLOAT = r"CASE WHEN isfinite(x) THEN regexp_replace(x::VARCHAR, '\.0$', '') ELSE '" + """"' || to_json(x) || '"' END"""
TIME = r"to_json(regexp_replace(regexp_replace(x::VARCHAR, ' ', 'T'), '[+-]\d\d$', '\0:00'))"
AS_JSON = {"DECIMAL": "x", "DOUBLE": FLOAT, "FLOAT": FLOAT, "TIMESTAMP": TIME, "BLOB": f"to_json({BYTEA_TEXT})"}
KEY = "CASE WHEN x IS NULL THEN error('SQLSTATE 22004: a key cannot be null') ELSE to_json(x::VARCHAR)::VARCHAR END"
Fields = Callable[[Node], list[tuple[str, str]]]  # returns the names and types of a row's fields


def _string_node(text: str) -> Node:
    return constant_node("STRING", text)


def _concat_node(*parts: Node | str) -> Node:
    return function_call_node("concat", *(_string_node(one) if isinstance(one, str) else one for one in parts))


def _json_operand(node: Node, form: str) -> Node:
    if form == "a" and (text := string_constant_value(node)) is not None:
        node = array_constant(text)
    return cast_node(node if form == "j" else function_call_node("to_json", node), "VARCHAR")


def json_operation_node(name: str, *operands: Node) -> Node:
    """Builds a call of an operation in json_values.py. Raises SqlError."""
    kind, forms = SIGNATURES.get(name, ("VARCHAR", "j"))
    return cast_node(
        function_call_node(
            OPERATION, _string_node(name), function_call_node("list_value", *map(_json_operand, operands, forms))
        ),
        kind,
    )


def set_returning_function_columns(call: Node) -> list[Node]:
    """The selected expressions that give the rows of a function in SETS; none for other functions."""
    family, _, name = (whole := call["function_name"].lower()).partition("_")
    # duckdb has its own json_each.
    if family not in ("json", "jsonb") or len(call["arguments"]) != 1 or whole == "json_each":
        return []
    value = call["arguments"][0]["expression"]
    value = json_operation_node("jsonb", value) if family == "jsonb" and string_constant_value(value) else value
    return [
        cast_node(
            function_call_node(
                "unnest", function_call_node("from_json", json_operation_node(part, value), _string_node('["VARCHAR"]'))
            ),
            kind,
        )
        | {"alias": alias}
        for alias, part, kind in SETS.get(name, ())
    ]


class JsonRules:
    """The rules for one expression. Methods return its replacement or None, and raise SqlError."""

    def __init__(self, template: Template, type_of: TypeOf, fields: Fields, sources: Sequence[Node]) -> None:
        self._template, self._type_of, self._fields, self._sources = template, type_of, fields, sources

    def rewrite_operator(self, name: str, operands: list[Node], may_be_json: bool) -> Node | None:
        if name in BY_PATH and (key := string_constant_value(operands[1])) is not None and MISREAD_KEY.fullmatch(key):
            return json_operation_node(BY_PATH[name], operands[0], function_call_node("list_value", operands[1]))
        if name == SPELLINGS["->"]:  # on lists, <-> is duckdb's distance operator
            return None if self._type_of(operands[0]).endswith("]") else function_call_node("json_extract", *operands)
        if name in OPERATORS:
            return json_operation_node(OPERATORS[name], *operands)
        if name not in OVERLOADED or not may_be_json:
            return None
        kinds = {
            self._type_of(one) for one in operands[: 1 if name == "-" else 2] if string_constant_value(one) is None
        }
        return json_operation_node(name, *operands) if kinds - {'"NULL"'} == {"JSON"} else None

    def rewrite_call(self, node: Node, whole_name: str, arguments: list[Node]) -> Node | None:
        if (text := self._build_json_text(node, whole_name.replace("jsonb", "json"), arguments)) is not None:
            return json_operation_node("jsonb", text) if "jsonb" in whole_name else cast_node(text, "JSON")
        family, _, name = whole_name.partition("_")
        match family, name, arguments:
            case "json", "extract_path" | "extract_path_text", [_, path] if (string_constant_value(path) or "")[:1] in (
                "$",
                "/",
            ):
                return None  # the argument is a path in duckdb's syntax
            case "json" | "jsonb", "extract_path" | "extract_path_text", [value, *path] if path:
                steps = function_call_node("list_value", *(cast_node(step, "VARCHAR") for step in path))
                return json_operation_node("#>>" if name.endswith("text") else "#>", value, steps)
            case ("json" | "jsonb", "typeof", [_]) | ("jsonb", "array_length" | "strip_nulls", [_]):
                return json_operation_node(name, *arguments)
            case "jsonb", "set", [value, path, new, *creates] if len(creates) < 2:
                return json_operation_node(name, value, path, new, *(cast_node(one, "BOOLEAN") for one in creates))
            case "jsonb", _, [_, _] if name in EXISTENCE:
                return json_operation_node(EXISTENCE[name], *arguments)
        return None

    def _build_json_text(self, node: Node, name: str, arguments: list[Node]) -> Node | None:
        """The text that a constructor or an aggregate gives."""
        match name, arguments:
            case "to_json" | "row_to_json" | "array_to_json", [value]:
                return self._as_json(value, self._type_of(value))
            case "json_build_array", _:
                return _join_in_brackets("[", [*map(self._element_text, arguments)], ", ", "]")
            case "json_build_object", _:
                if len(arguments) % 2:
                    raise SqlError("22023", "argument list must have even number of elements")
                return _join_in_brackets("{", [*map(self._member_text, arguments[::2], arguments[1::2])], ", ", "}")
            case "json_agg", [value]:
                return self._template("'[' || x || ']'", _string_agg_node(node, self._element_text(value)))
            case "json_object_agg", [key, value]:
                return self._template("'{ ' || x || ' }'", _string_agg_node(node, self._member_text(key, value)))
        return None

    def _member_text(self, key: Node, value: Node) -> Node:
        name = self._template(KEY, key) if string_constant_value(key) is None else function_call_node("to_json", key)
        return _concat_node(name, " : ", self._element_text(value))

    def _element_text(self, value: Node, kind: str = "") -> Node:
        text = self._as_json(value, kind or self._type_of(value))
        return {"class": "OPERATOR", "type": "OPERATOR_COALESCE", "alias": "", "children": [text, _string_node("null")]}

    def _as_json(self, value: Node, kind: str) -> Node:
        """The text of a value in JSON, or NULL."""
        if kind.endswith("]"):
            if "TIMESTAMP" in kind or "BLOB" in kind or "DECIMAL" in kind:
                raise SqlError("0A000", "an array with numerics, times or bytea cannot become JSON", "use json_agg")
        elif kind.startswith("STRUCT") and (fields := self._fields(value)):
            return self._row_as_json(value, fields)
        elif kind == PLAIN_NUMERIC:
            return self._template(TRIMMED, value)
        elif form := next((form for start, form in AS_JSON.items() if kind.startswith(start)), ""):
            return cast_node(self._template(form, value), "VARCHAR")
        return cast_node(value if kind == "JSON" else function_call_node("to_json", value), "VARCHAR")

    def _row_as_json(self, value: Node, fields: list[tuple[str, str]]) -> Node:
        """Builds the JSON text of a row. duckdb gives the missing row of an outer join as one whose fields are all
        NULL."""
        members, missing = list[Node](), list[Node | str]()
        for name, kind in fields:
            key, field = (
                function_call_node("to_json", _string_node(name)),
                function_call_node("struct_extract", value, _string_node(name)),
            )
            members.append(_concat_node(key, ":", self._element_text(field, kind)))
            missing += "," if missing else "{", key, ":null"
        text = _join_in_brackets("{", members, ",", "}")
        has_outer_join = any(
            one.get("join_type", "INNER") != "INNER" for one in walk_nodes([*self._sources], "subquery")
        )
        if value["class"] == "COLUMN_REF" and not has_outer_join:
            return text
        return function_call_node("nullif", text, _concat_node(*missing, "}"))


def _join_in_brackets(opening: str, parts: list[Node], separator: str, closing: str) -> Node:
    return _concat_node(
        opening, *[function_call_node("concat_ws", _string_node(separator), *parts)] * bool(parts), closing
    )


def _string_agg_node(call: Node, element: Node) -> Node:
    """Builds a string_agg with the call's DISTINCT, ORDER BY, FILTER and window."""
    return renamed_call(call, "string_agg") | {
        "arguments": function_call_node("", element, _string_node(", "))["arguments"]
    }


def with_known_operators(text: str) -> str:
    """Replaces the operators of SPELLINGS. In duckdb's own syntax, only those before a constant are recognised."""
    if not any(sign in text for sign in SPELLINGS):
        return text
    statement, edits = postgres.parse(text), list[Edit]()
    binary = {one["location"] for one in postgres.find_nodes(statement.tree, "A_Expr") if "lexpr" in one}
    for sign, operand in pairwise(statement.tokens):
        is_key = operand.kind in ("string", "parameter", "number") or operand.text.upper() == "CAST"
        if sign.text in SPELLINGS and (is_key or sign.start in binary):
            edits.append(Edit(sign.start, sign.end, f" {SPELLINGS[sign.text]} "))
    return apply_edits(statement.text, edits)
