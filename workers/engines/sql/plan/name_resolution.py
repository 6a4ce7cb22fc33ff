"""Normalizes the expressions of a SELECT: every column except those of USING is qualified by its table, and every
function gives the same result in all processes. Anything else raises UnanalyzableQuery. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import duckdb

from workers.engines.sql.once import compute_once
from workers.engines.sql.parse.syntax_tree import (
    Node,
    UnanalyzableQuery,
    cast_node,
    column_ref_node,
    constant_node,
    find_expressions,
    fold_case,
)
from workers.engines.sql.rewrite.postgres_semantics import CLOCKS

NODES_MAX = 5_000  # limits the expansion of nested aliases
PLAIN = ("CONSTANT", "COMPARISON", "CONJUNCTION", "CASE", "CAST", "OPERATOR", "BETWEEN", "TYPE")
PLACES = ("query_location", "query_location_length")
MOMENTS = {"var_samp", "variance", "var_pop", "stddev", "stddev_samp", "stddev_pop", "corr", "covar_pop", "covar_samp"}
DISTINCT = {"count", "sum", "avg", "min", "max"}  # aggregates that may also be of distinct values
AGGREGATES = MOMENTS | DISTINCT | {"count_star", "bool_and", "bool_or", "count_if"}
FUNCTIONS = """SELECT function_name FROM duckdb_functions() WHERE function_type = 'scalar' GROUP BY 1
HAVING bool_and(stability = 'CONSISTENT' OR (stability = 'CONSISTENT_WITHIN_QUERY' AND len(parameters) > 0))"""
MACROS = {"nullif", "if", "split_part", "date_add", "days_in_month", "fdiv", "round_even", "error"}
# Functions that depend on the session.
TELLING = {"current_setting", "current_schemas", "getvariable", "in_search_path", "age"}
# Functions that depend on their arguments' names.
NAMING = {"alias", "struct_pack", "struct_insert", "struct_update", "union_value"}


@compute_once
def deterministic_functions(db: duckdb.DuckDBPyConnection) -> frozenset[str]:
    """Returns the functions that give the same result in all processes."""
    found = {str(name) for (name,) in db.cursor().execute(FUNCTIONS).fetchall()}
    return frozenset((found | MACROS) - TELLING - NAMING)


def is_aggregate(node: Node) -> bool:
    return node["class"] == "FUNCTION" and node["function_name"].lower() in AGGREGATES


class NameResolver:
    """Resolves the column names and aliases of one SELECT."""

    def __init__(
        self, steady: frozenset[str], tables: Mapping[str, frozenset[str]], picked: list[Node], now: str
    ) -> None:
        """tables: the columns of each table, by the name that it has in the statement, all folded; picked:
        the select list; now: the time in UTC, if the statement may ask for it."""
        self._steady, self._tables, self._picked, self._now = steady, tables, picked, now
        named = [(fold_case(one["alias"]), one) for one in picked if one.get("alias")]
        self._aliases = dict(named)
        self._left = NODES_MAX
        if len(self._aliases) < len(named):
            raise UnanalyzableQuery  # an alias is ambiguous

    def resolve(self, node: Any) -> Any:
        if isinstance(node, list):
            return [self.resolve(one) for one in node]
        if not isinstance(node, dict):
            return node
        self._left -= 1
        if self._left < 0:
            raise UnanalyzableQuery
        kind = node.get("class")
        if kind == "COLUMN_REF":
            return self._resolve_column(node["column_names"])
        if kind == "FUNCTION":
            return self._resolve_function(node)
        if kind is not None and kind not in PLAIN:
            raise UnanalyzableQuery
        return self._resolve_children(node)

    def _resolve_children(self, node: Node) -> Node:
        found = {name: self.resolve(value) for name, value in node.items() if name not in PLACES}
        return found | {"alias": ""} if "class" in node else found

    def _tables_with_column(self, name: str) -> list[str]:
        return [table for table, columns in self._tables.items() if name in columns]

    def _resolve_column(self, names: list[str]) -> Any:
        *before, name = map(fold_case, names)
        owners = [table for table in self._tables_with_column(name) if before in ([], [table])]
        if len(owners) == 1:
            return column_ref_node(owners[0], name)
        if owners:
            return column_ref_node(name)  # duckdb resolves a column of USING
        if before or name in self._tables:
            raise UnanalyzableQuery
        return self.resolve(self._aliases[name]) if name in self._aliases else self._time_constant(name)

    def _resolve_function(self, node: Node) -> Any:
        name = node["function_name"].lower()
        if node["schema"] or node["catalog"] or node["export_state"]:
            raise UnanalyzableQuery
        if node["distinct"] and (name not in DISTINCT or node["filter"] or len(node["arguments"]) != 1):
            raise UnanalyzableQuery
        if node["order_bys"] and node["order_bys"]["orders"]:
            raise UnanalyzableQuery
        if name in CLOCKS and not node["arguments"]:
            return self._time_constant(name)
        if name not in AGGREGATES and name not in self._steady:
            raise UnanalyzableQuery
        return self._resolve_children(node | {"function_name": name})

    def _time_constant(self, name: str) -> Node:
        if name not in CLOCKS or not self._now:
            raise UnanalyzableQuery
        return cast_node(cast_node(constant_node("STRING", f"{self._now}+00"), CLOCKS["now"]), CLOCKS[name])

    def resolve_sort_key(self, node: Node) -> Any:
        """Resolves a sort key. A bare name refers to a result column first."""
        if node["class"] == "CONSTANT":
            return node  # the number of a column
        if node["class"] != "COLUMN_REF" or len(node["column_names"]) > 1:
            return self.resolve(node)
        name = fold_case(node["column_names"][0])
        if name in self._aliases:
            found = self.resolve(self._aliases[name])
            if found["class"] == "CONSTANT":
                raise UnanalyzableQuery  # it would be taken for the number of a column
            return found
        shown = [one for one in self._picked if one["class"] == "COLUMN_REF" and not one["alias"]]
        shown = [one for one in shown if fold_case(one["column_names"][-1]) == name]
        if len(self._tables_with_column(name)) > 1 and (len(shown) > 1 or find_expressions(self._picked, "STAR")):
            raise UnanalyzableQuery  # the name may match several result columns
        return self.resolve(shown[0] if shown else node)

    def resolve_having(self, node: Node | None) -> Any:
        """Resolves HAVING. A name that is both a column and an alias is not understood."""
        names = {fold_case(one["column_names"][-1]) for one in find_expressions(node, "COLUMN_REF")}
        if any(map(self._tables_with_column, names & set(self._aliases))):
            raise UnanalyzableQuery
        return self.resolve(node)
