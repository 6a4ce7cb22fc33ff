"""Makes enums and jsonb compare and sort as in PostgreSQL, for postgres_semantics.py. Pure.

duckdb holds both as text. Only the tables from which the rewriter learns types have real enums, so an enum is cast
wherever its order matters.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import deepcopy

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import quote_literal, strip_quotes, tokens
from workers.engines.sql.parse.syntax_tree import (
    Node,
    build_select,
    column_ref_node,
    fold_case,
    replace_node,
    string_constant_value,
    subquery_node,
)
from workers.engines.sql.rewrite.json_semantics import json_operation_node
from workers.engines.sql.rewrite.type_semantics import Template, TypeOf

EQUALITIES = {f"COMPARE_{name}" for name in ("EQUAL", "NOTEQUAL", "IN", "NOT_IN", "DISTINCT_FROM", "NOT_DISTINCT_FROM")}
EXTREMES = ("min", "max", "least", "greatest")
Columns = Callable[[Node], list[tuple[str, str]]]  # returns the names and types of a query's columns


def enum_type(labels: Sequence[str]) -> str:
    """Returns duckdb's type name for an enum with these labels."""
    return f"ENUM({', '.join(map(quote_literal, labels))})"


def is_enum(kind: str) -> bool:
    return kind.startswith("ENUM(") and kind.endswith(")")


class OrderRules:
    """The rules for one node. Methods change it in place, return whether they did, and raise SqlError."""

    def __init__(self, template: Template, type_of: TypeOf, columns: Columns) -> None:
        self._template, self._type_of, self._columns = template, type_of, columns

    def _sort_key(self, value: Node, kind: str) -> Node:
        value = deepcopy(value) | {"alias": ""}
        return json_operation_node("sort key", value) if kind == "JSON" else self._template(f"CAST(x AS {kind})", value)

    def _common_type(self, values: list[Node]) -> str:
        typed = next((one for one in values if one["class"] != "CONSTANT"), None)
        return "" if typed is None else self._type_of(typed)

    def rewrite_comparison(self, node: Node, operands: list[Node]) -> bool:
        if not _is_json_or_enum(kind := self._common_type(operands)):
            return False
        if is_enum(kind) and node["type"] in EQUALITIES:  # an equality is not rewritten, so that an index can serve it
            labels = {strip_quotes(token.text) for token in tokens(kind) if token.kind == "string"}
            for text in {*map(string_constant_value, operands)} - {None, *labels}:
                raise SqlError("22P02", f'invalid input value for enum: "{text!s:.64}"')
            return False
        for one in operands:
            replace_node(one, self._sort_key(one, kind))
        return True

    def rewrite_any_all_comparison(self, node: Node) -> bool:
        """Rewrites a comparison of an enum with ANY or ALL."""
        if node["comparison_type"] in EQUALITIES or not is_enum(kind := self._type_of(node["child"])):
            return False
        rows = subquery_node(node["subquery"]["node"]) | {"alias": "compared", "column_name_alias": ["label"]}
        node["child"], node["subquery"]["node"] = (
            self._sort_key(node["child"], kind),
            build_select([self._sort_key(column_ref_node("label"), kind)], rows),
        )
        return True

    def unify_enum_types(self, values: list[Node]) -> bool:
        """Casts the alternatives of COALESCE, CASE, min, max, least or greatest to their enum type."""
        if not is_enum(kind := self._common_type(values)):
            return False
        for one in values:
            replace_node(one, self._sort_key(one, kind))
        return True

    def rewrite_sort_keys(self, node: Node) -> bool:
        """Rewrites the sort keys of a query, a window or an aggregate."""
        holders = [*node.get("modifiers", ()), node.get("order_bys") or {}, node if "class" in node else {}]
        orders = [order for one in holders for name in ("orders", "arg_orders") for order in one.get(name, ())]
        if orders and node.get("type") == "SET_OPERATION_NODE" and not self._wrap_union_for_sort(node):
            return False
        changed = False
        for order in orders:
            value, kind = self._resolve_sort_key(order["expression"], node)
            if _is_json_or_enum(kind):
                order["expression"], changed = self._sort_key(value, kind), True
        return changed

    def _wrap_union_for_sort(self, node: Node) -> bool:
        """A UNION can be sorted only by its columns, so it becomes a subquery."""
        inner = node | {"modifiers": []}
        if not any(_is_json_or_enum(kind) for _, kind in self._columns(inner)):
            return False
        replace_node(
            node, build_select([self._template("*", node)], subquery_node(inner)) | {"modifiers": node["modifiers"]}
        )
        return True

    def _resolve_sort_key(self, key: Node, node: Node) -> tuple[Node, str]:
        """The expression that a key stands for, and its type. It may be the number or the name of a selected one."""
        items = node.get("select_list", [])
        name = fold_case(".".join(key["column_names"])) if key["class"] == "COLUMN_REF" else None
        place = key["literal"]["text"] if key["class"] == "CONSTANT" else None
        has_star = any(item["class"] == "STAR" for item in items)
        for number, item in enumerate(items, 1):
            if fold_case(item["alias"] or item.get("column_names", [""])[-1]) == name or (
                str(number) == place and not has_star
            ):
                return item, self._type_of(item)
        for number, (shown, kind) in enumerate(self._columns(node | {"modifiers": []}) if has_star else (), 1):
            if fold_case(shown) == name or str(number) == place:
                return column_ref_node(shown), kind
        return key, "" if key["class"] == "STAR" else self._type_of(key)


def _is_json_or_enum(kind: str) -> bool:
    return kind == "JSON" or is_enum(kind)
