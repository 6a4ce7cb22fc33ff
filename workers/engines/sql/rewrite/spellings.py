"""Refuses a name in a query that duckdb, which ignores case, would take for another one than PostgreSQL. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Set

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import Node, fold_case
from workers.engines.sql.rewrite.binder import Relation


class Spellings:
    """The names of one statement. Methods raise SqlError."""

    def __init__(self, quoted: Set[str]) -> None:
        """`quoted` has the statement's quoted names and its tables' columns: duckdb's tree does not tell them."""
        self._capitalized = {name for name in quoted if name != fold_case(name)}

    def _spell(self, name: str) -> str:
        return name if name in self._capitalized else fold_case(name)

    def _differ_in_case(self, name: str, other: str) -> bool:
        return fold_case(name) == fold_case(other) and self._spell(name) != self._spell(other)

    def check_with_entries(self, query: Node) -> None:
        """An entry of WITH would hide a table, or another entry."""
        nodes = [*walk_nodes(query)] if self._capitalized else []
        tables = [node for node in nodes if node.get("type") == "BASE_TABLE"]
        for entry in (entry for node in nodes if "cte_map" in node for entry in node["cte_map"]["map"]):
            body = entry["value"]["query_node"]
            out_of_scope = set() if body["type"] == "RECURSIVE_CTE_NODE" else set(map(id, walk_nodes(body)))
            for table in tables:
                if id(table) not in out_of_scope and self._differ_in_case(table["table_name"], entry["key"]):
                    raise _ambiguous_error(table["table_name"])

    def check_column(self, reference: Node, relations: Iterable[Relation]) -> None:
        """duckdb takes the first column that fits in any case."""
        if not self._capitalized:
            return
        owner, name = ["", *reference["column_names"]][-2:]
        is_exact = [
            not (self._differ_in_case(name, column) or self._differ_in_case(owner, relation.spelling))
            for relation in relations
            if fold_case(owner) in ("", relation.alias)
            for column, _ in relation.columns
            if fold_case(column) == fold_case(name)
        ]
        if any(is_exact) and not is_exact[0]:
            raise _ambiguous_error(".".join(reference["column_names"]))

    def check_sort_keys(self, keys: Iterable[str], items: list[Node], relations: Iterable[Relation]) -> None:
        """A result column would hide the column that a key names."""
        if not self._capitalized:
            return
        known = {self._spell(name) for relation in relations for name, _ in relation.columns}
        known |= {self._spell(item["alias"]) for item in items}
        for key in (key for key in keys if self._spell(key) in known):
            for item in (item for item in items if self._differ_in_case(key, item["alias"])):
                if self._spell(item.get("column_names", [""])[-1]) != self._spell(key):
                    raise _ambiguous_error(key)


def _ambiguous_error(name: str) -> SqlError:
    return SqlError("0A000", f'"{name}" differs only in case from another name of the query', "rename one of them")
