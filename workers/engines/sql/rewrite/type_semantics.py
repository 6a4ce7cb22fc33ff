"""PostgreSQL's meaning of expressions on bytea, uuid, jsonb, char(n), smallint and arrays, for postgres_semantics.py.
Pure: it reads no rows."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    constant_node,
    fold_case,
    function_call_node,
    string_constant_value,
)
from workers.engines.sql.schema import column_types
from workers.engines.sql.values import parameters, types
from workers.engines.sql.values.result_types import declared_type_from_metadata

TypeOf = Callable[[Node], str]  # returns duckdb's name for an expression's type, or an empty string
Template = Callable[[str, Node], Node]  # an expression with a node in place of x

BYTEA_TEXT = r"'\x' || lower(hex(x))"
TEXT_BYTEA = r"""CASE WHEN starts_with(x, '\x') AND length(x) % 2 = 0 THEN from_hex(substr(x, 3))
WHEN contains(x, '\') THEN error('only constants can have the escape format of bytea') ELSE encode(x) END"""
INTEGER_NAMES = {"smallint", "int2", "integer", "int", "int4", "bigint", "int8"}
INTEGER_TEXT = r"""CASE WHEN NOT regexp_full_match(x, '\s*[+-]?\d+\s*')
THEN error('SQLSTATE 22P02: invalid input syntax for type integer: "' || left(x, 64) || '"') ELSE x END"""
LENGTHS = ("length", "octet_length")
ARITHMETIC = ("+", "-", "*", "/", "%")
MENTIONS = {"BLOB": "bytea|blob", "JSON": "json", "UUID": "uuid", "SMALLINT": "smallint|int2"}
OF_ARROW = {pa.binary(): "BLOB", pa.json_(): "JSON", pa.uuid(): "UUID", pa.int16(): "SMALLINT"}


class TypeRules:
    """Rewrites one statement's type-dependent expressions. Type lookups are slow, so they are made only where
    needed."""

    def __init__(self, schemas: Iterable[pa.Schema], text: str, template: Template) -> None:
        fields, small = [field for schema in schemas for field in schema], text.lower()
        self._present = {kind for kind, words in MENTIONS.items() if re.search(words, small)}
        self._present |= {OF_ARROW[field.type] for field in fields if field.type in OF_ARROW}
        padded = [field for field in fields if declared_type_from_metadata(field).startswith(column_types.CHAR)]
        self._padded = {fold_case(one.name) for one in padded} - {
            fold_case(one.name) for one in fields if one not in padded
        }
        self._template = template

    def _type_if_one_of(self, node: Node, type_of: TypeOf, *wanted: str) -> str:
        """The type of an expression if it is one of these, or else empty."""
        if node["class"] == "CONSTANT" or self._present.isdisjoint(wanted):
            return ""
        return kind if (kind := type_of(node)) in wanted else ""

    @property
    def has_json(self) -> bool:
        return "JSON" in self._present

    def rewrite_cast(self, node: Node, type_of: TypeOf) -> Node | None:
        """The replacement for a cast, or None."""
        value, target = node["child"], node["type_expr"]
        name, text = target.get("type_name", "").lower(), string_constant_value(value)
        if node["try_cast"]:
            return None
        if text is not None and name == "list" and parameters.is_array_literal(text):
            return node | {"child": array_constant(text, target["children"][0].get("type_name", "").lower())}
        if text is not None:
            return _typed_constant(text, "BLOB" if name == "bytea" else name.upper())
        if name in INTEGER_NAMES and value["class"] != "CONSTANT" and type_of(value) == "VARCHAR":
            return node | {"child": self._template(INTEGER_TEXT, value)}  # duckdb would round a fraction
        if name in ("bytea", "blob") and type_of(value) == "VARCHAR":
            return self._template(TEXT_BYTEA, value)
        if name in ("varchar", "text") and not target["children"] and self._type_if_one_of(value, type_of, "BLOB"):
            return self._template(BYTEA_TEXT, value)
        return None

    def rewrite_call(self, node: Node, name: str, arguments: list[Node], type_of: TypeOf) -> Node | None:
        """The replacement for a function or an operator, or None."""
        if name in LENGTHS and len(arguments) == 1 and self._type_if_one_of(arguments[0], type_of, "BLOB"):
            return cast_node(function_call_node("octet_length", arguments[0]), "INTEGER")
        if not node.get("is_operator") or len(arguments) != 2:
            return None
        for one, other in (arguments, arguments[::-1]):
            if (
                name == "||"
                and (text := string_constant_value(one)) is not None
                and self._type_if_one_of(other, type_of, "BLOB")
            ):
                _replace_node(one, _typed_constant(text, "BLOB"))
                return node
            is_integer = one["class"] == "CONSTANT" and one["literal"]["kind"] == "INTEGER"
            if name in ARITHMETIC and is_integer and self._type_if_one_of(other, type_of, "SMALLINT"):
                _replace_node(
                    other, cast_node(dict(other), "INTEGER")
                )  # duckdb would give the constant the smaller type
                return node
        return None

    def unify_bytea_values(self, choices: list[Node], type_of: TypeOf) -> bool:
        """Reads the strings among the values of COALESCE or CASE as bytea, if another value is one."""
        strings = [(one, text) for one in choices if (text := string_constant_value(one)) is not None]
        if not (strings and any(self._type_if_one_of(one, type_of, "BLOB") for one in choices)):
            return False
        for one, text in strings:
            _replace_node(one, _typed_constant(text, "BLOB"))
        return True

    def coerce_comparison_operands(self, operands: list[Node], type_of: TypeOf) -> bool:
        """Gives strings the type of the other operands. Returns whether it has changed the comparison."""
        strings = [(one, text) for one in operands if (text := string_constant_value(one)) is not None]
        typed = next((one for one in operands if one["class"] != "CONSTANT"), None)
        if typed is None:
            return False
        if typed["class"] == "COLUMN_REF" and fold_case(typed["column_names"][-1]) in self._padded:
            for one, text in strings:
                _replace_node(one, constant_node("STRING", text.rstrip(" ")))
            return bool(strings)
        kind = self._type_if_one_of(typed, type_of, "BLOB", "UUID") if strings else ""
        for one, text in strings if kind else ():
            _replace_node(one, _typed_constant(text, kind))
        return bool(kind)


def array_constant(text: str, element: str = "text") -> Node:
    """A list of texts for an array literal. element: the name of the type that they will get. Raises SqlError."""
    oid = types.BYTEA.oid if element in ("bytea", "blob") else types.INT8.oid * (element in INTEGER_NAMES)
    try:
        found = cast_node(constant_node("STRING", parameters.array_to_list(text, oid)), "list")
    except (ValueError, IndexError) as error:
        raise SqlError("22P02", f"malformed array literal: {error}") from None
    found["type_expr"]["children"] = [cast_node(found, "VARCHAR")["type_expr"]]
    return found


def _replace_node(node: Node, other: Node | None) -> None:
    assert other is not None
    node.clear()
    node |= other | {"alias": ""}


def _typed_constant(text: str, kind: str) -> Node | None:
    """Converts a string to a constant of the type, or returns None if duckdb already reads it correctly. Raises
    SqlError."""
    match kind:
        case "BLOB":
            return function_call_node("from_hex", constant_node("STRING", column_types.bytea_value(text).hex()))
        case "UUID":
            return cast_node(constant_node("STRING", column_types.uuid_text(text)), kind)
        case "JSONB":
            return cast_node(constant_node("STRING", column_types.jsonb_text(text)), "JSON")
    return None
