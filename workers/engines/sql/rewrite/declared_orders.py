"""Refuses a query of the SQL command that orders enums or addresses, which duckdb holds as text. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import UNREAD, Node, child_expressions, fold_case
from workers.engines.sql.rewrite.binder import BOUND
from workers.engines.sql.rewrite.sql_type import INET, UNRESOLVED
from workers.engines.sql.values.result_types import declared_type_from_metadata, enum_labels

INEQUALITY = re.compile(r"COMPARE_(LESS|GREATER|(NOT_)?BETWEEN).*")
ORDERING_CALL = re.compile(r"(arg_?)?(min|max)(_by|_null)?|least|greatest|median|quantile.*")


def columns_with_own_order(tables: Mapping[str, pa.Schema]) -> set[str]:
    fields = (field for schema in tables.values() for field in schema if field.metadata)
    ordered = (field for field in fields if enum_labels(field) or declared_type_from_metadata(field) == INET.base)
    return {fold_case(field.name) for field in ordered}


def refuse_orders_as_text(query: Node, columns: set[str], bind: Callable[[Node], object]) -> None:
    """`bind` gives the tree PostgreSQL's types and sort keys, in place. If it cannot, the columns' names decide. Raises
    SqlError."""
    if not (operands := [*_ordered_operands(query)]):
        return
    is_ordered = any(fold_case(operand.get("column_names", [""])[-1]) in columns for operand in operands)
    with suppress(SqlError, *UNREAD):  # the names decide
        bind(query)
        is_ordered = any(map(_has_own_order, _ordered_operands(query)))
    if is_ordered:
        hint = "use the PostgreSQL port, or cast to text for the alphabetical order"
        raise SqlError("0A000", "the SQL command cannot order the values of an enum or of inet", hint)


def _has_own_order(operand: Node) -> bool:
    kinds = [kind for _, kind in operand.get(BOUND, ())] if "cte_map" in operand else [operand.get(BOUND, UNRESOLVED)]
    is_address_key = any(node.get("text") == "inet key" for node in walk_nodes(operand))
    return is_address_key or any(kind.is_enum or kind == INET for kind in kinds)


def _ordered_operands(query: Node) -> Iterator[Node]:
    """For ORDER BY ALL, it yields the query."""
    for node in walk_nodes(query):
        for holder in (*node.get("modifiers", ()), node):
            for order in (*holder.get("orders", ()), *holder.get("arg_orders", ())):
                yield node if order["expression"]["class"] == "STAR" and "cte_map" in node else order["expression"]
        is_inequality = INEQUALITY.fullmatch(str(node.get("comparison_type") or node.get("type")))
        if is_inequality or ORDERING_CALL.fullmatch(fold_case(node.get("function_name", ""))):
            yield from child_expressions(node)
