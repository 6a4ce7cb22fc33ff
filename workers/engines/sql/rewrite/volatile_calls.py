"""Computes a volatile operand once, although the parser, a rule or a macro has copied it. Pure.

The smallest expression that has all the copies becomes the body of a lambda:

    CASE WHEN random() = 1 THEN a WHEN random() = 2 THEN b END
    list_transform([row(random())], lambda v: CASE WHEN v[1] = 1 THEN a WHEN v[1] = 2 THEN b END)[1]

Copies share their inner nodes, so no expression is changed in place.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from workers.engines.sql.once import compute_once
from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    child_expressions,
    column_ref_node,
    empty_database,
    fill_template,
    function_call_node,
    replace_node,
)
from workers.engines.sql.rewrite.binder import BOUND, field_of
from workers.engines.sql.rewrite.functions import MACROS, REGEXP_MACROS
from workers.engines.sql.rewrite.select_parts import SET_CALLS, called_name, is_aggregate_call

CALL_SITE = "call site"  # the field for a volatile call's position in the statement's text, which its copies share
OPERAND = column_ref_node("the operand")  # it stands for the value that `with_operand` computes
STABLE_ERROR = "CASE WHEN text_operation('fail', [x]) IS NULL THEN NULL END"


def merge_copied_calls(query: Node) -> None:
    """Rewrites a bound statement."""
    query |= _map_children(query, _merge_copies)


def _merge_copies(node: Node, depth: int = 0) -> Node:
    """`depth` counts the lambdas that were put around the node."""
    if not any(map(_call_sites, child_expressions(node))):
        return node
    operand = _repeated_operand(node) if _fits_in_lambda(node) else None
    if operand is None:
        return _map_children(node, lambda child: _merge_copies(child, depth))
    shape, variable = _shape(operand), f"computed once {depth}"
    body, values = _read_from_row(node, variable, operand, lambda part: _has_shape(part, shape))
    merged = _call_lambda(variable, _merge_copies(body, depth + 1), [_merge_copies(value, depth) for value in values])
    return merged | {field: node[field] for field in ("alias", BOUND) if field in node}


def with_operand(operand: Node, expression: Node) -> Node:
    """Computes the operand once, for all places of OPERAND in the expression."""

    def is_operand(part: Node) -> bool:
        return bool(part.get("column_names") == OPERAND["column_names"])

    return _call_lambda("computed operand", *_read_from_row(expression, "computed operand", operand, is_operand))


def _call_lambda(variable: str, body: Node, values: list[Node]) -> Node:
    row = function_call_node("row", *(value | {"alias": ""} for value in values))
    return fill_template(f'list_transform([x], lambda "{variable}": y)[1]', x=row, y=body)


def _read_from_row(
    node: Node, variable: str, operand: Node, is_copy: Callable[[Node], bool]
) -> tuple[Node, list[Node]]:
    """The body of a lambda, and the fields of its row: the operand, and all that a lambda cannot contain."""
    values = [operand]

    def read_from_variable(part: Node) -> Node:
        if is_copy(part):
            place = 0
        elif _fits_in_lambda(part):
            return _map_children(part, read_from_variable)
        else:
            place = len(values)
            values.append(part)
        return field_of(column_ref_node(variable), place) | {"alias": part.get("alias", "")}

    return _map_children(node, read_from_variable), values


def _repeated_operand(node: Node) -> Node | None:
    """The largest volatile expression that several children have, or any volatile argument of a macro."""
    children = [*child_expressions(node)]
    counts = Counter(site for child in children for site in _call_sites(child))
    copied_sites = {site for site, count in counts.items() if count > 1}
    for part in _scalar_parts(node) if copied_sites else ():
        sites = _call_sites(part)
        if sites & copied_sites and sites.isdisjoint(_call_sites(_without_copies(node, _shape(part)))):
            return part
    is_macro = node["class"] == "FUNCTION" and called_name(node) in _macro_names()
    return next(filter(_call_sites, children)) if is_macro else None


@compute_once
def _macro_names() -> frozenset[str]:
    """The macros that compute all their arguments, and give one value."""
    with empty_database().cursor() as cursor:
        rows = cursor.sql("SELECT function_name FROM duckdb_functions() WHERE function_type = 'macro'").fetchall()
    names = frozenset(name for (name,) in rows) - {"if", "regexp_split_to_table"}
    return names.union(re.findall(r"CREATE MACRO (\w+)", MACROS + REGEXP_MACROS))


def _fits_in_lambda(node: Node) -> bool:
    if node.get("class") in (None, "SUBQUERY", "WINDOW") or node["type"] == "GROUPING_FUNCTION":
        return False
    return not (called_name(node) in SET_CALLS or is_aggregate_call(node))


def _scalar_parts(node: Node) -> Iterator[Node]:
    """The expressions below a node that could be computed before it, outer ones first."""
    for child in child_expressions(node):
        if child["class"] != "LAMBDA":
            yield child
            if _fits_in_lambda(child):
                yield from _scalar_parts(child)


def _call_sites(node: Node) -> set[int]:
    return {part[CALL_SITE] for part in walk_nodes(node) if CALL_SITE in part}


def _shape(node: Node) -> Node:
    """What all copies of an expression have in common."""
    return _map_children(node, _shape) | {"alias": "", BOUND: None}


def _has_shape(node: Node, shape: Node) -> bool:
    return node.get("query_location") == shape.get("query_location") and _shape(node) == shape


def _without_copies(node: Node, shape: Node) -> Node:
    if _has_shape(node, shape):
        return {}
    return _map_children(node, lambda child: _without_copies(child, shape)) if _fits_in_lambda(node) else node


def _map_children(node: Node, change: Callable[[Node], Node]) -> Node:
    """A copy with other expressions directly below it."""

    def copy(part: Any) -> Any:
        if type(part) is list:
            return [*map(copy, part)]
        if type(part) is dict:
            return change(part) if "class" in part else _map_children(part, change)
        return part

    return {field: copy(part) for field, part in node.items()}


def allow_failing_keys(query: Node) -> None:
    """duckdb takes `error` for volatile, so it refuses the checks of extract and its kin in the keys of a window or of
    an aggregate with DISTINCT. Such a statement fails by another function, everywhere, so that equal parts still
    match."""
    failures, keys = list[Node](), list[Node | None]()
    for node in walk_nodes(query):
        if node.get("function_name") == "error":
            failures.append(node)
        elif node.get("class") == "WINDOW":
            keys += [*node["partitions"], *node["orders"]]
        elif node.get("distinct"):
            keys.append(node.get("order_bys"))
    if failures and any(node.get("function_name") == "error" for node in walk_nodes(keys)):
        for call in {id(call): call for call in failures}.values():
            replace_node(call, fill_template(STABLE_ERROR, x=arguments_of(call)[0]))
