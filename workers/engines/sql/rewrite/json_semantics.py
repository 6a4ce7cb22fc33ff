"""PostgreSQL's constructors and set-returning functions for json and jsonb. Pure.

Values are built as text, because duckdb's own functions turn numerics into floats and print times differently.
"""

from __future__ import annotations

from functools import partial

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    column_ref_node,
    fill_template,
    function_call_node,
    is_string_constant,
    renamed_call,
    string_constant_value,
    string_node,
)
from workers.engines.sql.rewrite.binder import BOUND, Binder, cast_to, field_of
from workers.engines.sql.rewrite.sql_type import (
    JSON,
    JSONB,
    TEXT,
    UNRESOLVED,
    UNSCALED,
    Family,
    SqlType,
)

SETS = {  # functions that return rows: the name, operation and type of each column
    "array_elements": [("value", "elements", JSON)],
    "array_elements_text": [("value", "elements as text", TEXT)],
    "object_keys": [("", "keys", TEXT)],
    "each": [("key", "keys", TEXT), ("value", "members", JSON)],
    "json_each": [("key", "keys or positions", TEXT), ("value", "members", JSON)],
    "each_text": [("key", "keys", TEXT), ("value", "members as text", TEXT)],
}
FLOAT = "CASE WHEN isfinite(x) THEN float8_text(x::VARCHAR::DOUBLE) ELSE to_json(float8_text(x))::VARCHAR END"
ISO_TIME = r"""regexp_replace(regexp_replace(regexp_replace(x::VARCHAR, ' ', 'T'), '[+-]\d\d$', '\0:00'),
    '\(BC\) (.*)', '\1 BC')"""
TIME = f"to_json({ISO_TIME})"
TRIMMED = "rtrim(rtrim(x::VARCHAR, '0'), '.')"
AS_JSON = {Family.NUMERIC: "x", Family.FLOAT: FLOAT, Family.INTERVAL: "to_json(interval_text(x))"}
AS_JSON |= {Family.BYTEA: r"to_json('\x' || lower(hex(x)))", Family.DATE: "to_json(replace(x::VARCHAR, '(BC)', 'BC'))"}
PRINTED_ALIKE = (Family.INTEGER, Family.TEXT, Family.BOOLEAN, Family.UUID)  # by duckdb's to_json, in an array
JSON_ELEMENTS = """'[' || CASE WHEN len(x) = 0 THEN ''
    ELSE array_to_string(list_transform(x, lambda element: y), ',') END || ']'"""
KEY = "CASE WHEN x IS NULL THEN error('SQLSTATE 22004: a key cannot be null') ELSE to_json(x::VARCHAR)::VARCHAR END"


def _concat_node(*parts: Node | str) -> Node:
    return function_call_node("concat", *(string_node(one) if isinstance(one, str) else one for one in parts))


def to_json(value: Node) -> Node:
    return function_call_node("to_json", value)


def json_operation_node(name: str, *operands: Node, keeps_spelling: bool = False) -> Node:
    """Builds a call of an operation in json_values.py, or in json_texts.py if it keeps the spelling. It gives text."""
    function = "json_text_operation" if keeps_spelling else "json_operation"
    texts = function_call_node("list_value", *(cast_node(dict(one), "VARCHAR") for one in operands))
    return function_call_node(function, string_node(name), texts) | {BOUND: TEXT}


def set_returning_function_columns(call: Node) -> list[Node]:
    """The selected expressions that give the rows of a function in SETS; none for other functions."""
    family, _, name = (whole := call["function_name"].lower()).partition("_")
    if family not in ("json", "jsonb") or len(call["arguments"]) != 1:
        return []
    value = call["arguments"][0]["expression"]
    value = json_operation_node("jsonb", value) if family == "jsonb" and is_string_constant(value) else value
    value = cast_to(value, JSON) if whole == "json_each" else value  # duckdb's takes structs too
    operation = partial(json_operation_node, keeps_spelling=family == "json")
    rows = partial(fill_template, """unnest(from_json(x, '["VARCHAR"]'))""")
    return [
        cast_to(rows(x=operation(part, value)), JSONB if (kind, family) == (JSON, "jsonb") else kind) | {"alias": alias}
        for alias, part, kind in SETS.get(whole) or SETS.get(name, [])
    ]


class JsonBuilder:
    """Rewrites the calls that turn values into JSON. Methods raise SqlError."""

    def __init__(self, binder: Binder) -> None:
        self._type_of, self._fields = binder.type_of, binder.fields

    def build(self, node: Node, name: str, arguments: list[Node]) -> Node:
        text = self._build_json_text(node, name.replace("jsonb", "json"), arguments)
        return cast_to(json_operation_node("jsonb", text), JSONB) if "jsonb" in name else cast_to(text, JSON)

    def _build_json_text(self, node: Node, name: str, arguments: list[Node]) -> Node:
        """The text that a constructor or an aggregate gives."""
        match name, arguments:
            case "json_build_array", _:
                return _join_in_brackets("[", [*map(self._element_text, arguments)], ", ", "]")
            case "json_build_object", _:
                if len(arguments) % 2:
                    raise SqlError("22023", "argument list must have even number of elements")
                return _join_in_brackets("{", [*map(self._member_text, arguments[::2], arguments[1::2])], ", ", "}")
            case "json_agg", [value]:
                return fill_template("'[' || x || ']'", x=_string_agg_node(node, self._element_text(value)))
            case "json_object_agg", [key, value]:
                return fill_template("'{ ' || x || ' }'", x=_string_agg_node(node, self._member_text(key, value)))
        return self._as_json(arguments[0], self._type_of(arguments[0]))

    def _member_text(self, key: Node, value: Node) -> Node:
        name = fill_template(KEY, x=key) if string_constant_value(key) is None else to_json(key)
        return _concat_node(name, " : ", self._element_text(value))

    def _element_text(self, value: Node, kind: SqlType = UNRESOLVED) -> Node:
        return fill_template("coalesce(x, 'null')", x=self._as_json(value, kind or self._type_of(value)))

    def _as_json(self, value: Node, kind: SqlType) -> Node:
        """The text of a value in JSON, or NULL."""
        if kind.dimensions:
            if kind.element.family not in PRINTED_ALIKE:
                element = self._element_text(column_ref_node("element") | {BOUND: kind.element})
                return fill_template(JSON_ELEMENTS, x=value, y=element)
        elif fields := self._fields(kind):
            members = [
                _concat_node(to_json(string_node(name)), ":", self._element_text(field_of(value, place), own))
                for place, (name, own) in enumerate(fields)
            ]
            text = _join_in_brackets("{", members, ",", "}")
            return fill_template("CASE WHEN x IS NOT NULL THEN y END", x=value, y=text)
        elif form := TRIMMED if kind == UNSCALED else TIME if kind.is_timestamp else AS_JSON.get(kind.family):
            return cast_node(fill_template(form, x=value), "VARCHAR")
        return cast_node(value if kind in (JSON, JSONB) else to_json(value), "VARCHAR")


def _join_in_brackets(opening: str, parts: list[Node], separator: str, closing: str) -> Node:
    return _concat_node(
        opening, *[function_call_node("concat_ws", string_node(separator), *parts)] * bool(parts), closing
    )


def _string_agg_node(call: Node, element: Node) -> Node:
    """Builds a string_agg with the call's DISTINCT, ORDER BY, FILTER and window."""
    return renamed_call(call, "string_agg") | {
        "arguments": function_call_node("", element, string_node(", "))["arguments"]
    }
