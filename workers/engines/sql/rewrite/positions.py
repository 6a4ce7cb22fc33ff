"""Gives the rows of a bound SELECT sort keys for the order in which nested loops would find them. Pure.

A table's row has its key, and an element its ordinal. Items of FROM get hidden columns for them, which neither a star
nor a whole row shows. row_number() serves only uncorrelated items: in others, duckdb computes it by an unstable sort.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence

from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    build_select,
    column_ref_node,
    fill_template,
    find_expressions,
    fold_case,
    function_call_node,
    integer_node,
    replace_node,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import BOUND, IS_STORED, RELATION, Binder
from workers.engines.sql.rewrite.select_parts import (
    SET_CALLS,
    called_name,
    calls_of,
    has_volatile_call,
    result_expressions,
    result_values,
    source_name,
)


def ascending(value: Node) -> Node:
    return {"type": "ASCENDING", "null_order": "NULLS LAST", "expression": value | {"alias": ""}}


def set_ordinals(query: Node) -> list[Node]:
    """The sort key for the elements of the sets in a select list, unless they cannot be computed twice."""
    calls = calls_of(SET_CALLS, query["select_list"])
    arrays = [array for call in calls for array in arguments_of(call)[:1]]
    if not arrays or has_volatile_call(arrays):
        return []
    return [ascending(ordinals_of(arrays))]


def ordinals_of(arrays: Sequence[Node]) -> Node:
    """A set that counts the rows of arrays which are expanded side by side."""
    longest = function_call_node("greatest", *(function_call_node("len", one) for one in arrays))
    return fill_template("unnest(generate_series(1, x))", x=longest)


class Positions:
    """The hidden columns of one statement. Each method takes an item of FROM with its query, and returns sort keys."""

    def __init__(self, binder: Binder, row_keys: Mapping[str, Sequence[str]]) -> None:
        self._binder = binder
        self._row_keys = row_keys
        self._names = (f"position {number}".ljust(64, "_") for number in itertools.count())  # too long for a column

    def of_table(self, source: Node, query: Node) -> list[Node]:
        key = self._row_keys.get(fold_case(source["table_name"]))
        if not key or source["column_name_alias"]:
            return self.by_counting(source, query)
        return [ascending(column_ref_node(source_name(source), name)) for name in key]

    def of_function(self, source: Node, query: Node) -> list[Node]:
        names = [name for name, _ in source[BOUND]]
        if source["with_ordinality"] == "WITH_ORDINALITY":
            return [ascending(column_ref_node(source_name(source), names[-1]))]
        name = next(self._names)
        source["alias"] = source_name(source)
        call = source["function"]
        arguments = arguments_of(call)
        if called_name(call) == "unnest" and [one["class"] for one in arguments] == ["COLUMN_REF"]:
            rows = build_select([call, ordinals_of(arguments)])  # faster than WITH ORDINALITY
            replace_node(source, subquery_node(rows) | {RELATION: source[RELATION]})
        else:
            source["with_ordinality"] = "WITH_ORDINALITY"
        source["column_name_alias"] = [*names, name]
        return [ascending(self._hide(name, source, query))]

    def of_values(self, source: Node, query: Node) -> list[Node]:
        name = f"col{len(source['values'][0])}"
        source["values"] = [[*row, integer_node(place)] for place, row in enumerate(source["values"])]
        return [ascending(self._hide(name, source, query))]

    def of_subquery(self, source: Node, query: Node, inner_orders: list[Node]) -> list[Node]:
        """Passes on the sort keys that the subquery has for its own rows."""
        orders = list[Node]()
        inner = source["subquery"]["node"]
        columns = zip(result_values(inner), source.get(BOUND, ()), strict=False)
        volatile_names = {id(value): name for value, (name, _) in columns if has_volatile_call(value)}
        for order in inner_orders:
            if name := volatile_names.get(id(order["expression"])):  # a copy would have other values
                key = column_ref_node(*filter(None, [source_name(source)]), name)
            else:
                name = next(self._names)
                inner["select_list"].append(order["expression"] | {"alias": name})
                key = self._hide(name, source, query)
            orders.append(order | {"expression": key})
        return orders

    def by_counting(self, source: Node, query: Node) -> list[Node]:
        name = next(self._names)
        column = self._hide(name, source, query)
        items = [fill_template("*"), fill_template("row_number() OVER ()") | {"alias": name}]
        source["alias"] = source_name(source)
        replace_node(source, subquery_node(build_select(items, dict(source))))
        return [ascending(column)]

    def _hide(self, name: str, source: Node, query: Node) -> Node:
        """Returns a reference to the column."""
        alias = source_name(source)
        for star in (one for one in result_expressions(query) if one["class"] == "STAR"):
            if fold_case(star["relation_name"]) in ("", alias):
                star["exclude_list"] = [*star["exclude_list"], name]
        for use in find_expressions(query, "COLUMN_REF"):
            if RELATION in use and IS_STORED not in use and fold_case(use["column_names"][0]) == alias:
                self._list_fields(use, is_selected=any(use is item for item in query["select_list"]))
        return column_ref_node(name)

    def _list_fields(self, row: Node, is_selected: bool) -> None:
        alias = row["column_names"][0]
        marks = {RELATION: row[RELATION], IS_STORED: False}
        fields = [
            {"name": name, "expression": column_ref_node(alias, name) | marks}
            for name, _ in self._binder.fields(row[BOUND])
        ]
        if is_selected:
            row["alias"] = row["alias"] or alias
        replace_node(row, function_call_node("struct_pack") | {"arguments": fields, BOUND: row[BOUND]})
