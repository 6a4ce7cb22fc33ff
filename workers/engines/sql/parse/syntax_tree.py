"""Statements as duckdb syntax trees, which duckdb itself parses and prints. Pure: the database is used only for
parsing, never for rows.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import Any

import duckdb
import msgspec

from workers.engines.sql.json_depth import check_json_depth
from workers.engines.sql.once import compute_once
from workers.engines.sql.parse.placeholders import Placeholder
from workers.engines.sql.parse.postgres import walk_nodes

Node = dict[str, Any]  # a part of duckdb's tree of a statement, as JSON
CLOSED: dict[str, str | bool | int | float | list[str]] = {
    "threads": 1,  # more threads would compete with the workers
    "enable_external_access": "false",
    "python_enable_replacements": "false",
    "autoinstall_known_extensions": "false",
    "autoload_known_extensions": "false",
    "temp_directory": "",
}
WRITTEN = "written"  # the field for the name of a call, if the parser has given it another
IS_LATERAL = "lateral"  # the field for a subquery's keyword LATERAL, which the parser drops
TEXT_MAX = 16_384  # a longer statement is not analysed


class UnanalyzableQuery(Exception):
    """The statement cannot be analysed, so it runs unchanged."""


UNREAD = (UnanalyzableQuery, RecursionError, duckdb.Error)  # a real error is reported when the statement runs


def fold_case(name: str) -> str:
    """Lowercases the ASCII letters of a name, as duckdb does to compare names."""
    return name.encode().lower().decode()


@compute_once
def empty_database() -> duckdb.DuckDBPyConnection:
    return duckdb.connect(config=CLOSED)


def parse_query(cursor: duckdb.DuckDBPyConnection, text: str) -> Node:
    """The tree of a query; raises UnanalyzableQuery for all other texts."""
    raw = cursor.execute("SELECT json_serialize_sql(?::VARCHAR)", [text]).fetchall()[0][0]
    check_json_depth(raw)
    tree = msgspec.json.decode(raw)
    if tree["error"] or len(tree["statements"]) != 1:
        raise UnanalyzableQuery
    node: Node = tree["statements"][0]["node"]
    return node


def print_query(cursor: duckdb.DuckDBPyConnection, node: Node, show: Callable[[Placeholder], str] = str) -> str:
    """The text of a tree. `show` gives the texts of its parameters."""
    whole = {"error": False, "statements": [{"node": node, "named_param_map": []}]}
    raw = msgspec.json.encode(whole, enc_hook=show).decode()
    return str(cursor.execute("SELECT json_deserialize_sql(?::JSON)", [raw]).fetchall()[0][0])


def constant_node(kind: str, text: str | Placeholder) -> Node:
    return {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": kind, "text": text}}


def is_string_constant(node: Node) -> bool:
    return bool(node["class"] == "CONSTANT" and node["literal"]["kind"] == "STRING")


def string_constant_value(node: Node) -> str | None:
    """The value of a string constant."""
    return str(node["literal"]["text"]) if is_string_constant(node) else None


def without_casts(node: Node) -> Node:
    return without_casts(node["child"]) if node["class"] == "CAST" else node


def constant_text(node: Node) -> str | None:
    """The value of a string constant under any casts. For a parameter, the next two functions save binding the query
    again for each value."""
    return string_constant_value(without_casts(node))


def inspect_constant[T](node: Node, function: Callable[[str], T]) -> T | None:
    """A property of a string constant under any casts, or None for another node."""
    if not is_string_constant(node := without_casts(node)):
        return None
    text = node["literal"]["text"]
    return text.inspect(function) if isinstance(text, Placeholder) else function(text)


def convert_constant(node: Node, function: Callable[[str], str]) -> Node:
    """A string constant that is computed from another."""
    text = node["literal"]["text"]
    return string_node(text.convert(function) if isinstance(text, Placeholder) else function(text))


def is_constant(node: Node) -> bool:
    return is_constant(node["child"]) if node.get("class") == "CAST" else "literal" in node


def string_node(text: str | Placeholder) -> Node:
    return constant_node("STRING", text)


def integer_node(value: int) -> Node:
    return constant_node("INTEGER", str(value))


def column_ref_node(*names: str) -> Node:
    return {"class": "COLUMN_REF", "type": "COLUMN_REF", "alias": "", "column_names": [*names]}


def cast_node(node: Node, kind: str, *sizes: int) -> Node:
    type_: Node = {"class": "TYPE", "type": "TYPE", "type_name": kind, "catalog": "", "schema": ""}
    type_["children"] = [*map(integer_node, sizes)]
    return {"class": "CAST", "type": "OPERATOR_CAST", "alias": "", "try_cast": False, "child": node, "type_expr": type_}


def function_call_node(name: str, *arguments: Node) -> Node:
    return {
        "class": "FUNCTION",
        "type": "FUNCTION",
        "function_name": name,
        "arguments": [{"name": "", "expression": argument} for argument in arguments],
        "order_bys": {"type": "ORDER_MODIFIER", "orders": []},
    }


def renamed_call(call: Node, name: str) -> Node:
    """A copy that calls another function."""
    found = deepcopy(call) | {"function_name": name, "alias": ""}
    found.pop("qualified_name", None)
    return found


def rename_type(kind: Node, name: str) -> None:
    """Makes the type of a cast another one, which has no modifiers."""
    kind |= {"type_name": name, "children": []}
    kind.pop("qualified_name", None)


def replace_node(node: Node, other: Node) -> None:
    """Replaces a node in place, and keeps its alias. The other may contain a copy of it, but not the node itself."""
    other = other | {"alias": node.get("alias", "")}
    node.clear()
    node |= other


@functools.lru_cache(1_024)
def _parse_template(expression: str) -> bytes:
    with empty_database().cursor() as cursor:
        return msgspec.json.encode(parse_query(cursor, f"SELECT {expression}")["select_list"][0])


def fill_template(expression: str, **values: Node) -> Node:
    """The tree of an expression, with nodes in place of some of its columns."""
    found: Node = msgspec.json.decode(_parse_template(expression))
    for use in find_expressions(found, "COLUMN_REF"):
        replace_node(use, values.get(use["column_names"][0], use))
    return found


def subquery_node(query: Node, names: Sequence[str] = ()) -> Node:
    """Wraps a query as an item of FROM, whose columns may get other names."""
    return {"type": "SUBQUERY", "alias": "part", "subquery": {"node": query}, "column_name_alias": [*names]}


def select_all(source: Node) -> Node:
    return build_select([fill_template("*")], source)


def build_select(picked: list[Node], source: Node | None = None, where: Node | None = None, groups: int = 0) -> Node:
    """A SELECT of these expressions, grouped by the first `groups` of them."""
    return {
        "type": "SELECT_NODE",
        "modifiers": [],
        "cte_map": {"map": []},
        "select_list": picked,
        "from_table": source or {"type": "EMPTY", "alias": "", "sample": None},
        "where_clause": where,
        "group_expressions": [integer_node(place + 1) for place in range(groups)],
        "group_sets": [[*range(groups)]] if groups else [],
        "aggregate_handling": "STANDARD_HANDLING",
    }


def expression_type_names(
    cursor: duckdb.DuckDBPyConnection, picked: list[Node], source: Node | None = None
) -> list[str]:
    """The names of the expressions' types; raises duckdb.Error if one has none."""
    return [str(kind) for kind in cursor.sql(print_query(cursor, build_select(picked, source))).types] if picked else []


def child_expressions(node: Node) -> Iterator[Node]:
    """Yields the expressions and queries that lie directly below a node."""
    waiting = [*reversed(node.values())]
    while waiting:
        if type(part := waiting.pop()) is list:
            waiting += reversed(part)
        elif type(part) is dict and "class" not in part and "cte_map" not in part:
            waiting += reversed(part.values())
        elif type(part) is dict and part["type"] != "TYPE":
            yield part


def arguments_of(call: Node) -> list[Node]:
    return [one["expression"] for one in call["arguments"]]


def find_expressions(tree: Any, kind: str = "") -> list[Node]:
    """The expressions in a tree: all of them, or those of one class."""
    return [node for node in walk_nodes(tree) if "class" in node and kind in ("", node["class"])]


def conjuncts(condition: Node | None) -> list[Node]:
    """The conditions that must all hold."""
    if condition is None:
        return []
    if condition["type"] == "CONJUNCTION_AND":
        return [one for child in condition["children"] for one in conjuncts(child)]
    return [condition]
