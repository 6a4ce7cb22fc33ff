"""Makes now() and its kin one instant throughout a transaction, which is many queries to duckdb. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import datetime

import pyarrow as pa

from workers.engines.sql.parse.syntax_tree import (
    Node,
    cast_node,
    constant_node,
    find_expressions,
    fold_case,
    walk_nodes,
)

CLOCKS = {  # time functions that are constant within a query, with their types
    "now": "TIMESTAMP WITH TIME ZONE",
    "current_timestamp": "TIMESTAMP WITH TIME ZONE",
    "get_current_timestamp": "TIMESTAMP WITH TIME ZONE",
    "transaction_timestamp": "TIMESTAMP WITH TIME ZONE",
    "localtimestamp": "TIMESTAMP",
    "current_localtimestamp": "TIMESTAMP",
    "current_date": "DATE",
    "today": "DATE",
}
CASTS = {name: [kind] for name, kind in CLOCKS.items()}  # the casts from the current instant to each function's type
CASTS |= {"localtime": ["TIMESTAMP", "TIME"], "current_time": ["TIME WITH TIME ZONE"]}
# Time functions that need no parentheses.
KEYWORDS = ("current_timestamp", "current_date", "current_time", "localtimestamp", "localtime")
MENTION = re.compile("|".join(CASTS), re.IGNORECASE)


def freeze_time_functions(tree: Node, text: str, now: datetime, schemas: Iterable[pa.Schema]) -> bool:
    """Replaces now() and similar calls by the UTC time `now`. Returns whether there were any."""
    if not MENTION.search(text):
        return False
    columns = {fold_case(name) for schema in schemas for name in schema.names}
    selected = {id(item) for node in walk_nodes(tree) for item in node.get("select_list", ())}
    found = [(node, name) for node in find_expressions(tree) if (name := _time_function_name(node, columns))]
    for node, name in found:
        value, alias = constant_node("STRING", now.isoformat()), node["alias"] or name * (id(node) in selected)
        for kind in dict.fromkeys([CLOCKS["now"], *CASTS[name]]):
            value = cast_node(value, kind)
        node.clear()
        node |= value | {"alias": alias}
    return bool(found)


def _time_function_name(node: Node, columns: set[str]) -> str:
    """Returns the name of the time function that the node calls, or an empty string."""
    if node["class"] == "COLUMN_REF":
        name = fold_case(".".join(node["column_names"]))
        return name if name in KEYWORDS and name not in columns else ""
    name = fold_case(node["function_name"]) if node["class"] == "FUNCTION" and not node["arguments"] else ""
    return name if name in CASTS else ""
