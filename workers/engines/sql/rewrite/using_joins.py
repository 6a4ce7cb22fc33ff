"""Lists the columns of `*`. Those that USING or NATURAL makes common come first, as in PostgreSQL. Pure."""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy

from workers.engines.sql.parse.syntax_tree import Node, column_ref_node, fill_template, fold_case
from workers.engines.sql.rewrite.binder import STAR_OPTIONS, Relation

COMMON_VALUE = {"INNER": "x", "LEFT": "x", "RIGHT": "y", "FULL": "coalesce(x, y)"}


def expand_stars(query: Node, relations: list[Relation]) -> None:
    """Keeps duckdb's order if a column cannot be named, or if the query has duckdb's own syntax."""
    with suppress(LookupError):
        items, columns = query["select_list"], _joined_columns(query["from_table"], relations[::-1])
        for place, item in reversed([*enumerate(items)]):
            if item["class"] != "STAR" or any(map(item.get, STAR_OPTIONS)):
                continue
            owner = fold_case(item["relation_name"])
            shown = _own_columns({one.alias: one for one in relations}[owner]) if owner else deepcopy(columns)
            items[place : place + 1] = shown


def _own_columns(relation: Relation) -> list[Node]:
    alias, columns, *_ = relation
    if not alias or not 0 < len(columns) == len({fold_case(name) for name, _ in columns if name}):
        raise LookupError
    return [column_ref_node(alias, name) | {"alias": name} for name, _ in columns]


def _joined_columns(source: Node, unused: list[Relation]) -> list[Node]:
    if source["type"] != "JOIN":
        return _own_columns(unused.pop())
    template = COMMON_VALUE[source["join_type"]]
    sides = _joined_columns(source["left"], unused), _joined_columns(source["right"], unused)
    left, right = ({fold_case(one["alias"]): one for one in side} for side in sides)
    natural = [name for name in left if name in right and source["ref_type"] == "NATURAL"]
    names = [*map(fold_case, source["using_columns"]), *natural]
    common = [fill_template(template, x=left[name], y=right[name]) | {"alias": left[name]["alias"]} for name in names]
    return common + [one for side in sides for one in side if fold_case(one["alias"]) not in names]
