"""Functions in FROM that duckdb lacks there, or whose columns it names differently. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from workers.engines.sql.database import NO_MATCHES
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.syntax_tree import (
    WRITTEN,
    Node,
    arguments_of,
    build_select,
    child_expressions,
    column_ref_node,
    fill_template,
    find_expressions,
    fold_case,
    function_call_node,
    replace_node,
    string_node,
    subquery_node,
)
from workers.engines.sql.rewrite.binder import BOUND, Binder
from workers.engines.sql.rewrite.grouping import from_clause_items
from workers.engines.sql.rewrite.json_semantics import set_returning_function_columns
from workers.engines.sql.rewrite.positions import ordinals_of
from workers.engines.sql.rewrite.select_parts import called_name, has_volatile_call

FURTHER_COLUMNS = {"type", "atom", "id", "parent", "fullkey", "path", "rowid"}  # of duckdb's json_each


def _has_several_arrays(call: Node) -> bool:
    return called_name(call) == "unnest" and len(call["arguments"]) > 1


def as_subquery(source: Node, binder: Binder) -> Node | None:
    """Rewrites a JSON table function, or `unnest` of several arrays, as a subquery. Shorter arrays are padded with
    NULL."""
    call = source["function"]
    name, arguments = call["function_name"].lower(), arguments_of(call)
    argument_row = None
    if has_volatile_call(arguments):  # each column must see the same values
        names = [f"argument {place}" for place in range(len(arguments))]
        argument_row = subquery_node(build_select(arguments), names)
        kinds = map(binder.type_of, arguments)
        arguments = [column_ref_node(column) | {BOUND: kind} for column, kind in zip(names, kinds, strict=True)]
        call = function_call_node(name, *arguments)
    if _has_several_arrays(call):
        picked, arrays = [function_call_node("unnest", one) | {"alias": name} for one in arguments], arguments
    elif picked := [one | {"alias": one["alias"] or name} for one in set_returning_function_columns(call)]:
        arrays = [picked[0]["child"]["arguments"][0]["expression"]]
    else:
        return None
    if source.get("with_ordinality") == "WITH_ORDINALITY":
        picked.append(ordinals_of(arrays) | {"alias": "ordinality"})
    return subquery_node(build_select(picked, argument_row), source["column_name_alias"])


def unnest_series(source: Node, elements: Node) -> None:
    """Replaces a call of generate_series by the elements of a list, under the same names."""
    source["alias"] = source["alias"] or "generate_series"
    source["column_name_alias"] = source["column_name_alias"] or [source["alias"]]
    source["function"] = function_call_node("unnest", elements)


def keep_duckdb_json_each(query: Node, table_columns: Iterable[Iterable[str]]) -> None:
    """duckdb's json_each has further columns. A query that names one gets that function, by its form with a path."""
    for source in from_clause_items(query["from_table"]):
        call = source.get("function", {})
        if called_name(call) == "json_each" and len(call["arguments"]) == 1:
            taken = {fold_case(name) for names in table_columns for name in names}
            own = {(fold_case(source["alias"] or "json_each"), name) for name in FURTHER_COLUMNS}
            used = {tuple(map(fold_case, one["column_names"])) for one in find_expressions(query, "COLUMN_REF")}
            if used & {*own, *((name,) for name in FURTHER_COLUMNS - taken)}:
                call["arguments"].append({"name": "", "expression": string_node("$")})


def resolve_aliases(query: Node, result_names: list[str]) -> None:
    """The alias of a function with one column stands for its value; duckdb would take it for a row. As a sort key, it
    means a result column first."""
    for source in from_clause_items(query["from_table"]):
        if source["type"] != "TABLE_FUNCTION" or not (alias := source["alias"]) or source["column_name_alias"]:
            continue
        name, columns = source["function"]["function_name"].lower(), set_returning_function_columns(source["function"])
        if len(columns) == 1 or name in ("unnest", "generate_series"):
            has_ordinals = source.get("with_ordinality") == "WITH_ORDINALITY"
            if name == "generate_series" or not (columns or _has_several_arrays(source["function"]) or has_ordinals):
                name = alias  # as duckdb tells the binder
            own = {id(one) for one in find_expressions(source)}
            for item, result_name in zip(query["select_list"], result_names, strict=True):
                if fold_case(result_name) == fold_case(alias):
                    item["alias"] = result_name
                    keys = child_expressions({"modifiers": query["modifiers"]})
                    own |= {id(key) for key in keys if len(key.get("column_names", ())) == 1}
            for use in find_expressions(query, "COLUMN_REF"):
                if {*map(fold_case, use["column_names"])} == {fold_case(alias)} and id(use) not in own:
                    use["column_names"] = [alias, (columns and columns[0]["alias"]) or name]


def expand_series(items: list[Node]) -> None:
    """In a select list and in sort keys, generate_series gives a row for each value instead of duckdb's list."""
    for item in items:
        if (name := item.get("function_name", "").lower()) == "generate_series":
            replace_node(item, fill_template("unnest(x)", x=item))
        elif name == "regexp_matches" and WRITTEN not in item:
            raise SqlError(*NO_MATCHES)
        elif name != "unnest" and "class" in item:
            expand_series([*child_expressions(item)])
