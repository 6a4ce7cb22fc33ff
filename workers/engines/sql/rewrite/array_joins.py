"""Turns the join of one table with the elements of its arrays into a select list. Pure.

duckdb streams that in order and in little memory, whereas element_order.py must sort a join:

    FROM t, unnest(a) e (x) WHERE n = 1 AND e.x > 0
    FROM (SELECT *, unnest(a) AS x FROM t WHERE n = 1) t WHERE t.x > 0
"""

from __future__ import annotations

from workers.engines.sql.parse.syntax_tree import (
    Node,
    arguments_of,
    build_select,
    column_ref_node,
    conjuncts,
    fill_template,
    find_expressions,
    fold_case,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import BOUND, IS_STORED, RELATION, STAR_COLUMNS, STAR_OPTIONS
from workers.engines.sql.rewrite.positions import set_ordinals
from workers.engines.sql.rewrite.select_parts import called_name, has_subquery_or_window, is_correlated, source_name

HIDDEN = "hidden set".ljust(64, "_")  # too long for a column
# duckdb builds the lists of 2,048 rows at once, so a series is expanded in pieces.
PIECE_STARTS = "unnest(generate_series(x, y, 512))"
PIECE = "unnest(generate_series(x, x + least(y - x, 511)))"


def unjoin_arrays(query: Node) -> None:
    """Rewrites a bound SELECT in place, if it has such a FROM."""
    join = query["from_table"]
    is_outer = join.get("join_type") == "LEFT" and _is_true(join["condition"] or {})
    if not (is_outer or join.get("ref_type") == "CROSS"):
        return
    if join["alias"] or join["sample"] or join["left"]["type"] != "BASE_TABLE":
        return
    table = join["left"]
    elements = join["right"]
    sets = _sets_of(elements)
    uses = find_expressions(query | {"from_table": None, "cte_map": None})
    if not sets or len(sets) != len(elements[BOUND]) or not is_correlated(elements) or is_correlated(query):
        return
    is_series = called_name(elements.get("function", {})) == "generate_series"
    if is_series and is_outer:
        return
    if not set_ordinals(build_select(sets)):  # a sort would have no positions
        return
    if has_subquery_or_window(query) or not _can_share_alias(table, elements, uses):
        return
    names = [name for name, _ in elements[BOUND]]
    qualified = [[source_name(elements), fold_case(name)] for name in names]
    for use in (one for node in uses for one in node.get(STAR_COLUMNS, [node])):
        if [*map(fold_case, use.get("column_names", ()))] in qualified:
            use["column_names"] = [source_name(table), use["column_names"][1]]
    on_table = list[Node]()
    others = list[Node]()
    for condition in conjuncts(query["where_clause"]):
        relations = {one.get(RELATION) for one in find_expressions(condition, "COLUMN_REF")} - {0}
        (on_table if relations == {table[RELATION]} else others).append(condition)
    items = [one | {"alias": name} for one, name in zip(sets, names, strict=True)]
    rows = build_select([fill_template("*")], table, _conjunction(on_table))
    if is_series:
        first, last = arguments_of(elements["function"])
        rows = _with_hidden_set(rows, fill_template(PIECE_STARTS, x=first, y=last))
        rows["select_list"].append(fill_template(PIECE, x=column_ref_node(HIDDEN), y=last) | {"alias": names[0]})
    else:
        rows["select_list"] += items
    if is_outer:  # empty sets are padded with NULL beside this one
        rows = _with_hidden_set(rows, fill_template("unnest([1])"))
    query["from_table"] = subquery_node(rows) | {"alias": source_name(table), RELATION: elements[RELATION]}
    query["where_clause"] = _conjunction(others)


def _is_true(condition: Node) -> bool:
    return bool(condition.get("literal") == fill_template("true")["literal"])


def _with_hidden_set(rows: Node, call: Node) -> Node:
    """Adds a set to a select list. Returns a query around it, whose star lacks that column."""
    rows["select_list"].append(call | {"alias": HIDDEN})
    source = subquery_node(rows) | {"alias": source_name(rows["from_table"])}
    return build_select([fill_template("*") | {"exclude_list": [HIDDEN]}], source)


def _sets_of(source: Node) -> list[Node]:
    """The selected expressions that give the rows of a function, if there are such."""
    match source:
        case {"function": {"function_name": "unnest"} as call, "with_ordinality": "WITHOUT_ORDINALITY", "sample": None}:
            return [source["function"]] if len(call["arguments"]) == 1 else []
        case {"function": call, "with_ordinality": "WITHOUT_ORDINALITY", "sample": None}:
            is_integer_series = called_name(call) == "generate_series" and len(call["arguments"]) == 2
            return [fill_template("unnest(x)", x=call)] if is_integer_series else []
        case {"subquery": {"node": {"from_table": {"type": "EMPTY"}} as inner}} if BOUND not in inner:
            return list(inner["select_list"])  # table_functions.py has built it
    return []


def _can_share_alias(table: Node, elements: Node, uses: list[Node]) -> bool:
    """Whether all columns have different names, and no expression stands for one side as a whole."""
    names = [fold_case(name) for name, _ in (*table[BOUND], *elements[BOUND])]
    for use in uses:
        is_row = RELATION in use and IS_STORED not in use
        is_partial_star = use["class"] == "STAR" and any(map(use.get, ("relation_name", *STAR_OPTIONS)))
        if is_row or is_partial_star or len(use.get("column_names", ())) > 2:
            return False
    return bool(table[BOUND]) and len({*names}) == len(names)


def _conjunction(conditions: list[Node]) -> Node | None:
    if len(conditions) < 2:
        return next(iter(conditions), None)
    return fill_template("x AND y") | {"children": conditions}
