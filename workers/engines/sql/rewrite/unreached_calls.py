"""Refuses setval in a part of a query that PostgreSQL might not run. Pure.

duckdb computes each subquery before the CASE, the join or the condition around it, and both operands of AND and OR.
No rollback undoes setval.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import Node, child_expressions, fold_case

UNCONDITIONAL = ("CAST", "FUNCTION", "COMPARISON")  # the classes of expressions that compute all their operands


def check_setval_is_reached(query: Node) -> None:
    """Takes duckdb's tree. Raises SqlError."""
    reached = {id(part) for part in _reached_queries(query, {})}
    for part in walk_nodes(query):
        may_be_skipped = id(part) not in reached if "cte_map" in part else part.get("class") == "CONJUNCTION"
        if may_be_skipped and _calls_setval(part):
            message = "setval is not supported in a subquery or an operand that may not be needed"
            raise SqlError("0A000", message, "call it in the outermost SELECT, and put the condition into WHERE")


def _calls_setval(node: Node) -> bool:
    """Leaves out the queries below the node."""
    if fold_case(node.get("function_name", "")) == "setval":
        return True
    return any(_calls_setval(child) for child in child_expressions(node) if "class" in child)


def _reached_queries(query: Node, entries: Mapping[str, Node]) -> Iterator[Node]:
    """The query, and those in it that run whenever it does. `entries` are those of the enclosing WITH clauses."""
    yield query
    own = {fold_case(entry["key"]): entry["value"]["query_node"] for entry in query["cte_map"]["map"]}
    entries = {**entries, **own}
    is_limited = any("limit" in modifier for modifier in query["modifiers"])
    if is_limited or query.get("where_clause") or query.get("having"):
        return
    match query:
        case {"setop_type": "UNION", "children": branches}:
            inner = list(branches)
        case {"from_table": {"type": "EMPTY"}}:
            inner = [part for item in query["select_list"] for part in _reached_subqueries(item)]
        case {"from_table": {"type": "SUBQUERY"} as source}:
            inner = [source["subquery"]["node"]]
        case {"from_table": {"type": "BASE_TABLE", "table_name": name}} if fold_case(name) in entries:
            inner = [entries.pop(fold_case(name))]
        case _:
            inner = []
    for part in inner:
        yield from _reached_queries(part, entries)


def _reached_subqueries(expression: Node) -> Iterator[Node]:
    if expression.get("subquery_type") == "SCALAR":
        yield expression["subquery"]["node"]
    elif expression["class"] in UNCONDITIONAL:
        for operand in child_expressions(expression):
            yield from _reached_subqueries(operand)
